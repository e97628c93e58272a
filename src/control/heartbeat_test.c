/* SPDX-License-Identifier: Apache-2.0
 * Bounds the control frames that a rank sends. All ranks take turns in one thread, over loopback,
 * and ask what failure/detect.c asks. Load only lowers the counts. */
#include "control/remote.h"

#include "concurrent_cases.h"
#include "frame_count.h"
#include "os/os.h"
#include "test.h"

enum { RANKS = 96, STRAGGLER = 5, UID = 78 };
/* Per second, the full rate is 4 requests, 4 replies and 5 WAITs, here for 2 log2(RANKS) peers. */
enum { MAX_RATE = 13 * 13 };

static struct {
    int epoll[RANKS];
    hki_end *end[RANKS];
    hki_board *board[RANKS];
    hki_bulletin bulletin[RANKS];
    hki_peer peer[RANKS], *peers[RANKS];
} w;

static int open_ranks(void **state)
{
    char error[160];
    memset(&w, 0, sizeof w);
    hki_allow_descriptors();
    for (uint32_t r = 0; r < RANKS; r++) {
        w.epoll[r] = hki_epoll();
        w.end[r] = hki_control_plane.open(w.epoll[r], 1000 + r, r, true, error);
        if (!w.end[r]) return print_error("%s\n", error), 1;
        w.end[r]->threads = true;
        w.peer[r] = (hki_peer){.token = 1000 + r, .group = r, .process = r, .port = w.end[r]->port};
        w.peers[r] = &w.peer[r];
    }
    for (uint32_t r = 0; r < RANKS; r++) {
        const hki_shape shape =
            {.uid = UID, .ranks = RANKS, .rank = r, .channels = 2, .slots = 8, .slot_bytes = 4096};
        hki_bulletin_open(&w.bulletin[r], UID);
        w.board[r] = hki_control_join_remote(&(hki_joining){.shape = &shape, .peers = w.peers},
                                             w.end[r], &w.bulletin[r]);
        assert_non_null(w.board[r]);
    }
    return 0;
}

static void close_rank(uint32_t r)
{
    w.board[r]->ops->leave(w.board[r]);
    w.end[r]->ops->close(w.end[r]);
    hki_close(w.epoll[r]);
    w.board[r] = NULL;
}

static int close_ranks(void **state)
{
    for (uint32_t r = 0; r < RANKS; r++)
        if (w.board[r]) close_rank(r);
    return 0;
}

static void wait_for(uint32_t rank, uint32_t root)
{
    hki_board *b = w.board[rank];
    const uint32_t next = (rank + 1) % RANKS;
    uint32_t ignored;
    hki_remote_gone(b, next, hki_now_us());
    hki_remote_waits(b, next, hki_now_us(), &ignored);
    hki_remote_send_wait(b, root, hki_now_us());
    hki_remote_gone(b, root, hki_now_us());
}

static void expect_bounded(void (*turn)(uint32_t rank))
{
    uint64_t frames[RANKS] = {0}, most = 0;
    window_begin_us = clock_us(CLOCK_MONOTONIC) + WARM_UP_US;
    for (; clock_us(CLOCK_MONOTONIC) < window_begin_us + WINDOW_US; usleep(10000))
        for (uint32_t r = 0; r < RANKS; r++) {
            control_frames = 0;
            w.end[r]->ops->progress(w.end[r]);
            turn(r);
            frames[r] += control_frames;
            most = hki_max(most, frames[r]);
        }
    assert_in_range(most * 1000000 / WINDOW_US, 1, MAX_RATE);
}

static void wait_for_straggler(uint32_t rank)
{
    if (rank != STRAGGLER) wait_for(rank, STRAGGLER);
}

static void straggler_waits(uint32_t rank)
{
    if (rank == STRAGGLER) wait_for(rank, 0);
}

static void rank_0_monitors_all(uint32_t rank)
{
    for (uint32_t r = 1; rank == 0 && r < RANKS; r++)
        hki_remote_gone(w.board[0], r, hki_now_us());
}

static void a_straggler_is_not_flooded(void **state)
{
    expect_bounded(wait_for_straggler);
    const hki_remote *predecessor = hki_remote_of(w.board[STRAGGLER - 1]);
    assert_int_equal(predecessor->others[STRAGGLER].delegated_us, 0);
    expect_bounded(straggler_waits); /* with connections to all ranks */
}

static void monitored_peers_share_the_traffic(void **state) { expect_bounded(rank_0_monitors_all); }

/* The peer's kernel accepts the connection, and resets it when the peer exits. */
static void a_report_redials_a_peer_that_has_exited(void **state)
{
    const hki_failure_report report = {.status = HK_ABORTED};
    hki_remote *remote = hki_remote_of(w.board[0]);
    for (uint32_t r = 2; r < RANKS; r++)
        remote->others[r].left = true;
    const hki_link *link = hki_remote_dial(remote, 1);
    while (link->state == HKI_DIALING)
        w.end[0]->ops->progress(w.end[0]);
    close_rank(1);
    while (link->fd >= 0)
        w.end[0]->ops->progress(w.end[0]);
    for (int turns = 0; !hki_remote_fail(w.board[0], &report, false); turns++, usleep(1000)) {
        assert_in_range(turns, 0, 5000);
        w.end[0]->ops->progress(w.end[0]);
    }
    assert_true(hki_remote_refused_us(remote, 1));
}

static void a_report_of_a_death_does_not_wait_for_the_dead_rank(void **state)
{
    const hki_failure_report report = {.status = HK_PEER_LOST, .culprit = 1};
    hki_remote *remote = hki_remote_of(w.board[0]);
    for (uint32_t r = 2; r < RANKS; r++)
        remote->others[r].left = true;
    hki_tcp_process(&remote->tcp, 1)->state = HKI_PROCESS_REFUSING;
    assert_false(hki_remote_fail(w.board[0], &report, false)); /* it may be behind a firewall */
    assert_true(hki_remote_fail(w.board[0], &report, true));
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test_setup_teardown(a_report_of_a_death_does_not_wait_for_the_dead_rank,
                                        open_ranks, close_ranks),
        cmocka_unit_test_setup_teardown(a_report_redials_a_peer_that_has_exited, open_ranks,
                                        close_ranks),
        cmocka_unit_test_setup_teardown(a_straggler_is_not_flooded, open_ranks, close_ranks),
        cmocka_unit_test_setup_teardown(monitored_peers_share_the_traffic, open_ranks,
                                        close_ranks)};
    return run_concurrently(tests, HKI_COUNT(tests));
}
