/* SPDX-License-Identifier: Apache-2.0
 *
 * Loads a CUDA driver at run time, so that one test binary runs on the mock and on a GPU. Tests
 * call it through the table `cuda`, as in cuda.cuMemAlloc(...). */
#ifndef TEST_CUDA_DRIVER_H
#define TEST_CUDA_DRIVER_H

#include "mock_cuda.h"

#include <dlfcn.h>

#define MOCK_CUDA_LIBRARY BINARY_DIR "/mock_cuda/libcuda.so.1"

/* clang-format off */
#define CUDA_DRIVER_FUNCTIONS(F)                                                                   \
    F(cuInit) F(cuGetErrorName) F(cuDeviceGet) F(cuDeviceGetCount) F(cuDeviceGetName)              \
    F(cuDevicePrimaryCtxRetain) F(cuDevicePrimaryCtxRelease) F(cuCtxSetCurrent) F(cuCtxGetCurrent) \
    F(cuCtxSynchronize) F(cuMemAlloc) F(cuMemAllocAsync) F(cuMemAllocManaged) F(cuMemFree)         \
    F(cuMemAllocHost) F(cuMemFreeHost) F(cuMemHostRegister) F(cuMemHostUnregister)                 \
    F(cuMemcpyHtoDAsync) F(cuMemcpyDtoHAsync) F(cuMemsetD8Async) F(cuStreamCreate)                 \
    F(cuStreamDestroy) F(cuStreamSynchronize) F(cuStreamQuery) F(cuLaunchHostFunc)                 \
    F(cuStreamBeginCapture) F(cuStreamEndCapture) F(cuGraphDestroy)                                \
    F(cuThreadExchangeStreamCaptureMode)
#define MOCK_CUDA_FUNCTIONS(F)                                                                     \
    F(mock_cuda_read_counters) F(mock_cuda_reset_peak) F(mock_cuda_set_delay) F(mock_cuda_hang)    \
    F(mock_cuda_release) F(mock_cuda_backing) F(mock_cuda_fail) F(mock_cuda_failed_function)       \
    F(mock_cuda_fail_function) F(mock_cuda_place) F(mock_cuda_get_profile)                         \
    F(mock_cuda_hold_copies)
/* clang-format on */

/* NOLINTNEXTLINE(bugprone-macro-parentheses): `name` is a declarator */
#define CUDA_MEMBER(name) __typeof__(name) *name;
#define CUDA_SYMBOL(name) #name /* of the versioned name, which the caller has expanded */
#define CUDA_RESOLVE(name) missing += !(*(void **)&cuda.name = dlsym(library, CUDA_SYMBOL(name)));

typedef struct cuda_table {
    CUDA_DRIVER_FUNCTIONS(CUDA_MEMBER)
    MOCK_CUDA_FUNCTIONS(CUDA_MEMBER) /* NULL with a real driver */
} cuda_table;

/* Weak, so that all files of a test share one table. */
__attribute__((weak)) cuda_table cuda;

/* Fills the table from `file`. Returns false if it cannot be loaded or lacks a driver function. */
static inline bool cuda_load(const char *file)
{
    void *library = dlopen(file, RTLD_NOW | RTLD_LOCAL);
    int missing = 0;
    if (!library) return false;
    CUDA_DRIVER_FUNCTIONS(CUDA_RESOLVE)
    if (missing) return false;
    MOCK_CUDA_FUNCTIONS(CUDA_RESOLVE)
    return !missing || !cuda.mock_cuda_read_counters;
}

/* Initializes the driver, and makes a device's primary context current in this thread. */
static inline bool cuda_use_device(int ordinal)
{
    CUdevice device;
    CUcontext context;
    return !cuda.cuInit(0) && !cuda.cuDeviceGet(&device, ordinal) &&
           !cuda.cuDevicePrimaryCtxRetain(&context, device) && !cuda.cuCtxSetCurrent(context);
}

#endif
