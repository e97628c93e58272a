/* SPDX-License-Identifier: Apache-2.0
 * When a connection is reopened, and to which address. Losses and outages are constructed. */
#include "net/tcp/pair_test.h"
#include "net/tcp/tcp_address.h"
#include "os/tcp_info.h"
#include "test.h"

#include <sys/socket.h>
#include <unistd.h>

enum { BYTES = 100000 };

static uint32_t idle_ms;
static size_t unsent_bytes;

bool __wrap_hki_tcp_read_sample(int fd, hki_tcp_sample *sample);
size_t __wrap_hki_tcp_unsent(int fd);
size_t __real_hki_tcp_unsent(int fd);

bool __wrap_hki_tcp_read_sample(int fd, hki_tcp_sample *sample)
{
    *sample = (hki_tcp_sample){.idle_ms = idle_ms};
    return true;
}

size_t __wrap_hki_tcp_unsent(int fd) { return unsent_bytes; }

/* The channel of the link under test: 0, or that of the shared one. */
static uint32_t channel;

static hki_link *dialed(void) { return comm(0)->out[hki_tcp_at(comm(0), channel, 1, 0)]; }
static hki_link *accepted(void) { return comm(1)->in[hki_tcp_at(comm(1), channel, 0, 0)]; }

/* Sends message 0, which opens the link under test. */
static void open_link(bool is_shared)
{
    channel = is_shared ? hki_tcp_shared(comm(0)) : 0;
    deliver(0, is_shared ? 8 : BYTES);
}

/* Both ends then see a reset, or both an end of file. Unlike a reset from the network, this one
 * discards what is in the dialer's socket. */
static void close_connection(bool resets)
{
    const struct sockaddr none = {.sa_family = AF_UNSPEC};
    if (resets) return assert_int_equal(connect(dialed()->fd, &none, sizeof none), 0);
    shutdown(dialed()->fd, SHUT_WR);
    shutdown(accepted()->fd, SHUT_WR);
}

/* Returns whether a rank has failed. A waiting rank checks for that, which also dials again. */
static bool step(void)
{
    hki_failure_report report;
    move();
    return hears(0, &report, hki_now_us()) || hears(1, &report, hki_now_us());
}

/* The same without the delays before a link is dialed again, or a RESET frame is sent. */
static void step_ahead(void)
{
    move();
    for (uint32_t r = 0; r < 2; r++)
        hears(r, &(hki_failure_report){0}, hki_now_us() + 1100000);
}

static void expect_message(uint32_t from, uint32_t number, size_t bytes)
{
    while (take_message(w.port[!from], from, number, bytes) != HKI_GO)
        assert_false(step());
}

static void test_more_than_is_read_ahead_outlasts_a_connection(void **state)
{
    enum { UNREAD = HKI_READ_AHEAD + 2, LARGE = HKI_SHARED_BYTES + 1 };
    idle_ms = 5000;
    open_link(false);
    for (uint32_t k = 1; k <= UNREAD; k++)
        assert_int_equal(send_message(w.port[0], 1, k, LARGE), HKI_GO);
    do
        assert_false(step());
    while (__real_hki_tcp_unsent(dialed()->fd));
    close_connection(false);
    assert_int_equal(send_message(w.port[0], 1, UNREAD + 1, LARGE), HKI_GO);
    while (dialed()->hello.serial == 1 || dialed()->q_used)
        assert_false(step());
    for (uint32_t k = 1; k <= UNREAD + 1; k++)
        expect_message(0, k, LARGE);
}

/* Each direction has unread messages. Neither end has seen the close when it sends again. */
static void test_a_connection_reopens_with_all_that_has_arrived(void **state)
{
    enum { UNREAD = HKI_READ_AHEAD + 3, SMALL = 4000 };
    idle_ms = 5000;
    open_link(true);
    for (uint32_t round = 0, k = 0; round < 4; round++, k += UNREAD + 1) {
        for (uint32_t i = k; i < k + UNREAD; i++)
            for (uint32_t r = 0; r < 2; r++)
                assert_int_equal(send_message(w.port[r], !r, i + !r, SMALL), HKI_GO);
        do
            assert_false(step());
        while (__real_hki_tcp_unsent(dialed()->fd) || __real_hki_tcp_unsent(accepted()->fd));
        const bool resets = round % 2;
        for (uint32_t i = k; resets && i < k + UNREAD; i++)
            expect_message(1, i, SMALL);
        close_connection(resets);
        for (uint32_t r = 0; r < 2; r++)
            assert_int_equal(send_message(w.port[r], !r, k + UNREAD + !r, SMALL), HKI_GO);
        for (uint32_t i = k; i <= k + UNREAD; i++)
            for (uint32_t r = 0; r < (resets && i < k + UNREAD ? 1 : 2); r++)
                expect_message(r, i + !r, SMALL);
    }
    assert_false(hki_shared_link(comm(1), 0)->out);
}

static void test_a_busy_connection_reopens(void **state)
{
    idle_ms = 0;
    open_link(false);
    close_connection(true);
    assert_int_equal(send_message(w.port[0], 1, 1, BYTES), HKI_GO);
    expect_message(0, 1, BYTES);
}

/* Under HK_SCOPE_PEER, the sender of a collective waits as long as this state lasts. */
static void test_reconnecting_ends_if_the_peer_lives(void **state)
{
    hki_board *b = w.board[0];
    open_link(false);
    assert_false((b->ops->status(b, 1, 0) & HKI_IS_RECONNECTING));
    close_connection(true);
    hki_link_read(dialed());
    assert_true((b->ops->status(b, 1, 0) & HKI_IS_RECONNECTING));
    UNTIL(b->ops->gone(b, 1, hki_now_us()) || !(b->ops->status(b, 1, 0) & HKI_IS_RECONNECTING));
    assert_false(hki_board_has_ended(b, 1));
}

/* Queues a message of rank 1 on its accepted link, which then waits to be reopened. */
static void reset_between_reserve_and_commit(void)
{
    const uint32_t peer = 0;
    const hki_outgoing message = {.peers = &peer, .n = 1, .bytes = 8};
    void *at;
    hki_places places = {.at = &at};
    open_link(true);
    assert_int_equal(w.port[1]->ops->reserve(w.port[1], &message, &places), HKI_GO);
    memcpy(at, "payload", 8);
    close_connection(true);
    hki_link_read(accepted());
    w.port[1]->ops->commit(w.port[1], &message);
}

/* The payload is where `reserve` has put it, although a new message would take another link. */
static void test_a_reset_between_reserve_and_commit(void **state)
{
    hki_msg got;
    reset_between_reserve_and_commit();
    while (w.port[0]->ops->peek(w.port[0], 1, &got) != HKI_GO)
        assert_false(step());
    assert_memory_equal(got.data, "payload", 8);
}

/* A call returns only once nothing is queued, and rank 0 will never dial again. */
static void test_nothing_stays_queued_for_a_rank_that_is_gone(void **state)
{
    hki_board *b = w.board[1];
    hki_failure_report report;
    reset_between_reserve_and_commit();
    leave(0);
    w.end[0]->ops->close(w.end[0]);
    w.end[0] = NULL;
    assert_int_equal(w.port[1]->ops->unread(w.port[1], 0), 1);
    UNTIL(b->ops->gone(b, 0, hki_now_us()));
    hears(1, &report, hki_now_us());
    assert_int_equal(w.port[1]->ops->unread(w.port[1], 0), 0);
    assert_true(hki_tcp_dropped(comm(1), 0));
}

/* The kernel delays its acknowledgements. */
static void test_unacknowledged_data_may_have_arrived(void **state)
{
    open_link(false);
    unsent_bytes = 1;
    close_connection(true);
    UNTIL(dialed()->state != HKI_UP);
    unsent_bytes = 0;
    assert_int_equal(send_message(w.port[0], 1, 1, BYTES), HKI_GO);
    expect_message(0, 1, BYTES);
}

/* As a proxy that closes one side: the link's socket ends, and that of its peer stays open. Returns
 * the descriptor that keeps it open. */
static int close_one_end(hki_link *l)
{
    const int kept = dup(l->fd);
    hki_link_broke(l);
    return kept;
}

/* Rank 1 reads only when a socket is ready, as it does in a larger job. */
static void test_a_message_behind_the_hello_is_read(void **state)
{
    open_link(true);
    assert_int_equal(send_message(w.port[0], 1, 1, 8), HKI_GO);
    const int kept = close_one_end(dialed());
    hki_tcp_dial_next(dialed());
    while (dialed()->state != HKI_UP) {
        accepted()->is_polled = accepted()->hello.serial == 1; /* its old socket is not read */
        move();
    }
    assert_int_equal(accepted()->complete, 1);
    hki_close(kept);
}

static void test_the_acceptor_asks_for_a_new_connection(void **state)
{
    open_link(false);
    const int kept = close_one_end(accepted());
    while (accepted()->state != HKI_UP)
        step_ahead();
    hki_close(kept);
    assert_int_equal(send_message(w.port[0], 1, 1, BYTES), HKI_GO);
    expect_message(0, 1, BYTES);
}

static void test_a_reset_frame_is_checked(void **state)
{
    open_link(false);
    const hki_link *control = hki_remote_dial(remote(0), 1);
    hki_frame f = {.kind = HKI_FRAME_RESET, .seq = (dialed()->hello.serial - 1ULL) << 32};
    assert_false(hki_remote_on_reset(remote(0), 1, dialed(), &f));
    assert_true(hki_remote_on_reset(remote(0), 1, control, &f)); /* of an earlier socket */
    assert_int_equal(dialed()->state, HKI_UP);
    f.seq = hki_tcp_workers(comm(0)) * (uint64_t)HKI_LINK_INDEXES;
    assert_false(hki_remote_on_reset(remote(0), 1, control, &f));
}

static void test_a_rank_that_finalizes_waits_for_the_comparison(void **state)
{
    open_link(false);
    close_connection(true);
    hki_link_read(dialed());
    dialed()->created_us = UINT64_MAX / 2; /* the wait has a limit */
    assert_true(hki_tcp_undelivered(comm(0), 1));
    dialed()->created_us = 0;
    assert_false(hki_tcp_undelivered(comm(0), 1));
}

enum { BOTH_ENDS, SENDER, RECEIVER };

/* Leaves one control link or none. No new connection gets a reply. */
static void stall_new_connections(bool has_control_link)
{
    UNTIL(!has_control_link || hki_remote_dial(remote(1), 0)->state == HKI_UP);
    for (uint32_t r = 0; r < 2; r++)
        hki_epoll_del(comm(r)->tcp->epoll, comm(r)->tcp->listener);
}

/* A proxy drops a message, or its last byte, and closes the connection. No rank waits. */
static void lose_message(uint32_t from, int closed, bool is_partial, bool stalls)
{
    uint8_t lost[HKI_FRAME_HEAD + 8];
    open_link(true);
    if (stalls) stall_new_connections(true);
    hki_link *sender = from ? accepted() : dialed(), *receiver = from ? dialed() : accepted();
    assert_int_equal(send_message(w.port[from], !from, !from, 8), HKI_GO);
    assert_int_equal(hki_read_full(receiver->fd, lost, sizeof lost, UINT64_MAX), 0);
    if (is_partial) {
        assert_int_equal(hki_write_full(sender->fd, lost, sizeof lost - 1, UINT64_MAX), 0);
        UNTIL(receiver->reading);
    }
    const int kept = closed == BOTH_ENDS ? -1 : close_one_end(closed == SENDER ? sender : receiver);
    if (closed == BOTH_ENDS) close_connection(false);
    for (uint32_t r = 0; r < 2; r++)
        while (!(w.board[r]->ops->status(w.board[r], !r, 0) & HKI_IS_DISCONNECTED))
            step_ahead();
    for (uint32_t r = 0; r < 2; r++) {
        uint64_t since_us;
        assert_int_equal(w.board[r]->ops->gone(w.board[r], !r, hki_now_us()), HK_PEER_LOST);
        assert_int_equal(w.board[r]->ops->presence(w.board[r], !r, hki_now_us(), &since_us),
                         HKI_DISCONNECTED);
    }
    hki_close(kept);
}

static void test_both_ends_learn_of_a_lost_message(void **state)
{
    for (uint32_t k = 0; k < 2 * 3 * 2 * 2; k++) {
        if (k) assert_int_equal(close_two(state) || open_two(state), 0);
        lose_message(k % 2, (int)(k / 2 % 3), k / 6 % 2, k / 12);
    }
}

static void test_a_data_link_tells_of_a_loss_without_a_control_link(void **state)
{
    open_link(false);
    stall_new_connections(false);
    remote(0)->others[1].lost_us = hki_now_us();
    idle_ms = 0; /* the peer may have ended, and still deliver */
    step_ahead();
    assert_int_equal(remote(0)->others[1].notified_us, 0);
    idle_ms = 1000;
    for (uint32_t r = 0; r < 2; r++)
        while (!(w.board[r]->ops->status(w.board[r], !r, 0) & HKI_IS_DISCONNECTED))
            step_ahead();
}

static void test_equal_counts_keep_a_link_that_cannot_reopen(void **state)
{
    open_link(false);
    stall_new_connections(true);
    const int kept = close_one_end(dialed());
    while (!accepted()->notified_us)
        step_ahead();
    for (int k = 0; k < 100; k++)
        step_ahead();
    assert_true(dialed()->state < HKI_UP && accepted()->state < HKI_UP);
    hki_close(kept);
}

/* Fails the attempt to connect, and returns the index of the address of the next one. */
static uint32_t next_address(hki_link *l, uint64_t outage_s)
{
    hki_link_broke(l);
    l->created_us = hki_now_us() - outage_s * 1000000;
    hki_tcp_dial_next(l);
    return l->dialer.current;
}

static void test_only_a_long_outage_changes_the_address(void **state)
{
    w.peer[0].machine = 1;
    hki_address_pack("127.0.0.1", w.peer[1].address[0]);
    hki_address_pack("127.0.0.9", w.peer[1].address[1]);
    deliver(0, 8);
    hki_link *l = hki_tcp_dial_rank(comm(0), 1, 1, 0);
    assert_int_equal(next_address(l, 3), 0);
    assert_int_equal(next_address(l, 30), 0);
    assert_int_equal(next_address(l, 60), 1);
}

#define TEST(name) cmocka_unit_test_setup_teardown(name, open_two, close_two)
#define PRIVATE(name) ((struct CMUnitTest){#name "_encrypted", name, open_private, close_two, NULL})

int main(void)
{
    const struct CMUnitTest tests[] = {
        TEST(test_a_connection_reopens_with_all_that_has_arrived),
        PRIVATE(test_a_connection_reopens_with_all_that_has_arrived),
        TEST(test_more_than_is_read_ahead_outlasts_a_connection),
        PRIVATE(test_more_than_is_read_ahead_outlasts_a_connection),
        TEST(test_a_busy_connection_reopens),
        PRIVATE(test_a_busy_connection_reopens),
        TEST(test_reconnecting_ends_if_the_peer_lives),
        TEST(test_a_reset_between_reserve_and_commit),
        TEST(test_nothing_stays_queued_for_a_rank_that_is_gone),
        TEST(test_unacknowledged_data_may_have_arrived),
        TEST(test_a_message_behind_the_hello_is_read),
        TEST(test_the_acceptor_asks_for_a_new_connection),
        TEST(test_a_reset_frame_is_checked),
        TEST(test_a_rank_that_finalizes_waits_for_the_comparison),
        TEST(test_both_ends_learn_of_a_lost_message),
        TEST(test_a_data_link_tells_of_a_loss_without_a_control_link),
        TEST(test_equal_counts_keep_a_link_that_cannot_reopen),
        TEST(test_only_a_long_outage_changes_the_address)};
    return cmocka_run_group_tests(tests, NULL, NULL);
}
