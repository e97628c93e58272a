/* SPDX-License-Identifier: Apache-2.0
 *
 * Ring reduce-scatter: partial results travel once around the ring. P-1 rounds, and each rank sends
 * P-1 blocks of n: T = (P-1)(a + n b + n g). It computes the same sums as the ring all-reduce.
 * Patarasuk & Yuan, JPDC 69(2), 2009. */
#include "algo/hosts.h"

static void emit(hki_plan *p, const hki_call *c)
{
    uint32_t room[c->ranks];
    hki_hosts k = hki_hosts_apart(c);
    hki_hosts_make_room(p, &k, room, c->op == HKI_REDUCE_SCATTER);
    hki_hosts_reduce_by_ring(p, &k);
}

static hki_cost cost(const hki_call *c) { return hki_cost_exchange(c, c->ranks - 1, c->ranks - 1); }

const hki_algo hki_algo_reduce_scatter_ring = {
    .name = "ring",
    .summary = "once around a ring: least bytes, each rank sends to one other",
    .ops = HKI_OP_BIT(HKI_REDUCE_SCATTER) | HKI_OP_BIT(HKI_REDUCE_SCATTER_V),
    .span = HKI_SPAN_ONE,
    .order = HKI_ORDER_RING,
    .emit = emit,
    .cost = cost,
};
