/* SPDX-License-Identifier: Apache-2.0
 * The rates that `hocket top` shows, and which slowdown or straggler it names, from constructed
 * flight records. */
#include "why/cause.h"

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

/* After a slow start-up, each step of 40 ms spends 30 ms in a call of 3000 bytes. */
static void rates_cover_only_the_last_window(void **state)
{
    static hk_flight record;
    hk_flight_header *h = &record.header;
    hk_flight_counters *from = &h->checkpoints[0];
    from->at_ns = from->blocked_ns = from->timed_ns = 9 * SECOND_NS;
    from->calls = from->updated_calls = from->timed_calls = from->bytes = from->sent_bytes = 7;
    h->now = *from;
    record.now_ns = h->now.at_ns += 2 * SECOND_NS;
    h->now.calls += 50;
    h->now.bytes += 150000;
    h->now.sent_bytes += 200000;
    h->now.blocked_ns += 3 * SECOND_NS / 2;
    h->now.timed_calls += 25;
    h->now.timed_ns += 3 * SECOND_NS / 4;
    const flight_rates rates = flight_rank_rates(&(flight_rank){.record = &record});
    assert_true(rates.calls_per_s == 25);
    assert_true(rates.bytes_per_s == 75000);
    assert_true(rates.sent_bytes_per_s == 100000);
    assert_true(rates.computing == 0.25);
    assert_true(rates.latency_s > 0.0299 && rates.latency_s < 0.0301);
}

/* Two ranks were blocked for so many percent of the last 3 s, and their link has the fault. */
static cause_finding finding_of(hk_path_fault fault, uint64_t first, uint64_t second)
{
    static hk_flight records[2];
    flight_rank ranks[2];
    for (uint32_t i = 0; i < 2; i++) {
        hk_flight *f = &records[i];
        f->state = HK_FLIGHT_RUNNING;
        f->now_ns = f->header.now.at_ns = 3 * SECOND_NS;
        f->header.now.blocked_ns = (i ? second : first) * f->now_ns / 100;
        f->history.paths[0] = (hk_flight_path){.fault = fault, .last_ns = f->now_ns};
        ranks[i] = (flight_rank){.rank = i, .state = f->state, .record = f};
    }
    const flight_job job = {.ranks = ranks, .n = 2, .size = 2, .running = true};
    cause c = {.job = &job, .latest = &job, .is_culprit = (bool[2]){0}, .is_waiter = (bool[2]){0}};
    cause_from_network(&c);
    assert_int_equal(c.network.fault, fault);
    return c.finding;
}

static void a_link_is_the_cause_unless_a_straggler_costs_more(void **state)
{
    assert_int_equal(finding_of(HK_PATH_LOSSY, 96, 8), FOUND_NOTHING);
    assert_int_equal(finding_of(HK_PATH_SLOW, 50, 10), FOUND_NOTHING);
    assert_int_equal(finding_of(HK_PATH_LOSSY, 96, 70), FOUND_NETWORK);
    assert_int_equal(finding_of(HK_PATH_LOSSY, 8, 8), FOUND_NETWORK);
    assert_int_equal(finding_of(HK_PATH_MTU, 96, 8), FOUND_NETWORK);
}

/* Rank 0 has waited 6 s in collective 9 for rank 1, which is in an earlier one. */
static cause_finding finding_behind(uint32_t comm, uint64_t blocked_percent)
{
    static hk_flight record;
    hk_flight_call call = {.comm = comm, .seq = 4};
    record.state = HK_FLIGHT_RUNNING;
    record.calls = &call;
    record.ncalls = record.header.waiting = 1;
    record.now_ns = record.header.now.at_ns = 3 * SECOND_NS;
    record.header.now.blocked_ns = blocked_percent * record.now_ns / 100;
    flight_rank ranks[2] = {{0}, {.rank = 1, .state = record.state, .record = &record}};
    const flight_job job = {.ranks = ranks, .n = 2, .size = 2, .running = true};
    cause c = {.job = &job,
               .latest = &job,
               .finding = FOUND_LATE,
               .is_culprit = (bool[2]){false, true},
               .is_waiter = (bool[2]){true, false},
               .calls = {{.comm = 1, .seq = 9}},
               .ns = 6 * SECOND_NS};
    cause_from_network(&c);
    record.calls = NULL;
    return c.finding;
}

static void a_rank_that_is_blocked_in_earlier_calls_is_not_late(void **state)
{
    assert_int_equal(finding_behind(1, 98), FOUND_SLOW_CALL);
    assert_int_equal(finding_behind(1, 10), FOUND_LATE);
    assert_int_equal(finding_behind(2, 98), FOUND_LATE);
}

/* Rank 0's record lacks the all_reduce in which that of rank 1 shows it waiting. */
static cause_finding finding_after_reply(uint64_t waited_ms, uint64_t reply_ms)
{
    static hk_flight records[2];
    static hk_flight_comm comms[2];
    flight_rank ranks[2];
    for (uint32_t i = 0; i < 2; i++) {
        comms[i] = (hk_flight_comm){.status = {.rank = i, .ranks = 2}, .entered = i, .awaited = i};
        records[i].state = HK_FLIGHT_RUNNING;
        records[i].comms = &comms[i];
        records[i].ncomms = 1;
        ranks[i] = (flight_rank){i + 1, i, .state = HK_FLIGHT_RUNNING, .record = &records[i]};
    }
    comms[1].status.state = HK_STATUS_WAITING;
    comms[1].call = (hk_flight_call){.seq = 1, .signature.op = HK_ALL_REDUCE};
    records[1].now_ns = waited_ms * 1000000;
    ranks[1].reply_ns = reply_ms * 1000000;
    const flight_job job = {.ranks = ranks, .n = 2, .size = 2, .running = true};
    cause c = {.job = &job, .latest = &job, .is_culprit = (bool[2]){0}, .is_waiter = (bool[2]){0}};
    cause_from_waits(&c, CAUSE_HANG_NS, false);
    return c.finding;
}

static void a_record_from_before_the_wait_shows_no_straggler(void **state)
{
    assert_int_equal(finding_after_reply(1600, 1450), FOUND_NOTHING);
    assert_int_equal(finding_after_reply(1600, 40), FOUND_LATE);
    assert_int_equal(finding_after_reply(3000, 1450), FOUND_LATE);
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(a_running_rank_shows_its_last_window),
        cmocka_unit_test(work_before_a_hang_does_not_count),
        cmocka_unit_test(rates_cover_only_the_last_window),
        cmocka_unit_test(a_link_is_the_cause_unless_a_straggler_costs_more),
        cmocka_unit_test(a_rank_that_is_blocked_in_earlier_calls_is_not_late),
        cmocka_unit_test(a_record_from_before_the_wait_shows_no_straggler),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
