/* SPDX-License-Identifier: Apache-2.0
 *
 * What ranks publish about themselves: the calls that they entered, a failure, for whom they wait.
 *
 * Each rank of a communicator has one *bulletin* in memory. Only its owner writes there, with the
 * engine's lock held. Others read it without a lock: it may be in the middle of a change, or false.
 */
#ifndef HKI_BULLETIN_H
#define HKI_BULLETIN_H

#include "base/rank_set.h"
#include "net/net.h"

#include <stdatomic.h>

#define HKI_RECORDS 32
#define HKI_TRIED 128
#define HKI_PERMUTED_CHANGING UINT64_MAX /* in permuted_seq, while the hash is not valid */
#define HKI_KNOWN 8 /* calls of a rank, the last ones, that reach ranks on other hosts */

/* LEFT: it has left while others stay. Its memory remains for them. */
enum { HKI_RANK_LIVE = 1, HKI_RANK_FAILED, HKI_RANK_LEFT };

/* What peers need to find the cause of a wait, and to agree on copy protocols. */
typedef struct hki_activity {
    _Atomic uint64_t finished;    /* collectives */
    _Atomic uint32_t waiting_for; /* a rank, UINT32_MAX none */
    _Atomic uint32_t state;       /* HK_STATUS_WAITING or HK_STATUS_IDLE */
    _Atomic uint64_t checked_us;  /* when a wait was last looked after */
    _Atomic int32_t record_fd;    /* the owner's descriptor of its flight record */
    /* By collective: the copy protocols (task/ways.c). Off the cache line of `finished`. */
    _Alignas(64) _Atomic uint32_t ways[16];
} hki_activity;
_Static_assert(sizeof(hki_activity) == 128, "fixed size");

/* Of a failure report that another rank wrote: can it be true? */
static inline bool hki_failure_report_valid(const hki_failure_report *n, uint32_t ranks)
{
    return n->status >= HK_CORRUPT && n->status <= HK_TIMEOUT && n->culprit < ranks;
}

typedef struct hki_bulletin {
    _Atomic uint64_t uid; /* of the communicator; anything else: the owner has left, and the memory
                             is another's */
    _Atomic uint32_t
        state; /* on a line that rarely changes: others look at it before each operation */
    _Atomic uint32_t sends; /* the owner has used hk_send or hk_recv: there may be messages */
    _Atomic uint64_t unreachable[6]; /* a packed rank set: peers that do not answer the owner */
    /* The owner is using memory of another: on its usual channels, and on each worker channel. */
    _Alignas(HKI_LINE) _Atomic uint8_t putting[1 + HKI_WORKER_CHANNELS];
    _Atomic uint32_t keeps_p2p; /* its sends and receives outlast HKI_RANK_FAILED */
    _Atomic uint64_t overtaker; /* its last call that has moved to HKI_OVERTAKING_CHANNEL, or 0 */
    _Alignas(HKI_LINE) hki_failure_report failure_report; /* valid once state is HKI_RANK_FAILED */
    _Alignas(HKI_LINE) hki_activity activity;
    _Atomic uint64_t tried[HKI_TRIED];           /* how long payload took each way (task/ways.c) */
    _Alignas(HKI_LINE) _Atomic uint64_t entered; /* last sequence in records[] */
    /* See task/permuted.h: the oldest undecided call or 0, its order, the last that agreed. */
    _Atomic uint64_t permuted_seq, permuted_hash, agreed_seq;
    _Alignas(HKI_LINE) hki_call_record
        records[HKI_RECORDS]; /* records[seq % HKI_RECORDS], valid up to `entered` */
} hki_bulletin;

/* Only the owner calls the first two. Zeroed memory becomes the bulletin of a rank of that
 * communicator. */
void hki_bulletin_open(hki_bulletin *, uint64_t uid);
/* This rank has entered call `seq`, later than any before: a record of it, of which the first
 * `words` of its body. */
static inline void hki_bulletin_enter(hki_bulletin *b, uint64_t seq, uint64_t fingerprint,
                                      const uint64_t *content, size_t words)
{
    HKI_DEBUG_ASSERT(seq > atomic_load(&b->entered) && words <= sizeof b->records->body / 8);
    /* Readers check `entered` before and after copying: see hki_bulletin_entered. Words are stored
     * one by one, atomically. */
    _Atomic uint64_t *to = (_Atomic uint64_t *)&b->records[seq % HKI_RECORDS];
    /* Who sees these words sees the `entered` before them. */
    atomic_thread_fence(memory_order_release);
    atomic_store_explicit(&to[0], seq, memory_order_relaxed);
    atomic_store_explicit(&to[1], fingerprint, memory_order_relaxed);
#pragma GCC unroll 5
    for (size_t i = 0; i < words; i++)
        atomic_store_explicit(&to[2 + i], content[i], memory_order_relaxed);
    atomic_store_explicit(&b->entered, seq, memory_order_release);
}
/* The call `seq` of its rank, if that has entered it and it is not too long ago. */
bool hki_bulletin_entered(hki_bulletin *, uint64_t uid, uint64_t seq, hki_call_record *);
/* Publishes the peers that the owner cannot reach; NULL: none. Readers may see a torn set. */
void hki_bulletin_set_unreachable(hki_bulletin *, const hki_rank_set *);
bool hki_bulletin_cannot_reach(const hki_bulletin *, uint32_t rank);

#endif
