/* SPDX-License-Identifier: Apache-2.0
 * An all_reduce of a few words by maximum, within a call. It needs no plan and no memory. */
#ifndef HKI_VOTE_H
#define HKI_VOTE_H

#include "exec/exec.h"

#define HKI_VOTE_WORDS 4

/* Begins zeroed, apart from this rank's words. */
typedef struct hki_vote {
    uint32_t words[HKI_VOTE_WORDS];
    uint32_t round;
    bool has_sent;
} hki_vote;

/* Advances the vote over the run's endpoint, before its first step. The run says what is missing
 * or has failed. */
hki_run_state hki_vote_advance(hki_vote *, hki_run *);

#endif
