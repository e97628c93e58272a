/* SPDX-License-Identifier: Apache-2.0
 * Ranks may run different builds, so the bits are pinned. test_torch_low_rank.py checks the values.
 */
#include "base/base.h"
#include "test.h"

#include "train/factors.h"
#include <stdlib.h>

static void every_build_gives_the_same_bits(void **state)
{
    static const size_t shapes[][2] = {{1, 1}, {3, 2}, {16, 77}, {32, 256}, {256, 513}};
    uint64_t hash = 0;
    for (size_t s = 0; s < HKI_COUNT(shapes); s++) {
        const size_t rank = shapes[s][0];
        const size_t length = shapes[s][1];
        const size_t bytes = rank * length * sizeof(float);
        float *factor = malloc(bytes);
        assert_non_null(factor);
        for (size_t i = 0; i < rank * length; i++)
            factor[i] = (float)(hki_hash_bytes(s, &i, sizeof i) % 20001) - 10000;
        hki_factor_orthonormalize(factor, rank, length);
        hash = hki_hash_bytes(hash, factor, bytes);
        hki_factor_round(factor, rank, length);
        hash = hki_hash_bytes(hash, factor, bytes);
        free(factor);
    }
    assert_int_equal(hash, UINT64_C(0x465d6553a732f8db));
}

int main(void)
{
    const struct CMUnitTest tests[] = {cmocka_unit_test(every_build_gives_the_same_bits)};
    return cmocka_run_group_tests(tests, NULL, NULL);
}
