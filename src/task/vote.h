/* SPDX-License-Identifier: Apache-2.0
 *
 * Chooses the plan of a large broadcast (HKI_VOTED). The usual plan is faster than Gloo's tree, but
 * any late rank may stall it. So it runs only if all ranks have entered the call.
 *
 * Each rank sends one byte to its parent in Gloo's tree: 1 once its whole subtree has entered. The
 * root waits for that about as long as the usual plan saves, and sends its verdict down the tree. A
 * rank that hears the verdict before it has voted sends 0. The engine's lock is held. */
#ifndef HKI_VOTE_H
#define HKI_VOTE_H

#include "exec/exec.h"

struct hk_request;

typedef enum __attribute__((packed)) hki_verdict {
    HKI_NO_VERDICT,
    HKI_ALL_ENTERED,
    HKI_SOME_LATE
} hki_verdict;

typedef struct hki_vote {
    uint32_t children[32];
    uint32_t unheard, untold; /* a bit for each child */
    uint64_t deadline_us;     /* of the root */
    hki_verdict verdict;
    bool agrees;    /* no rank of the subtree is known to object */
    bool has_voted; /* or it is the root */
    bool is_over;   /* the run has its plan */
} hki_vote;

/* Continues the run of a channel's decoupled head, on an hki_call_port and after any vote. */
hki_run_state hki_decoupled_run(struct hk_request *,
                                hki_run_state (*run_steps)(struct hk_request *));

#endif
