/* SPDX-License-Identifier: Apache-2.0
 * What one rank is doing, by its flight record: its calls, waits and rates.
 *
 * `compute` is the share of time not blocked in hocket. Under DDP, it is the time without an
 * operation in flight, plus the main thread's CPU time during operations. During a hang, `cpu`
 * is the mean since shortly before the last call. Small calls less than 50 us apart are
 * sampled. A rank whose watched calls are ordered on streams has no such share: its CPU runs
 * ahead of them, and waits elsewhere. */
#ifndef HOCKET_FLIGHT_ACTIVITY_H
#define HOCKET_FLIGHT_ACTIVITY_H

#include "why/job.h"

/* Over the last 2 to 4 s. A negative value is not known. */
typedef struct flight_rates {
    double calls_per_s, bytes_per_s, sent_bytes_per_s;
    double latency_s;         /* the mean duration of the timed calls */
    double computing;         /* the share of time in which the program was not blocked in hocket */
    double cpus;              /* in use by all its threads */
    double saved_bytes_per_s; /* of those sent, by lossless compression; never negative */
} flight_rates;

flight_rates flight_rank_rates(const flight_rank *);
/* Returns the rank that all others of a running job wait for, or NULL. `lead` is by how much its
 * share of computing exceeds theirs. */
const flight_rank *flight_job_straggler(const flight_job *, double *lead);
/* Returns how long the communicator's recorded wait has lasted, or 0 if it has none. */
uint64_t flight_waited_ns(const flight_rank *, const hk_flight_comm *);
/* Returns whether the program is blocked in that wait. */
bool flight_is_awaited(const flight_rank *, const hk_flight_comm *);
/* Returns whether the rank is held up by its CUDA stream, or by a copy to or from its GPU. */
bool flight_rank_waits_for_gpu(const flight_rank *);
/* Returns whether that is a watched call which its stream has not reached. */
bool flight_is_behind(const flight_rank *, const hk_flight_comm *);
/* Returns whether a wait is that of a thread, or of the worker for 0. */
bool flight_is_wait_of(const hk_flight_comm *, uint32_t thread);
/* Returns whether a rank of the job is known to be a member of the group that a wait creates. */
bool flight_is_member(const hk_flight_comm *, uint32_t rank);
/* Returns the latest sample of the rank's `thread`. It has no line if there is none. */
const hk_flight_sample *flight_rank_sample(const flight_rank *);
/* Returns the communicator whose wait holds up the rank's `thread`, or else has a collective
 * pending, or NULL. */
const hk_flight_comm *flight_rank_wait(const flight_rank *);
/* Returns that thread's last call before any failure, or NULL. */
const hk_flight_call *flight_rank_last_call(const flight_rank *);
/* Returns the rank's failure, or NULL if it has none or has since continued. */
const hk_flight_failure *flight_rank_failure(const flight_rank *);
/* Returns the exception with which the rank left the job, or NULL. */
const char *flight_rank_exception(const flight_rank *);
/* Returns whether it made its last call, which has not succeeded, while it handled an exception. */
bool flight_rank_unwinds(const flight_rank *);
/* Returns the time since its last timed call, or 0 if it is in a call. */
uint64_t flight_rank_idle_ns(const flight_rank *);
/* Returns "at most " if later calls were not timed, and otherwise "". */
const char *flight_rank_idle_bound(const flight_rank *);
/* Returns how many collectives it had entered on the communicator before any failure. */
uint64_t flight_rank_entered(const flight_rank *, const hk_flight_comm *);
/* Returns its collective `seq` of a communicator, or NULL. */
const hk_flight_call *flight_rank_collective(const flight_rank *, uint32_t comm, uint64_t seq);
/* Predicts collective `seq` and the next one from the rank's earlier calls on the communicator.
 * Returns false if those do not repeat. */
bool flight_rank_predict(const flight_rank *, uint32_t comm, uint64_t seq,
                         hk_flight_signature expected[2]);

/* A recent call with which a rank left the pattern of its earlier calls. */
typedef struct flight_deviation {
    size_t evidence; /* how many calls before it had followed the pattern; 0: there is none */
    const hk_flight_call *expected; /* as it was made before */
    const hk_flight_call *actual;
} flight_deviation;

flight_deviation flight_rank_deviation(const flight_rank *);

bool flight_is_destroy(const hk_flight_signature *);
bool flight_same_call(const hk_flight_signature *, const hk_flight_signature *);
/* Returns the name from hki_name_group, or NULL. */
const char *flight_group_name(const flight_job *, uint32_t comm);
const char *flight_creation_name(const hk_flight_signature *);
/* Describes a call, and its communicator unless that is the job's. `caller` is the rank that has
 * made it, or NULL if several have. Returns `out`. */
const char *flight_call_text(const flight_job *, const flight_rank *caller, const hk_flight_call *,
                             char out[HK_TOOL_TEXT]);

/* Returns whether it is a finished call of a start-up or a handshake, which lists omit. */
bool flight_is_internal(const flight_rank *, const hk_flight_call *);

#endif
