/* SPDX-License-Identifier: Apache-2.0
 * Explains what only the watched calls of another library can show (unstable/watch.h). */
#ifndef HOCKET_WHY_CAUSE_WATCH_H
#define HOCKET_WHY_CAUSE_WATCH_H

#include "why/cause.h"

/* Adds a failure to the records of a job that has ended before it could compare its watched calls,
 * if these differ. */
void cause_add_watched_mismatch(flight_job *);
/* Returns whether a send or receive on a stream waits for `to`, whose entry is `theirs`. Earlier
 * ones count too, since a batch ends as a whole. */
bool cause_lacks_counterpart(const flight_rank *from, const hk_flight_comm *wait,
                             const flight_rank *to, const hk_flight_comm *theirs);
/* Replaces the finding of a job that is held up by its backend or by the streams of all ranks, or
 * that a mismatch on other hosts has ended. */
void cause_from_backend(cause *);

#endif
