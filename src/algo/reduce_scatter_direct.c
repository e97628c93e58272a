/* SPDX-License-Identifier: Apache-2.0
 *
 * Direct reduce-scatter: every rank sends block j to rank j, which reduces all P at once in rank
 * order. 1 round, P-1 messages: T = a + (P-2) o + (P-1) n (b + g). One reduction means one
 * rounding. */
#include "algo/hosts.h"

static void emit(hki_plan *p, const hki_call *c)
{
    uint32_t room[c->ranks];
    hki_hosts k = hki_hosts_flat(c);
    hki_hosts_make_room(p, &k, room, k.size == 1);
    hki_hosts_sum(p, &k);
    hki_hosts_reduce_directly(p, &k);
}

const hki_algo hki_algo_reduce_scatter_direct = {
    .name = "direct",
    .summary = "each rank reduces its own block: one round, one rounding",
    .ops = HKI_OP_BIT(HKI_REDUCE_SCATTER) | HKI_OP_BIT(HKI_REDUCE_SCATTER_V),
    .span = HKI_SPAN_ONE,
    .traits = HKI_RANK_ORDER | HKI_REDUCES_ONCE | HKI_ENCODES,
    .order = HKI_ORDER_ANY,
    .emit = emit,
    .cost = hki_cost_direct,
    .fan_in = hki_hosts_fan_in_flat,
};
