/* SPDX-License-Identifier: Apache-2.0
 * The copy-in/copy-out FIFO: flow control, the payload ring and the small-message fast path. */
#include "net/shm/shm_port.h"

#include "os/advise.h"

#include <string.h>

#define COPIES_BYTES 512 /* of all copies, up to which a message is written for each reader */
/* That are mapped at once. Short messages use no more of a ring, which saves page faults. */
#define BATCH_LINES ((size_t)(64 << 10) / HKI_LINE)

/* Returns whether the owner of the status block uses this channel after a failure. */
static bool outlasts_failure(const shm_port *p, const hki_bulletin *b)
{
    return is_p2p(p) && atomic_load(&b->keeps_p2p);
}

/* The peer's side of a pair, once its area is there. */
__attribute__((noinline)) bool hki_shm_find_peer_area(shm_port *p, uint32_t peer)
{
    pair *q = &p->pairs[peer];
    if (!hki_shm_area_of(p->area, peer)) return false;
    uint8_t *base = hki_shm_area_all(p->area, peer);
    if (base && p->worker) base = hki_shm_area_worker(p->area, peer, base, p->worker - 1);
    if (!base) {
        /* If the segment is mapped, the peer has yet to publish the area, or has left. */
        if (!q->view->base && !hki_shm_area_left(p->area, peer) &&
            (!outlasts_failure(p, p->area->bulletin) || hki_view_lives(q->view)))
            hki_port_break(&p->port, HK_PEER_LOST, peer);
        return false;
    }
    HKI_ASSERT(!q->view || q->view->base); /* what it lends is there too */
    const hki_segment_head *mine = hki_segment_head_of(p->area->segment->base),
                           *its = q->view ? q->view->head : mine;
    q->sleeper_fences = atomic_load(&mine->fences) && atomic_load(&its->fences);
    q->acks = ack_at(p->area, base, p->channel, p->port.rank);
    q->ring = ring_of(p, base, hki_shm_local_index(p->area, p->port.rank));
    q->overflow_in = overflow_of(p->area, base, p->channel, p->port.rank);
    q->in = cells_of(p->area, base, p->channel, p->port.rank);
    return true;
}

/* Has peer acknowledged message seq? Looks at the peer's memory only when what was seen last does
 * not settle it. */
__attribute__((noinline)) bool hki_shm_passed(shm_port *p, uint32_t peer, uint32_t seq)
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

static inline bool has_passed(shm_port *p, reader r)
{
    return (int32_t)(p->pairs[r.peer].acked - r.seq) >= 0 || hki_shm_passed(p, r.peer, r.seq);
}

/* Have all readers of a message passed it? */
static inline bool all_passed(shm_port *p, payload_ring *ring, uint64_t parcel)
{
    struct parcel *c = &ring->parcels[parcel % PARCELS];
    HKI_DEBUG_ASSERT(ring->first <= parcel && parcel < ring->last);
    const reader *r = readers_of(p, ring, parcel);
    for (; c->readers; c->readers--)
        if (!has_passed(p, r[c->readers - 1])) {
            p->port.holder = r[c->readers - 1].peer;
            serve(p, ring);
            return false;
        }
    return true;
}

/* Takes back the oldest parcel if all its readers have passed it. */
static inline bool reclaim(shm_port *p, payload_ring *ring)
{
    if (!all_passed(p, ring, ring->first)) return false;
    ring->first++;
    return true;
}

/* The ring's first turn takes memory from the system, in larger portions than pages. */
uint64_t hki_shm_touch_ring(const shm_port *p, const uint8_t *ring, uint64_t touched, uint64_t end,
                            bool write)
{
    const uint64_t to = hki_min(p->ring_lines, hki_round_up(end, BATCH_LINES));
    hki_populate((uint8_t *)(uintptr_t)ring + touched * HKI_LINE, (to - touched) * HKI_LINE, write);
    return to;
}

/* Room for n lines in one piece, at the head or, if they would wrap, at the ring's beginning.
 * false: readers have to go on first. */
bool hki_shm_make_room(shm_port *p, payload_ring *ring, uint64_t n)
{
    const uint64_t size = p->ring_lines;
    HKI_DEBUG_ASSERT(n <= size);
    if ((ring->head & (size - 1)) >= hki_min(p->usual_lines, hki_max(8 * n, BATCH_LINES))) {
        /* back to memory that was used before, as soon as all was read */
        while (ring->first != ring->last && reclaim(p, ring)) {
        }
        if (ring->first == ring->last) ring->head = hki_round_up(ring->head, size);
    }
    const uint64_t at = ring->head & (size - 1);
    const uint64_t begin = at + n > size ? ring->head + size - at : ring->head;
    while (ring->first != ring->last &&
           (ring->last - ring->first == PARCELS ||
            begin + n - ring->parcels[ring->first % PARCELS].begin > size))
        if (!reclaim(p, ring)) return false;
    ring->head = begin;
    const uint64_t end = (begin & (size - 1)) + n;
    HKI_DEBUG_ASSERT(end <= size);
    if (HKI_UNLIKELY(end > ring->touched))
        ring->touched = hki_shm_touch_ring(p, ring->base, ring->touched, end, true);
    return true;
}

static HKI_INLINED void send_one(shm_port *p, uint32_t peer, const void *payload, size_t bytes,
                                 uint64_t fingerprint)
{
    pair *q = &p->pairs[peer];
    const uint32_t seq = ++q->sent;
    hki_shm_cell *c = &q->out[seq % HKI_SHM_CELLS];
    uint8_t *to = beside(c, q->overflow_out, seq, bytes);
    hki_copy_any(to, payload, bytes);
    publish_beside(p, q, seq, bytes, fingerprint);
}

/* Through the ring, with nothing lent, put or posted. */
static HKI_INLINED void commit_ring(shm_port *p, const hki_outgoing *o)
{
    payload_ring *ring = ring_for(p, o);
    const uint32_t place = (uint32_t)(ring->head & (p->ring_lines - 1));
    reader *r = readers_of(p, ring, ring->last);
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
    HKI_DEBUG_ASSERT(ring->last - ring->first < PARCELS);
    ring->parcels[ring->last++ % PARCELS] = (struct parcel){.begin = ring->head, .readers = o->n};
    ring->head += lines_for(o->bytes);
}

void hki_shm_commit_ring(shm_port *p, const hki_outgoing *o) { commit_ring(p, o); }

/* Written once, for all its readers. */
static __attribute__((noinline)) bool send_by_ring(shm_port *p, const uint32_t *peers, uint32_t n,
                                                   const void *payload, size_t bytes,
                                                   uint64_t fingerprint)
{
    payload_ring *ring = p->pairs[peers[0]].ring_out;
    if (!hki_shm_make_room(p, ring, lines_for(bytes))) return false;
    hki_copy_by(p->port.stores, head_of(p, ring), payload, bytes);
    commit_ring(
        p, &(hki_outgoing){.peers = peers, .n = n, .bytes = bytes, .fingerprint = fingerprint});
    return true;
}

static HKI_INLINED hki_go send_small(hki_port *port, const uint32_t *peers, uint32_t n,
                                     const void *payload, size_t bytes, uint64_t fingerprint)
{
    shm_port *p = (shm_port *)port;
    HKI_DEBUG_ASSERT(n && bytes <= port->small_bytes && !port->status);
    for (uint32_t i = 0; i < n; i++) /* all or none */
        if (is_full(p, peers[i])) return HKI_NOT_YET;
    if (n == 1 ? bytes > HKI_SHM_OVERFLOW : bytes > HKI_SHM_INLINE && n * bytes > COPIES_BYTES) {
        if (!send_by_ring(p, peers, n, payload, bytes, fingerprint)) return HKI_NOT_YET;
    } else {
        for (uint32_t i = 0; i < n; i++)
            send_one(p, peers[i], payload, bytes, fingerprint);
    }
    port->stats.messages_sent += n;
    port->stats.bytes_sent += n * bytes;
    return HKI_GO;
}

hki_go hki_shm_send_small(hki_port *port, const uint32_t *peers, uint32_t n, const void *payload,
                          size_t bytes, uint64_t fingerprint)
{
    if (n == 1) return send_small(port, peers, 1, payload, bytes, fingerprint); /* without loops */
    return send_small(port, peers, n, payload, bytes, fingerprint);
}

static __attribute__((noinline)) bool inject_by_ring(shm_port *p, uint32_t peer, const void *header,
                                                     size_t header_bytes, const void *payload,
                                                     size_t bytes, uint64_t fingerprint)
{
    payload_ring *ring = p->pairs[peer].ring_out;
    const size_t total = header_bytes + bytes;
    if (!hki_shm_make_room(p, ring, lines_for(total))) return false;
    uint8_t *to = head_of(p, ring);
    if (p->port.stores == HKI_STREAMING_STORES && header_bytes < HKI_LINE) {
        hki_copy_streaming_message(to, header, header_bytes, payload, bytes);
    } else {
        copy_words(to, header, header_bytes);
        hki_copy_by(p->port.stores, to + header_bytes, payload, bytes);
    }
    commit_ring(
        p, &(hki_outgoing){.peers = &peer, .n = 1, .bytes = total, .fingerprint = fingerprint});
    return true;
}

bool hki_shm_inject(hki_port *port, uint32_t peer, const void *header, size_t header_bytes,
                    const void *payload, size_t bytes, uint64_t fingerprint)
{
    shm_port *p = (shm_port *)port;
    pair *q = &p->pairs[peer];
    const size_t total = header_bytes + bytes;
    if (is_full(p, peer)) return false;
    if (total <= HKI_SHM_OVERFLOW) {
        const uint32_t seq = ++q->sent;
        uint8_t *to = beside(&q->out[seq % HKI_SHM_CELLS], q->overflow_out, seq, total);
        hki_copy_any(to + header_bytes, payload, bytes);
        copy_words(to, header, header_bytes);
        publish_beside(p, q, seq, total, fingerprint);
    } else if (!inject_by_ring(p, peer, header, header_bytes, payload, bytes, fingerprint)) {
        return false;
    }
    port->stats.messages_sent++;
    port->stats.bytes_sent += total;
    return true;
}

bool hki_shm_settled(hki_port *port, uint64_t mark, bool up_to)
{
    shm_port *p = (shm_port *)port;
    payload_ring *ring = &p->rings[mark >> MARK_BITS];
    mark &= (UINT64_C(1) << MARK_BITS) - 1;
    HKI_DEBUG_ASSERT(mark && mark <= ring->last);
    while (up_to && ring->first < mark)
        if (!reclaim(p, ring)) return false;
    return ring->first >= mark || all_passed(p, ring, mark - 1);
}

/* The payload of a message in the ring, if that part was read before. */
static const void *glance_at_ring(const pair *q, const hki_shm_cell *c, size_t bytes,
                                  uint64_t fingerprint)
{
    const uint32_t place = __atomic_load_n(&c->place, __ATOMIC_ACQUIRE);
    const bool known = c->fingerprint == fingerprint && !c->posted &&
                       place + lines_for(bytes) <= q->touched;
    return known ? q->ring + (size_t)place * HKI_LINE : NULL;
}

const void *hki_shm_glance(hki_port *port, uint32_t peer, size_t bytes, uint64_t fingerprint)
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
    if (h && atomic_load(&h->state) != HKI_RANK_LIVE && !outlasts_failure(p, h))
        hki_port_break(&p->port, HK_ABORTED, peer);
}

void hki_shm_release(hki_port *port, uint32_t peer)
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
    q->prefetch = place == INLINE && bytes > HKI_SHM_INLINE && bytes <= CLAIMED ? bytes : 0;
    /* Only a writer short of room or cells waits for an ack; it runs out of cells after 16. */
    if (HKI_LIKELY(place == INLINE && seq % (HKI_SHM_CELLS / 4))) {
        atomic_store_explicit(&q->ack->seq, seq, memory_order_release);
        return;
    }
    if (HKI_UNLIKELY(place == LENT || place == FETCHED)) check_lender(p, peer);
    PUBLISH(p, q, &q->ack->seq, seq);
}
