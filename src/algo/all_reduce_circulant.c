/* SPDX-License-Identifier: Apache-2.0
 *
 * Circulant-graph all-reduce: reduce-scatter with skips ceil(P/2), ceil(P/4), .. 1, then all-gather
 * with the same skips backwards. For every P it has the fewest rounds, 2 ceil(log2 P), and each
 * rank sends the fewest bytes, 2(P-1)/P n. T = 2L a + 2(P-1)/P n b + (P-1)/P n g. Ranks are not
 * combined in order, so the operator must commute. J. L. Traff, "Optimal, non-pipelined
 * reduce-scatter and allreduce algorithms", arXiv:2410.14234, 2024. */
#include "algo/phases.h"

static void emit(hki_plan *p, const hki_call *c)
{
    const uint32_t P = c->ranks, me = c->rank;
    hki_circulant_reduce_scatter(p, c, hki_out_parts(c, me, (P + 1) / 2), hki_out_part(c, P, me));
    hki_circulant_all_gather(p, c);
}

static hki_cost cost(const hki_call *c)
{
    return hki_cost_all_reduce(c, 2 * hki_circulant_rounds(c->ranks), 2 * hki_log2_ceil(c->ranks));
}

const hki_algo hki_algo_all_reduce_circulant = {
    .name = "circulant",
    .summary = "halving skips around a ring: fewest rounds and least bytes for any number of ranks",
    .ops = HKI_OP_BIT(HKI_ALL_REDUCE),
    .span = HKI_SPAN_HALF,
    .order = HKI_ORDER_CIRCULANT,
    .emit = emit,
    .cost = cost,
};
