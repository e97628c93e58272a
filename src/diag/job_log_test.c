/* SPDX-License-Identifier: Apache-2.0
 * Which events a job's log keeps. */
#include "diag/job_log.h"

#include "diag/history.h"
#include "os/os.h"
#include "plan/call.h"
#include "test.h"

static hki_flight_record record;
static const hk_flight_event *const events = record.context.log.events.at;

static void wait_for(uint64_t seq, uint64_t seconds)
{
    const hk_flight_comm wait = {.call = {.seq = seq, .signature.op = HKI_BARRIER, .begin_ns = 1},
                                 .peer = {.token = 1, .rank = 2, .host = "b"},
                                 .checked_ns = 1 + seconds * 1000000000,
                                 .awaited = 1};
    hki_history_add_wait(&record, &wait, 0);
}

static void a_long_wait_is_one_event_from_its_begin(void **state)
{
    memset(&record, 0, sizeof record);
    wait_for(1, 9);
    assert_int_equal(events->kind, 0);
    wait_for(1, 10);
    wait_for(1, 14);
    assert_string_equal(events->text, "rank 0 waited 14 s in barrier for rank 2 (host b)");
    assert_true(events->unix_ns <= hki_unix_ns() - HK_FLIGHT_STALL_NS);
    assert_int_equal(events[1].kind, 0);
}

static void a_full_log_drops_stalls_first_and_keeps_the_start(void **state)
{
    memset(&record, 0, sizeof record);
    hki_job_log_add(&record, HK_FLIGHT_START, 0, 0, "start");
    for (uint32_t i = 0; i < 100; i++) {
        if (i % 10 == 0) hki_job_log_add(&record, HK_FLIGHT_FAILURE, i, 0, "%200u", i);
        wait_for(i, 10);
    }
    size_t failures = 0;
    for (size_t i = 0; i < HK_FLIGHT_EVENTS; i++)
        failures += events[i].kind == HK_FLIGHT_FAILURE && strstr(events[i].text, " ...");
    assert_int_equal(failures, 10);
    assert_int_equal(events[HK_FLIGHT_EVENTS - 1].key, 99);
    for (uint32_t i = 0; i < 100; i++)
        hki_job_log_add(&record, HK_FLIGHT_JOIN, i, 0, "join");
    assert_int_equal(events[0].kind, HK_FLIGHT_START);
    assert_int_equal(events[1].key, 100 - (HK_FLIGHT_EVENTS - 1));
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(a_long_wait_is_one_event_from_its_begin),
        cmocka_unit_test(a_full_log_drops_stalls_first_and_keeps_the_start),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
