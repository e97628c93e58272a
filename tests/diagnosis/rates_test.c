/* SPDX-License-Identifier: Apache-2.0
 * The CPU use that `hocket top` shows, from constructed flight records. */
#include "why/activity.h"

#include "test.h"

#define SECOND_NS 1000000000ULL

/* The rank has used one CPU until its last call, which came 1 s after its last checkpoint. */
static int cpu_percent(uint64_t since_call_s, uint64_t cpu_since_call_s)
{
    static hk_flight record;
    hk_flight_header *h = &record.header;
    h->checkpoints[1].at_ns = h->checkpoint_cpu_ns[1] = 7 * SECOND_NS;
    h->checkpoints[0].at_ns = h->checkpoint_cpu_ns[0] = 9 * SECOND_NS;
    h->now.at_ns = 10 * SECOND_NS;
    record.now_ns = h->now.at_ns + since_call_s * SECOND_NS;
    h->cpu_ns = h->now.at_ns + cpu_since_call_s * SECOND_NS;
    return (int)(100 * flight_rank_rates(&(flight_rank){.record = &record}).cpus);
}

static void a_running_rank_shows_its_last_window(void **state)
{
    assert_int_equal(cpu_percent(0, 0), 100);
    assert_int_equal(cpu_percent(1, 0), 50);
}

static void work_before_a_hang_does_not_count(void **state)
{
    assert_int_equal(cpu_percent(4, 0), 0);
    assert_int_equal(cpu_percent(4, 4), 100);
    assert_int_equal(cpu_percent(4, 8), 200);
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(a_running_rank_shows_its_last_window),
        cmocka_unit_test(work_before_a_hang_does_not_count),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
