/* SPDX-License-Identifier: Apache-2.0
 *
 * A false libcuda.so.1, for tests of what hocket does with GPU memory on machines without a GPU.
 * Device memory is address space without access: whoever touches it gets signal 11. Functions named
 * false_cuda_* are for tests. The others do what the driver's do, as far as hocket needs it. */
#include <pthread.h>
#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>
#include <sys/mman.h>

#define API __attribute__((visibility("default")))

typedef uint64_t CUdeviceptr;
enum { SUCCESS, INVALID_VALUE, OUT_OF_MEMORY, NOT_INITIALIZED };
enum { MEMORY_TYPE = 2, IS_MANAGED = 8, DEVICE_ORDINAL = 9 };
enum { TYPE_HOST = 1, TYPE_DEVICE = 2 };
enum { GPU = 1 }; /* the number of the only one */

typedef struct block {
    uintptr_t at;
    size_t bytes;
    unsigned type, managed;
} block;

static pthread_mutex_t lock = PTHREAD_MUTEX_INITIALIZER;
static block blocks[64];
static bool initialized;
static _Thread_local void *place;
static unsigned queries;

API int cuInit(unsigned flags);
API int cuMemAlloc_v2(CUdeviceptr *at, size_t bytes);
API int cuMemAllocManaged(CUdeviceptr *at, size_t bytes, unsigned flags);
API int cuMemHostRegister_v2(void *at, size_t bytes, unsigned flags);
API int cuMemHostUnregister(void *at);
API int cuPointerGetAttributes(unsigned n, const int *which, void **values, CUdeviceptr at);
API void false_cuda_place(void *at);
API unsigned false_cuda_queries(void);

/* The block that has that address, or a free one for address 0; NULL: none. The lock is held. */
static block *find(uintptr_t at)
{
    for (block *b = blocks; b < blocks + sizeof blocks / sizeof *blocks; b++)
        if (at ? at - b->at < b->bytes : !b->bytes) return b;
    return NULL;
}

static int keep(block new)
{
    pthread_mutex_lock(&lock);
    block *b = initialized ? find(0) : NULL;
    if (b) *b = new;
    pthread_mutex_unlock(&lock);
    return b ? SUCCESS : initialized ? OUT_OF_MEMORY : NOT_INITIALIZED;
}

static int map(CUdeviceptr *at, size_t bytes, int access, unsigned managed)
{
    const int flags = MAP_PRIVATE | MAP_ANONYMOUS | (place ? MAP_FIXED_NOREPLACE : 0);
    void *p = mmap(place, bytes, access, flags, -1, 0);
    place = NULL;
    if (p == MAP_FAILED) return OUT_OF_MEMORY;
    *at = (uintptr_t)p;
    return keep((block){*at, bytes, TYPE_DEVICE, managed});
}

int cuInit(unsigned flags)
{
    initialized = true;
    return flags ? INVALID_VALUE : SUCCESS;
}

int cuMemAlloc_v2(CUdeviceptr *at, size_t bytes) { return map(at, bytes, PROT_NONE, 0); }

int cuMemAllocManaged(CUdeviceptr *at, size_t bytes, unsigned flags)
{
    return flags ? map(at, bytes, PROT_READ | PROT_WRITE, 1) : INVALID_VALUE;
}

int cuMemHostRegister_v2(void *at, size_t bytes, unsigned flags)
{
    return flags ? INVALID_VALUE : keep((block){(uintptr_t)at, bytes, TYPE_HOST, 0});
}

int cuMemHostUnregister(void *at)
{
    pthread_mutex_lock(&lock);
    block *b = find((uintptr_t)at);
    if (b) *b = (block){0};
    pthread_mutex_unlock(&lock);
    return b ? SUCCESS : INVALID_VALUE;
}

/* Memory that the driver does not know is no error: the answers are zeros. */
int cuPointerGetAttributes(unsigned n, const int *which, void **values, CUdeviceptr at)
{
    pthread_mutex_lock(&lock);
    const block *b = find(at), known = b ? *b : (block){0};
    queries++;
    pthread_mutex_unlock(&lock);
    if (!initialized) return NOT_INITIALIZED;
    for (unsigned i = 0; i < n; i++) {
        if (which[i] == MEMORY_TYPE)
            *(unsigned *)values[i] = known.type;
        else if (which[i] == IS_MANAGED)
            *(unsigned *)values[i] = known.managed;
        else if (which[i] == DEVICE_ORDINAL)
            *(int *)values[i] = b ? GPU : -2;
        else
            return INVALID_VALUE;
    }
    return SUCCESS;
}

void false_cuda_place(void *at) { place = at; }
unsigned false_cuda_queries(void) { return queries; }
