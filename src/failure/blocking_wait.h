/* SPDX-License-Identifier: Apache-2.0
 * Lists the waits of the program that have no time limit. They show when a rank cannot send to
 * itself any more. The engine's lock is held. */
#ifndef HKI_BLOCKING_WAIT_H
#define HKI_BLOCKING_WAIT_H

#include "engine/engine.h"

/* What a language's runtime knows of the program's threads, besides the one that waits. */
typedef enum hki_other_threads {
    HKI_ANY_THREADS,
    HKI_ONLY_DAEMONS,
    HKI_NO_THREADS
} hki_other_threads;

/* Set by a binding around each slice of a wait without a limit. */
HKI_EXPORT extern _Thread_local hki_other_threads hki_wait_others;

/* It ends when one of the requests is over. Entries may be NULL. */
typedef struct hki_blocking_wait {
    hk_request *const *requests;
    size_t n;
    hki_other_threads others;
    struct hki_blocking_wait *next;
} hki_blocking_wait;

/* Lists the calling thread's wait, unless it has a limit. End it in any case. */
static inline void hki_blocking_wait_begin(hki_engine *e, hki_blocking_wait *wait,
                                           uint64_t give_up_us)
{
    wait->others = hki_wait_others;
    if (give_up_us != UINT64_MAX && !wait->others) return;
    wait->next = e->blocking_waits;
    e->blocking_waits = wait;
}

static inline void hki_blocking_wait_end(hki_engine *e, const hki_blocking_wait *wait)
{
    hki_blocking_wait **at = &e->blocking_waits;
    while (*at && *at != wait)
        at = &(*at)->next;
    if (*at) *at = wait->next;
}

#endif
