/* SPDX-License-Identifier: Apache-2.0
 *
 * How payload in ordinary memory travels from one rank of a host to another:
 *   RING      written to the sender's ring and read there: copied twice, but on two CPUs, and
 *             through their caches
 *   STRING    the same, copied by `rep movsb`
 *   STREAMED  the same, written past the caches. Where two CPUs share no cache, it takes long to
 *             write a line that the other one has read
 *   FETCHED   read from where it lies: copied once, by the kernel
 *
 * Which is the fastest differs from CPU to CPU, and with the CPUs on which ranks run. So calls of
 * each operation and size try all of them, in a *bout*: at first soon, later every few hundred
 * calls. Then one rank decides for all, and the others read its choice on its board. Until then, a
 * call takes the protocol of the most similar call that its process has timed, in any group.
 *
 * In a rooted call, the writer may be many calls ahead of the reader, and neither sees what the
 * other's part takes. So the slower of two ranks counts. In an exchange the faster one counts,
 * because the other has also waited for it to arrive.
 *
 * Results do not depend on it, and ranks that choose differently understand each other: a choice
 * may come late. The engine's lock is held.
 *
 * The copy protocol is chosen by periodic timing. Topology or a startup probe cannot decide:
 * ranks migrate, and the application determines what is cached.
 *
 * A receiver can always decline CMA, so ranks need no agreement and every error has the same
 * fallback. Reductions use the ring, because CMA would need a scratch copy. hocket avoids
 * `PR_SET_PTRACER`, whose only usable setting would admit any debugger. */
#ifndef HKI_WAYS_H
#define HKI_WAYS_H

#include "kern/kern.h"
#include "net/bulletin.h"
#include "plan/call.h"

typedef enum hki_way {
    HKI_WAY_UNKNOWN,
    HKI_WAY_RING,
    HKI_WAY_STRING,
    HKI_WAY_STREAMED,
    HKI_WAY_FETCHED,
    HKI_WAYS
} hki_way;

typedef enum hki_copy_mode {
    HKI_COPY_MEASURED, /* what is fastest */
    HKI_COPY_TWICE,    /* the faster one of those that are never fetched */
    HKI_COPY_ONCE,     /* fetched, always */
    HKI_COPY_BY_RING   /* RING, always */
} hki_copy_mode;

#define HKI_WAY_SIZES 8 /* from 4 KiB to 64 MiB and more, by powers of 4 */
#define HKI_CMA_BYTES ((size_t)16 << 10) /* from which CMA is timed */

/* With CMA, a rank copies its own block as the kernel copies the others. */
static inline hki_stores hki_way_stores(hki_way way)
{
    if (way == HKI_WAY_STREAMED) return HKI_STREAMING_STORES;
    return way == HKI_WAY_STRING || way == HKI_WAY_FETCHED ? HKI_STRING_STORES : HKI_VECTOR_STORES;
}

/* What is known of an operation and size. */
typedef struct hki_trial {
    uint32_t calls, bout;  /* made; the one with which the next bout begins */
    uint32_t ended;        /* the one with which the last bout ended */
    uint32_t bouts;        /* that have ended */
    uint8_t repeats;       /* calls of each protocol in a bout */
    bool is_exchange;      /* so the faster of two ranks counts */
    uint8_t best, rival;   /* the way to take; what was the fastest one of the last bout */
    uint8_t taken;         /* what had been chosen for it when that was last looked up */
    /* Of this bout, the least for a MiB, on this rank and on the other side; 0: not known. */
    uint64_t ns[HKI_WAYS], theirs[HKI_WAYS];
} hki_trial;

/* Schedules the first bout of a zeroed trial. It can wait a few calls if there is a good guess. */
void hki_trial_begin(hki_trial *, size_t bytes, bool has_guess);
/* The way that the next call tries, of those whose bits are set; UNKNOWN: none, it takes the best
 * one. */
hki_way hki_trial_next(hki_trial *, unsigned ways);
/* Does the next call take the way of the one before? Else it tries one, or looks up what was chosen
 * in the meantime. */
bool hki_trial_rests(const hki_trial *);
/* It took so many nanoseconds for a MiB. */
void hki_trial_end(hki_trial *, hki_way, uint64_t ns);

typedef struct hki_ways {
    hki_copy_mode mode;
    uint32_t local[2]; /* the first two ranks of this host; the same twice: there is no other, or
                          payload always travels by the ring */
    /* The call that is being measured, one at a time; seq 0: none is. */
    uint64_t seq, began_ns, bytes;
    hki_way way;
    uint32_t bout;
    bool has_timed; /* a bout of this communicator has ended */
    hki_trial *trial;
    hki_trial trials[HKI_COLLECTIVES * HKI_WAY_SIZES]; /* by operation and size */
} hki_ways;

struct hk_request;
struct hki_tasks;
/* To be called once, with `mode` set. */
void hki_ways_open(struct hki_tasks *);
/* Returns a bit for each protocol that this CPU has. */
unsigned hki_ways_possible(bool with_cma);
/* Returns the protocol of the most similar call among `ways`, or UNKNOWN if none was timed. */
hki_way hki_ways_guess(const struct hki_tasks *, hki_op, size_t bytes, unsigned ways);
/* A collective begins that moves at least HKI_LEND bytes: how? */
hki_way hki_ways_begin(struct hki_tasks *, const struct hk_request *);
/* The one with that number, which is measured, is done. */
void hki_ways_end(struct hki_tasks *, const struct hk_request *);

#endif
