/* SPDX-License-Identifier: Apache-2.0
 *
 * Recursive-doubling scan: in round i, each rank sends its partial result to the rank 2^i above it.
 * T = ceil(log2 P)(a + n b + n g), so it is for small vectors. An exclusive scan first shifts the
 * inputs up by one rank, and then scans over ranks 1 to P - 1. Hillis & Steele, "Data Parallel
 * Algorithms", CACM 29(12), 1986. */
#include "algo/algo.h"

/* Returns the lowest rank that has a result. */
static uint32_t first_rank(const hki_call *c) { return c->op == HKI_EXSCAN; }

static void emit(hki_plan *p, const hki_call *c)
{
    const uint32_t P = c->ranks, me = c->rank, first = first_rank(c);
    hki_slice mine = hki_in(c);
    if (c->op == HKI_EXSCAN) {
        if (me + 1 < P) hki_plan_send(p, me + 1, mine);
        if (me == 0) return;
        mine = hki_out(c);
        hki_plan_recv(p, me - 1, mine);
    }
    for (uint32_t distance = 1; distance < P - first; distance *= 2) {
        if (me + distance < P) hki_plan_send(p, me + distance, mine);
        if (me < first + distance) continue;
        hki_plan_recv_reduce(p, me - distance, hki_out(c), mine);
        mine = hki_out(c);
    }
    hki_plan_copy(p, hki_out(c), mine);
}

static hki_cost cost(const hki_call *c)
{
    const uint32_t shifts = first_rank(c), members = c->ranks - shifts;
    const uint64_t doublings = hki_log2_ceil(members), most = shifts + doublings;
    return hki_cost_messages(c, shifts + hki_log2_floor(members), most,
                             most * members - ((1U << doublings) - 1));
}

const hki_algo hki_algo_scan_recursive_doubling = {
    .name = "recursive_doubling",
    .summary = "sends whole vectors at doubling distance: few rounds",
    .ops = HKI_OP_BIT(HKI_SCAN) | HKI_OP_BIT(HKI_EXSCAN),
    .span = HKI_SPAN_VECTOR,
    .traits = HKI_RANK_ORDER,
    .order = HKI_ORDER_PREFIX,
    .emit = emit,
    .cost = cost,
};
