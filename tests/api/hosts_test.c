/* SPDX-License-Identifier: Apache-2.0
 *
 * Layouts by chance: up to 64 ranks on any hosts, in any order. Every operation is proven by every
 * algorithm that knows hosts and by the one that is chosen, in place and not. The checker also
 * proves that all ranks get the same bits. HOCKET_TEST_SEED repeats a failure. */
#include "algo/plans_test.h"
#include "algo/sites.h"
#include "plan/check.h"
#include "tune/choose.h"
#include "test.h"

enum { LAYOUTS = INSTRUMENTED ? 100 : 2000 };
enum { MOST = 64, SLOTS = 8 };

static hki_prng chance;
static unsigned long checked;

/* Up to 64 ranks, but more often a few. Ranks of a host stand in rows, alone, or in turn. */
static hki_layout *layout_by_chance(void)
{
    const uint64_t most = 1 + hki_prng_below(&chance, MOST - 1);
    const uint32_t ranks = 2 + (uint32_t)hki_prng_below(&chance, most),
                   hosts = 1 + (uint32_t)hki_prng_below(&chance, ranks),
                   row = (uint32_t)hki_prng_below(&chance, 4);
    uint32_t host[MOST];
    for (uint32_t r = 0; r < ranks; r++) {
        const bool stays = r && hki_prng_below(&chance, 4) < row;
        host[r] = stays ? host[r - 1] : (uint32_t)hki_prng_below(&chance, hosts);
        if (!row) host[r] = r % hosts;
    }
    hki_layout *l = hki_layout_new(ranks, host);
    assert_non_null(l);
    return l;
}

/* The most that a host should send to others, in elements: what it must, and the rounding of parts.
 * Directly, a host with many ranks sends more if blocks belong to ranks. */
static uint64_t link_bound(const hki_algo *a, const hki_call *c)
{
    const uint64_t hosts = c->layout->hosts, n = c->count, rounding = 4 * 16 * c->ranks;
    if (!(a->traits & HKI_BY_HOST) || c->layout->rate || hki_op_has_counts(c->op) ||
        !strcmp(a->name, "leaders"))
        return UINT64_MAX;
    const bool is_short = c->op == HKI_ALL_REDUCE && hki_sites_parts(c) == 1; /* as with leaders */
    if ((a->traits & HKI_BY_SITE) && is_short) return UINT64_MAX;
    if ((a->traits & HKI_REDUCES_PER_LEVEL) && c->op != HKI_ALL_REDUCE) return UINT64_MAX;
    if (c->op == HKI_ALL_REDUCE) return 2 * (hosts - 1) * (n / hosts + rounding);
    if (c->op == HKI_BROADCAST || c->op == HKI_REDUCE) return n;
    return a->traits & HKI_REDUCES_TWICE ? UINT64_MAX : c->ranks * n;
}

static void prove(const hki_algo *a, const world_call *w)
{
    const hki_call *c = &w->call;
    hki_check_report m;
    char hosts[512];
    hk_status status = world_plans_build(&plans, a, w);
    if (!status) status = hki_check(plans.at, c->ranks, SLOTS, &m);
    checked++;
    const char *wrong = status                                               ? m.text
                        : (a->traits & HKI_REDUCES_TWICE) && m.roundings > 2 ? "rounds too often"
                        : !c->red.commutes && !m.rank_order                  ? "not in rank order"
                        : m.remote > link_bound(a, c) ? "a host sends too much"
                                                      : NULL;
    if (!wrong) return;
    hki_layout_print(c->layout, &(hki_writer){hosts, sizeof hosts, 0});
    fail_msg("%s by %s, hosts %s, root %u, count %zu, slots %u%s: %s", hki_op_name(c->op), a->name,
             hosts, c->root, c->count, c->slots, c->in_place ? ", in place" : "", wrong);
}

static void try_operation(const hki_layout *l, hki_op op)
{
    static const size_t counts[] = {1 << 20, 1009, 3, 0};
    const bool averages = !hki_op_scans(op);
    world_call w = {.call = {.op = op,
                             .ranks = l->ranks,
                             .layout = l,
                             .dtype = HK_F32,
                             .red = sum_of(l->ranks, averages ? HKI_SCALE_AVG : HKI_SCALE_NONE,
                                           !hki_op_reduces(op) || hki_prng_below(&chance, 4)),
                             .redop = averages ? HK_AVG : HK_SUM},
                    .shape = 1 + (unsigned)hki_prng_below(&chance, 4)};
    char error[160];
    w.call.root = hki_op_rooted(op) ? (uint32_t)hki_prng_below(&chance, l->ranks) : 0;
    for (int placed = 0; placed <= hki_op_in_place(op); placed++) {
        const size_t count = counts[hki_prng_below(&chance, 4)];
        w.call.count = hki_op_has_counts(op) || !hki_op_moves(op) ? 0 : count;
        w.call.in_place = placed;
        w.call.slots = hki_prng_below(&chance, 2) ? SLOTS : 0;
        const hki_algo *chosen;
        assert_int_equal(hki_choose(&w.call, HKI_REMOTE, NULL, 0, false, &chosen, error), HK_OK);
        prove(chosen, &w);
        for (const hki_algo *const *a = hki_algos; *a; a++)
            if (*a != chosen && ((*a)->traits & HKI_BY_HOST) && !hki_algo_objection(*a, &w.call))
                prove(*a, &w);
    }
}

static void test_layouts(void **state)
{
    const char *seed = getenv("HOCKET_TEST_SEED");
    const sample_range layouts = seed ? (sample_range){0, 1} : sample_of(LAYOUTS, LAYOUTS / 20);
    for (uint64_t i = layouts.first; i < layouts.end; i++) {
        chance.state = seed ? strtoull(seed, NULL, 10) : i;
        hki_layout *l = layout_by_chance();
        HKI_EACH_COLLECTIVE (op)
            try_operation(l, (hki_op)op);
        hki_free(l);
    }
    print_message("%lu calls on %d layouts\n", checked, (int)(layouts.end - layouts.first));
}

/* ---- Links that differ */

static void rates_by_chance(hki_layout *l)
{
    static const char *const rates[] = {"1", "1", "1", "0.1", "0.5", "2", "10"};
    const char *error;
    char text[4 * MOST + 1];
    size_t len = 0;
    for (uint32_t h = 0; h < l->hosts; h++)
        len += (size_t)snprintf(text + len, sizeof text - len, "%s ",
                                rates[hki_prng_below(&chance, 7)]);
    assert_int_equal(hki_layout_read_rates(text, len, l, &error), HK_OK);
}

/* Elements that each host sends to others and gets from them. */
static void count_traffic(const hki_layout *l, uint64_t *sent, uint64_t *got)
{
    memset(sent, 0, l->hosts * sizeof *sent);
    memset(got, 0, l->hosts * sizeof *got);
    for (uint32_t r = 0; r < l->ranks; r++) {
        const hki_plan *p = &plans.plan[r];
        for (uint32_t i = 0; i < p->nsteps; i++)
            for (uint32_t k = 0; k < p->steps[i].nto; k++) {
                const uint32_t to = l->host[p->peers[p->steps[i].to + k]];
                const uint64_t n = hki_slice_elems(p, p->steps[i].slice);
                if (to == l->host[r]) continue;
                sent[l->host[r]] += n;
                got[to] += n;
            }
    }
}

/* No link takes longer than the least possible time, 2 % aside, which is the size of shares. */
static void test_links_that_differ(void **state)
{
    const hki_algo *a = hki_algo_find(HKI_ALL_REDUCE, "hierarchical_direct");
    const double n = 1 << 24;
    assert_non_null(a);
    for (uint64_t i = 0; i < LAYOUTS / 10; i++) {
        uint64_t sent[MOST], got[MOST];
        double least = 1e9, all = 0;
        chance.state = i;
        hki_layout *l = layout_by_chance();
        rates_by_chance(l);
        world_call w = f32_call(HKI_ALL_REDUCE, l->ranks, (size_t)n, HKI_SCALE_NONE);
        w.call.layout = l;
        prove(a, &w);
        count_traffic(l, sent, got);
        for (uint32_t h = 0; h < l->hosts; h++) {
            least = l->rate[h] < least ? l->rate[h] : least;
            all += l->rate[h];
        }
        const double together = 2 * (l->hosts - 1) / all, one = l->hosts > 1 ? 1 / least : 0;
        const double bound = n * (one > together ? one : together);
        for (uint32_t h = 0; h < l->hosts; h++)
            if (!((double)hki_max(sent[h], got[h]) / l->rate[h] <= 1.02 * bound))
                fail_msg("seed %lu: the link of host %u takes %.3f times as long as necessary",
                         (unsigned long)i, h,
                         (double)hki_max(sent[h], got[h]) / l->rate[h] / bound);
        hki_free(l);
    }
}

int main(void)
{
    const struct CMUnitTest tests[] = {cmocka_unit_test(test_layouts),
                                       cmocka_unit_test(test_links_that_differ)};
    return cmocka_run_group_tests(tests, open_plans, close_plans);
}
