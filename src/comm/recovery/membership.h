/* SPDX-License-Identifier: Apache-2.0
 *
 * The recovery state of a rank, which hk_comm_shrink and hk_comm_grow pass from a communicator to
 * its successor. Ranks that disagree on the current communicator still reach each other through it.
 * Only the thread in one of these calls uses it, so it needs no lock of its own. */
#ifndef HKI_MEMBERSHIP_H
#define HKI_MEMBERSHIP_H

#include "comm/comm.h"
#include "comm/recovery/members.h"

typedef struct hki_member {
    uint32_t id;
    /* This rank and that one, from the first bootstrap that had both. NULL for this rank. */
    hki_peers *pair_block;
    uint64_t pair_uid;       /* of their next two-rank communicator */
    hk_comm *pair;           /* the open one, or NULL */
    hk_request *send, *recv; /* pending on it, or NULL */
    bool excludes_us;
    bool accuses_us; /* it did so with hki_pair_accuse, and is not known to have ended */
    bool ended;      /* it cannot be part of another communicator: see hki_pair_exclude */
} hki_member;

struct hki_membership {
    hki_engine *engine;
    hki_settings settings;
    hki_member_report state;
    hki_peers *block;    /* the members' peers, from the bootstrap that `state` names */
    hki_peers *previous; /* while `state.joining` is set: those of the members before the grow */
    uint64_t previous_bootstrap;
    /* Keeps the job key of the last failed grow. Its new ranks need it to learn of their exclusion
     * over TCP. */
    hki_peers *abandoned;
    uint32_t n, self;
    bool joined;         /* this rank came by a grow */
    hki_member member[]; /* by rank in the communicator that holds this state */
};

static inline bool hki_membership_trusts(const hki_membership *m, uint32_t rank)
{
    return hki_id_set_has(&m->state.trusted, m->member[rank].id);
}

/* Returns whether the flight record names the job after `comm`. The lock is held. */
static inline bool hki_comm_is_job(const hk_comm *comm)
{
    return comm->engine->recorder.record->header.job == comm->routes.shape.uid;
}

/* ---- membership.c; the engine's lock is held */
/* Gives all communicators of the engine a heartbeat timeout, unless the user has set one. */
void hki_expect_failures(hki_engine *);
/* Returns the state of `comm`, or NULL without memory. If `before` is given, `comm` has grown from
 * that state's communicator. */
hki_membership *hki_membership_new(hk_comm *comm, const hki_membership *before);
void hki_membership_free(hki_membership *);
/* Keeps the job key of `block`, whose grow has failed. */
void hki_membership_abandon(hki_membership *, hki_peers *block);
/* Returns to the peers before a grow, which has failed. */
void hki_membership_revert(hki_membership *);
/* Begins the epoch `state.attempt` with these members. `block` has their peers. */
void hki_membership_commit(hki_membership *, const hki_id_set *members, hki_peers *block);

/* ---- pair.c: private communicators of two ranks. The lock is not held */
/* Creates the next one with `rank`. Both ranks use it for one round. HK_NO_MEMORY with text. */
hk_status hki_pair_open(hki_membership *, uint32_t rank, char error[160]);
/* Start a send or a receive. Without memory they abort the pair. */
void hki_pair_send(hki_membership *, uint32_t rank, const void *message, size_t bytes);
void hki_pair_recv(hki_membership *, uint32_t rank, void *message, size_t bytes);
/* Waits for both. Returns HK_OK, HK_WAIT_EXPIRED, or why the pair broke. */
hk_status hki_pair_wait(hki_membership *, uint32_t rank, uint64_t give_up_us);
/* Returns whether a broken pair failed for lack of a resource here, so the peer is not to blame. */
bool hki_pair_failed_here(const hki_membership *, uint32_t rank);
/* Delivers what was sent and destroys the pair, if one is open. */
void hki_pair_close(hki_membership *, uint32_t rank);
/* Excludes a rank for good, in a way that it sees if it ever waits for this one. */
void hki_pair_exclude(hki_membership *, uint32_t rank);
/* Does so for a rank that is stopped or late, or outside an accepted proposal. If that rank resumes
 * as a coordinator, it learns that the fault is its own: see hki_members_must_resign. */
void hki_pair_accuse(hki_membership *, uint32_t rank);
/* Calls hki_pair_exclude for all other ranks from `first` on. */
void hki_pair_exclude_from(hki_membership *, uint32_t first);

#endif
