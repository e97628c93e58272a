/* SPDX-License-Identifier: Apache-2.0
 *
 * The default choice: there is one for every call, it can do the call, and it is what the rules are
 * meant to say where that is easily lost. */
#include "tune/choose.h"
#include "test.h"

static const hki_algo *chosen(hki_op op, hki_where where, const hki_layout *l, hk_dtype dtype,
                              size_t bytes, bool strict, bool commutes)
{
    const bool split = hki_ops[op].in.is != HKI_VECTOR;
    const uint32_t ranks = l->ranks;
    const hki_call c = {.op = op,
                        .ranks = ranks,
                        .layout = l,
                        .dtype = dtype,
                        .count = bytes / hk_dtype_size(dtype) / (split ? ranks : 1),
                        .red = {.op = HKI_SUM, .divisor = ranks, .commutes = commutes}};
    const hki_algo *a;
    char error[160];
    hki_choose(&c, where, NULL, 0, strict, &a, error);
    return a;
}

/* ranks / q hosts, the last of which has the rest too. */
static hki_layout *hosts_of(uint32_t ranks, uint32_t q)
{
    uint32_t host[33];
    for (uint32_t r = 0; r < ranks; r++)
        host[r] = (uint32_t)hki_min(r / q, ranks / q - 1);
    hki_layout *l = hki_layout_new(ranks, host);
    assert_non_null(l);
    return l;
}

static void check_choice(hki_op op, hki_where where, const hki_layout *l, size_t bytes, unsigned k)
{
    static const hk_dtype types[] = {HK_F32, HK_BF16, HK_F16, HK_I8};
    const hk_dtype type = types[k % 4];
    const hki_algo *a = chosen(op, where, l, type, bytes, k & 4, k & 8);
    if (!a)
        fail_msg("none for %s, %u ranks, %zu bytes of %s", hki_op_name(op), l->ranks, bytes,
                 hk_dtype_name(type));
    if (l->ranks < 3 ||
        (op != HKI_ALL_REDUCE && op != HKI_REDUCE_SCATTER && op != HKI_REDUCE_SCATTER_V))
        return;
    if ((type == HK_BF16 || type == HK_F16) &&
        !(a->traits & (HKI_REDUCES_ONCE | HKI_REDUCES_TWICE)))
        fail_msg("%s rounds too often: %u ranks, %zu bytes of %s", a->name, l->ranks, bytes,
                 hk_dtype_name(type));
}

static const char *chosen_on_link(uint32_t mb_per_s, uint32_t latency_ns, size_t bytes)
{
    hki_layout *l = hosts_of(6, 1);
    l->slowest_rate = mb_per_s;
    l->latency_ns = latency_ns;
    const hki_algo *a = chosen(HKI_ALL_REDUCE, HKI_REMOTE, l, HK_F32, bytes, false, true);
    hki_free(l);
    return a->name;
}

/* As a communicator chooses it. */
static const char *chosen_for(const char *hosts, uint32_t latency_ns, hki_op op, hk_dtype dtype,
                              size_t bytes)
{
    hki_layout *l;
    assert_int_equal(hki_layout_read(hosts, strlen(hosts), &l, &(const char *){0}), HK_OK);
    l->latency_ns = latency_ns;
    hki_call c = {.op = op, .ranks = l->ranks, .layout = l, .dtype = dtype};
    c.count = bytes / hk_dtype_size(dtype) / (hki_ops[op].in.is == HKI_VECTOR ? 1 : l->ranks);
    c.red = (hki_reduction){.op = HKI_SUM, .commutes = true};
    c.reference = hki_choose_reference(&c, HKI_REMOTE, NULL, 0, false);
    const hki_algo *a;
    assert_int_equal(hki_choose(&c, HKI_REMOTE, NULL, 0, false, &a, (char[160]){0}), HK_OK);
    hki_free(l);
    return a->name;
}

#define EIGHT "1+1+1+1+1+1+1+1"

static void test_small_calls_go_directly_between_sites(void **state)
{
    static const hki_op ops[] = {HKI_ALL_REDUCE, HKI_ALL_GATHER, HKI_REDUCE_SCATTER,
                                 HKI_BROADCAST,  HKI_REDUCE,     HKI_BARRIER};
    for (size_t i = 0; i < HKI_COUNT(ops); i++) {
        const char *hosts = "8+8+8+8+8+8 sites 0 1 2 0 1 2";
        assert_string_equal(chosen_for(hosts, 0, ops[i], HK_F32, 1024), "site_direct");
        assert_string_equal(chosen_for(hosts, 10000000, ops[i], HK_F32, 1024), "site_direct");
        /* Racks add no delay, and a tree of two levels has more messages in a row. */
        assert_string_equal(chosen_for(EIGHT " sites 4 detected", 0, ops[i], HK_F32, 1024),
                            chosen_for(EIGHT, 0, ops[i], HK_F32, 1024));
    }
}

static void test_sums_cross_undeclared_uplinks_as_seldom_as_their_order_allows(void **state)
{
    static const hki_op ops[] = {HKI_ALL_REDUCE, HKI_REDUCE_SCATTER};
    const char *consecutive = EIGHT " sites 4 detected",
               *interleaved = EIGHT " sites 0 1 0 1 0 1 0 1 detected";
    for (size_t i = 0; i < HKI_COUNT(ops); i++) {
        assert_string_equal(chosen_for(EIGHT, 0, ops[i], HK_F32, 1 << 20), "ring");
        assert_string_equal(chosen_for(EIGHT "+" EIGHT, 0, ops[i], HK_F32, 1 << 20), "ring");
        assert_string_equal(chosen_for(consecutive, 1000000, ops[i], HK_F32, 1 << 20), "ring");
        assert_string_equal(chosen_for(interleaved, 0, ops[i], HK_F32, 8 << 20), "direct");
        assert_string_equal(chosen_for(interleaved, 0, ops[i], HK_I32, 8 << 20), "site_ring");
    }
    /* Its longer skips stay within these sites. */
    assert_string_equal(chosen_for(interleaved, 0, HKI_ALL_REDUCE, HK_F32, 512 << 10), "circulant");
}

static void test_limits_follow_rate_and_latency(void **state)
{
    assert_string_equal(chosen_on_link(50000, 0, 32 << 10), "circulant");
    assert_string_equal(chosen_on_link(50000, 2000, 32 << 10), "recursive_doubling");
    assert_string_equal(chosen_on_link(12500, 2000, 16 << 10), "circulant");
    assert_string_equal(chosen_on_link(12500, 4000, 16 << 10), "recursive_doubling");
    assert_string_equal(chosen_on_link(UINT32_MAX, UINT32_MAX, 16 << 20), "ring");
    assert_string_equal(chosen_on_link(125, 20000000, 128 << 10), "one_shot");
    assert_string_equal(chosen_on_link(125, 500000, 128 << 10), "direct");
    assert_string_equal(chosen_on_link(0, 20000000, 128 << 10), "direct");
}

/* Algorithms with equal results have equal texts. */
static const char *summation_order(const hki_algo *a, const hki_layout *l)
{
    const bool by_host = !strcmp(a->name, "leaders") || !strcmp(a->name, "hierarchical_direct");
    if (by_host && hki_layout_hierarchical(l)) return "by host";
    return by_host || (a->traits & HKI_REDUCES_ONCE) ? "by rank" : a->name;
}

static void test_measured_values_do_not_change_the_order_of_summation(void **state)
{
    static const hki_op ops[] = {HKI_ALL_REDUCE, HKI_REDUCE_SCATTER, HKI_REDUCE, HKI_SCAN};
    for (uint64_t i = 0; i < 5000; i++) {
        const uint64_t x = hki_mix(i, 1);
        const uint32_t ranks = 4 + x % 30;
        hki_layout *l = hosts_of(ranks, 1 + (x >> 8) % 2);
        const char *order[2];
        for (uint32_t run = 0; run < 2; run++) {
            const uint64_t y = hki_mix(x, run);
            l->latency_ns = (x >> 15 & 1 ? HKI_HIGH_LATENCY_NS : 8000000) << y % 5;
            l->slowest_rate = (1U << (y >> 8) % 12) - 1;
            const hki_algo *a = chosen(ops[(x >> 10) % 4], HKI_REMOTE, l,
                                       x >> 12 & 1 ? HK_F32 : HK_BF16,
                                       (size_t)256 << (x >> 16) % 18, !(x >> 13 & 3), true);
            order[run] = summation_order(a, l);
        }
        assert_string_equal(order[0], order[1]);
        hki_free(l);
    }
}

static void test_there_is_one(void **state)
{
    for (uint32_t ranks = 1; ranks <= 33; ranks++)
        for (uint32_t q = 1; q <= ranks; q++) {
            hki_layout *l = hosts_of(ranks, q);
            HKI_EACH_COLLECTIVE (op)
                for (unsigned where = HKI_LOCAL; where <= HKI_REMOTE_OVERSUBSCRIBED; where *= 2)
                    for (size_t bytes = 8; bytes <= 64 << 20; bytes *= 8)
                        for (unsigned k = 0; k < 16; k++)
                            check_choice((hki_op)op, (hki_where)where, l, bytes, k);
            hki_free(l);
        }
}

/* The sum may be too large for f16, though the average is not: no partial sum is kept in it. */
static void test_averages_of_halves(void **state)
{
    static const hki_op ops[] = {HKI_ALL_REDUCE, HKI_REDUCE, HKI_REDUCE_SCATTER};
    hki_layout *l = hosts_of(8, 4);
    for (size_t op = 0; op < HKI_COUNT(ops); op++)
        for (unsigned where = HKI_LOCAL; where <= HKI_REMOTE_OVERSUBSCRIBED; where *= 2)
            for (size_t count = 1; count <= 64 << 20; count *= 8)
                for (int hosts = 0; hosts < 2; hosts++)
                    for (int k = 0; k < 2; k++) {
                        const hki_call c = {.op = ops[op],
                                            .ranks = 8,
                                            .layout = hosts ? l : NULL,
                                            .dtype = HK_F16,
                                            .count = count,
                                            .red = {.scaling = k ? HKI_SCALE_AVG : HKI_SCALE_FACTOR,
                                                    .divisor = 8,
                                                    .commutes = true}};
                        char error[160];
                        const hki_algo *a;
                        hki_choose(&c, (hki_where)where, NULL, 0, false, &a, error);
                        assert_non_null(a);
                        assert_true(a->traits & HKI_REDUCES_ONCE);
                    }
    hki_free(l);
}

static const hki_algo *chosen_on(const char *hosts, hki_op op, hki_where where, hk_dtype dtype,
                                 size_t bytes, bool strict, bool commutes)
{
    const char *error;
    hki_layout *l;
    assert_int_equal(hki_layout_read(hosts, strlen(hosts), &l, &error), HK_OK);
    const hki_algo *a = chosen(op, where, l, dtype, bytes, strict, commutes);
    hki_free(l);
    assert_non_null(a);
    return a;
}

static void test_hosts(void **state)
{
    static const struct {
        hki_op op;
        const char *hosts;
        hk_dtype dtype;
        size_t bytes;
        const char *name;
    } want[] = {{HKI_ALL_REDUCE, "3+3", HK_F32, 16 << 20, "hierarchical_circulant"},
                {HKI_ALL_REDUCE, "3+2+1", HK_F32, 16 << 20, "hierarchical_circulant"},
                {HKI_ALL_REDUCE, "0 1 0 2 1 0", HK_F32, 16 << 20, "hierarchical_circulant"},
                {HKI_ALL_REDUCE, "2+2+2+2", HK_F32, 1 << 20, "hierarchical_ring"},
                {HKI_ALL_REDUCE, "1+1+1+1+1+1", HK_F32, 16 << 20, "ring"},
                {HKI_ALL_REDUCE, "3+3", HK_F32, 128 << 10, "hierarchical_circulant"},
                {HKI_ALL_REDUCE, "3+3", HK_F32, 64 << 10, "leaders"},
                {HKI_ALL_REDUCE, "3+2+1", HK_F32, 32 << 10, "leaders"},
                {HKI_ALL_REDUCE, "3+2+1", HK_F32, 64 << 10, "hierarchical_circulant"},
                {HKI_ALL_REDUCE, "3+1", HK_BF16, 16 << 20, "hierarchical_direct"},
                {HKI_ALL_REDUCE, "1+1+1+1+1+1", HK_BF16, 16 << 20, "hierarchical_direct"},
                {HKI_ALL_GATHER, "3+2+1", HK_F32, 1 << 20, "hierarchical_ring"},
                {HKI_ALL_GATHER, "1+1+1+1+1+1", HK_F32, 1 << 20, "ring"},
                {HKI_REDUCE_SCATTER, "2+2+2", HK_F32, 4 << 20, "hierarchical_ring"},
                {HKI_REDUCE_SCATTER, "1+1+1+1+1+1", HK_BF16, 4 << 20, "direct"},
                {HKI_REDUCE_SCATTER, "2+2+2", HK_BF16, 4 << 20, "hierarchical_direct"},
                {HKI_BROADCAST, "1+1+1+1+1+1", HK_F32, 1 << 20, "chain"},
                {HKI_BROADCAST, "0 1 0 1", HK_F32, 1 << 20, "hierarchical_chain"},
                {HKI_REDUCE, "1+1+1+1", HK_BF16, 1 << 20, "hierarchical_chain"},
                {HKI_REDUCE, "3+1", HK_F32, 1 << 20, "hierarchical_chain"}};
    for (size_t i = 0; i < HKI_COUNT(want); i++)
        for (int k = 0; k < 2; k++) {
            const hki_where where = k ? HKI_REMOTE : HKI_REMOTE_OVERSUBSCRIBED;
            const hki_algo *a = chosen_on(want[i].hosts, want[i].op, where, want[i].dtype,
                                          want[i].bytes, false, true);
            assert_string_equal(a->name, want[i].name);
        }
}

/* A ring has a round for each host, which costs more than it saves if parts are short. */
static void test_many_hosts(void **state)
{
    static uint32_t host[600];
    for (uint32_t r = 0; r < 600; r++)
        host[r] = r / 2;
    hki_layout *pairs = hki_layout_new(600, host), *alone;
    for (uint32_t r = 0; r < 300; r++)
        host[r] = r;
    alone = hki_layout_new(300, host);
    assert_true(pairs && alone);
    static const struct {
        size_t bytes;
        const char *pairs, *alone;
    } want[] = {{16 << 20, "hierarchical_circulant", "circulant"},
                {64 << 20, "hierarchical_ring", "ring"}};
    for (size_t i = 0; i < HKI_COUNT(want); i++) {
        const hki_algo *a = chosen(HKI_ALL_REDUCE, HKI_REMOTE, pairs, HK_F32, want[i].bytes, false,
                                   true),
                       *b = chosen(HKI_ALL_REDUCE, HKI_REMOTE, alone, HK_F32, want[i].bytes, false,
                                   true);
        assert_string_equal(a->name, want[i].pairs);
        assert_string_equal(b->name, want[i].alone);
    }
    /* Along the chain a sum of ones in bf16 would end at 256. */
    const hki_algo *wide = chosen(HKI_REDUCE, HKI_REMOTE, alone, HK_F32, 64 << 20, false, true),
                   *narrow = chosen(HKI_REDUCE, HKI_REMOTE, alone, HK_BF16, 64 << 20, false, true);
    assert_string_equal(wide->name, "hierarchical_chain");
    assert_string_equal(narrow->name, "binomial");
    hki_free(pairs);
    hki_free(alone);
}

/* Each host of a chain waits for one message from each before it, whether or not it is known how
 * fast links are. */
static void test_messages_along_a_chain(void **state)
{
    static const uint32_t host[8] = {0, 1, 2, 3, 4, 5, 6, 7};
    hki_layout *l = hki_layout_new(8, host);
    assert_non_null(l);
    hki_call c = {.op = HKI_BROADCAST, .ranks = 8, .layout = l, .dtype = HK_F32, .count = 1 << 19};
    assert_int_equal(hki_message_bytes(&c, 0, 512 << 10), 64 << 10);
    assert_int_equal(hki_message_bytes(&c, 119, 512 << 10), 64 << 10);
    c.op = HKI_ALL_REDUCE;
    assert_int_equal(hki_message_bytes(&c, 0, 512 << 10), 512 << 10);
    hki_free(l);
}

static void test_hosts_that_do_not_matter(void **state)
{
    static const struct {
        const char *hosts;
        hki_where where;
        size_t bytes;
        bool strict, commutes;
        const char *name;
    } want[] = {{"3+3", HKI_REMOTE, 16 << 20, true, true, "direct"},
                {"3+3", HKI_LOCAL, 16 << 20, false, true, "direct"},
                {"3+3", HKI_REMOTE, 16 << 20, false, false, "hierarchical_direct"},
                {"0 1 0 1 0 1", HKI_REMOTE, 16 << 20, false, false, "direct"},
                {"1+1+1+1", HKI_REMOTE, 128 << 10, false, true, "halving_doubling"}};
    for (size_t i = 0; i < HKI_COUNT(want); i++)
        assert_string_equal(chosen_on(want[i].hosts, HKI_ALL_REDUCE, want[i].where, HK_F32,
                                      want[i].bytes, want[i].strict, want[i].commutes)
                                ->name,
                            want[i].name);
}

static void test_a_slow_host_changes_the_algorithm(void **state)
{
    hki_layout *l = hosts_of(4, 1);
    const hki_algo *equal = chosen(HKI_ALL_REDUCE, HKI_REMOTE, l, HK_I32, 4 << 20, false, true);
    hki_layout_set_rates(l, (const uint32_t[]){120, 120, 120, 12});
    l->slowest_rate = 12;
    const hki_algo *slow = chosen(HKI_ALL_REDUCE, HKI_REMOTE, l, HK_I32, 4 << 20, false, true);
    assert_string_not_equal(slow->name, equal->name);
    assert_string_equal(slow->name, "hierarchical_direct");
    hki_free(l);
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(test_there_is_one),
        cmocka_unit_test(test_measured_values_do_not_change_the_order_of_summation),
        cmocka_unit_test(test_limits_follow_rate_and_latency),
        cmocka_unit_test(test_a_slow_host_changes_the_algorithm),
        cmocka_unit_test(test_averages_of_halves),
        cmocka_unit_test(test_hosts),
        cmocka_unit_test(test_small_calls_go_directly_between_sites),
        cmocka_unit_test(test_sums_cross_undeclared_uplinks_as_seldom_as_their_order_allows),
        cmocka_unit_test(test_many_hosts),
        cmocka_unit_test(test_messages_along_a_chain),
        cmocka_unit_test(test_hosts_that_do_not_matter)};
    return cmocka_run_group_tests(tests, NULL, NULL);
}
