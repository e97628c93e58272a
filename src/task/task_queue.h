/* SPDX-License-Identifier: Apache-2.0
 * The steps of hki_task_new and hki_task_submit, inline for the fast paths. The engine's lock is
 * held. */
#ifndef HKI_TASK_QUEUE_H
#define HKI_TASK_QUEUE_H

#include "task/task_status.h"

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
    t->record.awaited_us = t->record.weight = 0;
    return t;
}

static inline void hki_task_number_p2p(hki_tasks *tasks, hk_request *t)
{
    t->channel = HKI_P2P;
    t->id = ++tasks->p2p.next_id;
    tasks->p2p.open++;
}

/* Into the queues. */
static HKI_INLINED void hki_task_enlist(hki_tasks *tasks, hk_request *t)
{
    if (t->kind == HKI_TASK_COLLECTIVE) {
        hki_channel *ch = &tasks->channels[t->channel];
        if (ch->tail)
            ch->tail->queue = t;
        else
            ch->head = t;
        ch->tail = t;
    }
    t->order = ++tasks->dependencies.submitted;
    if (t->after.each && !tasks->dependencies.event_wait) tasks->dependencies.event_wait = t;
    t->prev = tasks->last;
    if (tasks->last)
        tasks->last->next = t;
    else
        tasks->first = t;
    tasks->last = t;
    tasks->unfinished++;
    tasks->engine->unfinished++;
    if (!tasks->shown && t->kind != HKI_TASK_GROUP) {
        tasks->shown = t;
        hki_task_status_running(tasks, t);
    }
}

static HKI_INLINED void hki_task_record_call(hki_tasks *tasks, hk_request *t)
{
    hki_recorder *recorder = &tasks->engine->recorder;
    const uint64_t seq = t->channel == HKI_P2P ? t->id : t->seq;
    const size_t bytes = hki_max(t->in_bytes, t->out_bytes);
    hki_task_record_begin(tasks, recorder, &t->record, t->signature, seq, bytes,
                          t->record.awaited_us != 0);
    hki_task_record_attach(
        recorder, &t->record,
        hki_recorder_append(recorder, tasks->routes->shape.uid, seq, t->signature, bytes));
    if (t->kind == HKI_TASK_COLLECTIVE) tasks->record.entry->entered = seq;
}

#endif
