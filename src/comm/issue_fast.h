/* SPDX-License-Identifier: Apache-2.0
 * Decides whether a send or receive takes the fast path. The engine's lock is held. */
#ifndef HKI_ISSUE_FAST_H
#define HKI_ISSUE_FAST_H

#include "comm/comm.h"

/* Only while handovers are lazy may a request wait for its first progress until the next call. */
static HKI_INLINED bool hki_may_defer_progress(hk_comm *comm, size_t bytes, const hk_options *o)
{
    hki_engine *e = comm->engine;
    const uint64_t timeout_us = o && o->timeout_us ? o->timeout_us : comm->tasks.timeout_us;
    hki_progress_enter(e);
    hki_progress_request(e, bytes);
    return e->thread.lazy && !e->sleepers && timeout_us >= HKI_COARSE_TIMEOUT_US;
}

/* Issues a valid call on host memory and an intact communicator. Returns false if it needs
 * hki_issue_p2p instead. Sets *status only if the call has waited. */
static HKI_INLINED bool hki_issue_fast(hk_comm *comm, hki_op op, const hki_signature *call,
                                       const void *in, void *out, const hki_recv_max *max,
                                       const hk_options *o, hk_request **request, hk_status *status)
{
    hki_tasks *tasks = &comm->tasks;
    const size_t bytes = call->count * hki_dtype_size((hk_dtype)call->dtype);
    if (comm->groups || comm->engine->calling || !tasks->free || hki_stopped(tasks) ||
        hki_probes_enabled() || (o && (o->done || o->after_count)))
        return false;
    hk_request *t = NULL;
    if (op == HKI_SEND) {
        const bool may_wait = !tasks->p2p.eager_limit || bytes > tasks->p2p.eager_limit;
        if (may_wait &&
            (request ? !hki_may_defer_progress(comm, bytes, o) : comm->engine->sleepers != 0))
            return false;
        if (!hki_p2p_try_send(tasks, call, in, bytes, !request, &t)) return false;
    } else if (hki_input_copy_is_needed(tasks, out, bytes)) {
        return false;
    } else if (request) {
        if (hki_may_defer_progress(comm, bytes, o)) t = hki_p2p_try_post(tasks, call, out, bytes);
        if (!t) return false;
        if (max) t->max = *max;
    } else {
        if (!hki_p2p_try_recv(tasks, call, out, bytes)) return false;
        if (max && max->bytes) *max->bytes = bytes;
        if (o && o->source) *o->source = call->root;
    }
    if (request) *request = t;
    if (!t || t->finished) return true;
    if (o) hki_issue_with(t, o); /* cannot fail without events */
    if (request) {
        hki_progress_need(comm->engine);
    } else {
        hki_progress_enter(comm->engine);
        *status = hki_request_block(t);
    }
    return true;
}

#endif
