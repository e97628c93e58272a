/* SPDX-License-Identifier: Apache-2.0
 *
 * Decides which ranks form the next communicator after a failure. All functions are pure, and
 * accept any bytes in a message. tests/models/recovery.pml models the rules.
 *
 * A rank keeps its *id* through hk_comm_shrink and hk_comm_grow. Ids do not follow rank order,
 * because a rank that joins reuses a free one.
 *
 * A round of hk_comm_shrink is four point-to-point messages between each rank and the
 * coordinator, on a new communicator of the two: hki_member_report, hki_proposal, an empty one
 * for ready, and the commit. That is the new uid, or 0 to begin another round. A rank keeps its
 * id through shrinks and grows.
 *
 * `hk_comm_grow` uses only bootstrap and collectives. A rank excludes a peer whose proposal
 * contradicts its own report.
 *
 * A rank excludes a peer by failing their next communicator. The report is `HK_TIMEOUT` with the
 * peer as failed rank if that was stopped or late, or is outside an accepted proposal; otherwise
 * `HK_ABORTED`. The former makes a coordinator resign.
 *
 * The coordinator gets two timeouts to enter the shrink. Of two ranks that cannot reach each other,
 * only one is excluded, and it may be either. Limit: a goodbye can be missed if a rank of more than
 * 32 leaves while the others compute, and the job has neither a heartbeat timeout nor an earlier
 * recovery. That rank then counts as failed. */
#ifndef HKI_MEMBERS_H
#define HKI_MEMBERS_H

#include "base/base.h"

#define HKI_MAX_MEMBERS 4096

typedef struct hki_id_set {
    uint64_t bits[HKI_MAX_MEMBERS / 64];
} hki_id_set;

static inline bool hki_id_set_has(const hki_id_set *set, uint64_t id)
{
    return id < HKI_MAX_MEMBERS && set->bits[id / 64] >> id % 64 & 1;
}
static inline void hki_id_set_add(hki_id_set *set, uint32_t id)
{
    set->bits[id / 64] |= (uint64_t)1 << id % 64;
}
static inline void hki_id_set_remove(hki_id_set *set, uint32_t id)
{
    set->bits[id / 64] &= ~((uint64_t)1 << id % 64);
}
uint32_t hki_id_set_count(const hki_id_set *);

/* What a rank tells the coordinator. */
typedef struct hki_member_report {
    uint64_t step;
    uint64_t stateless;   /* it has joined, and has not completed or received a step */
    uint64_t attempt;     /* the highest number of a proposal that it has accepted */
    uint64_t epoch;       /* the number of the last one that it has seen committed */
    uint64_t bootstrap;   /* names the newest table of peers that it has */
    hki_id_set committed; /* the members of that epoch */
    hki_id_set joining;   /* the members after a grow that others may have committed, or empty */
    hki_id_set trusted;   /* the ranks that it has not excluded */
} hki_member_report;

/* The coordinator's answer. */
typedef struct hki_proposal {
    uint64_t uid, attempt, bootstrap;
    uint64_t least, most, newest; /* steps, and the id of the first member that has the most */
    uint64_t lacks_quorum_of;     /* a size of a communicator; 0: the members have a quorum */
    uint64_t stateless;           /* all members are, which also leaves them without a quorum */
    hki_id_set members;
} hki_proposal;

/* A rank as the coordinator sees it. */
typedef struct hki_candidate {
    uint32_t id;
    bool ended;                      /* it cannot be part of another communicator */
    const hki_member_report *report; /* NULL: none arrived */
    bool accuses; /* it has excluded the coordinator for being stopped or late, or by a proposal */
} hki_candidate;

/* Returns whether `members` may succeed the communicator `base`: of its ranks that have not ended,
 * they are more than half, or half with the lowest. `ranks` is in rank order. */
bool hki_members_quorum(const hki_id_set *members, const hki_id_set *base,
                        const hki_candidate *ranks, uint32_t n);
/* Fills all of a proposal but `uid`. `ranks` is in rank order and has a report. */
void hki_members_propose(const hki_candidate *ranks, uint32_t n, hki_proposal *);
/* Returns whether the coordinator must leave instead of sending its proposal, which would exclude
 * the ranks that accuse it. That is so if these and the other members have a quorum without it. */
bool hki_members_must_resign(const hki_candidate *ranks, uint32_t n, uint32_t coordinator,
                             const hki_proposal *);
/* Returns whether a proposal with a quorum agrees with the report of one of its members. */
bool hki_proposal_valid(const hki_proposal *, const hki_member_report *);

#endif
