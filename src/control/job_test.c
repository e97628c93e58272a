/* SPDX-License-Identifier: Apache-2.0
 * The communicators of a job share their control links, and still fail one by one. */
#include "net/tcp/pair_test.h"
#include "test.h"

#include <unistd.h>

static const hki_failure_report aborted = {.status = HK_ABORTED, .body = "by rank 0"};

typedef struct test_group {
    hki_bulletin bulletin[2];
    hki_board *board[2];
} test_group;

/* Its ranks are in reverse order. */
static void join_group(test_group *g, uint32_t r, uint64_t uid)
{
    static hki_peer *peers[2];
    peers[0] = &w.peer[1];
    peers[1] = &w.peer[0];
    const hki_shape shape =
        {.uid = uid, .ranks = 2, .rank = !r, .channels = 2, .slots = 8, .slot_bytes = 64};
    const hki_joining with = {.job = w.job, .shape = &shape, .peers = peers};
    hki_bulletin_open(&g->bulletin[r], uid);
    g->board[r] = hki_control_join_remote(&with, w.end[r], &g->bulletin[r]);
    assert_non_null(g->board[r]);
}

static void leave_group(test_group *g)
{
    for (uint32_t r = 0; r < 2; r++)
        if (g->board[r]) g->board[r]->ops->leave(g->board[r]);
}

static bool has_failed(const test_group *g, uint32_t r, hki_failure_report *report)
{
    return g->board[r]->ops->failed(g->board[r], report, hki_now_us());
}

static void test_groups_share_one_link(void **state)
{
    static test_group groups[5];
    for (uint32_t k = 0; k < HKI_COUNT(groups); k++) {
        join_group(&groups[k], 0, UID + 1 + k);
        join_group(&groups[k], 1, UID + 1 + k);
        hki_bulletin_enter(&groups[k].bulletin[1], 10 + k, 55, (uint64_t[]){7}, 1);
    }
    for (uint32_t k = 0; k < HKI_COUNT(groups); k++) {
        hki_board *b = groups[k].board[0];
        uint64_t entered, finished;
        for (; !b->ops->calls(b, 0, &entered, &finished); move())
            b->ops->gone(b, 0, hki_now_us());
        assert_int_equal(entered, 10 + k);
    }
    assert_null(comm(0)->tcp->links->next);
    for (uint32_t k = 0; k < HKI_COUNT(groups); k++)
        leave_group(&groups[k]);
}

static void test_an_abort_fails_one_group(void **state)
{
    static test_group g;
    hki_failure_report report;
    join_group(&g, 0, UID + 1);
    join_group(&g, 1, UID + 1);
    UNTIL((g.board[0]->ops->fail)(g.board[0], &aborted, false));
    UNTIL(has_failed(&g, 1, &report));
    assert_memory_equal(&report, &aborted, sizeof report);
    leave_group(&g);
    deliver(0, 8);
    for (uint32_t r = 0; r < 2; r++) {
        assert_false(hears(r, &report, UINT64_MAX));
        assert_int_equal(w.board[r]->ops->gone(w.board[r], !r, hki_now_us()), HK_OK);
    }
}

static void test_a_report_may_overtake_the_creation_of_its_group(void **state)
{
    static test_group g;
    hki_failure_report report;
    join_group(&g, 0, UID + 1);
    UNTIL((g.board[0]->ops->fail)(g.board[0], &aborted, false));
    UNTIL(remote(1)->job->nearly);
    join_group(&g, 1, UID + 1);
    assert_true(has_failed(&g, 1, &report));
    assert_memory_equal(&report, &aborted, sizeof report);
    leave_group(&g);
}

static void test_a_late_rank_hears_that_the_group_has_ended(void **state)
{
    static test_group g;
    join_group(&g, 0, UID + 1);
    leave_group(&g);
    g.board[0] = NULL;
    join_group(&g, 1, UID + 1);
    UNTIL(g.board[1]->ops->gone(g.board[1], 1, hki_now_us()) == HK_PEER_LEFT);
    assert_false(hki_board_has_ended(w.board[1], 0));
    leave_group(&g);
}

static void test_a_frame_counts_only_for_the_rank_that_sent_it(void **state)
{
    hki_failure_report report;
    hki_link *l = hki_remote_dial(remote(0), 1);
    UNTIL(l->state == HKI_UP);
    const hki_frame failure = {.kind = HKI_FRAME_FAIL};
    assert_true(hki_group_note(l, (hki_group_address){UID, 1, 1}, &failure, &aborted));
    assert_true(hki_group_note(l, (hki_group_address){UID + 1, 0, 1}, &failure, &aborted));
    UNTIL(remote(1)->job->nearly);
    assert_false(hears(1, &report, hki_now_us()));
}

static void test_a_request_to_connect_back_is_checked(void **state)
{
    static const hki_frame wrong[] = {
        {.kind = HKI_FRAME_CONNECT_BACK, .seq = 2},
        {.kind = HKI_FRAME_CONNECT_BACK, .extra = 2},
        {.kind = HKI_FRAME_CONNECT_BACK, .extra = 0},
        {.kind = HKI_FRAME_PROCESS, .seq = 1},
        {.kind = HKI_FRAME_PROCESS, .fingerprint = 2, .extra = HKI_PROCESS_HAS_REQUEST}};
    hki_link *l = hki_remote_dial(remote(0), 1);
    for (size_t k = 0; k < HKI_COUNT(wrong); k++)
        assert_false(hki_hub_on_frame(l, &wrong[k]));
}

static void test_a_dialer_hears_that_its_link_has_ended(void **state)
{
    hki_failure_report report;
    hki_link *out[2] = {hki_remote_dial(remote(0), 1), hki_remote_dial(remote(1), 0)};
    UNTIL(out[0]->state == HKI_UP && out[1]->state == HKI_UP);
    const hki_tcp_comm *job = &remote(1)->job->tcp;
    hki_link *in = job->in[hki_tcp_at(job, 0, 0, 0)];
    const int kept_open = dup(in->fd);
    hki_link_reset(in);
    assert_false(hears(1, &report, hki_now_us()));
    for (const uint64_t end_us = hki_now_us() + 5000000; out[0]->state == HKI_UP; move())
        assert_true(hki_now_us() < end_us);
    close(kept_open);
}

static void test_the_hub_replaces_a_silent_link(void **state)
{
    hki_link *l = hki_remote_dial(remote(0), 1);
    UNTIL(l->state == HKI_UP);
    w.peer[1].machine = 1;
    hki_address_pack("127.0.0.1", w.peer[1].address[0]);
    update_peers();
    const uint64_t begin_us = hki_now_us();
    for (uint64_t ms = 0; l->state == HKI_UP; ms += 20) { /* in which rank 1 reads nothing */
        assert_in_range(ms, 0, 60000);
        assert_int_equal(w.board[0]->ops->gone(w.board[0], 1, begin_us + 1000 * ms), HK_OK);
        hki_sleep_us(-1, 1000);
    }
    UNTIL(l->state == HKI_UP);
    assert_false(hki_remote_lost_since(remote(0), 1) || hki_remote_lost_since(remote(1), 0));
}

#define TEST(name) cmocka_unit_test_setup_teardown(name, open_private, close_two)

int main(void)
{
    const struct CMUnitTest tests[] = {TEST(test_groups_share_one_link),
                                       TEST(test_an_abort_fails_one_group),
                                       TEST(test_a_report_may_overtake_the_creation_of_its_group),
                                       TEST(test_a_late_rank_hears_that_the_group_has_ended),
                                       TEST(test_a_frame_counts_only_for_the_rank_that_sent_it),
                                       TEST(test_a_dialer_hears_that_its_link_has_ended),
                                       TEST(test_the_hub_replaces_a_silent_link),
                                       TEST(test_a_request_to_connect_back_is_checked)};
    alarm(60);
    return cmocka_run_group_tests(tests, NULL, NULL);
}
