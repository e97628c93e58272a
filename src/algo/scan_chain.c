/* SPDX-License-Identifier: Apache-2.0
 *
 * Pipelined chain scan: each rank receives the prefix of the ranks before it, adds its input and
 * sends the result on. P - 1 rounds, but chunks follow one another and each rank sends one vector:
 * with K chunks, T = (P - 2 + K)(a + n/K (b + g)). It is for large vectors. The linear pipeline of
 * Sanders & Träff, "Parallel Prefix (Scan) Algorithms for MPI", EuroPVM/MPI 2006. */
#include "algo/algo.h"

static void emit_exclusive(hki_plan *p, const hki_call *c)
{
    if (c->rank == 0) return hki_plan_send(p, 1, hki_in(c));
    if (c->rank + 1 == c->ranks) return hki_plan_recv(p, c->rank - 1, hki_out(c));
    /* In place, the prefix must not replace the input before that is reduced. */
    const hki_slice prefix = c->in_place ? hki_plan_temp(p, hki_in(c)) : hki_out(c);
    const hki_slice next = hki_plan_temp(p, hki_in(c));
    hki_plan_recv(p, c->rank - 1, prefix);
    hki_plan_reduce(p, next, (hki_slice[]){prefix, hki_in(c)}, 2);
    hki_plan_send(p, c->rank + 1, next);
    hki_plan_copy(p, hki_out(c), prefix);
}

static void emit(hki_plan *p, const hki_call *c)
{
    if (c->op == HKI_EXSCAN) return emit_exclusive(p, c);
    if (c->rank == 0)
        hki_plan_copy(p, hki_out(c), hki_in(c));
    else
        hki_plan_recv_reduce(p, c->rank - 1, hki_out(c), hki_in(c));
    if (c->rank + 1 < c->ranks) hki_plan_send(p, c->rank + 1, hki_out(c));
}

const hki_algo hki_algo_scan_chain = {
    .name = "chain",
    .summary = "from rank to rank along a chain: least bytes, pipelined by chunks",
    .ops = HKI_OP_BIT(HKI_SCAN) | HKI_OP_BIT(HKI_EXSCAN),
    .span = HKI_SPAN_VECTOR,
    .traits = HKI_RANK_ORDER,
    .emit = emit,
    .cost = hki_cost_chain,
};
