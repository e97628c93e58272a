/* SPDX-License-Identifier: Apache-2.0
 * Finds why a job hangs or has failed. `hocket why`, `top` and `run` all show this analysis. */
#ifndef HOCKET_FLIGHT_CAUSE_H
#define HOCKET_FLIGHT_CAUSE_H

#include "why/activity.h"

#define CAUSE_HANG_NS 1000000000U /* a shorter wait is no hang */
#define CAUSE_TEXT 2048

typedef enum cause_kind {
    CAUSE_NONE,
    CAUSE_DIED,
    CAUSE_STOPPED,
    CAUSE_UNREACHABLE,
    CAUSE_LATE,
    CAUSE_DIFFERENT_CALL,
    CAUSE_MISSING_CALL,
    CAUSE_WAIT_CYCLE,
    CAUSE_OTHER /* an abort, or invalid data */
} cause_kind;

typedef struct cause {
    const flight_job *job;
    cause_kind kind;
    bool *is_culprit;      /* by index in job->ranks */
    uint32_t missing_rank; /* a culprit that has not joined the job, or HK_STATUS_NO_RANK */
    char sentence[CAUSE_TEXT];
    char advice[CAUSE_TEXT];          /* may be empty */
    char partial[CAUSE_TEXT];         /* what the analysis lacked; empty if nothing */
    const hk_flight_failure *failure; /* the first one; may be NULL */
    bool no_quorum;                   /* hk_comm_shrink has returned HK_NO_QUORUM on a rank */
} cause;

/* Also corrects the states of the job's ranks by what their peers have seen. */
void cause_find(cause *, flight_job *);
void cause_free(cause *);
const char *cause_name(cause_kind); /* "wait_cycle" */

/* ---- cause_failure.c */
const hk_flight_failure *cause_first_failure(const flight_job *);
void cause_from_failure(cause *);
/* Explains a rank whose record has its signal or exit code, if there is one. */
bool cause_from_first_end(cause *, bool only_killed);

/* ---- cause_states.c */
bool cause_from_bootstrap(cause *);
void cause_from_states(cause *);

/* ---- cause_waits.c */
/* Explains the waits that have lasted `least_ns`. `timed_out`: they ended in a timeout. Returns
 * false if they wait for nothing but data in flight. */
bool cause_from_waits(cause *, uint64_t least_ns, bool timed_out);
/* Returns the rank that holds up a wait of `r`, or NULL. */
const flight_rank *cause_waits_for(const flight_job *, const flight_rank *r,
                                   const hk_flight_comm *);

/* ---- cause_text.c */
/* Appends to a text of CAUSE_TEXT bytes. */
__attribute__((format(printf, 2, 3))) void cause_say(char *text, const char *format, ...);
/* Appends "rank 2 (host b, pid 77)" or "ranks 0-2, 5", capitalized at the start of the text.
 * Returns how many there are. `with_host`: say where they run, if that is one host. */
size_t cause_say_ranks(char *text, const flight_job *, const bool *selected, bool with_host);
void cause_say_rank(char *text, const flight_rank *);
/* Returns "14 s", "3.2 ms" or "12 min", in `out`. */
const char *cause_duration(double seconds, char out[24]);
/* Makes the rank a culprit. */
static inline void cause_blame(cause *c, const flight_rank *r)
{
    c->is_culprit[r - c->job->ranks] = true;
}
/* Sets the kind, and begins the sentence with the culprits and the verb that agrees with them. */
void cause_begin(cause *, cause_kind, const char *singular, const char *plural);
/* Sets the advice that follows from the kind and the first culprit. */
void cause_advise(cause *);

#endif
