/* SPDX-License-Identifier: Apache-2.0
 *
 * The plans of every algorithm as text, against tests/golden/plans/OPERATION_ALGORITHM_RANKS.txt.
 * Those that depend on the layout have two hosts, with 2+2 ranks and with 3+1 (..._3+1.txt).
 * BLESS=1 writes the files anew: the diff is the review. An algorithm without a file fails the
 * test, a file without its algorithm is not looked at. */
#include "algo/plans_test.h"
#include "plans/text.h"
#include "files.h"
#include "test.h"

static char now[1 << 18];
static unsigned compared, differing;

/* first: ranks of the first of two hosts; 0: hosts do not matter. */
static void print_all(const hki_algo *a, hki_op op, uint32_t ranks, uint32_t first)
{
    hki_layout *l = first ? hki_layout_new(4, (uint32_t[]){0, first < 2, first < 3, 1}) : NULL;
    world_call w = {
        .call = {.op = op, .ranks = ranks, .layout = l, .dtype = HK_F32, .redop = HK_SUM},
        .shape = 2};
    const bool parts = hki_ops[op].in.is == HKI_VECTOR;
    size_t len = 0;
    w.call.count = hki_op_has_counts(op) || op == HKI_BARRIER ? 0 : parts ? 250 * ranks : 250;
    w.call.red = sum_of(ranks, HKI_SCALE_NONE, true);
    assert_int_equal(world_plans_build(&plans, a, &w), HK_OK);
    for (uint32_t r = 0; r < ranks; r++) {
        if (r) now[len++] = '\n';
        len += hki_plan_print(&plans.plan[r], 0, 0, now + len, sizeof now - len);
        assert_true(len + 2 < sizeof now);
    }
    hki_free(l);
}

static void compare(const hki_algo *a, hki_op op, uint32_t ranks, uint32_t first)
{
    char path[512];
    print_all(a, op, ranks, first);
    snprintf(path, sizeof path, "%s/tests/golden/plans/%s_%s_%s.txt", SOURCE_DIR, hki_op_name(op),
             a->name,
             first == 3   ? "3+1"
             : ranks == 4 ? "4"
                          : "5");
    compared++;
    differing += !matches_golden(path, now);
}

static bool also_at_5(const char *name)
{
    return !strcmp(name, "circulant") || !strcmp(name, "bruck") ||
           !strcmp(name, "halving_doubling");
}

static void test_golden_plans(void **state)
{
    for (const hki_algo *const *a = hki_algos; *a; a++)
        HKI_EACH_COLLECTIVE (op) {
            if (!((*a)->ops & HKI_OP_BIT(op))) continue;
            const bool by_host = (*a)->traits & HKI_BY_HOST;
            compare(*a, (hki_op)op, 4, by_host ? 2 : 0);
            if (by_host) compare(*a, (hki_op)op, 4, 3);
            if (also_at_5((*a)->name)) compare(*a, (hki_op)op, 5, 0);
        }
    print_message("%u plans compared, %u differ\n", compared, differing);
    assert_int_equal(differing, 0);
}

int main(void)
{
    const struct CMUnitTest tests[] = {cmocka_unit_test(test_golden_plans)};
    return cmocka_run_group_tests(tests, open_plans, close_plans);
}
