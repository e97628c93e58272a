/* SPDX-License-Identifier: Apache-2.0
 *
 * Direct scan: every rank sends its vector to all higher ranks, and reduces those of the lower ones
 * at once, in rank order. 1 round, T = a + (P-2) o + (P-1) n (b + g). It rounds once, as strict
 * determinism requires. This is the definition of MPI_Scan and MPI_Exscan (MPI 4.1, section 6.11).
 */
#include "algo/order.h"

static void emit(hki_plan *p, const hki_call *c)
{
    const uint32_t me = c->rank, higher = c->ranks - 1 - me, terms = hki_reduced_ranks(c);
    uint32_t peers[c->ranks];
    hki_slice sources[c->ranks];
    for (uint32_t i = 0; i < higher; i++)
        peers[i] = me + 1 + i;
    hki_plan_multicast(p, peers, higher, hki_in(c));
    for (uint32_t r = 0; r < terms; r++)
        sources[r] = r == me ? hki_in(c) : hki_from(r);
    if (terms > 1)
        hki_order_reduce(p, hki_out(c), sources, terms);
    else if (me > 0)
        hki_plan_recv(p, 0, hki_out(c));
    else if (terms == 1)
        hki_plan_copy(p, hki_out(c), hki_in(c));
}

static hki_cost cost(const hki_call *c)
{
    hki_cost exchange = hki_cost_direct(c);
    exchange.total /= 2;
    return exchange;
}

const hki_algo hki_algo_scan_direct = {
    .name = "direct",
    .summary = "every rank sends to all higher ones: one round, one rounding",
    .ops = HKI_OP_BIT(HKI_SCAN) | HKI_OP_BIT(HKI_EXSCAN),
    .span = HKI_SPAN_VECTOR,
    .traits = HKI_RANK_ORDER | HKI_REDUCES_ONCE,
    .order = HKI_ORDER_ANY,
    .emit = emit,
    .cost = cost,
};
