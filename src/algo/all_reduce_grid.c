/* SPDX-License-Identifier: Apache-2.0
 *
 * All-reduce on a grid of ranks, for many hosts with one rank each: each row adds up directly, then
 * the rows do, and the result goes back the same way. With Q ranks in each of R rows, 4 rounds, 2(Q
 * + R - 2) messages, 2(P-1)/P n bytes: as few bytes as directly, but a rank has messages for about
 * 2 sqrt(P) others instead of all. Every value is rounded twice: the sum of a row, and the sum of
 * the rows. */
#include "algo/hosts.h"

static void emit(hki_plan *p, const hki_call *c)
{
    const hki_hosts k = hki_hosts_rows(c);
    hki_hosts_sum(p, &k);
    hki_hosts_reduce_directly(p, &k);
    hki_hosts_gather_directly(p, &k);
    hki_hosts_spread(p, &k);
    hki_plan_lend_safe(p); /* an agent sends a block after reducing it */
}

static hki_cost cost(const hki_call *c)
{
    const hki_hosts k = hki_hosts_rows(c);
    if (k.n * k.size != c->ranks) return (hki_cost){0};
    return hki_cost_all_reduce(c, 2 * ((k.size > 1) + (k.n > 1)), 2 * (k.size + k.n - 2));
}

const hki_algo hki_algo_all_reduce_grid = {
    .name = "grid",
    .summary = "in rows of ranks, then between the rows: least bytes, four rounds, two roundings",
    .ops = HKI_OP_BIT(HKI_ALL_REDUCE),
    .span = HKI_SPAN_ROWS,
    .traits = HKI_RANK_ORDER | HKI_REDUCES_TWICE,
    .order = HKI_ORDER_ROWS,
    .emit = emit,
    .parts = hki_hosts_parts_of_rows,
    .cost = cost,
    .fan_in = hki_hosts_fan_in_rows,
};
