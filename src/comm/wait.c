/* SPDX-License-Identifier: Apache-2.0
 * Waits until operations have finished, or until messages have left this process. */
#include "comm/comm.h"

static bool flushed(void *arg) { return !hki_comm_unsent(arg); }

/* Before a call that waited returns: what it sent has left for the kernel, as nobody may be in the
 * library for long to send it later. At the request's timeout the progress thread takes over.
 * Returns false if `give_up_us` passes first. Unfinished sends keep that thread active anyway, and
 * their payload may stay queued until the peer posts a receive. */
static bool flush(hk_comm *comm, hk_request *t, uint64_t give_up_us)
{
    if (!comm->routes.remote || comm->tasks.p2p.open || !hki_comm_unsent(comm)) return true;
    if (!t->issued_us) hki_task_begin_time(t, hki_now_us());
    const uint64_t deadline_us = t->issued_us + hki_min(t->timeout_us, HKI_NO_LIMIT_US);
    return hki_engine_wait(comm->engine, flushed, comm, hki_min(deadline_us, give_up_us)) ||
           deadline_us <= give_up_us;
}

hk_status hki_request_collect(hk_request **request)
{
    hk_request *t = *request;
    HKI_DEBUG_ASSERT(hki_task_over(t) && t->held);
    const hk_status status = t->status;
    *request = NULL;
    hki_task_recycle(t);
    return status;
}

static bool finished(void *arg) { return hki_task_over(arg); }

static bool is_only_p2p(const hk_comm *comm)
{
    const hki_engine *e = comm->engine;
    return comm->fast_path && e->unfinished == comm->tasks.p2p.open && !e->sleepers && !e->called &&
           !comm->tasks.stats;
}

/* A message within a host arrives sooner than a general wait begins and ends. */
static void spin(hk_comm *comm, const hk_request *t)
{
    hki_tasks *tasks = &comm->tasks;
    for (uint32_t k = 0; k < comm->engine->spins && !t->finished && !hki_stopped(tasks); k++)
        hki_p2p_pump(tasks);
    hki_comm_handle_fault(comm);
    if (tasks->unfinished && hki_task_over(t)) hki_progress_need(comm->engine);
}

hk_status hki_request_wait(hk_request **request, uint64_t give_up_us)
{
    hk_comm *comm = hki_comm_of_request(*request);
    hki_progress_enter(comm->engine);
    if (give_up_us == UINT64_MAX && is_only_p2p(comm)) spin(comm, *request);
    if (!finished(*request) && !hki_engine_wait(comm->engine, finished, *request, give_up_us))
        return HK_WAIT_EXPIRED;
    if (!flush(comm, *request, give_up_us)) return HK_WAIT_EXPIRED;
    return hki_request_collect(request);
}
