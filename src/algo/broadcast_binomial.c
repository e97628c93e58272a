/* SPDX-License-Identifier: Apache-2.0
 *
 * Binomial broadcast: a rank that has the vector sends it to the roots of smaller and smaller
 * subtrees. The root sends ceil(log2 P) times, and no path is longer than floor(log2 P): T =
 * ceil(log2 P) (a + n b). It is for small vectors. Subtrees are ranges of ranks, which keeps most
 * edges within a host. A decoupled call takes Gloo's tree instead. */
#include "algo/phases.h"

static void emit_gloo_tree(hki_plan *p, const hki_call *c)
{
    uint32_t children[32];
    const uint32_t n = hki_gloo_children(c, children);
    if (c->rank != c->root)
        hki_plan_recv(p, hki_gloo_parent(c, c->rank), hki_out(c));
    else
        hki_plan_copy(p, hki_out(c), hki_in(c));
    if (c->decoupling != HKI_VOTED) return hki_plan_multicast(p, children, n, hki_out(c));
    for (uint32_t k = 0; k < n; k++)
        hki_plan_send(p, children[k], hki_out(c));
}

static void emit(hki_plan *p, const hki_call *c)
{
    if (c->decoupling) return emit_gloo_tree(p, c);
    const uint32_t P = c->ranks, v = (c->rank + P - c->root) % P; /* the tree starts at the root */
    uint32_t child[32], to[32];
    const uint32_t n = hki_binomial_children(P, v, child);

    for (uint32_t i = 0; i < n; i++)
        to[i] = (child[n - 1 - i] + c->root) % P; /* the largest subtree first */
    if (v)
        hki_plan_recv(p, (hki_binomial_parent(v) + c->root) % P, hki_out(c));
    else
        hki_plan_copy(p, hki_out(c), hki_in(c));
    hki_plan_multicast(p, to, n, hki_out(c));
}

static hki_cost cost(const hki_call *c)
{
    const uint64_t P = c->ranks, n = c->count, most = hki_log2_ceil(c->ranks);
    return (hki_cost){.rounds = hki_log2_floor(c->ranks),
                      .messages = most,
                      .busiest = most * n,
                      .total = (P - 1) * n};
}

const hki_algo hki_algo_broadcast_binomial = {
    .name = "binomial",
    .summary = "down a binomial tree: few rounds, whole vectors",
    .ops = HKI_OP_BIT(HKI_BROADCAST),
    .span = HKI_SPAN_VECTOR,
    .emit = emit,
    .cost = cost,
};
