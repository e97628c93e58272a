/* SPDX-License-Identifier: Apache-2.0
 * Groups flight records into jobs: processes that share communicators, directly or through others.
 */
#ifndef HOCKET_FLIGHT_JOB_H
#define HOCKET_FLIGHT_JOB_H

#include "common/tool.h"
#include "comm/records/flight.h"
#include "why/thresholds.h"

typedef struct flight_rank {
    uint64_t token;
    uint32_t rank; /* in its largest communicator, or in what that was shrunk to */
    int32_t pid;
    char host[64];
    hk_flight_state state;
    hk_flight *record; /* NULL: it is known only from other ranks */
    char *path;        /* of its file; may be NULL */
    uint64_t reply_ns; /* that a query took to fetch the record: others may be so much older */
    uint32_t thread;   /* that the analysis is about; 0: its worker */
} flight_rank;

typedef struct flight_job {
    flight_rank *ranks; /* by rank */
    size_t n;
    uint32_t size;                  /* ranks, including those that nobody has named */
    char name[9];                   /* equal on all hosts, and after recoveries and joins */
    const hk_flight_log *log;       /* of the rank that knows of most recoveries */
    const hk_flight_header *header; /* of its lowest rank with a file */
    uint64_t started_unix_ns;       /* of the job; a rank that has joined began later */
    uint64_t updated_unix_ns;       /* its last recorded activity */
    bool running;
    bool has_processes;   /* it is running, or some rank has outlived its communicators */
    bool is_helper;       /* each rank is the child of another job's rank, as under async_save */
    bool is_finished;     /* its ranks here have finished their calls; one record stands for all */
    bool lacks_libcrypto; /* in this process, so other hosts could not be asked */
} flight_job;

typedef struct flight_jobs {
    flight_job *at; /* the running ones, then the latest to fail, to finish, and the helpers */
    size_t n;
    size_t unreadable;  /* files */
    char problem[1024]; /* with the first of them */
} flight_jobs;

/* Reads the records in `folders`, or in the recorder's folders if there are none. Exits if a folder
 * cannot be read. */
void flight_jobs_load(flight_jobs *, char *const *folders, size_t nfolders, bool with_finished);
void flight_jobs_free(flight_jobs *);
/* Returns whether `word` is its HOCKET_JOB, a prefix of its name, or the pid of one of its ranks.
 */
bool flight_job_matches(const flight_job *, const char *word);

flight_rank *flight_job_append(flight_job *);
/* Adds a record, which becomes the job's. */
flight_rank *flight_job_add(flight_job *, hk_flight *, const char *path);
/* Fetches the records of a running job's ranks on other hosts. */
void flight_job_query(flight_job *, uint32_t calls, uint64_t timeout_us);
/* Adds the ranks that the records name, and sorts. Call it after the last record is added. */
void flight_job_complete(flight_job *);
void flight_job_free(flight_job *);

flight_rank *flight_job_find(const flight_job *, uint64_t token);
/* Returns the rank's entry of a communicator, or NULL. `id` is the upper half of its uid. */
const hk_flight_comm *flight_rank_comm(const flight_rank *, uint32_t id);

/* Hosts are told apart by name only if a record is missing. */
bool flight_same_host(const flight_rank *, const flight_rank *);

/* Returns how long the process has been in a stage of its start-up, or 0. */
uint64_t flight_starting_ns(const hk_flight *);
/* Returns whether the two processes have run at the same time. */
bool flight_overlap(const hk_flight *, const hk_flight *);
/* Returns whether two starting ranks expect rank 0 at different ports. */
bool flight_ports_differ(const hk_flight *, const hk_flight *);

static inline uint32_t flight_comm_id(const hk_flight_comm *comm)
{
    return (uint32_t)(comm->status.uid >> 32);
}

static inline bool flight_is_creation(const hk_flight_signature *call)
{
    return call->algorithm >= HK_FLIGHT_STORE_GROUP;
}

/* Converts a time of a record. That of a copy is by the clock of the host that saved it. */
static inline uint64_t flight_unix_ns(const hk_flight *f, uint64_t ns)
{
    const hk_flight_header *h = &f->header;
    return ns + (h->copied_unix_ns ? h->copied_unix_ns - h->now.at_ns
                                   : h->created_unix_ns - h->created_ns);
}

/* These three decode hk_flight_header.end, and return 0 if the process has not ended that way. */
static inline int flight_end_signal(int32_t end) { return end > 0 ? end : 0; }
static inline int flight_end_code(int32_t end) { return end < 0 ? -1 - end : 0; }
/* By convention, a handler exits with 128 plus the number of its signal. */
static inline int flight_end_handled_signal(int32_t end)
{
    return flight_end_code(end) > TOOL_SIGNAL ? flight_end_code(end) - TOOL_SIGNAL : 0;
}

static inline bool flight_rank_lives(const flight_rank *r)
{
    return r->state != HK_FLIGHT_DEAD && r->state != HK_FLIGHT_EXITED;
}

#endif
