/* SPDX-License-Identifier: Apache-2.0
 * Issues an operation. If the calling thread has an open group, the operation joins it. Otherwise
 * it is submitted, and a blocking call waits for it. */
#include "comm/comm.h"

#include "comm/link_update.h"
#include "plan/reduction.h"
#include "task/staging/staging.h"

#define LAZY_P2P_TASKS 8 /* with more, calls make progress on them */
/* Between hosts, only one in so many does. Their grants then share a message and its system call.
 */
#define REMOTE_P2P_BATCH 8

hki_group **hki_group_at(hk_comm *comm)
{
    HKI_DEBUG_ASSERT(hki_lock_held(&comm->engine->lock));
    hki_group **at = &comm->groups;
    while (*at && !pthread_equal((*at)->owner, pthread_self()))
        at = &(*at)->next;
    return at;
}

hk_status hki_refuse(hk_request *t, hk_status status)
{
    HKI_ASSERT(!t->started && !t->finished);
    if (t->permuted) hki_permuted_detach(t, status);
    if (t->entry) hki_cache_unpin(t->entry);
    if (t->after.each) hki_after_forget(&t->after);
    if (t->staged) hki_staging_detach(t);
    hki_task_recycle(t);
    return status;
}

hk_status hki_issue_with(hk_request *t, const hk_options *o)
{
    if (!o) return HK_OK;
    if (o->timeout_us) t->timeout_us = hki_min(o->timeout_us, HKI_NO_LIMIT_US);
    t->residual = o->residual;
    t->done = o->done;
    t->done_arg = o->done_arg;
    t->source = o->source;
    if (!hki_after_set(&t->after, t->tasks->engine, o->after, o->after_count)) return HK_OK;
    return hki_refuse(t, hki_error(hki_comm_of_request(t), HK_NO_MEMORY,
                                   "out of memory for %zu events", o->after_count));
}

/* Checks whether this call may run with a request, or may block its caller. */
static hk_status admit(hk_comm *comm, hk_request *t, bool on_its_own)
{
    if (!on_its_own && hki_in_callback())
        return hki_refuse(
            t,
            hki_error(comm, HK_INVALID,
                      "a call in a callback needs a request: without one it would block progress"));
    if (!on_its_own) return HK_OK;
    if (!hki_progress_start(comm->engine))
        return hki_refuse(
            t, hki_error(comm, HK_SYSTEM, "cannot start the progress thread: check `ulimit -u`"));
    return hki_is_broken(&comm->tasks) ? hki_refuse(t, hki_comm_status(comm)) : HK_OK;
}

/* If a wait is about to follow, messages are left to it so that they can travel together: a
 * receive's grant with a send that is issued in between, for example. */
static void start(hk_comm *comm, hk_request *t, bool blocking)
{
    hki_tasks *tasks = &comm->tasks;
    const bool lazy = !blocking && comm->engine->thread.lazy && !t->done && !comm->engine->sleepers;
    if (t->kind == HKI_TASK_COLLECTIVE)
        return lazy ? hki_task_post(tasks, t) : hki_task_run_channel(tasks, t->channel);
    if (t->kind == HKI_TASK_SEND) hki_p2p_start_send(t);
    const bool has_many = tasks->p2p.open > LAZY_P2P_TASKS;
    if (has_many && !blocking && !t->done && tasks->routes->remote && t->id % REMOTE_P2P_BATCH)
        return;
    if (blocking ? comm->engine->sleepers : !lazy || has_many) hki_p2p_pump(tasks);
}

hk_status hki_issue(hk_comm *comm, hk_request *t, hk_request **request)
{
    HKI_DEBUG_ASSERT(hki_lock_held(&comm->engine->lock));
    hki_group *g = comm->groups ? *hki_group_at(comm) : NULL;
    if (g) {
        if (g->last)
            g->last->queue = t;
        else
            g->first = t;
        g->last = t;
        return HK_OK;
    }
    const hk_status status = admit(comm, t, request != NULL);
    if (status) return status;
    hki_progress_enter(comm->engine);
    if (request) {
        hki_progress_request(comm->engine, hki_max(t->in_bytes, t->out_bytes));
        if (!comm->engine->thread.lazy || t->timeout_us < HKI_COARSE_TIMEOUT_US)
            hki_task_begin_time(t, hki_now_us());
    }
    t->held = true;
    if (!request) t->record.awaited_us = HKI_AWAITED_NOW;
    hki_task_submit(&comm->tasks, t);
    start(comm, t, !request);
    hki_comm_handle_fault(comm);
    if (request) {
        *request = t;
        (t->done ? hki_progress_need_now : hki_progress_need)(comm->engine);
        return HK_OK;
    }
    return hki_request_block(t);
}

/* Returns whether this rank has an unfinished call that a blocking call to itself could match. */
static bool waiting_for_self(const hk_comm *comm)
{
    for (const hk_request *t = comm->tasks.first; t; t = t->next)
        if ((t->kind == HKI_TASK_SEND || t->kind == HKI_TASK_RECV) &&
            (t->peer == comm->routes.shape.rank || t->peer == HKI_ANY_RANK))
            return true;
    return false;
}

hk_status hki_stage(hk_comm *comm, hk_request *t, const hki_call *c, hki_wish wish,
                    const hki_location *gpu, const hk_options *o)
{
    char error[160];
    hk_status status = hki_staging_attach(t, gpu, o ? o->stream : NULL, error);
    if (!status && c) status = hki_staging_plan(t, c, wish, o, error);
    if (!status) return HK_OK;
    const hki_op op = c ? c->op : (hki_op)t->signature->op;
    hki_refuse(t, status);
    hki_comm_handle_fault(comm); /* of a lost GPU */
    return hki_error(comm, status, "%s: %s", hki_op_name(op), error);
}

hk_status hki_issue_p2p(hk_comm *comm, const hki_signature *call, const void *in, void *out,
                        const hki_recv_max *max, const hki_location *gpu, const hk_options *o,
                        hk_request **request)
{
    if (HKI_UNLIKELY(hki_p2p_may_outrank(&comm->tasks, call))) hki_comm_pump(comm);
    if (HKI_UNLIKELY(hki_comm_status(comm))) {
        if (hki_is_broken(&comm->tasks)) return hki_comm_status(comm);
        if (call->op == HKI_SEND && hki_p2p_lost(&comm->tasks.p2p, (uint32_t)call->root))
            return hki_error_lost_peer(comm, call, comm->tasks.p2p.next_id + 1,
                                       (uint32_t)call->root);
    }
    if (!request && call->root == (int)comm->routes.shape.rank && !comm->groups &&
        !waiting_for_self(comm))
        return hki_error(comm, HK_INVALID,
                         "a blocking %s to the same rank would never end: use a request or a group",
                         hki_op_name((hki_op)call->op));
    hk_request *t = hki_p2p_new(&comm->tasks, call, in, out);
    if (!t) return hki_error(comm, HK_NO_MEMORY, "out of memory for a request");
    if (max) t->max = *max;
    t->is_independent = !gpu && hki_has_independent_messages(&comm->tasks);
    hk_status status = o ? hki_issue_with(t, o) : HK_OK;
    if (!status && gpu) status = hki_stage(comm, t, NULL, 0, gpu, o);
    return status ? status : hki_issue(comm, t, request);
}

hk_status hki_comm_issue(hk_comm *comm, hki_op op, const void *in, void *out, size_t count,
                         hk_dtype dtype, hk_redop redop, hk_request **request)
{
    hki_link_update_apply(comm);
    hki_call call = hki_comm_call(comm), *c = &call;
    c->op = op;
    c->count = count;
    c->dtype = dtype;
    c->redop = redop;
    c->red.commutes = true;
    if (hki_op_reduces(op)) hki_redop_resolve(redop, c->ranks, &c->red);
    char error[160];
    if (!hki_is_broken(&comm->tasks) && hki_failure_alarmed(&comm->tasks))
        hki_comm_check(comm, hki_now_us());
    hk_status status = hki_comm_status(comm);
    if (status) return status;
    hki_entry *e = hki_cache_get(&comm->tasks.cache, c, comm->settings.forced.by_op[c->op], 0,
                                 &status, error);
    if (!e) return hki_error(comm, status, "%s", error);
    hk_request *t = hki_collective_new(&comm->tasks, e, in, out, hki_in_bytes(c), hki_out_bytes(c));
    if (!t) return hki_error(comm, HK_NO_MEMORY, "out of memory for a request");
    return hki_issue(comm, t, request);
}

hk_status hki_comm_collective(hk_comm *comm, hki_op op, const void *in, void *out, size_t count,
                              hk_dtype dtype, hk_redop redop)
{
    const uint64_t since = HKI_STATS_ENTER(comm->tasks.stats);
    hki_lock_take(&comm->engine->lock);
    const hk_status status = hki_comm_issue(comm, op, in, out, count, dtype, redop, NULL);
    HKI_STATS_LEAVE(comm->tasks.stats, since, hki_op_name(op), comm->tasks.seq, true);
    hki_lock_give(&comm->engine->lock);
    return status;
}
