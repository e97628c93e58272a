/* SPDX-License-Identifier: Apache-2.0
 *
 * For tests: the plans of all ranks of one call. */
#ifndef HKI_PLANS_TEST_H
#define HKI_PLANS_TEST_H

#include "algo/algo.h"

enum { MOST_RANKS = 65 };

/* A call as all ranks make it; rank is filled in for each. Vector variants: length(shape, P, from,
 * to) elements a block. */
typedef struct world_call {
    hki_call call;
    unsigned shape;
} world_call;

typedef struct world_plans {
    hki_plan plan[MOST_RANKS], *at[MOST_RANKS];
} world_plans;

static inline hki_reduction sum_of(uint32_t ranks, hki_scaling scaling, bool commutes)
{
    return (hki_reduction){.op = HKI_SUM,
                           .scaling = scaling,
                           .divisor = ranks,
                           .factor = 0.5,
                           .commutes = commutes};
}

/* A call on f32 whose reduction is a sum that commutes. */
static inline world_call f32_call(hki_op op, uint32_t ranks, size_t count, hki_scaling scaling)
{
    const hki_reduction red = sum_of(ranks, scaling, true);
    return (world_call){
        .call = {.op = op, .ranks = ranks, .dtype = HK_F32, .count = count, .red = red}};
}

/* Elements that `from` has for `to`; all_gather_v, gather_v: from's block; reduce_scatter_v,
 * scatter_v: to's block. */
static inline size_t block_length(const world_call *w, uint32_t from, uint32_t to)
{
    const bool scatters = w->call.op == HKI_REDUCE_SCATTER_V || w->call.op == HKI_SCATTER_V;
    const uint32_t P = w->call.ranks, a = scatters ? to : from,
                   b = w->call.op == HKI_ALL_TO_ALL_V ? to : a;
    switch (w->shape) {
    case 0:
        return 0;
    case 1:
        return 24;
    case 2:
        return (a * 7 + b * 3) % 5 == 1 ? 0 : (a * 5 + b * 11) % 97 + 1;
    case 3:
        return a == P / 2 ? 1000 : 0;
    default:
        return (a ^ b) & 1 ? 40 : 0;
    }
}

static inline void world_plans_init(world_plans *w)
{
    for (uint32_t r = 0; r < MOST_RANKS; r++)
        hki_plan_init(w->at[r] = &w->plan[r]);
}

static inline void world_plans_fini(world_plans *w)
{
    for (uint32_t r = 0; r < MOST_RANKS; r++)
        hki_plan_fini(&w->plan[r]);
}

static inline hk_status world_plans_build(world_plans *w, const hki_algo *a, const world_call *wc)
{
    size_t in[MOST_RANKS], out[MOST_RANKS];
    hk_status status = HK_OK;
    for (uint32_t r = 0; r < wc->call.ranks && !status; r++) {
        hki_call c = wc->call;
        c.rank = r;
        /* A gather's or scatter's other ranks have one buffer only. */
        if (r != c.root && hki_ops[c.op].in.is != hki_ops[c.op].out.is && hki_op_rooted(c.op))
            c.in_place = false;
        for (uint32_t k = 0; hki_op_has_counts(c.op) && k < c.ranks; k++) {
            in[k] = block_length(wc, r, k);
            out[k] = block_length(wc, k, r);
        }
        if (hki_ops[c.op].in.counted && hki_has_in(&c)) c.in_counts = in;
        if (hki_ops[c.op].out.counted && hki_has_out(&c)) c.out_counts = out;
        if (c.op == HKI_GATHER_V || c.op == HKI_SCATTER_V) c.count = block_length(wc, r, r);
        status = hki_algo_plan(a, &c, &w->plan[r]);
    }
    return status;
}

/* A fixture for a group of tests. */
static world_plans plans;

static inline int open_plans(void **state)
{
    world_plans_init(&plans);
    return 0;
}

static inline int close_plans(void **state)
{
    world_plans_fini(&plans);
    return 0;
}

#endif
