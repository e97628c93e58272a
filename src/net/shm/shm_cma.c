/* SPDX-License-Identifier: Apache-2.0
 * The CMA protocol: the receiver reads the sender's unregistered buffer with process_vm_readv. If
 * it cannot, it asks the sender to copy the message into the FIFO. */
#include "net/shm/shm_port.h"

#include "diag/log.h"

#include <string.h>

/* Bytes that are fetched at a time, at most. In an exchange, each pause stalls a rank until its
 * peer has left its own system call. */
#define AHEAD ((size_t)8 << 20)

/* Copies fetched messages to the ring whose readers have asked for it. */
void hki_shm_copy_what_is_asked(shm_port *p, const payload_ring *ring)
{
    for (uint64_t i = ring->first; i < ring->last; i++) {
        const struct parcel *c = &ring->parcels[i % PARCELS];
        const reader *r = readers_of(p, ring, i);
        for (uint32_t k = 0; c->lent && k < c->readers; k++) {
            pair *q = &p->pairs[r[k].peer];
            hki_shm_cell *cell = &q->out[r[k].seq % HKI_SHM_CELLS];
            const uint64_t word = atomic_load_explicit(&cell->word, memory_order_relaxed);
            if (!q->in || atomic_load(&q->acks->asked) != r[k].seq || (uint32_t)word != r[k].seq ||
                cell->place != FETCHED)
                continue;
            const uint64_t at = c->begin & (p->ring_lines - 1);
            memcpy(ring->base + at * HKI_LINE, c->lent, c->bytes);
            __atomic_store_n(&cell->place, (uint32_t)at, __ATOMIC_RELEASE);
            PUBLISH(p, q, &cell->word, word); /* the same: it wakes the reader */
        }
    }
}

void hki_shm_expect(hki_port *port, uint32_t peer, void *place, size_t bytes, size_t ahead,
                    uint64_t fingerprint)
{
    shm_port *p = (shm_port *)port;
    expected *e = &p->expected[peer];
    const uint32_t seq = p->pairs[peer].taken + 1;
    if (e->seq == seq && e->place == place && e->bytes == bytes && e->fingerprint == fingerprint)
        return;
    *e = (expected){place, bytes, ahead, fingerprint, seq, false};
}

/* Once, for the first of the processes that this one may not read. */
static void tell_why(const shm_port *p, uint32_t peer, int error)
{
    char why[HKI_WHY];
    for (uint32_t r = 0; r < p->port.ranks; r++) {
        const hki_view *v = p->pairs[r].view;
        if (v && v != p->pairs[peer].view && v->unreadable) return;
    }
    hki_why_text(error, why);
    HKI_LOG(INFO, SHM, p->port.rank,
            "rank %u may not read the memory of rank %u (%s): large messages are copied twice. See "
            "docs/reference/transports.md#single-copy",
            p->port.rank, peer, why);
}

/* 0, or an error as of hki_view_read. */
static int read_from(shm_port *p, uint32_t peer, uint64_t at, void *place, size_t bytes)
{
    hki_view *v = p->pairs[peer].view;
    if (v->fd >= 0) return hki_view_read(v, at, place, bytes);
    /* A thread of this process frees its buffer when it has failed: as for puts, it waits for who
     * says that he uses it, and he looks first whether it has. */
    _Atomic uint8_t *using = &p->area->bulletin->putting[p->worker];
    atomic_store(using, 1u);
    const hki_bulletin *its = hki_shm_area_of(p->area, peer);
    const bool live = its && atomic_load(&its->state) == HKI_RANK_LIVE;
    if (live) memcpy(place, (const void *)(uintptr_t)at, bytes);
    atomic_store_explicit(using, 0u, memory_order_release);
    return live ? 0 : -ESRCH;
}

/* Fetches the message, and as much of the next ones as both ends allow. 0, or an error as of
 * hki_view_read. */
static int fetch_from(shm_port *p, uint32_t peer, const hki_shm_cell *c, const expected *e)
{
    run_ahead *f = &p->ahead[peer];
    const uint64_t at = c->at;
    if (f->seq != e->seq || f->at != at || f->place != e->place || f->bytes < e->bytes) {
        const size_t most = hki_min(e->ahead, AHEAD - hki_min(AHEAD, e->bytes));
        *f = (run_ahead){at, e->place, e->bytes + hki_min(most, c->ahead), e->seq};
        const int error = read_from(p, peer, at, f->place, f->bytes);
        if (error) {
            f->seq = 0;
            return error;
        }
    }
    *f = (run_ahead){at + e->bytes, e->place + e->bytes, f->bytes - e->bytes, e->seq + 1};
    return 0;
}

/* Fetches the oldest message of peer to where it belongs, or asks for it. */
void hki_shm_fetch(shm_port *p, uint32_t peer, const hki_shm_cell *c, hki_msg *m)
{
    pair *q = &p->pairs[peer];
    const uint32_t seq = q->taken + 1;
    expected *e = &p->expected[peer];
    const bool known = e->seq == seq && e->bytes == m->bytes && e->fingerprint == m->fingerprint,
               could = !q->view->unreadable;
    if (known && !e->here) {
        const int error = fetch_from(p, peer, c, e);
        e->here = !error;
        if (could && q->view->unreadable) tell_why(p, peer, error);
    }
    m->placed = known && e->here;
    if (m->placed || atomic_load_explicit(&q->ack->asked, memory_order_relaxed) == seq) return;
    if (q->view->unreadable) atomic_store(&q->ack->refuses, 1u);
    PUBLISH(p, q, &q->ack->asked, seq);
}
