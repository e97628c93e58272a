/* SPDX-License-Identifier: Apache-2.0
 *
 * Hierarchical broadcast for long vectors: along a chain of hosts that begins with the root's.
 * Every host gets the vector once, on as many rails as it has ranks, and its agents send it to the
 * others there. H rounds, pipelined by chunks: T -> n b + H a, also where a chain of ranks would go
 * back and forth between hosts. */
#include "algo/hosts.h"

#define MIN_LOCAL_PART_BYTES 4096

static void emit(hki_plan *p, const hki_call *c)
{
    const hki_hosts k = hki_hosts_of(c);
    uint32_t before, after;
    const uint32_t first = hki_hosts_neighbors(&k, &before, &after);

    if (c->rank == c->root) hki_plan_copy(p, hki_out(c), hki_in(c));
    for (uint32_t rail = 0; rail < hki_out_blocks(c); rail++) {
        /* On the root's host everybody has it from the root. */
        const uint32_t agent = hki_hosts_agent(&k, k.me, rail),
                       source = k.me == first ? c->root : agent;
        const hki_slice x = hki_blocks_of(HKI_OUT, rail, 1);
        if (c->rank != source)
            hki_hosts_broadcast(p, &k, source, x);
        else if (k.me != first)
            hki_plan_recv(p, hki_hosts_agent(&k, before, rail), x);
        if (c->rank == agent && after != first)
            hki_plan_send(p, hki_hosts_agent(&k, after, rail), x);
        if (c->rank == source) hki_hosts_broadcast(p, &k, source, x);
    }
}

/* Within a host, each part costs a FIFO entry for each reader. */
static uint32_t parts(const hki_call *c)
{
    const size_t rails = hki_hosts_rails(c), bytes = c->count * hki_dtype_size(c->dtype);
    const bool by_groups = hki_layout_outermost(c->layout) != c->layout;
    return (uint32_t)(by_groups ? hki_min(rails, 1 + bytes / MIN_LOCAL_PART_BYTES) : rails);
}

const hki_algo hki_algo_broadcast_hierarchical_chain = {
    .name = "hierarchical_chain",
    .summary = "from host to host along a chain: least bytes between hosts, pipelined by chunks",
    .ops = HKI_OP_BIT(HKI_BROADCAST),
    .span = HKI_SPAN_ONE,
    .traits = HKI_BY_HOST,
    .emit = emit,
    .parts = parts,
};
