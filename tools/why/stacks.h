/* SPDX-License-Identifier: Apache-2.0
 * Compares the stacks of ranks. The frames of PyTorch, hocket and Python do not count, nor do
 * folders, which may differ between hosts. */
#ifndef HOCKET_FLIGHT_STACKS_H
#define HOCKET_FLIGHT_STACKS_H

#include "why/cause.h"

/* How many frames several stacks have in common at each end. */
typedef struct common_frames {
    size_t outer, inner;
} common_frames;

/* Returns the stack of a site of that record. It is empty if it is not known. Accepts NULL. */
const hk_flight_stack *stack_of_site(const hk_flight *, const hk_flight_site *);
/* Returns false if either is empty. */
bool stacks_differ(const hk_flight_stack *, const hk_flight_stack *);
/* Returns whether two ranks are known to have made a collective from different places. */
bool stacks_differ_in_call(const flight_rank *, const flight_rank *, const hk_flight_call *);
/* Returns none if no two of them differ. Leaves a frame of each. */
common_frames stacks_common(const hk_flight_stack *const *, size_t n);
/* Writes the other frames, outermost first: "main (train.py:31) > fit > save (train.py:9)". Returns
 * false if they say no more than `line`. */
bool stack_path(const hk_flight_stack *, common_frames, const char *line, char out[CAUSE_TEXT]);

#endif
