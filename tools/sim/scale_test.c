/* SPDX-License-Identifier: Apache-2.0
 *
 * Simulates thousands of ranks. Small clusters do not show everything: ranks that wait for each
 * other in a row, one after another, cost little among 8 and very much among 4096. */
#include "sim/simulate.h"
#include "test.h"

static const char *error;

enum { MIB = 1 << 20 };

typedef struct test_cluster {
    uint32_t ranks_per_host;
    hki_cluster is;
} test_cluster;

/* Messages cost next to nothing, so that bytes determine the time. */
static const test_cluster star = {
    1,
    {.rates = {.near = {1, 0, 100}, .far = {.message_ns = 1}, .reduce_ps = 50, .link_ps = 80},
     .slot_bytes = 64 * MIB}}; /* no chunks: formulas know none */

static hk_status simulate_call(const hki_algo *a, hki_call call, const test_cluster *cluster,
                               hki_simulation *result)
{
    hki_layout *layout = hki_simulate_layout(call.ranks, cluster->ranks_per_host, 0, 0);
    call.layout = layout;
    call.redop = HK_SUM;
    const hk_status status = layout ? hki_simulate(a, call, &cluster->is, result, &error)
                                    : HK_NO_MEMORY;
    hki_free(layout);
    return status;
}

static hk_status simulate(const char *algorithm, uint32_t ranks, size_t bytes,
                          const test_cluster *cluster, hki_simulation *result)
{
    const hki_call call = {.op = HKI_ALL_REDUCE,
                           .ranks = ranks,
                           .count = bytes / sizeof(float),
                           .dtype = HK_F32};
    return simulate_call(hki_algo_find(call.op, algorithm), call, cluster, result);
}

static double time_of(const char *algorithm, uint32_t ranks, const test_cluster *cluster)
{
    hki_simulation s;
    if (simulate(algorithm, ranks, 64 * MIB, cluster, &s)) fail_msg("%s", error);
    return s.us;
}

/* The time of a chain of whole vectors, if the algorithm sends nothing else; otherwise 0. */
static double chain_us(const hki_algo *a, uint32_t ranks, size_t bytes, const test_cluster *k)
{
    const hki_call c = {.op = HKI_ALL_REDUCE, .ranks = ranks, .count = bytes / sizeof(float)};
    const hki_cost cost = a->cost ? a->cost(&c) : (hki_cost){0};
    if (cost.busiest != cost.messages * c.count) return 0;
    return (double)(cost.rounds * bytes) * 1e-6 * (k->is.rates.link_ps + 2 * k->is.rates.reduce_ps);
}

/* If nobody waits without need, a call takes about as long as the busiest rank and the busiest link
 * work, one after the other, or as its longest chain of messages. */
static void check_queues(const char *algorithm, const test_cluster *cluster)
{
    const size_t bytes = 64 * MIB;
    const hki_algo *a = hki_algo_find(HKI_ALL_REDUCE, algorithm);
    uint32_t ranks = 4096;
    hki_simulation s;
    if (simulate(algorithm, ranks, bytes, cluster, &s) == HK_UNSUPPORTED) ranks = 256;
    if (simulate(algorithm, ranks, bytes, cluster, &s)) fail_msg("%s", error);
    const double chain = chain_us(a, ranks, bytes, cluster), work = s.rank_us + s.link_us,
                 bound = chain > work ? chain : work;
    if (!(s.us <= 2 * bound))
        fail_msg("%s, %u ranks, %u on a host: they take %.0f us, and %.0f us would be enough",
                 algorithm, ranks, cluster->ranks_per_host, s.us, bound);
}

static void test_no_algorithm_makes_ranks_queue(void **state)
{
    test_cluster hosts = star;
    size_t i = 0;
    hosts.ranks_per_host = 64;
    HKI_EACH_ALGO (a, HKI_ALL_REDUCE) {
        if (in_sample(i, 2, 0)) check_queues(a->name, &star);
        if (in_sample(++i, 2, 0)) check_queues(a->name, &hosts);
    }
}

/* One host stands for all others on a star. The same switch as a fat tree is simulated in full. */
static void test_one_host_stands_for_all(void **state)
{
    test_cluster one = star, all = star;
    size_t i = 0;
    all.is.hosts_per_switch = all.is.uplinks = 256;
    HKI_EACH_ALGO (a, HKI_ALL_REDUCE) {
        for (uint32_t q = 1; q <= 8; q *= 8) {
            if (!in_sample(i + q, 2, 1)) continue;
            one.ranks_per_host = all.ranks_per_host = q;
            const double x = time_of(a->name, 256, &one), y = time_of(a->name, 256, &all);
            if (!(x <= 1.01 * y && y <= 1.01 * x))
                fail_msg("%s, %u a host: %g us by one host, %g by all", a->name, q, x, y);
        }
        i++;
    }
}

static void test_time_is_that_of_the_formula(void **state)
{
    const double n = 64 * MIB, P = 4096;
    const double us = (P - 1) / P * n * 1e-6 *
                      (2 * star.is.rates.link_ps + 2 * star.is.rates.reduce_ps);
    const double simulated = time_of("circulant", 4096, &star);
    assert_true(simulated > 0.999 * us && simulated < 1.001 * us);
}

static void test_networks_slow_hosts_and_late_ranks(void **state)
{
    test_cluster c = star;
    hki_simulation s;
    const double usual = time_of("circulant", 1024, &c);
    c.is.hosts_per_switch = c.is.uplinks = 32;
    assert_true(time_of("circulant", 1024, &c) < 1.01 * usual);
    c.is.uplinks = 8; /* most bytes leave their switch */
    assert_int_equal(simulate("circulant", 1024, 64 * MIB, &c, &s), HK_OK);
    assert_true(s.us > 2 * usual && s.link.level == 1);

    c = star;
    c.is.slow_hosts = 1;
    c.is.slow_ps = c.is.rates.link_ps * 10;
    assert_int_equal(simulate("circulant", 1024, 64 * MIB, &c, &s), HK_OK);
    assert_true(s.us > 5 * usual && s.link.level == 0);

    c = star;
    c.is.late_ranks = 3;
    c.is.late_us = 1e6;
    const double late = time_of("circulant", 1024, &c);
    assert_true(late > c.is.late_us && late < c.is.late_us + 2 * usual);
}

/* ---- The choice */

/* A call of a vector of about so many bytes, or of blocks that together are as long. */
static hki_call call_of(hki_op op, const hki_layout *l, hk_dtype dtype, size_t bytes)
{
    const bool vector = hki_ops[op].in.is == HKI_VECTOR;
    const size_t block = bytes / hk_dtype_size(dtype) / l->ranks;
    return (hki_call){.op = op,
                      .ranks = l->ranks,
                      .layout = l,
                      .dtype = dtype,
                      .count = vector ? block * l->ranks : block,
                      .slots = 8,
                      .red = {.op = HKI_SUM, .commutes = true}};
}

/* An algorithm may be the fastest because it rounds more often than 16-bit sums allow. */
static bool comparable(const hki_algo *a, const hki_call *c)
{
    const bool sums = c->op == HKI_ALL_REDUCE || c->op == HKI_REDUCE_SCATTER;
    const bool long_chain = hki_op_scans(c->op) && !strcmp(a->name, "chain") && c->ranks > 32;
    if (long_chain && c->dtype == HK_BF16) return false;
    return (a->ops & HKI_OP_BIT(c->op)) &&
           (!sums || c->dtype != HK_BF16 || a->traits & (HKI_REDUCES_ONCE | HKI_REDUCES_TWICE));
}

/* With one rank per host, a call takes at least as long as the busiest rank's bytes on its link. */
static double lower_bound_us(const hki_algo *a, const hki_call *c, const test_cluster *cluster)
{
    const hki_cost cost = a->cost && !hki_algo_objection(a, c) ? a->cost(c) : (hki_cost){0};
    if (!cost.rounds) return 0;
    return (double)(cost.busiest * hk_dtype_size(c->dtype)) * 1e-6 * cluster->is.rates.link_ps;
}

/* Returns 0 if the algorithm cannot be simulated. */
static double simulated_us(const hki_algo *a, const hki_call *c, const test_cluster *cluster)
{
    hki_simulation s;
    if (simulate_call(a, *c, cluster, &s)) return 0;
    if (!(s.us >= 0.999 * lower_bound_us(a, c, cluster)))
        fail_msg("%s by %s, %u hosts, count %zu: %g us is below the lower bound of %g us",
                 hki_op_name(c->op), a->name, c->ranks, c->count, s.us,
                 lower_bound_us(a, c, cluster));
    return s.us;
}

static void check_choice(const hki_call *c, const test_cluster *cluster)
{
    const hki_algo *chosen;
    char why[160];
    assert_int_equal(hki_choose(c, HKI_REMOTE, NULL, 0, false, &chosen, why), HK_OK);
    const double time = comparable(chosen, c) ? simulated_us(chosen, c, cluster) : 0;
    const hki_algo *best = chosen;
    double least = time;
    for (const hki_algo *const *a = hki_algos; *a; a++) {
        if (*a == chosen || !comparable(*a, c) || lower_bound_us(*a, c, cluster) > least) continue;
        const double us = simulated_us(*a, c, cluster);
        if (us && us < least) {
            best = *a;
            least = us;
        }
    }
    if (!time || !(time <= 4 * least))
        fail_msg("%s, %u hosts, count %zu of %s: %s is chosen and takes %.0f us, %s %.0f us",
                 hki_op_name(c->op), c->ranks, c->count, hk_dtype_name(c->dtype), chosen->name,
                 time, best->name, least);
}

/* What is best for 4 hosts can take a hundred times too long on 512. */
static void test_the_choice_is_among_the_fastest(void **state)
{
    static const uint32_t hosts[] = {3, 8, 9, 64, 512};
    static uint32_t host[512];
    test_cluster c = {1, {.rates = HKI_RATES_USUAL}};
    c.is.rates.link_ps = 80;
    for (uint32_t r = 0; r < HKI_COUNT(host); r++)
        host[r] = r;
    for (size_t i = 0; i < HKI_COUNT(hosts); i++) {
        hki_layout *l = hki_layout_new(hosts[i], host);
        assert_non_null(l);
        const unsigned period = hosts[i] > 64 ? 7 : hosts[i] > 9 && INSTRUMENTED ? 3 : 1;
        for (size_t bytes = 4 << 10, size = 0; bytes <= 64 * MIB; bytes *= 4, size++)
            HKI_EACH_COLLECTIVE (op)
                for (int narrow = 0; narrow < 2; narrow++) {
                    const hk_dtype dtype = narrow ? HK_BF16 : HK_F32;
                    const hki_call call = call_of((hki_op)op, l, dtype, bytes);
                    if (hki_op_moves(call.op) && !hki_op_has_counts(call.op) &&
                        in_sample(2 * size + narrow, period, op))
                        check_choice(&call, &c);
                }
        hki_free(l);
    }
}

/* ---- */

/* As many bytes are simulated as the plans of all ranks send. */
static void check_bytes(const hki_algo *a, hki_op op, uint32_t ranks_per_host)
{
    char why[HK_TOOL_TEXT];
    test_cluster c = star;
    hki_simulation s;
    hki_check_report report;
    hki_layout *layout = hki_simulate_layout(64, ranks_per_host, 0, 0);
    const hki_call call =
        {.op = op, .ranks = 64, .count = 4096, .dtype = HK_F32, .redop = HK_SUM, .layout = layout};
    c.ranks_per_host = ranks_per_host;
    if (simulate_call(a, call, &c, &s)) fail_msg("%s", error);
    hki_plans *plans = hki_plans_build(a, call, HKI_EVERY_RANK, why);
    if (!plans) fail_msg("%s", why);
    hki_plans_check(plans, &report);
    hki_plans_free(plans);
    hki_free(layout);
    if (s.bytes != (double)report.total * sizeof(float))
        fail_msg("%s by %s, %u a host: %.0f bytes are simulated, and %.0f sent", hki_op_name(op),
                 a->name, ranks_per_host, s.bytes, (double)report.total * sizeof(float));
}

static void test_schedules_stand_for_all_plans(void **state)
{
    HKI_EACH_COLLECTIVE (op)
        HKI_EACH_ALGO (a, op)
            if (!hki_op_has_counts(op)) {
                check_bytes(a, op, 1);
                check_bytes(a, op, 16);
            }
}

static void test_what_cannot_be_simulated(void **state)
{
    test_cluster c = star;
    hki_simulation s;
    assert_int_equal(simulate("binary_tree", 4096, MIB, &c, &s), HK_UNSUPPORTED);
    assert_non_null(strstr(error, "up to 1024 ranks can be simulated"));
    assert_int_equal(simulate("binary_tree", 1024, MIB, &c, &s), HK_OK);
    assert_int_equal(simulate("circulant", 4096, MIB + 4, &c, &s), HK_UNSUPPORTED);
    assert_int_equal(simulate("circulant", 1000, MIB + 4, &c, &s), HK_OK);
    c.ranks_per_host = 3;
    assert_int_equal(simulate("circulant", 64, MIB, &c, &s), HK_INVALID);
    c = star;
    c.is.hosts_per_switch = c.is.uplinks = 2;
    assert_int_equal(simulate("ring", 1 << 20, 64 * MIB, &c, &s), HK_UNSUPPORTED);
    c.is.hosts_per_switch = c.is.uplinks = 64;
    assert_int_equal(simulate("ring", 65536, 64 * MIB, &c, &s), HK_UNSUPPORTED);
    assert_non_null(strstr(error, "too many messages"));
}

static void test_without_memory(void **state)
{
    hki_simulation s;
    const uint64_t live = hki_alloc_live();
    hk_status status = HK_NO_MEMORY;
    for (uint64_t n = 1; status; n++) {
        hki_alloc_fail_at(n);
        status = simulate("hierarchical_circulant", 64, MIB, &star, &s);
        hki_alloc_fail_at(0);
        assert_true(!status || status == HK_NO_MEMORY);
        assert_int_equal(hki_alloc_live(), live);
    }
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(test_no_algorithm_makes_ranks_queue),
        cmocka_unit_test(test_one_host_stands_for_all),
        cmocka_unit_test(test_time_is_that_of_the_formula),
        cmocka_unit_test(test_networks_slow_hosts_and_late_ranks),
        cmocka_unit_test(test_the_choice_is_among_the_fastest),
        cmocka_unit_test(test_schedules_stand_for_all_plans),
        cmocka_unit_test(test_what_cannot_be_simulated),
        cmocka_unit_test(test_without_memory),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
