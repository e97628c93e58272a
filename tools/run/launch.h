/* SPDX-License-Identifier: Apache-2.0
 *
 * Starts ranks on this machine and waits until they have ended, for `hocket run` and `hocket perf
 * -n`.
 *
 * Each rank leads its own process group, so that the processes which it starts end with it. If the
 * launcher is killed, a keeper process ends these groups.
 *
 * At the end of a job with --min-ranks, respawned ranks that still wait are terminated. An excluded
 * rank that is stopped gets SIGKILL, so that no handler writes an outdated checkpoint. Neither
 * counts as a failure.
 *
 * The launcher learns through an inherited descriptor which ranks a shrink has excluded. If a
 * wrapper closes it, the launcher tolerates every failure. */
#ifndef HOCKET_LAUNCH_H
#define HOCKET_LAUNCH_H

#include "comm/recovery/join_dir.h"
#include "common/tool.h"
#include "engine/launcher.h"
#include "why/job.h"

#include <limits.h>
#include <poll.h>
#include <sched.h>
#include <stdatomic.h>
#include <stdio.h>
#include <sys/types.h>

#define LAUNCH_GRACE_US 5000000u /* between asking ranks to end and killing them */
/* For the rank that made another fail to end itself: hk_fail and hk_comm_destroy wait until the
 * others have heard why. */
#define LAUNCH_BLAME_US 2000000u
#define LAUNCH_NOTICE_US 120000000u /* the grace period of SIGTERM with --min-ranks */
#define LAUNCH_REPEAT_US 1000000U   /* within which further signals are the same request */
#define LAUNCH_JOIN_PORT 2          /* after that of --master, and PyTorch's store */

typedef struct launch_options {
    const char *name;        /* "hocket run", for messages */
    int ranks;               /* to start here */
    int node, nodes;         /* this machine among the job's; each starts as many ranks */
    const char *addr, *port; /* where rank 0 listens, or the member to join; NULL: one machine */
    bool joins;              /* the job is running already */
    int job_ranks;           /* with which that job has started */
    hki_join_hosts hosts;    /* its other members then */
    uint64_t timeout_us;     /* 0: none */
    bool unbound, prefix, verbose;
    const char *transport, *pace; /* NULL: as the environment says */
    int hosts_of;                 /* ranks that count as one host; 0: the real hosts */
    int min_ranks;                /* with which the job continues here; 0: any failure ends it */
    int max_respawns;             /* replacements to start here, in total */
    char **argv;                  /* program and arguments, NULL-terminated */
    char fingerprint[HKI_FINGERPRINT_BYTES]; /* of argv; only with addr */
} launch_options;

/* Starts the ranks, waits for all, leaves nothing behind. Returns the exit code. */
int launch(const launch_options *);
/* Sets `fingerprint`, the value of HOCKET_COMMAND. */
void launch_set_fingerprint(launch_options *);
/* The path of this program, which starts itself as ranks. Exits if it is unknown. */
char *launch_self(void);
/* Runs the current sub-command as the ranks of a job, with `option` before its arguments. */
int launch_command(int ranks, const char *option, int argc, char **argv);

/* ---- Between the parts of the launcher */

typedef struct launch_cpus launch_cpus;

typedef struct launch_line {
    int fd;
    size_t n;
    char text[4096];
} launch_line; /* a rank's output up to the next newline */

typedef struct launch_rank {
    pid_t pid;
    bool ended, named;  /* named: its end has been reported */
    int code;           /* exit code, 128 + n for signal n */
    int signal;         /* that killed it; 0: it exited */
    bool tolerated;     /* it failed, and the job continued */
    int slot;           /* its activity record and head; from o->ranks on for replacements */
    launch_line out[2]; /* --prefix: its standard output and error; fd -1 otherwise */
} launch_rank;

/* A failure that --min-ranks has tolerated, in the hope that a shrink follows. */
typedef struct launch_failure {
    int rank, slot, code;
    pid_t pid;
} launch_failure;

typedef struct launch_job {
    const launch_options *o;
    launch_rank *ranks;
    int alive, first_rank;    /* first_rank: global number of the first one here */
    int code;                 /* the job's exit code, -1 while nothing has gone wrong */
    int respawns;             /* replacements started */
    int tolerated_code;       /* of the last tolerated failure that no other rank caused; 0: none */
    launch_failure *failures; /* tolerated ones, in order; room for one per slot */
    int nfailures;
    bool ending, killed;
    bool broken_off;                      /* by a signal to the launcher or the time limit */
    int asked;                            /* the signal that asked the ranks to end */
    uint64_t limit_us, blame_us, kill_us; /* UINT64_MAX: never */
    uint64_t signaled_us;                 /* of the first signal to end the job; likewise */
    uint64_t started_ns, grace_us;
    int signals;       /* signalfd */
    int exec_error[2]; /* pipe: errno of a rank that could not run the program */
    struct pollfd *polls;
    int activity_fd, heads_fd;     /* heads_fd: a page for each slot; -1 if the kernel refuses */
    hki_launcher_record *activity; /* one a slot; NULL if the kernel refuses */
    launch_cpus *cpus;             /* of each rank */
    char id[33];                   /* HOCKET_JOB */
    int master_port;               /* MASTER_PORT: free when it was looked for; 0: none */
    volatile pid_t *groups;        /* shared with the keeper: process groups to end; 0 = none */
    int keeper_pipe;
    pid_t keeper;
    char join_dir[PATH_MAX]; /* the launcher's own HOCKET_JOIN_DIR, or "" */
    pid_t relay;             /* 0: there is none, or it has found no member on any host */
    atomic_bool *has_member; /* shared with the relay: a rank of the job runs here */
} launch_job;

static inline bool launch_is_replacement(const launch_job *j, int i)
{
    return j->o->joins || j->ranks[i].slot >= j->o->ranks;
}

static inline int launch_job_ranks(const launch_options *o)
{
    return o->job_ranks ? o->job_ranks : o->ranks * o->nodes;
}

/* launch_rank.c: forks rank i, false if the kernel refuses. */
bool launch_start(launch_job *, int i);
/* launch_keeper.c */
bool launch_keep(launch_job *);
void launch_keep_end(launch_job *);
/* launch_output.c: pipes before the fork; what the rank does with them; reading what has come. */
void launch_output_open(launch_rank *, int write_end[2]);
void launch_output_drain(launch_job *, int i, bool closes); /* else only a pipe that has ended */
/* launch_join.c: returns the user's HOCKET_JOIN_DIR, or NULL. */
const char *launch_join_dir_given(void);
/* Creates join_dir if ranks may join. Returns false after printing an error. */
bool launch_join_dir_create(launch_job *);
void launch_join_dir_remove(const launch_job *);
/* launch_relay.c: starts the process that relays join requests, if the job needs it. */
bool launch_relay_start(launch_job *);
/* Takes `nodes`, `job_ranks` and `hosts` from the member at `addr`. Exits on failure. */
void launch_relay_find_job(launch_options *);
/* launch_activity.c */
void launch_activity_open(launch_job *);
/* Reports a tolerated failure that no shrink has followed. Returns its exit code, or TOOL_OK. */
int launch_check_failures(const launch_job *);
/* launch_flight.c: prints what `hocket why` would say of the job, if it hangs. */
void launch_flight_print_cause(const launch_job *, FILE *);
/* Writes how rank i ended into its flight record. The others are killed too soon to notice it. */
void launch_flight_note_end(const launch_job *, int i);
/* Writes that the launcher is about to end the ranks, so that none is taken for the cause. */
void launch_flight_note_interrupt(const launch_job *);
/* Returns whether the current process of rank i has had a communicator of the job. */
bool launch_status_has_joined(const launch_job *, int i);
/* Returns whether the process that was started for rank i uses hocket itself. */
bool launch_status_is_direct(const launch_job *, int i);
/* Returns whether a signal or a debugger has stopped a process of rank i that uses hocket. */
bool launch_status_is_stopped(const launch_job *, int i);
/* Returns the records of the ranks' running processes. Each `rank` is an index into the job's. */
flight_job launch_flight_read(const launch_job *);
/* launch_status.c */
void launch_status_print(const launch_job *, FILE *);

/* launch_clock.c: the clock of the timeout and the grace periods. It skips time in which the
 * launcher was suspended. Only the main thread may use it. */
/* Starts the clock and blocks SIGCONT, which the clock consumes. */
void launch_clock_start(void);
uint64_t launch_clock_us(void);
/* Calls poll(2). May return before the timeout. */
int launch_clock_poll(struct pollfd *fds, nfds_t count, int timeout_ms);

/* launch_cpus.c: divides the allowed CPUs among the ranks of this machine. */
/* The caller frees the result with free(). */
launch_cpus *launch_cpus_new(int ranks, bool bound);
/* Returns how many compute threads each rank should run. */
int launch_cpus_threads(const launch_cpus *);
/* Binds the calling process to the CPUs of a rank, if ranks are bound and the kernel allows it. */
void launch_cpus_bind(const launch_cpus *, int rank);

#endif
