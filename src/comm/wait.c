/* SPDX-License-Identifier: Apache-2.0
 * Waits until operations have finished, or until messages have left this process. */
#include "comm/comm.h"

#include "engine/spin.h"

#define PING_PONG_BYTES 8192
/* A caller moves large data faster than the progress thread, which hardly spins. So it does, for as
 * long as that takes at this rate. */
#define SLOW_BYTES_PER_US 64

static bool flushed(void *arg) { return !hki_comm_unsent(arg); }

/* Before a call that waited returns: what it sent has left for the kernel, as nobody may be in the
 * library for long to send it later. At the request's timeout the progress thread takes over.
 * Returns false if `give_up_us` passes first. Unfinished sends keep that thread active anyway, and
 * their payload may stay queued until the peer posts a receive. */
static __attribute__((noinline)) bool flush(hk_comm *comm, hk_request *t, uint64_t give_up_us)
{
    if (comm->tasks.p2p.open || !hki_comm_unsent(comm)) return true;
    if (!t->issued_us) hki_task_begin_time(t, hki_now_us());
    const uint64_t deadline_us = t->issued_us + hki_min(t->timeout_us, HKI_NO_LIMIT_US);
    return hki_engine_wait(comm->engine, flushed, comm, hki_min(deadline_us, give_up_us)) ||
           deadline_us <= give_up_us;
}

/* Sets the message for a task that has failed without breaking its communicator. */
static __attribute__((cold, noinline)) void explain(const hk_request *t)
{
    hk_comm *comm = hki_comm_of_request(t);
    if (t->kind == HKI_TASK_SEND || t->kind == HKI_TASK_RECV)
        hki_error_lost_peer(comm, t->signature, t->id, t->peer);
    else
        hki_error_forget(comm);
}

hk_status hki_request_collect(hk_request **request)
{
    hk_request *t = *request;
    HKI_DEBUG_ASSERT(hki_task_over(t) && t->held);
    const hk_status status = t->status;
    if (HKI_UNLIKELY(status) && !hki_is_broken(t->tasks)) explain(t);
    *request = NULL;
    hki_task_recycle(t);
    return status;
}

static bool finished(void *arg) { return hki_task_over(arg); }

/* A message within a host arrives sooner than a general wait begins and ends. */
static HKI_INLINED void await_message(hk_comm *comm, hk_request *t, bool blocking)
{
    hki_engine *e = comm->engine;
    hki_tasks *tasks = &comm->tasks;
    if (!comm->fast_path || e->unfinished != tasks->p2p.open || e->sleepers || e->called) return;
    hki_spin spin = hki_spin_begin(e, blocking && t->in_bytes + t->out_bytes <= PING_PONG_BYTES);
    do {
        if (hki_p2p_try_finish(t) == HKI_P2P_DECLINED) hki_p2p_pump(tasks);
    } while (!t->finished && !hki_stopped(tasks) && hki_spin_again(e, &spin));
    hki_spin_end(e, &spin);
    hki_comm_handle_fault(comm);
    if (tasks->unfinished && hki_task_over(t)) hki_progress_need(e);
}

static HKI_INLINED hk_status wait_for(hk_request **request, uint64_t give_up_us, bool blocking)
{
    hk_comm *comm = hki_comm_of_request(*request);
    if (give_up_us == UINT64_MAX && !(*request)->finished) await_message(comm, *request, blocking);
    if (!finished(*request)) {
        hk_request *t = *request;
        hki_blocking_wait wait = {.requests = request, .n = 1};
        hki_blocking_wait_begin(comm->engine, &wait, give_up_us);
        const hki_completion completion = {
            &t->sleeper, HKI_YIELD_US + hki_max(t->in_bytes, t->out_bytes) / SLOW_BYTES_PER_US};
        const bool is_side = hki_task_record_await(t, true);
        if (HKI_UNLIKELY(is_side)) hki_in_side_wait = true;
        const bool is_over = hki_engine_wait_for(comm->engine, finished, t, give_up_us,
                                                 &completion);
        if (HKI_UNLIKELY(is_side)) hki_in_side_wait = false;
        hki_blocking_wait_end(comm->engine, &wait);
        if (!is_over) return HK_WAIT_EXPIRED;
    }
    if (comm->routes.remote && !flush(comm, *request, give_up_us)) return HK_WAIT_EXPIRED;
    return hki_request_collect(request);
}

hk_status hki_request_wait(hk_request **request, uint64_t give_up_us)
{
    hki_tasks *tasks = (*request)->tasks;
    hki_recorder *recorder = &tasks->engine->recorder;
    hki_op_record *record = &(*request)->record;
    hki_progress_enter(tasks->engine);
    record->awaited_us = HKI_AWAITED_NOW;
    if (HKI_UNLIKELY(record->weight) && !(*request)->finished && hki_recorder_is_issuer(recorder))
        hki_task_record_block(recorder, record, hki_now_ns());
    const hk_status status = wait_for(request, give_up_us, false);
    if (HKI_UNLIKELY(*request != NULL)) {
        record->awaited_us = hki_now_us();
        hki_task_record_unblock(tasks, record);
    }
    return status;
}

hk_status hki_request_block(hk_request *t) { return wait_for(&t, UINT64_MAX, true); }
