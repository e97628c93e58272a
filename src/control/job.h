/* SPDX-License-Identifier: Apache-2.0
 * What the communicators of one bootstrap share in the control plane (remote.h). */
#ifndef HKI_CONTROL_JOB_H
#define HKI_CONTROL_JOB_H

#include "net/tcp/tcp_link.h"

#define HKI_EARLY_REPORTS 8

typedef struct hki_remote hki_remote;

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
