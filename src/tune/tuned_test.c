/* SPDX-License-Identifier: Apache-2.0
 *
 * Choices that were measured: what is read and what is refused, and which calls they are for. */
#include "tune/tuned.h"

#include "tune/choose.h"
#include "test.h"

#define HEAD "hocket tune 1, 2 CPUs: A CPU @ 2 GHz\n"

static const hki_tuned_machine machine = {2, "A CPU  @ 2 GHz "};

static const char *read_text(const char *text, hki_tuned *t)
{
    return hki_tuned_read(t, text, &machine);
}

/* Returns the number of the first invalid line, or 0. */
static unsigned invalid_line(const char *text)
{
    for (hki_tuned_reader r = {.next = text, .machine = machine}; hki_tuned_next(&r);)
        if (r.problem) return r.number;
    return 0;
}

static void expect_round_trip(const hki_tuned *t)
{
    hki_tuned again;
    char *text = hki_tuned_merge_choices("",
                                         &(hki_tuned_update){machine, NULL, t->choice, 0, t->n});
    assert_null(read_text(text, &again));
    assert_memory_equal(t, &again, sizeof again);
    hki_free(text);
}

static void what_is_written_is_read(void **state)
{
    static const char edited[] = "\xef\xbb\xbf hocket tune 1, 2 CPUs: A CPU @ 2 GHz \r\n \r\n"
                                 "AllReduce\t4 Shared 0 - 4 KiB One-Shot # mine\r"
                                 "Host1: 100 Mbit/s # slow\r\n"
                                 "  reduce 2 own 8193-18446744073709551615 direct";
    hki_tuned t, again;
    assert_null(read_text("host0 117\n" HEAD "\n# a remark\nall_reduce 4 shared 0-4096 one_shot\n"
                          "host1 12\nreduce 2 own 8193-18446744073709551615 direct\n",
                          &t));
    assert_int_equal(t.n, 2);
    assert_true(t.choice[0].oversubscribed && !t.choice[1].oversubscribed);
    assert_int_equal(t.choice[1].to, UINT64_MAX);
    expect_round_trip(&t);
    assert_null(read_text(edited, &again));
    assert_memory_equal(&t, &again, sizeof t);
    assert_int_equal(invalid_line(edited), 0);
    assert_int_equal(hki_tuned_rate(edited, "host1"), 12);
}

/* As long as they can be, and as many. */
static void the_longest_text_fits(void **state)
{
    static hki_tuned t = {.n = HKI_TUNED_CHOICES};
    static char text[HKI_TUNED_CHOICES * 32] = HEAD;
    for (uint32_t i = 0; i < t.n; i++)
        t.choice[i] = (hk_tool_tuned){
            "reduce_scatter_v", "hierarchical_direct", UINT32_MAX, 1, UINT64_MAX, UINT64_MAX};
    expect_round_trip(&t);
    for (uint32_t i = 0; i <= t.n; i++)
        strcat(text, "reduce 2 own 0-1 direct\n");
    assert_int_equal(invalid_line(text), HKI_TUNED_CHOICES + 2);
}

static void what_is_wrong_is_refused(void **state)
{
    static const char *const wrong[] = {
        "\r\nall_reduce 4 shared 0-4096 one_shot\n",
        "\nhocket tune 1, 2 CPUs\n",
        "\nhocket tune 0, 2 CPUs: x\n",
        "\nroot:x:0:0:root:/root:/bin/bash\n",
        "\nhost0 12,5\n",
        "\nhost0 -12\n",
        "\nhost0\n",
        "# hocket links 2\nhost0 12\n",
        HEAD "all_reduce 4 shared 0-4096 one_sh",
        HEAD "all_reduce 4 shared 0-4096\n",
        HEAD "all_reduce 4 shared 4096 one_shot\n",
        HEAD "all_reduce 4 shared 4096-0 one_shot\n",
        HEAD "all_reduce 4 alone 0-4096 one_shot\n",
        HEAD "all_reduce 4 shared 0-4096 one_shot ring\n",
        HEAD "all_reduce four shared 0-4096 one_shot\n",
        HEAD "all_reduc 4 shared 0-4096 one_shot\n",
        HEAD "send 4 shared 0-4096 one_shot\n",
        HEAD "all_reduce 4 shared 0-4096 an_algorithm_with_a_name_that_is_too_long\n",
        HEAD "an_operation_with_a_name_that_is_too_long 4 shared 0-4096 ring\n",
    };
    hki_tuned t;
    for (size_t i = 0; i < HKI_COUNT(wrong); i++) {
        read_text(wrong[i], &t);
        if (t.n || invalid_line(wrong[i]) != 2) fail_msg("%s", wrong[i]);
    }
    char longer[512] = HEAD;
    memset(longer + strlen(HEAD), 'x', 400);
    assert_int_equal(invalid_line(longer), 2);
    longer[strlen(HEAD)] = '#';
    assert_int_equal(invalid_line(longer), 0);
    assert_string_equal(read_text("hocket tune 2; whatever that has\nand this\n", &t),
                        "is of another version of hocket");
}

#define UNTOUCHED                                                                                  \
    "hocket tune 2\nnew syntax\nhocket tune 1, 8 CPUs: B\nall_reduce 2 own 0-9 ring\n" HEAD        \
    "# note\ntypo\nhost0 12\nall_reduce 2 shared 0-9 ring\nall_reduce 2 own 1M-1G ring\n"          \
    "all_reduce 2 own 0-5 ring # mine\n"

static void merging_choices_deletes_nothing(void **state)
{
    const hk_tool_tuned choice = {"all_reduce", "direct", 2, 0, 0, 128};
    const hki_tuned_update update = {machine, &choice, &choice, 1, 1};
    char *once = hki_tuned_merge_choices(UNTOUCHED "all_reduce 2 own 0-9 ring", &update),
         *twice = hki_tuned_merge_choices(once, &update);
    assert_string_equal(once, UNTOUCHED "# replaced: all_reduce 2 own 0-9 ring\n"
                                        "all_reduce 2 own 0-128 direct\n");
    assert_string_equal(twice, once);
    hki_free(once);
    hki_free(twice);
}

static void merging_links_only_appends(void **state)
{
    const hki_host_rate links[] = {{"a", 900}, {"b", 800}, {"b", 700}, {"a 1\nc", 600}};
    char *text = hki_tuned_merge_links("A 1gbit\r\nother 12\r\nb fast", links, HKI_COUNT(links));
    assert_string_equal(text, "A 1gbit\r\nother 12\r\nb fast\r\n# hocket links 1\r\nb 800\r\n");
    hki_free(text);
}

/* ---- Choosing */

static const char *chosen(const char *choice, hki_call c, hki_where where, const char *wish,
                          bool strict)
{
    char text[256], error[160];
    hki_tuned t;
    hki_forced f;
    const hki_algo *a;
    snprintf(text, sizeof text, HEAD "%s\n", choice);
    assert_null(read_text(text, &t));
    assert_true(hki_forced_parse(wish, &f, error));
    assert_int_equal(hki_choose(&c, where, &t, f.by_op[c.op], strict, &a, error), HK_OK);
    return a->name;
}

static const hki_call call = {.op = HKI_ALL_REDUCE,
                              .ranks = 6,
                              .dtype = HK_F32,
                              .count = 100,
                              .red = {.op = HKI_SUM, .divisor = 6, .commutes = true}};

static void a_choice_is_for_some_calls(void **state)
{
    static const char ring[] = "all_reduce 6 own 400-800 ring";
    hki_call other = call;
    assert_string_equal(chosen(ring, call, HKI_LOCAL, NULL, false), "ring");
    assert_string_equal(chosen(ring, call, HKI_LOCAL_OVERSUBSCRIBED, NULL, false),
                        "reduce_broadcast");
    assert_string_equal(chosen(ring, call, HKI_REMOTE, NULL, false), "recursive_doubling");
    assert_string_equal(chosen("all_reduce 6 shared 400-800 ring", call, HKI_LOCAL, NULL, false),
                        "one_shot");
    other.count = 201;
    assert_string_equal(chosen(ring, other, HKI_LOCAL, NULL, false), "one_shot");
    other.count = 99;
    assert_string_equal(chosen(ring, other, HKI_LOCAL, NULL, false), "one_shot");
    other = call;
    other.ranks = 5;
    assert_string_equal(chosen(ring, other, HKI_LOCAL, NULL, false), "one_shot");
    other = call;
    other.op = HKI_REDUCE;
    assert_string_equal(chosen(ring, other, HKI_LOCAL, NULL, false), "binomial");
}

/* The rules of the built-in choices hold for it too. */
static void a_choice_that_does_not_suit_is_passed_over(void **state)
{
    static const char ring[] = "all_reduce 6 own 0-800 ring";
    hki_call other = call;
    assert_string_equal(chosen(ring, call, HKI_LOCAL, NULL, true), "one_shot"); /* strict */
    assert_string_equal(chosen(ring, call, HKI_LOCAL, "^ring", false), "one_shot");
    assert_string_equal(chosen(ring, call, HKI_LOCAL, "direct", false), "direct");
    other.dtype = HK_BF16; /* it rounds in each step */
    assert_string_equal(chosen(ring, other, HKI_LOCAL, NULL, false), "one_shot");
    other = call;
    other.red.commutes = false;
    assert_string_equal(chosen(ring, other, HKI_LOCAL, NULL, false), "one_shot");
    assert_string_equal(
        chosen("all_reduce 6 own 0-800 of_another_build", call, HKI_LOCAL, NULL, false),
        "one_shot");
    assert_string_equal(chosen("all_reduce 6 own 0-800 binomial", call, HKI_LOCAL, NULL, false),
                        "one_shot");
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(what_is_written_is_read),
        cmocka_unit_test(the_longest_text_fits),
        cmocka_unit_test(what_is_wrong_is_refused),
        cmocka_unit_test(merging_choices_deletes_nothing),
        cmocka_unit_test(merging_links_only_appends),
        cmocka_unit_test(a_choice_is_for_some_calls),
        cmocka_unit_test(a_choice_that_does_not_suit_is_passed_over),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
