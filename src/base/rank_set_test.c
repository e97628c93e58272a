/* SPDX-License-Identifier: Apache-2.0
 * Seeded round trips of rank sets through their compressed form. */
#include "base/rank_set.h"

#include "test.h"

static void packing_keeps_the_count_and_the_lowest_members(void **state)
{
    static uint8_t packed[HKI_MAX_RANKS / 4];
    for (uint32_t seed = 0; seed < 300; seed++) {
        const uint32_t ranks = HKI_MAX_RANKS >> seed % 17, enough = 6 + 3 * ranks / 16;
        hki_rank_set set = {0}, back;
        for (uint32_t r = 0; r < ranks; r++)
            if (hki_mix(seed, r >> seed % 5) % (1u << seed % 12) == 0) hki_rank_set_add(&set, r);
        hki_rank_set_pack(&set, packed, enough);
        hki_rank_set_unpack(packed, enough, &back);
        assert_memory_equal(back.bits, set.bits, sizeof set.bits);
        hki_rank_set_pack(&set, packed, 12);
        hki_rank_set_unpack(packed, 12, &back);
        assert_int_equal(back.count, set.count);
        for (uint32_t r = 0; !r || hki_rank_set_next(&back, r) < ranks; r++) {
            assert_int_equal(hki_rank_set_next(&back, r), hki_rank_set_next(&set, r));
            r = hki_rank_set_next(&back, r);
        }
    }
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(packing_keeps_the_count_and_the_lowest_members),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
