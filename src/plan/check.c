/* SPDX-License-Identifier: Apache-2.0 */
#include "plan/check_graph.h"

#include <string.h>

/* The number of a rank's host; 0 for all if hosts are not known. */
static uint32_t host_of(const hki_call *c, uint32_t rank)
{
    return c->layout ? c->layout->host[rank] : 0;
}

/* The longest chain of messages that ends in each node, over what truly depends: hazards and
 * messages. The same for messages between hosts alone. */
static bool measure_rounds(hki_graph *g)
{
    const hki_call *c = &g->plans[0]->call;
    uint32_t *depth = hki_graph_alloc(g, (g->nodes + 1) * sizeof *depth);
    uint32_t *remote = hki_graph_alloc(g, (g->nodes + 1) * sizeof *remote);
    if (!depth || !remote) return false;
    for (uint32_t q = 0; q < g->nodes; q++) {
        const uint32_t n = g->order[q], r = g->rank_of[n], i = n - g->first[r];
        const hki_hazards *h = &g->plans[r]->hazards;
        uint32_t d = 0, crossed = 0;
        for (uint32_t k = h->at[i]; k < h->at[i + 1]; k++) {
            const uint32_t before = g->first[r] + h->pred[k];
            d = (uint32_t)hki_max(d, depth[before]);
            crossed = (uint32_t)hki_max(crossed, remote[before]);
        }
        for (uint32_t k = g->read_at[n]; k < g->read_at[n + 1]; k++) {
            const uint32_t from = g->msgs[g->reads[k]].from;
            d = (uint32_t)hki_max(d, 1 + depth[from]);
            const bool crosses = host_of(c, g->rank_of[from]) != host_of(c, r);
            crossed = (uint32_t)hki_max(crossed, crosses + remote[from]);
        }
        depth[n] = d;
        remote[n] = crossed;
        g->report->rounds = hki_max(g->report->rounds, d);
        g->report->remote_rounds = hki_max(g->report->remote_rounds, crossed);
    }
    return true;
}

/* What each rank sends, and each host to others. */
static bool measure_traffic(hki_graph *g)
{
    const hki_call *c = &g->plans[0]->call;
    hki_check_report *m = g->report;
    uint64_t *of_host = hki_graph_alloc(g, g->ranks * sizeof *of_host);
    for (uint32_t r = 0; of_host && r < g->ranks; r++) {
        const hki_plan *p = g->plans[r];
        const uint32_t host = host_of(c, r);
        uint64_t of_rank = 0;
        for (uint32_t i = 0; i < p->nsteps; i++) {
            const hki_step *s = &p->steps[i];
            if (s->kind == HKI_STEP_POST || !s->nto) continue;
            const size_t elems = hki_slice_elems(p, s->slice);
            of_rank += s->nto * elems;
            for (uint32_t k = s->to; k < s->to + s->nto; k++)
                if (host != host_of(c, p->peers[k])) of_host[host] += elems;
        }
        m->messages = hki_max(m->messages, g->sent_at[g->first[r + 1]] - g->sent_at[g->first[r]]);
        m->busiest = hki_max(m->busiest, of_rank);
        m->remote = hki_max(m->remote, of_host[host]);
        m->total += of_rank;
    }
    return of_host != NULL;
}

/* knows[n]: the ranks that must have entered before node n is done. */
static bool check_barrier(hki_graph *g)
{
    const uint32_t words = (g->ranks + 63) / 64;
    uint64_t *knows = hki_graph_alloc(g, ((size_t)g->nodes + 1) * words * sizeof *knows),
             *all = knows + (size_t)g->nodes * words;
    if (!knows) return false;
    for (uint32_t q = 0; q < g->nodes; q++) {
        const uint32_t n = g->order[q], r = g->rank_of[n], i = n - g->first[r];
        const hki_hazards *h = &g->plans[r]->hazards;
        uint64_t *mine = knows + (size_t)n * words;
        mine[r / 64] |= UINT64_C(1) << r % 64;
        for (uint32_t k = h->at[i]; k < h->at[i + 1]; k++)
            for (uint32_t w = 0; w < words; w++)
                mine[w] |= knows[(size_t)(g->first[r] + h->pred[k]) * words + w];
        for (uint32_t k = g->read_at[n]; k < g->read_at[n + 1]; k++)
            for (uint32_t w = 0; w < words; w++)
                mine[w] |= knows[(size_t)g->msgs[g->reads[k]].from * words + w];
    }
    for (uint32_t r = 0; r < g->ranks; r++) {
        memset(all, 0, words * sizeof *all);
        for (uint32_t n = g->first[r]; n < g->first[r + 1]; n++)
            for (uint32_t w = 0; w < words; w++)
                all[w] |= knows[(size_t)n * words + w];
        for (uint32_t other = 0; other < g->ranks; other++)
            if (other != r && !(all[other / 64] >> other % 64 & 1))
                return hki_graph_blame(g, HKI_CHECK_BARRIER, r, HKI_NOBODY,
                                       "returns before rank %u has called it", other);
    }
    return true;
}

static bool all_are_read(hki_graph *g)
{
    for (uint32_t m = 0; m < g->nmsgs; m++)
        if (g->msgs[m].to == HKI_NOBODY)
            return hki_graph_blame_node(g, HKI_CHECK_MESSAGES, g->msgs[m].from,
                                        "rank %u never reads it", g->msgs[m].dst);
    return true;
}

static bool check(hki_graph *g, uint32_t slots)
{
    if (!hki_check_form(g) || !hki_graph_match(g) || !all_are_read(g) || !hki_check_hazards(g) ||
        !hki_graph_order(g, slots) || !hki_check_values(g))
        return false;
    if (g->plans[0]->call.op == HKI_BARRIER && !check_barrier(g)) return false;
    hki_graph_walk(g);
    return measure_rounds(g) && measure_traffic(g) && !g->status;
}

hk_status hki_check(hki_plan *const *plans, uint32_t ranks, uint32_t slots,
                    hki_check_report *report)
{
    HKI_ASSERT(ranks && slots);
    memset(report, 0, sizeof *report);
    hki_graph g = {.plans = plans, .ranks = ranks, .report = report};
    /* As many as the plans count on. A slot more never adds an edge: sends are in order, so waiting
     * for a later reading implies waiting for all before. */
    slots = (uint32_t)hki_min(slots, hki_max(plans[0]->call.slots, 2));
    if (!check(&g, slots) && !g.status) g.status = HK_NO_MEMORY;
    hki_graph_free(&g);
    return g.status;
}
