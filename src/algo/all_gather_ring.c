/* SPDX-License-Identifier: Apache-2.0
 *
 * Ring all-gather: all blocks travel once around the ring. P-1 rounds, and each rank sends P-1
 * blocks of n: T = (P-1)(a + n b). Only neighbors exchange data. Patarasuk & Yuan, JPDC 69(2),
 * 2009. */
#include "algo/hosts.h"

static void emit(hki_plan *p, const hki_call *c)
{
    const hki_hosts k = hki_hosts_apart(c);
    hki_plan_copy(p, hki_out_part(c, c->ranks, c->rank), hki_in(c));
    hki_hosts_gather_by_ring(p, &k);
}

static hki_cost cost(const hki_call *c) { return hki_cost_exchange(c, c->ranks - 1, c->ranks - 1); }

const hki_algo hki_algo_all_gather_ring = {
    .name = "ring",
    .summary = "once around a ring: least bytes, each rank sends to one other",
    .ops = HKI_OP_BIT(HKI_ALL_GATHER) | HKI_OP_BIT(HKI_ALL_GATHER_V),
    .span = HKI_SPAN_ONE,
    .emit = emit,
    .cost = cost,
};
