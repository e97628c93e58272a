/* SPDX-License-Identifier: Apache-2.0
 *
 * Failures: which rank is dead, silent or makes different calls, and how all ranks come to report
 * the same cause. The first cause that is found breaks a communicator, for good. Its tasks then
 * finish with that status and are recycled. So do not use a task after a call of this room.
 *
 * The engine's lock is held in all functions. */
#ifndef HKI_FAILURE_H
#define HKI_FAILURE_H

#include "failure/blocking_wait.h"
#include "failure/text.h"
#include "task/payload.h"

/* Why a communicator broke; valid once hki_has_failed. */
typedef struct hki_failure {
    uint64_t silence_us; /* after which a rank that is stopped or unreachable is lost; 0: never */
    uint64_t lost_us;    /* when a lost rank was noticed first; 0: none was */
    hki_failure_report report;
    char text[HKI_TEXT];
    uint32_t watched;  /* how many ranks on other hosts this one watches at most, while it waits */
    uint64_t watch_us; /* when it does so next */
    uint64_t scan_us;  /* when hki_failure_missing_peer scans next */
    uint64_t receivers_us; /* when hki_failure_check_receivers looks next */
    bool settling;     /* the last check saw a lost rank */
    bool is_blocked;   /* the flight record names a rank to which this one cannot connect */
    bool isolated;     /* used by a recovery: fails at once, alone and without a message */
    bool has_left;     /* hk_comm_leave broke it, and no other rank is notified */
    const atomic_bool *parent_aborted; /* while a grow creates it: acts as tasks->aborted */
    uint64_t clock_offset_us; /* added to times that other processes read (os/clock.h) */
    uint64_t next_check_us; /* of a long queue of tasks */
    uint64_t oldest_order;  /* of the first task, when the backlog was last restarted */
    uint64_t deferred_seq;  /* while a report is deferred: collectives called plus finished */
    uint64_t deferred_us;   /* since when */
} hki_failure;

/* Returns the rank that a task waits for, or UINT32_MAX. */
static inline uint32_t hki_failure_waited_for(const hk_request *t)
{
    if (hki_payload_is_pending(t)) return UINT32_MAX;
    if (t->kind == HKI_TASK_SEND || t->kind == HKI_TASK_RECV || t->watched) return t->peer;
    if (hki_permuted_is_waiting(t)) return t->permuted->peer;
    return t->started ? t->run.waiting_for : UINT32_MAX;
}

/* Returns whether a task, which may be NULL, is a receive from any source that has no match. */
static inline bool hki_failure_awaits_any(const hk_request *t)
{
    return t && t->kind == HKI_TASK_RECV && t->peer == HKI_ANY_RANK;
}

/* ---- detect.c */
/* Looks after time limits, dead peers, reports of other ranks and calls that differ; warns of
 * stalls. */
HKI_EXPORT void hki_failure_check(hki_failure *, hki_tasks *, uint64_t now_us);
/* The communicator could not end within its time limit: others have not taken what this rank sent.
 * Breaks it because of the rank that holds them up. */
void hki_failure_not_drained(hki_failure *, hki_tasks *, uint64_t now_us);
/* Between hosts a death is seen only by ranks that have a connection to the dead one. So each rank
 * keeps one to the next rank on another host. While it waits, for whomever, and that one does not,
 * it has one to the next but one too, and so on: what one rank notices reaches all who wait. */
void hki_failure_watch(hki_failure *, const hki_tasks *, uint64_t now_us);
/* A cheap look before each operation: did another rank fail, or somebody abort? */
HKI_EXPORT bool hki_failure_alarmed(const hki_tasks *);

/* Has this rank waited for long enough, after it noticed that another one was lost, to see which
 * others are and how they ended? To be called from then on until it says so. */
bool hki_failure_settled(hki_failure *, uint64_t now_us);

/* Sets c->late: what rank `culprit` is doing, for which others have waited long. */
void hki_failure_describe_delay(const hki_tasks *, uint32_t culprit, uint64_t now_us,
                                hki_failure_detail *c);

/* Follows the wait chain from `rank` in collective `seq`, and returns the rank at its end. */
uint32_t hki_failure_root_of(hki_tasks *, uint64_t seq, uint32_t rank, uint64_t now_us);

/* ---- blocked.c */
/* Returns a rank that a task or message needs, and to which no connection will open in time; or
 * UINT32_MAX. `*task` may become NULL. */
uint32_t hki_failure_blocked_peer(hki_failure *, hki_tasks *, uint64_t now_us,
                                  const hk_request **task);

/* ---- record.c and record_wait.c */
hk_flight_state hki_flight_state_of(hki_presence);
/* Returns a peer without a token if `rank` is none. */
hk_flight_peer hki_flight_peer_of(const hki_routes *, uint32_t rank, hk_flight_state);
/* Records the communicator's longest wait, if it has one. Cheap if called often. */
HKI_EXPORT void hki_failure_record_wait(const hki_failure *, hki_tasks *, uint64_t now_us);
/* Records why it broke, before its tasks fail. */
void hki_failure_record(const hki_failure *, hki_tasks *);
/* Only adds it to the job's history. */
void hki_failure_log(const hki_failure *, hki_tasks *);

/* ---- group_names.c */
/* Names the group at the end of a message, if it has a name. */
void hki_append_group(const hki_routes *, char text[HKI_TEXT]);
/* Logs a warning in that form. */
void hki_failure_warn(const hki_routes *, const char *format, ...)
    __attribute__((format(printf, 2, 3)));

/* ---- hold.c: explains that one call of a rank holds back another. Without that, a deadlock would
 * show only calls that all have their counterparts. */

/* Returns the oldest hold that may block the program or its peers, for the flight record. */
hk_flight_hold hki_hold_record(const hki_tasks *);
/* Appends sentences about that hold, if there is one, to a text that lacks its last period. */
void hki_hold_append(const hki_tasks *, char *text, size_t capacity);

/* ---- heartbeat.c */
/* Warns of needed peers that are silent. Returns one beyond the heartbeat timeout, or UINT32_MAX.
 * `undrained`: a rank that has yet to take data of finished operations, or UINT32_MAX. */
uint32_t hki_heartbeat_check(const hki_failure *, hki_tasks *, uint32_t undrained, uint64_t now_us);
/* Logs that a peer is back, if it was warned of. */
void hki_heartbeat_log_return(const hki_routes *, uint32_t rank, uint64_t now_us);
/* Probes the peers that were warned of, and logs their return. */
void hki_heartbeat_recheck(hki_tasks *, uint64_t now_us);

/* ---- exits.c */
/* Is that rank needed for a call that is not finished here? One that ended after it had done its
 * part in all of them is not. */
bool hki_failure_misses(const hki_tasks *, uint32_t rank);
/* Returns true if a rank that a transport has lost breaks the communicator, whoever needs it. */
bool hki_failure_crashed(const hki_failure *, const hki_tasks *, uint32_t rank, uint64_t now_us);
/* Returns a rank of this host that has died, even if no operation needs it, or UINT32_MAX. */
HKI_EXPORT uint32_t hki_failure_dead_on_host(const hki_failure *, const hki_tasks *,
                                             uint64_t now_us);
/* Returns a rank that is gone although a pending operation needs it, or UINT32_MAX. Sends and
 * receives that name their peer are left to the caller. `task` gets the operation to name. */
uint32_t hki_failure_missing_peer(hki_failure *, const hki_tasks *, uint64_t now_us,
                                  const hk_request **task);
/* Counts the peers that are known to have left or ended. It opens no connection. */
uint32_t hki_failure_ended_peers(const hki_routes *, uint64_t now_us);
/* A rank that ends without a crash has done its part in the collectives that it has finished, but
 * the report of its end can overtake their data. So the report says how far its author had come,
 * and a rank that is behind defers it for a limited time. Returns whether this one does. */
bool hki_failure_defers(hki_failure *, const hki_tasks *, uint64_t now_us);

/* ---- scope.c */
void hki_failure_set_scope(hki_tasks *, hk_failure_scope);
/* A rank that only sends in a collective would finish it without its receivers. Before such a call,
 * this reports one that is gone. `counts`: of a vector variant, by rank. */
void hki_failure_check_receivers(hki_failure *, hki_tasks *, hki_op, uint32_t root,
                                 const size_t *counts);
/* Once only collectives have failed, this fails the sends and receives whose peers are gone.
 * hki_failure_check follows, with the same arguments. */
HKI_EXPORT void hki_failure_check_peers(hki_failure *, hki_tasks *, uint64_t now_us);
/* Describes why such a call has failed, and returns its status. */
hk_status hki_failure_peer_text(const hki_failure *, const hki_tasks *, const hki_signature *,
                                uint64_t seq, uint32_t peer, char out[HKI_TEXT]);

/* ---- mismatch.c */
/* The call `seq` of a rank, if it is known to have entered it. */
bool hki_rank_entered(hki_tasks *, uint32_t rank, uint64_t seq, hki_call_record *);
/* Is that rank known to have made other calls than this one? */
bool hki_mismatch_with(hki_tasks *, uint32_t rank);
/* Finds the first call in which ranks differ: seq, both signatures and who agrees on them. The
 * larger group is the reporter's, the other one the culprit's; but who leaves is the culprit.
 * their_seq is 0 if no difference is known. true: all is known, so every rank finds the same. */
bool hki_mismatch_find(hki_tasks *, hki_failure_detail *, uint32_t *culprit);
/* The same if that call is known to be `seq`. Returns whether all ranks' calls are known. */
bool hki_mismatch_describe(hki_tasks *, uint64_t seq, hki_failure_detail *, uint32_t *culprit);
/* Is that rank known to have made the same calls as this one up to `seq`? */
bool hki_mismatch_agrees(hki_tasks *, uint32_t rank, uint64_t seq);

/* ---- notify.c */
/* Breaks the communicator for the fault that was recorded. If calls differ, it does so as soon as
 * it is known what all ranks called, or a moment later: until then it is to be called again. */
HKI_EXPORT void hki_failure_handle(hki_failure *, hki_tasks *, uint64_t now_us);
/* Breaks the communicator because of rank `culprit`, and notifies the others. task: the operation
 * that suffers; NULL: none. */
HKI_EXPORT void hki_failure_break(hki_failure *, hki_tasks *, hk_status, uint32_t culprit,
                                  const hk_request *task, uint64_t now_us);
/* Returns the one rank that a report ends under HK_SCOPE_PEER, or UINT32_MAX if it ends all. */
uint32_t hki_failure_ended_rank(const hki_failure_report *);
/* If the report is about a broken connection of `rank`, which lives, returns the peer, or the
 * number of ranks for one outside the communicator. Else returns UINT32_MAX. */
uint32_t hki_failure_other_end(const hki_failure_report *, uint32_t rank);
/* Sets c->lost: what has become of a lost rank. */
void hki_failure_describe_loss(const hki_failure *, const hki_tasks *, uint32_t culprit,
                               uint64_t now_us, hki_failure_detail *c);
/* Breaks it on this rank alone, which the others see as having left. */
void hki_failure_leave(hki_failure *, hki_tasks *, uint64_t now_us);
/* Breaks it because this process ends, for that reason. */
void hki_failure_end(hki_failure *, hki_tasks *, const char *reason);
/* Breaks it because a process is lost, if that is one of its ranks. Another communicator of this
 * process has found that out. */
void hki_failure_learn(hki_failure *, hki_tasks *, const hki_loss *);
/* The same for a new communicator: `parent`, from which it was made, may have lost a rank before.
 */
void hki_failure_inherit(hki_failure *, hki_tasks *, const hki_failure *its,
                         const hki_tasks *parent);
/* Breaks it, and returns true, if its transport has failed. */
bool hki_failure_check_transport(hki_failure *, hki_tasks *, uint64_t now_us);
/* Breaks it for what another rank has reported, if any has. */
bool hki_failure_accept(hki_failure *, hki_tasks *, uint64_t now_us);
/* Logs and records its report, with `suffix` after the text. */
void hki_failure_announce(hki_failure *, hki_tasks *, const char *suffix);
/* Returns whether a report is of a mismatch. A watched communicator leaves it unannounced. */
bool hki_failure_ends_watched_job(const hki_failure_report *);
/* Ends the isolation of a communicator with which the program continues after a failure. */
void hki_failure_resume(hki_failure *, hki_tasks *);

#endif
