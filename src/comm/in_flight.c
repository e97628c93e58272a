/* SPDX-License-Identifier: Apache-2.0
 * Tells operations that wait for the network from those that wait for a peer's call. */
#include "comm/comm.h"

static bool is_silent(const hki_routes *routes, uint32_t rank, uint64_t now_us)
{
    uint64_t since_us;
    hki_board *b = hki_routes_board(routes, rank);
    return b->ops->presence(b, rank, now_us, &since_us) >= HKI_STOPPED;
}

/* Returns true if a responsive rank is known not to have called the collective `seq`. */
static bool has_straggler(const hki_routes *routes, uint64_t seq, uint64_t now_us)
{
    for (uint32_t r = 0; r < routes->shape.ranks; r++) {
        hki_board *b = hki_routes_board(routes, r);
        uint64_t entered, finished;
        const bool behind = b->ops->calls(b, r, &entered, &finished) ? entered < seq
                                                                     : hki_routes_local(routes, r);
        if (behind && !is_silent(routes, r, now_us)) return true;
    }
    return false;
}

static bool in_flight(const hki_routes *routes, const hk_request *t, uint64_t now_us)
{
    if (t->kind == HKI_TASK_GROUP) return false;
    if (t->kind == HKI_TASK_COLLECTIVE) return t->started && !has_straggler(routes, t->seq, now_us);
    return t->p2p == HKI_P2P_MATCHED || t->p2p == HKI_P2P_MOVING ||
           (t->kind == HKI_TASK_SEND && is_silent(routes, t->peer, now_us));
}

bool hki_comm_in_flight(const hk_comm *comm)
{
    const uint64_t now_us = hki_now_us();
    const hk_request *t = comm->tasks.first;
    while (t && !in_flight(&comm->routes, t, now_us))
        t = t->next;
    return t != NULL;
}
