/* SPDX-License-Identifier: Apache-2.0
 *
 * Flat all-reduce: every rank sends its vector to rank 0, which reduces all of them at once, in
 * rank order, and sends the result to all. 2 rounds; T = 2a + 2(P-1) n b at rank 0. This is the
 * simplest algorithm, and the reference for the others. */
#include "algo/order.h"

static void emit(hki_plan *p, const hki_call *c)
{
    if (c->rank) {
        hki_plan_send(p, 0, hki_in(c));
        hki_plan_recv(p, 0, hki_out(c));
        return;
    }
    hki_reduce_all(p, c, hki_out(c), hki_in(c));
    hki_plan_send_all(p, hki_out(c));
}

static hki_cost cost(const hki_call *c)
{
    return hki_cost_messages(c, 2, c->ranks - 1, 2 * (c->ranks - 1));
}

const hki_algo hki_algo_all_reduce_reduce_broadcast = {
    .name = "reduce_broadcast",
    .summary =
        "rank 0 reduces all vectors and sends the result: few messages, rank 0 is the bottleneck",
    .ops = HKI_OP_BIT(HKI_ALL_REDUCE),
    .span = HKI_SPAN_VECTOR,
    .traits = HKI_RANK_ORDER | HKI_REDUCES_ONCE,
    .order = HKI_ORDER_ANY,
    .emit = emit,
    .cost = cost,
};
