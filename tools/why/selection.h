/* SPDX-License-Identifier: Apache-2.0
 * The arguments JOB and DIR of `hocket why` and `hocket report`.
 *
 * Without them, `why` explains the running jobs. If none is running, it explains the last job
 * that failed, and one that has finished since. If all running jobs are healthy, it also shows a
 * job that failed in the last 10 minutes. A Python process counts as running even after
 * destroy_process_group. The background processes of async_save are shown only if only they
 * hang, and by --list. */
#ifndef HOCKET_FLIGHT_SELECTION_H
#define HOCKET_FLIGHT_SELECTION_H

#include "why/job.h"

typedef struct flight_selection {
    const char *job; /* may be NULL */
    char **folders;
    size_t nfolders;
} flight_selection;

void flight_selection_add(flight_selection *, struct argp_state *, char *text);
/* Says why none of the jobs was selected, and exits. */
_Noreturn void flight_selection_fail(const flight_selection *, const flight_jobs *);

#endif
