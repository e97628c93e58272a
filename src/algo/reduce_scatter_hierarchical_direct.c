/* SPDX-License-Identifier: Apache-2.0
 *
 * Hierarchical reduce-scatter in which hosts send to each other directly: two rounds for any number
 * of hosts, and two roundings. */
#include "algo/hosts.h"

static void emit(hki_plan *p, const hki_call *c)
{
    uint32_t room[c->ranks];
    hki_hosts k = hki_hosts_of(c);
    hki_hosts_make_room(p, &k, room, false);
    hki_hosts_sum(p, &k);
    hki_hosts_reduce_directly(p, &k);
}

static hki_cost cost(const hki_call *c) { return hki_hosts_cost(c, 1, false); }

const hki_algo hki_algo_reduce_scatter_hierarchical_direct = {
    .name = "hierarchical_direct",
    .summary = "on each host, then directly between hosts: two rounds, two roundings",
    .ops = HKI_OP_BIT(HKI_REDUCE_SCATTER) | HKI_OP_BIT(HKI_REDUCE_SCATTER_V),
    .span = HKI_SPAN_ONE,
    .traits = HKI_RANK_ORDER | HKI_BY_HOST | HKI_REDUCES_TWICE | HKI_ENCODES,
    .order = HKI_ORDER_ANY,
    .emit = emit,
    .cost = cost,
    .fan_in = hki_hosts_fan_in,
};
