/* SPDX-License-Identifier: Apache-2.0
 * Divides a run into parts, each of which is a range of chunks. */
#include "exec/part.h"

/* Returns where part k begins, or the end for the part after the last. */
static size_t first_chunk(size_t chunks, hki_split split, uint32_t k)
{
    return k ? 1 + (chunks - 1) * (k - 1) / split.parts : 0;
}

bool hki_split_has_step(const hki_program *g, hki_split split, uint32_t step)
{
    return !hki_op_own_counts(g->plan->call.op) || g->steps[step].elems >= split.least_elems;
}

/* Gives part k its range of each block that is split, and part 0 all of the others. Later parts
 * begin at chunk 1, so their transfers run side by side whatever their lengths. */
static void select_ranges(hki_program *g, const hki_program *whole, hki_split split, uint32_t k)
{
    g->chunks = 1;
    for (uint32_t i = 0; i < g->plan->nsteps; i++) {
        const hki_step *s = &g->plan->steps[i];
        hki_ready *y = &g->steps[i];
        size_t skipped = 0;
        *y = whole->steps[i];
        if (hki_split_has_step(whole, split, i)) {
            const size_t chunks = (y->elems + g->w - 1) / g->w;
            skipped = k ? (first_chunk(chunks, split, k) - 1) * g->w : 0;
            y->elems = hki_min(y->elems, first_chunk(chunks, split, k + 1) * g->w) - skipped;
        } else if (k) {
            y->elems = hki_min(y->elems, g->w);
        }
        y->at += skipped * g->elem_bytes;
        for (uint32_t src = s->src; src < s->src + s->nsrc; src++)
            g->src_at[src] = whole->src_at[src] + skipped * g->elem_bytes;
        g->chunks = (uint32_t)hki_max(g->chunks, (y->elems + g->w - 1) / g->w);
    }
}

void hki_run_start_part(hki_run *r, hki_program *g, const hki_run *whole, hki_split split,
                        uint32_t k)
{
    const uint32_t steps = whole->program->plan->nsteps;
    uint32_t first = (uint32_t)first_chunk(whole->program->chunks, split, k);
    *g = *whole->program;
    g->chunks = (uint32_t)first_chunk(g->chunks, split, k + 1);
    hki_run_start(r, g, r->port, whole->base[HKI_IN], whole->base[HKI_OUT], r->base[HKI_TEMP],
                  r->lent, whole->fingerprint);
    r->origin = r->racing_origin = whole->origin;
    r->streams_from = whole->streams_from;
    if (hki_op_own_counts(g->plan->call.op)) {
        g->steps = (hki_ready *)(void *)(r->done + hki_round_up(steps, 2));
        g->src_at = (size_t *)(g->steps + steps);
        select_ranges(g, whole->program, split, k);
        if (k) r->streams_from -= (uint32_t)hki_min(r->streams_from, first - 1);
        first = k > 0;
    }
    r->port->stores = whole->port->stores;
    r->lends = whole->lends;
    r->fetched = whole->fetched;
    r->residual = whole->residual;
    r->coding = whole->coding;
    r->event = true;
    r->fast_path = false;
    r->chunk = first;
    r->steps_done = first * steps;
    memset(r->lent, 0, (size_t)g->pipeline.depth * steps * sizeof *r->lent);
    for (uint32_t i = 0; i < steps; i++)
        r->done[i] = first;
}
