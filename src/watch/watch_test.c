/* SPDX-License-Identifier: Apache-2.0
 * The comparison of watched calls, with ranks that only record them. */
#include "processes.h"
#include "watch/watch.h"

enum { CALLS = 5000, ODD_CALL = 700 };

static const hk_call_site usual_site = {"all_reduce", "train.py:1 in main", .nframes = 0},
                          odd_site = {"all_reduce", "train.py:2 in main", .nframes = 0};
static enum { OTHER_TYPE, REFUSED, UNSEEN } odd_call;

static hk_watch_call record(hk_comm *comm, hk_dtype dtype, uint8_t place)
{
    const hk_flight_signature call = {HKI_ALL_REDUCE, dtype, .codec = place, .count = 8};
    return hk_tool_watch_call(comm, call, dtype == HK_F32 ? &usual_site : &odd_site, "");
}

static void *send_and_receive(void *comm)
{
    for (int i = 0; i < CALLS; i++) {
        const hk_flight_signature call = {i % 2 ? HKI_SEND : HKI_RECV, HK_F32, HKI_NO_REDUCTION,
                                          .peer = (hk_comm_rank(comm) + 1) % hk_comm_ranks(comm)};
        const hk_watch_call made = hk_tool_watch_call(comm, call, &usual_site, "");
        hk_tool_watch_event(comm, made, HK_WATCH_BLOCKED);
        hk_tool_watch_event(comm, made, HK_WATCH_DONE);
    }
    return NULL;
}

/* Only every 50th call on the stream is reported as done. */
static int watched_rank(int rank, int ranks, int out)
{
    hk_comm *comm = NULL;
    pthread_t thread;
    dup2(out, STDERR_FILENO);
    TRY(NULL, hk_comm_create_env(&comm, NULL));
    TRY(comm, hk_tool_watch_start(comm));
    REQUIRE(!pthread_create(&thread, NULL, send_and_receive, comm));
    for (int i = 1; i <= CALLS; i++) {
        const bool is_odd = rank == 1 && i == ODD_CALL;
        if (is_odd && odd_call == UNSEEN)
            hk_tool_watch_event(comm, (hk_watch_call){0}, HK_WATCH_UNSEEN);
        if (is_odd && odd_call == REFUSED)
            hk_tool_watch_event(comm, record(comm, HK_I32, 0), HK_WATCH_REFUSED);
        const hk_watch_call call = record(comm, is_odd && odd_call != REFUSED ? HK_I32 : HK_F32,
                                          HK_FLIGHT_ON_GPU);
        hk_tool_watch_event(comm, call, HK_WATCH_REACHED);
        if (i % 50 == 0) hk_tool_watch_event(comm, call, HK_WATCH_DONE);
    }
    pthread_join(thread, NULL);
    await_all_ranks(ranks);
    if (odd_call == OTHER_TYPE) pause();
    hki_watch_settle(true);
    await_all_ranks(ranks);
    TRY(NULL, hk_comm_destroy(comm));
    return FINE;
}

static void test_an_old_difference_is_found_with_its_lines(void **state)
{
    odd_call = OTHER_TYPE;
    for (int tcp = 0; tcp < 2; tcp++) {
        world w;
        setenv("HOCKET_TRANSPORT", tcp ? test_network() : "auto", 1);
        run_world(&w, 3, watched_rank);
        unsetenv("HOCKET_TRANSPORT");
        expect_all(&w, 1, "ranks 0, 2: all_reduce #700 f32[8] sum");
        expect_all(&w, 1, "Rank 1 called all_reduce at train.py:2 in main");
    }
}

static void test_refused_and_unseen_calls_are_no_mismatch(void **state)
{
    for (odd_call = REFUSED; odd_call <= UNSEEN; odd_call++)
        expect_survivors(3, watched_rank, -1, NULL);
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(test_an_old_difference_is_found_with_its_lines),
        cmocka_unit_test(test_refused_and_unseen_calls_are_no_mismatch),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
