/* SPDX-License-Identifier: Apache-2.0
 *
 * Hierarchical all-reduce, by a ring between hosts: 2 (H-1) rounds between H hosts, and 2 more on
 * them. With equal links none is faster for long vectors: a host sends 2 (H-1)/H n to others,
 * however many ranks it has, in any order. By a flat ring it sends up to 2 (P-1)/P n for each rank
 * whose next one is elsewhere. */
#include "algo/hosts.h"

static void emit(hki_plan *p, const hki_call *c)
{
    const hki_hosts k = hki_hosts_of(c);
    hki_hosts_sum_by_levels(p, &k);
    hki_hosts_reduce_by_ring(p, &k);
    hki_hosts_share_results(p, &k, true);
    hki_plan_lend_safe(p); /* an agent sends a block after reducing it */
}

static hki_cost cost(const hki_call *c) { return hki_hosts_cost(c, 2, true); }

const hki_algo hki_algo_all_reduce_hierarchical_ring = {
    .name = "hierarchical_ring",
    .summary = "on each host, then around a ring of hosts, then on each host: least bytes between "
               "hosts",
    .ops = HKI_OP_BIT(HKI_ALL_REDUCE),
    .span = HKI_SPAN_ONE,
    .traits = HKI_BY_HOST,
    .order = HKI_ORDER_RING,
    .emit = emit,
    .parts = hki_hosts_parts_of_long,
    .cost = cost,
    .fan_in = hki_hosts_fan_in_levels,
};
