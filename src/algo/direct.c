/* SPDX-License-Identifier: Apache-2.0
 *
 * Direct exchange of blocks. In a reduce-scatter every rank sends block j to rank j, which reduces
 * all P at once in rank order. In an all-gather every rank sends its block to all others; in shared
 * memory it is written once, and all ranks read it. Either has 1 round and P-1 messages:
 * T = a + (P-2) o + (P-1) n b, and (P-1) n g for the sums. An all-reduce does both, with blocks of
 * n/P. Each result is one reduction, and is rounded once: 16-bit sums stay in f32 until then, and
 * the bits depend only on the order of ranks.
 *
 * In the hierarchical form hosts send to each other directly: 2 rounds for each phase, for any
 * number of hosts. Every value is rounded twice at most: the sum of a host, and the sum of the
 * hosts. For long vectors and many hosts the ring is faster, because each link then has one sender.
 * But where links differ, hosts own parts in proportion to them, and no all-reduce is faster on one
 * switch.
 *
 * A grid is the same with R rows of Q ranks for hosts, and is for many hosts with one rank each.
 * 4 rounds, 2(Q + R - 2) messages, 2(P-1)/P n bytes: as few bytes as directly, but a rank has
 * messages for about 2 sqrt(P) others instead of all. */
#include "algo/hosts.h"

static void emit(hki_plan *p, const hki_call *c)
{
    hki_hosts k = hki_op_reduces(c->op) ? hki_hosts_flat(c) : hki_hosts_together(c);
    k.reuses_room = k.size == 1;
    hki_hosts_emit(p, k, false);
}

static void emit_by_host(hki_plan *p, const hki_call *c)
{
    hki_hosts_emit(p, c->op == HKI_ALL_REDUCE ? hki_hosts_by_rate(c) : hki_hosts_of(c), false);
}

static void emit_grid(hki_plan *p, const hki_call *c)
{
    hki_hosts_emit(p, hki_hosts_rows(c), false);
}

static hki_cost cost(const hki_call *c) { return hki_cost_phases(c, 1, c->ranks - 1); }

static hki_cost cost_by_host(const hki_call *c)
{
    hki_cost k = hki_hosts_cost(c, false);
    if (c->op == HKI_ALL_REDUCE) k.messages *= hki_hosts_halves(c);
    return k;
}

static hki_cost cost_of_grid(const hki_call *c)
{
    const hki_hosts k = hki_hosts_rows(c);
    if (k.n * k.size != c->ranks) return (hki_cost){0};
    return hki_cost_phases(c, (k.size > 1) + (k.n > 1), k.size + k.n - 2);
}

const hki_algo hki_algo_all_gather_direct = {
    .name = "direct",
    .summary = "every rank sends to every other: one round",
    .ops = HKI_OP_BIT(HKI_ALL_GATHER) | HKI_OP_BIT(HKI_ALL_GATHER_V),
    .span = HKI_SPAN_ONE,
    .emit = emit,
    .cost = cost,
};

const hki_algo hki_algo_reduce_scatter_direct = {
    .name = "direct",
    .summary = "each rank reduces its own block: one round, one rounding",
    .ops = HKI_OP_BIT(HKI_REDUCE_SCATTER) | HKI_OP_BIT(HKI_REDUCE_SCATTER_V),
    .span = HKI_SPAN_ONE,
    .traits = HKI_RANK_ORDER | HKI_REDUCES_ONCE | HKI_ENCODES,
    .order = HKI_ORDER_ANY,
    .emit = emit,
    .cost = cost,
    .fan_in = hki_hosts_fan_in_flat,
};

const hki_algo hki_algo_all_reduce_direct = {
    .name = "direct",
    .summary =
        "each rank reduces one part and sends it to all: least bytes, two rounds, one rounding",
    .ops = HKI_OP_BIT(HKI_ALL_REDUCE),
    .span = HKI_SPAN_ONE,
    .traits = HKI_RANK_ORDER | HKI_REDUCES_ONCE | HKI_ENCODES,
    .order = HKI_ORDER_ANY,
    .emit = emit,
    .cost = cost,
    .fan_in = hki_hosts_fan_in_flat,
};

const hki_algo hki_algo_reduce_scatter_hierarchical_direct = {
    .name = "hierarchical_direct",
    .summary = "on each host, then directly between hosts: two rounds, two roundings",
    .ops = HKI_OP_BIT(HKI_REDUCE_SCATTER) | HKI_OP_BIT(HKI_REDUCE_SCATTER_V),
    .span = HKI_SPAN_ONE,
    .traits = HKI_RANK_ORDER | HKI_BY_HOST | HKI_REDUCES_TWICE | HKI_ENCODES,
    .order = HKI_ORDER_ANY,
    .emit = emit_by_host,
    .cost = cost_by_host,
    .fan_in = hki_hosts_fan_in,
};

const hki_algo hki_algo_all_reduce_hierarchical_direct = {
    .name = "hierarchical_direct",
    .summary = "on each host, then directly between hosts, then on each host: four rounds, two "
               "roundings",
    .ops = HKI_OP_BIT(HKI_ALL_REDUCE),
    .span = HKI_SPAN_SHARE,
    .traits = HKI_RANK_ORDER | HKI_BY_HOST | HKI_REDUCES_TWICE | HKI_ENCODES,
    .order = HKI_ORDER_ANY,
    .emit = emit_by_host,
    .parts = hki_hosts_parts_by_rate,
    .cost = cost_by_host,
    .fan_in = hki_hosts_fan_in,
};

const hki_algo hki_algo_all_reduce_grid = {
    .name = "grid",
    .summary = "in rows of ranks, then between the rows: least bytes, four rounds, two roundings",
    .ops = HKI_OP_BIT(HKI_ALL_REDUCE),
    .span = HKI_SPAN_ROWS,
    .traits = HKI_RANK_ORDER | HKI_REDUCES_TWICE,
    .order = HKI_ORDER_ROWS,
    .emit = emit_grid,
    .parts = hki_hosts_parts_of_rows,
    .cost = cost_of_grid,
    .fan_in = hki_hosts_fan_in_rows,
};
