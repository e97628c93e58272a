/* SPDX-License-Identifier: Apache-2.0
 *
 * Direct broadcast: the root sends the vector to every rank. 1 round: T = a + (P-2) o + (P-1) n b.
 * It is for small vectors on high-latency links. */
#include "algo/algo.h"

static void emit(hki_plan *p, const hki_call *c)
{
    if (c->rank != c->root) {
        hki_plan_recv(p, c->root, hki_out(c));
        return;
    }
    hki_plan_copy(p, hki_out(c), hki_in(c));
    hki_plan_send_all(p, hki_out(c));
}

static hki_cost cost(const hki_call *c)
{
    const uint64_t peers = c->ranks - 1, sent = peers * c->count;
    return (hki_cost){.rounds = 1, .messages = peers, .busiest = sent, .total = sent};
}

const hki_algo hki_algo_broadcast_direct = {
    .name = "direct",
    .summary = "the root sends to every rank: one round",
    .ops = HKI_OP_BIT(HKI_BROADCAST),
    .span = HKI_SPAN_VECTOR,
    .emit = emit,
    .cost = cost,
};
