/* SPDX-License-Identifier: Apache-2.0
 * Sequences of short and long waits, and how long they may yield. */
#include "engine/spin_credit.h"

#include "test.h"

/* Returns the time that the long wait of the last step may spin and yield. */
static uint32_t run_steps(hki_spin_credit *credit, int steps, int short_waits)
{
    uint32_t spun_us = 0;
    for (int step = 0; step < steps; step++) {
        for (int k = 0; k < short_waits; k++)
            hki_credit_count(credit, false, 0);
        const uint32_t yield_us = hki_credit_yield_us(credit, HKI_YIELD_US);
        spun_us = hki_credit_is_low(credit) ? 0 : HKI_SPIN_US + yield_us;
        hki_credit_count(credit, true, yield_us);
    }
    return spun_us;
}

static void an_idle_server_stops_spinning(void **state)
{
    for (int short_waits = 0; short_waits < 8; short_waits++)
        assert_int_equal(run_steps(&(hki_spin_credit){0}, 8, short_waits), 0);
}

static void rare_long_waits_change_nothing(void **state)
{
    assert_int_equal(run_steps(&(hki_spin_credit){0}, 3, 0), HKI_SPIN_US + HKI_YIELD_US);
    assert_int_equal(run_steps(&(hki_spin_credit){0}, 100, 80), HKI_SPIN_US + HKI_YIELD_US);
}

static void a_busy_loop_spins_again(void **state)
{
    hki_spin_credit credit = {0};
    assert_int_equal(run_steps(&credit, 1000, 0), 0);
    assert_int_equal(run_steps(&credit, 1, 8), HKI_SPIN_US);
    assert_int_equal(run_steps(&credit, 1, 80), HKI_SPIN_US + HKI_YIELD_US);
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(an_idle_server_stops_spinning),
        cmocka_unit_test(rare_long_waits_change_nothing),
        cmocka_unit_test(a_busy_loop_spins_again),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
