/* SPDX-License-Identifier: Apache-2.0
 * Reports operations to the statistics and the trace. Call these only if tasks->stats is set. */
#ifndef HKI_TASK_STATS_H
#define HKI_TASK_STATS_H

#include "task/task.h"

void hki_task_stats_issued(hk_request *);
/* Publishes the call's record, with the time at which it was issued, in the rank's status block. */
void hki_task_stats_enter(const hk_request *);
void hki_task_stats_finished(const hk_request *, hk_status);

#endif
