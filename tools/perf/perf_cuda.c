/* SPDX-License-Identifier: Apache-2.0
 * Loads the CUDA driver, selects this rank's GPU, and allocates and copies its memory. */
#include "perf_cuda.h"

#include "perf.h"

#include "os/library.h"

#include <dlfcn.h>
#include <string.h>
#include <unistd.h>

enum { CUDA_OUT_OF_MEMORY = 2, CUDA_NO_DEVICE = 100 }; /* of CUresult */

/* As in cuda.h, with int for CUresult and CUdevice, void * for CUcontext and uint64_t for
 * CUdeviceptr. */
#define DRIVER_FUNCTIONS(F)                                                                        \
    F(cuGetErrorName, int, const char **)                                                          \
    F(cuInit, unsigned)                                                                            \
    F(cuDeviceGetCount, int *)                                                                     \
    F(cuDeviceGet, int *, int)                                                                     \
    F(cuDeviceGetName, char *, int, int)                                                           \
    F(cuDevicePrimaryCtxRetain, void **, int)                                                      \
    F(cuDevicePrimaryCtxRelease_v2, int)                                                           \
    F(cuCtxSetCurrent, void *)                                                                     \
    F(cuMemAlloc_v2, uint64_t *, size_t)                                                           \
    F(cuMemFree_v2, uint64_t)                                                                      \
    F(cuMemcpyHtoD_v2, uint64_t, const void *, size_t)                                             \
    F(cuMemcpyDtoH_v2, void *, uint64_t, size_t)

#define DECLARE(name, ...) static int (*(name))(__VA_ARGS__);
DRIVER_FUNCTIONS(DECLARE)
#undef DECLARE

static void check_result(const char *function, int result)
{
    const char *name = NULL;
    if (!result) return;
    if (cuGetErrorName(result, &name) || !name) name = "unknown error";
    tool_fail(TOOL_COMMUNICATOR, "--device cuda: %s failed: %s (%d)", function, name, result);
}
#define CALL(function, ...) check_result(#function, (function)(__VA_ARGS__))

void perf_cuda_load(void)
{
    static const char library[] = "libcuda.so.1";
#define ROW(name, ...) {&(name), #name, false},
    static const hki_function functions[] = {DRIVER_FUNCTIONS(ROW)};
    const char *missing = hki_library_load(library, functions, HKI_COUNT(functions));
    if (missing == library)
        tool_fail(TOOL_COMMUNICATOR,
                  "--device cuda: cannot load the CUDA driver (%s): install NVIDIA's driver, add "
                  "its folder to LD_LIBRARY_PATH, or use --device cpu",
                  dlerror());
    if (missing)
        tool_fail(TOOL_COMMUNICATOR,
                  "--device cuda: libcuda.so.1 has no %s: install a driver for CUDA 11 or later",
                  missing);
    int visible = 0;
    const int result = cuInit(0);
    if (result != CUDA_NO_DEVICE) {
        check_result("cuInit", result);
        CALL(cuDeviceGetCount, &visible);
    }
    if (!visible)
        tool_fail(TOOL_COMMUNICATOR, "--device cuda: the CUDA driver finds no GPU: check "
                                     "nvidia-smi and CUDA_VISIBLE_DEVICES, or use --device cpu");
}

static void exchange_gpus(hk_comm *comm, const perf_gpu *own, perf_gpu *all)
{
    perf_must(comm, "exchanging GPU names",
              hk_all_gather(own, all, sizeof *own, HK_U8, comm, NULL, NULL));
    for (perf_gpu *gpu = all; gpu < all + hk_comm_ranks(comm); gpu++)
        gpu->name[sizeof gpu->name - 1] = gpu->host[sizeof gpu->host - 1] = 0;
}

perf_gpu *perf_cuda_select(hk_comm *comm)
{
    perf_gpu own = {0}, *all = tool_alloc((size_t)hk_comm_ranks(comm) * sizeof *all);
    int local_rank = 0, visible = 0, device = 0;
    void *context = NULL;
    /* Launchers have no common variable for the local rank, so it follows from the host names. */
    gethostname(own.host, sizeof own.host - 1);
    exchange_gpus(comm, &own, all);
    for (int peer = 0; peer < hk_comm_rank(comm); peer++)
        local_rank += !strcmp(all[peer].host, own.host);
    CALL(cuDeviceGetCount, &visible);
    own.ordinal = local_rank % visible;
    CALL(cuDeviceGet, &device, own.ordinal);
    CALL(cuDeviceGetName, own.name, (int)sizeof own.name, device);
    CALL(cuDevicePrimaryCtxRetain, &context, device);
    CALL(cuCtxSetCurrent, context);
    exchange_gpus(comm, &own, all);
    return all;
}

void perf_cuda_release(const perf_gpu *gpu)
{
    int device = 0;
    CALL(cuDeviceGet, &device, gpu->ordinal);
    CALL(cuCtxSetCurrent, NULL);
    CALL(cuDevicePrimaryCtxRelease_v2, device);
}

void *perf_cuda_alloc(size_t bytes)
{
    uint64_t address = 0;
    const int result = cuMemAlloc_v2(&address, bytes);
    if (result == CUDA_OUT_OF_MEMORY)
        tool_fail(TOOL_COMMUNICATOR, "--device cuda: out of GPU memory for %zu bytes: lower -e",
                  bytes);
    check_result("cuMemAlloc_v2", result);
    return (void *)(uintptr_t)address;
}

void perf_cuda_free(void *device) { CALL(cuMemFree_v2, (uintptr_t)device); }

void perf_upload(const perf_buffer *b)
{
    if (b->data != b->host) CALL(cuMemcpyHtoD_v2, (uintptr_t)b->data, b->host, b->bytes);
}

void perf_download(const perf_buffer *b)
{
    if (b->data != b->host) CALL(cuMemcpyDtoH_v2, b->host, (uintptr_t)b->data, b->bytes);
}
