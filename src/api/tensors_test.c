/* SPDX-License-Identifier: Apache-2.0
 * Compares the PyTorch backends' rules with brute force, and pins their thresholds. */
#include "base/base.h"
#include "test.h"

#include <hocket/unstable/flags.h>
#include <hocket/unstable/layouts.h>

enum { AXES = 3, MEMORY = 1024, MAX_EXTENTS = 40, RANKS = 4, KIB = 1024 };

typedef struct drawn_array {
    uintptr_t begin, end;
    hk_tool_axis axes[AXES];
    bool has_byte[MEMORY];
} drawn_array;

static void draw_array(hki_prng *chance, drawn_array *a)
{
    const size_t item_bytes = (size_t)1 << hki_prng_below(chance, 3);
    *a = (drawn_array){.begin = 1 + hki_prng_below(chance, 64)};
    size_t items = 1;
    for (hk_tool_axis *x = a->axes; x < a->axes + AXES; x++) {
        *x = (hk_tool_axis){item_bytes * hki_prng_below(chance, 20), hki_prng_below(chance, 4)};
        items *= x->last + 1;
    }
    for (size_t i = 0; i < items; i++) {
        size_t at = a->begin, rest = i;
        for (const hk_tool_axis *x = a->axes; x < a->axes + AXES; rest /= x->last + 1, x++)
            at += rest % (x->last + 1) * x->stride_bytes;
        memset(a->has_byte + at, true, item_bytes);
        a->end = at + item_bytes;
    }
}

static void test_arrays_share_a_byte_only_if_both_have_it(void **state)
{
    hki_prng chance = {.state = 74};
    for (int round = 0; round < 20000; round++) {
        drawn_array a, b;
        draw_array(&chance, &a);
        draw_array(&chance, &b);
        bool in_both = false, within_b = false;
        for (size_t at = b.begin; at < b.end; at++) {
            in_both |= a.has_byte[at] && b.has_byte[at];
            within_b |= a.has_byte[at];
        }
        assert_int_equal(
            hk_tool_share_byte(a.begin, a.end, a.axes, AXES, b.begin, b.end, b.axes, AXES),
            in_both);
        assert_int_equal(hk_tool_share_byte(a.begin, a.end, a.axes, AXES, b.begin, b.end, NULL, 0),
                         within_b);
    }
}

static void test_axes_of_one_item_do_not_count(void **state)
{
    hk_tool_axis column[100];
    for (size_t i = 0; i < HKI_COUNT(column); i++)
        column[i] = (hk_tool_axis){8, i + 1 == HKI_COUNT(column)};
    assert_false(hk_tool_share_byte(64, 76, column, HKI_COUNT(column), 68, 72, NULL, 0));
}

static void draw_extents(hki_prng *chance, hk_tool_extent *extents, size_t count)
{
    const size_t room = (size_t)4 << hki_prng_below(chance, 12);
    for (size_t i = 0; i < count; i++) {
        const uintptr_t begin = 1 + hki_prng_below(chance, room);
        extents[i] = (hk_tool_extent){begin, begin + 1 + hki_prng_below(chance, 8), i};
    }
}

static bool overlap(hk_tool_extent a, hk_tool_extent b)
{
    return a.begin < b.end && b.begin < a.end;
}

static void test_only_inputs_may_overlap(void **state)
{
    hki_prng chance = {.state = 75};
    for (int round = 0; round < 5000; round++) {
        hk_tool_extent extents[MAX_EXTENTS];
        const size_t count = hki_prng_below(&chance, MAX_EXTENTS);
        const size_t outputs = hki_prng_below(&chance, count + 1);
        draw_extents(&chance, extents, count);
        bool expected = true;
        for (size_t i = 0; i < outputs; i++)
            for (size_t k = i + 1; k < count; k++)
                expected &= !overlap(extents[i], extents[k]);
        assert_int_equal(hk_tool_are_separate(extents, count, outputs), expected);
    }
}

/* Returns a bit for each extent that a chain of overlaps links to one of another input. */
static uint64_t linked_to_others(const hk_tool_extent *extents, size_t count, size_t inputs)
{
    uint64_t linked = 0;
    for (size_t pass = 0; pass < count; pass++)
        for (size_t i = 0; i < count; i++)
            for (size_t k = 0; k < count; k++)
                if (overlap(extents[i], extents[k]) &&
                    (i % inputs != k % inputs || linked >> k & 1))
                    linked |= 1ULL << i;
    return linked;
}

static void test_aliases_are_linked_to_another_input(void **state)
{
    hki_prng chance = {.state = 76};
    for (int round = 0; round < 2000; round++) {
        hk_tool_extent extents[MAX_EXTENTS];
        const size_t inputs = 1 + hki_prng_below(&chance, 8);
        const size_t outputs = inputs * (1 + hki_prng_below(&chance, 3));
        const size_t count = outputs + inputs * hki_prng_below(&chance, 2);
        draw_extents(&chance, extents, count);
        uint64_t expected = linked_to_others(extents, count, inputs) & ((1ULL << outputs) - 1);
        for (size_t n = hk_tool_find_aliases(extents, count, outputs, inputs); n--;)
            expected ^= 1ULL << extents[n].index;
        assert_int_equal(expected, 0);
    }
    assert_int_equal(hk_tool_find_aliases(NULL, 0, 0, 0), 0);
}

static void test_lists_are_scattered_from_4_kib_per_block(void **state)
{
    assert_true(hk_tool_should_scatter(3, (size_t)12 * KIB));
    assert_false(hk_tool_should_scatter(3, (size_t)12 * KIB - 1));
}

static void test_small_tensors_of_a_type_share_a_call(void **state)
{
    const hk_tool_routes local = {.shared_ranks = RANKS};
    hk_tool_packing tensors[] = {{0, 7, 9}, {1 << 20, 7, 9}, {4, 7, 9}, {4, 8, 9},
                                 {0, 7, 9}, {1 << 20, 7, 9}, {8, 7, 9}, {4, 8, 9}};
    const size_t calls[] = {0, 1, 2, 3, 4, 5, 2, 3};
    const int tag = hk_tool_plan_packing(tensors, HKI_COUNT(tensors), 1, &local, RANKS, 1);
    assert_in_range(tag, 1, (1 << HK_TOOL_ORIGIN_SHIFT) - 1);
    for (size_t i = 0; i < HKI_COUNT(tensors); i++)
        assert_int_equal(tensors[i].call, calls[i]);
    assert_int_equal(hk_tool_plan_packing(tensors, 6, 1, &local, RANKS, 1), 0);
    tensors[2].bytes = 8; /* the same total */
    tensors[6].bytes = 4;
    assert_int_not_equal(hk_tool_plan_packing(tensors, HKI_COUNT(tensors), 1, &local, RANKS, 1),
                         tag);
}

static void expect_limit(size_t bytes, size_t copies, hk_tool_routes routes, bool sums)
{
    hk_tool_packing tensors[] = {{1, 0, 0}, {bytes, 0, 0}, {bytes + 1, 0, 0}};
    hk_tool_plan_packing(tensors, HKI_COUNT(tensors), copies, &routes, RANKS, sums);
    assert_int_equal(tensors[1].call, 0);
    assert_int_equal(tensors[2].call, 1);
}

static void test_more_is_packed_between_hosts(void **state)
{
    const hk_tool_routes local = {.shared_ranks = RANKS, .sums_span_hosts = 1};
    const hk_tool_routes remote = {.shared_ranks = RANKS - 1};
    expect_limit(16 << 10, 1, local, false);
    expect_limit((16 << 10) / 3, 3, local, false);
    expect_limit(4 << 20, 1, local, true);
    expect_limit(4 << 20, 1, remote, false);
    expect_limit(16 << 10, 1, remote, true);
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(test_arrays_share_a_byte_only_if_both_have_it),
        cmocka_unit_test(test_axes_of_one_item_do_not_count),
        cmocka_unit_test(test_only_inputs_may_overlap),
        cmocka_unit_test(test_aliases_are_linked_to_another_input),
        cmocka_unit_test(test_lists_are_scattered_from_4_kib_per_block),
        cmocka_unit_test(test_small_tensors_of_a_type_share_a_call),
        cmocka_unit_test(test_more_is_packed_between_hosts)};
    return cmocka_run_group_tests(tests, NULL, NULL);
}
