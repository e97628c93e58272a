/* SPDX-License-Identifier: Apache-2.0
 *
 * Texts that name algorithms: what is wished of each operation, and what is refused. */
#include "tune/choose.h"
#include "test.h"

static const char *chosen(const char *text, hki_op op)
{
    hki_forced f;
    char error[160];
    const hki_call c = {.op = op,
                        .ranks = 6,
                        .dtype = HK_F32,
                        .count = 100,
                        .red = {.op = HKI_SUM,
                                .divisor = 6,
                                .commutes = op != HKI_REDUCE_SCATTER}};
    if (!hki_forced_parse(text, &f, error)) fail_msg("%s: %s", text, error);
    const hki_algo *a;
    hki_choose(&c, HKI_LOCAL, NULL, f.by_op[op], false, &a, error);
    return a ? a->name : "";
}

static void test_chosen(void **state)
{
    static const struct {
        const char *text;
        hki_op op;
        const char *name;
    } want[] = {{NULL, HKI_ALL_REDUCE, "one_shot"},
                {"ring", HKI_ALL_REDUCE, "ring"},
                {"ring", HKI_ALL_GATHER, "ring"},
                {"ring", HKI_BROADCAST, "binomial"}, /* there is none */
                {"all_gather:ring", HKI_ALL_REDUCE, "one_shot"},
                {"all_reduce:ring,broadcast:chain", HKI_ALL_REDUCE, "ring"},
                {"all_reduce:ring,broadcast:chain", HKI_BROADCAST, "chain"},
                /* A ring does not keep the order of ranks. */
                {"reduce_scatter:ring,direct", HKI_REDUCE_SCATTER, "direct"},
                {"all_reduce:circulant,ring;all_gather:bruck", HKI_ALL_REDUCE, "circulant"},
                {"all_reduce:circulant,ring;all_gather:bruck", HKI_ALL_GATHER, "bruck"},
                {"ring,all_reduce:direct", HKI_ALL_REDUCE, "direct"},
                {"ring,all_reduce:direct", HKI_ALL_GATHER, "ring"},
                {"all_reduce:direct;ring", HKI_ALL_REDUCE, "direct"},
                {"direct;reduce_scatter:ring", HKI_REDUCE_SCATTER, "direct"},
                {"^ring;all_reduce:ring", HKI_ALL_REDUCE, "ring"},
                {"broadcast:chain,ring", HKI_ALL_REDUCE, "ring"},
                {"broadcast:chain,ring", HKI_BROADCAST, "chain"},
                {"AllReduce:ring", HKI_ALL_REDUCE, "ring"},
                {"Ring", HKI_ALL_REDUCE, "ring"},
                {"ring, direct", HKI_REDUCE_SCATTER, "direct"},
                {" ALL_REDUCE : ^ One_Shot ;\r\n", HKI_ALL_REDUCE, "recursive_doubling"},
                {"^one_shot", HKI_ALL_REDUCE, "recursive_doubling"},
                {"all_reduce:^one_shot,recursive_doubling", HKI_ALL_REDUCE, "direct"},
                {"all_reduce:^one_shot;all_gather:ring", HKI_ALL_GATHER, "ring"}};
    for (size_t i = 0; i < HKI_COUNT(want); i++)
        assert_string_equal(chosen(want[i].text, want[i].op), want[i].name);
}

static void test_refused(void **state)
{
    static const struct {
        const char *text, *why;
    } want[] = {{"rink", "unknown algorithm 'rink'"},
                {"ring,rink", "unknown algorithm 'rink'"},
                {"all_reduce:binomial", "unknown algorithm 'binomial' for all_reduce"},
                {"all_sum:ring", "unknown operation 'all_sum'"},
                {"^rink", "unknown algorithm 'rink'"},
                {"ring;^direct", "all with ^ or none"},
                {"ring,ring,ring,ring,ring,ring,ring,ring", "up to 7"}};
    for (size_t i = 0; i < HKI_COUNT(want); i++) {
        hki_forced f;
        char error[160] = "";
        assert_false(hki_forced_parse(want[i].text, &f, error));
        if (!strstr(error, want[i].why)) fail_msg("%s: %s", want[i].text, error);
    }
}

/* Nothing is left: the error names one that can do it. */
static void test_none(void **state)
{
    hki_forced f;
    const hki_algo *a;
    char error[160];
    const hki_call c = {.op = HKI_REDUCE_SCATTER,
                        .ranks = 6,
                        .dtype = HK_F32,
                        .count = 100,
                        .red = {.op = HKI_SUM, .divisor = 6}};
    assert_true(hki_forced_parse("ring", &f, error));
    assert_int_equal(hki_choose(&c, HKI_LOCAL, NULL, f.by_op[c.op], false, &a, error),
                     HK_UNSUPPORTED);
    assert_null(a);
    assert_non_null(strstr(error, "; use direct"));
}

int main(void)
{
    const struct CMUnitTest tests[] = {cmocka_unit_test(test_chosen),
                                       cmocka_unit_test(test_refused), cmocka_unit_test(test_none)};
    return cmocka_run_group_tests(tests, NULL, NULL);
}
