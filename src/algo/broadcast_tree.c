/* SPDX-License-Identifier: Apache-2.0
 *
 * Broadcasts of whole vectors down a tree.
 *
 * Binomial: a rank sends to the roots of smaller and smaller subtrees. The root sends ceil(log2 P)
 * times, and no path is longer than floor(log2 P): T = ceil(log2 P) (a + n b). It is for small
 * vectors. Subtrees are ranges of ranks, which keeps most edges within a host. A decoupled call
 * takes Gloo's tree instead.
 *
 * Chain: every rank sends to the next one. P-1 rounds, pipelined by chunks: T -> n b + (P-1) a. It
 * is for long vectors and few ranks.
 *
 * Direct: the root sends to every rank. 1 round: T = a + (P-2) o + (P-1) n b. It is for small
 * vectors on high-latency links. */
#include "algo/phases.h"

/* Brings the vector to the output: the root's from its input, and the others' from `parent`. */
static void fetch(hki_plan *p, const hki_call *c, uint32_t parent)
{
    if (c->rank == c->root)
        hki_plan_copy(p, hki_out(c), hki_in(c));
    else
        hki_plan_recv(p, parent, hki_out(c));
}

static void emit_gloo_tree(hki_plan *p, const hki_call *c)
{
    uint32_t children[32];
    const uint32_t n = hki_gloo_children(c, children);
    fetch(p, c, c->rank == c->root ? c->root : hki_gloo_parent(c, c->rank));
    if (c->decoupling != HKI_VOTED) return hki_plan_multicast(p, children, n, hki_out(c));
    for (uint32_t k = 0; k < n; k++)
        hki_plan_send(p, children[k], hki_out(c));
}

static void emit_binomial(hki_plan *p, const hki_call *c)
{
    if (c->decoupling) return emit_gloo_tree(p, c);
    const uint32_t P = c->ranks, v = (c->rank + P - c->root) % P; /* the tree starts at the root */
    uint32_t child[32], to[32];
    const uint32_t n = hki_binomial_children(P, v, child);

    for (uint32_t i = 0; i < n; i++)
        to[i] = (child[n - 1 - i] + c->root) % P; /* the largest subtree first */
    fetch(p, c, (hki_binomial_parent(v) + c->root) % P);
    hki_plan_multicast(p, to, n, hki_out(c));
}

static void emit_chain(hki_plan *p, const hki_call *c)
{
    const uint32_t next = (c->rank + 1) % c->ranks;
    fetch(p, c, (c->rank + c->ranks - 1) % c->ranks);
    if (next != c->root) hki_plan_send(p, next, hki_out(c));
}

static void emit_direct(hki_plan *p, const hki_call *c)
{
    fetch(p, c, c->root);
    if (c->rank == c->root) hki_plan_send_all(p, hki_out(c));
}

static hki_cost cost_of_binomial(const hki_call *c)
{
    return hki_cost_messages(c, hki_log2_floor(c->ranks), hki_log2_ceil(c->ranks), c->ranks - 1);
}

const hki_algo hki_algo_broadcast_binomial = {
    .name = "binomial",
    .summary = "down a binomial tree: few rounds, whole vectors",
    .ops = HKI_OP_BIT(HKI_BROADCAST),
    .span = HKI_SPAN_VECTOR,
    .emit = emit_binomial,
    .cost = cost_of_binomial,
};

const hki_algo hki_algo_broadcast_chain = {
    .name = "chain",
    .summary = "from rank to rank along a chain: least bytes, pipelined by chunks",
    .ops = HKI_OP_BIT(HKI_BROADCAST),
    .span = HKI_SPAN_VECTOR,
    .emit = emit_chain,
    .cost = hki_cost_chain,
};

const hki_algo hki_algo_broadcast_direct = {
    .name = "direct",
    .summary = "the root sends to every rank: one round",
    .ops = HKI_OP_BIT(HKI_BROADCAST),
    .span = HKI_SPAN_VECTOR,
    .emit = emit_direct,
    .cost = hki_cost_from_root,
};
