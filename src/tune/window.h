/* SPDX-License-Identifier: Apache-2.0
 *
 * The send window of a plan. A reduction over n local ranks reads n - 1 messages at once, so all
 * ranks can reduce at the same time only if each has n slots. Shared memory limits the bytes in
 * flight, so a plan can trade message size for slots. A larger ring would not fit the cache, and
 * scratch space would cost a copy. */
#ifndef HKI_WINDOW_H
#define HKI_WINDOW_H

#include "tune/choose.h"

enum { HKI_WINDOW_MAX_SLOTS = 64 }; /* the limit of HOCKET_SLOTS, which shared memory supports */

/* Returns the slots that the algorithm's plan may count on: the call's, or more. */
uint32_t hki_window_slots(const hki_algo *, const hki_call *, hki_where, size_t slot_bytes);

/* Returns the size at which `plan_slots` messages fit into `slots` of `slot_bytes`. */
static inline size_t hki_window_slot_bytes(uint32_t plan_slots, uint32_t slots, size_t slot_bytes)
{
    return plan_slots > slots ? slot_bytes * slots / plan_slots : slot_bytes;
}

#endif
