/* SPDX-License-Identifier: Apache-2.0
 * No message is lost when a connection is abandoned, reset or overtaken. */
#include "net/tcp/pair_test.h"

#include <netinet/in.h>
#include <netinet/tcp.h>
#include <unistd.h>

#define SECOND_US UINT64_C(1000000)

static hki_link *dialed(void) { return hki_shared_link(comm(0), 1); }
static hki_link *accepted(void) { return hki_shared_link(comm(1), 0); }

static void kernel_outlasts_an_outage(void **state)
{
    deliver(0, 8);
    for (int k = 0; k < 2; k++) {
        int ms = 0;
        socklen_t size = sizeof ms;
        getsockopt((k ? accepted() : dialed())->fd, IPPROTO_TCP, TCP_USER_TIMEOUT, &ms, &size);
        assert_true(ms >= 24 * 3600 * 1000);
    }
}

static void abandoned_connection_carries_no_reply(void **state)
{
    hki_failure_report report;
    assert_int_equal(send_message(w.port[0], 1, 0, 8), HKI_GO);
    while (dialed()->state == HKI_DIALING)
        w.end[0]->ops->progress(w.end[0]);
    while (!accepted())
        w.end[1]->ops->progress(w.end[1]);
    assert_int_equal(send_message(w.port[1], 0, 1, 8), HKI_GO);
    hki_link_broke(dialed());
    assert_false(hears(0, &report, hki_now_us())); /* dials again */
    UNTIL(take_message(w.port[0], 1, 1, 8) == HKI_GO);
}

static void failed_write_keeps_received_data(void **state)
{
    enum { MESSAGES = HKI_READ_AHEAD + 2, BYTES = HKI_SHARED_BYTES + 1 };
    deliver(0, BYTES);
    hki_link *own = comm(1)->in[hki_tcp_at(comm(1), 0, 0, 0)];
    for (uint32_t k = 1; k <= MESSAGES; k++)
        assert_int_equal(send_message(w.port[0], 1, k, BYTES), HKI_GO);
    UNTIL(w.board[0]->ops->undelivered(w.board[0]) == UINT32_MAX);
    leave(0);
    while (own->state == HKI_UP)
        hki_link_note(own, &(hki_frame){.kind = HKI_FRAME_WAIT}, NULL);
    for (uint32_t k = 1; k <= MESSAGES; k++)
        assert_int_equal(take_message(w.port[1], 0, k, BYTES), HKI_GO);
}

/* The goodbye on the control link arrives long before the end of the data link. */
static void peer_is_gone_only_after_its_data(void **state)
{
    hki_board *b = w.board[0];
    deliver(0, 8);
    hki_link *control = hki_remote_dial(remote(1), 0);
    UNTIL(control->state == HKI_UP);
    hki_remote_note(remote(1), 0, control, &(hki_frame){.kind = HKI_FRAME_GOODBYE}, NULL);
    UNTIL(remote(0)->others[1].left);
    assert_int_equal(b->ops->gone(b, 1, hki_now_us() + SECOND_US), HK_OK);
    leave(1);
    UNTIL(dialed()->goodbye);
    assert_int_equal(b->ops->gone(b, 1, hki_now_us() + 2 * SECOND_US), HK_PEER_LEFT);
}

/* In an outage the peer's address times out, and one that leads to this host refuses. */
static void refusals_between_timeouts_do_not_add_up(void **state)
{
    hki_failure_report report;
    assert_int_equal(send_message(w.port[0], 1, 0, 8), HKI_GO);
    while (dialed()->state == HKI_DIALING)
        w.end[0]->ops->progress(w.end[0]);
    dialed()->refused = 1;
    assert_false(hears(0, &report, hki_now_us() + 60 * SECOND_US));
    assert_int_equal(dialed()->refused, 0);
}

static void end_of_stream_proves_a_missing_goodbye(void **state)
{
    deliver(0, 8);
    hki_link_broke(dialed());
    UNTIL(accepted()->state != HKI_UP);
    assert_true(w.board[1]->ops->status(w.board[1], 0, 0) & HKI_IS_UNANNOUNCED);
}

static void reset_may_have_discarded_the_goodbye(void **state)
{
    const struct linger reset = {.l_onoff = 1};
    deliver(0, 8);
    setsockopt(dialed()->fd, SOL_SOCKET, SO_LINGER, &reset, sizeof reset);
    hki_link_broke(dialed());
    while (accepted()->state == HKI_UP)
        hki_link_note(accepted(), &(hki_frame){.kind = HKI_FRAME_WAIT}, NULL);
    assert_false(w.board[1]->ops->status(w.board[1], 0, 0) & HKI_IS_UNANNOUNCED);
}

#define TEST(name) cmocka_unit_test_setup_teardown(name, open_two, close_two)

int main(void)
{
    const struct CMUnitTest tests[] = {TEST(kernel_outlasts_an_outage),
                                       TEST(end_of_stream_proves_a_missing_goodbye),
                                       TEST(reset_may_have_discarded_the_goodbye),
                                       TEST(abandoned_connection_carries_no_reply),
                                       TEST(failed_write_keeps_received_data),
                                       TEST(peer_is_gone_only_after_its_data),
                                       TEST(refusals_between_timeouts_do_not_add_up)};
    alarm(60); /* a lost message would be awaited forever */
    return cmocka_run_group_tests(tests, NULL, NULL);
}
