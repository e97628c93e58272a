/* SPDX-License-Identifier: Apache-2.0
 *
 * Keeps a communicator's entry in the status table (diag/status.h) up to date. The engine's lock is
 * held in all functions. */
#ifndef HKI_TASK_STATUS_H
#define HKI_TASK_STATUS_H

#include "task/task.h"

/* Claims an entry, once the routes are open. If the table is full, the status stays private.
 * Returns false without memory for the table. */
bool hki_task_status_open(hki_tasks *);
void hki_task_status_close(hki_tasks *);

/* Shows the task as running. This is on the hot path, so it reads no clock. */
static inline void hki_task_status_running(hki_tasks *tasks, const hk_request *t)
{
    hk_status_entry *status = tasks->status;
    const hki_signature *call = t->signature;
    HKI_STATUS_SET(status, op, hki_op_numbers[call->op]);
    HKI_STATUS_SET(status, dtype, call->dtype);
    HKI_STATUS_SET(status, count, call->count);
    HKI_STATUS_SET(status, seq, t->seq);
    HKI_STATUS_SET(status, order, ++tasks->engine->status_order);
    HKI_STATUS_SET(status, state, HK_STATUS_RUNNING);
}

/* Shows that the task waits for `rank`, and tells the peers' failure detectors. `offset_us`
 * converts the timeout clock to CLOCK_MONOTONIC. */
void hki_task_status_waiting(const hk_request *, uint32_t rank, uint64_t now_us,
                             uint64_t offset_us);
/* Writes only the fields of the wait, to any entry. */
void hki_task_status_describe_wait(hk_status_entry *, const hk_request *, uint32_t rank,
                                   uint64_t offset_us);
void hki_task_status_end_wait(hki_tasks *);

/* Shows the next task, if any, after `tasks->shown` has finished and left the list. */
static inline void hki_task_status_advance(hki_tasks *tasks)
{
    if (HKI_UNLIKELY(tasks->status->state == HK_STATUS_WAITING)) hki_task_status_end_wait(tasks);
    const hk_request *next = tasks->first;
    tasks->shown = next && next->kind == HKI_TASK_GROUP ? hki_task_next(next) : next;
    if (tasks->shown)
        hki_task_status_running(tasks, tasks->shown);
    else
        HKI_STATUS_SET(tasks->status, state, HK_STATUS_IDLE);
}

#endif
