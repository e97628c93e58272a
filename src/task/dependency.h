/* SPDX-License-Identifier: Apache-2.0
 *
 * Finds what a task must wait for: its events, those of earlier tasks, and earlier tasks with
 * overlapping buffers. The engine's lock is held. */
#ifndef HKI_DEPENDENCY_H
#define HKI_DEPENDENCY_H

#include "task/tree.h"

typedef struct hki_dependencies {
    uint64_t submitted;       /* tasks so far, which gives each its order */
    hk_request *event_wait;   /* no earlier task waits for an event; NULL: none does */
    hk_request *last_indexed; /* the unfinished tasks up to this one are in the trees */
    hki_tree_node *reads, *writes;
} hki_dependencies;

static inline bool hki_ranges_overlap(const uint8_t *a, size_t an, const uint8_t *b, size_t bn)
{
    return an && bn && (uintptr_t)a < (uintptr_t)b + bn && (uintptr_t)b < (uintptr_t)a + an;
}

/* Returns whether the events of the task and of all earlier ones are recorded. If one of its own
 * has failed, records a fault and returns false. */
bool hki_dependency_events_done(hk_request *t);
/* Returns an earlier unfinished task whose buffers conflict with those of `t`, or NULL. */
hk_request *hki_dependency_blocker(const hk_request *t);
/* Forgets a task that has finished. Its `prev` and `next` must still be valid. */
void hki_dependency_remove(const hk_request *t);
/* Reduces the out_bytes of a submitted task. */
void hki_dependency_shorten_output(hk_request *t, size_t bytes);

#endif
