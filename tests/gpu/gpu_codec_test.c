/* SPDX-License-Identifier: Apache-2.0
 * Codecs on the GPU give the bits of the same call on host memory, and only their bytes cross the
 * bus. */
#include "collectives.h"
#include "gpu_job.h"

#include "codec/codec.h"
#include "kern/elem.h"

enum { POOL = 1 << 20, ARENA = 10 << 20, SPECIAL_EVERY = 2003 };

typedef struct codec_case {
    const char *codec, *algorithm;
    hk_dtype dtype;
    hk_redop op;
    size_t count, offset; /* elements */
    bool scatters, in_place, has_residual;
} codec_case;

/* Runs of ordinary, tiny and huge values and of zeros, with a few special ones. */
static float random_value(hki_prng *random, size_t i)
{
    static const uint32_t special[] = {0x7fc00000, 0xffa00001, 0x7f800000, 0xff800000,
                                       0x80000000, 0x00000001, 0x7f7fffff, 0x477fe000};
    static const float scales[] = {1, 0x1p-130F, 0x1p-20F, 0, 0x1p10F, 0x1p-119F, 0x1p125F};
    if (!hki_prng_below(random, SPECIAL_EVERY))
        return float32(special[hki_prng_below(random, HKI_COUNT(special))]);
    const float uniform = (float)hki_prng_below(random, 1 << 24) * 0x1p-22F - 2;
    return uniform * uniform * uniform * scales[i / 1500 % HKI_COUNT(scales)];
}

static void fill(void *to, hk_dtype dtype, size_t count, hki_prng *random)
{
    for (size_t i = 0; i < count; i++) {
        const float v = random_value(random, i);
        if (dtype == HK_F32)
            ((float *)to)[i] = v;
        else
            ((uint16_t *)to)[i] = dtype == HK_F16 ? f16_round(v) : bf16_round(v);
    }
}

static hk_status reduce(gpu_rank *r, const codec_case *c, const void *send, void *recv,
                        float *residual)
{
    hk_options options = r->options;
    options.wire = c->codec;
    options.algorithm = c->algorithm;
    options.residual = residual;
    return (c->scatters ? hk_reduce_scatter : hk_all_reduce)(send, recv, c->count, c->dtype, c->op,
                                                             r->comm, &options, NULL);
}

/* The host's call runs on the expected contents. A second step uses the residuals. */
static void compare(gpu_rank *r, const codec_case *c, hki_prng *random)
{
    const size_t size = hk_dtype_size(c->dtype);
    const size_t count = c->count * (c->scatters ? (size_t)r->ranks : 1);
    snprintf(r->context, sizeof r->context, "%s of %zu %s in %s by %s, in place %d, residual %d",
             c->scatters ? "reduce_scatter" : "all_reduce", c->count, hk_dtype_name(c->dtype),
             c->codec, c->algorithm ? c->algorithm : "default", c->in_place, c->has_residual);
    uint8_t *send = gpu_allocate(r, count * size, c->offset * size);
    uint8_t *recv = c->in_place ? send + (c->scatters ? (size_t)r->rank * c->count * size : 0)
                                : gpu_allocate(r, c->count * size, size);
    float *residual = c->has_residual ? gpu_allocate(r, count * sizeof(float), 4) : NULL;
    fill(gpu_initial(r, send), c->dtype, count, random);
    if (residual) memset(gpu_initial(r, residual), 0, count * sizeof(float));
    memcpy(r->expected, r->initial, r->used);
    gpu_upload(r, r->stream);
    for (int step = 0; step <= c->has_residual; step++) {
        GPU_OK(r, reduce(r, c, send, recv, residual));
        GPU_OK(r, reduce(r, c, gpu_expected(r, send), gpu_expected(r, recv),
                         residual ? gpu_expected(r, residual) : NULL));
        gpu_verify_range(r, recv, c->count * size);
    }
    gpu_verify(r);
}

static void compare_cases(gpu_rank *r)
{
    static const hk_dtype dtypes[] = {HK_F32, HK_BF16, HK_F16};
    static const size_t counts[] = {1, 33, 1023, 4097, 12000, 30001, 300007};
    static const char *const algorithms[] = {NULL, "direct", "hierarchical_direct", "site_direct"};
    hki_prng shared = {(uint64_t)r->ranks};
    hki_prng own = {100 + (uint64_t)r->rank};
    const bool all = gpu_all_combinations();
    const size_t rounds = all ? 56 : INSTRUMENTED ? 2 : 12;
    for (const hki_codec *const *codec = hki_codecs; *codec; codec++)
        for (size_t i = 0; i < rounds; i++) {
            codec_case c = {.codec = (*codec)->name,
                            .dtype = hki_codec_bits(*codec) < 16 ? dtypes[i % 3] : HK_F32};
            c.algorithm = algorithms[hki_prng_below(&shared, HKI_COUNT(algorithms))];
            c.op = hki_prng_below(&shared, 2) ? HK_SUM : HK_AVG;
            c.count = counts[hki_prng_below(&shared, HKI_COUNT(counts) - (!all && i != 5))];
            c.offset = hki_prng_below(&own, 4);
            c.scatters = !hki_prng_below(&shared, 3);
            c.in_place = hki_prng_below(&shared, 2);
            c.has_residual = !c.scatters && hki_prng_below(&shared, 2);
            compare(r, &c, &own);
        }
}

static void run_cases(gpu_job job)
{
    job.run = compare_cases;
    job.pool_bytes = job.ranks < 5 ? POOL : 2 * POOL; /* the least that onebit accepts */
    job.arena_bytes = ARENA;
    job.processes = job.hosts;
    job.transport = job.hosts ? "auto" : test_network();
    gpu_run(job);
}

/* Few calls, which take each path of each kernel. compute-sanitizer runs them. */
static void compare_kernels(gpu_rank *r)
{
    static const hk_dtype dtypes[] = {HK_F32, HK_BF16, HK_F16};
    hki_prng own = {(uint64_t)r->rank};
    for (const hki_codec *const *codec = hki_codecs; *codec; codec++)
        for (size_t i = 0; i < (hki_codec_bits(*codec) < 16 ? HKI_COUNT(dtypes) : 1); i++)
            compare(r,
                    &(codec_case){(*codec)->name, .dtype = dtypes[i], .op = HK_AVG, .count = 15003,
                                  .offset = 1, .scatters = i == 2, .has_residual = i < 2},
                    &own);
}

static void test_each_kernel(void **state)
{
    gpu_run(
        (gpu_job){compare_kernels, .ranks = 3, .transport = test_network(), .pool_bytes = POOL});
}

static void test_one_rank_per_host(void **state)
{
    run_cases((gpu_job){.ranks = 2, .caller_delay_us = SHORT_DELAY_US});
    run_cases((gpu_job){.ranks = 3, .library_delay_us = SHORT_DELAY_US});
}

static void test_hosts_with_several_ranks(void **state)
{
    run_cases((gpu_job){.ranks = 4, .hosts = "0101"});
    run_cases((gpu_job){.ranks = 5, .hosts = "01002"});
}

static void test_sites(void **state)
{
    run_cases((gpu_job){.ranks = 5, .hosts = "00123", .sites = "00100"});
    run_cases((gpu_job){.ranks = 3, .hosts = "012", .sites = "011"});
}

/* Both ranks are threads, so the counters have the bytes of both. */
static void count_copied_bytes(gpu_rank *r)
{
    const codec_case c = {"fp8", .dtype = HK_F32, .op = HK_SUM, .count = 2 << 20};
    const size_t encoded = hki_codec_find(c.codec)->bytes(c.count);
    void *x = gpu_allocate(r, c.count * sizeof(float), 0);
    GPU_OK(r, reduce(r, &c, x, x, NULL));
    gpu_barrier(r);
    const mock_cuda_counters counters = cuda.mock_cuda_read_counters();
    GPU_CHECK(r, counters.bytes_to_host == 2 * encoded);
    GPU_CHECK(r, counters.bytes_to_device - 3 * encoded < encoded / 100); /* and the tables */
    GPU_CHECK(r, stats_of(r->comm).encoded_bytes == encoded);
}

static void test_only_encoded_bytes_cross_the_bus(void **state)
{
    GPU_NEEDS_MOCK("counting copies");
    gpu_run((gpu_job){count_copied_bytes, .ranks = 2, .transport = test_network(),
                      .pool_bytes = (size_t)4 * POOL, .arena_bytes = ARENA});
}

static void keep_residual_elsewhere(gpu_rank *r)
{
    const codec_case c = {"int8", .dtype = HK_F32, .op = HK_SUM, .count = 5000};
    void *x = gpu_allocate(r, c.count * sizeof(float), 0);
    float *residual = gpu_allocate(r, c.count * sizeof(float), 0);
    GPU_EXPECT(r, reduce(r, &c, x, x, r->rank ? residual : gpu_expected(r, residual)), HK_MISMATCH,
               NULL);
    gpu_destroy_broken(r);
}

static void test_residuals_in_different_places(void **state)
{
    gpu_run((gpu_job){keep_residual_elsewhere, .ranks = 2, .transport = test_network()});
}

static void exceed_the_pool(gpu_rank *r)
{
    const codec_case c = {"onebit", .dtype = HK_F32, .op = HK_SUM, .count = 5000};
    void *x = gpu_allocate(r, c.count * sizeof(float), 0);
    GPU_EXPECT(r, reduce(r, &c, x, x, NULL), HK_UNSUPPORTED, "HOCKET_DEVICE_POOL is too small");
    GPU_OK(r, hk_barrier(r->comm, NULL, NULL));
}

static void test_pool_too_small(void **state)
{
    gpu_run((gpu_job){exceed_the_pool, .ranks = 3, .processes = true, .hosts = "001"});
}

/* Rank 1's driver fails in this function, which only a codec needs. */
static void fail_in_function(gpu_rank *r)
{
    const codec_case c = {"fp8", .dtype = HK_F32, .op = HK_SUM, .count = 5000};
    void *x = gpu_allocate(r, c.count * sizeof(float), 0);
    if (r->rank) cuda.mock_cuda_fail_function(r->job->arg, 1, CUDA_ERROR_OUT_OF_MEMORY, false);
    GPU_EXPECT(r, reduce(r, &c, x, x, NULL), HK_PEER_LOST, "CUDA_ERROR_OUT_OF_MEMORY");
    GPU_EXPECT(r, HK_PEER_LOST, HK_PEER_LOST, "rank 1");
    gpu_destroy_broken(r);
}

static void test_driver_errors(void **state)
{
    static const char *const functions[] = {"cuModuleLoadData", "cuMemAlloc", "cuModuleGetFunction",
                                            "cuLaunchKernel"};
    GPU_NEEDS_MOCK("fault injection");
    for (size_t i = 0; i < HKI_COUNT(functions); i++)
        gpu_run((gpu_job){fail_in_function, functions[i], .ranks = 2, .processes = true,
                          .hosts = "01"});
}

int main(int argc, char **argv)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(test_each_kernel),
        cmocka_unit_test(test_one_rank_per_host),
        cmocka_unit_test(test_hosts_with_several_ranks),
        cmocka_unit_test(test_sites),
        cmocka_unit_test(test_only_encoded_bytes_cross_the_bus),
        cmocka_unit_test(test_residuals_in_different_places),
        cmocka_unit_test(test_pool_too_small),
        cmocka_unit_test(test_driver_errors),
    };
    if (argc > 1) cmocka_set_test_filter(argv[1]);
    return cmocka_run_group_tests(tests, NULL, NULL);
}
