/* SPDX-License-Identifier: Apache-2.0 */
#include "net/tcp/tcp_stripe.h"

#include "net/tcp/pair_test.h"

static hki_link *stream(uint32_t index) { return comm(0)->out[hki_tcp_at(comm(0), 0, 1, index)]; }

static void exchange(uint32_t number, size_t bytes)
{
    UNTIL(send_message(w.port[0], 1, number, bytes) == HKI_GO);
    UNTIL(take_message(w.port[1], 0, number, bytes) == HKI_GO);
}

static void open_streams(void)
{
    w.peer[0].streams = HKI_SOCKETS;
    exchange(1, 1);
    exchange(2, SLOT);
    for (uint32_t k = 0; k < HKI_SOCKETS; k++)
        UNTIL(stream(k)->state == HKI_UP || stream(k)->state == HKI_CLOSED);
}

static uint32_t used_streams(void)
{
    uint32_t n = 0;
    for (const hki_link *l = comm(1)->tcp->links; l; l = l->next)
        n += l->used && !l->is_shared;
    return n;
}

static size_t size_of(uint32_t number)
{
    return number % 7 ? hki_mix(number, 1) % (number % 3 ? SLOT : 9000) : SLOT;
}

static void messages_keep_their_order_when_queues_are_full(void **state)
{
    open_streams();
    for (uint32_t k = 1; k < HKI_SOCKETS; k += 3)
        hki_sock_send_buffer(stream(k)->fd, 4096);
    for (uint32_t sent = 0, taken = 0; taken < 400; taken++) {
        while (sent < 400 && send_message(w.port[0], 1, sent, size_of(sent)) == HKI_GO)
            sent++;
        if (sent == taken) {
            UNTIL(send_message(w.port[0], 1, sent, size_of(sent)) == HKI_GO);
            sent++;
        }
        UNTIL(take_message(w.port[1], 0, taken, size_of(taken)) == HKI_GO);
    }
    assert_int_equal(used_streams(), HKI_SOCKETS);
}

static void a_receiver_can_decline_streams(void **state)
{
    comm(1)->tcp->streams_left = 2;
    open_streams();
    exchange(3, SLOT);
    assert_int_equal(used_streams(), 3);
    assert_false(hki_board_has_ended(w.board[0], 1));
    leave(1);
    assert_int_equal(((hki_tcp *)w.end[1])->streams_left, 2);
}

static void the_next_message_is_not_stored_in_place_of_a_striped_one(void **state)
{
    static uint8_t place[SLOT], zeros[SLOT];
    hki_msg m;
    open_streams();
    UNTIL(send_message(w.port[0], 1, 3, SLOT) == HKI_GO);
    UNTIL(w.port[1]->ops->peek(w.port[1], 0, &m) == HKI_GO);
    w.port[1]->ops->expect(w.port[1], 0, place, SLOT, 0, 3);
    w.peer[0].streams = 1;
    UNTIL(send_message(w.port[0], 1, 3, SLOT) == HKI_GO);
    UNTIL(comm(1)->in[hki_tcp_at(comm(1), 0, 0, 0)]->complete);
    assert_memory_equal(place, zeros, SLOT);
}

static void invalid_fragments_are_rejected(void **state)
{
    uint8_t data[8] = {0}, payload[8] = {0};
    hki_assembly a = {0};
    const hki_frame first = {.fragment = HKI_FRAGMENT_MORE, .bytes = 5};
    assert_false(hki_stripe_append(&a, &first, payload, sizeof data)); /* no accepted link */
    a.data = data;
    assert_true(hki_stripe_append(&a, &first, payload, sizeof data));
    const hki_frame invalid[] = {{.fragment = HKI_FRAGMENT_LAST, .bytes = 4},
                                 {.fragment = HKI_FRAGMENT_LAST, .bytes = 3, .fingerprint = 1},
                                 {.fragment = HKI_FRAGMENT_MORE, .bytes = 1, .compressed = true},
                                 {.bytes = 3}};
    for (size_t i = 0; i < HKI_COUNT(invalid); i++)
        assert_false(hki_stripe_append(&a, &invalid[i], payload, sizeof data));
}

#define WITH(test, open) cmocka_unit_test_setup_teardown(test, open, close_two)

int main(void)
{
    const struct CMUnitTest tests[] = {
        WITH(messages_keep_their_order_when_queues_are_full, open_two),
        WITH(messages_keep_their_order_when_queues_are_full, open_private),
        WITH(a_receiver_can_decline_streams, open_two),
        WITH(the_next_message_is_not_stored_in_place_of_a_striped_one, open_two),
        cmocka_unit_test(invalid_fragments_are_rejected),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
