/* SPDX-License-Identifier: Apache-2.0
 * The state of a communicator that records another library's calls (unstable/watch.h). Its tasks
 * are queued and checked like any others, but never run. */
#ifndef HKI_TASK_WATCH_H
#define HKI_TASK_WATCH_H

#include "task/task.h"

/* Ranks compare their calls twice per second, and a host may run far ahead of its GPU. */
#define HKI_WATCH_HISTORY 32768

/* Begins the reason with which a mismatch ends a rank, and so all others of its job. */
#define HKI_WATCH_REASON "calls that differ between ranks"

typedef struct hki_watched_call {
    hki_signature signature;
    uint64_t fingerprint; /* chained */
    const struct hk_call_site *site;
} hki_watched_call;

typedef struct hki_watch {
    struct hki_watch *next;
    hk_comm *comm;
    /* hk_comm_destroy calls it without the lock, before and after its last barrier. */
    void (*close)(struct hki_watch *, bool is_drained);
    hki_watched_call *history;       /* collective n is at n % HKI_WATCH_HISTORY */
    uint64_t last_seq;               /* unlike hki_tasks.seq, without the last barrier */
    uint64_t settled_seq;            /* up to here, the library has accepted the calls */
    uint64_t share_us;               /* when to send the last calls to other hosts again */
    uint64_t compare_us;             /* when a peer's record may be read again */
    uint32_t waits[2];               /* blocked threads: others, and the issuing one */
    const hki_call_record *gathered; /* by rank, while a mismatch is described */
    bool is_uncompared, is_explained;
} hki_watch;

/* Returns NULL if collective `seq` is not in the history. */
static inline hki_watched_call *hki_watched_call_at(const hki_watch *w, uint64_t seq)
{
    const bool is_kept = seq && seq <= w->last_seq && w->last_seq - seq < HKI_WATCH_HISTORY;
    return is_kept ? &w->history[seq % HKI_WATCH_HISTORY] : NULL;
}

#endif
