/* SPDX-License-Identifier: Apache-2.0
 *
 * Decides which operations fail when a peer's process ends without hk_comm_destroy:
 *   - crash (a signal, or an unannounced exit with an error): all that are pending;
 *   - clean exit (announced, or status 0): those that need the peer;
 *   - unknown status: those that need the peer, and receives from any source. To another host,
 *     SIGKILL and _exit(0) look the same. With a heartbeat timeout this counts as a crash. */
#include "failure/failure.h"

#include "os/exit_status.h"

#define SCAN_US 50000
/* A collective that has waited this long probes all remote peers that it needs. */
#define PROBE_US 200000

typedef enum exit_kind { CLEAN, UNKNOWN, CRASH } exit_kind;

/* Returns how the process of a rank ended, as hki_exit_status. Known only on the same machine. */
static int32_t exit_status(const hki_routes *routes, uint32_t rank)
{
    hki_peer *peer = routes->peers[rank];
    if (!peer->machine || peer->machine != routes->peers[routes->shape.rank]->machine) return 0;
    if (!peer->exit_status) peer->exit_status = hki_launcher_end(peer->pid);
    if (!peer->exit_status) peer->exit_status = hki_exit_status(peer->pid);
    return peer->exit_status;
}

static hki_presence peer_state(const hki_tasks *tasks, uint32_t rank, uint64_t now_us)
{
    uint64_t since_us;
    hki_board *b = hki_routes_board(tasks->routes, rank);
    return b->ops->presence(b, rank, now_us, &since_us);
}

static exit_kind classify(const hki_failure *f, const hki_tasks *tasks, uint32_t rank,
                          hki_presence state)
{
    if (state == HKI_EXITED) return CLEAN;
    /* Shared memory shows this state for a peer that ended after a communicator of its broke. */
    if (state == HKI_PRESENT && hki_routes_local(tasks->routes, rank)) return CRASH;
    const int32_t status = exit_status(tasks->routes, rank);
    if (status) return status == -1 ? CLEAN : CRASH;
    return f->silence_us ? CRASH : UNKNOWN;
}

bool hki_failure_crashed(const hki_failure *f, const hki_tasks *tasks, uint32_t rank,
                         uint64_t now_us)
{
    return (!hki_routes_local(tasks->routes, rank) || hki_failure_misses(tasks, rank)) &&
           classify(f, tasks, rank, peer_state(tasks, rank, now_us)) == CRASH;
}

static bool ended_before(const hki_tasks *tasks, uint32_t rank, uint64_t seq)
{
    hki_board *b = hki_routes_board(tasks->routes, rank);
    uint64_t entered, finished;
    if (b->ops->calls(b, rank, &entered, &finished)) return finished < seq;
    return hki_routes_local(tasks->routes, rank); /* it never joined this communicator */
}

/* A run names only one of the peers that block it, so two survivors may name each other. */
static bool collective_needs(const hki_tasks *tasks, uint32_t rank, bool ended, uint64_t now_us)
{
    const bool remote = !hki_routes_local(tasks->routes, rank);
    for (uint32_t c = 0; c < HKI_CHANNELS; c++) {
        const hk_request *t = tasks->channels[c].head;
        if (!t) continue;
        if (ended && ended_before(tasks, rank, t->seq)) return true;
        const bool probe = ended || (t->issued_us && now_us >= t->issued_us + PROBE_US);
        if (remote && probe && t->started && hki_run_needs(&t->run, rank)) return true;
    }
    return false;
}

static bool receives_from_any(const hki_tasks *tasks)
{
    for (const hk_request *t = tasks->first; t; t = t->next)
        if (t->kind == HKI_TASK_RECV && t->peer == HKI_ANY_RANK) return true;
    return false;
}

static bool is_gone(const hki_tasks *tasks, uint32_t rank, uint64_t now_us)
{
    hki_board *b = hki_routes_board(tasks->routes, rank);
    return b->ops->gone(b, rank, now_us) != HK_OK;
}

static bool all_peers_gone(const hki_tasks *tasks, uint64_t now_us)
{
    for (uint32_t r = 0; r < tasks->routes->shape.ranks; r++)
        if (r != tasks->routes->shape.rank && !is_gone(tasks, r, now_us)) return false;
    return true;
}

static bool is_needed(const hki_failure *f, const hki_tasks *tasks, uint32_t rank, uint64_t now_us)
{
    const hki_presence state = peer_state(tasks, rank, now_us);
    const bool ended = state != HKI_PRESENT && state < HKI_STOPPED;
    if (collective_needs(tasks, rank, ended, now_us)) return true;
    if (!ended) return false;
    const exit_kind kind = classify(f, tasks, rank, state);
    if (kind == CRASH) return hki_failure_misses(tasks, rank);
    return receives_from_any(tasks) && (kind == UNKNOWN || all_peers_gone(tasks, now_us));
}

uint32_t hki_failure_missing_peer(hki_failure *f, const hki_tasks *tasks, uint64_t now_us)
{
    const hki_routes *routes = tasks->routes;
    if (now_us < f->scan_us) return UINT32_MAX;
    /* Polls the sockets. An endpoint hides its messages while the others' turn is due. */
    if (routes->remote && tasks->unfinished > tasks->p2p.open) hki_routes_alarmed(routes);
    for (uint32_t r = 0; r < routes->shape.ranks; r++)
        if (r != routes->shape.rank && is_needed(f, tasks, r, now_us) && is_gone(tasks, r, now_us))
            return r;
    f->scan_us = now_us + SCAN_US;
    return UINT32_MAX;
}
