/* SPDX-License-Identifier: Apache-2.0
 * Compares two plans, for the tests of their text. */
#ifndef HKI_EQUAL_TEST_H
#define HKI_EQUAL_TEST_H

#include "plan/plan.h"

static inline bool same_reduction(const hki_reduction *a, const hki_reduction *b)
{
    if (a->op != b->op || a->scaling != b->scaling || a->commutes != b->commutes) return false;
    return a->scaling != HKI_SCALE_FACTOR || a->factor == b->factor ||
           (a->factor != a->factor && b->factor != b->factor);
}

static inline bool same_call(const hki_call *a, const hki_call *b)
{
    if (a->op != b->op || a->ranks != b->ranks || a->rank != b->rank || a->in_place != b->in_place)
        return false;
    if (!hki_layout_same(a->layout, b->layout) || a->codec != b->codec) return false;
    if (hki_op_rooted(a->op) && a->root != b->root) return false;
    if (!hki_op_moves(a->op)) return true;
    if (a->dtype != b->dtype || (!hki_op_has_counts(a->op) && a->count != b->count)) return false;
    return !hki_op_reduces(a->op) || same_reduction(&a->red, &b->red);
}

static inline bool same_blocks(const hki_plan *a, const hki_plan *b, int buf)
{
    const hki_blocks *x = &a->blocks[buf], *y = &b->blocks[buf];
    if (x->n != y->n) return false;
    for (uint32_t i = 0; i < x->n; i++)
        if (x->len[i] != y->len[i] || (buf != HKI_TEMP && x->off[i] != y->off[i])) return false;
    return true;
}

static inline bool same_step(const hki_plan *a, const hki_step *x, const hki_plan *b,
                             const hki_step *y)
{
    const bool token = x->kind == HKI_STEP_POST || x->kind == HKI_STEP_AWAIT;
    if (x->kind != y->kind || x->scale != y->scale || x->nsrc != y->nsrc || x->nto != y->nto)
        return false;
    if (x->stage != y->stage) return false;
    if (token ? x->token != y->token : !hki_slice_equal(x->slice, y->slice)) return false;
    if ((x->kind == HKI_STEP_RECV || x->kind == HKI_STEP_AWAIT) && x->peer != y->peer) return false;
    for (uint32_t k = 0; k < x->nsrc; k++)
        if (!hki_slice_equal(a->srcs[x->src + k], b->srcs[y->src + k])) return false;
    for (uint32_t k = 0; k < x->nto; k++)
        if (a->peers[x->to + k] != b->peers[y->to + k]) return false;
    return true;
}

/* What text leaves out is not compared. */
static inline bool hki_plan_equal(const hki_plan *a, const hki_plan *b)
{
    if (a->status || b->status || !same_call(&a->call, &b->call) ||
        strcmp(a->algorithm, b->algorithm))
        return false;
    if (a->span != b->span || a->tokens != b->tokens || a->longest != b->longest ||
        a->stage != b->stage)
        return false;
    for (int buf = 0; buf < HKI_BUFS; buf++)
        if (!same_blocks(a, b, buf)) return false;
    if (a->nsteps != b->nsteps) return false;
    for (uint32_t i = 0; i < a->nsteps; i++)
        if (!same_step(a, &a->steps[i], b, &b->steps[i])) return false;
    return true;
}

#endif
