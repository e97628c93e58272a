/* SPDX-License-Identifier: Apache-2.0
 *
 * Finds what a task must wait for: its events, those of earlier tasks, and earlier tasks with
 * overlapping buffers. The engine's lock is held. */
#ifndef HKI_DEPENDENCY_H
#define HKI_DEPENDENCY_H

#include "task/permuted.h"
#include "task/tree.h"

struct hki_tasks;

typedef struct hki_dependencies {
    uint64_t submitted;       /* tasks so far, which gives each its order */
    hk_request *event_wait;   /* no earlier task waits for an event; NULL: none does */
    hk_request *last_indexed; /* the unfinished tasks up to this one are in the trees */
    hki_tree_node *reads, *writes;
    hki_tree_node *sends, *receives; /* the same for independent tasks */
    hki_undecided undecided;
} hki_dependencies;

static inline bool hki_ranges_overlap(const uint8_t *a, size_t an, const uint8_t *b, size_t bn)
{
    return an && bn && (uintptr_t)a < (uintptr_t)b + bn && (uintptr_t)b < (uintptr_t)a + an;
}

/* Returns whether the task's HKI_IN or HKI_OUT has a byte in this memory. */
bool hki_dependency_overlaps(const hk_request *, unsigned buf, const void *memory, size_t bytes);
/* Returns whether the events of the task and of all earlier ones are recorded. If one of its own
 * has failed, records a fault and returns false. */
bool hki_dependency_events_done(hk_request *t);
/* Returns an earlier unfinished task whose buffers conflict with those of `t`, or NULL. */
hk_request *hki_dependency_blocker(const hk_request *t);
/* Return an unfinished independent send that reads this memory, or any task that writes it. */
hk_request *hki_dependency_find_send(struct hki_tasks *, const void *memory, size_t bytes);
hk_request *hki_dependency_find_writer(struct hki_tasks *, const void *memory, size_t bytes);
/* An early reader is an all_gather or reduce_scatter under HK_TOOL_INDEPENDENT_MESSAGES whose input
 * is valid and apart from its output. Gloo copies that input at once, so a receive may reuse it. */
bool hki_dependency_is_early_reader(const hk_request *t);
hk_request *hki_dependency_find_early_reader(struct hki_tasks *, const void *memory, size_t bytes);
/* Gives a submitted task a copy of its input, from hki_alloc_unset, which the task then owns. */
void hki_dependency_replace_input(hk_request *t, const void *copy);
/* Forgets a task that has finished, and frees such a copy. Its `prev` and `next` must be valid. */
void hki_dependency_remove(const hk_request *t);
/* Reduces the out_bytes of a submitted task. */
void hki_dependency_shorten_output(hk_request *t, size_t bytes);

#endif
