/* SPDX-License-Identifier: Apache-2.0
 * Buffers have exact sizes, so that a sanitizer sees any access beyond them. */
#include "kern/lossless.h"

#include "kern/compressible_test.h"
#include "kern/kern.h"

#include <setjmp.h>
#include <stdarg.h>
#include <stdlib.h>

#include <cmocka.h>

enum { BYTES = 1 << 16 };
static uint8_t original[BYTES], compressed[BYTES + HKI_LOSSLESS_SLACK];

/* Returns the length, after a comparison with `expected` unless that is NULL. */
static size_t decompress(size_t n, size_t capacity, const uint8_t *expected)
{
    uint8_t *from = malloc(n + 1), *to = malloc(capacity + 1);
    memcpy(from + 1, compressed, n);
    const size_t bytes = hki_lossless_decompress(to + 1, capacity, from + 1, n);
    if (expected) assert_int_equal(memcmp(to + 1, expected, bytes), 0);
    free(from);
    free(to);
    return bytes;
}

static size_t round_trip(size_t bytes, int kind, uint64_t seed)
{
    uint8_t *from = calloc(bytes + 1, 1), *to = malloc(bytes + HKI_LOSSLESS_SLACK);
    fill_compressible(original, bytes, kind, seed);
    memcpy(from + 1, original, bytes);
    const size_t n = hki_lossless_compress(to, from + 1, bytes);
    memcpy(compressed, to, n);
    free(from);
    free(to);
    if (n) assert_true(n < bytes && decompress(n, bytes, original) == bytes);
    return n;
}

/* A change of the format, unlike one of the encoder's choices, needs a new HKI_WIRE_VERSION. */
static void every_instruction_set_writes_the_same_bytes(void **state)
{
    for (const hki_isa *const *isa = hki_isas; *isa; isa++) {
        if (!hki_kern_init((*isa)->name)) continue;
        uint64_t hash = 0;
        for (uint64_t seed = 0; seed < 300; seed++) {
            const size_t bytes = hki_mix(seed, 2) % (seed % 7 ? BYTES : 600);
            const int kind = (int)hki_min(seed % 20, MIXED);
            hash = hki_hash_bytes(hash, compressed, round_trip(bytes, kind, seed));
        }
        assert_int_equal(hash, 0x14a4654ca2f5155c);
    }
    hki_kern_init(NULL);
}

static void typical_data_shrinks(void **state)
{
    static const double ratios[MIXED] = {
        [DENSE] = 1.18, [BF16] = 1.45,    [AUTOCAST] = 2.9, [THIRDS] = 2.1,
        [RELU] = 2.2,   [SPECIALS] = 1.1, [INTEGERS] = 1.9, [ZEROS] = 4000};
    assert_int_equal(round_trip(BYTES, NOISE, 1), 0);
    for (int kind = DENSE; kind < MIXED; kind++)
        assert_in_range(round_trip(BYTES, kind, 1), 1, (size_t)(BYTES / ratios[kind]));
}

static void lengths_must_be_exact(void **state)
{
    const size_t bytes = 3001, n = round_trip(bytes, RELU, 1);
    assert_int_equal(decompress(n, bytes - 1, NULL), 0);
    for (size_t length = 0; length < n + 9; length++)
        assert_int_equal(decompress(length, bytes, NULL), length == n ? bytes : 0);
}

static void damaged_input_stays_within_the_buffers(void **state)
{
    size_t rejected = 0;
    for (int kind = DENSE; kind < DATA_KINDS; kind++)
        for (size_t n = round_trip(1500, kind, 2), i = 0; i < n; i++) {
            compressed[i] ^= (uint8_t)(1 << i % 8);
            const size_t bytes = decompress(n, 1500, NULL);
            assert_in_range(bytes, 0, 1500);
            rejected += !bytes;
            compressed[i] ^= (uint8_t)(1 << i % 8);
        }
    assert_true(rejected > 200);
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(every_instruction_set_writes_the_same_bytes),
        cmocka_unit_test(typical_data_shrinks),
        cmocka_unit_test(lengths_must_be_exact),
        cmocka_unit_test(damaged_input_stays_within_the_buffers),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
