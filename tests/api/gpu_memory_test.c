/* SPDX-License-Identifier: Apache-2.0
 *
 * Memory of a GPU is recognized, and no other memory is taken for it. The GPU is a mock, whose
 * memory ends a process that touches it, so each case runs in a child. Ranks are threads. */
#include "cuda_driver.h"
#include "values.h"
#include "test.h"

#include <hocket/hocket.h>
#include <signal.h>
#include <sys/mman.h>

enum { RANKS = 2, N = 6, BYTES = 1 << 20 };

static void in_child(void (*body)(void))
{
    const pid_t child = fork();
    if (!child) {
        signal(SIGSEGV, SIG_DFL); /* cmocka's handler would go on with the next test, here too */
        body();
        _exit(0);
    }
    assert_int_equal(exit_code(child), 0);
}

static void *gpu_memory(void)
{
    CUdeviceptr at;
    MUST(cuda.cuMemAlloc(&at, BYTES) == CUDA_SUCCESS);
    return (void *)(uintptr_t)at;
}

static void start_gpu(void)
{
    MUST(cuda_load(MOCK_CUDA_LIBRARY));
    MUST(cuda_use_device(1));
}

/* An all_reduce by this rank and the others, from and to that memory, gives the right sums. */
static void reduces(hk_comm *comm, int32_t *x)
{
    const int rank = hk_comm_rank(comm), ranks = hk_comm_ranks(comm);
    for (size_t i = 0; i < N; i++)
        x[i] = (int32_t)value_at(rank, i, HK_SUM);
    MUST(hk_all_reduce(x, x, N, HK_I32, HK_SUM, comm, NULL, NULL) == HK_OK);
    for (size_t i = 0; i < N; i++) {
        int64_t sum = 0;
        for (int r = 0; r < ranks; r++)
            sum += value_at(r, i, HK_SUM);
        MUST(x[i] == sum);
    }
}

/* ---- A driver that is loaded late */

typedef struct member {
    hk_comm *comm;
    pthread_barrier_t *barrier;
} member;

/* The call has one buffer on the GPU and one on the host. */
static void refused(const hk_comm *comm, hk_status status, const char *argument)
{
    char place[100];
    snprintf(place, sizeof place, "%s is on GPU 1", argument);
    MUST(status == HK_INVALID && strstr(hk_last_error(comm), place));
}

static void collectives(hk_comm *c, int32_t *host, int32_t *gpu)
{
    refused(c, hk_all_reduce(gpu, host, N, HK_I32, HK_SUM, c, NULL, NULL), "send");
    refused(c, hk_all_reduce(host, gpu, N, HK_I32, HK_SUM, c, NULL, NULL), "recv");
    MUST(hk_mem_register(c, gpu, BYTES) == HK_UNSUPPORTED);
    MUST(strstr(hk_last_error(c), "hk_mem_register: ptr is in the memory of GPU 1, "));
}

/* The driver comes when the communicator has been in use, with calls like those that follow. */
static void *use(void *arg)
{
    const member *s = arg;
    int32_t host[2 * RANKS * N] = {0};
    for (int i = 0; i < 3; i++)
        reduces(s->comm, host);
    if (pthread_barrier_wait(s->barrier) == PTHREAD_BARRIER_SERIAL_THREAD) start_gpu();
    pthread_barrier_wait(s->barrier);
    MUST(cuda_use_device(1));
    int32_t *gpu = gpu_memory();
    collectives(s->comm, host, gpu);
    collectives(s->comm, host, gpu + 3); /* in the middle of it */
    reduces(s->comm, host);              /* nothing of all that has broken anything */
    /* What a rank does not use may be anywhere. */
    const int32_t *unused = hk_comm_rank(s->comm) ? gpu : host;
    MUST(hk_broadcast(unused, host, N, HK_I32, 0, s->comm, NULL, NULL) == HK_OK);
    MUST(hk_all_reduce(gpu, gpu, 0, HK_I32, HK_SUM, s->comm, NULL, NULL) == HK_OK);
    MUST(hk_comm_destroy(s->comm) == HK_OK);
    return NULL;
}

static void late_driver(void)
{
    hk_comm *comms[RANKS];
    pthread_barrier_t barrier;
    pthread_barrier_init(&barrier, NULL, RANKS);
    MUST(hk_comm_create_local(comms, RANKS) == HK_OK);
    member members[RANKS];
    for (int r = 0; r < RANKS; r++)
        members[r] = (member){comms[r], &barrier};
    run_in_threads(use, members, sizeof *members, RANKS);
}

/* ---- Other memory */

static hk_comm *alone(void)
{
    hk_comm *comm;
    hk_id id;
    MUST(hk_id_create(&id) == HK_OK);
    MUST(hk_comm_create(&comm, 1, 0, &id, NULL) == HK_OK);
    return comm;
}

static void *pages(void *at)
{
    const int flags = MAP_PRIVATE | MAP_ANONYMOUS | (at ? MAP_FIXED_NOREPLACE : 0);
    void *p = mmap(at, BYTES, PROT_READ | PROT_WRITE, flags, -1, 0);
    MUST(p != MAP_FAILED);
    return p;
}

/* Managed memory is the CPU's as well, and pinned memory is the host's. */
static void host_memory(void)
{
    CUdeviceptr managed;
    start_gpu();
    hk_comm *comm = alone();
    void *pinned = pages(NULL);
    MUST(cuda.cuMemHostRegister(pinned, BYTES, 0) == CUDA_SUCCESS);
    MUST(cuda.cuMemAllocManaged(&managed, BYTES, 1) == CUDA_SUCCESS);
    reduces(comm, pages(NULL));
    reduces(comm, pinned);
    reduces(comm, (void *)(uintptr_t)managed);
    refused(comm, hk_all_reduce(pinned, gpu_memory(), N, HK_I32, HK_SUM, comm, NULL, NULL), "recv");
    MUST(hk_comm_destroy(comm) == HK_OK);
}

/* A program that has the driver and no GPU: nobody but the program initializes it, and every answer
 * is an error. */
static void driver_fails(void)
{
    CUdeviceptr at;
    MUST(cuda_load(MOCK_CUDA_LIBRARY));
    hk_comm *comm = alone();
    reduces(comm, pages(NULL));
    MUST(cuda.mock_cuda_read_counters().pointer_queries > 0);
    MUST(cuda.cuMemAlloc(&at, BYTES) == CUDA_ERROR_NOT_INITIALIZED);
    MUST(hk_comm_destroy(comm) == HK_OK);
}

/* hocket does not load the driver, though it could (LD_LIBRARY_PATH in cmake/gpu_tests.cmake). */
static void no_driver(void)
{
    hk_comm *comm = alone();
    reduces(comm, pages(NULL));
    MUST(!dlopen("libcuda.so.1", RTLD_NOW | RTLD_NOLOAD));
    MUST(hk_comm_destroy(comm) == HK_OK);
}

/* An address that was the host's is a GPU's after the program gave the memory back. */
static void address_used_again(void)
{
    start_gpu();
    hk_comm *comm = alone();
    int32_t *x = pages(NULL);
    for (int i = 0; i < 3; i++)
        reduces(comm, x);
    munmap(x, BYTES);
    cuda.mock_cuda_place(x);
    MUST(gpu_memory() == x);
    refused(comm, hk_all_reduce(x, pages(NULL), N, HK_I32, HK_SUM, comm, NULL, NULL), "send");
    MUST(hk_comm_destroy(comm) == HK_OK);
}

/* To share memory with peers is to move its pages, and a GPU would go on with the old ones. */
static void pinned_pages_stay(void)
{
    start_gpu();
    hk_comm *comm = alone();
    uint8_t *x = pages(NULL);
    MUST(cuda.cuMemHostRegister(x, BYTES, 0) == CUDA_SUCCESS);
    MUST(hk_mem_register(comm, x, BYTES) == HK_UNSUPPORTED);
    MUST(strstr(hk_last_error(comm), "hk_mem_register: ") && strstr(hk_last_error(comm), "pinned"));
    MUST(cuda.cuMemHostUnregister(x) == CUDA_SUCCESS);
    MUST(hk_mem_register(comm, x, BYTES) == HK_OK);
    MUST(cuda.cuMemHostRegister(x, BYTES, 0) == CUDA_SUCCESS);
    MUST(hk_mem_deregister(comm, x) == HK_UNSUPPORTED);
    MUST(cuda.cuMemHostUnregister(x) == CUDA_SUCCESS);
    MUST(hk_mem_deregister(comm, x) == HK_OK);
    MUST(hk_comm_destroy(comm) == HK_OK);
}

#define CASE(name)                                                                                 \
    static void test_##name(void **state) { in_child(name); }
CASE(late_driver)
CASE(host_memory)
CASE(driver_fails)
CASE(no_driver)
CASE(address_used_again)
CASE(pinned_pages_stay)

int main(void)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(test_late_driver),        cmocka_unit_test(test_host_memory),
        cmocka_unit_test(test_driver_fails),       cmocka_unit_test(test_no_driver),
        cmocka_unit_test(test_address_used_again), cmocka_unit_test(test_pinned_pages_stay),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
