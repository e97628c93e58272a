/* SPDX-License-Identifier: Apache-2.0
 * What scan and exscan promise beyond conformance_test: rank order, strict determinism, rank 0 of
 * exscan, rejected reductions, and stable operation numbers. */
#include "members.h"
#include "values.h"

enum { COUNT = 40000 }; /* several chunks */

/* Concatenates strings of hexadecimal digits 1 to f, which is associative but not commutative. */
static void concatenate(void *acc, const void *src, size_t count, hk_dtype dtype, void *arg)
{
    for (size_t i = 0; i < count; i++) {
        const uint64_t right = ((const uint64_t *)src)[i];
        const int bits = (64 - __builtin_clzll(right) + 3) / 4 * 4;
        ((uint64_t *)acc)[i] = ((uint64_t *)acc)[i] << bits | right;
    }
}

static uint64_t digit(int rank, size_t i) { return 1 + ((size_t)rank + i) % 15; }

static void check_order(member *s, hk_redop op, const char *algorithm, bool exclusive)
{
    static _Thread_local uint64_t x[COUNT];
    hk_options options = HK_OPTIONS_INIT;
    options.algorithm = algorithm;
    for (size_t i = 0; i < COUNT; i++)
        x[i] = digit(s->rank, i);
    OK(s, (exclusive ? hk_exscan : hk_scan)(x, x, COUNT, HK_U64, op, s->comm, &options, NULL));
    for (size_t i = 0; i < COUNT; i++) {
        uint64_t expected = digit(0, i); /* which rank 0 of an exscan keeps */
        for (int r = 1; r < s->rank + !exclusive; r++)
            expected = expected << 4 | digit(r, i);
        CHECK(s, x[i] == expected);
    }
}

static void noncommutative(member *s)
{
    hk_redop op;
    OK(s, hk_op_create(concatenate, NULL, 0, &op));
    for (const hki_algo *const *a = hki_algos; *a; a++)
        for (int exclusive = 0; exclusive < 2; exclusive++)
            if ((*a)->ops & HKI_OP_BIT(exclusive ? HKI_EXSCAN : HKI_SCAN))
                check_order(s, op, (*a)->name, exclusive);
    OK(s, hk_op_free(op));
}

CASE(every_algorithm_keeps_rank_order, noncommutative, 1, 2, 3, 7)

/* 256 + 1 is 256 in bf16, so a second rounding loses the ones. */
static void rounds_once(member *s)
{
    static _Thread_local uint16_t x[COUNT];
    for (size_t count = 1; count <= COUNT; count += COUNT - 1) {
        for (size_t i = 0; i < count; i++)
            x[i] = bf16_bits(s->rank ? 1 : 256);
        OK(s, hk_scan(x, x, count, HK_BF16, HK_SUM, s->comm, NULL, NULL));
        CHECK(s, x[count - 1] == bf16_bits(256 + (float)s->rank));
    }
}

static void strict_determinism_rounds_once(void **state)
{
    hk_config config = member_config();
    config.determinism = "strict";
    with_config(5, rounds_once, config);
}

static void without_output(member *s)
{
    const int32_t one = 1;
    int32_t before = -1;
    OK(s, hk_exscan(&one, s->rank ? &before : NULL, 1, HK_I32, HK_SUM, s->comm, NULL, NULL));
    CHECK(s, before == (s->rank ? s->rank : -1));
    if (s->rank == 0) return;
    CHECK(s, hk_exscan(&one, NULL, 1, HK_I32, HK_SUM, s->comm, NULL, NULL) == HK_INVALID);
}

CASE(only_rank_0_needs_no_output, without_output, 1, 3)

static void scaled(member *s)
{
    float x = 1;
    hk_redop half;
    OK(s, hk_op_premul_sum(0.5, &half));
    CHECK(s, hk_scan(&x, &x, 1, HK_F32, HK_AVG, s->comm, NULL, NULL) == HK_UNSUPPORTED);
    CHECK(s, hk_exscan(&x, &x, 1, HK_F32, half, s->comm, NULL, NULL) == HK_UNSUPPORTED);
    CHECK(s, strstr(hk_last_error(s->comm), "exscan: op is avg or premul_sum: use sum"));
    OK(s, hk_op_free(half));
    OK(s, hk_scan(&x, &x, 1, HK_F32, HK_SUM, s->comm, NULL, NULL));
    CHECK(s, x == (float)s->rank + 1);
}

CASE(scaled_reductions_are_rejected, scaled, 1, 2)

/* Traces and the launcher of release 0.2 use the numbers up to that of group. */
static void operation_numbers_are_stable(void **state)
{
    static const char *const last[] = {"scatter_v", "barrier", "send",  "recv",
                                       "group",     "scan",    "exscan"};
    for (size_t i = 0; i < HKI_COUNT(last); i++)
        assert_string_equal(hki_op_name(12 + i), last[i]);
    assert_int_equal(hki_collectives[HKI_DATA_COLLECTIVES], HKI_BARRIER);
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(every_algorithm_keeps_rank_order),
        cmocka_unit_test(strict_determinism_rounds_once),
        cmocka_unit_test(only_rank_0_needs_no_output),
        cmocka_unit_test(scaled_reductions_are_rejected),
        cmocka_unit_test(operation_numbers_are_stable),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
