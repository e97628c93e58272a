/* SPDX-License-Identifier: Apache-2.0
 *
 * Lanes in shared memory. Each rank has one *area* for each communicator, in its own segment. All
 * ranks lay it out in the same way:
 *     head      what this rank publishes about itself (hki_bulletin), unless that is in the front
 *               of its segment
 *     acks      [channel][source]       how far this rank has read the source's lane
 *     lanes     [channel][destination]  a ring of 16 cells
 *     overflow  [channel][destination]  an overflow cell for each cell
 *     slots     [channel]               a ring of payload, shared by the channel's destinations;
 *                                       the last channel, for point-to-point, has one for each
 *
 * A worker channel is channel 0 of a further region with that layout, allocated at its first use.
 * The words before `slots` have the offsets of these regions in the segment.
 *
 * A cell describes one message. It holds up to 48 bytes of payload, or says where the payload is.
 * Its last field is one word {32-bit sequence | 32 bits of fingerprint}, which is stored last, with
 * release order. Up to 2 KiB for one reader goes to the overflow cell. The reader knows its address
 * before the message exists, so it can fetch both at once. More than 16 cells would help streams of
 * messages, but cost every message: with 64 cells, exchanging 8 bytes takes 10 % longer.
 *
 * Sequences start at 1 and only grow, so memory that was never written is never taken for a
 * message. A cell is written again only when the reader's ack has passed it, and a piece of the
 * ring only when the acks of all its readers have. The ring has room for at least shape.slots
 * messages of the largest size, or for one if no other rank sees this memory.
 *
 * Large messages between ranks that see each other's segments need no copy (net/lane.h). Their cell
 * names a place in the sender's segment (lent). Or it names a place in the reader's segment (put),
 * if the reader has posted one with an earlier message of its own.
 *
 * Ordinary memory can be lent too. Then the cell has its address in the sender, and the reader
 * copies it from there to where it belongs (fetched): by a system call, unless both are threads of
 * one process. The message keeps its place in the ring free. If the reader is not allowed to fetch
 * it, or has no place for it yet, it asks for it, and the sender copies it to the ring after all,
 * the next time that it waits for anything. One system call can fetch many messages: a cell says
 * how much of the memory behind its payload is that of later messages, and the reader knows how
 * much of its own these will fill.
 *
 * Sleeping: a rank that wants to sleep sets `asleep` in the head of its segment and checks its
 * lanes once more. A writer publishes its message and then reads `asleep`. If both have a full
 * fence between their two steps, at least one of them sees the other. If both processes support it
 * (`fences` in the heads of the segments), the sleeper alone calls hki_fence_all(). This is a fence
 * on every CPU that runs one of them, so the writer needs only an ordinary store. A writer may read
 * `fences` only once per port, so a rank that clears it polls again 1 ms into each sleep.
 *
 * tests/models has these protocols for CPUs that reorder loads and stores: `make suite NAME=model`.
 *
 * The engine's lock guards an area and its ports on this side, and is held in all calls. There is
 * no lock between processes: data from another rank may be in the middle of a change, or wrong.
 *
 * The rings of channels 0 to 2 are page-aligned. Each has (slots + 1) * slot bytes, rounded up
 * to a power of two. A ring of the last channel has 2 MiB / local ranks, rounded down to a power
 * of two, or the minimum for a single local rank. A message there has at most 64 KiB and one
 * record.
 *
 * With CMA, the same process_vm_readv reads the sender's segment token after the payload, to
 * detect PID reuse. Before a direct write, the sender sets `putting` and checks that the
 * receiver is live (docs/internals/design.md#zero-copy).
 *
 * Writers prefetch payloads only in one-way traffic, because it slows exchanges.
 *
 * A writer returns to the start of its ring once all was read, so the ring stays in the L2 cache.
 * Pages are mapped in batches to avoid faults in early calls.
 *
 * Messages are at most 64 KiB, so data in flight stays in cache. Results that do not fit in the
 * last-level cache use non-temporal stores, except in place, where the lines were just read.
 *
 * Peers map one page of a segment until they need more, because page tables would dominate
 * startup. Limits: later communicators map whole segments, as do jobs under `ulimit -v`, so that
 * they fail early. Descriptor exchange and peer tables grow quadratically with the local ranks. */
#ifndef HKI_SHM_AREA_H
#define HKI_SHM_AREA_H

#include "net/transport.h"

#define HKI_SHM_CELLS 16
#define HKI_SHM_INLINE 48      /* bytes of payload that fit a cell */
#define HKI_SHM_OVERFLOW 2048  /* and its overflow cell */
#define HKI_SHM_SMALL 8192     /* and of small messages, which exec sends and takes at once */
#define HKI_SHM_RING (1 << 20) /* bytes of a channel's ring at least */
#define HKI_SHM_P2P_RING (128 << 10) /* the same for each point-to-point destination */
#define HKI_SHM_LENT 1024      /* bytes from which a message is worth lending or putting */
#define HKI_SHM_FETCHED 4096   /* the same if its reader has to fetch it */

/* One cache line, and one left free: some CPUs fetch them in pairs, and the next message's is being
 * written. */
typedef struct hki_shm_cell {
    union {
        uint8_t payload[HKI_SHM_INLINE];
        struct {
            uint64_t fingerprint;
            uint64_t at;     /* of lent or put payload: in the segment of sender, reader */
            uint64_t posted; /* in the sender's segment: the place for message `posted_ordinal` of
                                that chunk; 0: none */
            uint64_t posted_bytes;
            uint32_t chunk, posted_ordinal;
            uint64_t ahead; /* of fetched payload: bytes behind it that may be fetched with it */
        };
    };
    uint32_t bytes, place; /* place: see shm_port.h. Of a fetched message it changes once, if the
                              reader has asked */
    _Atomic uint64_t word; /* sequence | fingerprint << 32 */
    uint8_t unused[HKI_LINE];
} hki_shm_cell;
_Static_assert(sizeof(hki_shm_cell) == 2 * HKI_LINE, "two cache lines");

/* Of such a size that they do not meet in a few sets of a cache. */
typedef struct hki_shm_overflow {
    uint8_t payload[HKI_SHM_OVERFLOW], unused[HKI_LINE];
} hki_shm_overflow;

typedef struct hki_shm_ack {
    _Alignas(HKI_LINE) _Atomic uint32_t seq;
    _Atomic uint32_t asked;   /* the message that has to be copied to the ring */
    _Atomic uint32_t refuses; /* do not lend it what it would have to fetch */
} hki_shm_ack;

typedef struct hki_shm_area {
    hki_bulletin *bulletin; /* of this rank */
    hki_shape shape;
    hki_segment *segment;
    uint8_t *base;                              /* ours */
    size_t bytes, acks, lanes, overflow, slots; /* offsets */
    size_t ring_bytes;                          /* of a channel */
    size_t p2p_ring_bytes;                      /* of each local rank on the last channel */
    hki_peer *const *peers;                     /* by rank; view NULL: not by this transport */
    hki_bulletin **there;                       /* by rank: its bulletin, once found */
    bool *left; /* by rank: it had withdrawn its area before this rank looked */
    uint8_t *workers[HKI_WORKER_CHANNELS]; /* our regions of worker channels */
    int bell;   /* descriptor to ring others with */
} hki_shm_area;

extern const hki_transport hki_transport_shm;

/* Counts the ranks below `rank` that share memory with this one. */
uint32_t hki_shm_local_index(const hki_shm_area *, uint32_t rank);
/* Makes and publishes this rank's area; false without memory, and nothing was kept. */
bool hki_shm_area_open(hki_shm_area *, const hki_joining *);
/* Withdraws and frees it, after its ports. `needed`: others still read it, so its memory stays with
 * those who have it mapped. */
void hki_shm_area_close(hki_shm_area *, bool needed);
/* The bulletin of a rank; NULL if it has none (yet). */
hki_bulletin *hki_shm_area_of(hki_shm_area *, uint32_t rank);
/* The whole area of a rank that has one. NULL: it is not published, or cannot be mapped. */
uint8_t *hki_shm_area_all(const hki_shm_area *, uint32_t rank);
/* Returns this rank's region of worker channel k, or NULL without memory. */
uint8_t *hki_shm_area_add_worker(hki_shm_area *, uint32_t k);
/* Lets other ranks send on that channel. */
void hki_shm_area_publish_worker(const hki_shm_area *, uint32_t k);
/* Returns the region of the rank whose area is at `base`, or NULL if it has published none. */
uint8_t *hki_shm_area_worker(const hki_shm_area *, uint32_t rank, uint8_t *base, uint32_t k);
/* Has that rank ended this communicator on its side? */
bool hki_shm_area_left(hki_shm_area *, uint32_t rank);

/* ---- shm_port.c */
/* NULL without memory. Allocates nothing later. To be closed before the area. */
hki_port *hki_shm_port(hki_shm_area *, uint32_t channel);

#endif
