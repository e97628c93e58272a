/* SPDX-License-Identifier: Apache-2.0
 *
 * Direct barrier: every rank signals all others. 1 round, P-1 messages: T = a + (P-2) o. It is for
 * few ranks on high-latency links. */
#include "algo/algo.h"

static void emit(hki_plan *p, const hki_call *c)
{
    for (uint32_t k = 1; k < c->ranks; k++)
        hki_plan_post(p, 0, (c->rank + k) % c->ranks);
    for (uint32_t k = 1; k < c->ranks; k++)
        hki_plan_await(p, 1, (c->rank + c->ranks - k) % c->ranks);
}

static hki_cost cost(const hki_call *c)
{
    return (hki_cost){.rounds = 1, .messages = c->ranks - 1};
}

const hki_algo hki_algo_barrier_direct = {
    .name = "direct",
    .summary = "every rank signals every other: one round",
    .ops = HKI_OP_BIT(HKI_BARRIER),
    .span = HKI_SPAN_ONE,
    .emit = emit,
    .cost = cost,
};
