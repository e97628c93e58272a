/* SPDX-License-Identifier: Apache-2.0
 *
 * Implements HK_SCOPE_PEER. The first lost rank is found and reported as under any scope, but that
 * fails only collectives. From then on reports are ignored, and each rank finds out by itself which
 * of its peers are gone. */
#include "failure/failure.h"

#include "os/os.h"
#include "task/p2p/p2p.h"

#include <string.h>

#define RECEIVERS_US 200 /* between two looks, per rank, each of which takes system calls */
#define VERDICT_US 1000000

void hki_failure_set_scope(hki_tasks *tasks, hk_failure_scope scope)
{
    if (hki_has_failed(tasks)) return;
    tasks->scope = scope;
    atomic_store(&tasks->routes->bulletin->keeps_p2p, scope == HK_SCOPE_PEER);
}

typedef struct receiver {
    const hki_tasks *tasks;
    uint32_t rank;
} receiver;

static bool may_have_ended(const hki_routes *routes, uint32_t rank)
{
    return hki_peer_status(routes, rank, 0) & (HKI_EXITS | HKI_HAS_ENDED | HKI_IS_RECONNECTING);
}

static bool has_verdict(void *arg)
{
    const receiver *r = arg;
    return hki_has_failed(r->tasks) || hki_peer_gone(r->tasks->routes, r->rank, hki_now_us()) ||
           !may_have_ended(r->tasks->routes, r->rank);
}

/* A remote rank counts as gone only a moment after its connection has ended. */
static hk_status receiver_gone(const hki_tasks *tasks, uint32_t rank)
{
    if (tasks->routes->remote && !hki_routes_local(tasks->routes, rank)) {
        if (!may_have_ended(tasks->routes, rank) || hki_in_callback()) return HK_OK;
        hki_engine_wait(tasks->engine, has_verdict, &(receiver){tasks, rank},
                        hki_now_us() + VERDICT_US);
    }
    return hki_peer_gone(tasks->routes, rank, hki_now_us());
}

static bool only_sends(hki_op op, uint32_t rank, uint32_t root, const size_t *counts,
                       uint32_t ranks)
{
    if (op == HKI_BROADCAST || op == HKI_SCATTER || op == HKI_SCATTER_V) return rank == root;
    if (op == HKI_REDUCE_SCATTER_V) return counts && !counts[rank];
    if (op != HKI_ALL_GATHER_V) return hki_op_scans(op) ? !rank : hki_op_rooted(op) && rank != root;
    for (uint32_t r = 0; counts && r < ranks; r++)
        if (!counts[r] == (r == rank)) return false;
    return true;
}

/* In a call in which this rank only sends, returns whether `peer` cannot finish without it. */
static bool is_receiver(hki_op op, uint32_t peer, uint32_t root, const size_t *counts)
{
    if (op == HKI_REDUCE_SCATTER_V) return counts && counts[peer];
    return peer == root || (op != HKI_REDUCE && op != HKI_GATHER && op != HKI_GATHER_V);
}

void hki_failure_check_receivers(hki_failure *f, hki_tasks *tasks, hki_op op, uint32_t root,
                                 const size_t *counts)
{
    const hki_shape *shape = &tasks->routes->shape;
    if (!only_sends(op, shape->rank, root, counts, shape->ranks) || hki_now_us() < f->receivers_us)
        return;
    if (tasks->routes->remote) hki_routes_alarmed(tasks->routes); /* polls the sockets */
    for (uint32_t r = 0; r < shape->ranks && !hki_has_failed(tasks); r++) {
        if (r == shape->rank || !is_receiver(op, r, root, counts)) continue;
        const hk_status gone = receiver_gone(tasks, r);
        if (gone && !hki_has_failed(tasks) && !hki_failure_accept(f, tasks, hki_now_us()))
            hki_failure_break(f, tasks, gone, r, NULL, hki_now_us());
    }
    f->receivers_us = hki_now_us() + (uint64_t)RECEIVERS_US * shape->ranks;
}

/* Returns the status block of a local rank whose communicator is broken, or NULL. */
static const hki_bulletin *broken_peer(const hki_routes *routes, uint32_t rank)
{
    const hki_bulletin *its = routes->local->ops->bulletin(routes->local, rank);
    const bool is_broken = its && atomic_load(&its->state) == HKI_RANK_FAILED &&
                           !atomic_load(&its->keeps_p2p) &&
                           atomic_load(&its->uid) == routes->shape.uid;
    return is_broken ? its : NULL;
}

/* A rank that has reported its own timeout or mismatch is broken, although its process lives. */
static hk_status peer_gone(const hki_failure *f, const hki_tasks *tasks, uint32_t rank,
                           uint64_t now_us)
{
    const hki_routes *routes = tasks->routes;
    if (rank == routes->shape.rank) return HK_OK;
    if (rank == hki_failure_other_end(&f->report, routes->shape.rank)) return HK_PEER_LOST;
    hk_status status = hki_p2p_lost(&tasks->p2p, rank);
    if (!status) status = hki_peer_gone(routes, rank, now_us);
    if (!status && hki_peer_status(routes, rank, now_us) & HKI_STAYS_BLOCKED) status = HK_PEER_LOST;
    const hki_bulletin *its = broken_peer(routes, rank);
    const hk_status first = (hk_status)f->report.status;
    if (hki_failure_ended_rank(&f->report) == rank) {
        const bool has_reported = first != HK_PEER_LOST && first != HK_PEER_LEFT;
        return status || its || (has_reported && !hki_routes_local(routes, rank)) ? first : HK_OK;
    }
    if (status || !its) return status;
    const bool has_ended = its->failure_report.status == HK_PEER_LOST &&
                           its->failure_report.culprit == rank;
    return has_ended ? HK_PEER_LOST : HK_PEER_LEFT;
}

static hk_status all_peers_gone(const hki_failure *f, const hki_tasks *tasks, uint64_t now_us)
{
    for (uint32_t r = 0; r < tasks->routes->shape.ranks; r++)
        if (r != tasks->routes->shape.rank && !peer_gone(f, tasks, r, now_us)) return HK_OK;
    return (hk_status)f->report.status;
}

/* Takes the last messages of a rank, or of all ranks. Returns whether there were any. */
static bool take_last_messages(hki_tasks *tasks, uint32_t rank)
{
    hki_board *remote = tasks->routes->remote;
    const uint64_t before = tasks->engine->progress;
    if (remote) remote->ops->alarmed(remote); /* polls the sockets */
    if (rank == HKI_ANY_RANK)
        hki_p2p_drain(tasks);
    else
        hki_p2p_poll(tasks, hki_p2p_peer_of(tasks, rank), true);
    return tasks->engine->progress != before;
}

static void check_peer(hki_failure *f, hki_tasks *tasks, uint32_t rank, uint64_t now_us)
{
    const hk_status status = rank == HKI_ANY_RANK ? all_peers_gone(f, tasks, now_us)
                                                  : peer_gone(f, tasks, rank, now_us);
    /* More may wait in a socket, so the next check decides. */
    if (!status || take_last_messages(tasks, rank)) return;
    hki_p2p_pump(tasks);
    if (hki_stopped(tasks)) return;
    if (hki_tasks_can_fail(tasks, rank))
        hki_tasks_fail_peer(tasks, rank, status);
    else /* which keeps the first cause */
        hki_failure_break(f, tasks, HK_ABORTED, tasks->routes->shape.rank, NULL, now_us);
}

void hki_failure_check_peers(hki_failure *f, hki_tasks *tasks, uint64_t now_us)
{
    if (hki_stopped(tasks)) return;
    const bool leaving = tasks->teardown >= HKI_DRAINING;
    const uint32_t undrained = leaving ? hki_p2p_undrained(tasks) : UINT32_MAX;
    hki_board *remote = tasks->routes->remote;
    if (remote) remote->ops->failed(remote, &(hki_failure_report){0}, now_us); /* redials */
    for (uint32_t r = 0; r < tasks->p2p.ranks && !hki_stopped(tasks); r++)
        if (tasks->p2p.peers[r].open || r == undrained) check_peer(f, tasks, r, now_us);
    if (tasks->p2p.any_source && !hki_stopped(tasks)) check_peer(f, tasks, HKI_ANY_RANK, now_us);
}

hk_status hki_failure_peer_text(const hki_failure *f, const hki_tasks *tasks,
                                const hki_signature *call, uint64_t seq, uint32_t peer,
                                char out[HKI_TEXT])
{
    const hki_routes *routes = tasks->routes;
    hki_failure_report n = f->report;
    if (peer != HKI_ANY_RANK && peer != hki_failure_ended_rank(&n) &&
        peer != hki_failure_other_end(&n, routes->shape.rank)) {
        hki_failure_detail c = {.reporter = routes->shape.rank, .seq = seq, .mine = *call};
        n = (hki_failure_report){.status = hki_p2p_lost(&tasks->p2p, peer), .culprit = peer};
        if (n.status == HK_PEER_LOST) hki_failure_describe_loss(f, tasks, peer, hki_now_us(), &c);
        memcpy(n.body, &c, sizeof c);
    }
    hki_failure_text(&n, routes, out);
    hki_append_group(routes, out);
    return (hk_status)n.status;
}
