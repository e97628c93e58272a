/* SPDX-License-Identifier: Apache-2.0
 *
 * Decides which operations fail when a peer's process ends without hk_comm_destroy:
 *   - crash: all of them, as after a lost message;
 *   - clean exit (announced, or status 0): those that need the peer;
 *   - unknown: those that need the peer, and receives from any source.
 *
 * Without an announcement, a peer that can see the exit status, through `hocket run` or /proc,
 * takes 0 for a clean exit and anything else for a crash. Other peers assume a crash if they have a
 * heartbeat timeout, or if a TCP connection closes. They see that close after the data in flight,
 * which can take seconds on a saturated link. A peer that sees only resets, or a local process that
 * is already reaped, cannot tell. It warns within 1 s.
 *
 * An exiting rank first delivers its data. An unfinished send or collective limits that wait to 5 s
 * in its communicator, because its peer may hang. There is no wait if that call exceeds 64 KiB, or
 * if the exit code is not 0. */
#include "failure/failure.h"

#include "diag/log.h"
#include "os/os.h"
#include "os/thread.h"
#include "task/p2p/p2p.h"

#include <string.h>

#define SCAN_US 50000
/* A collective that has waited this long probes all remote peers that it needs. */
#define PROBE_US 200000
/* An unexplained exit is logged if no operation has failed of it by then. */
#define WARN_US 500000
#define WARN_ROUND_TRIPS 6 /* in addition, for the refusals that show a death */
#define DEFER_US 500000    /* for each collective */
/* In addition: its data may pass several new connections, each in slow start. */
#define DEFER_ROUND_TRIPS 40

typedef enum exit_kind { CLEAN, UNKNOWN, CRASH } exit_kind;

_Thread_local hki_other_threads hki_wait_others;

static bool same_machine(const hki_routes *routes, uint32_t rank)
{
    return routes->peers[rank]->machine == routes->peers[routes->shape.rank]->machine;
}

/* Returns how the process of a rank ended, as hki_exit_status. */
static int32_t exit_status(const hki_routes *routes, uint32_t rank)
{
    hki_peer *peer = routes->peers[rank];
    if (!peer->machine || !same_machine(routes, rank)) return 0;
    if (!peer->exit_status) peer->exit_status = hki_launcher_end(peer->pid);
    if (!peer->exit_status) peer->exit_status = hki_exit_status(peer->pid);
    return peer->exit_status;
}

static exit_kind classify(const hki_failure *f, const hki_tasks *tasks, uint32_t rank,
                          hki_presence state, uint64_t now_us)
{
    if (state == HKI_EXITED) return CLEAN;
    /* A lost peer looks present if it ended after a failure of its own (shared memory), if another
     * rank has reported it, or if its goodbye has just arrived. */
    if (state == HKI_PRESENT) {
        const hki_routes *routes = tasks->routes;
        return hki_routes_local(routes, rank) || hki_routes_alarmed(routes) ? CRASH : UNKNOWN;
    }
    const int32_t status = exit_status(tasks->routes, rank);
    if (status) return status == -1 ? CLEAN : CRASH;
    if (tasks->teardown >= HKI_PARTING) return UNKNOWN; /* its goodbye may have been lost */
    if (f->silence_us) return CRASH;                    /* fail-fast */
    const unsigned flags = hki_peer_status(tasks->routes, rank, now_us);
    if (state == HKI_DISCONNECTED && flags & HKI_IS_DISCONNECTED) return CRASH;
    /* Another machine sees no exit status. There a process has crashed if a stream ends without
     * an announcement. A reset proves nothing: after an outage it discards the announcement. */
    const bool unannounced = state == HKI_REFUSES && flags & HKI_IS_UNANNOUNCED &&
                             !same_machine(tasks->routes, rank);
    return unannounced && hki_peer_gone(tasks->routes, rank, now_us) ? CRASH : UNKNOWN;
}

bool hki_failure_misses(const hki_tasks *tasks, uint32_t rank)
{
    uint64_t entered, finished;
    return tasks->p2p.open || !hki_peer_calls(tasks->routes, rank, &entered, &finished) ||
           finished < tasks->seq;
}

bool hki_failure_crashed(const hki_failure *f, const hki_tasks *tasks, uint32_t rank,
                         uint64_t now_us)
{
    return (!hki_routes_local(tasks->routes, rank) || hki_failure_misses(tasks, rank)) &&
           classify(f, tasks, rank, hki_peer_state(tasks->routes, rank, now_us, NULL), now_us) ==
               CRASH;
}

uint32_t hki_failure_dead_on_host(const hki_failure *f, const hki_tasks *tasks, uint64_t now_us)
{
    hki_routes *routes = tasks->routes;
    for (uint32_t r = 0; r < routes->shape.ranks; r++)
        if (r != routes->shape.rank && hki_routes_local(routes, r) &&
            hki_peer_gone(routes, r, now_us) == HK_PEER_LOST &&
            classify(f, tasks, r, hki_peer_state(routes, r, now_us, NULL), now_us) != CLEAN)
            return r;
    return UINT32_MAX;
}

static bool ended_before(const hki_tasks *tasks, uint32_t rank, uint64_t seq)
{
    uint64_t entered, finished;
    if (hki_peer_calls(tasks->routes, rank, &entered, &finished)) return finished < seq;
    return hki_routes_local(tasks->routes, rank); /* it never joined this communicator */
}

static bool waits_long(const hk_request *t, uint64_t now_us)
{
    return t->issued_us && now_us >= t->issued_us + PROBE_US;
}

/* A run names only one of the peers that block it, so two survivors may name each other. */
static bool collective_needs(const hki_tasks *tasks, uint32_t rank, bool ended, uint64_t now_us)
{
    const bool remote = !hki_routes_local(tasks->routes, rank);
    for (uint32_t c = 0; c < HKI_QUEUES; c++) {
        const hk_request *t = tasks->channels[c].head;
        if (!t) continue;
        if (ended && ended_before(tasks, rank, t->seq)) return true;
        const bool probe = ended || waits_long(t, now_us);
        if (remote && probe && t->started && !hki_payload_is_pending(t) &&
            hki_run_needs(&t->run, rank))
            return true;
    }
    return false;
}

static bool receives_from_any(const hki_tasks *tasks)
{
    for (const hk_request *t = tasks->first; t; t = t->next)
        if (hki_failure_awaits_any(t) && !hki_p2p_has_buffered(t)) return true;
    return false;
}

static bool all_peers_gone(const hki_tasks *tasks, uint64_t now_us)
{
    for (uint32_t r = 0; r < tasks->routes->shape.ranks; r++)
        if (r != tasks->routes->shape.rank && !hki_peer_gone(tasks->routes, r, now_us))
            return false;
    return true;
}

uint32_t hki_failure_ended_peers(const hki_routes *routes, uint64_t now_us)
{
    uint32_t ended = 0;
    for (uint32_t r = 0; r < routes->shape.ranks; r++) {
        if (r == routes->shape.rank) continue;
        ended += hki_routes_local(routes, r) ? hki_peer_gone(routes, r, now_us) != HK_OK
                                             : (hki_peer_status(routes, r, 0) & HKI_HAS_ENDED) != 0;
    }
    return ended;
}

/* Returns whether this rank cannot send to itself until a wait has ended. */
static bool blocks_program(const hki_tasks *tasks, const hki_blocking_wait *wait)
{
    for (size_t i = 0; i < wait->n; i++)
        if (wait->requests[i] && hki_task_over(wait->requests[i])) return false;
    if (wait->others == HKI_ONLY_DAEMONS)
        return !tasks->p2p.peers[tasks->routes->shape.rank].announced;
    /* A callback could send, also one of another communicator. */
    const hki_engine *e = tasks->engine;
    return wait->others == HKI_NO_THREADS || (e->unfinished == tasks->unfinished && !e->called &&
                                              !e->calling && hki_program_threads() == 1);
}

static bool includes(const hki_blocking_wait *wait, const hk_request *t)
{
    for (size_t i = 0; wait && i < wait->n; i++)
        if (wait->requests[i] == t) return true;
    return false;
}

/* Returns a receive from any source that the program waits for and nobody can complete, or NULL.
 * Peers that have destroyed the communicator cannot, but this rank may still send to itself. */
static const hk_request *without_sender(const hki_tasks *tasks, uint64_t now_us)
{
    const bool is_promised = tasks->flags & HK_NO_SELF_SENDS && tasks->teardown == HKI_IN_USE;
    if (!tasks->p2p.any_source || tasks->p2p.ranks == 1 || !all_peers_gone(tasks, now_us))
        return NULL;
    const hki_blocking_wait *wait = is_promised ? NULL : tasks->engine->blocking_waits;
    while (wait && !blocks_program(tasks, wait))
        wait = wait->next;
    const hk_request *found = NULL;
    for (const hk_request *t = tasks->first; t; t = t->next) {
        const hk_request *whole = t->group ? t->group : t;
        if (t->kind == HKI_TASK_SEND) return NULL;
        if (found || !hki_failure_awaits_any(t) || hki_p2p_has_buffered(t)) continue;
        if (is_promised ? whole->record.awaited_us == HKI_AWAITED_NOW || whole->event
                        : includes(wait, whole))
            found = t;
    }
    return found;
}

static void warn_unknown_exit(const hki_routes *routes, uint32_t rank, uint64_t now_us)
{
    char who[160];
    hki_peer *peer = routes->peers[rank];
    const uint64_t rtt_us = hki_control_round_trip_us(routes->remote);
    if (!peer->warn_exit_us) peer->warn_exit_us = now_us + WARN_US + WARN_ROUND_TRIPS * rtt_us;
    if (now_us < peer->warn_exit_us) return;
    peer->warn_exit_us = UINT64_MAX;
    hki_rank_text(routes, rank, who, sizeof who);
    hki_failure_warn(routes, "%s is gone and may have crashed: operations that need it will fail",
                     who);
}

static bool is_needed(const hki_failure *f, const hki_tasks *tasks, uint32_t rank, uint64_t now_us)
{
    const hki_presence state = hki_peer_state(tasks->routes, rank, now_us, NULL);
    const bool ended = state != HKI_PRESENT && state < HKI_STOPPED;
    if (!ended) return collective_needs(tasks, rank, false, now_us);
    const exit_kind kind = classify(f, tasks, rank, state, now_us);
    if (kind == UNKNOWN && !f->isolated) warn_unknown_exit(tasks->routes, rank, now_us);
    if (collective_needs(tasks, rank, true, now_us)) return true;
    if (kind == CRASH) return hki_failure_misses(tasks, rank);
    return receives_from_any(tasks) && (kind == UNKNOWN || all_peers_gone(tasks, now_us));
}

uint32_t hki_failure_missing_peer(hki_failure *f, const hki_tasks *tasks, uint64_t now_us,
                                  const hk_request **task)
{
    const hki_routes *routes = tasks->routes;
    *task = tasks->first;
    if (now_us < f->scan_us) return UINT32_MAX;
    /* Polls the sockets. An endpoint hides its messages while the others' turn is due. */
    if (routes->remote && tasks->unfinished > tasks->p2p.open) hki_routes_alarmed(routes);
    for (uint32_t r = 0; r < routes->shape.ranks; r++)
        if (r != routes->shape.rank && is_needed(f, tasks, r, now_us) &&
            hki_peer_gone(tasks->routes, r, now_us))
            return r;
    if ((*task = without_sender(tasks, now_us))) return !routes->shape.rank; /* the first other */
    f->scan_us = now_us + SCAN_US;
    return UINT32_MAX;
}

static uint64_t finished_in(const hki_failure_report *n)
{
    hki_failure_farewell farewell;
    const hki_failure_detail c = hki_failure_detail_of(n);
    memcpy(&farewell, n->body, sizeof farewell);
    if (hki_failure_reason(n, (char[HKI_REASON]){0})) return farewell.finished;
    return n->status == HK_PEER_LOST || n->status == HK_PEER_LEFT ? c.lost.finished : 0;
}

bool hki_failure_defers(hki_failure *f, const hki_tasks *tasks, uint64_t now_us)
{
    hki_failure_report n;
    if (hki_has_failed(tasks) || tasks->fault.status || f->isolated) return false;
    const uint64_t seq = hki_tasks_finished(tasks) + 1;
    /* HK_SCOPE_PEER also spares one that is yet to be called: in Gloo its sender would wait. */
    if (seq > tasks->seq && !atomic_load(&tasks->routes->bulletin->keeps_p2p)) return false;
    if (!hki_routes_failed(tasks->routes, &n, now_us) || seq > finished_in(&n)) return false;
    /* The time counts only while something waits, and anew once the collective is called. */
    if (f->deferred_seq != seq + tasks->seq || !tasks->first) {
        f->deferred_seq = tasks->first ? seq + tasks->seq : 0;
        f->deferred_us = now_us;
    }
    const uint64_t rtt_us = hki_control_round_trip_us(tasks->routes->remote);
    return now_us < f->deferred_us + DEFER_US + DEFER_ROUND_TRIPS * rtt_us;
}
