/* SPDX-License-Identifier: Apache-2.0
 * The shared-memory endpoint: passes each message to its protocol. */
#include "net/shm/shm_port.h"

#include <string.h>

/* Does it travel in its cell or overflow cell? What has several readers and is too long for their
 * cells is written once, to the ring. */
static inline bool travels_beside(const hki_outgoing *o)
{
    return o->bytes <= HKI_SHM_INLINE ||
           (o->bytes <= HKI_SHM_OVERFLOW && o->n == 1 && !o->lent && !o->ordinal);
}

static hki_go reserve(hki_port *port, const hki_outgoing *o, hki_places *places)
{
    shm_port *p = (shm_port *)port;
    HKI_ASSERT(o->bytes <= port->slot_bytes);
    for (uint32_t i = 0; i < o->n; i++)
        if (is_full(p, o->peers[i])) return HKI_NOT_YET;
    places->n = places->cached = 1;
    p->lent_at = 0;
    if (!travels_beside(o)) {
        if (o->lent || o->ordinal) return hki_shm_reserve_outside(p, o, places);
        payload_ring *ring = ring_for(p, o);
        if (!hki_shm_make_room(p, ring, lines_for(o->bytes))) return HKI_NOT_YET;
        places->at[0] = head_of(p, ring);
        places->cached = port->stores != HKI_STREAMING_STORES;
        return HKI_GO;
    }
    const pair *q = &p->pairs[o->peers[0]];
    const uint32_t seq = q->sent + 1;
    places->at[0] = o->n == 1 ? beside(&q->out[seq % HKI_SHM_CELLS], q->overflow_out, seq, o->bytes)
                              : p->scratch;
    return HKI_GO;
}

static void commit_beside(shm_port *p, const hki_outgoing *o)
{
    for (uint32_t i = 0; i < o->n; i++) {
        pair *q = &p->pairs[o->peers[i]];
        const uint32_t seq = ++q->sent;
        hki_shm_cell *c = &q->out[seq % HKI_SHM_CELLS];
        if (o->n > 1) copy_words(c->payload, p->scratch, o->bytes);
        publish_beside(p, q, seq, o->bytes, o->fingerprint);
    }
}

/* Has every destination a cell left, as after a reserve? */
static inline bool has_cells(const shm_port *p, const hki_outgoing *o)
{
    for (uint32_t i = 0; i < o->n; i++)
        if (p->pairs[o->peers[i]].sent - p->pairs[o->peers[i]].acked >= HKI_SHM_CELLS) return false;
    return true;
}

static uint64_t commit(hki_port *port, const hki_outgoing *o)
{
    shm_port *p = (shm_port *)port;
    HKI_DEBUG_ASSERT(!port->status && has_cells(p, o)); /* there was a reserve */
    port->stats.messages_sent += o->n;
    port->stats.bytes_sent += o->n * o->bytes;
    if (travels_beside(o))
        commit_beside(p, o);
    else if (o->lent || o->ordinal)
        return hki_shm_commit_outside(p, o);
    else
        hki_shm_commit_ring(p, o);
    return o->marked && !travels_beside(o) ? mark_of(p->rings, ring_for(p, o)) : 0;
}

static bool lendable(hki_port *port, const void *memory, size_t bytes, bool fetched)
{
    return (fetched && bytes >= HKI_SHM_FETCHED) ||
           hki_segment_has(((shm_port *)port)->area->segment, memory, bytes);
}

static __attribute__((noinline)) hki_go peek_outside(shm_port *p, uint32_t peer,
                                                     const hki_shm_cell *c, hki_msg *m)
{
    pair *q = &p->pairs[peer];
    const uint32_t bytes = c->bytes, place = __atomic_load_n(&c->place, __ATOMIC_ACQUIRE);
    m->bytes = bytes;
    m->placed = false;
    m->fingerprint = c->fingerprint;
    m->mask = UINT64_MAX;
    if (HKI_LIKELY(!c->posted && place < p->ring_lines && bytes <= p->max_bytes &&
                   (p->ring_lines - place) * HKI_LINE >= bytes)) {
        const uint64_t end = place + lines_for(bytes);
        if (HKI_UNLIKELY(end > q->touched))
            q->touched = hki_shm_touch_ring(p, q->ring, q->touched, end, false);
        m->data = q->ring + (size_t)place * HKI_LINE;
    } else if (bytes > p->port.slot_bytes || !hki_shm_locate(p, peer, c, place, m)) {
        if (hki_shm_area_left(p->area, peer)) return HKI_NOT_YET; /* its memory is another's */
        hki_port_break(&p->port, HK_CORRUPT, peer);
        return HKI_BROKEN;
    } else if (!m->data && !m->placed) {
        serve(p, q->ring_out); /* both may have asked each other */
        return HKI_NOT_YET;
    }
    return HKI_GO;
}

static hki_go peek(hki_port *port, uint32_t peer, hki_msg *m)
{
    shm_port *p = (shm_port *)port;
    pair *q = &p->pairs[peer];
    if (HKI_UNLIKELY(!q->in) && !hki_shm_find_peer_area(p, peer)) return HKI_NOT_YET;
    const uint32_t seq = q->taken + 1;
    hki_shm_cell *c = &q->in[seq % HKI_SHM_CELLS];
    const uint64_t word = atomic_load_explicit(&c->word, memory_order_acquire);
    if (q->prefetch) hki_fetch(q->overflow_in[seq % HKI_SHM_CELLS].payload, q->prefetch);
    if ((uint32_t)word != seq) {
        serve(p, q->ring_out);
        return HKI_NOT_YET;
    }
    const uint32_t bytes = c->bytes;
    if (HKI_UNLIKELY(place_of(c) != INLINE || bytes > HKI_SHM_OVERFLOW))
        return peek_outside(p, peer, c, m);
    m->bytes = bytes;
    m->placed = false;
    m->data = beside(c, q->overflow_in, seq, bytes);
    m->fingerprint = word >> 32;
    m->mask = UINT32_MAX;
    return HKI_GO;
}

static uint32_t unread(hki_port *port, uint32_t peer)
{
    shm_port *p = (shm_port *)port;
    const pair *q = &p->pairs[peer];
    return hki_shm_passed(p, peer, q->sent) ? 0 : q->sent - q->acked;
}

static void drop(hki_port *port, uint32_t peer)
{
    shm_port *p = (shm_port *)port;
    pair *q = &p->pairs[peer];
    q->acked = q->sent;
    p->expected[peer] = (expected){0};
    if (is_p2p(p)) q->ring_out->first = q->ring_out->last;
}

/* Also maps what all channels share, so that workers only read it. */
static hki_go connect_peer(hki_port *port, uint32_t peer)
{
    shm_port *p = (shm_port *)port;
    if (peer == port->rank) hki_shm_area_publish_worker(p->area, p->worker - 1);
    return has_peer_area(p, peer) ? HKI_GO : HKI_NOT_YET;
}

static void close_port(hki_port *port) { hki_free(port); }

static bool unexpect(hki_port *port, uint32_t peer, uint64_t fingerprint)
{
    expected *e = &((shm_port *)port)->expected[peer];
    if (e->fingerprint == fingerprint) *e = (expected){0};
    return true;
}

static const hki_port_ops ops = {.reserve = reserve,
                                 .send = hki_shm_send_small,
                                 .commit = commit,
                                 .settled = hki_shm_settled,
                                 .lendable = lendable,
                                 .peek = peek,
                                 .glance = hki_shm_glance,
                                 .expect = hki_shm_expect,
                                 .unexpect = unexpect,
                                 .release = hki_shm_release,
                                 .unread = unread,
                                 .close = close_port,
                                 .drop = drop,
                                 .inject = hki_shm_inject,
                                 .connect = connect_peer};

/* Returns the next table of an allocation, whose size `*bytes` counts. `base` may be NULL. */
static void *carve(void *base, size_t *bytes, size_t n, size_t elem_bytes)
{
    void *table = base ? (uint8_t *)base + *bytes : NULL;
    *bytes += hki_round_up(n * elem_bytes, HKI_LINE);
    return table;
}

/* One allocation has the port and its tables, which makes a group cheap. The readers come last,
 * and stay untouched until they are used. */
static shm_port *new_port(size_t ranks, size_t rings, size_t max_readers)
{
    shm_port *p = NULL, tables = {0};
    for (;;) {
        size_t bytes = sizeof *p;
        tables.pairs = carve(p, &bytes, ranks, sizeof *p->pairs);
        tables.theirs = carve(p, &bytes, POSTED * ranks, sizeof *p->theirs);
        tables.ours = carve(p, &bytes, POSTED * ranks, sizeof *p->ours);
        tables.put_at = carve(p, &bytes, ranks, sizeof *p->put_at);
        tables.expected = carve(p, &bytes, ranks, sizeof *p->expected);
        tables.ahead = carve(p, &bytes, ranks, sizeof *p->ahead);
        tables.rings = carve(p, &bytes, rings, sizeof *p->rings);
        const size_t zeroed_bytes = bytes;
        tables.readers = carve(p, &bytes, rings * PARCELS * max_readers, sizeof *p->readers);
        if (p) break;
        if (!(p = hki_alloc_unset(bytes))) return NULL;
        memset(p, 0, zeroed_bytes);
    }
    tables.max_readers = (uint32_t)max_readers;
    *p = tables;
    return p;
}

/* Gives each pair its ring. */
static void open_rings(shm_port *p, uint8_t *base)
{
    const hki_shm_area *a = p->area;
    const uint32_t n = is_p2p(p) ? hki_shm_local_index(a, p->port.ranks) : 1;
    p->ring_lines = (is_p2p(p) ? a->p2p_ring_bytes : a->ring_bytes) / HKI_LINE;
    p->usual_lines = HKI_SHM_RING / (a->shape.oversubscribed && !is_p2p(p) ? 8 : 4) / HKI_LINE;
    p->max_bytes = p->port.slot_bytes + (is_p2p(p) ? HKI_INJECT_HEADER : 0);
    for (uint32_t i = 0; i < n; i++) {
        p->rings[i].base = ring_of(p, base, i);
        p->rings[i].readers = p->readers + (size_t)i * PARCELS * p->max_readers;
    }
    for (uint32_t r = 0, i = 0; r < p->port.ranks; r++) {
        const bool local = a->peers[r]->group == a->peers[p->port.rank]->group;
        p->pairs[r].ring_out = &p->rings[is_p2p(p) && local ? i++ : 0];
    }
}

hki_port *hki_shm_port(hki_shm_area *a, uint32_t channel)
{
    const hki_shape *s = &a->shape;
    HKI_ASSERT(a->base && channel < s->channels + HKI_WORKER_CHANNELS);
    const uint32_t worker = channel < s->channels ? 0 : channel - s->channels + 1;
    uint8_t *base = worker ? hki_shm_area_add_worker(a, worker - 1) : a->base;
    if (worker) channel = 0;
    const bool for_p2p = channel + 1 == s->channels;
    const uint32_t rings = for_p2p ? hki_shm_local_index(a, s->ranks) : 1;
    shm_port *p = base ? new_port(s->ranks, rings, for_p2p ? 1 : s->ranks) : NULL;
    if (!p) return NULL;
    p->port =
        (hki_port){.ops = &ops, .ranks = s->ranks, .rank = s->rank, .slot_bytes = s->slot_bytes};
    p->port.small_bytes = hki_min(s->slot_bytes, HKI_SHM_SMALL);
    p->area = a;
    p->channel = channel;
    p->worker = worker;
    p->port.per_peer_bytes = hki_min(s->slot_bytes, HKI_SHM_OVERFLOW);
    if (is_p2p(p)) {
        p->port.slot_bytes = hki_min(s->slot_bytes, HKI_SHM_P2P_RING / 2);
        p->port.small_bytes = p->port.per_peer_bytes = p->port.slot_bytes;
    }
    for (uint32_t r = 0; r < s->ranks; r++) {
        hki_view *v = a->peers[r]->view;
        p->pairs[r] = (pair){.out = cells_of(a, base, channel, r),
                             .overflow_out = overflow_of(a, base, channel, r),
                             .ack = ack_at(a, base, channel, r),
                             .view = v};
        /* Known before its area is: a rank may sleep before it has heard of this communicator, or
         * be sent to and never heard. */
        p->pairs[r].asleep = &(v ? v->head : hki_segment_head_of(a->segment->base))->asleep;
    }
    open_rings(p, base);
    return &p->port;
}
