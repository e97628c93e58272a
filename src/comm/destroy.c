/* SPDX-License-Identifier: Apache-2.0
 * Ends communicators: the orderly teardown, abort, and the failure of a whole process. */
#include "comm/lifecycle.h"

#include "base/escape.h"
#include "comm/link_update.h"
#include "task/watch.h"

#ifndef LEAVE_US                /* mismatch_test sets both */
#define LEAVE_US 500000u        /* for the other ranks to leave too; less if they often do not */
#define LEAVE_THREADS_US 60000u /* of threads: one may destroy the communicators of all */
#endif
#define LEFT_ALONE 8    /* communicators, until their memory is given back at once */
#define HEAR_US 200000u /* for those of this one: a launcher ends them once this rank has */

#define SMALL_JOB_RANKS 32

/* ---- The end: what it has sent is taken, what it has called back has returned */

/* A rank that was never connected to this one asks when it next checks the clock. This gives it
 * time to learn the reason. */
static bool all_told(void *arg)
{
    hk_comm *comm = arg;
    const hki_failure_report *n = &comm->failure.report;
    return comm->failure.has_left || hki_routes_fail(&comm->routes, n, hki_failure_is_death(n));
}

static bool drained(void *arg)
{
    hk_comm *comm = arg;
    return hki_is_broken(&comm->tasks) ||
           (!comm->tasks.unfinished && hki_p2p_undrained(&comm->tasks) == UINT32_MAX);
}

/* Is no report of calls that differ under way? */
static bool decided(void *arg)
{
    const hk_comm *comm = arg;
    return hki_is_broken(&comm->tasks) || !comm->tasks.fault.status;
}

static bool called_back(void *arg) { return !((const hk_comm *)arg)->tasks.calls; }

/* Has a rank of this host left before this one came? Then nobody needs to wait for the others. */
static bool comes_last(const hki_routes *routes)
{
    for (uint32_t r = 0; r < routes->shape.ranks; r++) {
        const hki_bulletin *its = routes->local->ops->bulletin(routes->local, r);
        if (its && (atomic_load(&its->uid) != routes->shape.uid ||
                    atomic_load(&its->state) == HKI_RANK_LEFT))
            return true;
    }
    return false;
}

static bool acknowledged(void *arg)
{
    return hki_routes_undelivered(&((const hk_comm *)arg)->routes) == UINT32_MAX;
}

static bool delivered(void *arg)
{
    const hk_comm *comm = arg;
    return hki_is_broken(&comm->tasks) || acknowledged(arg);
}

/* A completed barrier proves delivery. Without it, wait for the acknowledgements: a closed socket
 * answers the peer's next byte with a reset, which discards the data in flight. */
static void deliver(hk_comm *comm)
{
    hki_advance_teardown(&comm->tasks, HKI_PARTING);
    if (!hki_engine_wait(comm->engine, delivered, comm, hki_now_us() + comm->settings.timeout_us))
        hki_failure_not_drained(&comm->failure, &comm->tasks, hki_now_us());
}

/* Calls the last barrier. Ranks that come within a moment leave together, and learn if any of them
 * has made other calls or has sent a message that is not received. Otherwise this rank leaves
 * alone, and its memory tells the others what it has called. */
static bool leave_together(hk_comm *comm)
{
    hki_tasks *tasks = &comm->tasks;
    hki_engine *engine = comm->engine;
    hk_status status;
    char error[160];
    hki_call c = hki_comm_call(comm);
    c.op = HKI_BARRIER;
    c.count = HKI_LEAVING;
    hki_entry *e = hki_cache_get(&tasks->cache, &c, 0, 0, &status, error);
    hk_request *t = e ? hki_collective_new(tasks, e, NULL, NULL, 0, 0) : NULL;
    if (!t) return false;                       /* without memory it leaves at once */
    const bool was_delivered = delivered(comm); /* the barrier's own messages need not arrive */
    const bool is_last = comes_last(&comm->routes);
    hki_advance_teardown(tasks, is_last ? HKI_ALONE : HKI_PARTING);
    hki_task_submit(tasks, t);
    const uint64_t most_us = engine->thread_group ? LEAVE_THREADS_US : LEAVE_US,
                   limit_us = is_last ? 0 : most_us >> hki_min(engine->left_alone / 4, 20);
    const bool together = hki_engine_wait(engine, drained, comm, hki_now_us() + limit_us) &&
                          tasks->teardown != HKI_ALONE;
    if (!decided(comm)) hki_engine_wait(engine, decided, comm, UINT64_MAX);
    /* The waits become shorter even if only every second one is in vain. */
    engine->left_alone = together ? engine->left_alone - !!engine->left_alone
                                  : engine->left_alone + 2;
    if (hki_has_failed(tasks)) return false;
    /* A rank that was paused may finish the barrier before it answers a heartbeat. */
    for (uint32_t r = 0; together && r < comm->routes.shape.ranks; r++)
        hki_heartbeat_log_return(&comm->routes, r, hki_now_us());
    if (together) return true;
    hki_tasks_fail(tasks, HK_PEER_LEFT);
    if (engine->left_alone <= 2 * LEFT_ALONE)
        atomic_store(&comm->routes.bulletin->state, HKI_RANK_LEFT);
    if (!was_delivered) deliver(comm);
    return false;
}

/* Waits until the peers have received what this rank sent. If they cannot, this is a failure like
 * any other. Callbacks have no time limit, and may have issued more operations. Returns whether all
 * ranks leave together. */
static bool drain(hk_comm *comm)
{
    hki_advance_teardown(&comm->tasks, HKI_DRAINING);
    hki_link_update_cancel(comm);
    for (hk_request *t = comm->tasks.first; t; t = t->next)
        t->record.awaited_us = HKI_AWAITED_NOW;
    do {
        if (!hki_is_broken(&comm->tasks) &&
            !hki_engine_wait(comm->engine, drained, comm, hki_now_us() + comm->settings.timeout_us))
            hki_failure_not_drained(&comm->failure, &comm->tasks, hki_now_us());
        if (comm->tasks.calls) hki_engine_wait(comm->engine, called_back, comm, UINT64_MAX);
    } while (!drained(comm) || comm->tasks.calls);
    hki_comm_stats_close(comm);
    hki_comm_check(comm, hki_now_us());
    if (!decided(comm)) hki_engine_wait(comm->engine, decided, comm, UINT64_MAX);
    if (comm->failure.isolated) {
        deliver(comm);
        return false;
    }
    const bool was_used = (comm->tasks.seq || comm->tasks.p2p.next_id) &&
                          !(comm->tasks.watch && comm->tasks.watch->is_uncompared);
    const bool together = !hki_has_failed(&comm->tasks) && was_used &&
                          comm->routes.shape.ranks > 1 && leave_together(comm);
    if (comm->tasks.health == HKI_COLLECTIVES_FAILED) {
        deliver(comm);
        hki_comm_break(comm);
    }
    if (hki_is_broken(&comm->tasks) && comm->routes.remote)
        hki_engine_wait(comm->engine, all_told, comm, hki_now_us() + HKI_REPORT_US);
    return together;
}

static bool reaches_all(void *arg)
{
    hki_board *remote = arg;
    return remote->ops->reaches_all(remote);
}

/* Tells the ranks that stay not to count this one for a quorum. Any of them may coordinate the
 * shrink. A large job that shows no sign of a recovery is spared the new connections. */
static void withdraw(hk_comm *comm)
{
    hki_board *remote = comm->routes.remote;
    if (!remote || comm->replaced || comm->failure.isolated) return;
    remote->withdraws = true;
    const bool may_shrink = hki_is_broken(&comm->tasks) || comm->membership ||
                            comm->settings.silence_us ||
                            comm->routes.shape.ranks <= SMALL_JOB_RANKS;
    if (may_shrink && comm->tasks.scope != HK_SCOPE_PEER)
        hki_engine_wait(comm->engine, reaches_all, remote, hki_now_us() + HKI_REPORT_US);
}

/* Lets the other ranks tell an orderly leave from a failure. 143 is the exit code of SIGTERM. */
static void announce_leave(hk_comm *comm)
{
    const hk_flight_header *h = &comm->engine->recorder.record->header;
    const hki_failure_report *report = &comm->failure.report;
    const bool raises = *h->exception && h->now.calls <= h->exception_calls + HK_FLIGHT_FEW_CALLS &&
                        strstr(h->exception, "SystemExit: 143") != h->exception;
    const bool has_left = report->status == HK_PEER_LEFT || comm->failure.has_left;
    const bool has_erred = raises || (report->status && !has_left &&
                                      report->culprit == comm->routes.shape.rank);
    if (comm->routes.remote) comm->routes.remote->has_erred = has_erred;
    if (!has_erred && !comm->replaced && h->job == comm->routes.shape.uid)
        atomic_store(&hki_segment_head_of(comm->engine->segment->base)->left_uid, h->job);
}

/* Nothing else is left that knows it when the ranks meet again. */
static void remember_who_was_lost(const hki_routes *routes)
{
    hki_failure_report n;
    const hki_peer *me = routes->peers[routes->shape.rank], *lost;
    if (!hki_routes_failed(routes, &n, hki_now_us()) || n.status != HK_PEER_LOST) return;
    lost = routes->peers[n.culprit];
    if (lost != me && lost->machine == me->machine) hki_last_meeting_lost(lost->pid);
}

hk_status hki_comm_destroy(hk_comm *comm)
{
    hki_engine *e = comm->engine;
    hki_watch *watch = comm->tasks.watch;
    if (watch) watch->close(watch, false);
    hki_lock_take(&e->lock);
    announce_leave(comm);
    e->draining++;
    if (!drain(comm)) withdraw(comm);
    e->draining--;
    if (watch) {
        hki_lock_give(&e->lock);
        watch->close(watch, true);
        hki_lock_take(&e->lock);
    }
    hki_link_update_end(comm);
    const bool isolated = comm->failure.isolated, recovered = comm->recovered;
    if (!isolated) remember_who_was_lost(&comm->routes);
    const hk_status status = hki_comm_status(comm);
    if (status && !isolated) hki_error(NULL, status, "%s", comm->failure.text);
    hki_poller_remove(e, &comm->poller);
    hki_staging_unpin(&comm->tasks);
    hki_engine_free_retired(e, false);
    hki_comm_free(comm);
    if (recovered) hki_recorder_end_bootstrap(&e->recorder, true, 0); /* forgets the failure */
    hki_lock_give(&e->lock);
    hki_engine_put(e);
    return status;
}

void hki_comm_abort(hk_comm *comm)
{
    /* This takes no lock, because the thread that holds it may be stuck. Waiting threads check the
     * flag when their sleep ends or the bell rings. */
    atomic_store(&comm->tasks.aborted, true);
    hki_bell_ring(comm->engine->bell, comm->engine->bell_name);
    if (!hki_lock_try(&comm->engine->lock)) return;
    hki_comm_check(comm, hki_now_us());
    hki_lock_give(&comm->engine->lock);
}

void hki_comm_abort_with(hk_comm *comm, const atomic_bool *aborted)
{
    hki_lock_take(&comm->engine->lock);
    comm->failure.parent_aborted = aborted;
    hki_lock_give(&comm->engine->lock);
}

/* Returns whether no peer has yet to take data of a collective. */
static bool collectives_drained(void *arg)
{
    const hk_comm *comm = arg;
    const hki_routes *routes = &comm->routes;
    for (uint32_t c = 0; c < HKI_QUEUES && !hki_has_failed(&comm->tasks); c++)
        for (uint32_t r = 0; r < routes->shape.ranks; r++)
            if (r != routes->shape.rank && routes->port[c]->ops->unread(routes->port[c], r) &&
                !hki_peer_gone(routes, r, hki_now_us()))
                return false;
    return true;
}

/* The data of an unfinished collective may never be taken. */
static bool can_drain(const hk_comm *comm)
{
    return !hki_is_broken(&comm->tasks) && hki_tasks_finished(&comm->tasks) == comm->tasks.seq;
}

void hki_comm_leave(hk_comm *comm)
{
    hki_engine *e = comm->engine;
    hki_tasks *tasks = &comm->tasks;
    hki_lock_take(&e->lock);
    const bool drains = can_drain(comm);
    const uint64_t limit_us = drains ? comm->settings.timeout_us : hki_comm_delivery_us(comm),
                   deadline_us = hki_now_us() + limit_us;
    const bool waits = limit_us != 0;
    hki_link_update_deliver(comm, deadline_us);
    if (drains) hki_engine_wait(e, collectives_drained, comm, deadline_us);
    /* RDMA closes its connections next, which discards what is in flight. */
    const hki_port *remote = comm->routes.remote_port[HKI_P2P];
    if (waits && remote && !remote->ops->drop) hki_engine_wait(e, delivered, comm, deadline_us);
    hki_failure_leave(&comm->failure, tasks, hki_now_us());
    if (waits) hki_engine_wait(e, acknowledged, comm, deadline_us);
    hki_lock_give(&e->lock);
}

void hki_comm_break(hk_comm *comm)
{
    hki_comm_check(comm, hki_now_us());
    hki_failure_break(&comm->failure, &comm->tasks, HK_ABORTED, comm->routes.shape.rank,
                      comm->tasks.first, hki_now_us());
}

void hki_comm_discard(hk_comm *comm)
{
    hki_lock_take(&comm->engine->lock);
    comm->failure.isolated = true;
    hki_comm_break(comm);
    hki_lock_give(&comm->engine->lock);
    hki_comm_destroy(comm);
}

static bool all_told_everywhere(void *arg)
{
    bool told = true;
    for (hki_poller *p = ((const hki_engine *)arg)->pollers; p; p = p->next)
        if (hki_is_broken(&hki_comm_of(p)->tasks)) told &= all_told(hki_comm_of(p));
    return told;
}

/* Ranks of this host that are in a call say why it fails, and then fail too. */
static bool all_heard_here(void *arg)
{
    bool heard = true;
    for (hki_poller *p = ((const hki_engine *)arg)->pollers; p; p = p->next) {
        hki_board *local = hki_comm_of(p)->routes.local;
        heard &= !local || !local->ops->needed(local);
    }
    return heard;
}

/* Under HK_SCOPE_PEER the other ranks may go on, and need the results of those collectives. */
static bool drained_everywhere(void *arg)
{
    for (hki_poller *p = ((const hki_engine *)arg)->pollers; p; p = p->next) {
        hk_comm *comm = hki_comm_of(p);
        if (can_drain(comm) && atomic_load(&comm->routes.bulletin->keeps_p2p) &&
            !collectives_drained(comm))
            return false;
    }
    return true;
}

void hki_fail(const char *reason)
{
    hki_launcher_record *launcher = hki_launcher();
    if (launcher) hki_escape(launcher->reason, sizeof launcher->reason, reason);
    hki_engine *e = hki_engine_present();
    if (!e) return;
    hki_lock_take(&e->lock);
    hki_recorder_exiting(&e->recorder);
    hki_engine_wait(e, drained_everywhere, e, hki_now_us() + HKI_REPORT_US);
    for (hki_poller *p = e->pollers; p; p = p->next)
        hki_failure_end(&hki_comm_of(p)->failure, &hki_comm_of(p)->tasks, reason);
    hki_engine_wait(e, all_told_everywhere, e, hki_now_us() + HKI_REPORT_US);
    hki_engine_wait(e, all_heard_here, e, hki_now_us() + HEAR_US);
    hki_lock_give(&e->lock);
    hki_engine_put(e);
}
