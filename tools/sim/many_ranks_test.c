/* SPDX-License-Identifier: Apache-2.0
 *
 * Counts and predictions for many ranks on one host. */
#include "sim/simulate.h"
#include "test.h"

#define SERVER "64 numa 32 l3 8"
enum { LARGE = 16 << 20, MAX_RANKS = 128 };

typedef struct chosen_call {
    const hki_algo *algo;
    hki_call call;
} chosen_call;

/* Returns the call with the default algorithm. `bytes` are those of the full vector. Its layout
 * stays until the next one. */
static chosen_call call_of(const char *op, const char *hosts, hk_dtype dtype, size_t bytes)
{
    static hki_layout *layout;
    const char *why;
    hki_free(layout);
    assert_int_equal(hki_layout_read(hosts, strlen(hosts), &layout, &why), HK_OK);
    hki_call c = {.ranks = layout->ranks, .layout = layout, .dtype = dtype, .redop = HK_SUM};
    assert_true(hki_op_parse(op, &c.op));
    const size_t blocks = hki_ops[c.op].in.is == HKI_VECTOR ? 1 : hki_max(c.ranks, 1);
    c.count = hki_max(bytes / hk_dtype_size(dtype) / blocks, 1);
    return (chosen_call){hki_estimate_choice(c, 0), c};
}

static hki_plans *plans_of(chosen_call c)
{
    char error[HK_TOOL_TEXT];
    c.call.slots = hki_estimate_slots(c.algo, c.call, 0);
    hki_plans *plans = hki_plans_build(c.algo, c.call, HKI_EVERY_RANK, error);
    assert_non_null(plans);
    return plans;
}

static hki_traffic traffic_of(chosen_call c)
{
    hki_plans *plans = plans_of(c);
    const hki_traffic traffic = hki_plans_traffic(plans);
    hki_plans_free(plans);
    return traffic;
}

static hki_prediction predict(chosen_call c)
{
    hki_rates rates = HKI_RATES_USUAL;
    hki_prediction prediction;
    hki_plans *plans = plans_of(c);
    rates.link_ps = 80;
    assert_true(hki_estimate(plans, &rates, &prediction));
    hki_plans_free(plans);
    return prediction;
}

static void assert_near(double value, double want)
{
    if (!(value >= 0.999 * want && value <= 1.001 * want)) fail_msg("%g, not %g", value, want);
}

/* To connect g groups, every element must cross g - 1 boundaries; in an all_reduce, twice. */
static void data_crosses_each_boundary_once(void **state)
{
    static const struct {
        const char *hosts;
        int numa, l3; /* boundaries */
    } cases[] = {{SERVER, 1, 7},
                 {"61 numa 32 l3 8", 1, 7},
                 {"23 numa 7+12+4 l3 4+3+5+7+4", 2, 4},
                 {"16 numa 0 1 0 1 0 1 0 1 0 1 0 1 0 1 0 1 l3 8", 1, 3},
                 {"24 l3 6", 0, 3},
                 {"16+16 numa 8 l3 4", 2, 6}};
    static const char *const ops[] = {"all_reduce", "reduce_scatter", "all_gather", "broadcast"};
    for (size_t i = 0; i < HKI_COUNT(cases); i++)
        for (size_t k = 0; k < 2 * HKI_COUNT(ops); k++) {
            const size_t op = k / 2;
            const bool narrow = k % 2, rounds_twice = narrow && op < 2;
            chosen_call c = call_of(ops[op], cases[i].hosts, narrow ? HK_BF16 : HK_F32, LARGE);
            c.call.root = op == 3 ? 5 : 0;
            const hki_traffic t = traffic_of(c);
            const double bytes = op ? LARGE : 2 * LARGE;
            /* Two roundings allow partial sums at the outermost level only. */
            if (!rounds_twice || t.hosts == 0) assert_near(t.numa, cases[i].numa * bytes);
            if (!rounds_twice || !cases[i].numa) assert_near(t.l3, cases[i].l3 * bytes);
        }
}

static void all_ranks_reduce_in_parallel(void **state)
{
    static const char *const hosts[] = {"17", "37", "64", "48+48"};
    for (size_t i = 0; i < 2 * HKI_COUNT(hosts); i++) {
        chosen_call c = call_of(i % 2 ? "all_reduce" : "reduce_scatter", hosts[i / 2], HK_BF16,
                                LARGE);
        if (c.call.ranks <= 64)
            c.algo = hki_algo_find(c.call.op, "direct"); /* as under strict determinism */
        const hki_prediction p = predict(c);
        assert_int_equal(p.limit, HKI_LIMIT_CPU);
        assert_in_range(p.percent, 80, 100);
        assert_int_equal(hki_estimate_slots(c.algo, c.call, 2),
                         HK_TOOL_USUAL_SLOTS); /* oversubscribed */
    }
}

typedef struct line_count {
    size_t written, read;
} line_count;

/* Returns the most shared cache lines of any rank. A message has a FIFO entry for each reader,
 * which holds 48 bytes, and each reader has an acknowledgment line for each sender. */
static line_count lines_of(chosen_call c)
{
    line_count of[MAX_RANKS] = {0}, most = {0};
    hki_plans *plans = plans_of(c);
    for (uint32_t r = 0; r < c.call.ranks; r++) {
        const hki_plan *p = plans->at[r];
        bool acknowledges[MAX_RANKS] = {0};
        for (const hki_step *s = p->steps; s < p->steps + p->nsteps; s++) {
            const size_t bytes = hki_slice_elems(p, s->slice) * hk_dtype_size(c.call.dtype);
            const size_t payload = bytes > 48 ? (bytes + HKI_LINE - 1) / HKI_LINE : 0;
            of[r].written += s->nto + payload * (s->nto * bytes > 512 ? 1 : s->nto);
            for (uint32_t k = 0; k < s->nto; k++) {
                const uint32_t peer = p->peers[s->to + k];
                of[peer].read += 1 + payload;
                of[peer].written += !acknowledges[peer];
                acknowledges[peer] = true;
            }
        }
    }
    for (uint32_t r = 0; r < c.call.ranks; r++)
        most = (line_count){hki_max(most.written, of[r].written), hki_max(most.read, of[r].read)};
    hki_plans_free(plans);
    print_message("%u ranks, %zu %s by %s: %zu lines written, %zu read\n", c.call.ranks,
                  c.call.count, hk_dtype_name(c.call.dtype), c.algo->name, most.written, most.read);
    return most;
}

static void small_sums_touch_few_cache_lines(void **state)
{
    for (int known = 0; known < 2; known++) {
        chosen_call c = call_of("all_reduce", known ? SERVER : "64", HK_BF16, 1024);
        const line_count chosen = lines_of(c);
        c.algo = hki_algo_find(c.call.op, "direct");
        const line_count direct = lines_of(c);
        assert_true(2 * chosen.written <= direct.written && 2 * chosen.read <= direct.read);
    }
    assert_in_range(lines_of(call_of("all_reduce", "16", HK_F32, 8192)).read, 1, 512);
    assert_string_equal(call_of("all_reduce", "2 numa 1", HK_F32, 48 << 10).algo->name, "one_shot");
}

/* Compares with the algorithms that are precise enough for the type. */
static double ratio_to_best(chosen_call c)
{
    const double chosen = (double)predict(c).ns / 1000;
    double best = chosen;
    HKI_EACH_ALGO (a, c.call.op) {
        if (c.call.dtype == HK_BF16 && !(a->traits & (HKI_REDUCES_ONCE | HKI_REDUCES_TWICE)))
            continue;
        c.algo = a;
        const double us = (double)predict(c).ns / 1000;
        if (!(us >= best)) best = us;
    }
    return chosen / best;
}

static void the_choice_is_near_the_best(void **state)
{
    static const struct {
        const char *op;
        hk_dtype dtype;
    } calls[] = {{"all_reduce", HK_F32},      {"all_reduce", HK_BF16}, {"reduce_scatter", HK_F32},
                 {"reduce_scatter", HK_BF16}, {"all_gather", HK_F32},  {"all_to_all", HK_F32}};
    for (size_t i = 0; i < 2 * HKI_COUNT(calls); i++) {
        const char *op = calls[i / 2].op, *hosts = i % 2 ? SERVER : "64";
        const hk_dtype dtype = calls[i / 2].dtype;
        double worst = 0;
        for (unsigned log2 = 3; log2 <= 26; log2++) {
            if (!in_sample(log2, INSTRUMENTED ? 23 : 11, i)) continue;
            const double ratio = ratio_to_best(call_of(op, hosts, dtype, (size_t)1 << log2));
            if (!(ratio <= 1.2)) fail_msg("%s, %s, 2^%u bytes: %.2f", hosts, op, log2, ratio);
            if (ratio > worst) worst = ratio;
        }
        print_message("%s, %s %s: %.2f times the best\n", hosts, op, hk_dtype_name(dtype), worst);
    }
}

static void the_simulator_agrees_with_the_predictor(void **state)
{
    const hki_cluster cluster = {.rates = HKI_RATES_USUAL};
    for (int flat = 0; flat < 2; flat++) {
        chosen_call c = call_of("all_reduce", SERVER, HK_F32, LARGE);
        hki_simulation result;
        const char *why;
        if (flat) c.algo = hki_algo_find(c.call.op, "direct");
        hki_call call = c.call;
        hki_layout *layout = hki_simulate_layout(64, 64, 32, 8);
        call.layout = layout;
        assert_int_equal(hki_simulate(c.algo, call, &cluster, &result, &why), HK_OK);
        hki_free(layout);
        const hki_traffic counted = traffic_of(c);
        assert_near(result.traffic.numa, counted.numa);
        assert_near(result.traffic.l3, counted.l3);
        assert_in_range((int)(1e5 * result.us / (double)predict(c).ns), 80, 125);
    }
}

static void levels_are_read_and_printed(void **state)
{
    static const char *const texts[][2] = {
        {"5+3 NUMA 4 L3 2", "5+3 numa 4+1+3 l3 2+2+1+2+1"},
        {"4 numa 7 3 7 3 l3 1", "4 numa 0 1 0 1 l3 0 2 1 3"},
        {"0 1 0 1 l3 1", "0 1 0 1 l3 0 2 1 3"},
        {"4 numa 2 l3 4", "4 numa 2+2"},
        {"4 numa 9", "4"},
        {"4 numa"},
        {"4 numa 0"},
        {"4 numa 2+1"},
        {"4 l3 2 numa 2"},
        {"4 cores 2"},
        {"numa 2"},
    };
    for (size_t i = 0; i < HKI_COUNT(texts); i++) {
        const char *why, *given = texts[i][0], *want = texts[i][1];
        char printed[64];
        hki_layout *l, *again;
        assert_int_equal(hki_layout_read(given, strlen(given), &l, &why),
                         want ? HK_OK : HK_INVALID);
        if (!want) continue;
        hki_layout_print(l, &(hki_writer){printed, sizeof printed, 0});
        assert_string_equal(printed, want);
        assert_int_equal(hki_layout_read(want, strlen(want), &again, &why), HK_OK);
        assert_true(hki_layout_same(l, again));
        hki_free(l);
        hki_free(again);
    }
}

int main(void)
{
    const struct CMUnitTest tests[] = {cmocka_unit_test(data_crosses_each_boundary_once),
                                       cmocka_unit_test(all_ranks_reduce_in_parallel),
                                       cmocka_unit_test(small_sums_touch_few_cache_lines),
                                       cmocka_unit_test(the_choice_is_near_the_best),
                                       cmocka_unit_test(the_simulator_agrees_with_the_predictor),
                                       cmocka_unit_test(levels_are_read_and_printed)};
    return cmocka_run_group_tests(tests, NULL, NULL);
}
