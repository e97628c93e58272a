/* SPDX-License-Identifier: Apache-2.0
 *
 * Ring all-reduce: reduce-scatter once around the ring, then all-gather once around the ring.
 * 2(P-1) rounds, and each rank sends 2(P-1)/P of the vector. This is the least possible, but the
 * latency grows with P. Patarasuk & Yuan, JPDC 69(2), 2009. */
#include "algo/hosts.h"

static void emit(hki_plan *p, const hki_call *c)
{
    const hki_hosts k = hki_hosts_apart(c);
    hki_plan_lend_safe(p); /* a result needs every contribution */
    hki_hosts_reduce_by_ring(p, &k);
    hki_hosts_share_results(p, &k, true);
}

static hki_cost cost(const hki_call *c)
{
    return hki_cost_all_reduce(c, 2 * (c->ranks - 1), 2 * (c->ranks - 1));
}

const hki_algo hki_algo_all_reduce_ring = {
    .name = "ring",
    .summary = "twice around a ring: least bytes, latency grows with the ranks",
    .ops = HKI_OP_BIT(HKI_ALL_REDUCE),
    .span = HKI_SPAN_ONE,
    .order = HKI_ORDER_RING,
    .emit = emit,
    .cost = cost,
};
