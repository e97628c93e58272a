/* SPDX-License-Identifier: Apache-2.0
 * Collectives on device memory give the right results, whichever stream is late. */
#include "collectives.h"
#include "gpu_operation.h"

#include <math.h>

/* Returns how many elements of each block fit into one window. */
static size_t window_count(const gpu_rank *r, hki_op op, hk_dtype dtype)
{
    const bool blocks = hki_ops[op].in.is != HKI_VECTOR;
    const size_t bytes = gpu_window_bytes(r) / (blocks ? (size_t)r->ranks : 1) / 64 * 64;
    return bytes / hk_dtype_size(dtype);
}

/* ---- Stream order */

static void each_operation_once(gpu_rank *r)
{
    HKI_EACH_DATA_COLLECTIVE (op)
        gpu_run_case(r, gpu_simple_case(op, 7 * window_count(r, op, HK_I32), 5 * (int)op + 1));
}

static void test_waits_for_streams(void **state)
{
    gpu_run_with_late_streams((gpu_job){each_operation_once, .ranks = 2}, LONG_DELAY_US);
}

static void use_default_streams(gpu_rank *r)
{
    CUstream blocking;
    hk_options options = HK_OPTIONS_INIT;
    GPU_CUDA(r, cuda.cuStreamCreate(&blocking, CU_STREAM_DEFAULT));
    const struct {
        CUstream producer, given;
        const hk_options *options;
    } cases[] = {
        {NULL, NULL, NULL},
        {NULL, NULL, &options},
        {blocking, NULL, NULL}, /* the legacy stream waits for it */
        {NULL, CU_STREAM_LEGACY, &options},
        {CU_STREAM_PER_THREAD, CU_STREAM_PER_THREAD, &options},
    };
    for (size_t i = 0; i < HKI_COUNT(cases); i++) {
        gpu_operation operation;
        gpu_prepare(r, gpu_simple_case(HKI_ALL_REDUCE, 3000, (int)i), &operation);
        gpu_upload(r, cases[i].producer);
        options.stream = cases[i].given;
        GPU_OK(r, gpu_start(&operation, r->comm, cases[i].options, NULL));
        gpu_verify(r);
    }
    GPU_CUDA(r, cuda.cuStreamDestroy(blocking));
}

static void test_default_streams(void **state)
{
    gpu_run((gpu_job){use_default_streams, .ranks = 2, .processes = true,
                      .caller_delay_us = LONG_DELAY_US});
}

/* ---- All operations, sizes and placements */

typedef struct sample {
    unsigned one_in, seed;
} sample;

static uint32_t hash(uint32_t x)
{
    x = (x ^ x >> 16) * 0x45d9f3bU;
    x = (x ^ x >> 16) * 0x45d9f3bU;
    return x ^ x >> 16;
}

/* Three windows are in flight on each of two channels. */
static const struct {
    size_t windows;
    int extra;
} sizes[] = {{0, 0}, {0, 1}, {1, -1}, {1, 0}, {1, 1},  {2, 0},
             {3, 0}, {3, 1}, {4, -1}, {6, 0}, {6, 17}, {9, -1}};

static void sweep(gpu_rank *r)
{
    enum { REDOPS = 6 };
    static const hk_redop redops[REDOPS] = {HK_SUM, HK_AVG, HK_MAX, HK_SUM, HK_PROD, HK_MIN};
    const sample *s = r->job->arg;
    for (uint32_t i = 0; i < HKI_DATA_COLLECTIVES * HKI_COUNT(sizes) * 2; i++) {
        const uint32_t random = hash(i + 1000 * s->seed), size = i / 2 % HKI_COUNT(sizes);
        if ((i + s->seed) % s->one_in) continue;
        gpu_case c = {.op = hki_collectives[i / 2 / HKI_COUNT(sizes)],
                      .dtype = random % HK_DTYPES,
                      .redop = redops[(random >> 8) % REDOPS],
                      .salt = (int)(random >> 20),
                      .in_place = i % 2,
                      .gaps = random >> 16 & 1,
                      .offset = random >> 17 & 3};
        if (hki_op_scans(c.op) && c.redop == HK_AVG) c.redop = HK_SUM;
        c.count = sizes[size].windows * window_count(r, c.op, c.dtype) + (size_t)sizes[size].extra;
        gpu_run_case(r, c);
    }
}

/* Returns a new sample. Its period is prime, so that it covers all sizes and placements. */
static const sample *next_sample(unsigned period_of_full_run)
{
    static sample s;
    s.one_in = gpu_all_combinations() ? period_of_full_run : INSTRUMENTED ? 37 : 13;
    s.seed++;
    return &s;
}

static void test_all_operations(void **state)
{
    for (int ranks = 1; ranks <= GPU_RANKS_MAX; ranks++)
        gpu_run_on_transports((gpu_job){sweep, next_sample(1), ranks, .processes = ranks % 2});
}

static void test_late_caller(void **state)
{
    for (int ranks = 1; ranks <= GPU_RANKS_MAX; ranks++)
        gpu_run((gpu_job){sweep, next_sample(1), ranks, .caller_delay_us = SHORT_DELAY_US});
}

static void test_late_copies(void **state)
{
    GPU_NEEDS_MOCK("delaying hocket's streams");
    for (int ranks = 1; ranks <= GPU_RANKS_MAX; ranks++)
        gpu_run((gpu_job){sweep, next_sample(1), ranks, .library_delay_us = SHORT_DELAY_US});
}

/* Larger windows take other algorithms and copy protocols. This pool is no power of two. */
static void test_larger_pool(void **state)
{
    gpu_run_on_transports((gpu_job){sweep, next_sample(7), 3, .processes = true,
                                    .pool_bytes = 1000000, .arena_bytes = 2 << 20});
}

static void test_settings(void **state)
{
    static const hk_config configs[] = {
        {.executor = "event"},
        {.executor = "inline", .determinism = "strict"},
        {.algorithm = "all_reduce:ring,all_gather:bruck,all_to_all:bruck,broadcast:chain"},
    };
    for (size_t i = 0; i < HKI_COUNT(configs); i++)
        gpu_run((gpu_job){sweep, next_sample(5), 3, .config = configs[i]});
    setenv("HOCKET_STATS", "1", 1);
    gpu_run((gpu_job){sweep, next_sample(5), 2, .processes = true});
    unsetenv("HOCKET_STATS");
}

static void exceed_pool(gpu_rank *r)
{
    gpu_case c = gpu_simple_case(HKI_ALL_REDUCE, r->job->pool_bytes / 8 + 12345, 1);
    c.dtype = HK_I64;
    c.in_place = true;
    gpu_run_case(r, c);
}

static void test_message_larger_than_pool(void **state)
{
    const size_t pool_bytes = gpu_all_combinations() ? 32 << 20 : 2 << 20;
    gpu_run((gpu_job){exceed_pool, .ranks = 2, .processes = true, .pool_bytes = pool_bytes,
                      .arena_bytes = pool_bytes + (1 << 20)});
}

/* ---- Other entry points and reductions */

static void use_run(gpu_rank *r)
{
    static const hki_op ops[] = {[HK_ALL_REDUCE] = HKI_ALL_REDUCE,
                                 [HK_ALL_GATHER] = HKI_ALL_GATHER,
                                 [HK_REDUCE_SCATTER] = HKI_REDUCE_SCATTER,
                                 [HK_BROADCAST] = HKI_BROADCAST,
                                 [HK_REDUCE] = HKI_REDUCE,
                                 [HK_GATHER] = HKI_GATHER,
                                 [HK_SCATTER] = HKI_SCATTER,
                                 [HK_ALL_TO_ALL] = HKI_ALL_TO_ALL};
    for (int i = 0; i < 2 * (int)HKI_COUNT(ops); i++) {
        gpu_operation o;
        gpu_prepare(r, gpu_simple_case(ops[i / 2], i % 3 ? 2500 : 1, i), &o);
        gpu_upload(r, r->stream);
        hk_call call = {
            sizeof call, o.send.buffer,    o.recv.buffer, o.call.count,    HK_I32,
            HK_SUM,      (int)o.call.root, i / 2,         .comm = r->comm, .options = &r->options};
        call.try_now = i % 2;
        const hk_status status = hk_run(&call);
        GPU_OK(r, status == HK_WAIT_EXPIRED ? hk_wait(&call.request) : status);
        gpu_verify(r);
    }
}

static void test_run(void **state)
{
    gpu_run((gpu_job){use_run, .ranks = 3, .caller_delay_us = SHORT_DELAY_US});
}

static void add_on_cpu(void *acc, const void *src, size_t count, hk_dtype dtype, void *arg)
{
    for (size_t i = 0; i < count; i++)
        ((int32_t *)acc)[i] += ((const int32_t *)src)[i];
}

static void use_own_reduction(gpu_rank *r)
{
    static const hki_op ops[] = {HKI_ALL_REDUCE, HKI_REDUCE, HKI_REDUCE_SCATTER_V};
    for (size_t i = 0; i < HKI_COUNT(ops); i++) {
        gpu_case c = gpu_simple_case(ops[i], 5000, (int)i);
        c.redop = r->job->arg;
        gpu_run_case(r, c);
    }
}

static void test_user_reduction(void **state)
{
    hk_redop sum;
    assert_int_equal(hk_op_create(add_on_cpu, NULL, 0, &sum), HK_OK);
    gpu_run((gpu_job){use_own_reduction, sum, .ranks = 3});
    assert_int_equal(hk_op_free(sum), HK_OK);
}

/* ---- Compression */

/* The values are small integers, which bf16 holds exactly. */
static void compress_exactly(gpu_rank *r)
{
    static const hki_op ops[] = {HKI_ALL_REDUCE, HKI_REDUCE_SCATTER, HKI_REDUCE};
    r->options.wire = "bf16";
    for (size_t i = 0; i < HKI_COUNT(ops); i++) {
        const uint64_t before = stats_of(r->comm).encoded_bytes;
        gpu_case c = gpu_simple_case(ops[i], 5001, 0);
        c.dtype = HK_F32;
        gpu_run_case(r, c);
        GPU_CHECK(r, stats_of(r->comm).encoded_bytes > before ||
                         (ops[i] == HKI_REDUCE && r->rank == 0));
    }
}

/* With error feedback, the result and all ranks' residuals add up to the exact sum. */
static void compress_with_residual(gpu_rank *r)
{
    enum { COUNT = 5001 };
    float residual[COUNT] = {0}, largest = 0;
    gpu_operation o;
    gpu_case c = gpu_simple_case(HKI_ALL_REDUCE, COUNT, 0);
    c.dtype = HK_F32;
    r->options.wire = "int4";
    r->options.residual = residual;
    gpu_prepare(r, c, &o);
    gpu_upload(r, r->stream);
    GPU_OK(r, gpu_start(&o, r->comm, &r->options, NULL));
    GPU_OK(r, hk_all_reduce(residual, residual, COUNT, HK_F32, HK_SUM, r->comm, NULL, NULL));
    const float *result = gpu_read(r, o.recv.buffer, o.recv.bytes);
    const float *exact = gpu_expected(r, o.recv.buffer);
    for (size_t i = 0; i < COUNT; i++) {
        GPU_CHECK(r, fabsf(result[i] + residual[i] - exact[i]) < 1e-3F);
        if (fabsf(residual[i]) > largest) largest = fabsf(residual[i]);
    }
    GPU_CHECK(r, largest > 0.1F);
}

static void test_compression(void **state)
{
    gpu_run_with_late_streams((gpu_job){compress_exactly, .ranks = 3, .transport = test_network()},
                              SHORT_DELAY_US);
    gpu_run((gpu_job){compress_with_residual, .ranks = 3, .transport = test_network()});
}

/* ---- Kinds of memory */

/* Reduces a buffer that a late memset fills, and checks the result through the driver. */
static void reduce_after_memset(gpu_rank *r, CUdeviceptr send, CUdeviceptr recv, size_t bytes,
                                CUstream stream)
{
    static _Thread_local uint8_t value;
    hk_options options = HK_OPTIONS_INIT;
    options.stream = stream;
    gpu_delay(r, stream);
    GPU_CUDA(r, cuda.cuMemsetD8Async(send, ++value, bytes, stream));
    GPU_OK(r, hk_all_reduce(gpu_pointer(send), gpu_pointer(recv), bytes, HK_U8, HK_SUM, r->comm,
                            &options, NULL));
    GPU_CUDA(r, cuda.cuMemcpyDtoHAsync(r->initial, recv, bytes, r->read_stream));
    GPU_CUDA(r, cuda.cuStreamSynchronize(r->read_stream));
    for (size_t i = 0; i < bytes; i++)
        GPU_CHECK(r, r->initial[i] == value * r->ranks);
}

/* Rank 0 sends from managed memory, and then receives into it. All other buffers are the host's. */
static void mix_managed_with_host(gpu_rank *r, CUdeviceptr managed, size_t bytes)
{
    for (uint8_t value = 1; value <= 2; value++) {
        uint8_t *send = !r->rank && value == 1 ? gpu_pointer(managed) : r->initial;
        uint8_t *recv = !r->rank && value == 2 ? gpu_pointer(managed) : r->actual;
        memset(r->initial, value, bytes);
        gpu_delay(r, r->stream);
        GPU_CUDA(r, cuda.cuMemsetD8Async(managed, value, bytes, r->stream));
        GPU_OK(r, hk_all_reduce(send, recv, bytes, HK_U8, HK_SUM, r->comm, &r->options, NULL));
        GPU_CUDA(r, cuda.cuStreamSynchronize(r->stream));
        for (size_t i = 0; i < bytes; i++)
            GPU_CHECK(r, recv[i] == value * r->ranks);
    }
}

static void use_managed_memory_of_other_gpu(gpu_rank *r)
{
    CUcontext own, other;
    CUdeviceptr managed;
    GPU_CUDA(r, cuda.cuCtxGetCurrent(&own));
    GPU_CUDA(r, cuda.cuDevicePrimaryCtxRetain(&other, 1));
    GPU_CUDA(r, cuda.cuCtxSetCurrent(other));
    GPU_CUDA(r, cuda.cuMemAllocManaged(&managed, 8, CU_MEM_ATTACH_GLOBAL));
    GPU_CUDA(r, cuda.cuCtxSetCurrent(own));
    mix_managed_with_host(r, managed, 8);
    GPU_CUDA(r, cuda.cuMemFree(managed));
    GPU_CUDA(r, cuda.cuDevicePrimaryCtxRelease(1));
}

static void use_managed_and_pool_memory(gpu_rank *r)
{
    enum { BYTES = 20000 };
    CUdeviceptr managed, pooled, device = (uintptr_t)r->device;
    GPU_CUDA(r, cuda.cuMemAllocManaged(&managed, BYTES, CU_MEM_ATTACH_GLOBAL));
    GPU_CUDA(r, cuda.cuMemAllocAsync(&pooled, BYTES, r->stream));
    mix_managed_with_host(r, managed, BYTES);
    reduce_after_memset(r, pooled, pooled, BYTES, r->stream);
    reduce_after_memset(r, device, pooled, BYTES, r->stream);
    reduce_after_memset(r, managed, managed, BYTES, r->stream);
    reduce_after_memset(r, managed, device, BYTES, NULL);
    reduce_after_memset(r, device, managed, BYTES, NULL);

    /* Without a stream, managed memory is host memory: it matches another rank's. */
    int host = 0, *x = r->rank ? &host : gpu_pointer(managed);
    *x = 1;
    GPU_OK(r, hk_all_reduce(x, x, 1, HK_I32, HK_SUM, r->comm, NULL, NULL));
    GPU_CHECK(r, *x == r->ranks);
}

static void test_managed_and_pool_memory(void **state)
{
    if (gpu_is_mock())
        gpu_run((gpu_job){use_managed_memory_of_other_gpu, .ranks = 2, .processes = true,
                          .caller_delay_us = LONG_DELAY_US});
    gpu_run((gpu_job){use_managed_and_pool_memory, .ranks = 2, .processes = true,
                      .caller_delay_us = LONG_DELAY_US});
}

static void call_without_context(gpu_rank *r)
{
    gpu_operation operation;
    CUcontext context, current;
    gpu_prepare(r, gpu_simple_case(HKI_ALL_GATHER, 3000, 0), &operation);
    gpu_upload(r, NULL);
    GPU_CUDA(r, cuda.cuCtxGetCurrent(&context));
    GPU_CUDA(r, cuda.cuCtxSetCurrent(NULL));
    GPU_OK(r, gpu_start(&operation, r->comm, NULL, NULL));
    GPU_OK(r, hk_comm_destroy(r->comm));
    r->comm = NULL;
    GPU_CUDA(r, cuda.cuCtxGetCurrent(&current));
    GPU_CHECK(r, !current);
    GPU_CUDA(r, cuda.cuCtxSetCurrent(context));
    gpu_verify(r);
}

static void test_thread_without_context(void **state)
{
    gpu_run((gpu_job){call_without_context, .ranks = 2, .caller_delay_us = LONG_DELAY_US});
}

int main(int argc, char **argv)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(test_waits_for_streams),
        cmocka_unit_test(test_default_streams),
        cmocka_unit_test(test_all_operations),
        cmocka_unit_test(test_late_caller),
        cmocka_unit_test(test_late_copies),
        cmocka_unit_test(test_larger_pool),
        cmocka_unit_test(test_settings),
        cmocka_unit_test(test_message_larger_than_pool),
        cmocka_unit_test(test_run),
        cmocka_unit_test(test_user_reduction),
        cmocka_unit_test(test_compression),
        cmocka_unit_test(test_managed_and_pool_memory),
        cmocka_unit_test(test_thread_without_context),
    };
    if (argc > 1) cmocka_set_test_filter(argv[1]);
    return cmocka_run_group_tests(tests, NULL, NULL);
}
