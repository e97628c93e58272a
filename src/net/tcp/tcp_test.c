/* SPDX-License-Identifier: Apache-2.0
 *
 * Lanes over TCP between two ranks of one thread, over loopback; and what strangers can say on a
 * socket. Nothing waits: each end moves when it is asked to. */
#include "net/tcp/pair_test.h"
#include "test.h"

#include <errno.h>
#include <netinet/in.h>
#include <netinet/tcp.h>

#include <sys/resource.h>
#include <sys/socket.h>

/* ---- Lanes */

/* Small and large messages go on different sockets. */
static void the_order_is_kept(void **state)
{
    static const size_t sizes[] = {8, SLOT, HKI_SHARED_BYTES, HKI_SHARED_BYTES + 1, 0, 100000,
                                   1, SLOT};
    for (uint32_t k = 0; k < HKI_COUNT(sizes); k++)
        for (uint32_t r = 0; r < 2; r++)
            assert_int_equal(send_message(w.port[r], 1 - r, k, sizes[k]), HKI_GO);
    for (uint32_t r = 0; r < 2; r++)
        for (uint32_t k = 0; k < HKI_COUNT(sizes); k++)
            UNTIL(take_message(w.port[r], 1 - r, k, sizes[k]) == HKI_GO);
    assert_int_equal(w.port[0]->ops->unread(w.port[0], 1), 0);
}

/* A rank to which data comes without end still looks at its other connections: the port has nothing
 * more for it until it does. */
static void others_have_their_turn(void **state)
{
    enum { TURN = 16 << 20, TRIES = 20000 };
    uint32_t sent = 0, taken = 0, tries = 0;
    while (tries < TRIES && (size_t)taken * SLOT < 3 * (size_t)TURN) {
        if (send_message(w.port[0], 1, sent, SLOT) == HKI_GO) sent++;
        w.end[0]->ops->progress(w.end[0]);
        if (!taken) move(); /* they have not met yet */
        const bool came = take_message(w.port[1], 0, taken, SLOT) == HKI_GO;
        taken += came;
        tries = came || !taken ? 0 : tries + 1;
    }
    assert_true((size_t)taken * SLOT <= TURN + SLOT && taken < sent);
    UNTIL(take_message(w.port[1], 0, taken, SLOT) == HKI_GO);
}

static int option(int fd, int level, int name)
{
    int value = 0;
    socklen_t n = sizeof value;
    assert_int_equal(getsockopt(fd, level, name, &value, &n), 0);
    return value;
}

/* Small messages leave at once, and no firewall takes an idle connection for a dead one. */
static void sockets_neither_hold_back_nor_fall_silent(void **state)
{
    deliver(0, 8);
    for (uint32_t r = 0; r < 2; r++) {
        const hki_link *l = comm(r)->tcp->links;
        assert_true(l && l->state == HKI_UP);
        assert_true(option(l->fd, IPPROTO_TCP, TCP_NODELAY));
        assert_true(option(l->fd, SOL_SOCKET, SO_KEEPALIVE));
        assert_in_range(option(l->fd, IPPROTO_TCP, TCP_KEEPIDLE), 1, 60);
    }
}

static void an_address_that_works_is_kept(void **state)
{
    w.peer[0].machine = 1; /* two machines */
    hki_address_pack("127.0.0.9", w.peer[1].address[0]);
    hki_address_pack("127.0.0.1", w.peer[1].address[1]);
    deliver(0, 8);
    assert_int_equal(hki_tcp_process(comm(0), 1)->address, 2);
    assert_int_equal(hki_tcp_dial_rank(comm(0), 1, 1, 0)->dialer.next, 2);
}

static void a_full_lane_names_its_reader(void **state)
{
    uint32_t sent = 0;
    while (send_message(w.port[0], 1, sent, SLOT) == HKI_GO) {
        sent++;
        move();
    }
    assert_true(sent >= 8);
    assert_int_equal(w.port[0]->holder, 1);
    assert_int_equal(w.port[0]->ops->unread(w.port[0], 1), 8);
    for (uint32_t k = 0; k < sent; k++)
        UNTIL(take_message(w.port[1], 0, k, SLOT) == HKI_GO);
    UNTIL(send_message(w.port[0], 1, sent, SLOT) == HKI_GO);
}

/* Until one cannot leave, as nobody reads; returns its mark. */
static uint64_t lend_until_full(const uint8_t *memory, uint32_t *sent)
{
    uint64_t mark = offer(w.port[0], memory, SLOT, 0, false, 0); /* dials */
    UNTIL(w.port[0]->ops->settled(w.port[0], mark, true));
    mark = 0;
    for (*sent = 1; !mark; ++*sent)
        mark = offer(w.port[0], memory, SLOT, *sent, false, 0);
    return mark;
}

static void check_lent(uint32_t sent)
{
    for (uint32_t k = 0; k < sent; k++) {
        hki_msg m;
        UNTIL(w.port[1]->ops->peek(w.port[1], 0, &m) == HKI_GO);
        assert_int_equal(m.fingerprint, k);
        check_message(m.data, SLOT, 0, 7);
        w.port[1]->ops->release(w.port[1], 0);
    }
}

static void lent_memory_is_settled_once_it_has_left(void **state)
{
    static uint8_t memory[SLOT];
    uint32_t sent;
    write_message(memory, SLOT, 0, 7);
    const uint64_t mark = lend_until_full(memory, &sent);
    assert_false(w.port[0]->ops->settled(w.port[0], mark, false));
    assert_int_equal(w.port[0]->holder, 1);
    check_lent(sent);
    assert_true(w.port[0]->ops->settled(w.port[0], mark, true));
}

/* What has begun to leave arrives whole. */
static void a_rank_that_fails_has_its_memory_back(void **state)
{
    static uint8_t memory[SLOT];
    uint32_t sent;
    write_message(memory, SLOT, 0, 7);
    lend_until_full(memory, &sent);
    break_rank(0, &(hki_failure_report){.status = HK_TIMEOUT});
    memset(memory, 0xee, SLOT);
    check_lent(sent);
}

static void an_expected_message_is_stored_in_place(void **state)
{
    static uint8_t place[SLOT];
    hki_port *at = w.port[1];
    hki_msg m;
    at->ops->expect(at, 0, place, SLOT, 0, 1);
    for (uint32_t k = 1; k < 3; k++) {
        assert_int_equal(send_message(w.port[0], 1, k, SLOT), HKI_GO);
        UNTIL(at->ops->peek(at, 0, &m) == HKI_GO);
        assert_int_equal(m.placed, k == 1);
        assert_true((m.data == place) == (k == 1));
        check_message(m.data, SLOT, 0, k);
        at->ops->release(at, 0);
    }
}

/* ---- What ranks tell each other beside messages */

static void a_failure_report_reaches_the_other(void **state)
{
    const hki_failure_report why = {.status = HK_MISMATCH, .culprit = 1, .body = "f32 against f64"};
    hki_failure_report heard;
    assert_false(hears(1, &heard, hki_now_us()));
    UNTIL(break_rank(0, &why)); /* dials, as there is no link yet */
    UNTIL(hears(1, &heard, hki_now_us()));
    assert_memory_equal(&heard, &why, sizeof why);
}

static void who_asks_hears_what_the_other_does(void **state)
{
    const uint64_t now = 1000000;
    hki_board *asked = w.board[0], *asks = w.board[1];
    hki_call_record known;
    uint32_t whom;
    assert_false(asks->ops->entered(asks, 0, 5, &known));
    hki_bulletin_enter(&w.bulletin[0], 5, 55, (uint64_t[]){7, 8}, 2);
    for (; !asks->ops->entered(asks, 0, 5, &known); move())
        asked->ops->gone(asked, 1, hki_now_us());
    assert_int_equal(known.fingerprint, 55);
    assert_memory_equal(known.body, ((uint64_t[]){7, 8}), 16);
    assert_false(asks->ops->waits(asks, 0, now, &whom));
    asked->ops->tell_wait(asked, 1, now);
    UNTIL(asks->ops->waits(asks, 0, hki_now_us(), &whom));
    assert_int_equal(whom, 1);
}

static void who_is_told_a_call_tells_its_own(void **state)
{
    hki_board *tells = w.board[0], *told = w.board[1];
    hki_call_record known;
    hki_bulletin_enter(&w.bulletin[0], 5, 55, (uint64_t[]){7}, 1);
    for (; !told->ops->entered(told, 0, 5, &known); move())
        tells->ops->gone(tells, 1, hki_now_us());
    assert_false(tells->ops->entered(tells, 1, 5, &known)); /* the other has not called yet */
    hki_bulletin_enter(&w.bulletin[1], 5, 66, (uint64_t[]){8}, 1);
    UNTIL(tells->ops->entered(tells, 1, 5, &known));
    assert_int_equal(known.fingerprint, 66);
}

static void who_asks_too_early_hears_that_the_process_lives(void **state)
{
    hki_board *b = w.board[0];
    uint64_t since;
    comm(1)->shape.uid++; /* ours does not exist there yet */
    for (; !remote(0)->others[1].answered_us; move())
        b->ops->gone(b, 1, hki_now_us());
    assert_int_equal(b->ops->presence(b, 1, hki_now_us(), &since), HKI_PRESENT);
    assert_false(remote(0)->others[1].joined);
    comm(1)->shape.uid--;
}

/* Rank 0 waits for rank 1, which stands still. Returns since when it does, as far as is known. */
static uint64_t silent_since(uint64_t now_us)
{
    hki_board *b = w.board[0];
    uint64_t since_us = 0;
    b->ops->gone(b, 1, now_us);
    assert_true(b->ops->presence(b, 1, now_us, &since_us) >= HKI_STOPPED);
    return since_us;
}

/* Rank 0 asks rank 1. Returns when, and the link on which the answer comes. */
static uint64_t ask(const hki_link **l)
{
    const uint64_t begin = hki_now_us(), asked = begin + 50000;
    w.board[0]->ops->gone(w.board[0], 1, begin);
    assert_int_equal(silent_since(asked), asked);
    *l = control_link(0);
    while ((*l)->state == HKI_DIALING)
        w.end[0]->ops->progress(w.end[0]);
    return asked;
}

/* Its control link is closed for good, which leaves no byte unacknowledged. */
static void a_rank_that_has_just_refused_is_not_stopped(void **state)
{
    const hki_link *l;
    uint64_t since_us;
    const uint64_t asked = ask(&l);
    hki_link_broke(control_link(0));
    control_link(0)->state = HKI_CLOSED;
    hki_job_set_state(remote(0)->job, 1, HKI_PROCESS_REFUSED);
    assert_int_equal(w.board[0]->ops->presence(w.board[0], 1, asked, &since_us), HKI_PRESENT);
}

/* Rank 0 has no CPU from its question until after the answer, and may not wait for long. */
static void an_answer_is_read_before_anybody_is_lost(void **state)
{
    hki_board *b = w.board[0];
    const hki_link *l;
    uint64_t since_us;
    const uint64_t asked = ask(&l);
    while (!hki_poll_fd(l->fd, false, 0))
        w.end[1]->ops->progress(w.end[1]);
    assert_int_equal(b->ops->presence(b, 1, asked + 100000, &since_us), HKI_PRESENT);
}

/* Rank 0 connects again after a link broke, and has no CPU until after the refusal. */
static void a_refusal_is_read_before_a_host_is_unreachable(void **state)
{
    struct sockaddr_in closed = {.sin_family = AF_INET};
    socklen_t size = sizeof closed;
    const int reserved = socket(AF_INET, SOCK_STREAM, 0);
    assert_int_equal(bind(reserved, (struct sockaddr *)&closed, size), 0);
    assert_int_equal(getsockname(reserved, (struct sockaddr *)&closed, &size), 0);
    w.peer[1].port = ntohs(closed.sin_port);
    update_peers();
    hki_remote_peer *peer = &remote(0)->others[1];
    peer->lost_us = peer->draining_us = hki_now_us() - 2 * (uint64_t)HKI_GRACE_US;
    const hki_link *l = hki_remote_dial(remote(0), 1);
    assert_true(hki_poll_fd(l->fd, true, hki_now_us() + 20000000));
    hki_board *b = w.board[0];
    uint64_t since_us;
    while (b->ops->gone(b, 1, hki_now_us()) != HK_PEER_LOST) {
    }
    assert_int_equal(b->ops->presence(b, 1, hki_now_us(), &since_us), HKI_REFUSES);
    close(reserved);
}

static hki_remote_job *job_of_0(void) { return ((hki_control *)w.end[0])->jobs; }
static bool is_silent(uint64_t now_us) { return hki_job_silent(job_of_0(), 1, now_us); }

/* At its address another process of the job answers: this is no sign of life. */
static void another_process_does_not_answer_for_it(void **state)
{
    const hki_link *l;
    w.peer[1].token++;
    update_peers();
    const uint64_t asked = ask(&l);
    UNTIL(l->fd < 0);
    assert_true(is_silent(asked));
}

/* Rank 0 asks rank 1, which does not answer, and leaves. Returns when it has asked. */
static uint64_t ask_and_leave(void)
{
    const hki_link *l;
    const uint64_t asked = ask(&l);
    leave(0);
    return asked;
}

/* The program destroys a communicator and makes a call in another one, which has to wait for the
 * same process. */
static void silence_goes_on_in_the_next_communicator(void **state)
{
    const uint64_t asked = ask_and_leave(), later = asked + 2000000;
    join(0, UID + 1);
    assert_int_equal(silent_since(asked + 500000), asked);
    w.board[0]->ops->gone(w.board[0], 1, later); /* meanwhile nobody has waited for it */
    assert_int_equal(silent_since(later + 50000), later + 50000);
}

/* Else a program that makes and destroys communicators quickly would never hear an answer. */
static void an_answer_may_come_after_the_end(void **state)
{
    const uint64_t asked = ask_and_leave();
    while (is_silent(asked))
        move();
    join(0, UID + 1);
    w.board[0]->ops->gone(w.board[0], 1, asked + 100000);
    assert_int_equal(silent_since(asked + 500000), asked + 500000);
}

static void check_still_silent(uint64_t asked)
{
    const hki_link *l = hki_job_link(job_of_0(), 1);
    assert_true(l->fd >= 0);
    UNTIL(l->fd < 0);
    assert_true(is_silent(asked));
}

static void a_reset_after_the_end_is_no_answer(void **state)
{
    const uint64_t asked = ask_and_leave();
    leave(1);
    w.end[1]->ops->close(w.end[1]);
    w.end[1] = NULL;
    check_still_silent(asked);
}

static void another_process_does_not_answer_after_the_end(void **state)
{
    w.peer[1].token++;
    update_peers();
    check_still_silent(ask_and_leave());
}

static void goodbye_is_no_failure(void **state)
{
    hki_failure_report n;
    deliver(1, SLOT);
    assert_int_equal(send_message(w.port[0], 1, 2, SLOT), HKI_GO);
    leave(0);
    UNTIL(w.board[1]->ops->gone(w.board[1], 0, hki_now_us()) == HK_PEER_LEFT);
    assert_int_equal(take_message(w.port[1], 0, 2, SLOT), HKI_GO);
    assert_false(hears(1, &n, UINT64_MAX));
}

static void a_link_that_breaks_in_a_message_is_a_lost_peer(void **state)
{
    hki_failure_report n;
    deliver(1, 100);
    hki_link *l = hki_shared_link(comm(0), 1);
    const ssize_t written = l->seal ? hki_seal_write2(l->seal, l->fd, "", 1, NULL, 0)
                                    : hki_sock_write(l->fd, "", 1);
    assert_int_equal(written, 1);
    hki_link_broke(l);
    UNTIL(remote(1)->others[0].lost_us);
    assert_false(hears(1, &n, remote(1)->others[0].lost_us)); /* who knows why may say */
    assert_true(hears(1, &n, UINT64_MAX));
    assert_int_equal(n.status, HK_PEER_LOST);
    assert_int_equal(n.culprit, 0);
}

/* Rank 1 has welcomed a link of rank 0, which has not read that yet. */
static hki_link *greet_one(void)
{
    assert_int_equal(send_message(w.port[0], 1, 1, 100), HKI_GO);
    hki_link *l = hki_shared_link(comm(0), 1);
    while (l->state == HKI_DIALING)
        w.end[0]->ops->progress(w.end[0]);
    while (!hki_shared_link(comm(1), 0))
        w.end[1]->ops->progress(w.end[1]);
    assert_int_equal(l->state, HKI_GREETING);
    return l;
}

/* A look may have begun before the link did, or long after its answer came. */
static void no_look_breaks_a_link_that_is_answered(void **state)
{
    hki_failure_report n;
    const hki_link *l = greet_one();
    const int fd = l->fd;
    assert_false(hears(0, &n, l->since_us - 1));
    assert_int_equal(l->fd, fd);
    assert_false(hears(0, &n, UINT64_MAX));
    assert_int_equal(l->fd, fd);
    assert_int_equal(l->state, HKI_UP);
}

static void who_dials_again_is_not_lost(void **state)
{
    hki_failure_report n;
    hki_link_broke(greet_one());
    for (hki_link *in = hki_shared_link(comm(1), 0); in->state == HKI_UP;)
        w.end[1]->ops->progress(w.end[1]);
    assert_false(hears(1, &n, UINT64_MAX));
    assert_false(hears(0, &n, hki_now_us())); /* dials */
    UNTIL(take_message(w.port[1], 0, 1, 100) == HKI_GO);
    assert_false(hears(1, &n, UINT64_MAX));
}

/* A process that has ended has died or has left. Only who needs it asks whether it has gone. */
static void nobody_listens_there_any_more(void **state)
{
    hki_failure_report n;
    hki_board *b = w.board[0];
    leave(1);
    w.end[1]->ops->close(w.end[1]);
    w.end[1] = NULL;
    while (b->ops->gone(b, 1, hki_now_us()) != HK_PEER_LOST)
        move();
    assert_false(hears(0, &n, UINT64_MAX));
    process(0)->has_broken = true; /* a link of another communicator */
    assert_true(hears(0, &n, UINT64_MAX));
    assert_int_equal(n.culprit, 1);
}

/* It may have died just as this rank connected: that must show before long. */
static void an_attempt_is_repeated_at_once_if_a_link_broke(void **state)
{
    hki_link *l = hki_remote_dial(remote(0), 1);
    hki_link_broke(l);
    assert_int_equal(w.board[0]->ops->gone(w.board[0], 1, hki_now_us()), HK_OK);
    assert_true(l->fd < 0);
    remote(0)->job->has_broken = process(0)->has_broken = true;
    assert_int_equal(w.board[0]->ops->gone(w.board[0], 1, hki_now_us()), HK_OK);
    assert_true(l->fd >= 0);
}

/* Somebody puts bytes of his own into the connection. */
static void a_changed_record_is_no_message(void **state)
{
    hki_failure_report n;
    SKIP_IF(!w.job->name, "needs libcrypto");
    deliver(0, 8);
    const hki_link *l = hki_shared_link(comm(0), 1);
    const uint8_t record[100] = {8};
    assert_int_equal(hki_write_full(l->fd, record, sizeof record, UINT64_MAX), 0);
    UNTIL(hears(1, &n, hki_now_us()));
    assert_int_equal(n.status, HK_CORRUPT);
    assert_int_equal(n.culprit, 0);
}

/* ---- Too few descriptors */

/* From now on there are only the descriptors that are open now. */
static struct rlimit use_up_descriptors(void)
{
    struct rlimit usual, tight;
    const int next = hki_epoll();
    hki_close(next);
    assert_int_equal(getrlimit(RLIMIT_NOFILE, &usual), 0);
    tight = usual;
    tight.rlim_cur = (rlim_t)next;
    assert_int_equal(setrlimit(RLIMIT_NOFILE, &tight), 0);
    return usual;
}

/* Rank r has to give up once it has been without them for long. */
static void check_gives_up(uint32_t r)
{
    hki_failure_report n;
    assert_false(hears(r, &n, hki_now_us()));
    comm(r)->starving_us = 0;
    assert_true(hears(r, &n, hki_now_us()));
    assert_int_equal(n.status, HK_SYSTEM);
    assert_int_equal(n.culprit, r);
}

/* Tries again until the message is there. */
static void check_arrives(const struct rlimit *usual)
{
    hki_failure_report n;
    assert_int_equal(setrlimit(RLIMIT_NOFILE, usual), 0);
    comm(0)->starved_us = comm(1)->starved_us = 0;
    while (take_message(w.port[1], 0, 1, SLOT) != HKI_GO) {
        assert_false(hears(0, &n, hki_now_us()));
        move();
    }
}

static void no_descriptor_to_dial(void **state)
{
    hki_failure_report n;
    const struct rlimit usual = use_up_descriptors();
    assert_int_equal(send_message(w.port[0], 1, 1, SLOT), HKI_GO);
    assert_false(hears(0, &n, hki_now_us()));
    assert_true(comm(0)->starved_us);
    check_gives_up(0);
    check_arrives(&usual);
}

static void no_descriptor_to_accept(void **state)
{
    assert_int_equal(send_message(w.port[0], 1, 1, SLOT), HKI_GO);
    const struct rlimit usual = use_up_descriptors();
    UNTIL(comm(1)->starved_us);
    UNTIL(remote(0)->others[1].answered_us); /* it is neither stopped nor lost */
    check_gives_up(1);
    check_arrives(&usual);
}

/* Many may ask a rank that has no descriptor left. Each is answered at once, one after another. */
static void who_asks_does_not_keep_the_last_descriptor(void **state)
{
    const uint64_t begin = hki_now_us();
    const hki_tcp *asked = (const hki_tcp *)w.end[1];
    SKIP_IF(!w.job->name, "needs libcrypto");
    w.board[0]->ops->gone(w.board[0], 1, begin);
    w.board[0]->ops->gone(w.board[0], 1, begin + 50000);
    const hki_link *l = control_link(0);
    const struct rlimit usual = use_up_descriptors();
    while (l->state == HKI_DIALING)
        w.end[0]->ops->progress(w.end[0]);
    while (!hki_poll_fd(l->fd, false, 0))
        w.end[1]->ops->progress(w.end[1]);
    assert_int_equal(asked->door->n, 0);
    assert_true(asked->spare >= 0);
    while (is_silent(begin + 50000))
        w.end[0]->ops->progress(w.end[0]);
    assert_int_equal(setrlimit(RLIMIT_NOFILE, &usual), 0);
}

/* Those who connect take turns on the last descriptor. Meanwhile the listener is not ready, so
 * that nobody who waits spins. */
static void a_stranger_has_the_last_descriptor(void **state)
{
    uint64_t ready[64];
    const hki_acceptor *door = ((const hki_tcp *)w.end[1])->door;
    int stranger[2];
    for (int k = 0; k < 2; k++) {
        assert_true((stranger[k] = hki_tcp_dial("127.0.0.1", w.end[1]->port)) >= 0);
        assert_int_equal(hki_write_full(stranger[k], "x", 1, hki_now_us() + 5000000), 0);
    }
    const struct rlimit usual = use_up_descriptors();
    UNTIL(door->n);
    const uint64_t first_us = door->pending[0].since_us;
    move();
    assert_int_equal(door->n, 1);
    assert_int_equal(door->pending[0].since_us, first_us);
    assert_int_equal(hki_epoll_wait(w.epoll[1], ready, HKI_COUNT(ready), 0), 0);
    hki_close(stranger[0]);
    UNTIL(door->n && door->pending[0].since_us != first_us);
    assert_int_equal(setrlimit(RLIMIT_NOFILE, &usual), 0);
    hki_close(stranger[1]);
}

/* ---- Strangers: sockets whose other end the test holds */

static hki_hello hello_to_0(void) { return (hki_hello){.uid = UID, .token = TOKEN, .from = 1}; }

static hki_link *accepted(int *stranger)
{
    int fd[2];
    assert_int_equal(socketpair(AF_UNIX, SOCK_STREAM | SOCK_CLOEXEC | SOCK_NONBLOCK, 0, fd), 0);
    *stranger = fd[1];
    hki_link *l = hki_link_new((hki_tcp *)w.end[0], fd[0]);
    assert_non_null(l);
    return l;
}

static bool say(int stranger, const hki_hello *h)
{
    uint8_t bytes[HKI_HELLO];
    hki_hello_pack(h, bytes);
    return hki_sock_write(stranger, bytes, sizeof bytes) == sizeof bytes;
}

/* What the end answers to the hello. */
static uint32_t answer_to(const hki_hello *h, hki_link_state *state)
{
    uint8_t bytes[HKI_HELLO];
    hki_hello answer = {0};
    int stranger;
    hki_link *l = accepted(&stranger);
    assert_true(say(stranger, h));
    hki_link_read(l);
    *state = l->state;
    if (hki_sock_read(stranger, bytes, sizeof bytes) == sizeof bytes)
        assert_true(hki_hello_parse(bytes, &answer));
    hki_close(stranger);
    return answer.welcome;
}

static void only_who_is_meant_is_let_in(void **state)
{
    hki_link_state now;
    hki_hello h = hello_to_0();
    assert_int_equal(answer_to(&h, &now), 1);
    assert_int_equal(now, HKI_UP);
    const hki_hello wrong[] = {
        {.uid = UID, .token = TOKEN, .from = 0},                      /* this very rank */
        {.uid = UID, .token = TOKEN, .from = 2},                      /* no such rank */
        {.uid = UID, .token = TOKEN, .from = 1, .channel = 3},        /* no such channel */
        {.uid = UID, .token = TOKEN, .from = 1, .index = UINT32_MAX}, /* no such socket */
    };
    for (size_t k = 0; k < HKI_COUNT(wrong); k++) {
        assert_int_equal(answer_to(&wrong[k], &now), 2);
        assert_int_equal(now, HKI_CLOSED);
    }
    h.uid++; /* a communicator that may yet come to be */
    assert_int_equal(answer_to(&h, &now), 0);
    assert_int_equal(now, HKI_PARKED);
}

static void bytes_that_are_no_hello(void **state)
{
    uint8_t junk[200];
    int stranger;
    hki_link *l = accepted(&stranger);
    write_message(junk, sizeof junk, 3, 3);
    assert_int_equal(hki_sock_write(stranger, junk, HKI_HELLO - 1), HKI_HELLO - 1);
    hki_link_read(l);
    assert_int_equal(l->state, HKI_GREETING); /* the rest may be on its way */
    assert_int_equal(hki_sock_write(stranger, junk, 1), 1);
    hki_link_read(l);
    assert_int_equal(l->state, HKI_CLOSED);
    hki_close(stranger);
}

static void bytes_that_are_no_frame(void **state)
{
    static const hki_frame wrong[] = {
        {.kind = HKI_FRAME_DATA, .bytes = SLOT + 1}, /* longer than messages are */
        {.kind = HKI_FRAME_FAIL, .bytes = 4},
        {.kind = HKI_FRAME_CALL, .bytes = 4},
        {.kind = 77},
    };
    for (size_t k = 0; k < HKI_COUNT(wrong); k++) {
        uint8_t head[HKI_FRAME_HEAD];
        int stranger;
        hki_failure_report n;
        hki_link *l = accepted(&stranger);
        const hki_hello h = hello_to_0();
        assert_true(say(stranger, &h));
        hki_frame_pack(&wrong[k], head);
        assert_int_equal(hki_sock_write(stranger, head, sizeof head), sizeof head);
        hki_link_read(l);
        assert_int_equal(l->state, HKI_CLOSED);
        assert_true(hears(0, &n, hki_now_us()));
        assert_int_equal(n.status, HK_CORRUPT);
        assert_int_equal(n.culprit, 1);
        remote(0)->heard = false;
        hki_close(stranger);
    }
}

/* Somebody on the way sends a message twice. Who has taken it may have freed the memory that it was
 * stored in: the rest of the second one must not go there. began: before the place was known. */
static void send_twice(bool began)
{
    static uint8_t bytes[HKI_FRAME_HEAD + SLOT], place[SLOT], later[SLOT];
    const hki_frame f = {.kind = HKI_FRAME_DATA, .bytes = SLOT, .fingerprint = 1, .extra = 1};
    const hki_hello h = hello_to_0();
    const size_t part = HKI_FRAME_HEAD + 1000;
    hki_port *p = w.port[0];
    hki_failure_report n;
    hki_msg m;
    int stranger;
    hki_link *l = accepted(&stranger);
    hki_frame_pack(&f, bytes);
    assert_true(say(stranger, &h));
    if (!began) p->ops->expect(p, 1, place, SLOT, 0, 1);
    for (size_t sent = 0; sent < sizeof bytes + part;) {
        const size_t at = sent % sizeof bytes, end = sent < sizeof bytes ? sizeof bytes : part;
        if (began && sent > part) p->ops->expect(p, 1, place, SLOT, 0, 1);
        const ssize_t k = hki_sock_write(stranger, bytes + at, hki_min(end - at, part + 1));
        assert_true(k >= 0);
        sent += (size_t)k;
        hki_link_read(l);
    }
    assert_int_equal(p->ops->peek(p, 1, &m), HKI_GO);
    p->ops->release(p, 1);
    if (p->status) break_rank(0, &(hki_failure_report){.status = p->status, .culprit = 1});
    memset(place, 0xee, SLOT);
    memset(later, 0xee, SLOT);
    hki_sock_write(stranger, bytes + part, 10000);
    hki_link_read(l);
    assert_memory_equal(place, later, SLOT);
    hears(0, &n, 0);
    hki_close(stranger);
}

static void a_place_is_for_one_message(void **state) { send_twice(false); }
static void a_place_comes_too_late(void **state) { send_twice(true); }

/* A stranger who says hello again and again, and is gone before the first is answered. */
static void one_hello_is_answered_at_most(void **state)
{
    int stranger;
    hki_link *l = accepted(&stranger);
    hki_hello h = hello_to_0();
    h.token++;
    for (int k = 0; k < 60; k++)
        assert_true(say(stranger, &h));
    hki_close(stranger);
    hki_link_read(l);
    assert_int_equal(l->state, HKI_CLOSED);
    assert_true(l->notes_bytes <= HKI_HELLO);
}

/* The same, to a communicator that has ended, by somebody who does not read the answers. */
static void the_end_is_told_once(void **state)
{
    int stranger;
    const hki_hello h = hello_to_0();
    leave(0);
    hki_link *l = accepted(&stranger);
    for (int k = 0; k < 10000 && l->state != HKI_CLOSED; k++) {
        if (say(stranger, &h)) hki_link_read(l);
        assert_true(l->notes_bytes <= HKI_NOTES);
    }
    assert_int_equal(l->state, HKI_CLOSED);
    hki_close(stranger);
}

/* The attempt that is replaced must not stay in the communicator's table when it is freed. */
static void no_memory_for_who_dials_again(void **state)
{
    int stranger[2];
    const hki_hello h = hello_to_0();
    hki_link **at = &comm(0)->in[hki_tcp_at(comm(0), 0, 1, 0)];
    hki_link *first = accepted(&stranger[0]);
    assert_true(say(stranger[0], &h));
    hki_link_read(first);
    assert_ptr_equal(*at, first);
    hki_link *second = accepted(&stranger[1]);
    assert_true(say(stranger[1], &h));
    hki_alloc_fail_at(1);
    hki_link_read(second);
    hki_alloc_fail_at(0);
    assert_int_equal(first->state, HKI_CLOSED);
    assert_int_equal(second->state, HKI_CLOSED);
    assert_null(*at);
    close_pair(stranger);
}

#define TEST(f) cmocka_unit_test_setup_teardown(f, open_two, close_two)

#define PRIVATE(f) cmocka_unit_test_setup_teardown(f, open_private, close_two)

int main(void)
{
    const struct CMUnitTest tests[] = {
        TEST(the_order_is_kept),
        TEST(others_have_their_turn),
        TEST(sockets_neither_hold_back_nor_fall_silent),
        TEST(an_address_that_works_is_kept),
        TEST(a_full_lane_names_its_reader),
        TEST(lent_memory_is_settled_once_it_has_left),
        TEST(a_rank_that_fails_has_its_memory_back),
        TEST(an_expected_message_is_stored_in_place),
        TEST(a_failure_report_reaches_the_other),
        TEST(who_asks_hears_what_the_other_does),
        TEST(who_is_told_a_call_tells_its_own),
        TEST(who_asks_too_early_hears_that_the_process_lives),
        TEST(a_rank_that_has_just_refused_is_not_stopped),
        TEST(an_answer_is_read_before_anybody_is_lost),
        TEST(a_refusal_is_read_before_a_host_is_unreachable),
        PRIVATE(another_process_does_not_answer_for_it),
        TEST(silence_goes_on_in_the_next_communicator),
        TEST(an_answer_may_come_after_the_end),
        TEST(a_reset_after_the_end_is_no_answer),
        PRIVATE(another_process_does_not_answer_after_the_end),
        TEST(goodbye_is_no_failure),
        TEST(a_link_that_breaks_in_a_message_is_a_lost_peer),
        TEST(no_look_breaks_a_link_that_is_answered),
        TEST(who_dials_again_is_not_lost),
        TEST(nobody_listens_there_any_more),
        TEST(an_attempt_is_repeated_at_once_if_a_link_broke),
        TEST(no_descriptor_to_dial),
        TEST(no_descriptor_to_accept),
        TEST(a_stranger_has_the_last_descriptor),
        TEST(only_who_is_meant_is_let_in),
        TEST(bytes_that_are_no_hello),
        TEST(bytes_that_are_no_frame),
        TEST(a_place_is_for_one_message),
        TEST(a_place_comes_too_late),
        TEST(one_hello_is_answered_at_most),
        TEST(the_end_is_told_once),
        TEST(no_memory_for_who_dials_again),
        PRIVATE(the_order_is_kept),
        PRIVATE(a_full_lane_names_its_reader),
        PRIVATE(an_expected_message_is_stored_in_place),
        PRIVATE(a_failure_report_reaches_the_other),
        PRIVATE(goodbye_is_no_failure),
        PRIVATE(a_link_that_breaks_in_a_message_is_a_lost_peer),
        PRIVATE(a_changed_record_is_no_message),
        PRIVATE(who_asks_does_not_keep_the_last_descriptor),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
