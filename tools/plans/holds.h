/* SPDX-License-Identifier: Apache-2.0
 *
 * Computes what each rank holds after some steps, for people who read plans. Values are sets of
 * ranks. This proves nothing; check.h does. */
#ifndef HKI_HOLDS_H
#define HKI_HOLDS_H

#include "plan/plan.h"

enum { HKI_HOLDS_RANKS = 64 };

/* Each rank does the first `steps` of its own steps and no more; the messages it reads are what
 * their senders' plans send, however late. Bit r of sets[rank * n + b], n = output blocks: the
 * input of rank r is in output block b of `rank`; 0: nothing has been written there. HK_INVALID:
 * messages do not fit or the walk in list order gets stuck. HK_UNSUPPORTED: more than 64 ranks.
 * HK_NO_MEMORY. */
hk_status hki_plan_holds(hki_plan *const *plans, uint32_t ranks, uint32_t steps, uint64_t *sets);

#endif
