/* SPDX-License-Identifier: Apache-2.0
 * The mock CUDA driver: initialization, devices, contexts, error names and fault injection. */
#include "mock_internal.h"

#include <stdio.h>
#include <stdlib.h>
#include <string.h>

enum { CONTEXT_STACK_DEPTH = 64 };

pthread_mutex_t mock_lock = PTHREAD_MUTEX_INITIALIZER;
mock_cuda_counters mock_counters;
_Thread_local bool mock_in_callback;

static struct CUctx_st primary_contexts[MOCK_CUDA_DEVICES] = {{.device = 0}, {.device = 1}};
static _Thread_local CUcontext context_stack[CONTEXT_STACK_DEPTH];
static _Thread_local unsigned context_depth;
static _Thread_local const char *entered_function = "a test control";

/* Atomic, so that a thread that polls an event never holds the lock that streams need. */
static atomic_bool initialized;
static _Atomic uint64_t calls, violations;
static atomic_bool injecting;
static _Atomic int64_t calls_until_failure;
static const char *_Atomic counted_function; /* NULL: all */
static _Atomic CUresult injected_error;
static atomic_bool failure_persists;
static const char *_Atomic failed_function;

/* cmake/gpu_tests.cmake reads these names, and adds a conformance run for each. */
static const mock_cuda_profile profiles[] = {
    {.name = "default"},
    /* CUDA's "API synchronization behavior" lets any call block. */
    {.name = "registration_waits", .registration_waits = true},
    /* CU_DEVICE_ATTRIBUTE_HOST_REGISTER_SUPPORTED is 0. */
    {.name = "no_registration", .registration_error = CUDA_ERROR_NOT_SUPPORTED},
    /* cuMemAlloc promises no gap between allocations. */
    {.name = "adjacent_allocations", .adjacent_allocations = true},
    /* Memory from pools and from cuMemMap. */
    {.name = "without_context", .without_context = true},
    /* The toolkit's stubs/libcuda.so. */
    {.name = "stub", .every_error = CUDA_ERROR_STUB_LIBRARY},
};
static const mock_cuda_profile *profile = profiles;

static void select_profile(void)
{
    const char *name = getenv("MOCK_CUDA_PROFILE");
    while (name && strcmp(name, profile->name) != 0) {
        if (++profile < profiles + sizeof profiles / sizeof *profiles) continue;
        fprintf(stderr, "mock CUDA driver: MOCK_CUDA_PROFILE=%s is unknown\n", name);
        abort();
    }
}

const mock_cuda_profile *mock_cuda_get_profile(void)
{
    static pthread_once_t once = PTHREAD_ONCE_INIT;
    pthread_once(&once, select_profile);
    return profile;
}

CUresult mock_unlock(CUresult result)
{
    pthread_mutex_unlock(&mock_lock);
    return result;
}

uint64_t mock_setting(const char *name)
{
    const char *text = getenv(name);
    return text ? strtoull(text, NULL, 10) : 0;
}

CUresult mock_violation(CUresult error, const char *text)
{
    violations++;
    fprintf(stderr, "mock CUDA driver: %s: %s\n", entered_function, text);
    return error;
}

CUcontext mock_current_context(void)
{
    return context_depth ? context_stack[context_depth - 1] : NULL;
}

static bool must_fail(const char *function)
{
    if (!injecting) return false;
    if (failed_function) return failure_persists;
    const char *counted = counted_function;
    const size_t length = strcspn(function, "_");
    if (counted && (strncmp(function, counted, length) || counted[length])) return false;
    if (--calls_until_failure) return false;
    failed_function = function;
    return true;
}

CUresult mock_enter(const char *function, bool needs_context)
{
    /* Relaxed, so that ThreadSanitizer does not take driver calls for synchronization. */
    atomic_fetch_add_explicit(&calls, 1, memory_order_relaxed);
    entered_function = function;
    MOCK_TRY(mock_cuda_get_profile()->every_error);
    if (must_fail(function)) {
        if (!failure_persists) return injected_error;
        pthread_mutex_lock(&mock_lock);
        mock_cancel_copies();
        return mock_unlock(injected_error);
    }
    if (!initialized) return CUDA_ERROR_NOT_INITIALIZED;
    if (mock_in_callback)
        return mock_violation(CUDA_ERROR_NOT_PERMITTED, "called from a host function or kernel");
    if (!needs_context) return CUDA_SUCCESS;
    CUcontext context = mock_current_context();
    if (!context)
        return mock_violation(CUDA_ERROR_INVALID_CONTEXT, "this thread has no current context");
    if (!context->retains)
        return mock_violation(CUDA_ERROR_CONTEXT_IS_DESTROYED, "the current context was released");
    return CUDA_SUCCESS;
}

/* ---- Test controls */

void mock_cuda_fail_function(const char *function, uint64_t n, CUresult error, bool persistent)
{
    injecting = false;
    failed_function = NULL;
    counted_function = function;
    calls_until_failure = (int64_t)n;
    injected_error = error;
    failure_persists = persistent;
    injecting = n > 0;
}

void mock_cuda_fail(uint64_t n, CUresult error, bool persistent)
{
    mock_cuda_fail_function(NULL, n, error, persistent);
}

const char *mock_cuda_failed_function(void) { return failed_function; }

mock_cuda_counters mock_cuda_read_counters(void)
{
    pthread_mutex_lock(&mock_lock);
    mock_cuda_counters counters = mock_counters;
    pthread_mutex_unlock(&mock_lock);
    counters.calls = calls;
    counters.violations = violations;
    return counters;
}

void mock_cuda_reset_peak(void)
{
    pthread_mutex_lock(&mock_lock);
    mock_counters.peak_pinned_bytes = mock_counters.pinned_bytes;
    pthread_mutex_unlock(&mock_lock);
}

/* ---- Initialization and devices */

CUresult cuInit(unsigned Flags)
{
    const CUresult result = mock_enter(__func__, false);
    if (result && (result != CUDA_ERROR_NOT_INITIALIZED || initialized)) return result;
    if (Flags) return mock_violation(CUDA_ERROR_INVALID_VALUE, "the flags must be 0");
    MOCK_TRY((CUresult)mock_setting("MOCK_CUDA_INIT_ERROR"));
    pthread_mutex_lock(&mock_lock);
    mock_set_copy_rate(mock_setting("MOCK_CUDA_MB_S"));
    initialized = true;
    return mock_unlock(CUDA_SUCCESS);
}

CUresult cuDriverGetVersion(int *driverVersion)
{
    const CUresult result = mock_enter(__func__, false);
    if (result && result != CUDA_ERROR_NOT_INITIALIZED) return result;
    *driverVersion = CUDA_VERSION;
    return CUDA_SUCCESS;
}

static CUresult enter_with_device(const char *function, CUdevice device)
{
    MOCK_TRY(mock_enter(function, false));
    return device >= 0 && device < MOCK_CUDA_DEVICES ? CUDA_SUCCESS : CUDA_ERROR_INVALID_DEVICE;
}

CUresult cuDeviceGetCount(int *count)
{
    MOCK_TRY(mock_enter(__func__, false));
    *count = MOCK_CUDA_DEVICES;
    return CUDA_SUCCESS;
}

CUresult cuDeviceGet(CUdevice *device, int ordinal)
{
    MOCK_TRY(enter_with_device(__func__, ordinal));
    *device = ordinal;
    return CUDA_SUCCESS;
}

CUresult cuDeviceGetName(char *name, int len, CUdevice dev)
{
    MOCK_TRY(enter_with_device(__func__, dev));
    if (len <= 0) return CUDA_ERROR_INVALID_VALUE;
    snprintf(name, (size_t)len, "mock CUDA device %d", dev);
    return CUDA_SUCCESS;
}

/* ---- Contexts */

CUresult cuDevicePrimaryCtxRetain(CUcontext *pctx, CUdevice dev)
{
    MOCK_TRY(enter_with_device(__func__, dev));
    pthread_mutex_lock(&mock_lock);
    *pctx = &primary_contexts[dev];
    primary_contexts[dev].retains++;
    mock_counters.context_retains++;
    return mock_unlock(CUDA_SUCCESS);
}

CUresult cuDevicePrimaryCtxRelease(CUdevice dev)
{
    MOCK_TRY(enter_with_device(__func__, dev));
    CUcontext context = &primary_contexts[dev];
    pthread_mutex_lock(&mock_lock);
    if (!context->retains)
        return mock_unlock(mock_violation(CUDA_ERROR_INVALID_CONTEXT, "it is not retained"));
    mock_counters.context_retains--;
    if (--context->retains == 0) {
        mock_destroy_streams(context);
        mock_destroy_events(context);
    }
    return mock_unlock(CUDA_SUCCESS);
}

static CUresult check_context(CUcontext context)
{
    for (int i = 0; i < MOCK_CUDA_DEVICES; i++)
        if (context == &primary_contexts[i]) return CUDA_SUCCESS;
    return mock_violation(CUDA_ERROR_INVALID_CONTEXT, "the argument is not a context");
}

CUresult cuCtxPushCurrent(CUcontext ctx)
{
    MOCK_TRY(mock_enter(__func__, false));
    MOCK_TRY(check_context(ctx));
    if (context_depth == CONTEXT_STACK_DEPTH) return CUDA_ERROR_OUT_OF_MEMORY;
    context_stack[context_depth++] = ctx;
    return CUDA_SUCCESS;
}

CUresult cuCtxPopCurrent(CUcontext *pctx)
{
    MOCK_TRY(mock_enter(__func__, false));
    if (!context_depth)
        return mock_violation(CUDA_ERROR_INVALID_CONTEXT, "this thread has no current context");
    if (pctx) *pctx = mock_current_context();
    context_depth--;
    return CUDA_SUCCESS;
}

CUresult cuCtxSetCurrent(CUcontext ctx)
{
    MOCK_TRY(mock_enter(__func__, false));
    if (ctx) MOCK_TRY(check_context(ctx));
    if (context_depth) context_depth--;
    if (ctx) context_stack[context_depth++] = ctx;
    return CUDA_SUCCESS;
}

CUresult cuCtxGetCurrent(CUcontext *pctx)
{
    MOCK_TRY(mock_enter(__func__, false));
    *pctx = mock_current_context();
    return CUDA_SUCCESS;
}

CUresult cuCtxGetDevice(CUdevice *device)
{
    MOCK_TRY(mock_enter(__func__, true));
    *device = mock_current_context()->device;
    return CUDA_SUCCESS;
}

CUresult cuCtxSynchronize(void)
{
    MOCK_TRY(mock_enter(__func__, true));
    pthread_mutex_lock(&mock_lock);
    mock_wait_for_context(mock_current_context());
    return mock_unlock(CUDA_SUCCESS);
}

/* ---- Error names */

#define NAME(error)                                                                                \
    case error:                                                                                    \
        *pStr = #error;                                                                            \
        return CUDA_SUCCESS

CUresult cuGetErrorName(CUresult error, const char **pStr)
{
    switch (error) {
        NAME(CUDA_SUCCESS);
        NAME(CUDA_ERROR_INVALID_VALUE);
        NAME(CUDA_ERROR_OUT_OF_MEMORY);
        NAME(CUDA_ERROR_NOT_INITIALIZED);
        NAME(CUDA_ERROR_DEINITIALIZED);
        NAME(CUDA_ERROR_NO_DEVICE);
        NAME(CUDA_ERROR_INVALID_DEVICE);
        NAME(CUDA_ERROR_INVALID_CONTEXT);
        NAME(CUDA_ERROR_ECC_UNCORRECTABLE);
        NAME(CUDA_ERROR_INVALID_HANDLE);
        NAME(CUDA_ERROR_ILLEGAL_STATE);
        NAME(CUDA_ERROR_NOT_READY);
        NAME(CUDA_ERROR_ILLEGAL_ADDRESS);
        NAME(CUDA_ERROR_CONTEXT_IS_DESTROYED);
        NAME(CUDA_ERROR_HOST_MEMORY_ALREADY_REGISTERED);
        NAME(CUDA_ERROR_HOST_MEMORY_NOT_REGISTERED);
        NAME(CUDA_ERROR_ASSERT);
        NAME(CUDA_ERROR_NOT_FOUND);
        NAME(CUDA_ERROR_LAUNCH_FAILED);
        NAME(CUDA_ERROR_NOT_PERMITTED);
        NAME(CUDA_ERROR_NOT_SUPPORTED);
        NAME(CUDA_ERROR_STREAM_CAPTURE_UNSUPPORTED);
        NAME(CUDA_ERROR_STREAM_CAPTURE_IMPLICIT);
        NAME(CUDA_ERROR_CAPTURED_EVENT);
        NAME(CUDA_ERROR_UNKNOWN);
    default:
        *pStr = NULL;
        return CUDA_ERROR_INVALID_VALUE;
    }
}

CUresult cuGetErrorString(CUresult error, const char **pStr) { return cuGetErrorName(error, pStr); }
