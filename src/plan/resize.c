/* SPDX-License-Identifier: Apache-2.0
 * Gives a plan the counts of another call. Steps name blocks, so only the block tables change. */
#include "plan/resize.h"

static bool has_layout(const hki_blocks *t, const size_t *counts, const size_t *displs)
{
    size_t packed = 0;
    for (uint32_t b = 0; (counts || displs) && b < t->n; packed += t->len[b++])
        if ((counts && t->len[b] != counts[b]) || t->off[b] != (displs ? displs[b] : packed))
            return false;
    return true;
}

bool hki_plan_has_counts(const hki_plan *p, const hki_call *c)
{
    return p->call.count == c->count &&
           has_layout(&p->blocks[HKI_IN], c->in_counts, c->in_displs) &&
           has_layout(&p->blocks[HKI_OUT], c->out_counts, c->out_displs);
}

static bool same_empty_blocks(const hki_blocks *t, const size_t *counts)
{
    for (uint32_t b = 0; counts && b < t->n; b++)
        if (!t->len[b] != !counts[b]) return false;
    return true;
}

/* Returns whether a vector of this count may have both empty parts and others. */
static bool is_short(const hki_plan *p, size_t count)
{
    const size_t parts = p->blocks[HKI_IN].n;
    return hki_ops[p->call.op].in.is == HKI_VECTOR && parts > 1 &&
           count * hki_dtype_size(p->call.dtype) < parts * HKI_LINE;
}

bool hki_plan_resizable(const hki_plan *p, const hki_call *c)
{
    if (p->call.subparts > 1) return false;
    if (c->phase == HKI_COUNTS_ONLY) return false; /* no step would compare its own blocks */
    if (!p->call.count != !c->count || is_short(p, p->call.count) || is_short(p, c->count))
        return false;
    return same_empty_blocks(&p->blocks[HKI_IN], c->in_counts) &&
           same_empty_blocks(&p->blocks[HKI_OUT], c->out_counts);
}

bool hki_plan_resize(hki_plan *p, const hki_call *c)
{
    HKI_DEBUG_ASSERT(!p->status && hki_plan_resizable(p, c));
    p->call.count = c->count;
    hki_plan_lay_out(p, c);
    const hki_blocks *temp = &p->blocks[HKI_TEMP];
    for (uint32_t b = 0; b < temp->n; b++)
        temp->len[b] = p->blocks[p->origins[b].buf].len[p->origins[b].first];
    if (!hki_op_has_counts(c->op)) return true; /* then all lengths follow from one count */
    for (const hki_step *s = p->steps; s < p->steps + p->nsteps; s++)
        for (uint32_t k = 0; k < s->nsrc; k++)
            if (!hki_slices_same_lengths(p, s->slice, p->srcs[s->src + k])) return false;
    return true;
}
