/* SPDX-License-Identifier: Apache-2.0
 * The sender's state of one payload ring, private to the shared-memory endpoint. */
#ifndef HKI_SHM_RING_H
#define HKI_SHM_RING_H

#include "base/base.h"

/* Of the ring. */
static inline uint64_t lines_for(size_t bytes) { return (bytes + HKI_LINE - 1) / HKI_LINE; }

typedef struct reader {
    uint32_t peer, seq;
} reader;

#define PARCELS 64 /* messages in the ring at most, to all readers together */

/* The ring of payload: positions in lines that only grow. Messages lie one behind the other, none
 * wraps. */
typedef struct payload_ring {
    uint8_t *base;
    uint64_t touched;     /* lines that have memory behind them */
    uint64_t head;        /* where the next one goes */
    uint64_t first, last; /* messages not yet reclaimed: parcels[first % PARCELS ...) */
    uint64_t fetched;     /* one more than the last parcel that readers fetch */
    reader *readers;      /* per parcel `max_readers` entries */
    struct parcel {
        uint64_t begin;
        uint32_t readers;
        uint32_t bytes;
        const void *lent; /* what its readers fetch; NULL: nothing, or it is in the ring */
    } parcels[PARCELS];
} payload_ring;

#define MARK_BITS 48 /* a mark has its ring's `last` in these bits, and the ring's index above */

/* Returns the mark of the last message in `ring`, which is one of `rings`. */
static inline uint64_t mark_of(const payload_ring *rings, const payload_ring *ring)
{
    return ring->last | (uint64_t)(ring - rings) << MARK_BITS;
}

#endif
