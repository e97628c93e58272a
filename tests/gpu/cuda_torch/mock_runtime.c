/* SPDX-License-Identifier: Apache-2.0
 *
 * The part of the CUDA runtime that a CUDA build of PyTorch needs, on the mock driver. With it in
 * LD_PRELOAD, torch has two "cuda" devices, and its own caching allocator, streams, events, futures
 * and Gloo's CUDA code run. It cannot run kernels: see host_kernels.py. */
#include "mock_cuda.h"

#include <cuda_runtime_api.h>
#include <dlfcn.h>
#include <pthread.h>
#include <string.h>

#define MEMORY_BYTES ((size_t)8 << 30)

static _Thread_local int current_device;
static _Thread_local cudaError_t last;
static CUcontext contexts[MOCK_CUDA_DEVICES];
static pthread_mutex_t lock = PTHREAD_MUTEX_INITIALIZER;

/* Keeps an error for cudaGetLastError. Both APIs have the same codes. */
static cudaError_t record_error(CUresult result)
{
    if (result) last = (cudaError_t)result;
    return (cudaError_t)result;
}

static void bind_context(void)
{
    pthread_mutex_lock(&lock);
    if (!contexts[current_device] && !cuInit(0))
        cuDevicePrimaryCtxRetain(&contexts[current_device], current_device);
    pthread_mutex_unlock(&lock);
    cuCtxSetCurrent(contexts[current_device]);
}
#define RETURN_IN_CONTEXT(call) return bind_context(), record_error(call)

/* ---- Errors and devices */

cudaError_t cudaGetLastError(void)
{
    const cudaError_t e = last;
    last = 0;
    return e;
}

cudaError_t cudaPeekAtLastError(void) { return last; }

cudaError_t cudaDriverGetVersion(int *driverVersion)
{
    *driverVersion = CUDA_VERSION;
    return 0;
}

cudaError_t cudaGetDeviceCount(int *count)
{
    cuInit(0);
    return record_error(cuDeviceGetCount(count));
}

cudaError_t cudaGetDevice(int *device)
{
    *device = current_device;
    return 0;
}

cudaError_t cudaSetDevice(int device)
{
    current_device = device;
    RETURN_IN_CONTEXT(0);
}

cudaError_t cudaDeviceSynchronize(void) { RETURN_IN_CONTEXT(cuCtxSynchronize()); }

cudaError_t cudaDeviceCanAccessPeer(int *canAccessPeer, int device, int peerDevice)
{
    *canAccessPeer = 0;
    return 0;
}

cudaError_t cudaDeviceGetStreamPriorityRange(int *leastPriority, int *greatestPriority)
{
    *leastPriority = 0;
    *greatestPriority = -5;
    return 0;
}

cudaError_t cudaMemGetInfo(size_t *free, size_t *total)
{
    *free = *total = MEMORY_BYTES;
    return 0;
}

cudaError_t cudaGetDeviceProperties(struct cudaDeviceProp *prop, int device)
{
    *prop = (struct cudaDeviceProp){.name = "mock",
                                    .totalGlobalMem = MEMORY_BYTES,
                                    .major = 8,
                                    .warpSize = 32,
                                    .multiProcessorCount = 8,
                                    .maxThreadsPerBlock = 1024,
                                    .maxThreadsPerMultiProcessor = 2048,
                                    .maxThreadsDim = {1024, 1024, 64},
                                    .maxGridSize = {INT32_MAX, 65535, 65535},
                                    .sharedMemPerBlock = 48 << 10};
    return 0;
}

CUresult cuDevicePrimaryCtxGetState(CUdevice d, unsigned *flags, int *active)
{
    *flags = 0;
    *active = !!contexts[d];
    return 0;
}

static CUresult unsupported(void) { return CUDA_ERROR_NOT_SUPPORTED; }

cudaError_t cudaGetDriverEntryPointByVersion(const char *symbol, void **funcPtr,
                                             unsigned cudaVersion, unsigned long long flags,
                                             enum cudaDriverEntryPointQueryResult *driverStatus)
{
    *funcPtr = dlsym(RTLD_DEFAULT, symbol);
    if (!*funcPtr) *funcPtr = (void *)unsupported;
    if (driverStatus) *driverStatus = cudaDriverEntryPointSuccess;
    return 0;
}

/* ---- Memory */

cudaError_t cudaMalloc(void **devPtr, size_t size)
{
    RETURN_IN_CONTEXT(cuMemAlloc((CUdeviceptr *)devPtr, size));
}

cudaError_t cudaFree(void *devPtr) { RETURN_IN_CONTEXT(devPtr ? cuMemFree((uintptr_t)devPtr) : 0); }

cudaError_t cudaHostAlloc(void **pHost, size_t size, unsigned flags)
{
    RETURN_IN_CONTEXT(cuMemAllocHost(pHost, size));
}

cudaError_t cudaFreeHost(void *ptr) { RETURN_IN_CONTEXT(cuMemFreeHost(ptr)); }

static unsigned type_of(const void *p, int *ordinal)
{
    unsigned type = 0;
    CUpointer_attribute which[] = {CU_POINTER_ATTRIBUTE_MEMORY_TYPE,
                                   CU_POINTER_ATTRIBUTE_DEVICE_ORDINAL};
    cuPointerGetAttributes(2, which, (void *[]){&type, ordinal}, (uintptr_t)p);
    return type;
}

cudaError_t cudaPointerGetAttributes(struct cudaPointerAttributes *attributes, const void *ptr)
{
    memset(attributes, 0, sizeof *attributes);
    attributes->type = (enum cudaMemoryType)type_of(ptr, &attributes->device);
    return 0;
}

cudaError_t cudaMemcpyAsync(void *dst, const void *src, size_t count, enum cudaMemcpyKind kind,
                            cudaStream_t stream)
{
    const bool to_gpu = type_of(dst, &(int){0}) == CU_MEMORYTYPE_DEVICE,
               from_gpu = type_of(src, &(int){0}) == CU_MEMORYTYPE_DEVICE;
    RETURN_IN_CONTEXT(!to_gpu    ? cuMemcpyDtoHAsync(dst, (uintptr_t)src, count, stream)
                      : from_gpu ? cuMemcpyDtoDAsync((uintptr_t)dst, (uintptr_t)src, count, stream)
                                 : cuMemcpyHtoDAsync((uintptr_t)dst, src, count, stream));
}

cudaError_t cudaMemcpyPeerAsync(void *dst, int dstDevice, const void *src, int srcDevice,
                                size_t count, cudaStream_t stream)
{
    return cudaMemcpyAsync(dst, src, count, cudaMemcpyDefault, stream);
}

cudaError_t cudaMemsetAsync(void *devPtr, int value, size_t count, cudaStream_t stream)
{
    RETURN_IN_CONTEXT(cuMemsetD8Async((uintptr_t)devPtr, (unsigned char)value, count, stream));
}

/* ---- Streams and events */

cudaError_t cudaStreamCreateWithPriority(cudaStream_t *pStream, unsigned flags, int priority)
{
    RETURN_IN_CONTEXT(cuStreamCreate(pStream, flags));
}

cudaError_t cudaStreamSynchronize(cudaStream_t stream)
{
    RETURN_IN_CONTEXT(cuStreamSynchronize(stream));
}

cudaError_t cudaStreamQuery(cudaStream_t stream) { RETURN_IN_CONTEXT(cuStreamQuery(stream)); }

cudaError_t cudaStreamWaitEvent(cudaStream_t stream, cudaEvent_t event, unsigned flags)
{
    RETURN_IN_CONTEXT(cuStreamWaitEvent(stream, event, 0));
}

cudaError_t cudaStreamIsCapturing(cudaStream_t stream, enum cudaStreamCaptureStatus *pCaptureStatus)
{
    *pCaptureStatus = cudaStreamCaptureStatusNone;
    return 0;
}

cudaError_t cudaStreamGetCaptureInfo(cudaStream_t stream,
                                     enum cudaStreamCaptureStatus *captureStatus_out,
                                     unsigned long long *id_out, cudaGraph_t *graph_out,
                                     const cudaGraphNode_t **dependencies_out,
                                     const cudaGraphEdgeData **edgeData_out,
                                     size_t *numDependencies_out)
{
    return cudaStreamIsCapturing(stream, captureStatus_out);
}

cudaError_t cudaThreadExchangeStreamCaptureMode(enum cudaStreamCaptureMode *mode)
{
    return record_error(cuThreadExchangeStreamCaptureMode((CUstreamCaptureMode *)mode));
}

cudaError_t cudaEventCreateWithFlags(cudaEvent_t *event, unsigned flags)
{
    RETURN_IN_CONTEXT(cuEventCreate(event, CU_EVENT_DISABLE_TIMING));
}

cudaError_t cudaEventDestroy(cudaEvent_t event) { RETURN_IN_CONTEXT(cuEventDestroy(event)); }

cudaError_t cudaEventRecord(cudaEvent_t event, cudaStream_t stream)
{
    RETURN_IN_CONTEXT(cuEventRecord(event, stream));
}

cudaError_t cudaEventRecordWithFlags(cudaEvent_t event, cudaStream_t stream, unsigned flags)
{
    return cudaEventRecord(event, stream);
}

cudaError_t cudaEventQuery(cudaEvent_t event) { return record_error(cuEventQuery(event)); }

cudaError_t cudaEventSynchronize(cudaEvent_t event)
{
    RETURN_IN_CONTEXT(cuEventSynchronize(event));
}

/* The mock's events have no times. Only DDP's statistics ask. */
cudaError_t cudaEventElapsedTime(float *ms, cudaEvent_t start, cudaEvent_t end)
{
    *ms = 1;
    return 0;
}

/* ---- Kernels. One that host_kernels.py does not replace fails, so no result is silently wrong. */

cudaError_t cudaLaunchKernel(const void *func, dim3 gridDim, dim3 blockDim, void **args,
                             size_t sharedMem, cudaStream_t stream)
{
    return record_error(CUDA_ERROR_NOT_SUPPORTED);
}

cudaError_t __cudaGetKernel(cudaKernel_t *kernel, const void *function)
{
    *kernel = (void *)function;
    return 0;
}

cudaError_t __cudaLaunchKernel(cudaKernel_t kernel, dim3 grid, dim3 block, void **args,
                               size_t shared, cudaStream_t stream)
{
    return record_error(CUDA_ERROR_NOT_SUPPORTED);
}

static _Thread_local struct {
    dim3 grid, block;
    size_t shared;
    cudaStream_t stream;
} launch;

unsigned __cudaPushCallConfiguration(dim3 grid, dim3 block, size_t shared, cudaStream_t stream)
{
    launch.grid = grid;
    launch.block = block;
    launch.shared = shared;
    launch.stream = stream;
    return 0;
}

cudaError_t __cudaPopCallConfiguration(dim3 *grid, dim3 *block, size_t *shared,
                                       cudaStream_t *stream)
{
    *grid = launch.grid;
    *block = launch.block;
    *shared = launch.shared;
    *stream = launch.stream;
    return 0;
}
