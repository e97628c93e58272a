/* SPDX-License-Identifier: Apache-2.0
 *
 * Hierarchical all-reduce in which hosts send to each other directly: 4 rounds for any number of
 * hosts. Every value is rounded twice at most: the sum of a host, and the sum of the hosts. For
 * long vectors and many hosts the ring is faster, because each link then has one sender. But where
 * links differ, hosts own parts in proportion to them, and no algorithm is faster on one switch. */
#include "algo/hosts.h"

static void emit(hki_plan *p, const hki_call *c)
{
    const hki_hosts k = hki_hosts_by_rate(c);
    hki_hosts_sum(p, &k);
    hki_hosts_reduce_directly(p, &k);
    hki_hosts_share_results(p, &k, false);
    hki_plan_lend_safe(p); /* an agent sends a block after reducing it */
}

static hki_cost cost(const hki_call *c)
{
    hki_cost k = hki_hosts_cost(c, 2, false);
    k.messages *= hki_hosts_halves(c);
    return k;
}

const hki_algo hki_algo_all_reduce_hierarchical_direct = {
    .name = "hierarchical_direct",
    .summary = "on each host, then directly between hosts, then on each host: four rounds, two "
               "roundings",
    .ops = HKI_OP_BIT(HKI_ALL_REDUCE),
    .span = HKI_SPAN_SHARE,
    .traits = HKI_RANK_ORDER | HKI_BY_HOST | HKI_REDUCES_TWICE | HKI_ENCODES,
    .order = HKI_ORDER_ANY,
    .emit = emit,
    .parts = hki_hosts_parts_by_rate,
    .cost = cost,
    .fan_in = hki_hosts_fan_in,
};
