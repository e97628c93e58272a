/* SPDX-License-Identifier: Apache-2.0
 * The small messages of all channels take one connection, and block each other nowhere. */
#include "net/tcp/pair_test.h"
#include "test.h"

#include <unistd.h>

static uint32_t data_links(uint32_t r)
{
    uint32_t n = 0;
    for (const hki_link *l = comm(r)->tcp->links; l; l = l->next)
        n += l->comm == comm(r);
    return n;
}

static void pass(hki_port *from, hki_port *to, uint32_t number, size_t bytes)
{
    UNTIL(send_message(from, to->rank, number, bytes) == HKI_GO);
    UNTIL(take_message(to, from->rank, number, bytes) == HKI_GO);
}

static void test_all_channels_and_directions_take_one_connection(void **state)
{
    hki_port *other[] = {hki_tcp_port(comm(0), 1), hki_tcp_port(comm(1), 1)};
    for (uint32_t k = 0; k < 600; k++) /* one way, so the credits return in frames of their own */
        pass(w.port[1], w.port[0], k, k % 2 ? HKI_SHARED_BYTES : 0);
    for (uint32_t k = 0; k < 600; k++)
        pass(other[k % 2], other[!(k % 2)], k, 100);
    for (uint32_t r = 0; r < 2; r++) {
        assert_int_equal(data_links(r), 1);
        other[r]->ops->close(other[r]);
    }
}

/* Channel 0 is filled until its sender must wait, and is read last. */
static void test_unread_messages_block_no_other_channel(void **state)
{
    hki_port *from = hki_tcp_port(comm(0), 1), *to = hki_tcp_port(comm(1), 1);
    uint32_t sent = 0;
    for (uint32_t refused = 0; refused < 100; move()) {
        const bool went = send_message(w.port[0], 1, sent, HKI_SHARED_BYTES) == HKI_GO;
        sent += went;
        refused = went ? 0 : refused + 1;
    }
    assert_true(sent > HKI_SHARED_CREDITS);
    for (uint32_t k = 0; k < 100; k++) {
        pass(from, to, k, 8);
        pass(to, from, k, 8);
    }
    for (uint32_t k = 0; k < sent; k++)
        UNTIL(take_message(w.port[1], 0, k, HKI_SHARED_BYTES) == HKI_GO);
    from->ops->close(from);
    to->ops->close(to);
}

static void test_one_unread_message_takes_one_credit(void **state)
{
    hki_port *from = hki_tcp_port(comm(0), 1), *to = hki_tcp_port(comm(1), 1);
    assert_int_equal(send_message(w.port[0], 1, 0, 8), HKI_GO);
    for (uint32_t k = 0; k < 600; k++)
        pass(from, to, k, 8);
    assert_int_equal(data_links(0), 1);
    assert_int_equal(take_message(w.port[1], 0, 0, 8), HKI_GO);
    from->ops->close(from);
    to->ops->close(to);
}

/* Both ranks may dial at once, and each FIFO changes its link with the size and the credits. */
static void test_random_traffic_keeps_each_order(void **state)
{
    static const size_t sizes[] = {0, 8, 8, 8, 4000, HKI_SHARED_BYTES, HKI_SHARED_BYTES + 1};
    hki_port *port[] = {w.port[0], w.port[1], hki_tcp_port(comm(0), 1), hki_tcp_port(comm(1), 1)};
    uint32_t sent[4] = {0}, taken[4] = {0};
    hki_prng chance = {.state = 56};
    for (uint32_t done = 0; done < 4;) {
        const uint32_t i = (uint32_t)hki_prng_below(&chance, 4), peer = !(i % 2);
        const uint64_t action = hki_prng_below(&chance, 3);
        if (!action) move();
        for (uint64_t burst = hki_prng_below(&chance, 24); burst--;) {
            uint32_t *k = action == 1 ? &sent[i] : &taken[i];
            const size_t bytes = sizes[hki_mix(*k / 5, 1) % HKI_COUNT(sizes)];
            if (!action || *k == 2000 ||
                (action == 1 ? send_message : take_message)(port[i], peer, *k, bytes) != HKI_GO)
                break;
            done += ++*k == 2000 && action == 2;
        }
    }
    port[2]->ops->close(port[2]);
    port[3]->ops->close(port[3]);
}

/* The ranks take the steps of their handshakes in a random order. */
static void test_ranks_that_dial_at_once_keep_one_link(void **state)
{
    for (uint64_t seed = 0; seed < 100; seed++) {
        hki_failure_report report;
        assert_int_equal(close_two(state) || (seed % 2 ? open_two : open_private)(state), 0);
        for (uint32_t r = 0; r < 2; r++)
            assert_int_equal(send_message(w.port[r], !r, 0, 8), HKI_GO);
        for (hki_prng chance = {.state = seed}; hki_prng_below(&chance, 9);) {
            const uint64_t r = hki_prng_below(&chance, 2);
            w.end[r]->ops->progress(w.end[r]);
        }
        for (uint32_t r = 0; r < 2; r++)
            UNTIL(take_message(w.port[r], !r, 0, 8) == HKI_GO);
        for (uint32_t r = 0; r < 2; r++) {
            assert_false(hears(r, &report, hki_now_us()));
            assert_int_equal(data_links(r), 1);
            assert_false(process(r)->has_broken);
        }
    }
}

/* Rank 0 stops in the middle of its handshake, so rank 1 dials after all. */
static void test_a_rank_yields_to_a_handshake_for_a_while(void **state)
{
    SKIP_IF(!hki_crypto_load(), "needs libcrypto");
    for (uint32_t r = 0; r < 2; r++)
        assert_int_equal(send_message(w.port[r], !r, 0, 8), HKI_GO);
    const hki_link *lower = hki_shared_link(comm(0), 1), *higher = hki_shared_link(comm(1), 0);
    while (lower->state == HKI_DIALING)
        w.end[0]->ops->progress(w.end[0]);
    while (!higher->yields_until_us)
        w.end[1]->ops->progress(w.end[1]);
    hki_tcp_sweep(comm(1)->tcp, hki_now_us());
    assert_int_equal(higher->fd, -1);
    hki_tcp_sweep(comm(1)->tcp, higher->yields_until_us);
    assert_true(higher->fd >= 0 && higher->dialer.next == 1);
    for (uint32_t r = 0; r < 2; r++)
        UNTIL(take_message(w.port[r], !r, 0, 8) == HKI_GO);
}

static void test_a_message_for_no_channel_is_corrupt(void **state)
{
    uint8_t header[HKI_FRAME_HEAD];
    hki_failure_report report;
    deliver(0, 8);
    hki_frame_pack(&(hki_frame){.kind = HKI_FRAME_DATA, .is_shared = true, .channel = 2}, header);
    const int fd = hki_shared_link(comm(0), 1)->fd;
    assert_int_equal(hki_write_full(fd, header, sizeof header, UINT64_MAX), 0);
    UNTIL(hears(1, &report, hki_now_us()));
    assert_int_equal(report.status, HK_CORRUPT);
}

/* Rank 1 never answers, so the messages stay queued. */
static void test_after_a_failure_only_sends_are_awaited(void **state)
{
    hki_port *p2p = hki_tcp_port(comm(0), 1);
    assert_int_equal(send_message(w.port[0], 1, 0, 8), HKI_GO);
    atomic_store(&w.bulletin[0].keeps_p2p, true);
    break_rank(0, &(hki_failure_report){.status = HK_TIMEOUT});
    assert_int_equal(p2p->ops->unread(p2p, 1), 0);
    assert_int_equal(send_message(p2p, 1, 0, 8), HKI_GO);
    assert_int_not_equal(p2p->ops->unread(p2p, 1), 0);
    p2p->ops->close(p2p);
}

#define TEST(name) cmocka_unit_test_setup_teardown(name, open_two, close_two)
#define PRIVATE(name) ((struct CMUnitTest){#name "_encrypted", name, open_private, close_two, NULL})

int main(void)
{
    const struct CMUnitTest tests[] = {TEST(test_all_channels_and_directions_take_one_connection),
                                       TEST(test_unread_messages_block_no_other_channel),
                                       TEST(test_one_unread_message_takes_one_credit),
                                       TEST(test_random_traffic_keeps_each_order),
                                       PRIVATE(test_random_traffic_keeps_each_order),
                                       TEST(test_ranks_that_dial_at_once_keep_one_link),
                                       PRIVATE(test_a_rank_yields_to_a_handshake_for_a_while),
                                       TEST(test_after_a_failure_only_sends_are_awaited),
                                       TEST(test_a_message_for_no_channel_is_corrupt)};
    alarm(60); /* a blocked message would be awaited forever */
    return cmocka_run_group_tests(tests, NULL, NULL);
}
