/* SPDX-License-Identifier: Apache-2.0
 *
 * For tests: messages whose bytes tell whose they are, and ranks of one thread with lanes in memory
 * between them. */
#ifndef HKI_LANES_TEST_H
#define HKI_LANES_TEST_H

#include "control/control.h"
#include "os/os.h"

#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>

#include <cmocka.h>

enum { LANE_RANKS = 4, LANE_CHANNELS = 3 }; /* the last is for point-to-point */

/* ---- Messages: the fingerprint is the message's number. */

static inline uint8_t message_byte(uint32_t from, uint32_t number, size_t i)
{
    return (uint8_t)(from * 131 + number * 17 + i * 7 + i / 256);
}

static inline void write_message(uint8_t *at, size_t bytes, uint32_t from, uint32_t number)
{
    for (size_t i = 0; i < bytes; i++)
        at[i] = message_byte(from, number, i);
}

static inline void check_message(const uint8_t *at, size_t bytes, uint32_t from, uint32_t number)
{
    for (size_t i = 0; i < bytes; i++)
        if (at[i] != message_byte(from, number, i))
            fail_msg("byte %zu of message %u from rank %u is wrong", i, number, from);
}

/* Through memory of the port, to all of `to`. */
static inline hki_go send_to(hki_port *p, const uint32_t *to, uint32_t n, uint32_t number,
                             size_t bytes)
{
    void *at[LANE_RANKS + 1];
    hki_places places = {.at = at};
    const hki_outgoing o = {.peers = to, .n = n, .bytes = bytes, .fingerprint = number};
    const hki_go go = p->ops->reserve(p, &o, &places);
    if (go != HKI_GO) return go;
    assert_true(places.n >= 1);
    for (uint32_t i = 0; i < places.n; i++)
        write_message(at[i], bytes, p->rank, number);
    assert_int_equal(p->ops->commit(p, &o), 0);
    return HKI_GO;
}

static inline hki_go send_message(hki_port *p, uint32_t to, uint32_t number, size_t bytes)
{
    return send_to(p, &to, 1, number, bytes);
}

/* Offers `bytes` at `memory` to rank 1, perhaps to be fetched; returns the mark, 0 if it has
 * left already. */
static inline uint64_t offer(hki_port *p, const void *memory, size_t bytes, uint32_t number,
                             bool fetched, size_t ahead)
{
    const uint32_t to = 1;
    void *at[2];
    hki_places places = {.at = at};
    const hki_outgoing o = {.peers = &to,
                            .n = 1,
                            .bytes = bytes,
                            .fingerprint = number,
                            .lent = memory,
                            .fetched = fetched,
                            .ahead = ahead};
    assert_int_equal(p->ops->reserve(p, &o, &places), HKI_GO);
    assert_int_equal(places.n, 0);
    return p->ops->commit(p, &o);
}

/* Takes the next message from that rank, which must be this one. */
static inline hki_go take_message(hki_port *p, uint32_t from, uint32_t number, size_t bytes)
{
    hki_msg m;
    const hki_go go = p->ops->peek(p, from, &m);
    if (go != HKI_GO) return go;
    assert_int_equal(m.bytes, bytes);
    assert_int_equal(m.fingerprint & m.mask, number);
    check_message(m.data, bytes, from, number);
    p->ops->release(p, from);
    return HKI_GO;
}

/* ---- Ranks, each with a segment of its own */

typedef struct lanes {
    hki_shape shape;
    int bell;
    hki_segment segment[LANE_RANKS];
    hki_peer peer[LANE_RANKS], *peers[LANE_RANKS];
    hki_board *board[LANE_RANKS];
    hki_port *port[LANE_RANKS], *other[LANE_RANKS]; /* of the first and the second channel */
} lanes;

static inline void lanes_open(lanes *l, uint32_t ranks, size_t slot_bytes)
{
    char name[32];
    *l = (lanes){.shape = {.uid = 77,
                           .ranks = ranks,
                           .channels = LANE_CHANNELS,
                           .slots = 8,
                           .slot_bytes = slot_bytes}};
    l->bell = hki_bell_open(name);
    for (uint32_t r = 0; r < ranks; r++) {
        assert_int_equal(hki_segment_open(&l->segment[r], (size_t)64 << 20, false), 0);
        l->peer[r].view = hki_view_of(&l->segment[r], name);
        l->peers[r] = &l->peer[r];
    }
    for (uint32_t r = 0; r < ranks; r++) {
        l->shape.rank = r;
        char error[160];
        const hki_joining with = {.error = error,
                                  .shape = &l->shape,
                                  .peers = l->peers,
                                  .segment = &l->segment[r],
                                  .bell = l->bell};
        hki_board *b = l->board[r] = hki_control_join_local(&with);
        assert_non_null(b);
        l->port[r] = b->transport->port(b->context, 0);
        l->other[r] = b->transport->port(b->context, 1);
        assert_true(l->port[r] && l->other[r]);
    }
}

static inline void lanes_leave(lanes *l, uint32_t rank)
{
    if (l->board[rank]) l->board[rank]->ops->leave(l->board[rank]);
    l->board[rank] = NULL;
}

static inline void lanes_close(lanes *l)
{
    for (uint32_t r = 0; r < l->shape.ranks; r++) {
        l->port[r]->ops->close(l->port[r]);
        l->other[r]->ops->close(l->other[r]);
        lanes_leave(l, r);
    }
    for (uint32_t r = 0; r < l->shape.ranks; r++) {
        hki_view_close(l->peer[r].view);
        hki_segment_close(&l->segment[r]);
    }
    hki_close(l->bell);
}

#endif
