/* SPDX-License-Identifier: Apache-2.0
 * Reports operations to the statistics and the trace. Call these only if tasks->stats is set. */
#ifndef HKI_TASK_STATS_H
#define HKI_TASK_STATS_H

#include "task/task.h"

/* Publishes the call's record, with the time at which it was issued, in the rank's status block. */
void hki_task_stats_enter(const hk_request *);
/* The record of a collective must be that of its task. */
void hki_task_stats_finished(hki_tasks *, const hki_op_record *, size_t bytes, hk_status,
                             uint64_t now_ns);

#endif
