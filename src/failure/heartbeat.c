/* SPDX-License-Identifier: Apache-2.0
 * Handles peers that are stopped or unreachable. Silence is no evidence of a failure: it causes a
 * warning, and breaks the communicator only if the user has set a heartbeat timeout. */
#include "failure/failure.h"

#include "diag/log.h"

#include <string.h>

#define SUSPECT_US 3000000

/* A peer that has finished all its calls is still needed while its data is in flight. */
static bool is_needed(const hki_tasks *tasks, uint32_t rank)
{
    if (hki_failure_misses(tasks, rank)) return true;
    for (const hk_request *t = tasks->first; t; t = t->next)
        if (t->kind != HKI_TASK_GROUP && hki_failure_waited_for(t) == rank) return true;
    return false;
}

static void suspect(const hki_failure *f, hki_tasks *tasks, uint32_t rank, hki_presence state,
                    uint64_t since_us, uint64_t now_us)
{
    const hki_routes *routes = tasks->routes;
    char who[160];
    routes->peers[rank]->suspected_us = since_us;
    tasks->engine->recheck = true;
    hki_rank_text(routes, rank, who, sizeof who);
    hki_failure_warn(
        routes, "%s %s: silent for %.0f s. Waiting for it until the %s", who,
        state == HKI_STOPPED ? "is stopped" : "is not reachable", (double)(now_us - since_us) / 1e6,
        f->silence_us ? "heartbeat timeout"
                      : "operation's timeout; set HOCKET_HEARTBEAT_TIMEOUT to fail sooner");
    char why[HKI_DIAL_TEXT];
    if (state == HKI_UNREACHABLE && !hki_routes_local(routes, rank) &&
        routes->remote->ops->explain_unconnected(routes->remote, rank, why))
        HKI_LOG(WARN, NET, routes->shape.rank, "cannot connect to rank %u at %s", rank, why);
}

void hki_heartbeat_log_return(const hki_routes *routes, uint32_t rank, uint64_t now_us)
{
    hki_peer *peer = routes->peers[rank];
    if (!peer->suspected_us) return;
    char who[160];
    hki_rank_text(routes, rank, who, sizeof who);
    hki_failure_warn(routes, "%s is back after %.1f s", who,
                     (double)(now_us - peer->suspected_us) / 1e6);
    peer->suspected_us = 0;
}

void hki_heartbeat_recheck(hki_tasks *tasks, uint64_t now_us)
{
    const hki_routes *routes = tasks->routes;
    for (uint32_t r = 0; r < routes->shape.ranks; r++) {
        hki_peer *peer = routes->peers[r];
        if (!peer->suspected_us) continue;
        uint64_t since_us = 0;
        const hk_status gone = hki_peer_gone(routes, r, now_us); /* keeps probing it */
        const hki_presence state = hki_peer_state(routes, r, now_us, &since_us);
        tasks->engine->recheck |= state >= HKI_STOPPED;
        if (state != HKI_PRESENT && state != HKI_EXITED) continue;
        if (gone != HK_PEER_LOST || state == HKI_EXITED)
            hki_heartbeat_log_return(routes, r, now_us);
        peer->suspected_us = 0;
    }
}

uint32_t hki_heartbeat_check(const hki_failure *f, hki_tasks *tasks, uint32_t undrained,
                             uint64_t now_us)
{
    const hki_routes *routes = tasks->routes;
    const uint64_t first_us = f->silence_us ? hki_min(f->silence_us, SUSPECT_US) : SUSPECT_US;
    hki_rank_set storage, *unreachable = NULL; /* cleared on first use */
    uint64_t since_us = 0;
    uint32_t lost = UINT32_MAX;
    for (uint32_t r = 0; r < routes->shape.ranks; r++) {
        if (r == routes->shape.rank) continue;
        const hki_presence state = hki_peer_state(routes, r, now_us, &since_us);
        if (state < HKI_STOPPED || now_us < since_us + first_us / 2) continue;
        if (state == HKI_UNREACHABLE) {
            if (!unreachable) unreachable = memset(&storage, 0, sizeof storage);
            hki_rank_set_add(unreachable, r);
        }
        if (r != undrained && (tasks->teardown >= HKI_PARTING || !is_needed(tasks, r))) continue;
        if (f->silence_us && now_us >= since_us + f->silence_us)
            lost = (uint32_t)hki_min(lost, r);
        else if (now_us >= since_us + SUSPECT_US && !routes->peers[r]->suspected_us && !f->isolated)
            suspect(f, tasks, r, state, since_us, now_us);
    }
    hki_bulletin_set_unreachable(routes->bulletin, unreachable);
    return lost;
}
