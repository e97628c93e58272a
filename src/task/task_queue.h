/* SPDX-License-Identifier: Apache-2.0
 * The steps of hki_task_new and hki_task_submit, and the observer hooks, inline for the fast paths.
 * The engine's lock is held. */
#ifndef HKI_TASK_QUEUE_H
#define HKI_TASK_QUEUE_H

#include "task/task.h"

/* Returns the first recycled task, which must exist, as a new one. */
static HKI_INLINED hk_request *hki_task_reuse(hki_tasks *tasks, hki_task_kind kind)
{
    hk_request *t = tasks->free;
    tasks->free = t->next;
    /* In parts, because GCC would clear more at once with `rep stos`, which starts slowly. */
    const size_t cleared = offsetof(hk_request, tasks);
#pragma GCC unroll 4
    for (size_t at = 0; at < cleared; at += HKI_LINE)
        memset((uint8_t *)t + at, 0, hki_min(HKI_LINE, cleared - at));
    t->tasks = tasks;
    t->kind = (uint8_t)kind;
    t->record.awaited_us = t->record.waiter = t->record.weight = 0;
    return t;
}

static inline void hki_task_number_p2p(hki_tasks *tasks, hk_request *t)
{
    t->channel = HKI_P2P;
    t->id = ++tasks->p2p.next_id;
    tasks->p2p.open++;
}

/* Appends a collective to its channel. */
static HKI_INLINED void hki_task_enqueue(hki_tasks *tasks, hk_request *t)
{
    hki_channel *ch = &tasks->channels[t->channel];
    if (ch->tail)
        ch->tail->queue = t;
    else
        ch->head = t;
    ch->tail = t;
}

/* Into the queues. */
static HKI_INLINED void hki_task_enlist(hki_tasks *tasks, hk_request *t)
{
    if (t->kind == HKI_TASK_COLLECTIVE) hki_task_enqueue(tasks, t);
    t->order = ++tasks->dependencies.submitted;
    if (t->after.each && !tasks->dependencies.event_wait && !(tasks->flags & HK_TOOL_OWN_EVENTS))
        tasks->dependencies.event_wait = t;
    t->prev = tasks->last;
    if (tasks->last)
        tasks->last->next = t;
    else
        tasks->first = t;
    tasks->last = t;
    if (!tasks->unfinished++) hki_poller_activate(tasks->engine, tasks->poller);
    tasks->engine->unfinished++;
}

/* Returns whether the next call is to be timed. Ask once per call. */
static HKI_INLINED bool hki_observe_is_timed(hki_tasks *tasks, size_t bytes)
{
    return hki_recorder_is_due(&tasks->engine->recorder, bytes) || hki_probes_enabled() ||
           HKI_UNLIKELY(tasks->stats != NULL);
}

/* Every call passes these two hooks, which feed the flight record, the profilers, the
 * statistics and the trace. `since_ns` is when a timed call began, or 0 for now. */
static HKI_INLINED void hki_observe_begin(hki_tasks *tasks, hki_op_record *op,
                                          const hki_signature *call, uint64_t seq, size_t bytes,
                                          bool timed, bool blocking, uint64_t since_ns)
{
    hki_recorder *r = &tasks->engine->recorder;
    op->call = hki_recorder_append(r, tasks->routes->shape.uid, seq, call, bytes);
    op->number = r->record->header.now.calls;
    op->weight = 0;
    if (HKI_LIKELY(!timed)) return;
    hki_task_record_begin_timed(tasks, op, call, seq, bytes, since_ns);
    if (blocking) hki_task_record_block(r, op, op->begin_ns);
}

/* `is_last`: no call has begun since this one. */
static HKI_INLINED void hki_observe_end(hki_tasks *tasks, hki_op_record *op, size_t bytes,
                                        hk_status status, bool is_last)
{
    const bool timed = op->weight; /* known at compile time only before the atomic store */
    if (is_last || HKI_LIKELY(hki_task_record_in_ring(&tasks->engine->recorder, op)))
        HKI_STATUS_SET(op->call, status, status);
    if (HKI_UNLIKELY(timed)) hki_task_record_end_timed(tasks, op, bytes, status);
    if (status) return;
    tasks->operations++;
    tasks->operation_bytes += bytes;
}

#endif
