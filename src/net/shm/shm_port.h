/* SPDX-License-Identifier: Apache-2.0
 * The state of a shared-memory endpoint, private to the files of its three protocols. The engine's
 * lock guards it. shm_area.h describes the memory layout. */
#ifndef HKI_SHM_PORT_H
#define HKI_SHM_PORT_H

#include "kern/kern.h"
#include "net/shm/shm_area.h"
#include "net/shm/shm_ring.h"
#include "os/os.h"

/* Where the payload of a cell is, if not in the ring, at `place` counted in lines: in the cell or
 * its overflow cell; in its sender's segment; at a place that its reader posted; elsewhere in its
 * sender's memory. */
enum { INLINE = UINT32_MAX, LENT = UINT32_MAX - 1, PUT = UINT32_MAX - 2, FETCHED = UINT32_MAX - 3 };

#define CLAIMED 256        /* bytes of payload beside a cell whose lines are claimed early */
#define FETCHED_EARLY 1024 /* the same for lines that are fetched while the cell is polled */

/* Both directions between this rank and one peer. */
typedef struct pair {
    uint32_t sent, acked;   /* sequence of the last message to it; acknowledged as last seen */
    uint32_t taken;         /* sequence of the last message from it that was released */
    uint32_t answered;      /* what `sent` was then */
    uint32_t prefetch;      /* bytes of the eager buffer that its next message probably fills */
    bool sleeper_fences;    /* its area was found, and its sleepers fence for both sides
                      (hki_fence_all): stores need  no fence of their own */
    hki_shm_cell *out, *in; /* rings of cells; `in` is NULL until its area was found */
    hki_shm_overflow *overflow_out, *overflow_in; /* one for each cell */
    hki_shm_ack *ack, *acks;        /* where this rank acknowledges; where the peer does */
    const _Atomic uint32_t *asleep; /* does anybody there sleep? */
    hki_view *view;
    payload_ring *ring_out; /* for messages to it */
    const uint8_t *ring;    /* its ring of payload */
    uint64_t touched;       /* lines of it that are mapped here */
} pair;

/* A place that one end posted for a message of the other; per pair one for chunks of even, one for
 * chunks of odd number. (A rank is done with a chunk only when it has all messages of it, so none
 * of these is overwritten while it is good.) */
typedef struct posted {
    uint64_t fingerprint, at, bytes;
    uint32_t chunk, ordinal;
    uint32_t seq; /* of the message that told of it */
} posted;
#define POSTED 2

/* Where the oldest message of a peer belongs, if it has to be fetched. */
typedef struct expected {
    uint8_t *place;
    size_t bytes, ahead; /* ahead: free for later messages */
    uint64_t fingerprint;
    uint32_t seq; /* of the message; 0: none */
    bool here;    /* it was fetched */
} expected;

/* What was fetched of a peer with earlier messages: so many bytes of its memory, from `at` on, are
 * at `place`. They are good for message seq. */
typedef struct run_ahead {
    uint64_t at;
    uint8_t *place;
    size_t bytes;
    uint32_t seq;
} run_ahead;

typedef struct shm_port {
    hki_port port;
    hki_shm_area *area;
    uint32_t channel, worker; /* worker channel k has 0 and k + 1 */
    uint32_t max_readers;     /* of a message */
    pair *pairs;              /* by rank */
    /* Collectives share one ring, so that a message for several readers is written once. Sends have
     * one per local rank, so that an unread message delays none to another rank. */
    payload_ring *rings;
    uint64_t ring_lines;   /* of each */
    uint64_t usual_lines;  /* what is used of each unless more is needed */
    size_t max_bytes;      /* of a message in a ring */
    reader *readers;       /* of all rings */
    posted *theirs, *ours; /* POSTED per peer; kept by who may put, and by who posts */
    uint64_t *put_at;   /* what the last reserve found: per peer of the message, where to put it; 0:
                           not by put */
    uint64_t lent_at;   /* the same: where in this segment the payload is lent; 0: not lent */
    uint32_t lent_by;   /* LENT, or FETCHED: lent_at is its address */
    expected *expected; /* by rank */
    run_ahead *ahead;   /* by rank */
    _Alignas(HKI_LINE) uint8_t scratch[HKI_SHM_INLINE];
} shm_port;

/* ---- shm_fifo.c */
bool hki_shm_find_peer_area(shm_port *, uint32_t peer);
bool hki_shm_make_room(shm_port *, payload_ring *, uint64_t n);
bool hki_shm_passed(shm_port *p, uint32_t peer, uint32_t seq);
uint64_t hki_shm_touch_ring(const shm_port *p, const uint8_t *ring, uint64_t touched, uint64_t end,
                            bool write);
void hki_shm_commit_ring(shm_port *p, const hki_outgoing *o);
hki_go hki_shm_send_small(hki_port *port, const uint32_t *peers, uint32_t n, const void *payload,
                          size_t bytes, uint64_t fingerprint);
bool hki_shm_inject(hki_port *port, uint32_t peer, const void *header, size_t header_bytes,
                    const void *payload, size_t bytes, uint64_t fingerprint);
bool hki_shm_settled(hki_port *port, uint64_t mark, bool up_to);
const void *hki_shm_glance(hki_port *port, uint32_t peer, size_t bytes, uint64_t fingerprint);
void hki_shm_release(hki_port *port, uint32_t peer);

/* ---- shm_zero_copy.c */
hki_go hki_shm_reserve_outside(shm_port *, const hki_outgoing *, hki_places *);
uint64_t hki_shm_commit_outside(shm_port *, const hki_outgoing *);
bool hki_shm_locate(shm_port *, uint32_t peer, const hki_shm_cell *, uint32_t place, hki_msg *);

/* ---- shm_cma.c */
void hki_shm_copy_what_is_asked(shm_port *, const payload_ring *);
void hki_shm_expect(hki_port *, uint32_t peer, void *place, size_t bytes, size_t ahead,
                    uint64_t fingerprint);
void hki_shm_fetch(shm_port *, uint32_t peer, const hki_shm_cell *, hki_msg *);

/* Of a message from another rank, which may change it once, from FETCHED to a place in the ring. */
static inline uint32_t place_of(const hki_shm_cell *c)
{
    return __atomic_load_n(&c->place, __ATOMIC_RELAXED);
}

static inline bool is_p2p(const shm_port *p) { return p->channel + 1 == p->area->shape.channels; }

static inline payload_ring *ring_for(const shm_port *p, const hki_outgoing *o)
{
    HKI_DEBUG_ASSERT(o->n <= p->max_readers);
    return p->pairs[o->peers[0]].ring_out;
}

static inline uint8_t *head_of(const shm_port *p, const payload_ring *ring)
{
    return ring->base + (ring->head & (p->ring_lines - 1)) * HKI_LINE;
}

static inline reader *readers_of(const shm_port *p, const payload_ring *ring, uint64_t parcel)
{
    return ring->readers + (parcel % PARCELS) * p->max_readers;
}

static inline bool has_peer_area(shm_port *p, uint32_t peer)
{
    return p->pairs[peer].in || hki_shm_find_peer_area(p, peer);
}

static inline void wake(const shm_port *p, const pair *q)
{
    if (HKI_UNLIKELY(atomic_load(q->asleep)) && q->view)
        hki_bell_ring(p->area->bell, q->view->bell);
}

/* Stores what the peer looks for, a word or an ack, and wakes it if it sleeps. One of the two sees
 * the other: see shm_area.h. */
#define PUBLISH(p, q, at, value)                                                                   \
    do {                                                                                           \
        if ((q)->sleeper_fences) {                                                                 \
            atomic_store_explicit(at, value, memory_order_release);                                \
            atomic_signal_fence(memory_order_seq_cst);                                             \
        } else {                                                                                   \
            atomic_store(at, value);                                                               \
        }                                                                                          \
        wake(p, q);                                                                                \
    } while (0)

static inline hki_shm_cell *cells_of(const hki_shm_area *a, uint8_t *base, uint32_t channel,
                                     uint32_t destination)
{
    return (hki_shm_cell *)(base + a->lanes) +
           ((size_t)channel * a->shape.ranks + destination) * HKI_SHM_CELLS;
}

static inline hki_shm_overflow *overflow_of(const hki_shm_area *a, uint8_t *base, uint32_t channel,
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

/* Word by word, as the source was written: a wider load would wait for the narrower stores. */
static inline void copy_words(uint8_t *to, const uint8_t *from, size_t bytes)
{
    for (size_t at = 0; at < bytes; at += 8)
        memcpy(to + at, from + at, 8);
}

/* Publishes message seq, whose payload is in its cell or overflow cell. */
static inline void publish_beside(shm_port *p, pair *q, uint32_t seq, size_t bytes,
                                  uint64_t fingerprint)
{
    hki_shm_cell *c = &q->out[seq % HKI_SHM_CELLS];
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

static inline hki_shm_ack *ack_at(const hki_shm_area *a, uint8_t *base, uint32_t channel,
                                  uint32_t source)
{
    return &((hki_shm_ack *)(base + a->acks))[(size_t)channel * a->shape.ranks + source];
}

/* `index`: the destination's among the local ranks. */
static inline uint8_t *ring_of(const shm_port *p, uint8_t *base, uint32_t index)
{
    const hki_shm_area *a = p->area;
    return base + a->slots + p->channel * a->ring_bytes +
           (is_p2p(p) ? index * a->p2p_ring_bytes : 0);
}

/* To be called whenever this rank has to wait for another. */
static inline void serve(shm_port *p, const payload_ring *ring)
{
    if (HKI_UNLIKELY(ring->fetched > ring->first)) hki_shm_copy_what_is_asked(p, ring);
}

/* No cell is left for another message to peer, which has to go on first. */
static inline bool is_full(shm_port *p, uint32_t peer)
{
    const pair *q = &p->pairs[peer];
    if (HKI_LIKELY(q->sent - q->acked < HKI_SHM_CELLS) ||
        hki_shm_passed(p, peer, q->sent + 1 - HKI_SHM_CELLS))
        return false;
    p->port.holder = peer;
    serve(p, q->ring_out);
    return true;
}

#endif
