/* SPDX-License-Identifier: Apache-2.0
 * Wrong uses of device memory give their errors, and never a CPU access to it. */
#include "gpu_operation.h"

#include <hocket/train.h>

enum { COUNT = 3000 };

static void check_still_usable(gpu_rank *r)
{
    gpu_free_all(r);
    gpu_run_case(r, gpu_simple_case(HKI_ALL_REDUCE, COUNT, 0));
}

static hk_status sum(gpu_rank *r, const void *send, void *recv, const hk_options *options)
{
    return hk_all_reduce(send, recv, COUNT, HK_F32, HK_SUM, r->comm, options, NULL);
}

/* ---- Host and device memory in one call */

/* Each rank makes the call as the root, which has both buffers. */
static void mix_within_rank(gpu_rank *r)
{
    for (int i = 0; i < 2 * HKI_DATA_COLLECTIVES; i++) {
        gpu_operation o;
        const hki_op op = hki_collectives[i / 2];
        if (op == HKI_EXSCAN && r->rank == 0) continue; /* it has one buffer */
        gpu_prepare(r, gpu_simple_case(op, COUNT, r->rank ? 1 : 10), &o);
        gpu_side *side = i % 2 ? &o.send : &o.recv;
        GPU_CHECK(r, o.send.buffer && o.recv.buffer);
        side->buffer = gpu_expected(r, side->buffer);
        GPU_EXPECT(r, gpu_start(&o, r->comm, &r->options, NULL), HK_INVALID, "host memory");
        GPU_CHECK(r, strstr(hk_last_error(r->comm), "GPU 0"));
        gpu_free_all(r);
    }
    check_still_usable(r);
}

static void test_one_buffer_on_host(void **state)
{
    gpu_run((gpu_job){mix_within_rank, .ranks = 2});
}

/* A rank that only sends may finish before the mismatch is found. Then its barrier fails. */
static void mix_between_ranks(gpu_rank *r)
{
    const gpu_case *c = r->job->arg;
    gpu_operation o;
    gpu_prepare(r, *c, &o);
    gpu_upload(r, r->stream);
    if (r->rank == 1) {
        if (o.send.buffer) o.send.buffer = gpu_expected(r, o.send.buffer);
        if (o.recv.buffer) o.recv.buffer = gpu_expected(r, o.recv.buffer);
    }
    hk_status status = gpu_start(&o, r->comm, &r->options, NULL);
    if (!status && c->op != HKI_ALL_REDUCE) status = hk_barrier(r->comm, NULL, NULL);
    GPU_EXPECT(r, status, HK_MISMATCH, "memory (GPU or host)");
    gpu_destroy_broken(r);
}

static void test_ranks_disagree(void **state)
{
    for (int i = 0; i < HKI_DATA_COLLECTIVES; i += gpu_all_combinations() ? 1 : 10) {
        for (size_t count = 2; count <= COUNT; count += COUNT - 2) {
            const gpu_case c = gpu_simple_case(hki_collectives[i], count, 10);
            gpu_run_on_transports((gpu_job){mix_between_ranks, &c, .ranks = 2});
        }
    }
}

/* Both counts fill the same number of whole windows, or differ only in the last one. */
static void give_different_counts(gpu_rank *r)
{
    const size_t count = 2 * gpu_window_bytes(r) + (r->rank ? *(const size_t *)r->job->arg : 0);
    uint8_t *x = gpu_allocate(r, count, 0);
    GPU_EXPECT(r, hk_all_reduce(x, x, count, HK_U8, HK_SUM, r->comm, NULL, NULL), HK_MISMATCH,
               "8192");
    gpu_destroy_broken(r);
}

static void give_different_block_lengths(gpu_rank *r)
{
    const size_t window = gpu_window_bytes(r), send_counts[] = {window, window};
    const size_t recv_counts[] = {r->rank ? 2 * window : window, window};
    uint8_t *send = gpu_allocate(r, 2 * window, 0), *recv = gpu_allocate(r, 3 * window, 0);
    hk_status status = hk_all_to_all_v(send, send_counts, NULL, recv, recv_counts, NULL, HK_U8,
                                       r->comm, NULL, NULL);
    if (!status && r->rank == 0) status = hk_barrier(r->comm, NULL, NULL);
    GPU_EXPECT(r, status, HK_MISMATCH, "8192");
    gpu_destroy_broken(r);
}

static void receive_fewer_bytes(gpu_rank *r)
{
    const size_t bytes = r->rank ? 8191 : 8192;
    void *x = gpu_allocate(r, bytes, 0);
    gpu_upload(r, r->stream);
    hk_status status = r->rank ? hk_recv(x, bytes, HK_U8, 0, r->comm, &r->options, NULL)
                               : hk_send(x, bytes, HK_U8, 1, r->comm, &r->options, NULL);
    if (!status && r->rank == 0) status = hk_barrier(r->comm, NULL, NULL);
    GPU_EXPECT(r, status, HK_MISMATCH, "8192");
    gpu_verify(r);
    gpu_destroy_broken(r);
}

static void test_counts_disagree(void **state)
{
    static const size_t differences[] = {1, GPU_SMALLEST_POOL / 16};
    for (size_t i = 0; i < HKI_COUNT(differences); i++)
        gpu_run_on_transports((gpu_job){give_different_counts, &differences[i], .ranks = 2});
    gpu_run_on_transports((gpu_job){give_different_block_lengths, .ranks = 2});
    gpu_run_on_transports((gpu_job){receive_fewer_bytes, .ranks = 2});
}

/* ---- Options */

static void call_during_capture(gpu_rank *r)
{
    float *x = gpu_allocate(r, COUNT * sizeof *x, 0);
    CUstream blocking;
    CUgraph graph;
    GPU_CUDA(r, cuda.cuStreamCreate(&blocking, CU_STREAM_DEFAULT));
    for (int warm = 0; warm < 2; warm++) {
        GPU_CUDA(r, cuda.cuStreamBeginCapture(r->stream, CU_STREAM_CAPTURE_MODE_RELAXED));
        GPU_EXPECT(r, sum(r, x, x, &r->options), HK_UNSUPPORTED, "captured");
        GPU_EXPECT(r, hk_send(x, 1, HK_F32, r->rank ^ 1, r->comm, &r->options, NULL),
                   HK_UNSUPPORTED, "captured");
        GPU_CUDA(r, cuda.cuStreamEndCapture(r->stream, &graph));
        GPU_CUDA(r, cuda.cuGraphDestroy(graph));

        /* This makes the legacy default stream unusable. */
        GPU_CUDA(r, cuda.cuStreamBeginCapture(blocking, CU_STREAM_CAPTURE_MODE_RELAXED));
        GPU_EXPECT(r, sum(r, x, x, NULL), HK_UNSUPPORTED, "captured");
        GPU_CUDA(r, cuda.cuStreamEndCapture(blocking, &graph));
        GPU_CUDA(r, cuda.cuGraphDestroy(graph));
        check_still_usable(r);
    }
    GPU_CUDA(r, cuda.cuStreamDestroy(blocking));

    /* hocket has restored this thread's capture mode. */
    CUstreamCaptureMode mode = CU_STREAM_CAPTURE_MODE_GLOBAL;
    GPU_CUDA(r, cuda.cuThreadExchangeStreamCaptureMode(&mode));
    GPU_CHECK(r, mode == CU_STREAM_CAPTURE_MODE_GLOBAL);
}

static void test_captured_stream(void **state)
{
    gpu_run((gpu_job){call_during_capture, .ranks = 2, .processes = true});
}

static void give_unsupported_options(gpu_rank *r)
{
    float *x = gpu_allocate(r, COUNT * sizeof *x, 0), *host = gpu_expected(r, x);
    hk_event *event;
    hk_options options = r->options;
    GPU_OK(r, hk_event_create(&event));
    options.after = &event;
    options.after_count = 1;
    GPU_EXPECT(r, sum(r, x, x, &options), HK_UNSUPPORTED, "options.after");
    GPU_EXPECT(r, hk_send(x, 1, HK_F32, r->rank ^ 1, r->comm, &options, NULL), HK_UNSUPPORTED,
               "options.after");
    GPU_EXPECT(r, hk_recv(x, 1, HK_F32, r->rank ^ 1, r->comm, &options, NULL), HK_UNSUPPORTED,
               "options.after");
    hk_event_destroy(event);

    options = r->options;
    options.wire = "int8";
    options.residual = gpu_allocate(r, COUNT * sizeof *x, 0);
    GPU_EXPECT(r, sum(r, host, host, &options), HK_UNSUPPORTED, "residual");
    const size_t counts[] = {1, 1};
    const size_t *on_gpu = (const size_t *)(void *)options.residual;
    GPU_OK(r, hk_all_gather_v(host + 2, host, counts, NULL, HK_F32, r->comm, NULL, NULL));
    GPU_EXPECT(r, hk_all_gather_v(host + 2, host, on_gpu, NULL, HK_F32, r->comm, NULL, NULL),
               HK_UNSUPPORTED, "counts");
    GPU_EXPECT(r, hk_all_gather_v(x + 2, x, counts, on_gpu, HK_F32, r->comm, NULL, NULL),
               HK_UNSUPPORTED, "displacements");
    GPU_EXPECT(r, sum(r, x, x + 1, &r->options), HK_INVALID, "overlap");
    GPU_EXPECT(r, sum(r, (uint8_t *)x + 1, (uint8_t *)x + 1, &r->options), HK_INVALID, "aligned");
    check_still_usable(r);
}

static void test_unsupported_options(void **state)
{
    gpu_run_on_transports((gpu_job){give_unsupported_options, .ranks = 2});
}

/* ---- Two GPUs */

/* Returns memory on GPU 1 that holds `value` in each byte. Retains that GPU's context. */
static void *allocate_on_second_gpu(gpu_rank *r, uint8_t value)
{
    CUcontext first;
    CUdeviceptr address;
    GPU_CUDA(r, cuda.cuCtxGetCurrent(&first));
    GPU_CHECK(r, cuda_use_device(1));
    GPU_CUDA(r, cuda.cuMemAlloc(&address, COUNT * sizeof(float)));
    gpu_delay(r, NULL);
    GPU_CUDA(r, cuda.cuMemsetD8Async(address, value, COUNT * sizeof(float), NULL));
    GPU_CUDA(r, cuda.cuCtxSetCurrent(first));
    return gpu_pointer(address);
}

static void use_two_gpus(gpu_rank *r)
{
    gpu_operation o;
    hk_request *requests[3];
    uint8_t *other = allocate_on_second_gpu(r, 1);
    GPU_OK(r, hk_all_reduce(other, other, COUNT, HK_U8, HK_SUM, r->comm, NULL, NULL));
    gpu_prepare(r, gpu_simple_case(HKI_ALL_REDUCE, COUNT, 0), &o);
    gpu_upload(r, r->stream);
    GPU_EXPECT(r, sum(r, other, o.recv.buffer, NULL), HK_INVALID, "GPU 1");
    GPU_EXPECT(r, sum(r, other, other, &r->options), HK_INVALID, "options.stream");
    r->violations = 1;

    /* Rank 0 has operations on both GPUs in flight before rank 1 starts any. */
    if (r->rank == 1) gpu_barrier(r);
    GPU_OK(r, gpu_start(&o, r->comm, &r->options, &requests[0]));
    for (int i = 1; i < 3; i++)
        GPU_OK(r, hk_all_reduce(other, other, COUNT, HK_U8, HK_SUM, r->comm, NULL, &requests[i]));
    if (r->rank == 0) gpu_barrier(r);
    GPU_OK(r, hk_wait_all(requests, 3));
    gpu_verify(r);

    /* The ranks may use different GPUs. */
    uint8_t *result = gpu_allocate(r, COUNT, 0);
    gpu_upload(r, r->stream);
    if (r->rank == 1) memset(gpu_expected(r, result), 2 * 2 * 2, COUNT);
    GPU_OK(r, hk_broadcast(other, r->rank ? result : other, COUNT, HK_U8, 0, r->comm,
                           r->rank ? &r->options : NULL, NULL));
    gpu_verify(r);
    GPU_OK(r, hk_comm_destroy(r->comm));
    r->comm = NULL;
    GPU_CUDA(r, cuda.cuDevicePrimaryCtxRelease(1));
}

/* The NULL stream is another one on each GPU, so a send on GPU 1 passes one that waits on GPU 0. */
static void send_past_hung_gpu(gpu_rank *r)
{
    hk_request *request;
    hk_options tagged = HK_OPTIONS_INIT;
    tagged.tag = 1;
    uint8_t *first = r->rank ? gpu_incoming(r, COUNT, 0) : gpu_outgoing(r, COUNT, 0);
    uint8_t *second = allocate_on_second_gpu(r, r->rank ? 0 : 7);
    gpu_upload(r, NULL);
    if (r->rank == 0) {
        GPU_CUDA(r, cuda.mock_cuda_hang(NULL));
        GPU_OK(r, hk_send(first, COUNT, HK_U8, 1, r->comm, NULL, &request));
        GPU_OK(r, hk_send(second, COUNT, HK_U8, 1, r->comm, &tagged, NULL));
        GPU_CUDA(r, cuda.mock_cuda_release(NULL));
    } else {
        GPU_OK(r, hk_recv(first, COUNT, HK_U8, 0, r->comm, NULL, &request));
        GPU_OK(r, hk_recv(second, COUNT, HK_U8, 0, r->comm, &tagged, NULL));
    }
    GPU_OK(r, hk_wait(&request));
    const uint8_t *received = cuda.mock_cuda_backing(second);
    for (size_t i = 0; i < COUNT; i++)
        GPU_CHECK(r, received[i] == 7);
    gpu_verify(r);
    GPU_OK(r, hk_comm_destroy(r->comm));
    r->comm = NULL;
    GPU_CUDA(r, cuda.cuDevicePrimaryCtxRelease(1));
}

static bool has_two_gpus(void)
{
    int count = 0;
    fflush(NULL);
    const pid_t child = fork();
    if (child) return exit_code(child) >= 2;
    MUST(cuda_load(gpu_driver_file()) && !cuda.cuInit(0) && !cuda.cuDeviceGetCount(&count));
    _exit(count);
}

static void test_two_gpus(void **state)
{
    SKIP_IF(!has_two_gpus(), "this machine has one GPU");
    gpu_run(
        (gpu_job){use_two_gpus, .ranks = 2, .processes = true, .caller_delay_us = LONG_DELAY_US});
    if (gpu_is_mock())
        gpu_run((gpu_job){send_past_hung_gpu, .ranks = 2, .processes = true,
                          .caller_delay_us = LONG_DELAY_US});
}

/* ---- Functions that take only host memory */

static void expect_refusal(gpu_rank *r, hk_status status, const char *message)
{
    if (status != HK_UNSUPPORTED || !strstr(message, "GPU 0"))
        gpu_fail(r, __FILE__, __LINE__, "got %s \"%s\"", hk_status_name(status), message);
}

static void give_device_memory_to_buckets(gpu_rank *r, const hk_param *param, void *device)
{
    hk_buckets *buckets;
    hk_buckets_config config = HK_BUCKETS_INIT;
    config.wire = "int8";
    GPU_OK(r, hk_buckets_create(r->comm, param, 1, &config, &buckets));
    const size_t bytes = hk_buckets_state_bytes(buckets);
    hk_status status = hk_buckets_save(buckets, device, bytes);
    expect_refusal(r, status, hk_buckets_last_error());
    status = hk_buckets_load(buckets, device, bytes);
    expect_refusal(r, status, hk_buckets_last_error());
    GPU_OK(r, hk_buckets_free(buckets));
}

static void give_device_memory_to_local_sgd(gpu_rank *r, const hk_param *param, void *device)
{
    hk_local_sgd *sgd;
    hk_local_sgd_config config = HK_LOCAL_SGD_INIT;
    void *host = gpu_expected(r, device);
    config.every = 1;
    hk_status status = hk_local_sgd_create(r->comm, param, &device, 1, &config, &sgd);
    expect_refusal(r, status, hk_buckets_last_error());
    GPU_OK(r, hk_local_sgd_create(r->comm, param, &host, 1, &config, &sgd));
    const size_t bytes = hk_local_sgd_state_bytes(sgd);
    status = hk_local_sgd_save(sgd, device, bytes);
    expect_refusal(r, status, hk_buckets_last_error());
    status = hk_local_sgd_load(sgd, device, bytes);
    expect_refusal(r, status, hk_buckets_last_error());
    GPU_OK(r, hk_local_sgd_free(sgd));
}

static void call_host_only_functions(gpu_rank *r)
{
    enum { BYTES = 1 << 18 };
    const hk_param param = {COUNT, HK_F32, "weight"};
    void *device = gpu_allocate(r, BYTES, 0);
    GPU_EXPECT(r, hk_mem_register(r->comm, device, BYTES), HK_UNSUPPORTED, "GPU 0");
    GPU_EXPECT(r, hk_mem_deregister(r->comm, device), HK_INVALID, NULL);
    GPU_EXPECT(r, hk_mem_share_on_fork(r->comm, device), HK_INVALID, NULL);
    GPU_EXPECT(r, hk_mem_free(r->comm, device), HK_INVALID, NULL);
    give_device_memory_to_buckets(r, &param, device);
    give_device_memory_to_local_sgd(r, &param, device);
    check_still_usable(r);
}

static void test_host_only_functions(void **state)
{
    gpu_run_on_transports((gpu_job){call_host_only_functions, .ranks = 2, .processes = true});
}

int main(int argc, char **argv)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(test_one_buffer_on_host),  cmocka_unit_test(test_ranks_disagree),
        cmocka_unit_test(test_counts_disagree),     cmocka_unit_test(test_captured_stream),
        cmocka_unit_test(test_unsupported_options), cmocka_unit_test(test_two_gpus),
        cmocka_unit_test(test_host_only_functions),
    };
    if (argc > 1) cmocka_set_test_filter(argv[1]);
    return cmocka_run_group_tests(tests, NULL, NULL);
}
