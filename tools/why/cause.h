/* SPDX-License-Identifier: Apache-2.0
 * Finds why a job hangs or has failed. `hocket why`, `top` and `run` all show this analysis.
 *
 * A rank's exception is reported even if a barrier in its `finally` then mismatches or
 * deadlocks. Among different calls without a majority, the rank that broke the pattern of
 * earlier calls is named, or else both. Two ranks on different lines are both named. So are the
 * ranks of a job of two with a missing call, because the other may have made a call too many.
 *
 * Limits:
 * - If a launcher ends one rank more than 50 ms before the others, that rank can be reported as
 *   dead.
 * - Survivors miss a crash in a Python job if the rank is alone on its host, or if the launcher
 *   ends them before they get a CPU.
 * - Ranks that do not wait for a late one may finish a rooted call and leave. If the late rank
 *   on another host then makes a different call, the error and `why` name a rank that has left.
 * - A Python rank that leaves with `sys.exit(1)` looks like a missing call until its process has
 *   ended, or if `why` cannot read its record.
 * - In a busy job, a signal handler that only sets a flag goes unnoticed. A rank that then saves
 *   a checkpoint while the others wait is called late.
 * - `why` calls a running rank late only if it has that rank's record. The others' records
 *   cannot show whether the rank is blocked itself.
 * - If a listening thread waits in vain, `why` blames nobody. If the main thread listens, `why`
 *   can blame its peer, or report a missing call when that destroys the group.
 *
 * A Python rank that makes no calls records its stack four times per second. That needs no ptrace,
 * but the GIL, so `why` says if native code holds it.
 *
 * On a free-threaded Python, or one after 3.15, the native backend does not record each call's
 * line. A Python without the GIL records no stacks either. In a C or JAX program, a thread that is
 * blocked in a call counts as its whole rank. */
#ifndef HOCKET_FLIGHT_CAUSE_H
#define HOCKET_FLIGHT_CAUSE_H

#include "why/activity.h"

#define CAUSE_TEXT 2048
#define CAUSE_HOPS 4 /* of a wait cycle, that are named */

typedef enum cause_kind {
    CAUSE_NONE,
    CAUSE_DIED,
    CAUSE_STOPPED,
    CAUSE_UNREACHABLE,
    CAUSE_LATE,
    CAUSE_DIFFERENT_CALL,
    CAUSE_MISSING_CALL,
    CAUSE_WAIT_CYCLE,
    CAUSE_NETWORK,
    CAUSE_OTHER /* an abort, invalid data, or a start-up that cannot finish */
} cause_kind;

/* What the evidence shows. cause_text.c gives each its kind, sentence and advice. */
typedef enum cause_finding {
    FOUND_NOTHING,
    FOUND_IDLE,
    FOUND_SLOW_CALL,
    FOUND_BACKEND,
    FOUND_STREAM,
    FOUND_REMOTE_DIFFERENCE,
    FOUND_STARTING,
    FOUND_STILL_RUNNING,
    FOUND_FINISHED,
    FOUND_LATE_EXIT_CODE,
    FOUND_RESTART,
    FOUND_INTERRUPTED,
    FOUND_TERMINATED,
    FOUND_FIRST_EXIT,
    FOUND_COMMON_EXIT,
    FOUND_DEATH,
    FOUND_SIGNAL,
    FOUND_EXIT_CODE,
    FOUND_EXCEPTION,
    FOUND_SLOW_EXIT,
    FOUND_UNREACHABLE,
    FOUND_STOPPED,
    FOUND_LATE,
    FOUND_TIMEOUT,
    FOUND_NOT_JOINED,
    FOUND_NOT_HEARD,
    FOUND_NOT_CONNECTED,
    FOUND_START_ERROR,
    FOUND_BLOCKED_PAIR,
    FOUND_PORTS,
    FOUND_DUPLICATE,
    FOUND_DIFFERENT,
    FOUND_DISAGREEMENT,
    FOUND_UNKNOWN_DIFFERENCE,
    FOUND_TAGS,
    FOUND_SKIPPED,
    FOUND_EXIT,
    FOUND_EXIT_PENDING,
    FOUND_LEFT,
    FOUND_NO_SENDER,
    FOUND_EXTRA,
    FOUND_EXTRA_OR_MISSING,
    FOUND_CYCLE,
    FOUND_HELD_BACK,
    FOUND_NETWORK,
    FOUND_UNEXPLAINED,
    FOUND_ERROR,
    FOUND_UNCLEAN_EXIT
} cause_finding;

typedef struct cause {
    const flight_job *job, *latest; /* the first one is `rewound`, unless that is NULL */
    flight_job *rewound;
    uint64_t interrupt_ns; /* the Unix time of a signal that has ended the job; 0: not known */
    cause_finding finding;
    bool *is_culprit, *is_waiter; /* by index in job->ranks; waiters are in calls[0] */
    /* The facts that the finding's sentence needs. */
    uint32_t ranks[CAUSE_HOPS + 1];
    hk_flight_call calls[CAUSE_HOPS];
    const hk_flight_call *expected; /* by the earlier calls of ranks[0]; may be NULL */
    const hk_flight_site *instead;  /* of the call in its place; may be NULL */
    const flight_rank *first;       /* to end, or a second one to name; may be NULL */
    const hk_flight_comm *comm;     /* of `first`, whose receive has no sender */
    uint64_t ns;
    int number;
    const char *text;
    bool was_killed;                   /* the job, while it hung */
    const hk_flight_header *no_quorum; /* of a rank that has got HK_NO_QUORUM, or NULL */
    hk_path_verdict network;           /* also if it is not the cause */

    cause_kind kind;
    char sentence[CAUSE_TEXT];
    char advice[CAUSE_TEXT];          /* may be empty */
    char partial[CAUSE_TEXT];         /* what the analysis lacked; empty if nothing */
    bool is_partial;                  /* that may have changed the answer */
    const hk_flight_failure *failure; /* the first one; may be NULL */
    const hk_flight *failed;          /* the record that has it */
} cause;

/* Also corrects the states of the job's ranks by what their peers have seen. */
void cause_find(cause *, flight_job *);
void cause_free(cause *);
const char *cause_name(cause_kind); /* "wait_cycle" */

/* ---- cause_failure.c */
const hk_flight *cause_first_failed(const flight_job *);
/* Returns what the culprit of the first failure has ended with. `text` may be NULL. */
hk_flight_exception cause_exception(const cause *, const char **text);
void cause_from_failure(cause *);

/* ---- cause_history.c */
/* Returns the Unix time of the first failure or death, and else that of the last activity. */
uint64_t cause_ending_ns(const flight_job *);
uint64_t cause_interrupt_ns(const cause *);
/* Explains the longest, or the latest, of the long waits just before the job's end. */
bool cause_from_history(cause *, bool takes_latest);
/* Returns whether the late ranks were only exiting, which takes a Python rank a few seconds. */
bool cause_is_exit_delay(const cause *);

/* ---- cause_exits.c */
/* Explains a rank whose own record says that it ended with a signal or an error. */
bool cause_from_end(cause *, const flight_rank *);
/* Explains a rank whose record has its signal, exit code or exception, if there is one. */
bool cause_from_first_end(cause *, bool only_killed);
/* Explains a death that came before the others, unless the first failure already shows it. */
bool cause_from_exit_order(cause *);
/* Explains an ended job whose first death is known, but may be no crash. It blames nobody. */
bool cause_from_termination(cause *);
/* Returns the failure after which the ranks have exited for a restart, or NULL if they have not.
 * It is empty if none is known. */
const char *cause_of_restart(const flight_job *);
/* Returns whether Python ranks have ended as they do when they handle a signal: no error has
 * reached the program, and all have exited alike, or were killed by the rank that started them. */
bool cause_is_shutdown(const cause *);
/* Returns whether SIGTERM is known to have ended the rank, which may be NULL. */
bool cause_got_sigterm(const flight_job *, const flight_rank *);

/* ---- cause_holds.c */
/* Replaces the finding of a slow call if a send or receive has long held back another call. */
void cause_from_holds(cause *);
/* Adds to the advice which call holds back another of its rank, if one does. */
void cause_say_hold(cause *);

/* ---- cause_network.c */
/* Sets `network`, and replaces a finding that it explains. */
void cause_from_network(cause *);

/* ---- cause_senders.c */
bool cause_is_any_source(const hk_flight_signature *);
/* Returns how many peers of a receive from any source are known to have ended. */
uint64_t cause_ended_peers(const hk_flight_comm *wait);
/* Returns whether the rank's own record says that it has left the communicator without a fault. */
bool cause_has_left(const flight_rank *, uint32_t comm);
/* Adds the ranks that such a receive has outlasted. A clean end leaves no record. */
void cause_add_ended_ranks(flight_job *);
/* Blames the peers that have left or skipped a reply, or else the whole communicator. */
void cause_blame_senders(cause *, const flight_rank *waiter, const hk_flight_comm *);
/* Explains the first failure if it is such a receive, and all peers had ended. */
bool cause_from_no_sender(cause *);
/* Adds the evidence against each culprit to the advice. */
void cause_say_senders(cause *);

/* ---- cause_startup.c */
/* Adds the ranks that a start-up waits for, and that have no record. */
void cause_add_missing_ranks(flight_job *);
bool cause_from_bootstrap(cause *);
/* Explains the creation of a group that lacks no rank with a record. */
bool cause_from_creation(cause *);
/* Finds two ranks that cannot open their first connection. */
bool cause_from_blocked_pair(cause *);

/* ---- cause_states.c */
void cause_from_states(cause *);

/* ---- cause_waits.c */
/* Explains the waits that have lasted `least_ns`. `timed_out`: they ended in a timeout. Returns
 * false if they wait for nothing but data in flight. */
bool cause_from_waits(cause *, uint64_t least_ns, bool timed_out);
/* Returns the rank that holds up a wait of `r`, or NULL. */
const flight_rank *cause_waits_for(const flight_job *, const flight_rank *r,
                                   const hk_flight_comm *);

/* ---- loader_workers.c */

/* Adds the pids and lines of a late rank's DataLoader workers to the advice, or else the commands
 * that show them. */
void loader_workers_advise(cause *);

/* ---- cause_text.c */
/* Sets the kind and the texts from the finding. */
void cause_describe(cause *);
/* Adds the hang that a death has ended to the advice. */
void cause_add_earlier(cause *, const cause *hang);
/* Appends to a text of CAUSE_TEXT bytes. */
__attribute__((format(printf, 2, 3))) void cause_say(char *text, const char *format, ...);
/* Appends "rank 2 (host b, pid 77)" or "ranks 0-2, 5". Returns how many there are. */
size_t cause_say_ranks(char *text, const flight_job *, const bool *selected, bool with_host);
/* Returns "14 s", "3.2 ms" or "12 min", in `out`. */
const char *cause_duration(double seconds, char out[24]);
/* Sets the finding, and adds a culprit unless it is NULL. */
static inline void cause_blame(cause *c, cause_finding finding, const flight_rank *r)
{
    c->finding = finding;
    if (r) c->is_culprit[r - c->job->ranks] = true;
}

#endif
