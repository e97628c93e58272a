/* SPDX-License-Identifier: Apache-2.0
 *
 * Rings. In a reduce-scatter partial results travel once around the ring, and in an all-gather all
 * blocks do. Either has P-1 rounds, in which each rank sends a block of n to its neighbor:
 * T = (P-1)(a + n b), and (P-1) n g for the sums. An all-reduce does both, with the same sums.
 * Each rank sends 2(P-1)/P of the vector. This is the least possible, but the latency grows with P.
 * Patarasuk & Yuan, JPDC 69(2), 2009.
 *
 * A hierarchical ring connects H hosts: H-1 rounds between them for each phase, and one on them.
 * With equal links no all-reduce is faster for long vectors: a host sends 2 (H-1)/H n to others,
 * however many ranks it has, in any order. By a flat ring it sends up to 2 (P-1)/P n for each rank
 * whose next one is elsewhere. A ring is right also where hosts own unequal parts: in an all-gather
 * of 1+1+1+5 ranks a host sends 7/8 of all data at most, and 15/8 if hosts send directly. */
#include "algo/hosts.h"

static void emit(hki_plan *p, const hki_call *c)
{
    hki_hosts k = hki_hosts_apart(c);
    k.reuses_room = c->op == HKI_REDUCE_SCATTER;
    hki_hosts_emit(p, k, true);
}

static void emit_by_host(hki_plan *p, const hki_call *c)
{
    hki_hosts_emit(p, hki_hosts_of(c), true);
}

static hki_cost cost(const hki_call *c) { return hki_cost_phases(c, c->ranks - 1, c->ranks - 1); }
static hki_cost cost_by_host(const hki_call *c) { return hki_hosts_cost(c, true); }

const hki_algo hki_algo_all_gather_ring = {
    .name = "ring",
    .summary = "once around a ring: least bytes, each rank sends to one other",
    .ops = HKI_OP_BIT(HKI_ALL_GATHER) | HKI_OP_BIT(HKI_ALL_GATHER_V),
    .span = HKI_SPAN_ONE,
    .emit = emit,
    .cost = cost,
};

const hki_algo hki_algo_reduce_scatter_ring = {
    .name = "ring",
    .summary = "once around a ring: least bytes, each rank sends to one other",
    .ops = HKI_OP_BIT(HKI_REDUCE_SCATTER) | HKI_OP_BIT(HKI_REDUCE_SCATTER_V),
    .span = HKI_SPAN_ONE,
    .order = HKI_ORDER_RING,
    .emit = emit,
    .cost = cost,
};

const hki_algo hki_algo_all_reduce_ring = {
    .name = "ring",
    .summary = "twice around a ring: least bytes, latency grows with the ranks",
    .ops = HKI_OP_BIT(HKI_ALL_REDUCE),
    .span = HKI_SPAN_ONE,
    .order = HKI_ORDER_RING,
    .emit = emit,
    .cost = cost,
};

const hki_algo hki_algo_all_gather_hierarchical_ring = {
    .name = "hierarchical_ring",
    .summary = "around a ring of hosts, then on each host: least bytes between hosts",
    .ops = HKI_OP_BIT(HKI_ALL_GATHER) | HKI_OP_BIT(HKI_ALL_GATHER_V),
    .span = HKI_SPAN_ONE,
    .traits = HKI_BY_HOST,
    .emit = emit_by_host,
    .cost = cost_by_host,
};

const hki_algo hki_algo_reduce_scatter_hierarchical_ring = {
    .name = "hierarchical_ring",
    .summary = "on each host, then around a ring of hosts: least bytes between hosts",
    .ops = HKI_OP_BIT(HKI_REDUCE_SCATTER) | HKI_OP_BIT(HKI_REDUCE_SCATTER_V),
    .span = HKI_SPAN_ONE,
    .traits = HKI_BY_HOST,
    .order = HKI_ORDER_RING,
    .emit = emit_by_host,
    .cost = cost_by_host,
    .fan_in = hki_hosts_fan_in_levels,
};

const hki_algo hki_algo_all_reduce_hierarchical_ring = {
    .name = "hierarchical_ring",
    .summary = "on each host, then around a ring of hosts, then on each host: least bytes between "
               "hosts",
    .ops = HKI_OP_BIT(HKI_ALL_REDUCE),
    .span = HKI_SPAN_ONE,
    .traits = HKI_BY_HOST,
    .order = HKI_ORDER_RING,
    .emit = emit_by_host,
    .parts = hki_hosts_parts_of_long,
    .cost = cost_by_host,
    .fan_in = hki_hosts_fan_in_levels,
};
