/* SPDX-License-Identifier: Apache-2.0 */
#include "comm/link_update.h"

#include "comm/link_model.h"
#include "os/thread.h"

#define JOIN_US 500000  /* of a pause, for the other ranks to join the probe */
#define STEP_US 1500000 /* and for each later step */

uint64_t hki_planned_calls(const hk_comm *comm)
{
    uint64_t n = comm->tasks.seq;
    for (const hki_group *g = comm->groups; g; g = g->next)
        for (const hk_request *t = g->first; t; t = t->queue)
            n += t->kind == HKI_TASK_COLLECTIVE;
    return n;
}

/* The pause does not count towards the timeouts. */
static void resume(hk_comm *comm)
{
    hki_tasks *tasks = &comm->tasks;
    if (!tasks->paused_seq) return;
    for (hk_request *t = tasks->first; t; t = t->next)
        if (hki_task_is_paused(t) && t->issued_us) hki_task_begin_time(t, hki_now_us());
    tasks->paused_seq = 0;
    comm->engine->progress++;
    hki_engine_wake(comm->engine);
    hki_progress_need(comm->engine);
}

void hki_link_update_advance(hki_link_update *u, hki_update_state state)
{
    if (state > u->state) u->state = state;
    resume(u->comm);
    u->comm->engine->progress++;
    hki_engine_wake(u->comm->engine);
}

static bool has_agreed(void *arg)
{
    hki_link_update *u = arg;
    if (u->state != HKI_UPDATE_AGREEING) return true;
    if (!hki_task_over(u->agreement)) return false;
    const hk_status status = hki_request_collect(&u->agreement);
    /* A rank aborts only before it has proposed, or when it makes no more calls. */
    if (status == HK_PEER_LOST || status == HK_TIMEOUT) u->doubt = status;
    u->culprit = u->probe->failure.report.culprit;
    u->delivers = !status;
    hki_link_update_advance(u, status ? HKI_UPDATE_ENDED : HKI_UPDATE_AGREED);
    return true;
}

void hki_link_update_await(hki_link_update *u)
{
    if (u->state == HKI_UPDATE_AGREEING)
        hki_engine_wait(u->comm->engine, has_agreed, u, UINT64_MAX);
}

void hki_link_update_cancel(hk_comm *comm)
{
    hki_link_update *u = comm->link_update;
    if (!u) return;
    if (!u->delivers || hki_has_failed(&comm->tasks)) u->aborts_probe = true;
    if (atomic_exchange(&u->is_cancelled, true)) return;
    if (u->probe) hki_comm_check(u->probe, hki_now_us());
    hki_link_update_advance(u, u->has_thread ? u->state : HKI_UPDATE_ENDED);
}

static bool has_delivered(void *arg)
{
    const hki_link_update *u = ((const hk_comm *)arg)->link_update;
    return !u || !u->delivers || u->aborts_probe;
}

void hki_link_update_deliver(hk_comm *comm, uint64_t deadline_us)
{
    hki_link_update_cancel(comm);
    if (!has_delivered(comm)) hki_engine_wait(comm->engine, has_delivered, comm, deadline_us);
}

void hki_link_update_poll(hk_comm *comm)
{
    hki_link_update *u = comm->link_update;
    if (u->state >= HKI_UPDATE_AGREED) {
        if (u->delivers && hki_has_failed(&comm->tasks)) u->aborts_probe = true;
        /* Frees the stack. After a cancellation, hki_link_update_end may be joining it. */
        if (u->has_thread && !u->is_cancelled) u->has_thread = pthread_tryjoin_np(u->thread, NULL);
        return;
    }
    if (hki_has_failed(&comm->tasks)) return hki_link_update_cancel(comm);
    if (u->state == HKI_UPDATE_AWAITING_CALL && hki_tasks_finished(&comm->tasks) >= u->first_seq) {
        u->state = HKI_UPDATE_PROBING;
        u->step_end_us = hki_now_us() + JOIN_US;
        u->has_thread = !hki_thread_start(&u->thread, u->run, u);
        if (!u->has_thread) hki_link_update_advance(u, HKI_UPDATE_ENDED);
    }
    if (!comm->tasks.paused_seq) return;
    const uint64_t now_us = hki_now_us(),
                   steps = u->probe ? hki_tasks_finished(&u->probe->tasks) : 0;
    if (steps > u->steps) u->step_end_us = now_us + STEP_US;
    u->steps = steps;
    if (now_us >= u->pause_end_us || (u->has_thread && now_us >= u->step_end_us)) resume(comm);
}

void hki_link_update_apply(hk_comm *comm)
{
    hki_link_update *u = comm->link_update;
    if (!u) return;
    hki_link_update_await(u);
    /* Ranks must not go on with different plans. The usual checks report a rank that has gone. */
    if (u->doubt && !hki_has_failed(&comm->tasks) && u->culprit < comm->routes.shape.ranks &&
        (u->culprit == comm->routes.shape.rank ||
         !hki_peer_gone(&comm->routes, u->culprit, hki_now_us())))
        hki_failure_break(&comm->failure, &comm->tasks, u->doubt, u->culprit, comm->tasks.first,
                          hki_now_us());
    u->doubt = HK_OK;
    if (u->state != HKI_UPDATE_AGREED || hki_planned_calls(comm) < u->last_seq) return;
    u->state = HKI_UPDATE_ENDED;
    if (hki_comm_set_links(comm, u->of_host)) return;
    hki_record_own_fault(&comm->tasks, "has no memory for the rates of the links");
    hki_comm_handle_fault(comm);
}

void hki_link_update_end(hk_comm *comm)
{
    hki_link_update *u = comm->link_update;
    hki_link_update_cancel(comm);
    if (u && u->has_thread) {
        hki_lock_give(&comm->engine->lock);
        pthread_join(u->thread, NULL);
        hki_lock_take(&comm->engine->lock);
    }
    comm->link_update = NULL;
    hki_free(u);
}
