/* SPDX-License-Identifier: Apache-2.0 */
#include "plans/holds.h"

#include "plan/check_graph.h"

typedef struct execution {
    hki_graph graph;
    uint64_t *cells[HKI_HOLDS_RANKS]; /* IN, OUT and TEMP blocks of a rank */
    uint32_t at[HKI_HOLDS_RANKS];     /* steps done */
    uint64_t **sent;  /* by node, once it is done: a set for each block that is not empty */
    uint64_t *unused; /* memory for more of those */
} execution;

static uint64_t *cell(const execution *w, uint32_t r, uint8_t buf, uint32_t block)
{
    const hki_plan *p = w->graph.plans[r];
    for (uint8_t b = 0; b < buf; b++)
        block += p->blocks[b].n;
    return &w->cells[r][block];
}

static size_t cells_of(const hki_plan *p)
{
    return (size_t)p->blocks[HKI_IN].n + p->blocks[HKI_OUT].n + p->blocks[HKI_TEMP].n + 1;
}

/* The cell of a block of the caller's, which may be in the other buffer in place. */
static uint64_t *placed(const execution *w, uint32_t r, uint8_t buf, uint32_t block)
{
    const hki_slice s = hki_plan_place(w->graph.plans[r], hki_blocks_of(buf, block, 1));
    return cell(w, r, s.buf, s.first);
}

static bool open(execution *w)
{
    hki_graph *g = &w->graph;
    size_t sets = 0;
    for (uint32_t r = 0; r < g->ranks; r++)
        sets += cells_of(g->plans[r]);
    for (uint32_t n = 0; n < g->nodes; n++)
        sets += hki_graph_step(g, n)->nto ? hki_graph_step(g, n)->slice.n : 0;
    w->sent = hki_graph_alloc(g, (g->nodes + 1) * sizeof *w->sent);
    w->unused = hki_graph_alloc(g, sets * sizeof *w->unused);
    for (uint32_t r = 0; !g->status && r < g->ranks; r++) {
        const hki_plan *p = g->plans[r];
        w->cells[r] = w->unused;
        w->unused += cells_of(p);
        for (uint32_t b = 0; hki_has_in(&p->call) && b < p->blocks[HKI_IN].n; b++)
            *placed(w, r, HKI_IN, b) = UINT64_C(1) << r;
    }
    return !g->status;
}

/* Returns false if a message has not been sent yet, or a source has too few blocks. */
static bool do_step(execution *w, uint32_t r, uint32_t node)
{
    const hki_graph *g = &w->graph;
    const hki_plan *p = g->plans[r];
    const hki_step *s = hki_graph_step(g, node);
    for (uint32_t k = g->read_at[node]; k < g->read_at[node + 1]; k++)
        if (!w->sent[g->msgs[g->reads[k]].from]) return false;
    for (uint32_t k = s->src; k < s->src + s->nsrc; k++)
        if (p->srcs[k].buf != HKI_MSG && p->srcs[k].n < s->slice.n) return false;
    w->sent[node] = w->unused;
    for (uint32_t i = 0, full = 0; s->kind < HKI_STEP_POST && i < s->slice.n; i++) {
        const uint32_t block = hki_slice_block(p, s->slice, i);
        uint64_t set = 0, *dst = cell(w, r, s->slice.buf, block);
        if (!p->blocks[s->slice.buf].len[block]) continue;
        for (uint32_t k = g->read_at[node]; k < g->read_at[node + 1]; k++)
            set |= w->sent[g->msgs[g->reads[k]].from][full];
        for (uint32_t k = s->src; k < s->src + s->nsrc; k++)
            if (p->srcs[k].buf != HKI_MSG)
                set |= *cell(w, r, p->srcs[k].buf, hki_slice_block(p, p->srcs[k], i));
        if (s->kind != HKI_STEP_SEND) *dst = set;
        if (s->nto) *w->unused++ = *dst;
        full++;
    }
    return true;
}

static void look(const execution *w, uint32_t r, uint64_t *sets)
{
    const uint32_t n = w->graph.plans[r]->blocks[HKI_OUT].n;
    for (uint32_t b = 0; b < n; b++)
        sets[(size_t)r * n + b] = *placed(w, r, HKI_OUT, b);
}

/* All walk their lists as far as they get, again and again. */
static bool walk(execution *w, uint32_t steps, uint64_t *sets)
{
    const hki_graph *g = &w->graph;
    uint32_t left = g->nodes;
    for (uint32_t r = 0; r < g->ranks; r++)
        look(w, r, sets);
    for (bool moved = true; moved;) {
        moved = false;
        for (uint32_t r = 0; r < g->ranks; r++)
            for (; w->at[r] < g->plans[r]->nsteps && do_step(w, r, g->first[r] + w->at[r]);
                 left--) {
                if (++w->at[r] == hki_min(steps, g->plans[r]->nsteps)) look(w, r, sets);
                moved = true;
            }
    }
    return !left;
}

hk_status hki_plan_holds(hki_plan *const *plans, uint32_t ranks, uint32_t steps, uint64_t *sets)
{
    if (ranks > HKI_HOLDS_RANKS) return HK_UNSUPPORTED;
    execution w = {.graph = {.plans = plans, .ranks = ranks, .report = &(hki_check_report){0}}};
    if (hki_graph_match(&w.graph) && open(&w) && !walk(&w, steps, sets))
        w.graph.status = HK_INVALID;
    hki_graph_free(&w.graph);
    return w.graph.status;
}
