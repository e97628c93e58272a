/* SPDX-License-Identifier: Apache-2.0
 *
 * One-shot all-reduce: every rank sends its vector to all others, and every rank reduces all of
 * them in rank order. 1 round, (P-1) n bytes. T = a + (P-2) o + (P-1) n (b + g). Nothing is faster
 * for a few bytes and a few ranks. */
#include "algo/order.h"

static void emit(hki_plan *p, const hki_call *c)
{
    hki_plan_send_all(p, hki_in(c));
    hki_reduce_all(p, c, hki_out(c), hki_in(c));
}

const hki_algo hki_algo_all_reduce_one_shot = {
    .name = "one_shot",
    .summary = "every rank sends to all, and all reduce: one round, for tiny vectors",
    .ops = HKI_OP_BIT(HKI_ALL_REDUCE),
    .span = HKI_SPAN_VECTOR,
    .traits = HKI_RANK_ORDER | HKI_REDUCES_ONCE,
    .order = HKI_ORDER_ANY,
    .emit = emit,
    .cost = hki_cost_direct,
};
