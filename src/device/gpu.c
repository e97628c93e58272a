/* SPDX-License-Identifier: Apache-2.0
 * Calls the CUDA driver that the program has loaded. */
#include "device/gpu.h"

#include "codec/kernel.h"
#include "os/library.h"

#include <pthread.h>
#include <stdio.h>

/* From cuda.h. */
enum { NOT_READY = 600, CAPTURE_IMPLICIT = 906 };
enum { STREAM_NON_BLOCKING = 1, EVENT_DISABLE_TIMING = 2, REGISTER_PORTABLE = 1 };
enum { CAPTURE_MODE_RELAXED = 2 };
/* The driver clamps it. hocket's short kernels must not queue behind a backward pass. */
enum { HIGHEST_PRIORITY = -100 };

#define FUNCTIONS(F)                                                                               \
    F(cuGetErrorName, int, const char **)                                                          \
    F(cuDeviceGet, int *, int)                                                                     \
    F(cuDevicePrimaryCtxRetain, void **, int)                                                      \
    F(cuDevicePrimaryCtxRelease_v2, int)                                                           \
    F(cuCtxGetDevice, int *)                                                                       \
    F(cuStreamGetCtx, void *, void **)                                                             \
    F(cuCtxPushCurrent_v2, void *)                                                                 \
    F(cuCtxPopCurrent_v2, void **)                                                                 \
    F(cuThreadExchangeStreamCaptureMode, int *)                                                    \
    F(cuMemHostRegister_v2, void *, size_t, unsigned)                                              \
    F(cuMemHostUnregister, void *)                                                                 \
    F(cuMemcpyDtoHAsync_v2, void *, uint64_t, size_t, void *)                                      \
    F(cuMemcpyHtoDAsync_v2, uint64_t, const void *, size_t, void *)                                \
    F(cuMemAlloc_v2, uint64_t *, size_t)                                                           \
    F(cuMemFree_v2, uint64_t)                                                                      \
    F(cuModuleLoadData, void **, const void *)                                                     \
    F(cuModuleUnload, void *)                                                                      \
    F(cuModuleGetFunction, void **, void *, const char *)                                          \
    F(cuLaunchKernel, void *, unsigned, unsigned, unsigned, unsigned, unsigned, unsigned,          \
      unsigned, void *, void **, void **)                                                          \
    F(cuStreamCreateWithPriority, void **, unsigned, int)                                          \
    F(cuStreamDestroy_v2, void *)                                                                  \
    F(cuStreamIsCapturing, void *, int *)                                                          \
    F(cuStreamSynchronize, void *)                                                                 \
    F(cuEventCreate, void **, unsigned)                                                            \
    F(cuEventDestroy_v2, void *)                                                                   \
    F(cuEventRecord, void *, void *)                                                               \
    F(cuEventQuery, void *)

#define DECLARE(name, ...) int (*name)(__VA_ARGS__);
static struct {
    FUNCTIONS(DECLARE)
} cuda;
static const char *missing;

static void load(void)
{
#define ROW(name, ...) {&cuda.name, #name, false},
    static const hki_function functions[] = {FUNCTIONS(ROW)};
    missing = hki_library_attach("libcuda.so.1", functions, HKI_COUNT(functions));
}

const char *hki_gpu_load_driver(void)
{
    static pthread_once_t once = PTHREAD_ONCE_INIT;
    pthread_once(&once, load);
    return missing;
}

void hki_gpu_error_name(int code, char *out, size_t cap)
{
    const char *name = NULL;
    hki_gpu_load_driver();
    if (cuda.cuGetErrorName && !cuda.cuGetErrorName(code, &name) && name)
        snprintf(out, cap, "%s", name);
    else
        snprintf(out, cap, "CUDA error %d", code);
}

static bool succeeded(hki_gpu *gpu, const char *function, int code)
{
    char name[56];
    if (HKI_LIKELY(!code)) return true;
    gpu->code = code;
    hki_gpu_error_name(code, name, sizeof name);
    snprintf(gpu->error, sizeof gpu->error, "%s in %s", name, function);
    return false;
}
#define CALL(gpu, name, ...) succeeded(gpu, #name, cuda.name(__VA_ARGS__))

/* In the default capture mode, an event query would invalidate a graph that another thread of the
 * program is capturing. *mode keeps the calling thread's own mode. */
static bool enter(hki_gpu *gpu, int *mode)
{
    *mode = CAPTURE_MODE_RELAXED;
    if (!CALL(gpu, cuCtxPushCurrent_v2, gpu->context)) return false;
    if (CALL(gpu, cuThreadExchangeStreamCaptureMode, mode)) return true;
    cuda.cuCtxPopCurrent_v2(&(void *){NULL});
    return false;
}

/* Returns `ok` unless this fails too. The first error stays. */
static bool leave(hki_gpu *gpu, int mode, bool ok)
{
    const int exchanged = cuda.cuThreadExchangeStreamCaptureMode(&mode);
    const int popped = cuda.cuCtxPopCurrent_v2(&(void *){NULL});
    return ok && succeeded(gpu, "cuThreadExchangeStreamCaptureMode", exchanged) &&
           succeeded(gpu, "cuCtxPopCurrent_v2", popped);
}

/* Memory from pools and from the virtual memory functions belongs to no context. */
static bool retain_primary_context(hki_gpu *gpu)
{
    gpu->retained = CALL(gpu, cuDeviceGet, &gpu->handle, gpu->ordinal) &&
                    CALL(gpu, cuDevicePrimaryCtxRetain, &gpu->context, gpu->handle);
    return gpu->retained;
}

void hki_gpu_locate_stream(void *stream, hki_location *where)
{
    void *context;
    int device;
    if (hki_gpu_load_driver() || cuda.cuStreamGetCtx(stream, &context) ||
        context == where->context || cuda.cuCtxPushCurrent_v2(context))
        return;
    if (!cuda.cuCtxGetDevice(&device)) {
        where->gpu = device;
        where->context = context;
    }
    cuda.cuCtxPopCurrent_v2(&(void *){NULL});
}

bool hki_device_synchronize(hki_location where, char error[160])
{
    int mode;
    hki_gpu_locate_stream(NULL, &where);
    hki_gpu gpu = {.ordinal = where.gpu, .context = where.context};
    const char *lacking = hki_gpu_load_driver();
    const bool ok = !lacking && (gpu.context || retain_primary_context(&gpu)) &&
                    enter(&gpu, &mode) && leave(&gpu, mode, CALL(&gpu, cuStreamSynchronize, NULL));
    hki_gpu_close(&gpu);
    if (!ok)
        snprintf(error, 160, "the CUDA driver %s on GPU %d: %s",
                 lacking ? "lacks a function" : "failed", where.gpu, lacking ? lacking : gpu.error);
    return ok;
}

bool hki_gpu_open(hki_gpu *gpu, const hki_location *where)
{
    int mode;
    bool ok = true;
    *gpu = (hki_gpu){.ordinal = where->gpu, .context = where->context};
    if ((!gpu->context && !retain_primary_context(gpu)) || !enter(gpu, &mode)) return false;
    for (int d = 0; ok && d < HKI_DIRECTIONS; d++) {
        void *stream;
        ok = CALL(gpu, cuStreamCreateWithPriority, &stream, STREAM_NON_BLOCKING, HIGHEST_PRIORITY);
        if (ok) gpu->streams[d] = stream;
    }
    return leave(gpu, mode, ok);
}

/* Returns whether the object is gone. */
static bool destroy(hki_gpu *gpu, int (*function)(void *), void *object)
{
    int mode;
    if (!object || !enter(gpu, &mode)) return !object;
    const bool destroyed = !function(object);
    leave(gpu, mode, destroyed);
    return destroyed;
}

void hki_gpu_close(hki_gpu *gpu)
{
    for (int d = 0; d < HKI_DIRECTIONS; d++)
        destroy(gpu, cuda.cuStreamDestroy_v2, gpu->streams[d]);
    if (gpu->retained) cuda.cuDevicePrimaryCtxRelease_v2(gpu->handle);
}

bool hki_gpu_serves(const hki_gpu *gpu, const hki_location *where)
{
    return where->gpu == gpu->ordinal && (!where->context || where->context == gpu->context);
}

bool hki_gpu_pin(hki_gpu *gpu, void *memory, size_t bytes)
{
    int mode;
    if (!enter(gpu, &mode)) return false;
    const bool pinned = CALL(gpu, cuMemHostRegister_v2, memory, bytes, REGISTER_PORTABLE);
    leave(gpu, mode, pinned);
    return pinned;
}

bool hki_gpu_unpin(hki_gpu *gpu, void *memory)
{
    return destroy(gpu, cuda.cuMemHostUnregister, memory);
}

bool hki_gpu_copy(hki_gpu *gpu, hki_direction direction, void *to, const void *from, size_t bytes)
{
    int mode;
    void *stream = gpu->streams[direction];
    if (!enter(gpu, &mode)) return false;
    return leave(gpu, mode,
                 direction == HKI_TO_HOST
                     ? CALL(gpu, cuMemcpyDtoHAsync_v2, to, (uintptr_t)from, bytes, stream)
                     : CALL(gpu, cuMemcpyHtoDAsync_v2, (uintptr_t)to, from, bytes, stream));
}

static bool unload(hki_gpu_kernels *k)
{
    if (k->input && !cuda.cuMemFree_v2(k->input)) k->input = 0;
    if (k->module && !cuda.cuModuleUnload(k->module)) k->module = NULL;
    return !k->input && !k->module;
}

bool hki_gpu_load(hki_gpu *gpu, hki_gpu_kernels *k, size_t bytes)
{
    int mode;
    if (!enter(gpu, &mode)) return false;
    bool ok = CALL(gpu, cuModuleLoadData, &k->module, hki_kernels_ptx) &&
              CALL(gpu, cuMemAlloc_v2, &k->input, 2 * bytes);
    k->output = k->input + bytes;
    /* The driver may load a kernel only now. In a launch, that could wait for other kernels. */
    for (const hki_codec *const *c = hki_codecs; ok && *c; c++) {
        char name[64];
        HKI_ASSERT((*c)->number < HKI_COUNT(k->functions));
        snprintf(name, sizeof name, "hki_kernel_%s", (*c)->name);
        ok = CALL(gpu, cuModuleGetFunction, &k->functions[(*c)->number], k->module, name);
    }
    if (!ok) unload(k);
    leave(gpu, mode, ok);
    return ok;
}

bool hki_gpu_unload(hki_gpu *gpu, hki_gpu_kernels *k)
{
    int mode;
    if (!enter(gpu, &mode)) return false;
    const bool ok = unload(k);
    leave(gpu, mode, ok);
    return ok;
}

bool hki_gpu_run(hki_gpu *gpu, const hki_gpu_kernels *k, const hki_gpu_launch *l)
{
    int mode;
    void *stream = gpu->streams[HKI_TO_HOST];
    void *arguments[] = {&(uint64_t){k->input}};
    if (!enter(gpu, &mode)) return false;
    const bool ok = CALL(gpu, cuMemcpyHtoDAsync_v2, k->input, l->input, l->input_bytes, stream) &&
                    CALL(gpu, cuLaunchKernel, k->functions[l->codec->number], l->tiles, l->steps, 1,
                         HKI_KERNEL_THREADS, 1, 1, 0, stream, arguments, NULL) &&
                    (!l->output_bytes || CALL(gpu, cuMemcpyDtoHAsync_v2, l->output, k->output,
                                              l->output_bytes, stream));
    return leave(gpu, mode, ok);
}

bool hki_gpu_is_capturing(hki_gpu *gpu, void *stream, bool *capturing)
{
    int mode;
    int status = 0;
    if (!enter(gpu, &mode)) return false;
    const int code = cuda.cuStreamIsCapturing(stream, &status);
    *capturing = code == CAPTURE_IMPLICIT || (!code && status);
    return leave(gpu, mode, *capturing || succeeded(gpu, "cuStreamIsCapturing", code));
}

bool hki_gpu_record(hki_gpu *gpu, void **event, void *stream)
{
    int mode;
    void *created;
    if (!enter(gpu, &mode)) return false;
    if (!*event && CALL(gpu, cuEventCreate, &created, EVENT_DISABLE_TIMING)) *event = created;
    return leave(gpu, mode, *event && CALL(gpu, cuEventRecord, *event, stream));
}

bool hki_gpu_query(hki_gpu *gpu, void *event, bool *finished)
{
    int mode;
    *finished = false;
    if (!enter(gpu, &mode)) return false;
    const int code = cuda.cuEventQuery(event);
    *finished = !code;
    return leave(gpu, mode, code == NOT_READY || succeeded(gpu, "cuEventQuery", code));
}

void hki_gpu_destroy_event(hki_gpu *gpu, void *event)
{
    destroy(gpu, cuda.cuEventDestroy_v2, event);
}
