/* SPDX-License-Identifier: Apache-2.0
 *
 * Selects plans in which a late rank delays only the ranks that it delays in Gloo
 * (HK_TOOL_GLOO_WAITS). Such a plan is *decoupled*. docs/internals/design.md#gloos-waits has the
 * argument. The choice is the same on all ranks. */
#ifndef HKI_DECOUPLING_H
#define HKI_DECOUPLING_H

#include "algo/algo.h"

/* `usual` is the call's algorithm otherwise, and `message_bytes` the length of its messages. With
 * HKI_VOTED, the call runs `usual` if all ranks have entered it. */
hki_decoupling hki_decoupling_of(const hki_call *, const hki_algo *usual, size_t message_bytes);
/* Returns how long the root of a broadcast should wait for all votes; 0 if they gain nothing.
 * `failures` counts the last such calls in a row that had a late rank. */
uint64_t hki_vote_grace_us(const hki_call *, uint32_t failures);
/* Returns the algorithm of a call whose `decoupling` is set. */
const hki_algo *hki_decoupled_algo(const hki_call *);

#endif
