/* SPDX-License-Identifier: Apache-2.0
 * Decides whether a send or receive takes the fast path. The engine's lock is held. */
#ifndef HKI_ISSUE_FAST_H
#define HKI_ISSUE_FAST_H

#include "comm/comm.h"

/* Only while handovers are lazy may a receive wait for its first progress until the next call. */
static HKI_INLINED hk_request *hki_post_fast(hk_comm *comm, const hki_signature *call, void *out,
                                             size_t bytes, const hk_options *o)
{
    hki_engine *e = comm->engine;
    const uint64_t timeout_us = o && o->timeout_us ? o->timeout_us : comm->tasks.timeout_us;
    hki_progress_enter(e);
    hki_progress_request(e, bytes);
    if (!e->thread.lazy || e->sleepers || timeout_us < HKI_COARSE_TIMEOUT_US) return NULL;
    hk_request *t = hki_p2p_try_post(&comm->tasks, call, out, bytes);
    if (!t) return NULL;
    if (o) hki_issue_with(t, o); /* cannot fail without events */
    hki_progress_need(e);
    return t;
}

/* Issues a valid call on host memory and an intact communicator. Returns false if it needs
 * hki_issue_p2p instead. */
static HKI_INLINED bool hki_issue_fast(hk_comm *comm, hki_op op, const hki_signature *call,
                                       const void *in, void *out, const hki_recv_max *max,
                                       const hk_options *o, hk_request **request)
{
    hki_tasks *tasks = &comm->tasks;
    const size_t bytes = call->count * hki_dtype_size((hk_dtype)call->dtype);
    if (comm->groups || comm->engine->calling || !tasks->free || tasks->stats ||
        hki_stopped(tasks) || hki_probes_enabled() || (o && (o->done || o->after_count)))
        return false;
    if (op == HKI_SEND) return hki_p2p_try_send(tasks, call, in, bytes, request);
    if (request) {
        *request = hki_post_fast(comm, call, out, bytes, o);
        if (*request && max) (*request)->max = *max;
        return *request != NULL;
    }
    if (!hki_p2p_try_recv(tasks, call, out, bytes)) return false;
    if (max && max->bytes) *max->bytes = bytes;
    if (o && o->source) *o->source = call->root;
    return true;
}

#endif
