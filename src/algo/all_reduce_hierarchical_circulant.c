/* SPDX-License-Identifier: Apache-2.0
 *
 * Hierarchical all-reduce with halving skips between hosts (see all_reduce_circulant.c): 2
 * ceil(log2 H) rounds between H hosts, and 2 more on them. A host sends as few bytes as by a ring,
 * in fewer rounds, so it is for vectors of medium size and many hosts. */
#include "algo/hosts.h"
#include "algo/phases.h"

/* Blocks i .. i + n - 1 of a rail. In a vector of several rails they may be two slices, as only a
 * whole buffer wraps around. */
static uint32_t shares(const hki_hosts *k, uint8_t buf, uint32_t rail, uint32_t i, uint32_t n,
                       hki_slice out[2])
{
    const uint32_t H = k->n, from = i % H, ahead = from + n <= H ? n : H - from;
    out[0] = hki_blocks_of(buf, rail * H + from, ahead);
    out[1] = hki_blocks_of(buf, rail * H, n - ahead);
    return n > ahead ? 2 : 1;
}

static void reduce_round(hki_plan *p, const hki_hosts *k, uint32_t j)
{
    const uint32_t H = k->n, half = hki_circulant_skip(H, j + 1),
                   n = hki_circulant_skip(H, j) - half;
    /* A rank alone on its host has no sum of it yet. */
    const uint8_t mine = j || k->size > 1 ? HKI_OUT : HKI_IN;
    hki_slice from[2], to[2];

    for (uint32_t rail = k->place; rail < k->rails; rail += k->size) {
        const uint32_t pieces = shares(k, mine, rail, k->me + half, n, from);
        for (uint32_t i = 0; i < pieces; i++)
            hki_plan_send(p, hki_hosts_agent(k, (k->me + half) % H, rail), from[i]);
    }
    for (uint32_t rail = k->place; rail < k->rails; rail += k->size) {
        if (mine == HKI_IN && half > n) { /* odd: waits for its turn */
            shares(k, HKI_IN, rail, k->me + n, 1, from);
            shares(k, HKI_OUT, rail, k->me + n, 1, to);
            hki_plan_copy(p, to[0], from[0]);
        }
        const uint32_t pieces = shares(k, mine, rail, k->me, n, from);
        shares(k, HKI_OUT, rail, k->me, n, to);
        for (uint32_t i = 0; i < pieces; i++)
            hki_plan_reduce_recv(p, hki_hosts_agent(k, (k->me + H - half) % H, rail), to[i],
                                 from[i]);
    }
    hki_plan_end_round(p);
}

static void gather_round(hki_plan *p, const hki_hosts *k, uint32_t j)
{
    const uint32_t H = k->n, half = hki_circulant_skip(H, j + 1),
                   n = hki_circulant_skip(H, j) - half;
    hki_slice x[2];

    for (uint32_t rail = k->place; rail < k->rails; rail += k->size) {
        const uint32_t pieces = shares(k, HKI_OUT, rail, k->me, n, x);
        for (uint32_t i = 0; i < pieces; i++)
            hki_plan_send(p, hki_hosts_agent(k, (k->me + H - half) % H, rail), x[i]);
    }
    for (uint32_t rail = k->place; rail < k->rails; rail += k->size) {
        const uint32_t pieces = shares(k, HKI_OUT, rail, k->me + half, n, x);
        for (uint32_t i = 0; i < pieces; i++)
            hki_plan_recv(p, hki_hosts_agent(k, (k->me + half) % H, rail), x[i]);
    }
    hki_plan_end_round(p);
}

static void emit(hki_plan *p, const hki_call *c)
{
    const uint32_t rounds = hki_log2_ceil(hki_hosts_of(c).n);
    hki_hosts k = hki_hosts_of(c);
    k.by_rank = false;
    k.whole_rails = true;

    hki_hosts_sum_by_levels(p, &k);
    for (uint32_t j = 0; j < rounds; j++)
        reduce_round(p, &k, j);
    for (uint32_t j = rounds; j-- > 0;)
        gather_round(p, &k, j);
    hki_hosts_spread(p, &k);
}

const hki_algo hki_algo_all_reduce_hierarchical_circulant = {
    .name = "hierarchical_circulant",
    .summary = "as hierarchical_ring, with halving skips between hosts: fewer rounds",
    .ops = HKI_OP_BIT(HKI_ALL_REDUCE),
    .span = HKI_SPAN_HOSTS,
    .traits = HKI_BY_HOST,
    .order = HKI_ORDER_CIRCULANT,
    .emit = emit,
    .parts = hki_hosts_parts,
    .fan_in = hki_hosts_fan_in_levels,
};
