/* SPDX-License-Identifier: Apache-2.0
 * The mock CUDA driver catches each fault that mock_internal.h lists, and its controls work. */
#include "mock_cuda.h"

#include "os/os.h"
#include "test.h"

#include <errno.h>
#include <signal.h>
#include <sys/mman.h>

enum { BYTES = 1 << 20, MB_S = 100 };

static CUcontext contexts[MOCK_CUDA_DEVICES];
static CUdeviceptr device;
static uint32_t *pinned;
static CUstream stream, other_stream; /* both non-blocking */
static CUevent event;

#define OK(call) assert_int_equal(call, CUDA_SUCCESS)
#define VIOLATION(call, error)                                                                     \
    do {                                                                                           \
        const uint64_t before = mock_cuda_read_counters().violations;                              \
        assert_int_equal(call, error);                                                             \
        assert_int_equal(mock_cuda_read_counters().violations, before + 1);                        \
    } while (0)

static void *pointer_of(CUdeviceptr address) { return (void *)(uintptr_t)address; }

/* Returns the first word of `device`, as a copy on that stream sees it. */
static uint32_t read_on(CUstream on)
{
    OK(cuMemcpyDtoHAsync(pinned, device, sizeof *pinned, on));
    OK(cuStreamSynchronize(on));
    return *pinned;
}

static int set_up(void **state)
{
    OK(cuInit(0));
    for (int i = 0; i < MOCK_CUDA_DEVICES; i++)
        OK(cuDevicePrimaryCtxRetain(&contexts[i], i));
    OK(cuCtxSetCurrent(contexts[0]));
    OK(cuMemAlloc(&device, BYTES));
    OK(cuMemAllocHost((void **)&pinned, BYTES));
    OK(cuStreamCreate(&stream, CU_STREAM_NON_BLOCKING));
    OK(cuStreamCreate(&other_stream, CU_STREAM_NON_BLOCKING));
    OK(cuEventCreate(&event, CU_EVENT_DISABLE_TIMING));
    return 0;
}

static int tear_down(void **state)
{
    OK(cuMemFree(device));
    OK(cuMemFreeHost(pinned));
    for (int i = 0; i < MOCK_CUDA_DEVICES; i++)
        OK(cuDevicePrimaryCtxRelease(i));
    OK(cuCtxSetCurrent(NULL));
    const mock_cuda_counters c = mock_cuda_read_counters();
    assert_int_equal(c.streams + c.events + c.context_retains + c.device_bytes + c.pinned_bytes, 0);
    return 0;
}

static void test_needs_initialization(void **state)
{
    int count;
    assert_int_equal(cuDeviceGetCount(&count), CUDA_ERROR_NOT_INITIALIZED);
    OK(cuInit(0));
    OK(cuDeviceGetCount(&count));
    assert_int_equal(count, MOCK_CUDA_DEVICES);
}

static void test_cpu_access_faults(void **state)
{
    int fd[2];
    assert_int_equal(pipe(fd), 0);
    assert_int_equal(write(fd[1], pointer_of(device), 1), -1);
    assert_int_equal(errno, EFAULT);
    close_pair(fd);
    const pid_t child = fork();
    if (!child) {
        signal(SIGSEGV, SIG_DFL);
        _exit(*(volatile char *)pointer_of(device));
    }
    assert_int_equal(exit_code(child), -SIGSEGV);
}

static void expect_attributes(CUdeviceptr address, CUcontext context, unsigned type,
                              unsigned managed, int ordinal)
{
    CUpointer_attribute which[] = {CU_POINTER_ATTRIBUTE_CONTEXT, CU_POINTER_ATTRIBUTE_MEMORY_TYPE,
                                   CU_POINTER_ATTRIBUTE_IS_MANAGED,
                                   CU_POINTER_ATTRIBUTE_DEVICE_ORDINAL};
    CUcontext got_context;
    unsigned got_type, got_managed;
    int got_ordinal;
    void *values[] = {&got_context, &got_type, &got_managed, &got_ordinal};
    OK(cuPointerGetAttributes(4, which, values, address));
    assert_ptr_equal(got_context, context);
    assert_int_equal(got_type, type);
    assert_int_equal(got_managed, managed);
    assert_int_equal(got_ordinal, ordinal);
}

static void test_pointer_attributes(void **state)
{
    CUdeviceptr managed, pooled;
    OK(cuCtxPushCurrent(contexts[1]));
    OK(cuMemAllocManaged(&managed, BYTES, CU_MEM_ATTACH_GLOBAL));
    OK(cuMemAllocAsync(&pooled, BYTES, NULL));
    OK(cuCtxPopCurrent(NULL));
    expect_attributes(device + BYTES - 1, contexts[0], CU_MEMORYTYPE_DEVICE, 0, 0);
    expect_attributes(managed, contexts[1], CU_MEMORYTYPE_DEVICE, 1, 1);
    expect_attributes(pooled, NULL, CU_MEMORYTYPE_DEVICE, 0, 1);
    expect_attributes((uintptr_t)pinned, contexts[0], CU_MEMORYTYPE_HOST, 0, 0);
    expect_attributes((uintptr_t)&managed, NULL, 0, 0, CU_DEVICE_INVALID);
    OK(cuMemFree(managed));
    OK(cuMemFree(pooled));
}

static void *copy_without_context(void *result)
{
    *(CUresult *)result = cuMemcpyDtoHAsync(pinned, device, 4, stream);
    return NULL;
}

static void test_contexts(void **state)
{
    CUresult result;
    CUstream foreign;
    run_in_threads(copy_without_context, &result, sizeof result, 1);
    assert_int_equal(result, CUDA_ERROR_INVALID_CONTEXT);

    OK(cuCtxPushCurrent(contexts[1]));
    OK(cuStreamCreate(&foreign, 0));
    VIOLATION(cuEventRecord(event, foreign), CUDA_ERROR_INVALID_HANDLE);
    VIOLATION(cuEventRecord(event, NULL), CUDA_ERROR_INVALID_HANDLE);
    OK(cuDevicePrimaryCtxRelease(1));
    VIOLATION(cuDevicePrimaryCtxRelease(1), CUDA_ERROR_INVALID_CONTEXT);
    VIOLATION(cuStreamQuery(foreign), CUDA_ERROR_CONTEXT_IS_DESTROYED);
    OK(cuDevicePrimaryCtxRetain(&contexts[1], 1));
    VIOLATION(cuStreamQuery(foreign), CUDA_ERROR_INVALID_HANDLE);
    OK(cuCtxPopCurrent(NULL));
    OK(cuCtxPopCurrent(NULL));
    VIOLATION(cuCtxPopCurrent(NULL), CUDA_ERROR_INVALID_CONTEXT);
    OK(cuCtxPushCurrent(contexts[0]));
}

static void test_wrong_copies(void **state)
{
    const CUresult invalid = CUDA_ERROR_INVALID_VALUE;
    VIOLATION(cuMemcpyHtoDAsync((uintptr_t)pinned, pointer_of(device), 4, stream), invalid);
    VIOLATION(cuMemcpyDtoHAsync(pointer_of(device), device + 4, 4, stream), invalid);
    VIOLATION(cuMemcpyDtoHAsync(pinned, device + 1, BYTES, stream), invalid);
}

static void test_registration(void **state)
{
    static uint32_t host[2048];
    const mock_cuda_counters start = mock_cuda_read_counters();
    OK(cuMemsetD32Async(device, 7, 1, stream));
    OK(cuMemcpyDtoHAsync(host, device, 4, stream));
    assert_int_equal(host[0], 7); /* a pageable copy has blocked */
    mock_cuda_reset_peak();
    OK(cuMemHostRegister(host, sizeof host, 0));
    VIOLATION(cuMemHostRegister(host + 1, 4, 0), CUDA_ERROR_HOST_MEMORY_ALREADY_REGISTERED);
    VIOLATION(cuMemHostUnregister(host + 1), CUDA_ERROR_HOST_MEMORY_NOT_REGISTERED);
    OK(cuCtxPushCurrent(contexts[1]));
    OK(cuMemcpyDtoHAsync(host, device, 4, NULL)); /* pageable for this context */
    OK(cuCtxPopCurrent(NULL));

    OK(mock_cuda_hang(stream));
    OK(cuMemcpyDtoHAsync(host, device, 4, stream));
    VIOLATION(cuMemHostUnregister(host), CUDA_ERROR_INVALID_VALUE);
    OK(mock_cuda_release(stream));
    OK(cuStreamSynchronize(stream));
    OK(cuMemHostUnregister(host));
    const mock_cuda_counters end = mock_cuda_read_counters();
    assert_int_equal(end.pageable_copies, start.pageable_copies + 2);
    assert_int_equal(end.peak_pinned_bytes, start.pinned_bytes + sizeof host);
}

static void test_only_events_order_streams(void **state)
{
    OK(cuEventQuery(event)); /* never recorded */
    OK(mock_cuda_hang(stream));
    OK(cuMemsetD32Async(device, 7, 1, stream));
    OK(cuEventRecord(event, stream));
    assert_int_equal(read_on(other_stream), 0);
    assert_int_equal(read_on(NULL), 0);
    assert_int_equal(cuEventQuery(event), CUDA_ERROR_NOT_READY);

    OK(cuStreamWaitEvent(other_stream, event, 0));
    OK(cuEventRecord(event, NULL)); /* does not affect that wait */
    OK(cuEventQuery(event));
    assert_int_equal(cuStreamQuery(other_stream), CUDA_ERROR_NOT_READY);
    OK(mock_cuda_release(stream));
    assert_int_equal(read_on(other_stream), 7);
}

static void test_legacy_stream(void **state)
{
    CUstream blocking;
    OK(cuStreamCreate(&blocking, CU_STREAM_DEFAULT));
    const CUstream pairs[][2] = {{blocking, NULL},
                                 {CU_STREAM_LEGACY, blocking},
                                 {CU_STREAM_PER_THREAD, NULL}};
    for (size_t i = 0; i < sizeof pairs / sizeof *pairs; i++) {
        OK(mock_cuda_hang(pairs[i][0]));
        OK(cuEventRecord(event, pairs[i][1]));
        assert_int_equal(read_on(stream), 0);
        assert_int_equal(cuEventQuery(event), CUDA_ERROR_NOT_READY);
        OK(mock_cuda_release(pairs[i][0]));
        OK(cuEventSynchronize(event));
    }
}

static void test_destroyed_handles(void **state)
{
    CUevent gate, reused;
    OK(cuEventCreate(&gate, 0));
    OK(mock_cuda_hang(other_stream));
    OK(cuEventRecord(gate, other_stream));
    OK(cuStreamWaitEvent(stream, gate, 0));
    OK(cuMemsetD32Async(device, 7, 1, stream));
    OK(cuEventRecord(event, stream));
    OK(cuStreamDestroy(stream));
    OK(cuEventDestroy(gate));
    OK(cuEventCreate(&reused, 0));
    VIOLATION(cuStreamQuery(stream), CUDA_ERROR_INVALID_HANDLE);
    VIOLATION(cuEventQuery(gate), CUDA_ERROR_INVALID_HANDLE);
    OK(mock_cuda_release(other_stream));
    OK(cuEventSynchronize(event));
    assert_int_equal(read_on(NULL), 7);
}

static void call_driver(void *result) { *(CUresult *)result = cuEventQuery(event); }
static void increment(void *pointer) { ++*(uint32_t *)mock_cuda_backing(pointer); }

static void test_host_functions_and_kernels(void **state)
{
    CUresult result = CUDA_SUCCESS;
    OK(cuLaunchHostFunc(stream, call_driver, &result));
    OK(mock_cuda_launch(stream, increment, pointer_of(device)));
    assert_int_equal(read_on(stream), 1);
    assert_int_equal(result, CUDA_ERROR_NOT_PERMITTED);
}

static void test_capture(void **state)
{
    const CUstreamCaptureMode mode = CU_STREAM_CAPTURE_MODE_GLOBAL;
    CUstreamCaptureStatus status;
    CUstream blocking;
    CUgraph graph;
    OK(cuStreamCreate(&blocking, CU_STREAM_DEFAULT));
    VIOLATION(cuStreamBeginCapture(NULL, mode), CUDA_ERROR_STREAM_CAPTURE_UNSUPPORTED);
    OK(cuStreamBeginCapture(blocking, mode));
    OK(cuStreamIsCapturing(blocking, &status));
    assert_int_equal(status, CU_STREAM_CAPTURE_STATUS_ACTIVE);
    assert_int_equal(cuStreamIsCapturing(NULL, &status), CUDA_ERROR_STREAM_CAPTURE_IMPLICIT);
    VIOLATION(cuEventRecord(event, NULL), CUDA_ERROR_STREAM_CAPTURE_IMPLICIT);
    OK(cuMemsetD32Async(device, 7, 1, blocking));
    OK(cuEventRecord(event, blocking));
    VIOLATION(cuEventQuery(event), CUDA_ERROR_CAPTURED_EVENT);
    OK(cuStreamEndCapture(blocking, &graph));
    OK(cuGraphDestroy(graph));
    assert_int_equal(read_on(blocking), 0);
}

/* Only lower bounds: these hold on a busy machine too. */
static void test_delay_and_rate(void **state)
{
    enum { DELAY_US = 20000 };
    CUstream late;
    setenv("MOCK_CUDA_LATE_US", "20000", 1);
    OK(cuStreamCreate(&late, CU_STREAM_NON_BLOCKING));
    unsetenv("MOCK_CUDA_LATE_US");
    OK(mock_cuda_set_delay(stream, DELAY_US));
    uint64_t start_us = hki_now_ns() / 1000;
    read_on(late);
    read_on(stream);
    assert_true(hki_now_ns() / 1000 - start_us >= 2 * (uint64_t)DELAY_US);

    start_us = hki_now_ns() / 1000;
    OK(cuMemcpyDtoHAsync(pinned, device, BYTES / 2, other_stream));
    OK(cuMemcpyDtoHAsync(pinned + BYTES / 8, device, BYTES / 2, NULL));
    OK(cuCtxSynchronize());
    assert_true(hki_now_ns() / 1000 - start_us >= BYTES / MB_S); /* the streams share the link */
}

static void test_fault_injection(void **state)
{
    const CUresult error = CUDA_ERROR_LAUNCH_FAILED;
    const char *name;
    mock_cuda_fail(2, error, false);
    OK(cuEventQuery(event));
    assert_null(mock_cuda_failed_function());
    assert_int_equal(cuStreamQuery(stream), error);
    OK(cuStreamQuery(stream));
    assert_string_equal(mock_cuda_failed_function(), "cuStreamQuery");

    *pinned = 7;
    OK(mock_cuda_hang(stream));
    OK(cuMemcpyHtoDAsync(device, pinned, sizeof *pinned, stream));
    mock_cuda_fail_function("cuEventDestroy", 1, error, true);
    OK(cuEventQuery(event));
    assert_int_equal(cuEventDestroy(event), error);
    assert_int_equal(cuEventQuery(event), error);
    OK(cuGetErrorName(error, &name));
    assert_string_equal(name, "CUDA_ERROR_LAUNCH_FAILED");
    mock_cuda_fail(0, error, false);
    OK(cuEventQuery(event)); /* the failed call had no effect */
    OK(mock_cuda_release(stream));
    assert_int_equal(read_on(stream), 0); /* the copy was canceled */
}

#define CASE(name) cmocka_unit_test_setup_teardown(name, set_up, tear_down)

int main(void)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(test_needs_initialization),
        CASE(test_cpu_access_faults),
        CASE(test_pointer_attributes),
        CASE(test_contexts),
        CASE(test_wrong_copies),
        CASE(test_registration),
        CASE(test_only_events_order_streams),
        CASE(test_legacy_stream),
        CASE(test_destroyed_handles),
        CASE(test_host_functions_and_kernels),
        CASE(test_capture),
        CASE(test_delay_and_rate),
        CASE(test_fault_injection),
    };
    char rate[16];
    snprintf(rate, sizeof rate, "%d", MB_S);
    setenv("MOCK_CUDA_MB_S", rate, 1);
    unsetenv("MOCK_CUDA_LATE_US");
    return cmocka_run_group_tests(tests, NULL, NULL);
}
