/* SPDX-License-Identifier: Apache-2.0
 *
 * Recursive-doubling all-reduce: in round i, ranks that differ in bit i exchange whole vectors and
 * reduce them. log2 P rounds if P is a power of two. Otherwise floor(log2 P) + 2: some neighbors
 * first reduce in pairs, and one of each pair gets the result at the end. T = L(a + n b + n g). It
 * has the fewest rounds, so it is for small vectors. Reduced ranks are always a contiguous range,
 * and the lower range comes first, so all ranks compute the same bits. Thakur, Rabenseifner &
 * Gropp, IJHPCA 19(1), 2005. */
#include "algo/phases.h"

static void emit(hki_plan *p, const hki_call *c)
{
    const hki_core k = hki_core_of(c->ranks);
    const uint32_t v = hki_core_member(k, c->rank);
    hki_slice mine = hki_core_enter(p, c, k, hki_out(c));

    /* Before round i `mine` is the reduction of the ranks of members (v with its low i bits
     * cleared) .. + 2^i. */
    for (uint32_t i = 0; mine.n && i < k.bits; i++) {
        const uint32_t peer = hki_core_rank(k, v ^ 1u << i);
        hki_plan_send(p, peer, mine);
        hki_reduce_by_rank(p, c, peer, hki_out(c), mine);
        mine = hki_out(c);
    }
    hki_core_leave(p, c, k, hki_out(c));
}

static hki_cost cost(const hki_call *c)
{
    const hki_core k = hki_core_of(c->ranks);
    return hki_cost_messages(c, hki_core_rounds(k), k.bits + (k.extras > 0),
                             (uint64_t)k.members * k.bits + 2 * k.extras);
}

const hki_algo hki_algo_all_reduce_recursive_doubling = {
    .name = "recursive_doubling",
    .summary = "exchanges whole vectors at doubling distance: fewest rounds, most bytes",
    .ops = HKI_OP_BIT(HKI_ALL_REDUCE),
    .span = HKI_SPAN_VECTOR,
    .traits = HKI_RANK_ORDER,
    .order = HKI_ORDER_DOUBLING,
    .emit = emit,
    .cost = cost,
};
