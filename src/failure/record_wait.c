/* SPDX-License-Identifier: Apache-2.0
 * Writes a communicator's long waits to the flight record. */
#include "failure/failure.h"

#include "diag/history.h"

#define WAIT_US 20000     /* a shorter wait is not recorded, and a longer one at most this often */
#define AWAITED_US 250000 /* a program that polls, or waits in slices, comes back within this */
#define EXIT_WAIT_US 3000000 /* in a process that exits, a shorter wait is only its clean-up */
#define SCANNED_TASKS 1024   /* half from each end of the queue */

/* Returns when the program last waited for the task, or 0 if that is too long ago. Waits for an
 * event are not seen, so a task that has one always counts. */
static uint64_t awaited_us(const hk_request *t, uint64_t now_us)
{
    const hk_request *group = t->group ? t->group : t;
    const uint64_t us = hki_max(t->record.awaited_us, group->record.awaited_us);
    if (us >= now_us || (us && now_us - us < AWAITED_US)) return us;
    return t->event || group->event;
}

static hk_request *oldest_collective(const hki_tasks *tasks)
{
    hk_request *oldest = NULL;
    for (uint32_t c = 0; c < HKI_QUEUES; c++) {
        hk_request *head = tasks->channels[c].head;
        if (head && (!oldest || head->seq < oldest->seq)) oldest = head;
    }
    return oldest;
}

/* Returns the task that holds up the program. A receive that was posted early must not hide it, so
 * collectives come first, and then what was waited for last. Other threads come after the worker.
 */
static const hk_request *blocking_task(const hki_tasks *tasks, uint64_t now_us, bool *awaited)
{
    hk_request *collective = oldest_collective(tasks), *latest = NULL, *side = NULL;
    hk_request *t = tasks->last;
    uint64_t latest_us = 0;
    *awaited = true;
    for (uint32_t n = 0; t && n < SCANNED_TASKS; n++) {
        uint64_t us = t->kind == HKI_TASK_GROUP ? 0 : awaited_us(t, now_us);
        if (us && hki_task_record_is_side(t)) {
            if (!side || side->kind != HKI_TASK_COLLECTIVE) side = t;
            us = 0;
        }
        if (us && t->kind == HKI_TASK_COLLECTIVE) return collective;
        if (us > latest_us) {
            latest = t;
            latest_us = us;
        }
        t = n < SCANNED_TASKS / 2 ? t->prev : n == SCANNED_TASKS / 2 ? tasks->first : t->next;
    }
    if (side && !latest) return side;
    *awaited = latest != NULL;
    /* Polling several requests in turn is one wait. */
    const hk_request *shown = tasks->record.waiter;
    if (shown && latest_us != HKI_AWAITED_NOW && awaited_us(shown, now_us) > 1 &&
        !hki_task_record_is_side(shown))
        return shown;
    return latest ? latest : collective ? collective : tasks->first;
}

/* A send or receive holds up the program only from when it is waited for. */
static void begin_wait(hki_tasks *tasks, const hk_request *t, uint64_t offset_us, uint64_t now_ns)
{
    hk_flight_comm *entry = tasks->record.entry;
    const bool collective = t->kind == HKI_TASK_COLLECTIVE;
    uint64_t begin_ns = t->record.weight ? t->record.begin_ns : (t->issued_us + offset_us) * 1000;
    if (!collective && begin_ns + AWAITED_US * 1000 < now_ns) begin_ns = now_ns - WAIT_US * 1000;
    HKI_STATUS_SET(&entry->status, state, HK_STATUS_IDLE);
    entry->call = (hk_flight_call){.seq = collective ? t->seq : t->id,
                                   .comm = (uint32_t)(tasks->routes->shape.uid >> 32),
                                   .status = HK_FLIGHT_PENDING,
                                   .begin_ns = begin_ns};
    memcpy(&entry->call.signature, t->signature, sizeof entry->call.signature);
    entry->calls = tasks->engine->recorder.record->header.now.calls;
    tasks->record.waiter = t;
    tasks->record.polled_calls = 0;
}

/* A send or receive that is polled between other calls holds up the program only after the last. */
static void restart_polled_wait(hki_tasks *tasks, bool is_blocked, uint64_t now_ns)
{
    hki_comm_record *record = &tasks->record;
    const uint64_t calls = tasks->engine->recorder.record->header.now.calls;
    if (!is_blocked && !record->polled_calls) record->polled_calls = record->entry->calls;
    if (!record->polled_calls || calls == record->polled_calls ||
        calls <= record->entry->calls + HK_FLIGHT_FEW_CALLS)
        return;
    record->polled_calls = calls;
    record->entry->call.begin_ns = now_ns - WAIT_US * 1000;
}

static void describe_wait(hk_status_entry *s, const hk_request *t, uint32_t rank,
                          uint64_t offset_us)
{
    const hki_routes *routes = t->tasks->routes;
    const bool collective = t->kind == HKI_TASK_COLLECTIVE;
    const bool is_process = rank < routes->shape.ranks && !t->tasks->engine->thread_group;
    s->seq = collective ? t->seq : t->id;
    s->op = t->signature->op;
    s->dtype = t->signature->dtype;
    s->count = t->signature->count;
    s->bytes = hki_max(t->in_bytes, t->out_bytes);
    s->step = collective && t->started ? t->run.steps_done : 0;
    s->steps = collective ? hki_task_steps(t) : 1;
    s->waiting_for = rank;
    s->waiting_for_job_rank = is_process ? routes->peers[rank]->job_rank : HK_STATUS_NO_RANK;
    s->since_us = t->issued_us + offset_us;
    __atomic_store_n(&s->state, HK_STATUS_WAITING, __ATOMIC_RELEASE);
}

void hki_failure_record_wait(const hki_failure *f, hki_tasks *tasks, uint64_t now_us)
{
    if (hki_is_broken(tasks) || now_us < tasks->record.next_wait_us) return;
    tasks->record.next_wait_us = now_us + WAIT_US;
    const uint64_t now_ns = (now_us + f->clock_offset_us) * 1000;
    hki_task_record_update(tasks, now_ns);
    const uint64_t us = hki_recorder_is_exiting(&tasks->engine->recorder) ? EXIT_WAIT_US : WAIT_US;
    bool awaited;
    const hk_request *t = blocking_task(tasks, now_us, &awaited);
    if (!t || !t->signature || !t->issued_us || now_us < t->issued_us + us) return;
    /* A receive that is only posted must not replace the wait that failed. */
    if (!awaited && hki_has_failed(tasks) && tasks->record.waiter != t) return;

    const hki_routes *routes = tasks->routes;
    const uint32_t rank = hki_failure_waited_for(t);
    uint32_t cause = rank;
    if (t->kind == HKI_TASK_COLLECTIVE && rank < routes->shape.ranks)
        cause = hki_failure_root_of(tasks, t->seq, rank, now_us);
    hki_failure_detail detail = {.late.entered = UINT64_MAX};
    if (cause < routes->shape.ranks && cause != routes->shape.rank)
        hki_failure_describe_delay(tasks, cause, now_us, &detail);
    /* A process that is dying still accepts a connection. */
    if (detail.late.presence == HKI_DISCONNECTED) detail.late.presence = HKI_PRESENT;

    hk_flight_comm *entry = tasks->record.entry;
    if (tasks->record.waiter != t || (awaited && !entry->awaited))
        begin_wait(tasks, t, f->clock_offset_us, now_ns);
    else if (*tasks->engine->recorder.record->header.exception || us == EXIT_WAIT_US)
        awaited |= entry->awaited != 0; /* until Ctrl-C */
    entry->peer = hki_flight_peer_of(routes, cause,
                                     hki_flight_state_of((hki_presence)detail.late.presence));
    entry->peer_entered = hki_failure_awaits_any(t) ? hki_failure_ended_peers(routes, now_us)
                                                    : detail.late.entered;
    entry->awaited = awaited;
    hki_callers_describe(&tasks->engine->recorder, entry, t->record.waiter, t->record.number);
    if (awaited && t->kind != HKI_TASK_COLLECTIVE)
        restart_polled_wait(tasks, awaited_us(t, now_us) == HKI_AWAITED_NOW, now_ns);
    entry->waits_for_gpu = hki_payload_wait_reason(t) != HKI_NO_LOCAL_WAIT;
    entry->hold = hki_hold_record(tasks);
    entry->checked_ns = now_ns;
    describe_wait(&entry->status, t, rank, f->clock_offset_us);
    hki_history_add_wait(tasks->engine->recorder.record, entry,
                         hki_max(entry->calls, tasks->record.polled_calls));
}
