/* SPDX-License-Identifier: Apache-2.0
 *
 * The mock CUDA driver: memory and copies. A device pointer points into a mapping without access;
 * the bytes are in a second mapping that only copies and kernels use. */
#include "mock_internal.h"

#include <stdlib.h>
#include <sys/mman.h>
#include <unistd.h>

typedef enum range_kind { DEVICE, POOL, MANAGED, HOST_ALLOCATED, HOST_REGISTERED } range_kind;

typedef struct mock_range {
    struct mock_range *next;
    range_kind kind;
    uint8_t *start, *backing;
    size_t bytes;
    CUcontext context;
    bool portable;
    bool reserved;           /* `start` is from take_adjacent */
    unsigned pending_copies; /* of pinned memory */
} mock_range;

static mock_range *ranges;
static _Thread_local void *next_address;

static void *pointer_of(CUdeviceptr address) { return (void *)(uintptr_t)address; }
static bool is_pinned(range_kind kind) { return kind == HOST_ALLOCATED || kind == HOST_REGISTERED; }

/* Returns a range that overlaps the given bytes, or NULL. */
static mock_range *find_range(const void *at, size_t bytes)
{
    for (mock_range *r = ranges; r; r = r->next)
        if ((uintptr_t)at < (uintptr_t)r->start + r->bytes &&
            (uintptr_t)r->start < (uintptr_t)at + bytes)
            return r;
    return NULL;
}

static bool contains(const mock_range *r, const void *at, size_t bytes)
{
    return r && (uintptr_t)at >= (uintptr_t)r->start &&
           (uintptr_t)at + bytes <= (uintptr_t)r->start + r->bytes;
}

static void *backing_of(const mock_range *r, const void *at)
{
    return r->backing + ((const uint8_t *)at - r->start);
}

/* ---- Allocation and registration */

static void *map(void *at, size_t bytes, int access)
{
    const int flags = MAP_PRIVATE | MAP_ANONYMOUS | (at ? MAP_FIXED_NOREPLACE : 0) |
                      (access == PROT_NONE ? 0 : MAP_POPULATE);
    void *start = mmap(at, bytes, access, flags, -1, 0);
    return start == MAP_FAILED ? NULL : start;
}

static void unmap(const mock_range *r)
{
    if (r->kind == HOST_REGISTERED) return;
    if (r->start && !r->reserved) munmap(r->start, r->bytes);
    if (r->backing && r->backing != r->start) munmap(r->backing, r->bytes);
}

static CUresult add_range(mock_range range)
{
    mock_range *r = range.start && range.backing ? malloc(sizeof *r) : NULL;
    if (!r) {
        unmap(&range);
        return CUDA_ERROR_OUT_OF_MEMORY;
    }
    *r = range;
    r->context = mock_current_context();
    r->next = ranges;
    ranges = r;
    mock_cuda_counters *c = &mock_counters;
    *(is_pinned(r->kind) ? &c->pinned_bytes : &c->device_bytes) += r->bytes;
    if (c->pinned_bytes > c->peak_pinned_bytes) c->peak_pinned_bytes = c->pinned_bytes;
    return CUDA_SUCCESS;
}

static CUresult remove_range(mock_range *r)
{
    if (r->pending_copies)
        return mock_violation(CUDA_ERROR_INVALID_VALUE, "a queued copy still uses this memory");
    mock_range **link = &ranges;
    while (*link != r)
        link = &(*link)->next;
    *link = r->next;
    *(is_pinned(r->kind) ? &mock_counters.pinned_bytes : &mock_counters.device_bytes) -= r->bytes;
    unmap(r);
    free(r);
    return CUDA_SUCCESS;
}

/* Returns the next pages of one reservation. Addresses are never reused. */
static void *take_adjacent(size_t bytes)
{
    static size_t left = (size_t)8 << 30;
    static uint8_t *next;
    if (!next) next = map(NULL, left, PROT_NONE);
    if (!next || bytes > left) return NULL;
    const size_t page = (size_t)getpagesize(), step = (bytes + page - 1) / page * page;
    left -= step;
    next += step;
    return next - step;
}

static CUresult allocate_device(CUdeviceptr *address, size_t bytes, range_kind kind)
{
    if (!bytes) return CUDA_ERROR_INVALID_VALUE;
    mock_range r = {.kind = kind, .bytes = bytes};
    const int access = kind == MANAGED ? PROT_READ | PROT_WRITE : PROT_NONE;
    r.reserved = mock_cuda_get_profile()->adjacent_allocations && kind != MANAGED && !next_address;
    r.start = r.reserved ? take_adjacent(bytes) : map(next_address, bytes, access);
    r.backing = kind == MANAGED ? r.start : map(NULL, bytes, PROT_READ | PROT_WRITE);
    next_address = NULL;
    *address = (uintptr_t)r.start;
    return add_range(r);
}

static CUresult allocate_host(void **pointer, size_t bytes, bool portable)
{
    mock_range r = {.kind = HOST_ALLOCATED, .bytes = bytes, .portable = portable};
    *pointer = r.start = r.backing = map(NULL, bytes, PROT_READ | PROT_WRITE);
    return add_range(r);
}

static CUresult free_range(void *start, bool host)
{
    mock_wait_for_context(mock_current_context());
    mock_range *r = find_range(start, 1);
    if (!r || r->start != start || (host ? r->kind != HOST_ALLOCATED : is_pinned(r->kind)))
        return mock_violation(CUDA_ERROR_INVALID_VALUE, "no such allocation");
    return remove_range(r);
}

static CUresult register_host(void *start, size_t bytes, unsigned flags)
{
    MOCK_TRY(mock_cuda_get_profile()->registration_error);
    if (mock_cuda_get_profile()->registration_waits) mock_wait_for_context(mock_current_context());
    if (!start || !bytes ||
        flags & ~(unsigned)(CU_MEMHOSTREGISTER_PORTABLE | CU_MEMHOSTREGISTER_DEVICEMAP))
        return mock_violation(CUDA_ERROR_INVALID_VALUE, "an empty range or unknown flags");
    if (find_range(start, bytes))
        return mock_violation(CUDA_ERROR_HOST_MEMORY_ALREADY_REGISTERED,
                              "the driver already knows a part of this range");
    return add_range((mock_range){.kind = HOST_REGISTERED,
                                  .start = start,
                                  .backing = start,
                                  .bytes = bytes,
                                  .portable = flags & CU_MEMHOSTREGISTER_PORTABLE});
}

static CUresult unregister_host(void *start)
{
    if (mock_cuda_get_profile()->registration_waits) mock_wait_for_context(mock_current_context());
    mock_range *r = find_range(start, 1);
    if (!r || r->start != start || r->kind != HOST_REGISTERED)
        return mock_violation(CUDA_ERROR_HOST_MEMORY_NOT_REGISTERED, "no such registration");
    return remove_range(r);
}

CUresult cuMemAlloc(CUdeviceptr *dptr, size_t bytesize)
{
    const range_kind kind = mock_cuda_get_profile()->without_context ? POOL : DEVICE;
    MOCK_LOCKED(allocate_device(dptr, bytesize, kind));
}

/* Allocates at once, on the current context's device. Pool memory belongs to no context. */
CUresult cuMemAllocAsync(CUdeviceptr *dptr, size_t bytesize, CUstream hStream)
{
    MOCK_LOCKED(allocate_device(dptr, bytesize, POOL));
}

CUresult cuMemAllocManaged(CUdeviceptr *dptr, size_t bytesize, unsigned flags)
{
    const bool valid = flags == CU_MEM_ATTACH_GLOBAL || flags == CU_MEM_ATTACH_HOST;
    MOCK_LOCKED(valid ? allocate_device(dptr, bytesize, MANAGED) : CUDA_ERROR_INVALID_VALUE);
}

CUresult cuMemAllocHost(void **pp, size_t bytesize)
{
    MOCK_LOCKED(allocate_host(pp, bytesize, true));
}

CUresult cuMemHostAlloc(void **pp, size_t bytesize, unsigned Flags)
{
    MOCK_LOCKED(allocate_host(pp, bytesize, Flags & CU_MEMHOSTALLOC_PORTABLE));
}

CUresult cuMemHostRegister(void *p, size_t bytesize, unsigned Flags)
{
    MOCK_LOCKED(register_host(p, bytesize, Flags));
}

CUresult cuMemFree(CUdeviceptr dptr) { MOCK_LOCKED(free_range(pointer_of(dptr), false)); }
CUresult cuMemFreeHost(void *p) { MOCK_LOCKED(free_range(p, true)); }
CUresult cuMemHostUnregister(void *p) { MOCK_LOCKED(unregister_host(p)); }

/* ---- Pointer attributes */

static CUresult get_attribute(const mock_range *r, CUpointer_attribute attribute, void *value)
{
    switch (attribute) {
    case CU_POINTER_ATTRIBUTE_CONTEXT:
        *(CUcontext *)value = r && r->kind != POOL ? r->context : NULL;
        return CUDA_SUCCESS;
    case CU_POINTER_ATTRIBUTE_MEMORY_TYPE:
        *(unsigned *)value = !r                   ? 0
                             : is_pinned(r->kind) ? CU_MEMORYTYPE_HOST
                                                  : CU_MEMORYTYPE_DEVICE;
        return CUDA_SUCCESS;
    case CU_POINTER_ATTRIBUTE_IS_MANAGED:
        *(unsigned *)value = r && r->kind == MANAGED;
        return CUDA_SUCCESS;
    case CU_POINTER_ATTRIBUTE_DEVICE_ORDINAL:
        *(int *)value = r ? r->context->device : CU_DEVICE_INVALID;
        return CUDA_SUCCESS;
    default:
        return mock_violation(CUDA_ERROR_INVALID_VALUE, "the mock lacks this attribute");
    }
}

CUresult cuPointerGetAttributes(unsigned numAttributes, CUpointer_attribute *attributes,
                                void **data, CUdeviceptr ptr)
{
    CUresult result = mock_enter(__func__, false);
    pthread_mutex_lock(&mock_lock);
    mock_counters.pointer_queries++;
    const mock_range *r = find_range(pointer_of(ptr), 1);
    for (unsigned i = 0; i < numAttributes && result == CUDA_SUCCESS; i++)
        result = get_attribute(r, attributes[i], data[i]);
    return mock_unlock(result);
}

/* ---- Copies and memsets */

static CUresult find_backing(CUdeviceptr address, size_t bytes, void **backing)
{
    const mock_range *r = find_range(pointer_of(address), 1);
    if (!contains(r, pointer_of(address), bytes) || is_pinned(r->kind)) {
        mock_violation(CUDA_ERROR_INVALID_VALUE, "a device range is not within an allocation");
        return CUDA_ERROR_INVALID_VALUE;
    }
    *backing = backing_of(r, pointer_of(address));
    return CUDA_SUCCESS;
}

static CUresult copy_with_host(mock_direction direction, CUdeviceptr device, const void *host,
                               size_t bytes, CUstream stream, bool blocking)
{
    mock_job job = {.kind = MOCK_COPY, .bytes = bytes, .direction = direction};
    void *backing;
    if (!bytes) return CUDA_SUCCESS;
    MOCK_TRY(find_backing(device, bytes, &backing));
    mock_range *r = find_range(host, bytes);
    if (r && r->backing != r->start)
        return mock_violation(CUDA_ERROR_INVALID_VALUE, "the host range is device memory");
    if (contains(r, host, bytes) && is_pinned(r->kind) &&
        (r->portable || r->context == mock_current_context()))
        job.pending = &r->pending_copies;
    job.to = direction == MOCK_TO_HOST ? (void *)host : backing;
    job.from = direction == MOCK_TO_HOST ? backing : host;
    mock_cuda_counters *c = &mock_counters;
    *(direction == MOCK_TO_HOST ? &c->bytes_to_host : &c->bytes_to_device) += bytes;
    c->pageable_copies += !blocking && !job.pending;
    return mock_submit(stream, job, blocking || !job.pending);
}

static CUresult copy_on_device(CUdeviceptr to, CUdeviceptr from, size_t bytes, CUstream stream)
{
    mock_job job = {.kind = MOCK_COPY, .bytes = bytes, .direction = MOCK_ON_DEVICE};
    void *source;
    if (!bytes) return CUDA_SUCCESS;
    MOCK_TRY(find_backing(to, bytes, &job.to));
    MOCK_TRY(find_backing(from, bytes, &source));
    job.from = source;
    return mock_submit(stream, job, false);
}

static CUresult fill(CUdeviceptr to, uint32_t pattern, size_t bytes, CUstream stream)
{
    mock_job job = {.kind = MOCK_MEMSET, .bytes = bytes, .pattern = pattern};
    if (!bytes) return CUDA_SUCCESS;
    MOCK_TRY(find_backing(to, bytes, &job.to));
    return mock_submit(stream, job, false);
}

CUresult cuMemcpyHtoD(CUdeviceptr dstDevice, const void *srcHost, size_t ByteCount)
{
    MOCK_LOCKED(copy_with_host(MOCK_TO_DEVICE, dstDevice, srcHost, ByteCount, NULL, true));
}

CUresult cuMemcpyDtoH(void *dstHost, CUdeviceptr srcDevice, size_t ByteCount)
{
    MOCK_LOCKED(copy_with_host(MOCK_TO_HOST, srcDevice, dstHost, ByteCount, NULL, true));
}

CUresult cuMemcpyDtoD(CUdeviceptr dstDevice, CUdeviceptr srcDevice, size_t ByteCount)
{
    MOCK_LOCKED(copy_on_device(dstDevice, srcDevice, ByteCount, NULL));
}

CUresult cuMemcpyHtoDAsync(CUdeviceptr dstDevice, const void *srcHost, size_t ByteCount,
                           CUstream hStream)
{
    MOCK_LOCKED(copy_with_host(MOCK_TO_DEVICE, dstDevice, srcHost, ByteCount, hStream, false));
}

CUresult cuMemcpyDtoHAsync(void *dstHost, CUdeviceptr srcDevice, size_t ByteCount, CUstream hStream)
{
    MOCK_LOCKED(copy_with_host(MOCK_TO_HOST, srcDevice, dstHost, ByteCount, hStream, false));
}

CUresult cuMemcpyDtoDAsync(CUdeviceptr dstDevice, CUdeviceptr srcDevice, size_t ByteCount,
                           CUstream hStream)
{
    MOCK_LOCKED(copy_on_device(dstDevice, srcDevice, ByteCount, hStream));
}

CUresult cuMemsetD8Async(CUdeviceptr dstDevice, unsigned char uc, size_t N, CUstream hStream)
{
    MOCK_LOCKED(fill(dstDevice, uc * 0x01010101U, N, hStream));
}

CUresult cuMemsetD32Async(CUdeviceptr dstDevice, unsigned ui, size_t N, CUstream hStream)
{
    MOCK_LOCKED(fill(dstDevice, ui, N * sizeof ui, hStream));
}

/* ---- Test controls */

void *mock_cuda_backing(const void *pointer)
{
    pthread_mutex_lock(&mock_lock);
    const mock_range *r = find_range(pointer, 1);
    void *backing = r ? backing_of(r, pointer) : (void *)pointer;
    pthread_mutex_unlock(&mock_lock);
    return backing;
}

void *mock_kernel_memory(uint64_t address, size_t bytes)
{
    void *backing = NULL;
    pthread_mutex_lock(&mock_lock);
    if (mock_unlock(find_backing(address, bytes, &backing))) abort();
    return backing;
}

void mock_cuda_place(void *address) { next_address = address; }
