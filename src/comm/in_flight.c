/* SPDX-License-Identifier: Apache-2.0
 * Tells operations that wait for the network from those that wait for a peer's call. */
#include "comm/lifecycle.h"

#define SMALL_BYTES 65536 /* fit into a peer's socket buffer */
#define MIXED_DELIVERY_US 5000000u

/* Returns true if a responsive rank is known not to have called the collective `seq`. */
static bool has_straggler(const hki_routes *routes, uint64_t seq, uint64_t now_us)
{
    for (uint32_t r = 0; r < routes->shape.ranks; r++) {
        uint64_t entered, finished;
        const bool behind = hki_peer_calls(routes, r, &entered, &finished)
                                ? entered < seq
                                : hki_routes_local(routes, r);
        if (behind && hki_peer_state(routes, r, now_us, NULL) < HKI_STOPPED) return true;
    }
    return false;
}

static bool in_flight(const hki_routes *routes, const hk_request *t, uint64_t now_us)
{
    if (t->kind == HKI_TASK_GROUP) return false;
    if (t->kind == HKI_TASK_COLLECTIVE) return t->started && !has_straggler(routes, t->seq, now_us);
    return t->p2p == HKI_P2P_MATCHED || t->p2p == HKI_P2P_MOVING ||
           (t->kind == HKI_TASK_SEND &&
            hki_peer_state(routes, t->peer, now_us, NULL) >= HKI_STOPPED);
}

bool hki_comm_in_flight(const hk_comm *comm)
{
    const uint64_t now_us = hki_now_us();
    const hk_request *t = comm->tasks.first;
    while (t && !in_flight(&comm->routes, t, now_us))
        t = t->next;
    return t != NULL;
}

/* The data of unfinished operations shares the connections. A peer that does not call them
 * acknowledges only small amounts, and one that hangs may be the reason why this rank ends. */
uint64_t hki_comm_delivery_us(const hk_comm *comm)
{
    uint64_t us = hki_is_broken(&comm->tasks) ? 0 : comm->settings.timeout_us;
    for (const hk_request *t = comm->tasks.first; t && us; t = t->next) {
        if (t->kind == HKI_TASK_RECV || t->kind == HKI_TASK_GROUP) continue;
        us = hki_max(t->in_bytes, t->out_bytes) > SMALL_BYTES ? 0 : hki_min(us, MIXED_DELIVERY_US);
    }
    return us;
}

bool hki_comm_closing(hk_comm *comm)
{
    hki_advance_teardown(&comm->tasks, HKI_CLOSING);
    hki_engine_pump(comm->engine);
    hki_progress_need(comm->engine);
    return hki_p2p_may_be_received(&comm->tasks);
}
