/* SPDX-License-Identifier: Apache-2.0
 * The shared-memory endpoint and its copy-in/copy-out FIFO. The whole small-message path is in this
 * file and its header, so that it is inlined. */
#include "net/shm/shm_port.h"

#include "kern/kern.h"

#include <string.h>

#define CLAIMED 256        /* bytes of payload beside a cell whose lines are claimed early */
#define FETCHED_EARLY 1024 /* the same for lines that are fetched while the cell is polled */
#define EACH 1024          /* bytes up to which a small message is written for each reader */

static hki_shm_cell *cells_of(const hki_shm_area *a, uint8_t *base, uint32_t channel,
                              uint32_t destination)
{
    return (hki_shm_cell *)(base + a->lanes) +
           ((size_t)channel * a->shape.ranks + destination) * HKI_SHM_CELLS;
}

static hki_shm_overflow *overflow_of(const hki_shm_area *a, uint8_t *base, uint32_t channel,
                                     uint32_t destination)
{
    return (hki_shm_overflow *)(base + a->overflow) +
           ((size_t)channel * a->shape.ranks + destination) * HKI_SHM_CELLS;
}

/* The payload of message seq, whose cell is c. */
static inline uint8_t *beside(hki_shm_cell *c, hki_shm_overflow *overflow, uint32_t seq,
                              size_t bytes)
{
    return bytes <= HKI_SHM_INLINE ? c->payload : overflow[seq % HKI_SHM_CELLS].payload;
}

static hki_shm_ack *ack_at(const hki_shm_area *a, uint8_t *base, uint32_t channel, uint32_t source)
{
    return &((hki_shm_ack *)(base + a->acks))[(size_t)channel * a->shape.ranks + source];
}

static uint8_t *ring_of(const hki_shm_area *a, uint8_t *base, uint32_t channel)
{
    return base + a->slots + channel * a->ring_bytes;
}

/* The peer's side of a pair, once its area is there. */
__attribute__((noinline)) bool hki_shm_find_peer_area(shm_port *p, uint32_t peer)
{
    pair *q = &p->pairs[peer];
    if (!hki_shm_area_of(p->area, peer)) return false;
    uint8_t *base = hki_shm_area_all(p->area, peer);
    if (!base) {
        if (!hki_shm_area_left(p->area, peer)) hki_port_break(&p->port, HK_PEER_LOST, peer);
        return false;
    }
    HKI_ASSERT(!q->view || q->view->base); /* what it lends is there too */
    const hki_segment_head *mine = hki_segment_head_of(p->area->segment->base),
                           *its = q->view ? q->view->head : mine;
    q->sleeper_fences = atomic_load(&mine->fences) && atomic_load(&its->fences);
    q->acks = ack_at(p->area, base, p->channel, p->port.rank);
    q->ring = ring_of(p->area, base, p->channel);
    q->overflow_in = overflow_of(p->area, base, p->channel, p->port.rank);
    q->in = cells_of(p->area, base, p->channel, p->port.rank);
    return true;
}

/* Has peer acknowledged message seq? Looks at the peer's memory only when what was seen last does
 * not settle it. */
static __attribute__((noinline)) bool passed(shm_port *p, uint32_t peer, uint32_t seq)
{
    pair *q = &p->pairs[peer];
    HKI_DEBUG_ASSERT((int32_t)(q->sent - seq) >= 0);
    if ((int32_t)(q->acked - seq) >= 0) return true;
    if (hki_shm_area_left(p->area, peer)) q->acked = q->sent; /* it needed nothing more */
    if (!has_peer_area(p, peer)) return p->area->left[peer];
    const uint32_t now = atomic_load(&q->acks->seq);
    if ((int32_t)(now - q->acked) > 0 && (int32_t)(q->sent - now) >= 0)
        q->acked = now; /* only what can be */
    return (int32_t)(q->acked - seq) >= 0;
}

/* To be called whenever this rank has to wait for another. */
static inline void serve(shm_port *p)
{
    if (HKI_UNLIKELY(p->fetched > p->first)) hki_shm_copy_what_is_asked(p);
}

/* Have all readers of a message passed it? */
static bool all_passed(shm_port *p, uint64_t parcel)
{
    struct parcel *c = &p->parcels[parcel % PARCELS];
    HKI_DEBUG_ASSERT(p->first <= parcel && parcel < p->last);
    const reader *r = p->readers + (parcel % PARCELS) * p->port.ranks;
    for (; c->readers; c->readers--)
        if (!passed(p, r[c->readers - 1].peer, r[c->readers - 1].seq)) {
            p->port.holder = r[c->readers - 1].peer;
            serve(p);
            return false;
        }
    return true;
}

/* Takes back the oldest parcel if all its readers have passed it. */
static bool reclaim(shm_port *p)
{
    if (!all_passed(p, p->first)) return false;
    p->first++;
    return true;
}

/* No cell is left for another message to peer, which has to go on first. */
static inline bool is_full(shm_port *p, uint32_t peer)
{
    const pair *q = &p->pairs[peer];
    if (HKI_LIKELY(q->sent - q->acked < HKI_SHM_CELLS) ||
        passed(p, peer, q->sent + 1 - HKI_SHM_CELLS))
        return false;
    p->port.holder = peer;
    serve(p);
    return true;
}

/* The ring's first turn takes memory from the system, in larger portions than pages. */
static uint64_t touch_ring(const shm_port *p, const uint8_t *ring, uint64_t touched, uint64_t end,
                           bool write)
{
    const uint64_t to = hki_min(p->ring_lines, hki_round_up(end, HKI_SHM_RING / 4 / HKI_LINE));
    hki_populate((uint8_t *)(uintptr_t)ring + touched * HKI_LINE, (to - touched) * HKI_LINE, write);
    return to;
}

/* Room for n lines in one piece, at the head or, if they would wrap, at the ring's beginning.
 * false: readers have to go on first. */
bool hki_shm_make_room(shm_port *p, uint64_t n)
{
    const uint64_t size = p->ring_lines;
    HKI_DEBUG_ASSERT(n <= size);
    if ((p->head & (size - 1)) >= p->area->ring_usual / HKI_LINE) {
        /* back to memory that was used before, as soon as all was read */
        while (p->first != p->last && reclaim(p)) {
        }
        if (p->first == p->last) p->head = hki_round_up(p->head, size);
    }
    const uint64_t at = p->head & (size - 1);
    const uint64_t begin = at + n > size ? p->head + size - at : p->head;
    while (p->first != p->last && (p->last - p->first == PARCELS ||
                                   begin + n - p->parcels[p->first % PARCELS].begin > size))
        if (!reclaim(p)) return false;
    p->head = begin;
    const uint64_t end = (begin & (size - 1)) + n;
    HKI_DEBUG_ASSERT(end <= size);
    if (HKI_UNLIKELY(end > p->touched)) p->touched = touch_ring(p, p->ring, p->touched, end, true);
    return true;
}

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
        if (!hki_shm_make_room(p, lines_for(o->bytes))) return HKI_NOT_YET;
        places->at[0] = head_of(p);
        places->cached = !port->streams;
        return HKI_GO;
    }
    const pair *q = &p->pairs[o->peers[0]];
    const uint32_t seq = q->sent + 1;
    places->at[0] = o->n == 1 ? beside(&q->out[seq % HKI_SHM_CELLS], q->overflow_out, seq, o->bytes)
                              : p->scratch;
    return HKI_GO;
}

/* Word by word, as the scratch was written: a wider load would wait for the narrower stores before
 * it. */
static void copy_words(uint8_t *to, const uint8_t *from, size_t bytes)
{
    for (size_t at = 0; at < bytes; at += 8)
        memcpy(to + at, from + at, 8);
}

static void commit_beside(shm_port *p, const hki_outgoing *o)
{
    for (uint32_t i = 0; i < o->n; i++) {
        pair *q = &p->pairs[o->peers[i]];
        const uint32_t seq = ++q->sent;
        hki_shm_cell *c = &q->out[seq % HKI_SHM_CELLS];
        if (o->n > 1) copy_words(c->payload, p->scratch, o->bytes);
        c->bytes = (uint32_t)o->bytes;
        c->place = INLINE;
        PUBLISH(p, q, &c->word, seq | o->fingerprint << 32);
    }
}

static inline void send_one(shm_port *p, uint32_t peer, const void *payload, size_t bytes,
                            uint64_t fingerprint)
{
    pair *q = &p->pairs[peer];
    const uint32_t seq = ++q->sent;
    hki_shm_cell *c = &q->out[seq % HKI_SHM_CELLS];
    uint8_t *to = beside(c, q->overflow_out, seq, bytes);
    if (bytes == 8)
        memcpy(to, payload, 8);
    else if (bytes <= 2 * HKI_LINE)
        hki_copy_small(to, payload, bytes);
    else
        memcpy(to, payload, bytes);
    c->bytes = (uint32_t)bytes;
    c->place = INLINE;
    PUBLISH(p, q, &c->word, seq | fingerprint << 32);
    /* The next but one will be like this one, and its lines may come now, if they were read. */
    const uint32_t later = seq + 2;
    if (later - q->acked > HKI_SHM_CELLS) return;
    hki_claim(&q->out[later % HKI_SHM_CELLS], 1);
    const bool is_ahead = q->answered != seq - 1; /* no answer came: long payload pays too */
    if (bytes > HKI_SHM_INLINE && (bytes <= CLAIMED || (is_ahead && bytes > FETCHED_EARLY)))
        hki_claim(q->overflow_out[later % HKI_SHM_CELLS].payload, bytes);
}

/* Through the ring, with nothing lent, put or posted. */
static void commit_ring(shm_port *p, const hki_outgoing *o)
{
    const uint32_t place = (uint32_t)(p->head & (p->ring_lines - 1));
    reader *r = p->readers + (p->last % PARCELS) * p->port.ranks;
    for (uint32_t i = 0; i < o->n; i++) {
        pair *q = &p->pairs[o->peers[i]];
        const uint32_t seq = ++q->sent;
        hki_shm_cell *c = &q->out[seq % HKI_SHM_CELLS];
        c->bytes = (uint32_t)o->bytes;
        c->place = place;
        c->fingerprint = o->fingerprint;
        c->posted = 0;
        r[i] = (reader){o->peers[i], seq};
        PUBLISH(p, q, &c->word, seq | o->fingerprint << 32);
    }
    HKI_DEBUG_ASSERT(p->last - p->first < PARCELS);
    p->parcels[p->last++ % PARCELS] = (struct parcel){.begin = p->head, .readers = o->n};
    p->head += lines_for(o->bytes);
}

/* Written once, for all its readers. */
static __attribute__((noinline)) bool send_by_ring(shm_port *p, const uint32_t *peers, uint32_t n,
                                                   const void *payload, size_t bytes,
                                                   uint64_t fingerprint)
{
    if (!hki_shm_make_room(p, lines_for(bytes))) return false;
    (p->port.streams ? hki_copy_streaming : hki_copy)(head_of(p), payload, bytes);
    commit_ring(
        p, &(hki_outgoing){.peers = peers, .n = n, .bytes = bytes, .fingerprint = fingerprint});
    return true;
}

static hki_go send_small(hki_port *port, const uint32_t *peers, uint32_t n, const void *payload,
                         size_t bytes, uint64_t fingerprint)
{
    shm_port *p = (shm_port *)port;
    HKI_DEBUG_ASSERT(n && bytes <= port->small_bytes && !port->status);
    for (uint32_t i = 0; i < n; i++) /* all or none */
        if (is_full(p, peers[i])) return HKI_NOT_YET;
    if (bytes > (n == 1 ? HKI_SHM_OVERFLOW : EACH)) {
        if (!send_by_ring(p, peers, n, payload, bytes, fingerprint)) return HKI_NOT_YET;
    } else {
        for (uint32_t i = 0; i < n; i++)
            send_one(p, peers[i], payload, bytes, fingerprint);
    }
    port->stats.messages_sent += n;
    port->stats.bytes_sent += n * bytes;
    return HKI_GO;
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
        commit_ring(p, o);
    return 0;
}

static bool settled(hki_port *port, uint64_t mark, bool up_to)
{
    shm_port *p = (shm_port *)port;
    HKI_DEBUG_ASSERT(mark && mark <= p->last);
    while (up_to && p->first < mark)
        if (!reclaim(p)) return false;
    return p->first >= mark || all_passed(p, mark - 1);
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
    if (HKI_LIKELY(!c->posted && place < p->ring_lines && bytes <= p->port.slot_bytes &&
                   (p->ring_lines - place) * HKI_LINE >= bytes)) {
        const uint64_t end = place + lines_for(bytes);
        if (HKI_UNLIKELY(end > q->touched))
            q->touched = touch_ring(p, q->ring, q->touched, end, false);
        m->data = q->ring + (size_t)place * HKI_LINE;
    } else if (bytes > p->port.slot_bytes || !hki_shm_locate(p, peer, c, place, m)) {
        if (hki_shm_area_left(p->area, peer)) return HKI_NOT_YET; /* its memory is another's */
        hki_port_break(&p->port, HK_CORRUPT, peer);
        return HKI_BROKEN;
    } else if (!m->data && !m->placed) {
        serve(p); /* both may have asked each other */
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
    if ((uint32_t)word != seq) {
        serve(p);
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

/* The same of one that is in the ring, if that part was read before. */
static const void *glance_at_ring(const pair *q, const hki_shm_cell *c, size_t bytes,
                                  uint64_t fingerprint)
{
    const uint32_t place = __atomic_load_n(&c->place, __ATOMIC_ACQUIRE);
    const bool known = c->fingerprint == fingerprint && !c->posted &&
                       place + lines_for(bytes) <= q->touched;
    return known ? q->ring + (size_t)place * HKI_LINE : NULL;
}

static const void *glance(hki_port *port, uint32_t peer, size_t bytes, uint64_t fingerprint)
{
    const shm_port *p = (const shm_port *)port;
    const pair *q = &p->pairs[peer];
    if (HKI_UNLIKELY(!q->in)) return NULL;
    const uint32_t seq = q->taken + 1;
    hki_shm_cell *c = &q->in[seq % HKI_SHM_CELLS];
    const bool there = atomic_load_explicit(&c->word, memory_order_acquire) ==
                           (seq | fingerprint << 32) &&
                       c->bytes == bytes;
    if (bytes > HKI_SHM_OVERFLOW) return there ? glance_at_ring(q, c, bytes, fingerprint) : NULL;
    if (there && c->place == INLINE) return beside(c, q->overflow_in, seq, bytes);
    if (bytes <= HKI_SHM_INLINE) return NULL;
    if (there) return glance_at_ring(q, c, bytes, fingerprint); /* it has several readers */
    /* Written before the word, the overflow cell will be here with it. A longer payload would be
     * taken from who still writes it. */
    if (bytes <= FETCHED_EARLY) hki_fetch(q->overflow_in[seq % HKI_SHM_CELLS].payload, bytes);
    return NULL;
}

/* What was read of lent memory counts only if the lender had not failed by then: a rank that fails
 * gives its buffers back to its caller. */
static void check_lender(shm_port *p, uint32_t peer)
{
    atomic_thread_fence(memory_order_acquire);
    const hki_bulletin *h = hki_shm_area_of(p->area, peer);
    if (h && atomic_load(&h->state) == HKI_RANK_FAILED) hki_port_break(&p->port, HK_ABORTED, peer);
}

static void release(hki_port *port, uint32_t peer)
{
    shm_port *p = (shm_port *)port;
    pair *q = &p->pairs[peer];
    HKI_DEBUG_ASSERT(q->in); /* there was a peek */
    const uint32_t seq = ++q->taken;
    const hki_shm_cell *c = &q->in[seq % HKI_SHM_CELLS];
    const uint32_t bytes = c->bytes, place = place_of(c);
    port->stats.messages_received++;
    port->stats.bytes_received += bytes;
    if (q->sent == q->answered && place == INLINE) {
        /* Who sends without an answer is ahead: the next message, like this one, is there. */
        const uint32_t next = (seq + 1) % HKI_SHM_CELLS;
        hki_fetch(&q->in[next], 1);
        if (bytes > HKI_SHM_INLINE && bytes <= FETCHED_EARLY)
            hki_fetch(q->overflow_in[next].payload, bytes);
    }
    q->answered = q->sent;
    /* Only a writer short of room or cells waits for an ack; it runs out of cells after 16. */
    if (HKI_LIKELY(place == INLINE && seq % (HKI_SHM_CELLS / 4))) {
        atomic_store_explicit(&q->ack->seq, seq, memory_order_release);
        return;
    }
    if (HKI_UNLIKELY(place == LENT || place == FETCHED)) check_lender(p, peer);
    PUBLISH(p, q, &q->ack->seq, seq);
}

static uint32_t unread(hki_port *port, uint32_t peer)
{
    shm_port *p = (shm_port *)port;
    const pair *q = &p->pairs[peer];
    return passed(p, peer, q->sent) ? 0 : q->sent - q->acked;
}

static void close_port(hki_port *port)
{
    shm_port *p = (shm_port *)port;
    hki_free(p->pairs);
    hki_free(p->readers);
    hki_free(p->theirs);
    hki_free(p->put_at);
    hki_free(p->expected);
    hki_free(p->ahead);
    hki_free(p);
}

static const hki_port_ops ops = {reserve, send_small, commit,  settled, lendable,   peek,
                                 glance,  hki_shm_expect, release, unread,  close_port, NULL};

hki_port *hki_shm_port(hki_shm_area *a, uint32_t channel)
{
    const hki_shape *s = &a->shape;
    HKI_ASSERT(a->base && channel < s->channels);
    shm_port *p = hki_alloc(sizeof *p);
    if (!p) return NULL;
    p->port =
        (hki_port){.ops = &ops, .ranks = s->ranks, .rank = s->rank, .slot_bytes = s->slot_bytes};
    p->port.small_bytes = hki_min(s->slot_bytes, HKI_SHM_SMALL);
    p->area = a;
    p->channel = channel;
    p->ring = ring_of(a, a->base, channel);
    p->ring_lines = a->ring_bytes / HKI_LINE;
    p->pairs = hki_alloc(s->ranks * sizeof *p->pairs);
    p->readers = hki_alloc_unset((size_t)PARCELS * s->ranks * sizeof *p->readers);
    p->theirs = hki_alloc(2 * POSTED * s->ranks * sizeof *p->theirs);
    p->put_at = hki_alloc(s->ranks * sizeof *p->put_at);
    p->expected = hki_alloc(s->ranks * sizeof *p->expected);
    p->ahead = hki_alloc(s->ranks * sizeof *p->ahead);
    if (!p->pairs || !p->readers || !p->theirs || !p->put_at || !p->expected || !p->ahead) {
        close_port(&p->port);
        return NULL;
    }
    p->ours = p->theirs + POSTED * s->ranks;
    for (uint32_t r = 0; r < s->ranks; r++) {
        hki_view *v = a->peers[r]->view;
        p->pairs[r] = (pair){.out = cells_of(a, a->base, channel, r),
                             .overflow_out = overflow_of(a, a->base, channel, r),
                             .ack = ack_at(a, a->base, channel, r),
                             .view = v};
        /* Known before its area is: a rank may sleep before it has heard of this communicator, or
         * be sent to and never heard. */
        p->pairs[r].asleep = &(v ? v->head : hki_segment_head_of(a->segment->base))->asleep;
    }
    return &p->port;
}
