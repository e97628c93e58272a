/* SPDX-License-Identifier: Apache-2.0
 *
 * Plans as tools see them, and `hocket plan` as a shell sees it: what it proves, what it finds in
 * plans broken by hand, exit codes. */
#include "files.h"
#include "plans/holds.h"
#include "plans/plans.h"
#include "test.h"

static char error[HK_TOOL_TEXT];
static char text[1 << 18], broken[1 << 18];

static hki_plans *ring_of_4(uint32_t rank)
{
    const hki_call c = {.op = HKI_ALL_REDUCE,
                        .ranks = 4,
                        .count = 1000,
                        .dtype = HK_F32,
                        .redop = HK_AVG};
    hki_plans *p = hki_plans_build(hki_algo_find(c.op, "ring"), c, rank, error);
    if (!p) fail_msg("%s", error);
    return p;
}

static void check_through_text(const hki_algo *a, hki_op op)
{
    hki_check_report built, read;
    const hki_call c = {.op = op, .ranks = 5, .count = 400, .dtype = HK_F32, .redop = HK_SUM};
    assert_non_null(a->summary);
    hki_plans *p = hki_plans_build(a, c, HKI_EVERY_RANK, error);
    if (!p) fail_msg("%s", error);
    size_t len = 0;
    for (uint32_t r = 0; r < 5; r++)
        len += hki_plan_print(p->at[4 - r], 64, 2, text + len, sizeof text - len);
    assert_true(len < sizeof text);
    hki_plans *q = hki_plans_read(text, len, error);
    if (!q) fail_msg("%s", error);
    if (hki_plans_check(p, &built)) fail_msg("%s by %s: %s", hki_op_name(op), a->name, built.text);
    if (hki_plans_check(q, &read)) fail_msg("%s by %s: %s", hki_op_name(op), a->name, read.text);
    assert_true(built.rounds == read.rounds && built.messages == read.messages &&
                built.busiest == read.busiest && built.total == read.total &&
                built.remote_rounds == read.remote_rounds && built.remote == read.remote);
    for (hki_property k = HKI_CHECK_FORM; k <= HKI_CHECK_BARRIER; k++)
        assert_int_equal(hki_property_applies(k, &p->plans->call),
                         hki_property_applies(k, &q->plans->call));
    hki_plans_free(p);
    hki_plans_free(q);
}

/* Every algorithm: text of all ranks reads back as plans that are proven and cost the same. */
static void test_every_algorithm_through_text(void **state)
{
    HKI_EACH_COLLECTIVE (op)
        HKI_EACH_ALGO (a, op)
            check_through_text(a, op);
}

static void test_refusals(void **state)
{
    const hki_call c = {.op = HKI_BROADCAST, .ranks = 4, .root = 4, .dtype = HK_F32};
    assert_null(hki_plans_build(hki_algo_find(c.op, "direct"), c, HKI_EVERY_RANK, error));
    assert_string_equal(error, "broadcast by direct: no such root");
    static const char one[] = "plan barrier x, rank 0 of 2\n",
                      twice[] = "plan barrier x, rank 0 of 2\nplan barrier x, rank 0 of 2\n",
                      other[] =
                          "plan barrier x, rank 0 of 2\nplan broadcast x, rank 1 of 2, 4 f32\n";
    assert_null(hki_plans_read(one, strlen(one), error));
    assert_string_equal(error, "no plan of rank 1");
    assert_null(hki_plans_read(twice, strlen(twice), error));
    assert_string_equal(error, "two plans of rank 0");
    assert_null(hki_plans_read(other, strlen(other), error));
    assert_string_equal(error, "the plans of ranks 0 and 1 are of different calls");
}

static void test_who_holds_what(void **state)
{
    uint64_t sets[16];
    hki_plans *p = ring_of_4(HKI_EVERY_RANK);
    const uint32_t steps = hki_plans_steps(p), blocks = p->plans->blocks[HKI_OUT].n;
    assert_int_equal(blocks, 4);
    assert_int_equal(hki_plan_holds(p->at, 4, 0, sets), HK_OK);
    for (int i = 0; i < 16; i++)
        assert_int_equal(sets[i], 0);
    /* One reduction of rank 0's block 3 at rank 1. */
    assert_int_equal(hki_plan_holds(p->at, 4, 2, sets), HK_OK);
    assert_int_equal(sets[1 * 4 + 3], 3);
    assert_int_equal(sets[1 * 4 + 2], 0);
    assert_int_equal(hki_plan_holds(p->at, 4, steps, sets), HK_OK);
    for (int i = 0; i < 16; i++)
        assert_int_equal(sets[i], 15);
    hki_plans_free(p);
}

/* ---- The command */

/* Exit code of `hocket ARGS`, its output in text. */
static int command(const char *args)
{
    char line[1024];
    snprintf(line, sizeof line, "\"%s/bin/hocket\" %s 2>&1", BINARY_DIR, args);
    return run_shell(line, text, sizeof text);
}

static void expect(int code, const char *args, const char *part)
{
    const int got = command(args);
    if (got != code || !strstr(text, part))
        fail_msg("hocket %s: exit code %d, without \"%s\":\n%s", args, got, part, text);
}

static void test_command(void **state)
{
    hki_plans_free(ring_of_4(0));
    expect(0, "plan all_reduce ring --ranks 4 --rank 1",
           "  1  out[3] = reduce(from 0, in[3]), send -> 2\n");
    expect(0, "plan all_reduce ring --ranks 5 --count 7 --in-place --check",
           "proven: all_reduce by ring, 5 ranks");
    expect(0, "plan all_reduce ring --ranks 4 --bytes 4000 --cost",
           "bytes, busiest rank                6000           6000\n");
    expect(0, "plan all_reduce hierarchical_ring --hosts 4+4 --cost",
           "bytes, busiest host                   -           8000\n");
    expect(0, "plan all_reduce hierarchical_direct --hosts 1+1+1+1 --rates 1,1,1,0.1 --check",
           "proven: all_reduce by hierarchical_direct, 4 ranks");
    expect(2, "plan all_reduce ring --hosts 1+1+1+1 --rates 1,1", "one for each host");
    expect(0, "plan all_reduce ring --ranks 4 --show 2",
           "rank 1    -         -         -         {0,1}\n");
    expect(0, "plan all_reduce --compare --ranks 8,64 --bytes 64K",
           "all_reduce, 64 ranks, 16384 f32 a vector\n");
    expect(0, "show all_reduce ring --ranks 4 --lang zh", "<html lang=\"zh\">");
    expect(2, "show all_reduce rong", "all_reduce by rong: no such algorithm for this operation");
    expect(2, "show barrier", "nothing to show");
    expect(2, "plan all_redux ring", "choose one of all_reduce, all_gather,");
    expect(2, "plan all_reduce rong", "ring");
    expect(2, "plan all_reduce", "algorithm is missing: choose one of");
    expect(2, "plan all_reduce ring --rank 4 --ranks 4", "no rank 4 of 4");
    expect(2, "plan all_reduce ring --ranks 4,8", "for --compare");
    expect(2, "sim all_reduce none", "algorithm none: choose one of");
    expect(2, "plan all_reduce --compare --ranks 8,16 --ranks-per-host 2 --sites 2+2",
           "--sites 2+2");
    expect(2, "plan all_reduce ring --frobnicate", "frobnicate");
    expect(2, "plan /nowhere/plans.txt --check", "/nowhere/plans.txt");
    expect(2, "plan all_reduce ring --ranks 65 --show 1", "64 ranks");
}

/* Writes the ring's plans with the first `from` after the header of a rank replaced, and has them
 * checked. */
static void break_ring(uint32_t rank, const char *from, const char *to, const char *finding)
{
    char path[] = "/tmp/hocket-plans-XXXXXX", args[64], header[64];
    assert_int_equal(command("plan all_reduce ring --ranks 4"), 0);
    snprintf(header, sizeof header, "rank %u of 4", rank);
    char *at = strstr(text, header);
    if (at) at = strstr(at, from);
    assert_non_null(at);
    snprintf(broken, sizeof broken, "%.*s%s%s", (int)(at - text), text, to, at + strlen(from));
    assert_int_equal(close(mkstemp(path)), 0);
    write_file(path, broken, strlen(broken));
    snprintf(args, sizeof args, "plan --check %s", path);
    expect(1, args, finding);
    remove(path);
}

static void test_plans_broken_by_hand(void **state)
{
    hki_plans_free(ring_of_4(0));
    break_ring(1, "  0  send in[0] -> 2\n", "", "messages: rank 2 step 6");
    break_ring(2, "  6  out[3] = from 1\n", "", "messages: rank 1 step 5");
    break_ring(0, "in[3] -> 1", "in[3] -> 2", "messages: rank 1 step 6");
    break_ring(0, "send in[3]", "send in[2]", "result: rank 0 step 4");
    break_ring(1, "reduce(from 0, in[3])", "from 0", "result: rank");
    break_ring(1, "reduce(from 0, in[3])", "reduce(in[3], from 0, in[3])", "result: rank");
    break_ring(1, "out[3] = reduce", "in[3] = reduce", "buffers: rank 1 step 1");
    break_ring(3, "send in[2]", "send out[2]", "buffers: rank 3 step 0");
    break_ring(3, "send in[2] -> 0", "send in[2] -> 3", "form: rank 3 step 0");
    break_ring(3, "  6  out[0] = from 2\n", "  6  out[0] = from 2\n  7  out[0..1] = out[1..2]\n",
               "hazards: rank 3 step 7");
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(test_every_algorithm_through_text),
        cmocka_unit_test(test_refusals),
        cmocka_unit_test(test_who_holds_what),
        cmocka_unit_test(test_command),
        cmocka_unit_test(test_plans_broken_by_hand),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
