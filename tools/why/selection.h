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

/* Parses a command line with these arguments. Returns JOB, or NULL. */
const char *flight_selection_parse(const tool_option *, const char *doc, int argc, char **argv);
/* Reads the jobs of each DIR, or of the recorder's folders. */
void flight_selection_load(flight_jobs *);
/* Fetches the records of a selected job's ranks on other hosts. */
void flight_selection_query(flight_job *);
/* Says why none of the jobs was selected, and exits. */
_Noreturn void flight_selection_fail(const flight_jobs *);

#endif
