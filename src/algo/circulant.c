/* SPDX-License-Identifier: Apache-2.0
 *
 * Circulant graphs. A reduce-scatter has skips ceil(P/2), ceil(P/4), .. 1. That is L = ceil(log2 P)
 * rounds and P-1 blocks of n sent by each rank, both optimal, for every P: T = L a + (P-1) n (b +
 * g). An all-reduce has the same sums, and then an all-gather with the same skips backwards:
 * T = 2L a + 2(P-1)/P n b + (P-1)/P n g. Ranks are not combined in order, so the operator must
 * commute. J. L. Traff, "Optimal, non-pipelined reduce-scatter and allreduce algorithms",
 * arXiv:2410.14234, 2024.
 *
 * The hierarchical all-reduce has 2 ceil(log2 H) rounds between H hosts, and 2 more on them. A host
 * sends as few bytes as by a ring, in fewer rounds, so it is for vectors of medium size and many
 * hosts. In the flat algorithms each rank is a host of its own. */
#include "algo/hosts.h"
#include "algo/phases.h"

/* Finds shares i .. i + n - 1 of a rail, counted from this host's, with which TEMP begins. Returns
 * the number of slices: only a whole buffer wraps around, so a rail may need two. */
static uint32_t shares(const hki_hosts *k, uint8_t buf, uint32_t rail, uint32_t i, uint32_t n,
                       hki_slice out[2])
{
    const uint32_t H = k->n, from = buf == HKI_TEMP ? i : (k->me + i) % H,
                   ahead = k->whole_rails && from + n > H ? H - from : n;
    out[0] = hki_blocks_of(buf, rail * H + from, ahead);
    out[1] = hki_blocks_of(buf, rail * H, n - ahead);
    return n > ahead ? 2 : 1;
}

/* Calls `step` with those shares of this rank's rails, and their agents `skip` hosts further. */
static void transfer(hki_plan *p, const hki_hosts *k, void (*step)(hki_plan *, uint32_t, hki_slice),
                     uint32_t skip, uint8_t buf, uint32_t first, uint32_t n)
{
    hki_slice x[2];
    for (uint32_t rail = k->place; rail < k->rails; rail += k->size) {
        const uint32_t pieces = shares(k, buf, rail, first, n, x);
        for (uint32_t i = 0; i < pieces; i++)
            step(p, hki_hosts_agent(k, (k->me + skip) % k->n, rail), x[i]);
    }
}

/* Before round j only the partial sums of shares 0 .. half + n - 1 matter. The upper n go to the
 * host `half` further, for which they are the first n. Sums are kept in the buffer `sums`. */
static void reduce_round(hki_plan *p, const hki_hosts *k, uint8_t sums, uint32_t j)
{
    const uint32_t H = k->n, half = hki_circulant_skip(H, j + 1),
                   n = hki_circulant_skip(H, j) - half;
    /* A rank alone on its host has no sum of it yet. */
    const uint8_t mine = j || k->size > 1 ? sums : HKI_IN;
    hki_slice from[2], to[2];

    transfer(p, k, hki_plan_send, half, mine, half, n);
    for (uint32_t rail = k->place; rail < k->rails; rail += k->size) {
        if (mine == HKI_IN && half > n) { /* odd: waits for its turn */
            shares(k, HKI_IN, rail, n, 1, from);
            shares(k, sums, rail, n, 1, to);
            hki_plan_copy(p, to[0], from[0]);
        }
        const uint32_t pieces = shares(k, mine, rail, 0, n, from);
        shares(k, sums, rail, 0, n, to);
        if (sums == HKI_TEMP && half == 1) to[0] = hki_out(k->call);
        for (uint32_t i = 0; i < pieces; i++)
            hki_plan_reduce_recv(p, hki_hosts_agent(k, (k->me + H - half) % H, rail), to[i],
                                 from[i]);
    }
    hki_plan_end_round(p);
}

void hki_hosts_gather_by_circulant(hki_plan *p, const hki_hosts *k)
{
    /* Before round j shares 0 .. half - 1 are here, and after it n more. */
    for (uint32_t j = hki_log2_ceil(k->n); j-- > 0;) {
        const uint32_t half = hki_circulant_skip(k->n, j + 1),
                       n = hki_circulant_skip(k->n, j) - half;
        transfer(p, k, hki_plan_send, k->n - half, HKI_OUT, 0, n);
        transfer(p, k, hki_plan_recv, half, HKI_OUT, half, n);
        hki_plan_end_round(p);
    }
}

static void emit_phases(hki_plan *p, const hki_hosts *k)
{
    const hki_call *c = k->call;
    const uint8_t sums = c->op == HKI_ALL_REDUCE ? HKI_OUT : HKI_TEMP;
    if (sums == HKI_TEMP) hki_plan_temp(p, hki_in_parts(c, c->rank, (c->ranks + 1) / 2));
    hki_hosts_sum(p, k, true);
    for (uint32_t j = 0; j < hki_log2_ceil(k->n); j++)
        reduce_round(p, k, sums, j);
    if (c->op != HKI_ALL_REDUCE) return;
    hki_hosts_gather_by_circulant(p, k);
    hki_hosts_spread(p, k);
}

static void emit(hki_plan *p, const hki_call *c)
{
    const hki_hosts k = hki_hosts_apart(c);
    emit_phases(p, &k);
}

static void emit_by_host(hki_plan *p, const hki_call *c)
{
    hki_hosts k = hki_hosts_of(c);
    k.by_rank = false;
    k.whole_rails = true;
    emit_phases(p, &k);
}

static hki_cost cost(const hki_call *c)
{
    return hki_cost_phases(c, hki_circulant_rounds(c->ranks), hki_log2_ceil(c->ranks));
}

const hki_algo hki_algo_reduce_scatter_circulant = {
    .name = "circulant",
    .summary = "halving skips around a ring: fewest rounds and least bytes for any number of ranks",
    .ops = HKI_OP_BIT(HKI_REDUCE_SCATTER) | HKI_OP_BIT(HKI_REDUCE_SCATTER_V),
    .span = HKI_SPAN_HALF,
    .order = HKI_ORDER_CIRCULANT,
    .emit = emit,
    .cost = cost,
};

const hki_algo hki_algo_all_reduce_circulant = {
    .name = "circulant",
    .summary = "halving skips around a ring: fewest rounds and least bytes for any number of ranks",
    .ops = HKI_OP_BIT(HKI_ALL_REDUCE),
    .span = HKI_SPAN_HALF,
    .order = HKI_ORDER_CIRCULANT,
    .emit = emit,
    .cost = cost,
};

const hki_algo hki_algo_all_reduce_hierarchical_circulant = {
    .name = "hierarchical_circulant",
    .summary = "as hierarchical_ring, with halving skips between hosts: fewer rounds",
    .ops = HKI_OP_BIT(HKI_ALL_REDUCE),
    .span = HKI_SPAN_HOSTS,
    .traits = HKI_BY_HOST,
    .order = HKI_ORDER_CIRCULANT,
    .emit = emit_by_host,
    .parts = hki_hosts_parts,
    .fan_in = hki_hosts_fan_in_levels,
};
