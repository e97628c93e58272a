/* SPDX-License-Identifier: Apache-2.0
 * The zero-copy protocols for registered buffers: the receiver reads the sender's segment, or the
 * sender writes into the receiver's. Also selects CMA for unregistered buffers. */
#include "net/shm/shm_port.h"

#include <string.h>

/* ---- Putting: into memory of a peer, which may fail and go its way at any moment. Who puts says
 * so first and then looks whether the peer has failed; a peer that fails says so first and then
 * waits for those who put (shm.c, fail). */

static bool ranges_overlap(uint64_t a, uint64_t an, uint64_t b, uint64_t bn)
{
    return a < b + bn && b < a + an;
}

/* The place that peer posted for this message, or 0. The message that told it must be read, or be
 * about to be by the very step that sends this one; memory that it lends must then be no other than
 * the posted place, or apart from it: a step reads an element before it writes it. */
static uint64_t posted_by(shm_port *p, uint32_t peer, const hki_outgoing *o, uint32_t ordinal)
{
    const pair *q = &p->pairs[peer];
    const posted *w = &p->theirs[peer * POSTED + o->chunk % POSTED];
    if (!w->at || w->fingerprint != o->fingerprint || w->chunk != o->chunk ||
        w->ordinal != ordinal || w->bytes != o->bytes)
        return 0;
    if (w->seq == q->taken + 1) {
        const hki_shm_cell *c = &q->in[w->seq % HKI_SHM_CELLS];
        if (!o->holds || (place_of(c) == LENT && c->at != w->at &&
                          ranges_overlap(c->at, c->bytes, w->at, w->bytes)))
            return 0;
    } else if ((int32_t)(q->taken - w->seq) < 0) {
        return 0;
    }
    return q->view && w->at >= sizeof(hki_segment_head) && w->at <= q->view->bytes &&
                   o->bytes <= q->view->bytes - w->at
               ? w->at
               : 0;
}

/* Fills places with the memory of those peers who posted a place for the message; returns how many.
 */
static uint32_t find_posted(shm_port *p, const hki_outgoing *o, void **at)
{
    uint32_t n = 0;
    _Atomic uint8_t *putting = &p->area->bulletin->putting[p->worker];
    for (uint32_t i = 0; i < o->n; i++) {
        p->put_at[i] = o->ordinal && o->bytes >= HKI_SHM_LENT
                           ? posted_by(p, o->peers[i], o, o->ordinal[i])
                           : 0;
        if (!p->put_at[i]) continue;
        atomic_store(putting, 1u);
        if (atomic_load(&hki_shm_area_of(p->area, o->peers[i])->state) == HKI_RANK_LIVE)
            at[n++] = p->pairs[o->peers[i]].view->base + p->put_at[i];
        else
            p->put_at[i] = 0;
    }
    if (!n && o->ordinal) atomic_store_explicit(putting, 0u, memory_order_release);
    return n;
}

/* Can all of its readers fetch the message, as far as is known? */
static bool is_fetchable(shm_port *p, const hki_outgoing *o)
{
    for (uint32_t i = 0; i < o->n; i++) {
        const pair *q = &p->pairs[o->peers[i]];
        if (!q->view || !has_peer_area(p, o->peers[i]) || atomic_load(&q->acks->refuses) ||
            !q->view->head->address)
            return false;
    }
    return true;
}

/* Where the payload is lent, if it is. */
static void lend(shm_port *p, const hki_outgoing *o)
{
    p->lent_by = LENT;
    if (hki_segment_find(p->area->segment, o->lent, o->bytes, &p->lent_at) || !o->fetched ||
        o->bytes < HKI_SHM_FETCHED || !is_fetchable(p, o))
        return;
    p->lent_by = FETCHED;
    p->lent_at = (uintptr_t)o->lent;
}

hki_go hki_shm_reserve_outside(shm_port *p, const hki_outgoing *o, hki_places *places)
{
    payload_ring *ring = ring_for(p, o);
    if (o->lent && o->bytes >= HKI_SHM_LENT) lend(p, o);
    /* Even what is lent or put takes its turn among the parcels. */
    const bool needs_no_room = p->lent_at && p->lent_by == LENT;
    if (!hki_shm_make_room(p, ring, needs_no_room ? 0 : lines_for(o->bytes))) return HKI_NOT_YET;
    const uint32_t put = find_posted(p, o, places->at + 1);
    if (put == o->n || p->lent_at) { /* no copy of ours */
        memmove(places->at, places->at + 1, put * sizeof *places->at);
        places->n = put;
        places->cached = o->bypasses ? 0 : put;
        return HKI_GO;
    }
    places->at[0] = head_of(p, ring);
    places->n = 1 + put;
    places->cached = p->port.stores == HKI_STREAMING_STORES ? 0 : o->bypasses ? 1 : places->n;
    return HKI_GO;
}

/* What a message tells of a place that this rank posts. */
static void tell_posted(shm_port *p, const hki_outgoing *o, uint32_t seq, hki_shm_cell *c)
{
    uint64_t at = 0;
    if (o->posted && o->n == 1 && o->posted_bytes >= HKI_SHM_LENT &&
        hki_segment_find(p->area->segment, o->posted, o->posted_bytes, &at)) {
        p->ours[o->peers[0] * POSTED + o->chunk % POSTED] = (posted){
            o->fingerprint, at, o->posted_bytes, o->chunk, o->posted_ordinal, seq};
        c->posted_bytes = o->posted_bytes;
        c->chunk = o->chunk;
        c->posted_ordinal = o->posted_ordinal;
    }
    c->posted = at;
}

uint64_t hki_shm_commit_outside(shm_port *p, const hki_outgoing *o)
{
    payload_ring *ring = ring_for(p, o);
    const uint32_t place = p->lent_at ? p->lent_by : (uint32_t)(ring->head & (p->ring_lines - 1));
    reader *r = readers_of(p, ring, ring->last);
    uint32_t readers = 0, put = 0;
    for (uint32_t i = 0; i < o->n; i++) {
        pair *q = &p->pairs[o->peers[i]];
        const uint32_t seq = ++q->sent;
        hki_shm_cell *c = &q->out[seq % HKI_SHM_CELLS];
        c->bytes = (uint32_t)o->bytes;
        c->place = place;
        c->fingerprint = o->fingerprint;
        c->at = p->lent_at;
        c->ahead = p->lent_at ? o->ahead : 0;
        tell_posted(p, o, seq, c);
        if (p->put_at[i]) {
            c->place = PUT;
            c->at = p->put_at[i];
            put++;
        } else
            r[readers++] = (reader){o->peers[i], seq};
        PUBLISH(p, q, &c->word, seq | o->fingerprint << 32);
    }
    if (put) atomic_store_explicit(&p->area->bulletin->putting[p->worker], 0, memory_order_release);
    p->port.lent += o->bytes * (p->lent_at ? o->n : put);
    if (!readers) return 0;
    HKI_DEBUG_ASSERT(ring->last - ring->first < PARCELS);
    const bool fetched = p->lent_at && p->lent_by == FETCHED;
    ring->parcels[ring->last++ % PARCELS] = (struct parcel){ring->head, readers, (uint32_t)o->bytes,
                                                            fetched ? o->lent : NULL};
    if (fetched) ring->fetched = ring->last;
    if (fetched || !p->lent_at) ring->head += lines_for(o->bytes);
    return p->lent_at ? mark_of(p->rings, ring) : 0;
}

/* The message is outside its cell and the ring. false: nothing that a peer could have sent in good
 * faith. Neither data nor placed: it is not there yet. */
bool hki_shm_locate(shm_port *p, uint32_t peer, const hki_shm_cell *c, uint32_t place, hki_msg *m)
{
    const pair *q = &p->pairs[peer];
    const uint64_t at = c->at;
    if (c->posted) {
        posted *w = &p->theirs[peer * POSTED + c->chunk % POSTED];
        *w = (posted){c->fingerprint, c->posted,         c->posted_bytes,
                      c->chunk,       c->posted_ordinal, q->taken + 1};
    }
    if (place == PUT) {
        const posted *w = &p->ours[peer * POSTED];
        if (at != w[0].at && at != w[1].at) return false;
        m->data = NULL;
        m->placed = true;
        return true;
    }
    if (place == FETCHED && q->view) {
        m->data = NULL;
        hki_shm_fetch(p, peer, c, m);
        return true;
    }
    if (place == LENT) {
        if (!q->view || at < sizeof(hki_segment_head) || at > q->view->bytes ||
            m->bytes > q->view->bytes - at)
            return false;
        m->data = q->view->base + at;
        return true;
    }
    if ((uint64_t)place * HKI_LINE + m->bytes > p->ring_lines * HKI_LINE) return false;
    m->data = q->ring + (size_t)place * HKI_LINE;
    return true;
}
