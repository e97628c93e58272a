/* SPDX-License-Identifier: Apache-2.0
 *
 * Direct reduce: every rank sends its vector to the root, which reduces all P at once in rank
 * order. 1 round, (P-1) n bytes into the root: T = a + (P-2) o + (P-1) n (b + g). It is for sums
 * that must be rounded once, which a tree cannot do. */
#include "algo/order.h"

static void emit(hki_plan *p, const hki_call *c)
{
    if (c->rank != c->root) return hki_plan_send(p, c->root, hki_in(c));
    hki_slice src[c->ranks];
    for (uint32_t r = 0; r < c->ranks; r++) {
        src[r] = r == c->rank ? hki_in(c) : hki_from(r);
        if (r == c->rank || !c->decoupling) continue;
        /* Takes each message as it comes, so that it hides none of its sender's later calls. */
        src[r] = hki_plan_temp(p, hki_in(c));
        hki_plan_recv(p, r, src[r]);
    }
    hki_order_reduce(p, hki_out(c), src, c->ranks);
}

const hki_algo hki_algo_reduce_direct = {
    .name = "direct",
    .summary = "every rank sends to the root, which reduces: one round, one rounding",
    .ops = HKI_OP_BIT(HKI_REDUCE),
    .span = HKI_SPAN_VECTOR,
    .traits = HKI_RANK_ORDER | HKI_REDUCES_ONCE | HKI_ENCODES,
    .order = HKI_ORDER_ANY,
    .emit = emit,
    .cost = hki_cost_to_root,
};
