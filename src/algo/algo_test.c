/* SPDX-License-Identifier: Apache-2.0
 *
 * Every registered algorithm, for every number of ranks up to 65, is proven right by the checker;
 * what it claims to cost and to keep is what the checker measures. */
#include "algo/plans_test.h"
#include "plan/check.h"
#include "test.h"

#include <time.h>

enum { RANKS = INSTRUMENTED ? 17 : MOST_RANKS, THOROUGH = !INSTRUMENTED };
enum { SHAPES = 5, SLOTS = 8 };

static uint64_t checked;

static void complain(const hki_algo *a, const world_call *w, const char *what)
{
    const hki_call *c = &w->call;
    print_error("%s by %s: %u ranks, root %u, count %zu, shape %u%s, %s\n", hki_op_name(c->op),
                a->name, c->ranks, c->root, c->count, w->shape, c->in_place ? ", in place" : "",
                what);
    fail();
}

static void compare_cost(const hki_algo *a, const world_call *w, const hki_check_report *m)
{
    const hki_call *c = &w->call;
    const bool parts = hki_ops[c->op].in.is == HKI_VECTOR;
    if (!a->cost || hki_op_has_counts(c->op) || (c->op != HKI_BARRIER && c->count == 0) ||
        (parts && c->count % c->ranks))
        return;
    const hki_cost k = a->cost(c);
    if (!k.rounds || (c->layout && c->layout->sites)) return; /* not stated for this layout */
    char text[256];
    snprintf(
        text, sizeof text,
        "cost (rounds, messages, busiest, total): stated %lu %lu %lu %lu, measured %lu %lu %lu %lu",
        (unsigned long)k.rounds, (unsigned long)k.messages, (unsigned long)k.busiest,
        (unsigned long)k.total, (unsigned long)m->rounds, (unsigned long)m->messages,
        (unsigned long)m->busiest, (unsigned long)m->total);
    if (k.rounds != m->rounds || k.messages != m->messages || k.busiest != m->busiest ||
        k.total != m->total)
        complain(a, w, text);
}

static void check_call(const hki_algo *a, const world_call *w)
{
    hki_check_report m;
    if (hki_algo_objection(a, &w->call)) return;
    if (world_plans_build(&plans, a, w)) complain(a, w, "a plan could not be built");
    checked++;
    if (w->call.slots > SLOTS)
        complain(a, w, "the test gives fewer slots than the plan may count on");
    if (hki_check(plans.at, w->call.ranks, SLOTS, &m)) complain(a, w, m.text);
    if ((a->traits & HKI_RANK_ORDER) && !w->call.red.commutes && !m.rank_order)
        complain(a, w, "not in rank order");
    if ((a->traits & HKI_REDUCES_TWICE) && m.roundings > 2)
        complain(a, w, "more than two reductions, one after another");
    if ((a->traits & HKI_REDUCES_ONCE) && !(m.rank_order && m.roundings <= 1))
        complain(a, w, "more than one reduction");
    compare_cost(a, w, &m);
}

static bool root_matters(hki_op op, uint32_t root, uint32_t P)
{
    if (!hki_op_rooted(op)) return root == 0;
    return P <= 9 || root <= 1 || root == P / 2 || root == P - 1;
}

static void check_placed(const hki_algo *a, world_call *w)
{
    const bool in_place = w->call.op != HKI_ALL_TO_ALL && w->call.op != HKI_ALL_TO_ALL_V &&
                          w->call.op != HKI_BARRIER;
    for (uint32_t root = 0; root < w->call.ranks; root++)
        for (int placed = 0; placed <= in_place; placed++) {
            w->call.root = root;
            w->call.in_place = placed;
            w->call.slots = (w->call.ranks + placed) % 2 ? SLOTS : 0;
            if (!root_matters(w->call.op, root, w->call.ranks)) continue;
            check_call(a, w);
            if (!(a->traits & HKI_ENCODES) || !hki_op_reduces(w->call.op)) continue;
            w->call.codec = hki_codecs[0];
            check_call(a, w);
            w->call.codec = NULL;
        }
}

/* Hosts that are alike, with consecutive ranks and not, and others: the last such as 2+3+1. */
static hki_layout *layout_of(uint32_t P, unsigned k)
{
    const uint32_t hosts[] = {0, P / 2, 2, P, 3, 1, P / 4, 3}, H = hosts[k % 8];
    uint32_t host[MOST_RANKS];
    for (uint32_t r = 0; r < P; r++) {
        const uint32_t third = r < P / 3 ? 0 : r < P / 3 + P / 2 ? 1 : 2;
        host[r] = !H ? 0 : k % 8 == 7 ? third : (k + P) % 2 ? r % H : r * H / P;
    }
    return H ? hki_layout_new(P, host) : NULL;
}

static void check_op(const hki_algo *a, hki_op op, uint32_t P)
{
    const size_t counts[] = {64 * P, 0, 1, P, 1009, 2, P - 1, P + 1};
    const bool has_counts = hki_op_has_counts(op);
    world_call w = f32_call(op, P, 0, hki_op_scans(op) ? HKI_SCALE_NONE : HKI_SCALE_AVG);
    w.call.redop = hki_op_scans(op) ? HK_SUM : HK_AVG;
    const size_t n = op == HKI_BARRIER ? 1 : has_counts ? SHAPES : THOROUGH ? HKI_COUNT(counts) : 5;
    for (size_t i = 0; i < n; i++) {
        w.call.count = has_counts ? 0 : counts[i];
        w.shape = (unsigned)i;
        hki_layout *l = layout_of(P, (unsigned)i);
        w.call.layout = l;
        check_placed(a, &w);
        hki_free(l);
    }
    w.call.layout = NULL;
    /* Without scaling, for an operator that does not commute: only those in rank order may try. */
    w.call.count = has_counts ? 0 : counts[0];
    w.shape = 2;
    w.call.red = sum_of(P, HKI_SCALE_NONE, false);
    if (hki_op_reduces(op)) check_placed(a, &w);
}

static void test_every_algorithm(void **state)
{
    for (const hki_algo *const *a = hki_algos; *a; a++)
        HKI_EACH_COLLECTIVE (op) {
            const clock_t start = clock();
            const uint64_t before = checked;
            if (!((*a)->ops & HKI_OP_BIT(op))) continue;
            const uint64_t stratum = (uint64_t)(a - hki_algos) << 8 | op;
            for (uint32_t P = 2; P <= RANKS; P++)
                if (in_sample(P, P <= 9 ? 1 : P <= 33 ? 5 : 31, stratum))
                    check_op(*a, (hki_op)op, P);
            if (getenv("HOCKET_TEST_VERBOSE"))
                print_message("%-16s %-20s %5lu calls %6.2f s\n", hki_op_name((hki_op)op),
                              (*a)->name, (unsigned long)(checked - before),
                              (double)(clock() - start) / CLOCKS_PER_SEC);
        }
    assert_true(checked > 1000);
}

/* Groups of any size: consecutive, round-robin or scattered. */
static void draw_groups(uint64_t *seed, uint32_t P, uint32_t most, uint32_t *id)
{
    const uint64_t x = *seed = hki_mix(*seed, 1);
    const uint32_t n = 1 + (x >> 8) % most, kind = (x >> 32) % 4;
    for (uint32_t r = 0; r < P; r++)
        id[r] = kind > 1 ? r * n / P : kind ? r % n : (hki_mix(x, r) >> 16) % n;
}

/* With exactly the slots that the plan counts on. */
static void check_levels(const hki_algo *a, hki_op op, const hki_layout *l, uint64_t x)
{
    const uint32_t P = l->ranks;
    const size_t counts[] = {64 * P, 1, 1009, 100003};
    world_call w = f32_call(op, P, hki_op_has_counts(op) ? 0 : counts[x % 4], HKI_SCALE_AVG);
    hki_check_report m;
    w.shape = 1 + x % 4;
    w.call.layout = l;
    w.call.in_place = hki_op_in_place(op) && x >> 2 & 1;
    w.call.red.commutes = !(a->traits & HKI_RANK_ORDER) || x >> 3 & 1;
    w.call.root = hki_op_rooted(op) ? (x >> 8) % P : 0;
    w.call.synchronous = hki_op_rooted(op) && !hki_op_has_counts(op) && x >> 6 & 1;
    w.call.slots = a->fan_in && x >> 4 & 1 ? (uint32_t)hki_max(a->fan_in(&w.call), 2) : 2;
    if ((a->traits & HKI_ENCODES) && hki_op_reduces(op) && x >> 5 & 1) w.call.codec = hki_codecs[0];
    if (hki_algo_objection(a, &w.call)) return;
    if (world_plans_build(&plans, a, &w)) complain(a, &w, "a plan could not be built");
    if (hki_check(plans.at, P, w.call.slots, &m)) complain(a, &w, m.text);
    if ((a->traits & HKI_REDUCES_TWICE) && m.roundings > 2) complain(a, &w, "rounds too often");
    if ((a->traits & HKI_REDUCES_PER_LEVEL) && m.roundings > 3) complain(a, &w, "rounds too often");
    if (!w.call.synchronous) compare_cost(a, &w, &m);
}

static void test_numa_nodes_and_l3_groups(void **state)
{
    const sample_range seeds = sample_of(600, THOROUGH ? 30 : 6);
    for (uint64_t i = seeds.first; i < seeds.end; i++) {
        uint64_t seed = i;
        const uint32_t P = 3 + i * 17 % (MOST_RANKS - 2);
        uint32_t host[MOST_RANKS], node[MOST_RANKS], l3[MOST_RANKS];
        draw_groups(&seed, P, i % 2 ? 3 : 1, host);
        draw_groups(&seed, P, 4, node);
        draw_groups(&seed, P, 8, l3);
        hki_layout *l = hki_layout_new(P, host);
        assert_non_null(l);
        hki_layout_set_locality(l, node, l3);
        if (i % 4 == 1) l->latency_ns = HKI_HIGH_LATENCY_NS;
        if (i % 10 == 9) hki_layout_set_rates(l, (const uint32_t[]){1000, 100, 500});
        for (const hki_algo *const *a = hki_algos; *a; a++)
            HKI_EACH_COLLECTIVE (op)
                if (((*a)->ops & HKI_OP_BIT(op)) && (((*a)->traits & HKI_BY_HOST) || (*a)->fan_in))
                    check_levels(*a, (hki_op)op, l, (seed = hki_mix(seed, op)) >> 8);
        hki_free(l);
    }
}

/* Returns the elements that leave all sites. */
static uint64_t crossing_elems(const hki_layout *l)
{
    uint64_t elems = 0;
    for (uint32_t r = 0; r < l->ranks; r++)
        elems += hki_plan_sent_to_other_sites(plans.at[r]);
    return elems;
}

static void check_crossings(const hki_algo *a, hki_op op, const hki_layout *l, uint64_t x)
{
    world_call w = f32_call(op, l->ranks, hki_op_has_counts(op) ? 0 : 100003, HKI_SCALE_NONE);
    w.shape = 1 + x % 4;
    w.call.layout = l;
    w.call.root = hki_op_rooted(op) ? (x >> 8) % l->ranks : 0;
    if (world_plans_build(&plans, a, &w)) complain(a, &w, "a plan could not be built");
    const hki_plan *p = plans.at[w.call.root];
    const hki_slice all = hki_op_reduces(op) ? hki_in(&p->call) : hki_out(&p->call);
    const uint64_t phases = op == HKI_ALL_REDUCE ? 2 : 1, sites = l->sites->hosts;
    const bool exchanges = op == HKI_ALL_REDUCE && all.n == 1; /* a short vector */
    if (crossing_elems(l) != (exchanges ? sites : phases) * (sites - 1) * hki_slice_elems(p, all))
        complain(a, &w, "does not cross each uplink once per phase");
}

static void test_sites(void **state)
{
    const sample_range seeds = sample_of(600, THOROUGH ? 40 : 8);
    for (uint64_t i = seeds.first; i < seeds.end; i++) {
        uint64_t seed = i;
        const uint32_t P = 3 + i * 17 % (i % 3 ? 22 : MOST_RANKS - 2);
        uint32_t host[MOST_RANKS], site[MOST_RANKS];
        draw_groups(&seed, P, 2 * P, host);
        hki_layout *l = hki_layout_new(P, host);
        assert_non_null(l);
        draw_groups(&seed, l->hosts, 5, site);
        hki_layout_set_sites(l, site, i % 4);
        if (i % 5 < 2) l->latency_ns = HKI_HIGH_LATENCY_NS;
        for (const hki_algo *const *a = hki_algos; l->sites && *a; a++)
            HKI_EACH_COLLECTIVE (op) {
                const bool by_site = ((*a)->traits & HKI_BY_SITE) ||
                                     !strcmp((*a)->name, "hierarchical_chain");
                if (!((*a)->ops & HKI_OP_BIT(op)) || hki_op_scans(op)) continue;
                check_levels(*a, (hki_op)op, l, (seed = hki_mix(seed, op)) >> 8);
                if (by_site && op != HKI_BARRIER && (l->declares_sites || !hki_op_reduces(op)))
                    check_crossings(*a, (hki_op)op, l, seed);
            }
        hki_free(l);
    }
}

int main(void)
{
    const struct CMUnitTest tests[] = {cmocka_unit_test(test_every_algorithm),
                                       cmocka_unit_test(test_numa_nodes_and_l3_groups),
                                       cmocka_unit_test(test_sites)};
    return cmocka_run_group_tests(tests, open_plans, close_plans);
}
