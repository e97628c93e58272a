/* SPDX-License-Identifier: Apache-2.0
 *
 * Splits a large collective into parts, which run on several threads (docs/internals/design.md).
 * A part is a range of the plan's chunks, and has a worker channel. One task of a communicator at a
 * time votes or is split. The engine's lock is held. */
#ifndef HKI_PARALLEL_H
#define HKI_PARALLEL_H

#include "exec/vote.h"
#include "task/channel.h"
#include "task/request.h"

typedef struct hki_parallel {
    struct hki_call_part *parts[HKI_MAX_THREADS]; /* allocated at their first use */
    uint32_t used, threads;                       /* by the task that is split */
    bool has_work;                                /* see hki_region */
    hki_vote vote;
    uint32_t logged;  /* the most parts so far */
    uint32_t wanted;  /* parts, by the last vote */
    uint32_t retries; /* votes in a row that were repeated for a connection */
} hki_parallel;

/* Returns whether collective `seq` of that channel begins with a vote. All ranks find the same,
 * once the channel's earlier calls have voted. */
static inline bool hki_parallel_votes(const hki_channel *ch, const hki_entry *e, uint64_t seq)
{
    return HKI_UNLIKELY(e->may_split) &&
           (!hki_op_own_counts(e->plan.call.op) || seq >= ch->next_vote_seq);
}

/* Advances the vote of a task that has its channel. After HKI_RUN_DONE, `split` has the result. */
hki_run_state hki_parallel_vote(hk_request *);
/* Divides the run of a task that is split, before its first step. */
void hki_parallel_start(hk_request *);
/* Advances all parts. The task's own run then describes their progress, wait or failure. */
hki_run_state hki_parallel_run(hk_request *);
/* Does hki_run_needs for any collective that has started. */
bool hki_task_needs(const hk_request *, uint32_t peer);
void hki_parallel_free(hki_parallel *);

#endif
