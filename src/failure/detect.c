/* SPDX-License-Identifier: Apache-2.0
 * Detects that a rank is dead, silent or makes different calls, and that the time limit of an
 * operation has passed. Whoever waits checks this every 50 ms. */
#include "failure/failure.h"

#include "diag/call_sites.h"
#include "diag/path_verdict.h"
#include "os/os.h"

#include <stdio.h>

#define WATCH_US 50000 /* between two looks at ranks on other hosts that nobody here waits for */
#define WATCHED 64     /* such ranks at most: each takes a connection */
#define BACKLOG_FROM 1024 /* unfinished tasks ahead of one that counts as backlog */
#define WATCHED_LEAVE_US 1000000
#define LONG_QUEUE 16     /* unfinished tasks above which the cost of a check is limited */

static void compare_histories(hki_tasks *tasks)
{
    for (uint32_t r = 0; r < tasks->routes->shape.ranks; r++) {
        if (r == tasks->routes->shape.rank || !hki_mismatch_with(tasks, r)) continue;
        hki_record_fault(tasks, HK_MISMATCH, r, NULL);
        return;
    }
}

/* A watched call may be complete without its library saying so, and its peer may then leave. */
static bool is_stuck(const hk_request *t, uint64_t now_us)
{
    return t->erred_us ||
           (t->record.awaited_us && t->issued_us && now_us > t->issued_us + WATCHED_LEAVE_US);
}

/* Checks whether the rank for which a task waits is still there. false: the communicator broke. */
static bool look_after(hki_failure *f, hki_tasks *tasks, const hk_request *t, uint32_t rank,
                       uint64_t now_us)
{
    if (rank >= tasks->routes->shape.ranks || rank == tasks->routes->shape.rank) return true;
    if (hki_has_failed(tasks)) return true; /* see hki_failure_check_peers */
    const hk_status gone = hki_peer_gone(tasks->routes, rank, now_us);
    if (!gone || (gone == HK_PEER_LOST && !hki_failure_settled(f, now_us))) return true;
    if (t && t->watched && !is_stuck(t, now_us)) return true;
    if (!hki_failure_accept(f, tasks, now_us)) hki_failure_break(f, tasks, gone, rank, t, now_us);
    return false;
}

/* Is it known that a rank, which is still there, has not made that call? On another host it tells
 * each call as it makes it, once it was asked. */
static bool has_not_entered(hki_tasks *tasks, uint32_t rank, uint64_t seq, uint64_t now_us)
{
    uint64_t entered = 0, finished;
    hki_peer_calls(tasks->routes, rank, &entered, &finished);
    if (entered >= seq || rank == tasks->routes->shape.rank) return false;
    if (hki_routes_local(tasks->routes, rank)) return !hki_peer_gone(tasks->routes, rank, now_us);
    return entered && seq - entered < HKI_KNOWN &&
           hki_rank_entered(tasks, rank, entered, &(hki_call_record){0});
}

/* A rank that has not made that call and does not wait, or UINT32_MAX. */
static uint32_t absent_from(hki_tasks *tasks, uint64_t seq, uint64_t now_us)
{
    uint32_t next;
    for (uint32_t r = 0; r < tasks->routes->shape.ranks; r++)
        if (!hki_peer_waits(tasks->routes, r, now_us, &next) &&
            has_not_entered(tasks, r, seq, now_us))
            return r;
    return UINT32_MAX;
}

/* Finds the rank that causes a wait for `rank`, in the collective call `seq` or after it. A rank
 * that itself waits is not the cause, but the rank for which it waits can be. A rank may wait for
 * several and tells of one, so this can lead in a circle. Then it is a rank outside the circle that
 * has not made the call, or the one that has been silent for longest: it may have stopped since. */
uint32_t hki_failure_root_of(hki_tasks *tasks, uint64_t seq, uint32_t rank, uint64_t now_us)
{
    const uint32_t ranks = tasks->routes->shape.ranks;
    uint32_t at = rank, next, silent = rank;
    uint64_t silent_us = UINT64_MAX;
    for (uint32_t k = 0; k < ranks; k++) {
        const uint64_t said_us = hki_peer_waits(tasks->routes, at, now_us, &next);
        if (!said_us) return at;
        if (said_us < silent_us) {
            silent = at;
            silent_us = said_us;
        }
        if (next >= ranks || next == tasks->routes->shape.rank) break;
        at = next;
    }
    const uint32_t absent = seq ? absent_from(tasks, seq, now_us) : UINT32_MAX;
    return absent < ranks ? absent : silent;
}

/* Returns the rank to name in a timeout. If the chain of waiting ends at no rank, or at one that
 * waits itself, a silent peer is the likelier cause. */
static uint32_t timeout_cause(hki_tasks *tasks, uint32_t root, uint64_t now_us)
{
    const hki_shape *shape = &tasks->routes->shape;
    uint32_t next;
    if (root < shape->ranks && !hki_peer_waits(tasks->routes, root, now_us, &next)) return root;
    for (uint32_t r = 0; r < shape->ranks; r++)
        if (tasks->routes->peers[r]->suspected_us) return r;
    return root < shape->ranks ? root : shape->rank;
}

static void stall_line(hki_tasks *tasks, hk_request *t, uint32_t rank, uint64_t now_us)
{
    char what[112], who[160], late[112];
    const hk_flight_site *site = hki_site_of_own_call(
        &tasks->engine->recorder, tasks->routes->shape.uid, t->signature->op,
        t->kind == HKI_TASK_COLLECTIVE ? t->seq : t->id);
    const hki_signature call = hki_with_job_rank(tasks->routes, t->signature);
    hki_call_text(&call, t->seq, site, what, sizeof what);
    hki_rank_text(tasks->routes, rank, who, sizeof who);
    hki_failure_detail c = {.seq = t->seq, .mine = *t->signature, .late.entered = UINT64_MAX};
    if (rank < tasks->routes->shape.ranks && rank != tasks->routes->shape.rank)
        hki_failure_describe_delay(tasks, rank, now_us, &c);
    hki_late_text(&c, late, sizeof late);
    if (t->watched && t->kind == HKI_TASK_COLLECTIVE &&
        (rank >= tasks->routes->shape.ranks || (c.late.entered >= t->seq && !*late)))
        snprintf(who, sizeof who, "its backend, a rank's stream or an unwatched host");
    if (hki_payload_wait_reason(t)) {
        snprintf(who, sizeof who, "%s", hki_wait_reason_text(hki_payload_wait_reason(t)));
        *late = 0;
    }
    const uint32_t steps = t->entry ? hki_task_steps(t) : 1;
    char detail[HKI_TEXT];
    if (site && *site->line) /* a training script would take the plan's steps for its own */
        snprintf(detail, sizeof detail, ". This rank called it at %s. Run `hocket why`",
                 site->line);
    else
        snprintf(detail, sizeof detail, ", %u of %u steps done", t->started ? t->run.steps_done : 0,
                 steps);
    hki_hold_append(tasks, detail, sizeof detail);
    if (tasks->routes->remote && hki_path_take_warning(&tasks->engine->recorder))
        hki_path_append(&tasks->engine->recorder, detail, sizeof detail);
    hki_failure_warn(tasks->routes, "rank %u: %s has waited %.0f s for %s%s%s",
                     hki_routes_job_rank(tasks->routes, tasks->routes->shape.rank), what,
                     (double)(now_us - t->issued_us) / 1e6, who, late, detail);
    t->stalls++;
    t->next_stall_us = t->stalls < 3 ? t->issued_us + (tasks->stall_us << t->stalls) : UINT64_MAX;
}

static bool is_active(const hk_request *t)
{
    if (t->watched) return t->watched == HKI_WATCHED_RUNNING || t == t->tasks->first;
    return t->kind == HKI_TASK_SEND || t->kind == HKI_TASK_RECV || t->started ||
           hki_payload_wait_reason(t) || hki_permuted_is_waiting(t);
}

static bool may_stall(const hk_request *t)
{
    /* Gloo reports the end of some calls only to a thread that waits for them. */
    if (t->watched == HKI_WATCHED_RUNNING) return !t->record.awaited_us;
    return t->tasks->timeout_from == HK_FROM_START && t->timeout_us == HKI_NO_LIMIT_US;
}

/* Returns whether the task's timeout has yet to start. */
static bool is_untimed(const hki_tasks *tasks, const hk_request *t)
{
    return tasks->timeout_from == HK_FROM_START && t->kind == HKI_TASK_COLLECTIVE &&
           tasks->channels[t->channel].head != t;
}

/* Tells the failure detectors of local peers. */
static void publish_wait(const hk_request *t, uint32_t rank, uint64_t monotonic_us)
{
    hki_activity *activity = &t->tasks->routes->bulletin->activity;
    t->tasks->shown = t;
    atomic_store_explicit(&activity->waiting_for, rank, memory_order_relaxed);
    atomic_store_explicit(&activity->checked_us, monotonic_us, memory_order_relaxed);
    atomic_store_explicit(&activity->state, HK_STATUS_WAITING, memory_order_relaxed);
}

/* A listening thread is no link of a wait chain, nor is a receive that was only posted before the
 * program went on. */
static bool holds_up_rank(const hk_request *t)
{
    if (t->watched > HKI_WATCHED_RUNNING) return false;
    if (t->kind != HKI_TASK_RECV) return true;
    if (t->record.awaited_us || t->event || t->group) return !hki_task_record_is_side(t);
    const hki_flight_record *record = t->tasks->engine->recorder.record;
    if (record->context.nsites) return false;
    const hk_flight_call *last = &record->ring[(record->header.now.calls - 1) % HK_FLIGHT_RING];
    return last->status != HK_OK && !hki_op_is_collective(last->signature.op);
}

/* is_first: no earlier task is active, so the others may know what this one waits for. A later one
 * may wait for a rank that has only to finish an earlier one. false: the communicator broke. */
static bool check_task(hki_failure *f, hki_tasks *tasks, hk_request *t, bool is_first,
                       uint64_t now_us)
{
    if (!t->issued_us) {
        hki_task_begin_time(t, now_us);
    }
    const hki_routes *routes = tasks->routes;
    const uint32_t rank = hki_failure_waited_for(t), ranks = routes->shape.ranks;
    const uint64_t seq = t->kind == HKI_TASK_COLLECTIVE ? t->seq : tasks->seq;
    const bool is_link = holds_up_rank(t);
    const bool is_late = now_us > t->issued_us && now_us - t->issued_us >= t->timeout_us;
    const bool follows_chain = is_link || (is_late && !hki_task_record_is_side(t));
    const uint32_t root = rank < ranks && follows_chain
                              ? hki_failure_root_of(tasks, seq, rank, now_us)
                              : rank;
    is_first &= is_link;
    if (is_active(t)) {
        if (is_first) publish_wait(t, rank, now_us + f->clock_offset_us);
        if (is_first && routes->remote && rank < ranks)
            routes->remote->ops->tell_wait(routes->remote, root, now_us);
        if (!hki_p2p_has_buffered(t) && !look_after(f, tasks, t, rank, now_us)) return false;
        if (root != rank) hki_peer_gone(routes, root, now_us); /* what is it doing? */
        if (now_us >= t->next_stall_us && !may_stall(t)) stall_line(tasks, t, root, now_us);
    }
    if (!is_late) return true;
    if (!hki_failure_accept(f, tasks, now_us))
        hki_failure_break(f, tasks, HK_TIMEOUT, timeout_cause(tasks, root, now_us), t, now_us);
    return false;
}

/* A program may post more work at once than fits into a timeout. While the queue advances, the time
 * that a task spends far from its head does not count. */
static void restart_backlog(hki_failure *f, hki_tasks *tasks, uint64_t now_us)
{
    if (tasks->unfinished <= BACKLOG_FROM || tasks->first->order == f->oldest_order) return;
    f->oldest_order = tasks->first->order;
    hk_request *t = tasks->last;
    for (uint64_t n = tasks->unfinished; n > BACKLOG_FROM; n--, t = t->prev)
        hki_task_begin_time(t, now_us);
}

/* Checking a peer takes system calls, so in a long queue one task stands for all that wait for the
 * same peer. Each task's own timeout still counts. */
static void check_tasks(hki_failure *f, hki_tasks *tasks, uint64_t now_us)
{
    uint64_t checked[256] = {0}; /* a direct-mapped cache of rank + 1 */
    bool is_first = true;
    for (hk_request *t = tasks->first; t; t = t->next) {
        if (t->kind == HKI_TASK_GROUP) continue;
        if (is_untimed(tasks, t)) {
            t->issued_us = 0; /* its first check starts the clock */
            continue;
        }
        const uint64_t peer = (uint64_t)hki_failure_waited_for(t) + 1;
        uint64_t *entry = &checked[peer % HKI_COUNT(checked)];
        const bool in_time = t->issued_us && now_us < t->issued_us + t->timeout_us;
        if (tasks->unfinished > LONG_QUEUE && *entry == peer && in_time) continue;
        if (!check_task(f, tasks, t, is_first, now_us)) return;
        if (is_active(t) && !hki_p2p_has_buffered(t)) *entry = peer;
        is_first &= !is_active(t) || !holds_up_rank(t);
    }
}

/* A check visits every task, and any wakeup may ask for one. So a long queue is checked at
 * intervals that grow with its length, unless a failure is known. */
static bool check_is_due(hki_failure *f, const hki_tasks *tasks, uint64_t now_us)
{
    if (tasks->unfinished <= LONG_QUEUE || tasks->fault.status) return true;
    if (now_us < f->next_check_us && !hki_failure_alarmed(tasks)) return false;
    f->next_check_us = now_us + hki_min(1000 + 2 * tasks->unfinished, HKI_LONG_QUEUE_CHECK_US);
    return true;
}

/* It takes a moment to hear who waits, so the number of ranks that are watched grows slowly. */
void hki_failure_watch(hki_failure *f, const hki_tasks *tasks, uint64_t now_us)
{
    const hki_routes *routes = tasks->routes;
    hki_board *remote = routes->remote;
    if (!remote || now_us < f->watch_us) return;
    f->watch_us = now_us + WATCH_US;
    f->watched = hki_min(2 * f->watched + !f->watched, WATCHED);
    uint32_t watched = 0, waiting_for;
    for (uint32_t k = 1; k < routes->shape.ranks && watched < f->watched; k++) {
        const uint32_t rank = (routes->shape.rank + k) % routes->shape.ranks;
        if (hki_routes_local(routes, rank) || remote->ops->gone(remote, rank, now_us)) continue;
        watched++;
        if (now_us < remote->ops->waits(remote, rank, now_us, &waiting_for) + HKI_WAIT_VALID_US)
            f->watched = watched;
    }
}

/* Has `rank` gone, which has not taken all that this one sent? Then the communicator breaks. */
static bool holds_up(hki_failure *f, hki_tasks *tasks, uint32_t rank, uint64_t now_us)
{
    if (rank >= tasks->routes->shape.ranks) return false;
    /* It may have taken the last message just before it left. */
    if (!hki_peer_gone(tasks->routes, rank, now_us) || hki_p2p_undrained(tasks) != rank)
        return false;
    return !look_after(f, tasks, tasks->first, rank, now_us);
}

/* The last barrier does not wait for a rank that has gone. */
static void part(hki_tasks *tasks, uint64_t now_us)
{
    const uint32_t rank = tasks->first ? hki_failure_waited_for(tasks->first) : UINT32_MAX;
    if (rank >= tasks->routes->shape.ranks) return;
    if (!hki_peer_gone(tasks->routes, rank, now_us)) return;
    hki_advance_teardown(tasks, HKI_ALONE);
    hki_tasks_fail(tasks, HK_PEER_LEFT);
}

static void check_heartbeats(hki_failure *f, hki_tasks *tasks, uint32_t undrained, uint64_t now_us)
{
    const uint32_t lost = hki_heartbeat_check(f, tasks, undrained, now_us);
    if (lost != UINT32_MAX) hki_failure_break(f, tasks, HK_PEER_LOST, lost, tasks->first, now_us);
}

/* Monitors a rank that has yet to take data of operations that have finished here. */
static void await_delivery(hki_failure *f, hki_tasks *tasks, uint32_t rank, uint64_t now_us)
{
    if (rank >= tasks->routes->shape.ranks) return;
    hki_peer_gone(tasks->routes, rank, now_us); /* sends it heartbeats */
    check_heartbeats(f, tasks, rank, now_us);
}

void hki_failure_check(hki_failure *f, hki_tasks *tasks, uint64_t now_us)
{
    HKI_DEBUG_ASSERT(hki_lock_held(&tasks->engine->lock));
    if (hki_is_broken(tasks) || !check_is_due(f, tasks, now_us)) return;
    if (atomic_load(&tasks->aborted) || (f->parent_aborted && atomic_load(f->parent_aborted))) {
        hki_failure_break(f, tasks, HK_ABORTED, tasks->routes->shape.rank, tasks->first, now_us);
        return;
    }
    if (hki_failure_defers(f, tasks, now_us)) return;
    if (!f->settling) f->lost_us = 0;
    f->settling = false;
    if (hki_failure_accept(f, tasks, now_us) || hki_failure_check_transport(f, tasks, now_us))
        return;
    hki_heartbeat_recheck(tasks, now_us);
    if (!hki_has_failed(tasks)) compare_histories(tasks);
    const bool leaving = tasks->teardown >= HKI_DRAINING;
    if (leaving) hki_p2p_leave(tasks);
    if (tasks->fault.status) {
        hki_failure_handle(f, tasks, now_us);
        return;
    }
    if (tasks->teardown >= HKI_PARTING) {
        part(tasks, now_us);
        await_delivery(f, tasks, hki_routes_undelivered(tasks->routes), now_us);
        return;
    }
    const uint32_t undrained = leaving ? hki_p2p_undrained(tasks) : UINT32_MAX;
    if (leaving && holds_up(f, tasks, undrained, now_us)) return;
    const hk_request *t;
    const uint32_t blocked = hki_failure_blocked_peer(f, tasks, now_us, &t);
    if (blocked != UINT32_MAX) return hki_failure_break(f, tasks, HK_PEER_LOST, blocked, t, now_us);
    if (!tasks->first) {
        const uint32_t reader = leaving ? undrained : hki_routes_queued_for(tasks->routes);
        await_delivery(f, tasks, reader, now_us);
        return;
    }
    check_heartbeats(f, tasks, undrained, now_us);
    if (hki_is_broken(tasks)) return;
    if (!hki_has_failed(tasks)) {
        const uint32_t missing = hki_failure_missing_peer(f, tasks, now_us, &t);
        if (!look_after(f, tasks, t, missing, now_us)) return;
        hki_failure_watch(f, tasks, now_us);
    }
    restart_backlog(f, tasks, now_us);
    check_tasks(f, tasks, now_us);
}

void hki_failure_not_drained(hki_failure *f, hki_tasks *tasks, uint64_t now_us)
{
    const uint32_t reader = tasks->teardown >= HKI_PARTING ? hki_routes_undelivered(tasks->routes)
                                                           : hki_p2p_undrained(tasks);
    HKI_DEBUG_ASSERT(hki_lock_held(&tasks->engine->lock));
    if (hki_failure_accept(f, tasks, now_us)) return;
    hki_failure_break(f, tasks, HK_TIMEOUT,
                      reader < tasks->routes->shape.ranks
                          ? hki_failure_root_of(tasks, tasks->seq, reader, now_us)
                          : tasks->routes->shape.rank,
                      tasks->first, now_us);
}

bool hki_failure_alarmed(const hki_tasks *tasks)
{
    HKI_DEBUG_ASSERT(hki_lock_held(&tasks->engine->lock));
    return atomic_load_explicit(&tasks->aborted, memory_order_relaxed) ||
           (!hki_has_failed(tasks) && hki_routes_alarmed(tasks->routes));
}
