/* SPDX-License-Identifier: Apache-2.0
 *
 * Hierarchical reduce for long vectors: along a chain of hosts that ends with the root's. The
 * agents of a host reduce what its ranks have together with what the host before sends, and pass it
 * on. Every link carries the vector once. H rounds or one more, pipelined by chunks. */
#include "algo/hosts.h"

/* The agent's part. */
static void reduce_rail(hki_plan *p, const hki_hosts *k, uint32_t rail)
{
    const hki_call *c = k->call;
    uint32_t before, after;
    const uint32_t last = hki_hosts_neighbors(k, &after, &before); /* the sums travel backwards */
    const hki_slice in = hki_blocks_of(HKI_IN, rail, 1), out = hki_blocks_of(HKI_OUT, rail, 1);
    hki_slice src[k->size + 1], sum = in;
    uint32_t n = 0;

    for (uint32_t i = 0; i < k->size; i++)
        src[n++] = i == k->place ? in : hki_from(hki_hosts_rank(k, k->me, i));
    if (before != last) src[n++] = hki_from(hki_hosts_agent(k, before, rail));
    if (n > 1) {
        sum = c->rank == c->root ? out : hki_plan_temp(p, in);
        hki_plan_reduce(p, sum, src, n);
    }
    if (k->me != last) {
        hki_plan_send(p, hki_hosts_agent(k, after, rail), sum);
    } else if (c->rank != c->root) {
        hki_plan_scale(p);
        hki_plan_send(p, c->root, sum);
    }
}

static void emit(hki_plan *p, const hki_call *c)
{
    const hki_hosts k = hki_hosts_of(c);

    for (uint32_t rail = 0; rail < hki_in_blocks(c); rail++) {
        const uint32_t agent = hki_hosts_agent(&k, k.me, rail);
        if (c->rank == agent)
            reduce_rail(p, &k, rail);
        else
            hki_plan_send(p, agent, hki_blocks_of(HKI_IN, rail, 1));
        if (c->rank == c->root && c->rank != agent)
            hki_plan_recv(p, agent, hki_blocks_of(HKI_OUT, rail, 1));
    }
}

const hki_algo hki_algo_reduce_hierarchical_chain = {
    .name = "hierarchical_chain",
    .summary = "from host to host along a chain: least bytes between hosts, pipelined by chunks",
    .ops = HKI_OP_BIT(HKI_REDUCE),
    .span = HKI_SPAN_ONE,
    .traits = HKI_BY_HOST,
    .order = HKI_ORDER_CHAIN,
    .emit = emit,
    .parts = hki_hosts_rails,
};
