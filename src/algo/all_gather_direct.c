/* SPDX-License-Identifier: Apache-2.0
 *
 * Direct all-gather: every rank sends its block to all others. 1 round, P-1 messages: T = a + (P-2)
 * o + (P-1) n b. In shared memory the block is written once, and all ranks read it. */
#include "algo/hosts.h"

static void emit(hki_plan *p, const hki_call *c)
{
    const hki_hosts k = hki_hosts_together(c);
    hki_plan_copy(p, hki_out_part(c, c->ranks, c->rank), hki_in(c));
    hki_hosts_spread(p, &k);
}

const hki_algo hki_algo_all_gather_direct = {
    .name = "direct",
    .summary = "every rank sends to every other: one round",
    .ops = HKI_OP_BIT(HKI_ALL_GATHER) | HKI_OP_BIT(HKI_ALL_GATHER_V),
    .span = HKI_SPAN_ONE,
    .emit = emit,
    .cost = hki_cost_direct,
};
