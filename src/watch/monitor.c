/* SPDX-License-Identifier: Apache-2.0
 *
 * The thread that checks the watched communicators. It needs neither the GIL nor CUDA, so it works
 * while the program is blocked in either. */
#include "watch/watch.h"

#include "diag/log.h"
#include "os/thread.h"

#define TURN_US 50000
#define SHARE_US 500000  /* between two messages to a neighbor on another host */
#define SETTLE_US 600000 /* from a call's error, for its cause to be noticed */

static struct {
    hki_lock lifecycle; /* held while the thread is started or joined; taken before `lock` */
    hki_lock lock;      /* guards `first`; taken before the engine's */
    hki_watch *first;
    _Atomic uint32_t stops;
    pthread_t thread;
} monitor;

/* Readers of the status block rely on its records being written one by one. */
static void publish(hki_watch *w, uint64_t last)
{
    hki_bulletin *own = w->comm->routes.bulletin;
    for (uint64_t seq = atomic_load(&own->entered) + 1; seq <= last; seq++) {
        const hki_watched_call *call = hki_watched_call_at(w, seq);
        if (call)
            hki_bulletin_enter(own, seq, call->fingerprint, (const void *)&call->signature,
                               sizeof call->signature / 8);
    }
}

/* If any two ranks differ, two neighbors in the ring of ranks do. */
static uint32_t neighbor(const hki_routes *routes, int side)
{
    return (routes->shape.rank + (side ? 1 : routes->shape.ranks - 1)) % routes->shape.ranks;
}

static void share(hki_watch *w, uint64_t now_us)
{
    const hki_routes *routes = &w->comm->routes;
    if (now_us < w->share_us || !w->last_seq) return;
    w->share_us = now_us + SHARE_US;
    for (int i = 0; i < 2; i++)
        if (!hki_routes_local(routes, neighbor(routes, i)))
            routes->remote->ops->tell_calls(routes->remote, neighbor(routes, i));
}

/* Returns a missing root, or else the next rank in the ring that has not finished the collective.
 * If that one waits too, the failure detector follows the chain. */
static uint32_t awaited_rank(const hki_routes *routes, const hk_request *t, uint64_t now_us)
{
    const uint32_t rank = routes->shape.rank, ranks = routes->shape.ranks;
    const uint32_t root = hki_op_rooted(t->signature->op) ? (uint32_t)t->signature->root : rank;
    for (uint32_t k = 0; k < ranks; k++) {
        const uint32_t r = k ? (rank + k) % ranks : root;
        uint64_t entered = 0, finished = 0;
        if (r == rank || r >= ranks) continue;
        hki_peer_calls(routes, r, &entered, &finished);
        if (entered < t->seq || (k && finished < t->seq && !hki_peer_gone(routes, r, now_us)))
            return r;
    }
    return UINT32_MAX;
}

/* Returns whether a failed call still waits for its cause. */
static bool end_failed_calls(hki_tasks *tasks, uint64_t now_us)
{
    bool is_waiting = false;
    for (hk_request *t = tasks->first, *next; t; t = next) {
        next = t->next;
        if (t->erred_us && now_us > t->erred_us + SETTLE_US && !tasks->fault.status)
            hki_watch_finish(t, HK_SYSTEM);
        else
            is_waiting |= t->erred_us != 0;
    }
    return is_waiting;
}

static void update(hki_watch *w, uint64_t now_us)
{
    hki_tasks *tasks = &w->comm->tasks;
    hk_request *oldest = tasks->channels->head;
    publish(w, w->settled_seq);
    w->settled_seq = w->last_seq;
    share(w, now_us);
    /* A call that has just been made needs no connection to be checked. */
    if (oldest && oldest->issued_us && oldest->watched != HKI_WATCHED_BEHIND)
        oldest->peer = awaited_rank(tasks->routes, oldest, now_us);
    const hk_request *waiter = tasks->record.waiter;
    if (waiter) hki_watch_keep_site(w->comm, waiter->record.number - 1, waiter->done_arg);
    end_failed_calls(tasks, now_us);
}

static void *run(void *engine)
{
    hki_engine *e = engine;
    for (; !monitor.stops; hki_futex_wait(&monitor.stops, 0, TURN_US)) {
        hki_lock_take(&monitor.lock);
        hki_lock_take(&e->lock);
        if (!e->unfinished) hki_engine_pump(e); /* otherwise another thread does */
        for (hki_watch *w = monitor.first; w; w = w->next)
            if (!hki_has_failed(&w->comm->tasks)) update(w, hki_now_us());
        hki_engine_check(e, hki_now_us());
        const hk_flight_counters *counters = &e->recorder.record->header.now;
        if (counters->calls != counters->updated_calls) /* calls on streams are not timed */
            hki_recorder_update(&e->recorder, hki_now_ns());
        hki_lock_give(&e->lock);
        for (hki_watch *w = monitor.first; w; w = w->next) {
            hki_watch_compare_sizes(w);
            hki_watch_explain(w);
        }
        hki_lock_give(&monitor.lock);
    }
    return NULL;
}

/* Returns whether a neighbor may yet tell calls with which to compare this rank's last ones. */
static bool awaits_neighbors(hki_watch *w, uint64_t now_us)
{
    const hki_routes *routes = &w->comm->routes;
    bool awaits = false;
    publish(w, w->last_seq);
    w->share_us = 0;
    share(w, now_us);
    for (int i = 0; i < 2; i++) {
        uint64_t entered = 0, finished;
        hki_peer_calls(routes, neighbor(routes, i), &entered, &finished);
        awaits |= entered < w->last_seq && !hki_peer_gone(routes, neighbor(routes, i), now_us);
    }
    return awaits;
}

static void finish_all(hki_tasks *tasks)
{
    while (tasks->first) {
        tasks->first->stalls = 0; /* it has not resumed */
        hki_watch_finish(tasks->first, HK_OK);
    }
}

void hki_watch_settle(int is_clean_exit)
{
    const uint64_t end_us = is_clean_exit ? hki_now_us() + SETTLE_US : 0;
    for (bool is_waiting = true; is_waiting;) {
        is_waiting = false;
        hki_lock_take(&monitor.lock);
        for (hki_watch *w = monitor.first; w; w = w->next) {
            hki_tasks *tasks = &w->comm->tasks;
            hki_lock_take(&tasks->engine->lock);
            hki_engine_pump(tasks->engine);
            const uint64_t now_us = hki_now_us();
            is_waiting |= now_us < end_us && !hki_has_failed(tasks) && awaits_neighbors(w, now_us);
            hki_comm_check(w->comm, now_us);
            const bool is_undecided = end_failed_calls(tasks, now_us) || tasks->fault.status;
            if (is_clean_exit && !is_undecided) finish_all(tasks);
            is_waiting |= is_undecided;
            hki_lock_give(&tasks->engine->lock);
            hki_watch_explain(w);
        }
        hki_lock_give(&monitor.lock);
        if (is_waiting) hki_futex_wait(&monitor.stops, 0, TURN_US / 5);
    }
}

static void unlist(hki_watch *w)
{
    hki_lock_take(&monitor.lifecycle);
    hki_lock_take(&monitor.lock);
    hki_watch **link = &monitor.first;
    while (*link != w)
        link = &(*link)->next;
    *link = w->next;
    hki_lock_give(&monitor.lock);
    if (!monitor.first) {
        monitor.stops = 1;
        hki_futex_wake(&monitor.stops, true);
        pthread_join(monitor.thread, NULL);
        monitor.stops = 0;
    }
    hki_lock_give(&monitor.lifecycle);
}

/* The last barrier compares the whole histories, so a short job cannot end with a wrong sum. */
static void close_watch(hki_watch *w, bool is_drained)
{
    hki_tasks *tasks = &w->comm->tasks;
    hki_engine *e = tasks->engine;
    if (is_drained) {
        hki_watch_explain(w);
    } else {
        hki_watch_settle(false);
        unlist(w);
    }
    hki_lock_take(&e->lock);
    if (!hki_has_failed(tasks)) publish(w, w->last_seq);
    finish_all(tasks);
    for (int is_issuer = 0; is_issuer < 2; is_issuer++)
        for (; w->waits[is_issuer]; w->waits[is_issuer]--)
            hki_recorder_end_wait(&e->recorder, is_issuer, hki_now_ns());
    if (is_drained) tasks->watch = NULL;
    hki_lock_give(&e->lock);
    if (!is_drained) return;
    hki_unmap(w->history, HKI_WATCH_HISTORY * sizeof *w->history);
    hki_free(w);
}

static void forget_in_child(void) { memset(&monitor, 0, sizeof monitor); }
static void watch_forks(void) { pthread_atfork(NULL, NULL, forget_in_child); }

void hki_watch_mute(void) { hki_log_is_muted = true; }

HK_API hk_status hk_tool_watch_start(hk_comm *comm)
{
    static pthread_once_t once = PTHREAD_ONCE_INIT;
    pthread_once(&once, watch_forks);
    const size_t bytes = HKI_WATCH_HISTORY * sizeof(hki_watched_call);
    hki_watch *w = hki_alloc(sizeof *w);
    hki_watched_call *history = w ? hki_map_private(bytes) : NULL;
    hki_lock_take(&monitor.lifecycle);
    const bool runs = history &&
                      (monitor.first || !hki_thread_start(&monitor.thread, run, comm->engine));
    if (runs) {
        hki_lock_take(&monitor.lock);
        hki_lock_take(&comm->engine->lock);
        *w = (hki_watch){.next = monitor.first, comm, close_watch, history};
        monitor.first = comm->tasks.watch = w;
        comm->tasks.timeout_from = HK_FROM_START;
        hki_failure_set_scope(&comm->tasks, HK_SCOPE_COMM);
        hki_lock_give(&comm->engine->lock);
        hki_lock_give(&monitor.lock);
    }
    hki_lock_give(&monitor.lifecycle);
    if (runs) return HK_OK;
    if (history) hki_unmap(history, bytes);
    hki_free(w);
    return hki_error(comm, HK_NO_MEMORY, "out of memory or threads: check `ulimit -u`");
}
