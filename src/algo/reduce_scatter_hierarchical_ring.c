/* SPDX-License-Identifier: Apache-2.0
 *
 * Hierarchical reduce-scatter, by a ring between hosts: H rounds. Every host sends what the other
 * hosts own at most, however its ranks are ordered. */
#include "algo/hosts.h"

static void emit(hki_plan *p, const hki_call *c)
{
    uint32_t room[c->ranks];
    hki_hosts k = hki_hosts_of(c);
    hki_hosts_make_room(p, &k, room, false);
    hki_hosts_sum_by_levels(p, &k);
    hki_hosts_reduce_by_ring(p, &k);
}

static hki_cost cost(const hki_call *c) { return hki_hosts_cost(c, 1, true); }

const hki_algo hki_algo_reduce_scatter_hierarchical_ring = {
    .name = "hierarchical_ring",
    .summary = "on each host, then around a ring of hosts: least bytes between hosts",
    .ops = HKI_OP_BIT(HKI_REDUCE_SCATTER) | HKI_OP_BIT(HKI_REDUCE_SCATTER_V),
    .span = HKI_SPAN_ONE,
    .traits = HKI_BY_HOST,
    .order = HKI_ORDER_RING,
    .emit = emit,
    .cost = cost,
    .fan_in = hki_hosts_fan_in_levels,
};
