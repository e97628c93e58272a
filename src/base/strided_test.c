/* SPDX-License-Identifier: Apache-2.0
 * Packs and unpacks random permuted arrays, and compares them with a loop over the items. */
#include "base/strided.h"
#include "test.h"

enum { DIMS = 3, MAX_BYTES = 1 << 21, GAP = 0xee };

/* The lengths lie around those of squares and tiles. Each axis may have gaps. */
static hk_tool_strides draw(hki_prng *chance)
{
    static const size_t lengths[] = {1, 3, 4, 7, 8, 9, 31, 32, 33, 64, 131, 256};
    hk_tool_strides s = {.item_bytes = (size_t)1 << hki_prng_below(chance, 4), .dims = DIMS};
    const size_t first = hki_prng_below(chance, DIMS), step = 1 + hki_prng_below(chance, DIMS - 1);
    for (size_t k = 0, stride = 1; k < DIMS; k++) {
        const size_t axis = (first + k * step) % DIMS;
        s.sizes[axis] = lengths[hki_prng_below(chance, k + 1 < DIMS ? HKI_COUNT(lengths) : 2)];
        s.strides[axis] = stride;
        stride = stride * s.sizes[axis] + !hki_prng_below(chance, 4);
    }
    return s;
}

static void test_each_item_gets_to_its_place(void **state)
{
    static uint8_t data[MAX_BYTES], dense[MAX_BYTES], expected[MAX_BYTES], unpacked[MAX_BYTES];
    hki_prng chance = {.state = 73};
    for (size_t i = 0; i < MAX_BYTES; i++)
        data[i] = (uint8_t)hki_prng_next(&chance);
    for (int round = 0; round < 600; round++) {
        const hk_tool_strides s = draw(&chance);
        const size_t item = s.item_bytes, n = s.sizes[0] * s.sizes[1] * s.sizes[2];
        const size_t extent = hki_min(MAX_BYTES, 4 * n * item + 64);
        memset(dense, GAP, extent);
        memset(expected, GAP, extent);
        memset(unpacked, GAP, extent);
        hki_strided_pack(dense, data, &s);
        hki_strided_unpack(unpacked, dense, &s);
        for (size_t i = 0; i < n; i++) {
            size_t at = 0;
            for (size_t axis = DIMS, rest = i; axis--; rest /= s.sizes[axis])
                at += rest % s.sizes[axis] * s.strides[axis] * item;
            assert_memory_equal(dense + i * item, data + at, item);
            memcpy(expected + at, data + at, item);
        }
        assert_int_equal(dense[n * item], GAP);
        assert_true(!memcmp(unpacked, expected, extent));
    }
}

int main(void)
{
    const struct CMUnitTest tests[] = {cmocka_unit_test(test_each_item_gets_to_its_place)};
    return cmocka_run_group_tests(tests, NULL, NULL);
}
