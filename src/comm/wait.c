/* SPDX-License-Identifier: Apache-2.0
 * Waits until operations have finished, or until messages have left this process. */
#include "comm/comm.h"

#include "os/os.h"

bool hki_comm_unsent(const hk_comm *comm)
{
    return !comm->tasks.broken && hki_routes_unsent(&comm->routes);
}

static bool flushed(void *arg) { return !hki_comm_unsent(arg); }

bool hki_flush(hk_comm *comm, hk_request *t, uint64_t give_up_us)
{
    if (!hki_comm_unsent(comm)) return true;
    if (!t->issued_us) hki_task_begin_time(t, hki_now_us());
    const uint64_t deadline_us = t->issued_us + hki_min(t->timeout_us, HKI_NO_LIMIT_US);
    return hki_engine_wait(comm->engine, flushed, comm, hki_min(deadline_us, give_up_us)) ||
           deadline_us <= give_up_us;
}

typedef struct set {
    hk_request *const *requests;
    size_t n;
    bool all;
} set;

static bool set_done(void *arg)
{
    const set *s = arg;
    for (size_t i = 0; i < s->n; i++) {
        const bool finished = !s->requests[i] || hki_task_over(s->requests[i]);
        if (finished != s->all) return !s->all;
    }
    return s->all;
}

bool hki_wait(hki_engine *e, hk_request *const *requests, size_t n, bool all, uint64_t give_up_us)
{
    set s = {requests, n, all};
    return set_done(&s) || hki_engine_wait(e, set_done, &s, give_up_us);
}
