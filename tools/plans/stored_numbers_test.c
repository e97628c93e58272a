/* SPDX-License-Identifier: Apache-2.0
 * Pins the numbers that files and binaries of released versions contain. Never change an expected
 * value here. tests/compat checks files that the releases wrote. */
#include "diag/trace_form.h"
#include "plans/plans.h"
#include "test.h"

/* Returns the name of the operation that a trace file stores as `number`. */
static const char *stored_operation(uint8_t number, const char *algorithm)
{
    uint8_t file[HKI_TRACE_HEAD + HKI_TRACE_EVENT] = {0};
    hk_tool_event event = {.kind = HK_EVENT_OPERATION};
    snprintf(event.name, sizeof event.name, "%s", algorithm);
    hki_trace_pack_event(&event, file + HKI_TRACE_HEAD);
    file[HKI_TRACE_HEAD + 1] = number;
    hki_trace_seal(file + HKI_TRACE_HEAD);
    assert_true(hki_trace_event(file, sizeof file, 0, &event));
    assert_true(event.op < HKI_OPS);
    return hki_op_name(event.op);
}

static void trace_numbers_are_frozen(void **state)
{
    static const char *const collectives[] = {
        "all_reduce",   "all_gather", "reduce_scatter", "broadcast",    "reduce",
        "gather",       "scatter",    "all_to_all",     "all_gather_v", "reduce_scatter_v",
        "all_to_all_v", "gather_v",   "scatter_v"};
    static const unsigned kinds[] = {HK_EVENT_OPERATION, HK_EVENT_SPAN, HK_EVENT_CALL,
                                     HK_EVENT_ISSUE,     HK_EVENT_WAIT, HK_EVENT_SENT};
    for (size_t i = 0; i < HKI_COUNT(collectives); i++)
        assert_string_equal(stored_operation((uint8_t)i, "direct"), collectives[i]);
    assert_string_equal(stored_operation(13, "dissemination"), "barrier");
    assert_string_equal(stored_operation(14, ""), "send");
    assert_string_equal(stored_operation(15, ""), "recv");
    for (size_t i = 0; i < HKI_COUNT(kinds); i++)
        assert_int_equal(kinds[i], i + 1);
}

static void trace_numbers_of_0_1(void **state)
{
    assert_string_equal(stored_operation(11, "dissemination"), "barrier");
    assert_string_equal(stored_operation(12, ""), "send");
    assert_string_equal(stored_operation(13, ""), "recv");
}

static void constants_are_frozen(void **state)
{
    static const char *const types[] = {"i8",  "u8",  "i16", "u16",  "i32", "u32",
                                        "i64", "u64", "f16", "bf16", "f32", "f64"};
    static const char *const reductions[] = {"sum", "prod", "min", "max",
                                             "avg", "band", "bor", "bxor"};
    static const hk_status recoverable[] = {HK_OK,        HK_INVALID,      HK_UNSUPPORTED,
                                            HK_NO_MEMORY, HK_WAIT_EXPIRED, HK_FORKED,
                                            HK_SYSTEM,    HK_BOOT};
    static const hk_status fatal[] = {HK_TIMEOUT,   HK_MISMATCH, HK_PEER_LOST,
                                      HK_PEER_LEFT, HK_ABORTED,  HK_CORRUPT};
    for (size_t i = 0; i < HKI_COUNT(types); i++)
        assert_string_equal(hk_dtype_name((hk_dtype)i), types[i]);
    for (uintptr_t i = 0; i < HKI_COUNT(reductions); i++)
        assert_string_equal(hk_redop_name((hk_redop)(256 + i)), reductions[i]);
    for (size_t i = 0; i < HKI_COUNT(recoverable); i++)
        assert_int_equal(-recoverable[i], i);
    for (size_t i = 0; i < HKI_COUNT(fatal); i++)
        assert_int_equal(-fatal[i], 20 + i);
}

/* Returns the parser's error for a plan of one rank, or "". */
static const char *plan_error(const char *rest)
{
    static char error[HK_TOOL_TEXT];
    char text[256];
    snprintf(text, sizeof text, "plan all_reduce mine, rank 0 of 1, 4 f32 avg%s", rest);
    hki_plans_free(hki_plans_read(text, strlen(text), error));
    return error;
}

static void plan_versions(void **state)
{
    assert_string_equal(plan_error(", inline slots 4\n"), "");
    assert_string_equal(
        plan_error(", per host 1 dealt\nwindows 2 of 2, depth 2\nout = fold(in), finish"), "");
    assert_string_equal(plan_error(", per host 0"),
                        "line 1: 1 ranks are not a multiple of 0 per host");
    assert_string_equal(plan_error("\n# hocket plan format 1\n"), "");
    assert_string_equal(
        plan_error("\nnew syntax\n# hocket plan format 2\n"),
        "line 3: plan format 2 is newer than format 1 of this release: upgrade hocket");
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(trace_numbers_are_frozen), cmocka_unit_test(trace_numbers_of_0_1),
        cmocka_unit_test(constants_are_frozen), cmocka_unit_test(plan_versions)};
    return cmocka_run_group_tests(tests, NULL, NULL);
}
