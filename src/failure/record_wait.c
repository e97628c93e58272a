/* SPDX-License-Identifier: Apache-2.0
 * Writes a communicator's long waits to the flight record. */
#include "failure/failure.h"

#include "task/task_status.h"

#define WAIT_US 20000     /* a shorter wait is not recorded, and a longer one at most this often */
#define AWAITED_US 250000 /* a program that polls, or waits in slices, comes back within this */
#define SCANNED_TASKS 1024

static bool is_awaited(const hk_request *t, uint64_t now_us)
{
    const uint64_t us = hki_max(t->record.awaited_us, t->group ? t->group->record.awaited_us : 0);
    return us && (us >= now_us || now_us - us < AWAITED_US);
}

/* A receive that was posted early must not hide the call that blocks the program. */
static hk_request *blocking_task(const hki_tasks *tasks, uint64_t now_us)
{
    hk_request *oldest = tasks->first, *t;
    if (oldest && oldest->kind == HKI_TASK_GROUP) oldest = hki_task_next(oldest);
    t = oldest;
    for (uint32_t n = 0; t && n < SCANNED_TASKS; n++, t = hki_task_next(t))
        if (is_awaited(t, now_us)) return t;
    return t && tasks->last->kind != HKI_TASK_GROUP && is_awaited(tasks->last, now_us) ? tasks->last
                                                                                       : oldest;
}

/* A collective that is queued waits for the same rank as the head of its channel. */
static uint32_t waited_for(const hk_request *t)
{
    const bool queued = t->kind == HKI_TASK_COLLECTIVE && !t->started;
    return hki_failure_waited_for(queued ? t->tasks->channels[t->channel].head : t);
}

void hki_failure_record_wait(const hki_failure *f, hki_tasks *tasks, uint64_t now_us)
{
    if (tasks->broken || now_us < tasks->record.next_wait_us) return;
    tasks->record.next_wait_us = now_us + WAIT_US;
    hk_request *t = blocking_task(tasks, now_us);
    if (t && !t->issued_us) t = tasks->first; /* it is queued, and its timeout has yet to start */
    if (!t || !t->signature || !t->issued_us || now_us < t->issued_us + WAIT_US) return;

    const hki_routes *routes = tasks->routes;
    const uint64_t now_ns = (now_us + f->clock_offset_us) * 1000;
    const uint32_t rank = waited_for(t);
    uint32_t cause = rank;
    if (t->kind == HKI_TASK_COLLECTIVE && rank < routes->shape.ranks)
        cause = hki_failure_root_of(tasks, t->seq, rank, now_us);
    hki_failure_detail detail = {.late.entered = UINT64_MAX};
    if (cause < routes->shape.ranks && cause != routes->shape.rank)
        hki_failure_describe_delay(tasks, cause, now_us, &detail);

    hk_flight_comm *entry = tasks->record.entry;
    if (tasks->record.waiter != t) {
        HKI_STATUS_SET(&entry->status, state, HK_STATUS_IDLE);
        entry->call = (hk_flight_call){.seq = t->kind == HKI_TASK_COLLECTIVE ? t->seq : t->id,
                                       .comm = (uint32_t)(routes->shape.uid >> 32),
                                       .status = HK_FLIGHT_PENDING,
                                       .begin_ns = (t->issued_us + f->clock_offset_us) * 1000};
        if (t->record.weight) entry->call.begin_ns = t->record.begin_ns;
        memcpy(&entry->call.signature, t->signature, sizeof entry->call.signature);
    }
    tasks->record.waiter = t;
    entry->peer = hki_flight_peer_of(routes, cause,
                                     hki_flight_state_of((hki_presence)detail.late.presence));
    entry->peer_entered = detail.late.entered;
    entry->awaited = is_awaited(t, now_us);
    entry->checked_ns = now_ns;
    hki_task_status_describe_wait(&entry->status, t, rank, f->clock_offset_us);
    hki_task_record_update(tasks, now_ns);
}
