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

/* For a task whose run has begun on an hki_call_port, and has done no step. */
void hki_vote_begin(hki_vote *, const struct hk_request *);
/* Returns HKI_RUN_DONE once the task may run its steps. Call it before each attempt to. */
hki_run_state hki_vote_run(hki_vote *, struct hk_request *);
/* Takes the votes that have arrived. Returns HKI_RUN_DONE once all children have voted. */
hki_run_state hki_vote_collect(hki_vote *, struct hk_request *);

#endif
