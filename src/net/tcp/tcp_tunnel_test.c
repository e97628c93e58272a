/* SPDX-License-Identifier: Apache-2.0
 * Later communicators send through the first one's connection, and stay independent of it. */
#include "net/tcp/pair_test.h"
#include "test.h"

#include <sys/socket.h>
#include <unistd.h>

typedef struct pair_group {
    hki_bulletin bulletin[2];
    hki_board *board[2];
    hki_port *port[2];
} pair_group;

static void join_group(pair_group *g, uint32_t r, uint64_t uid)
{
    const hki_shape shape =
        {.uid = uid, .ranks = 2, .rank = r, .channels = 2, .slots = 8, .slot_bytes = SLOT};
    const hki_joining with = {.job = w.job, .shape = &shape, .peers = w.peers};
    g->bulletin[r] = (hki_bulletin){0};
    hki_bulletin_open(&g->bulletin[r], uid);
    g->board[r] = hki_control_join_remote(&with, w.end[r], &g->bulletin[r]);
    g->port[r] = hki_tcp_port(g->board[r]->context, 0);
}

static void leave_group(pair_group *g, uint32_t r)
{
    g->port[r]->ops->close(g->port[r]);
    g->board[r]->ops->leave(g->board[r]);
}

static hki_link *link_of(const pair_group *g, uint32_t r)
{
    return hki_shared_link(g->board[r]->context, !r);
}

static uint32_t sockets(uint32_t r)
{
    uint32_t n = 0;
    for (const hki_link *l = ((hki_tcp *)w.end[r])->links; l; l = l->next)
        n += l->fd >= 0 && !l->carrier;
    return n;
}

/* Moves both ranks, and checks as a waiting rank does. Returns whether the group has failed. */
static bool step(const pair_group *g)
{
    hki_failure_report report;
    move();
    return g->board[0]->ops->failed(g->board[0], &report, hki_now_us()) ||
           g->board[1]->ops->failed(g->board[1], &report, hki_now_us());
}

static void exchange(const pair_group *g, uint32_t number)
{
    for (uint32_t r = 0; r < 2; r++)
        assert_int_equal(send_message(g->port[r], !r, number, 100), HKI_GO);
    for (uint32_t r = 0; r < 2; r++)
        while (take_message(g->port[r], !r, number, 100) != HKI_GO)
            assert_false(step(g));
}

/* Both ranks open the link at once. */
static void open_group(pair_group *g, uint64_t uid)
{
    for (uint32_t r = 0; r < 2; r++)
        join_group(g, r, uid);
    exchange(g, 0);
}

static void close_group(pair_group *g)
{
    for (uint32_t r = 0; r < 2; r++)
        leave_group(g, r);
}

static void test_groups_open_no_socket(void **state)
{
    deliver(0, 8);
    for (uint64_t uid = 100; uid < 300; uid++) {
        pair_group g;
        open_group(&g, uid);
        assert_int_equal(sockets(0) + sockets(1), 2);
        close_group(&g);
    }
    deliver(1, 8);
    assert_false(process(0)->has_broken || process(1)->has_broken);
    assert_false(process(0)->unannounced || process(1)->unannounced);
}

static void test_a_message_waits_for_a_late_rank(void **state)
{
    pair_group g;
    deliver(0, 8);
    join_group(&g, 1, 100);
    assert_int_equal(send_message(g.port[1], 0, 0, 8), HKI_GO);
    for (uint32_t k = 1; k < 100; k++)
        deliver(k, 8);
    assert_int_equal(comm(0)->tcp->parked, 1);
    join_group(&g, 0, 100);
    UNTIL(take_message(g.port[0], 1, 0, 8) == HKI_GO);
    assert_int_equal(sockets(0), 1);
    close_group(&g);
}

/* The socket's buffers are small, so the carrier is often in the middle of a frame. */
static void test_random_traffic_keeps_each_order(void **state)
{
    enum { GROUPS = 3, PORTS = 2 * (GROUPS + 1), MESSAGES = 1000 };
    static const size_t sizes[] = {0, 8, 4000, HKI_SHARED_BYTES, HKI_SHARED_BYTES};
    pair_group g[GROUPS];
    hki_port *port[PORTS] = {w.port[0], w.port[1]};
    uint32_t sent[PORTS] = {1}, taken[PORTS] = {0, 1};
    deliver(0, 8);
    for (uint32_t i = 2; i < PORTS; i++) {
        join_group(&g[i / 2 - 1], i % 2, 100 + i / 2);
        port[i] = g[i / 2 - 1].port[i % 2];
        setsockopt(hki_shared_link(comm(i % 2), !(i % 2))->fd, SOL_SOCKET, SO_SNDBUF, &(int){4096},
                   sizeof(int));
    }
    hki_prng chance = {.state = 73};
    for (uint32_t done = 0; done < PORTS;) {
        const uint32_t i = (uint32_t)hki_prng_below(&chance, PORTS);
        const uint64_t action = hki_prng_below(&chance, 3);
        if (!action) move();
        for (uint64_t burst = hki_prng_below(&chance, 12); action && burst--;) {
            uint32_t *k = action == 1 ? &sent[i] : &taken[i];
            const size_t bytes = sizes[hki_mix(*k / 5, 1) % HKI_COUNT(sizes)];
            if (*k == MESSAGES ||
                (action == 1 ? send_message : take_message)(port[i], !(i % 2), *k, bytes) != HKI_GO)
                break;
            done += ++*k == MESSAGES && action == 2;
        }
    }
    for (uint32_t i = 0; i < GROUPS; i++) {
        assert_non_null(link_of(&g[i], 0)->carrier);
        close_group(&g[i]);
    }
}

static void test_unread_messages_block_no_other_group(void **state)
{
    pair_group stuck, g;
    deliver(0, 8);
    open_group(&stuck, 100);
    for (uint32_t k = 1; k <= HKI_SHARED_CREDITS; k++) {
        UNTIL(send_message(stuck.port[0], 1, k, HKI_SHARED_BYTES) == HKI_GO);
        UNTIL(send_message(w.port[0], 1, k, HKI_SHARED_BYTES) == HKI_GO);
    }
    open_group(&g, 101);
    for (uint32_t k = 1; k < 100; k++)
        exchange(&g, k);
    close_group(&g);
    for (uint32_t k = 1; k <= HKI_SHARED_CREDITS; k++)
        UNTIL(take_message(stuck.port[1], 0, k, HKI_SHARED_BYTES) == HKI_GO);
    close_group(&stuck);
}

static void test_a_carrier_lasts_as_long_as_its_tunnels(void **state)
{
    pair_group g;
    deliver(0, 8);
    open_group(&g, 100);
    leave(0);
    assert_int_equal(send_message(w.port[1], 0, 0, HKI_SHARED_BYTES), HKI_GO); /* for nobody */
    exchange(&g, 1);
    leave(1);
    exchange(&g, 2);
    const hki_link *carrier = link_of(&g, 0)->carrier;
    assert_null(carrier->comm);
    leave_group(&g, 0);
    assert_int_equal(carrier->state, HKI_CLOSED);
    UNTIL(!link_of(&g, 1)->carrier);
    assert_true(hki_remote_of(g.board[1])->others[0].left);
    leave_group(&g, 1);
}

static void test_a_failure_stays_in_its_group(void **state)
{
    pair_group g;
    hki_failure_report report;
    deliver(0, 8);
    open_group(&g, 100);
    (g.board[0]->ops->fail)(g.board[0], &(hki_failure_report){.status = HK_TIMEOUT}, false);
    UNTIL(g.board[1]->ops->failed(g.board[1], &report, 0));
    assert_int_equal(report.status, HK_TIMEOUT);
    close_group(&g);
    deliver(1, 8);
    assert_false(hears(0, &report, hki_now_us()) || hears(1, &report, hki_now_us()));

    open_group(&g, 101);
    break_rank(0, &(hki_failure_report){.status = HK_TIMEOUT});
    UNTIL(hears(1, &report, 0));
    exchange(&g, 1);
    close_group(&g);
}

static void test_tunnels_reopen_when_the_socket_ends(void **state)
{
    pair_group g;
    deliver(0, 8);
    open_group(&g, 100);
    assert_int_equal(send_message(g.port[0], 1, 1, 100), HKI_GO); /* unread in the socket */
    shutdown(link_of(&g, 0)->fd, SHUT_WR);
    shutdown(link_of(&g, 1)->fd, SHUT_WR);
    UNTIL(!link_of(&g, 0)->carrier && !link_of(&g, 1)->carrier);
    assert_int_equal(take_message(g.port[1], 0, 1, 100), HKI_GO);
    exchange(&g, 2);
    close_group(&g);
}

static void test_a_message_that_the_socket_has_lost_fails_its_group(void **state)
{
    pair_group g;
    deliver(0, 8);
    open_group(&g, 100);
    assert_int_equal(send_message(g.port[0], 1, 1, 100), HKI_GO);
    hki_link *carrier = link_of(&g, 1)->carrier;
    hki_link_discard_input(carrier);
    hki_link_broke(carrier);
    while (!step(&g)) {
    }
    assert_int_equal(take_message(g.port[1], 0, 1, 100), HKI_NOT_YET);
    close_group(&g);
}

/* Otherwise a busy group could delay the teardown of another for ever. */
static void test_only_a_groups_own_bytes_are_awaited(void **state)
{
    pair_group early, late;
    deliver(0, 8);
    open_group(&early, 100);
    open_group(&late, 101);
    assert_int_equal(send_message(early.port[0], 1, 1, 100), HKI_GO);
    assert_int_equal(send_message(late.port[0], 1, 1, 4000), HKI_GO);
    assert_true(hki_link_has_queued(link_of(&late, 0), 1));
    assert_false(hki_link_has_queued(link_of(&early, 0), 4000));
    assert_true(hki_link_has_queued(link_of(&early, 0), 4200));
    close_group(&early);
    close_group(&late);
}

static void test_a_tunnel_cannot_name_another_job(void **state)
{
    uint8_t hello[HKI_HELLO];
    deliver(0, 8);
    hki_link *carrier = hki_shared_link(comm(1), 0);
    hki_hello h = {.uid = 100, .token = TOKEN + 1, .to = 1, .channel = 2, .key = w.job->name ^ 2};
    hki_hello_pack(&h, hello);
    assert_false(hki_tunnel_admit(carrier, &(hki_frame){.bytes = HKI_HELLO, .seq = 3}, hello));
    h.key = w.job->name;
    hki_hello_pack(&h, hello);
    assert_false(hki_tunnel_admit(carrier, &(hki_frame){.bytes = HKI_HELLO, .seq = 3}, hello));
    assert_false(hki_tunnel_admit(carrier, &(hki_frame){.bytes = HKI_HELLO, .seq = 4}, hello));
    assert_true(hki_tunnel_admit(carrier, &(hki_frame){.bytes = HKI_HELLO, .seq = 5}, hello));
}

#define PRIVATE(name) ((struct CMUnitTest){#name "_encrypted", name, open_private, close_two, NULL})
#define BOTH(name) cmocka_unit_test_setup_teardown(name, open_two, close_two), PRIVATE(name)

int main(void)
{
    const struct CMUnitTest tests[] = {
        BOTH(test_groups_open_no_socket),
        BOTH(test_a_message_waits_for_a_late_rank),
        BOTH(test_random_traffic_keeps_each_order),
        BOTH(test_unread_messages_block_no_other_group),
        BOTH(test_a_carrier_lasts_as_long_as_its_tunnels),
        BOTH(test_a_failure_stays_in_its_group),
        BOTH(test_tunnels_reopen_when_the_socket_ends),
        BOTH(test_a_message_that_the_socket_has_lost_fails_its_group),
        BOTH(test_only_a_groups_own_bytes_are_awaited),
        PRIVATE(test_a_tunnel_cannot_name_another_job)};
    alarm(60); /* a blocked message would be awaited forever */
    return cmocka_run_group_tests(tests, NULL, NULL);
}
