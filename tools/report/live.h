/* SPDX-License-Identifier: Apache-2.0
 * Records a live trace (diag/live_trace.h) on all ranks of a job, and collects it. */
#ifndef HOCKET_REPORT_LIVE_H
#define HOCKET_REPORT_LIVE_H

#include "diag/live_trace.h"
#include "why/job.h"

typedef struct live_rank {
    hki_live_data *data; /* checked; NULL: the rank has given none */
    size_t bytes;
} live_rank;

/* Takes that long, and a little more. The job has been queried. Returns an entry for each of its
 * ranks; the caller frees them and their data. */
live_rank *live_record(const flight_job *, uint32_t ms);

#endif
