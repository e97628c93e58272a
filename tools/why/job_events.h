/* SPDX-License-Identifier: Apache-2.0
 * The history of a job, from the logs of its ranks, and its state. */
#ifndef HOCKET_JOB_EVENTS_H
#define HOCKET_JOB_EVENTS_H

#include "common/output.h"
#include "why/cause.h"

typedef enum job_state {
    JOB_STARTING,
    JOB_RUNNING,
    JOB_STALLED,
    JOB_FAILED,
    JOB_INTERRUPTED,
    JOB_FINISHED,
    JOB_STATES
} job_state;

extern const char *const job_state_names[JOB_STATES];
job_state job_state_of(const cause *);

/* Prints the events, unless there are fewer than `least`. */
void job_events_print(const cause *, size_t least, FILE *to);
/* Writes them as the member "history". */
void job_events_json(const cause *, json_writer *);

#endif
