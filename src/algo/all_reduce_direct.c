/* SPDX-License-Identifier: Apache-2.0
 *
 * Direct all-reduce: every rank sends part j of its vector to rank j. Rank j reduces the P parts at
 * once, in rank order, and sends the result to all. 2 rounds, 2(P-1)/P n bytes, 2(P-1) messages. T
 * = 2(a + (P-2) o) + 2(P-1)/P n b + (P-1)/P n g. Each result is one reduction, and is rounded once:
 * 16-bit sums stay in f32 until then, and the bits depend only on the order of ranks. */
#include "algo/hosts.h"

static void emit(hki_plan *p, const hki_call *c)
{
    const hki_hosts k = hki_hosts_flat(c);
    hki_hosts_sum(p, &k);
    hki_hosts_reduce_directly(p, &k);
    /* Only now: told in the owner's turn, a part would stand in its lanes before those that are
     * still to be reduced. */
    hki_hosts_share_results(p, &k, false);
    hki_plan_lend_safe(p); /* an owner sends its part after reducing it */
}

static hki_cost cost(const hki_call *c) { return hki_cost_all_reduce(c, 2, 2 * (c->ranks - 1)); }

const hki_algo hki_algo_all_reduce_direct = {
    .name = "direct",
    .summary =
        "each rank reduces one part and sends it to all: least bytes, two rounds, one rounding",
    .ops = HKI_OP_BIT(HKI_ALL_REDUCE),
    .span = HKI_SPAN_ONE,
    .traits = HKI_RANK_ORDER | HKI_REDUCES_ONCE | HKI_ENCODES,
    .order = HKI_ORDER_ANY,
    .emit = emit,
    .cost = cost,
    .fan_in = hki_hosts_fan_in_flat,
};
