/* SPDX-License-Identifier: Apache-2.0
 * Records another library's calls as tasks. It sends nothing, and wakes no thread. */
#include "watch/watch.h"

#include "diag/call_sites.h"
#include "api/call_site.h"
#include "task/task_queue.h"

static _Thread_local struct {
    const hk_comm *comm; /* NULL: the wait of this thread does not count */
    bool is_issuer;
} blocked;

HK_API uint8_t hk_tool_watch_op(const char *name)
{
    uint8_t op = 0;
    while (op < HKI_OPS && strcmp(hki_op_name(op), name) != 0)
        op++;
    return op;
}

static void number_collective(hki_tasks *tasks, hk_request *t)
{
    hki_watch *w = tasks->watch;
    t->id = (uint32_t)(t->seq = w->last_seq = tasks->record.entry->entered = ++tasks->seq);
    t->peer = UINT32_MAX; /* until the monitor finds a missing rank */
    t->fingerprint = tasks->history_hash = hki_history_after(
        tasks->history_hash, hki_signature_fingerprint(tasks->routes->shape.uid, t->signature));
    *hki_watched_call_at(w, t->seq) = (hki_watched_call){*t->signature, t->fingerprint,
                                                         t->done_arg};
}

static hk_request *submit(hki_tasks *tasks, const hk_flight_signature *call,
                          const hk_call_site *site)
{
    const bool is_collective = hki_op_is_collective(call->op);
    const bool on_stream = call->codec & HK_FLIGHT_ON_GPU;
    hk_request *t = hki_task_new(tasks, is_collective          ? HKI_TASK_COLLECTIVE
                                        : call->op == HKI_SEND ? HKI_TASK_SEND
                                                               : HKI_TASK_RECV);
    if (!t) return NULL;
    t->watched = on_stream ? HKI_WATCHED_QUEUED : HKI_WATCHED_RUNNING;
    t->signature = memcpy(&t->own_signature, call, sizeof *call);
    t->done_arg = (void *)site;
    t->is_blocking = on_stream;
    t->timeout_us = HKI_NO_LIMIT_US - 1; /* without any limit it would get no stall warning */
    t->in_bytes = call->count * hk_dtype_size((hk_dtype)call->dtype);
    if (is_collective && hki_op_has_counts(call->op)) t->in_bytes = 0;
    t->peer = (uint32_t)call->peer;
    t->tag = call->tag;
    t->p2p = HKI_P2P_NEW;
    t->erred_us = 0;
    if (is_collective)
        number_collective(tasks, t);
    else
        hki_task_number_p2p(tasks, t);
    if (!is_collective) t->seq = t->id;
    hki_observe_begin(tasks, &t->record, t->signature, t->seq, t->in_bytes,
                      !on_stream && hki_observe_is_timed(tasks, t->in_bytes), false, 0);
    if (on_stream) t->record.call->begin_ns = hki_now_ns();
    hki_task_enlist(tasks, t);
    tasks->engine->unfinished--; /* the progress thread has nothing to do for it */
    return t;
}

HK_API hk_watch_call hk_tool_watch_call(hk_comm *comm, hk_flight_signature signature,
                                        const hk_call_site *site, const char *data)
{
    hki_tasks *tasks = &comm->tasks;
    hk_watch_call call = {0};
    hki_lock_take(&comm->engine->lock);
    signature.algorithm = tasks->watch->is_uncompared ? HK_FLIGHT_UNCOMPARED : HK_FLIGHT_WATCHED;
    hki_record_call_site(comm, site, data);
    /* A call on a stream holds up the rank, whichever thread has made it. */
    if (!(signature.codec & HK_FLIGHT_ON_GPU)) hki_record_caller(comm, site);
    if (!hki_has_failed(tasks)) call.task = submit(tasks, &signature, site);
    if (call.task) call.number = call.task->record.number;
    tasks->watch->is_uncompared |= !call.task;
    hki_lock_give(&comm->engine->lock);
    return call;
}

void hki_watch_finish(hk_request *t, hk_status status)
{
    hki_channel *queue = t->tasks->channels;
    if (t->kind == HKI_TASK_COLLECTIVE) {
        hk_request **link = &queue->head, *before = NULL;
        for (; *link != t; link = &before->queue)
            before = *link;
        *link = t->queue;
        if (queue->tail == t) queue->tail = before;
    }
    hki_task_finish(t, status);
}

void hki_watch_keep_site(hk_comm *comm, uint64_t number, const hk_call_site *site)
{
    const hk_flight_site *found = hki_site_of_number(
        &comm->engine->recorder.record->context, (uint32_t)(comm->routes.shape.uid >> 32), number);
    if (!*site->line || (found && *found->line)) return;
    hki_record_site_from(comm, number, site, "");
    hki_record_site_from(comm, number + 1, &(hk_call_site){0}, "");
}

/* A program may catch an error in its arguments, which may differ between ranks. */
static void retract(hki_tasks *tasks, const hk_request *t)
{
    hki_watch *w = tasks->watch;
    if (t->seq != tasks->seq || t->seq <= atomic_load(&tasks->routes->bulletin->entered)) {
        w->is_uncompared = true;
        for (uint64_t seq = t->seq; hki_watched_call_at(w, seq); seq++)
            hki_watched_call_at(w, seq)->signature.algorithm = HK_FLIGHT_UNCOMPARED;
        return;
    }
    w->settled_seq = hki_min(w->settled_seq, --tasks->seq);
    w->last_seq = tasks->record.entry->entered = tasks->seq;
    tasks->history_hash = hki_history_before(
        t->fingerprint, hki_signature_fingerprint(tasks->routes->shape.uid, t->signature));
}

/* The wait of a call on a stream begins when the stream gets there. */
static void reach(hk_request *t)
{
    if (t->watched == HKI_WATCHED_RUNNING) return;
    t->watched = HKI_WATCHED_RUNNING;
    t->issued_us = t->stalls = 0;
    hki_task_record_end_wait(t, HK_OK);
}

static void block(hki_tasks *tasks, hk_request *t)
{
    hki_recorder *r = &tasks->engine->recorder;
    if (hki_task_record_await(t, true)) return;
    blocked.comm = hki_comm_of_request(t);
    tasks->watch->waits[blocked.is_issuer = hki_recorder_is_issuer(r)]++;
    hki_recorder_begin_wait(r, blocked.is_issuer, hki_now_ns());
}

static void apply(hk_comm *comm, hk_request *t, hk_watch_event event)
{
    hki_tasks *tasks = &comm->tasks;
    const bool on_stream = t->signature->wire & HKI_ON_GPU;
    if (event == HK_WATCH_BEHIND && t->watched == HKI_WATCHED_QUEUED)
        t->watched = HKI_WATCHED_BEHIND;
    if (event == HK_WATCH_REACHED) reach(t);
    if (event == HK_WATCH_AWAITED && !on_stream) hki_task_record_future(t);
    if (event == HK_WATCH_BLOCKED && !on_stream) block(tasks, t);
    t->is_awaited |= event == HK_WATCH_AWAITED;
    if (event == HK_WATCH_BLOCKED || event == HK_WATCH_UNBLOCKED)
        t->is_blocking = event == HK_WATCH_BLOCKED;
    if (event == HK_WATCH_FAILED && !t->erred_us) t->erred_us = hki_now_us();
    const bool holds_up = t->is_awaited || t->is_blocking || t->erred_us;
    t->record.awaited_us = holds_up && t->watched == HKI_WATCHED_RUNNING ? HKI_AWAITED_NOW : 0;
    if (event == HK_WATCH_TIMED_OUT) { /* so that the next check names the rank at fault */
        t->erred_us = hki_now_us();
        t->timeout_us = 0;
        hki_comm_check(comm, t->erred_us + 1);
    }
    if (event == HK_WATCH_REFUSED && t->kind == HKI_TASK_COLLECTIVE) retract(tasks, t);
    if (event == HK_WATCH_REFUSED) hki_watch_finish(t, HK_INVALID);
    if (event != HK_WATCH_DONE || t->erred_us) return;
    while (on_stream && t->kind == HKI_TASK_COLLECTIVE && tasks->channels->head != t)
        hki_watch_finish(tasks->channels->head, HK_OK);
    hki_watch_finish(t, HK_OK);
}

HK_API void hk_tool_watch_event(hk_comm *comm, hk_watch_call call, hk_watch_event event)
{
    hki_watch *w = comm->tasks.watch;
    hki_lock_take(&comm->engine->lock);
    w->is_uncompared |= event == HK_WATCH_UNSEEN || event == HK_WATCH_FAILED;
    if (event >= HK_WATCH_UNBLOCKED && blocked.comm == comm) {
        if (w->waits[blocked.is_issuer] && w->waits[blocked.is_issuer]--)
            hki_recorder_end_wait(&comm->engine->recorder, blocked.is_issuer, hki_now_ns());
        blocked.comm = NULL;
    }
    if (call.task && !call.task->finished && call.task->record.number == call.number)
        apply(comm, call.task, event);
    hki_lock_give(&comm->engine->lock);
}
