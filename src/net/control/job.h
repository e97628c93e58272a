/* SPDX-License-Identifier: Apache-2.0
 * What the communicators of one bootstrap share in the control plane (remote.h). */
#ifndef HKI_CONTROL_JOB_H
#define HKI_CONTROL_JOB_H

#include "net/tcp/tcp_link.h"

#define HKI_EARLY_REPORTS 8

typedef struct hki_remote hki_remote;

typedef enum hki_reachability {
    HKI_PROCESS_OPEN,     /* it is connected, or may be dialed */
    HKI_PROCESS_REFUSING, /* its port has never accepted: it has ended, or is behind a firewall */
    HKI_PROCESS_BLOCKED,  /* the same, and it has not connected back in time */
    HKI_PROCESS_REFUSED,  /* nobody listens there any more. That only matters to who needs it */
    HKI_PROCESS_LEFT      /* it has destroyed all communicators of the job */
} hki_reachability;

/* What this process knows of another in the job. Times are 0 if it never happened. */
typedef struct hki_remote_process {
    hki_reachability state;
    uint64_t since_us;    /* of that state */
    bool has_broken;      /* a link to it broke without a goodbye */
    bool is_hidden;       /* from status queries, which cannot reach it */
    uint64_t reset_us;    /* a link to it broke that can reopen; a new control link clears it */
    uint64_t redialed_us; /* the control link was first checked after that */
    /* It owes the reply to a heartbeat since `asked_us`. Somebody here last waited for it at
     * `looked_us`, and its host had last acknowledged everything at `acknowledged_us`. */
    uint64_t asked_us, looked_us, acknowledged_us;
    uint64_t requested_us; /* it was last asked to connect back */
    uint64_t replied_us;   /* it last replied to that */
    uint64_t confirmed_us; /* the hub last had a connection to it */
    uint64_t broken_us;    /* a connection to it last ended; a control link that is up clears it */
    uint64_t answered_us;  /* it last answered a dial itself, unlike a proxy that only accepts */
    /* Its bootstrap connection, until a control link is up; see hki_control_keep_bootstrap. */
    bool has_bootstrap;
    int bootstrap_fd;
    hki_seal *bootstrap_seal;
} hki_remote_process;

/* A failure report, or none, of a communicator that does not exist here. */
typedef struct hki_stored_report {
    uint64_t uid;
    uint32_t rank;
    hki_failure_report failure_report;
} hki_stored_report;

/* Per job. Its "ranks" are the processes, by hki_peer.process. */
typedef struct hki_remote_job {
    hki_tcp_comm tcp; /* first; has the control links */
    struct hki_remote_job *next;
    hki_remote *groups;
    hki_remote_process *processes;
    hki_peer *peer, **peers;
    bool has_broken; /* of any process */
    uint32_t hub;    /* see hub.c */
    uint64_t created_us;
    /* Reports that have overtaken the creation of their communicator; `rank` is the process. */
    hki_stored_report early[HKI_EARLY_REPORTS];
    uint32_t nearly;
    struct hki_flight_file *peer_file; /* may be NULL */
} hki_remote_job;

static inline hki_remote_job *hki_tcp_job(const hki_tcp_comm *c)
{
    return (hki_remote_job *)c->control;
}
static inline bool hki_job_is_remote(const hki_remote_job *job, uint32_t process)
{
    return job->peer[process].machine != job->peer[job->tcp.shape.rank].machine;
}
static inline uint32_t hki_link_process(const hki_link *l)
{
    return l->comm->peers[l->peer]->process;
}

#endif
