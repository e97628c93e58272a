/* SPDX-License-Identifier: Apache-2.0
 * The public functions of requests: test, wait, free. */
#include "comm/comm.h"

#include "os/os.h"

static inline hk_status usable(hk_request **request, const char *call)
{
    if (!request) return hki_error(NULL, HK_INVALID, "%s: request is NULL", call);
    return *request ? hki_comm_usable(hki_comm_of_request(*request)) : HK_OK;
}

/* The same for a call that waits, which callbacks may not. */
static inline hk_status waitable(hk_request **request, const char *call)
{
    const hk_status status = usable(request, call);
    if (status || !*request || !hki_in_callback()) return status;
    return hki_error(hki_comm_of_request(*request), HK_INVALID,
                     "%s cannot be called in a callback: it would block progress. Use hk_test",
                     call);
}

static void poll_request(hki_engine *e, hk_request *t)
{
    hki_engine_poll(e, !t->record.awaited_us);
    if (hki_task_over(t)) return;
    const uint64_t now_us = t->record.awaited_us = hki_now_us();
    hki_task_record_await(t, false);
    if (HKI_UNLIKELY(atomic_load_explicit(&t->tasks->aborted, memory_order_relaxed)))
        hki_comm_check(hki_comm_of_request(t), now_us);
    hki_engine_poll_failures(e, now_us);
}

HK_API hk_status hk_test(hk_request **request, int *done)
{
    hk_status status = usable(request, "hk_test");
    if (!status && !done) status = hki_error(NULL, HK_INVALID, "hk_test: done is NULL");
    if (status) return status;
    *done = 1;
    if (!*request) return HK_OK;
    hki_engine *e = (*request)->tasks->engine;
    hki_lock_take(&e->lock);
    hki_progress_enter(e);
    if (!hki_task_over(*request)) poll_request(e, *request);
    *done = hki_task_over(*request);
    if (*done) status = hki_request_collect(request);
    hki_progress_need_after_poll(e);
    hki_lock_give(&e->lock);
    return status;
}

/* Waits for requests[0], and collects the successful ones that follow it under the same lock. */
static HKI_INLINED hk_status wait_for(hk_request **requests, size_t n, uint64_t give_up_us)
{
    if (!*requests) return HK_OK;
    hk_comm *comm = hki_comm_of_request(*requests);
    hki_engine *e = comm->engine;
    const uint64_t seq = (*requests)->seq, since = HKI_STATS_ENTER(comm->tasks.stats);
    hki_lock_take(&e->lock);
    const hk_status status = hki_request_wait(requests, give_up_us);
    for (size_t i = 1; i < n && !since && !comm->routes.remote; i++) {
        const hk_request *t = requests[i];
        if (!t || t->tasks != &comm->tasks || !hki_task_over(t) || t->status) break;
        hki_request_collect(&requests[i]);
    }
    HKI_STATS_LEAVE(comm->tasks.stats, since, "wait", seq, true);
    hki_lock_give(&e->lock);
    return status;
}

HK_API hk_status hk_wait(hk_request **request)
{
    const hk_status status = waitable(request, "hk_wait");
    return status ? status : wait_for(request, 1, UINT64_MAX);
}

HK_API hk_status hk_wait_for(hk_request **request, uint64_t timeout_us)
{
    const hk_status status = waitable(request, "hk_wait_for");
    const uint64_t now = hki_now_us();
    return status ? status
                  : wait_for(request, 1,
                             timeout_us > UINT64_MAX - now ? UINT64_MAX : now + timeout_us);
}

HK_API hk_status hk_wait_all(hk_request **requests, size_t n)
{
    if (!requests && n) return hki_error(NULL, HK_INVALID, "hk_wait_all: requests is NULL");
    hk_status first = HK_OK;
    /* A wait for one makes progress on all, so the order does not matter. */
    for (size_t i = 0; i < n; i++) {
        if (!requests[i]) continue;
        hk_status status = waitable(&requests[i], "hk_wait");
        if (!status) status = wait_for(&requests[i], n - i, UINT64_MAX);
        if (!first) first = status;
    }
    return first;
}

typedef struct any {
    hk_request **requests;
    size_t n, at;
} any;

static bool any_done(void *arg)
{
    any *a = arg;
    for (a->at = 0; a->at < a->n; a->at++)
        if (a->requests[a->at] && hki_task_over(a->requests[a->at])) return true;
    return false;
}

static void set_awaited(hk_request **requests, size_t n, uint64_t awaited_us)
{
    for (size_t i = 0; i < n; i++)
        if (requests[i]) requests[i]->record.awaited_us = awaited_us;
}

static void wait_for_any(hki_engine *e, any *a)
{
    set_awaited(a->requests, a->n, HKI_AWAITED_NOW);
    hki_blocking_wait wait = {.requests = a->requests, .n = a->n};
    hki_blocking_wait_begin(e, &wait, UINT64_MAX);
    hki_engine_wait(e, any_done, a, UINT64_MAX);
    hki_blocking_wait_end(e, &wait);
    set_awaited(a->requests, a->n, 0);
}

/* All requests belong to one rank of this process. So the engine of the first one makes progress on
 * all. */
HK_API hk_status hk_wait_any(hk_request **requests, size_t n, size_t *index)
{
    if ((!requests && n) || !index)
        return hki_error(NULL, HK_INVALID, "hk_wait_any: %s is NULL", index ? "requests" : "index");
    size_t first = 0;
    while (first < n && !requests[first])
        first++;
    *index = n;
    if (first == n) return HK_OK;
    hk_status status = waitable(&requests[first], "hk_wait_any");
    if (status) return status;
    hk_comm *comm = hki_comm_of_request(requests[first]);
    hki_engine *e = comm->engine;
    any a = {requests, n, 0};
    const uint64_t since = HKI_STATS_ENTER(comm->tasks.stats);
    hki_lock_take(&e->lock);
    hki_progress_enter(e);
    if (!any_done(&a)) wait_for_any(e, &a);
    *index = a.at;
    status = hki_request_collect(&requests[a.at]);
    HKI_STATS_LEAVE(comm->tasks.stats, since, "wait_any", 0, true);
    hki_lock_give(&e->lock);
    return status;
}

HK_API hk_status hk_request_set_timeout(hk_request *request, uint64_t timeout_us)
{
    const hk_status status = usable(&request, "hk_request_set_timeout");
    if (status || !request) return status;
    if (!timeout_us)
        return hki_error(hki_comm_of_request(request), HK_INVALID,
                         "hk_request_set_timeout: timeout_us is 0: use UINT64_MAX for no timeout");
    hki_engine *e = request->tasks->engine;
    hki_lock_take(&e->lock);
    hki_task_set_timeout(request, hki_min(timeout_us, HKI_NO_LIMIT_US), hki_now_us());
    hki_lock_give(&e->lock);
    return HK_OK;
}

HK_API void hk_request_free(hk_request **request)
{
    if (usable(request, "hk_request_free") || !*request) return;
    hki_engine *e = (*request)->tasks->engine;
    hki_lock_take(&e->lock);
    (*request)->held = false;
    if (hki_task_over(*request)) hki_task_recycle(*request);
    *request = NULL;
    hki_lock_give(&e->lock);
}
