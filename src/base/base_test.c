/* SPDX-License-Identifier: Apache-2.0 */
#include "base/status.h"
#include "base/wire.h"
#include "test.h"

static void small_arithmetic(void **state)
{
    for (uint32_t n = 1; n < 70000; n += n < 300 ? 1 : 997) {
        const uint32_t up = hki_log2_ceil(n), down = hki_log2_floor(n);
        assert_true(UINT64_C(1) << up >= n && (up == 0 || UINT64_C(1) << (up - 1) < n));
        assert_true(1u << down <= n && UINT64_C(2) << down > n);
    }
    assert_int_equal(hki_round_up(0, 64), 0);
    assert_int_equal(hki_round_up(1, 64), 64);
    assert_int_equal(hki_round_up(128, 64), 128);
}

static void fields_come_back_from_bytes(void **state)
{
    static const uint8_t bytes[] = {0xef, 0xcd, 0xab, 0x89, 0x67, 0x45, 0x23, 0x01};
    uint8_t out[8];
    hki_put64(out, 0x0123456789abcdefu);
    assert_memory_equal(out, bytes, 8); /* little-endian on every machine */
    assert_true(hki_get64(bytes) == 0x0123456789abcdefu);
    assert_int_equal(hki_get32(bytes + 1), 0x6789abcd);
    assert_int_equal(hki_get16(bytes + 6), 0x0123);
}

/* Another process's text ends, and holds nothing that a terminal would obey. */
static void text_is_safe_to_print(void **state)
{
    uint8_t in[8];
    char text[8];
    memset(in, 'x', sizeof in);
    hki_get_text(in, text, sizeof text);
    assert_string_equal(text, "xxxxxxx");
    hki_put_text(in, "a\033[2J\xff", sizeof in);
    hki_get_text(in, text, sizeof text);
    assert_string_equal(text, "a\\x1b[2");
    hki_put_text(in, "é\xff", sizeof in);
    hki_get_text(in, text, sizeof text);
    assert_string_equal(text, "é\\xff");
    hki_put_text(in, "longer than that", sizeof in);
    hki_get_text(in, text, sizeof text);
    assert_string_equal(text, "longer ");
}

static void hashes_tell_bytes_and_order_apart(void **state)
{
    uint8_t bytes[40];
    for (size_t i = 0; i < sizeof bytes; i++)
        bytes[i] = (uint8_t)(i * 37);
    const uint64_t whole = hki_hash_bytes(1, bytes, sizeof bytes);
    for (size_t n = 0; n < sizeof bytes; n++) {
        assert_true(hki_hash_bytes(1, bytes, n) != whole);
        bytes[n] ^= 1;
        assert_true(hki_hash_bytes(1, bytes, sizeof bytes) != whole);
        bytes[n] ^= 1;
    }
    assert_true(hki_hash_bytes(2, bytes, sizeof bytes) != whole);
    assert_true(hki_mix(1, 2) != hki_mix(2, 1));
}

static void chance_repeats_with_its_seed(void **state)
{
    hki_prng a = {.state = 7}, b = {.state = 7};
    uint32_t seen = 0;
    for (int i = 0; i < 200; i++) {
        const uint64_t n = hki_prng_below(&a, 10);
        assert_true(n < 10 && n == hki_prng_below(&b, 10));
        seen |= 1u << n;
    }
    assert_int_equal(seen, 0x3ff);
}

static void memory_is_aligned_zeroed_and_can_run_out(void **state)
{
    uint8_t *p = hki_alloc(100);
    assert_int_equal((uintptr_t)p % HKI_LINE, 0);
    for (int i = 0; i < 100; i++)
        assert_int_equal(p[i], 0);
    p[99] = 5;
    hki_alloc_fail_at(1);
    assert_null(hki_grow(p, 100, 1000));
    assert_int_equal(p[99], 5); /* still there */
    p = hki_grow(p, 100, 1000);
    assert_int_equal(p[99], 5);
    hki_free(p);
    hki_free(NULL);
}

static void types_and_reductions_have_no_number_in_common(void **state)
{
    for (unsigned t = 0; t < HK_DTYPES; t++) {
        assert_true(hk_dtype_size((hk_dtype)t) > 0);
        assert_int_equal(hki_redop_number((hk_redop)(uintptr_t)t), HK_REDOPS);
    }
    for (unsigned r = 0; r < HK_REDOPS; r++) {
        assert_int_equal(hki_redop_number(HK_REDOP(r)), r);
        assert_int_equal(hk_dtype_size((hk_dtype)(uintptr_t)HK_REDOP(r)), 0);
    }
}

static void every_status_says_what_to_do(void **state)
{
    size_t n;
    const hki_status_info *s = hki_status_table(&n);
    for (size_t i = 0; i < n; i++) {
        assert_string_equal(hk_status_name(s[i].status), s[i].name);
        assert_true(*s[i].meaning != 0);
        if (s[i].status) assert_true(*s[i].cause && *s[i].remedy);
    }
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(small_arithmetic),
        cmocka_unit_test(fields_come_back_from_bytes),
        cmocka_unit_test(text_is_safe_to_print),
        cmocka_unit_test(hashes_tell_bytes_and_order_apart),
        cmocka_unit_test(chance_repeats_with_its_seed),
        cmocka_unit_test(memory_is_aligned_zeroed_and_can_run_out),
        cmocka_unit_test(types_and_reductions_have_no_number_in_common),
        cmocka_unit_test(every_status_says_what_to_do),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
