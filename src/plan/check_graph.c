/* SPDX-License-Identifier: Apache-2.0
 * Builds the graph of all steps: which step reads which message, in which order all steps can run,
 * and how many slots the inline executor needs. */
#include "plan/check_graph.h"

#include <stdarg.h>
#include <stdio.h>
#include <string.h>

void *hki_graph_alloc(hki_graph *g, size_t bytes)
{
    HKI_ASSERT(g->nowned < HKI_COUNT(g->owned));
    void *p = g->owned[g->nowned++] = hki_alloc(bytes);
    if (!p && !g->status) g->status = HK_NO_MEMORY;
    return p;
}

void hki_graph_free(hki_graph *g)
{
    for (uint32_t i = 0; i < g->nowned; i++)
        hki_free(g->owned[i]);
}

#define NEW(g, n, type) ((type *)hki_graph_alloc(g, ((size_t)(n) + 1) * sizeof(type)))

const char *hki_slice_text(hki_slice s, char text[48])
{
    static const char *const names[] = {"IN", "OUT", "TEMP"};
    if (s.buf >= HKI_MSG)
        snprintf(text, 48, "message from %u", s.first);
    else
        snprintf(text, 48, "%s[%u..+%u)", names[s.buf], s.first, s.n);
    return text;
}

static void step_text(const hki_plan *p, const hki_step *s, hki_writer *w)
{
    static const char *const kinds[] = {"send", "recv", "reduce", "copy", "post", "await"};
    char slice[48];
    const bool token = s->kind >= HKI_STEP_POST,
               hears = s->kind == HKI_STEP_RECV || s->kind == HKI_STEP_AWAIT;
    if (token)
        snprintf(slice, sizeof slice, "token %u", s->token);
    else
        hki_slice_text(s->slice, slice);
    hki_append(w, "%s %s", s->kind <= HKI_STEP_AWAIT ? kinds[s->kind] : "?", slice);
    if (hears) hki_append(w, " from %u", s->peer);
    if (s->nto && s->to < p->npeers)
        hki_append(w, " to %u%s", p->peers[s->to], s->nto > 1 ? ".." : "");
}

const char *hki_property_name(hki_property p)
{
    static const char *const names[] = {"none",     "form",     "buffers", "hazards",
                                        "messages", "deadlock", "result",  "association",
                                        "scale",    "encoding", "barrier"};
    return (unsigned)p < HKI_COUNT(names) ? names[p] : "?";
}

bool hki_graph_blame(hki_graph *g, hki_property property, uint32_t rank, uint32_t step,
                     const char *format, ...)
{
    hki_check_report *r = g->report;
    if (g->status) return false;
    HKI_ASSERT(rank < g->ranks && (step == HKI_NOBODY || step < g->plans[rank]->nsteps));
    g->status = HK_INVALID;
    r->property = property;
    r->rank = rank;
    r->step = step;
    hki_writer w = {r->text, sizeof r->text, 0};
    hki_append(&w, "%s: rank %u", hki_property_name(property), rank);
    if (step != HKI_NOBODY) {
        hki_append(&w, " step %u (", step);
        step_text(g->plans[rank], &g->plans[rank]->steps[step], &w);
        hki_append(&w, ")");
    }
    hki_append(&w, ": ");
    va_list args;
    va_start(args, format);
    hki_vappend(&w, format, args);
    va_end(args);
    return false;
}

/* ---- Messages */

static uint32_t reads_of(const hki_plan *p, const hki_step *s)
{
    uint32_t n = s->kind == HKI_STEP_RECV || s->kind == HKI_STEP_AWAIT;
    for (uint32_t k = 0; k < s->nsrc; k++)
        n += p->srcs[s->src + k].buf == HKI_MSG;
    return n;
}

static bool number(hki_graph *g)
{
    if (!(g->first = NEW(g, g->ranks, uint32_t)) || !(g->seq_first = NEW(g, g->ranks, uint32_t)))
        return false;
    for (uint32_t r = 0; r < g->ranks; r++)
        g->first[r + 1] = g->first[r] + g->plans[r]->nsteps;
    const uint32_t nodes = g->nodes = g->first[g->ranks];
    g->rank_of = NEW(g, nodes, uint32_t);
    g->sent_at = NEW(g, nodes, uint32_t);
    g->read_at = NEW(g, nodes, uint32_t);
    g->seq = NEW(g, nodes, uint32_t);
    g->seq_of = NEW(g, nodes, uint32_t);
    g->order = NEW(g, nodes, uint32_t);
    if (g->status) return false;
    uint32_t sending = 0;
    for (uint32_t r = 0; r < g->ranks; r++) {
        g->seq_first[r] = sending;
        for (uint32_t n = g->first[r]; n < g->first[r + 1]; n++) {
            g->rank_of[n] = r;
            const hki_step *s = hki_graph_step(g, n);
            g->sent_at[n + 1] = g->sent_at[n] + s->nto;
            g->read_at[n + 1] = g->read_at[n] + reads_of(g->plans[r], s);
            if (s->nto) {
                g->seq_of[n] = sending;
                g->seq[sending++] = n;
            }
        }
    }
    g->seq_first[g->ranks] = sending;
    g->nmsgs = g->sent_at[nodes];
    g->msgs = NEW(g, g->nmsgs, hki_message);
    g->reads = NEW(g, g->read_at[nodes], uint32_t);
    return !g->status;
}

/* Block lengths agree one by one; empty blocks carry nothing. */
static bool same_lengths(const hki_plan *a, hki_slice as, const hki_plan *b, hki_slice bs)
{
    uint32_t i = 0, j = 0;
    for (;;) {
        while (i < as.n && !a->blocks[as.buf].len[hki_slice_block(a, as, i)])
            i++;
        while (j < bs.n && !b->blocks[bs.buf].len[hki_slice_block(b, bs, j)])
            j++;
        if (i == as.n || j == bs.n) return i == as.n && j == bs.n;
        if (a->blocks[as.buf].len[hki_slice_block(a, as, i++)] !=
            b->blocks[bs.buf].len[hki_slice_block(b, bs, j++)])
            return false;
    }
}

/* The messages from one rank to another. */
typedef struct lane {
    uint32_t unread, taken; /* the first unread one + 1; how many were read */
} lane;

/* Node n reads the next message of the lane from rank s. */
static bool take(hki_graph *g, uint32_t n, uint32_t s, uint32_t at, lane *lanes)
{
    const uint32_t d = g->rank_of[n];
    lane *l = &lanes[s * g->ranks + d];
    const uint32_t k = l->taken++;
    if (!l->unread)
        return hki_graph_blame_node(g, HKI_CHECK_MESSAGES, n,
                                    "rank %u sends it %u messages, this would be one more", s, k);
    const uint32_t m = l->unread - 1, from = g->msgs[m].from;
    l->unread = g->msgs[m].next;
    const hki_step *sent = hki_graph_step(g, from), *read = hki_graph_step(g, n);
    g->msgs[m].to = n;
    g->reads[at] = m;
    const bool token = sent->kind == HKI_STEP_POST, awaited = read->kind == HKI_STEP_AWAIT;
    if (token != awaited ||
        (!token && !same_lengths(g->plans[s], sent->slice, g->plans[d], read->slice)))
        return hki_graph_blame_node(g, HKI_CHECK_MESSAGES, n,
                                    "message %u of rank %u (its step %u) has other block lengths",
                                    k, s, from - g->first[s]);
    if (sent->stage != read->stage || g->plans[s]->stage != g->plans[d]->stage)
        return hki_graph_blame_node(g, HKI_CHECK_MESSAGES, n,
                                    "message %u of rank %u is in another pipeline stage", k, s);
    return true;
}

bool hki_graph_match(hki_graph *g)
{
    lane *lanes = NEW(g, g->ranks * g->ranks, lane);
    if (!number(g)) return false;
    for (uint32_t n = g->nodes; n-- > 0;) {
        const uint32_t r = g->rank_of[n];
        const hki_step *s = hki_graph_step(g, n);
        for (uint32_t k = s->nto; k-- > 0;) {
            const uint32_t m = g->sent_at[n] + k, dst = g->plans[r]->peers[s->to + k];
            g->msgs[m] = (hki_message){n, HKI_NOBODY, dst, lanes[r * g->ranks + dst].unread};
            lanes[r * g->ranks + dst].unread = m + 1;
        }
    }
    for (uint32_t n = 0; n < g->nodes; n++) {
        const hki_plan *p = g->plans[g->rank_of[n]];
        const hki_step *s = hki_graph_step(g, n);
        uint32_t at = g->read_at[n];
        if (s->kind == HKI_STEP_RECV || s->kind == HKI_STEP_AWAIT)
            if (!take(g, n, s->peer, at++, lanes)) return false;
        for (uint32_t k = s->src; k < s->src + s->nsrc; k++)
            if (p->srcs[k].buf == HKI_MSG && !take(g, n, p->srcs[k].first, at++, lanes))
                return false;
    }
    return true;
}

/* ---- Order */

bool hki_edges_new(hki_graph *g, hki_edges *e, uint32_t copies, uint32_t more)
{
    for (uint32_t r = 0; r < g->ranks; r++)
        more += g->plans[r]->hazards.npred;
    *e = (hki_edges){.room = copies * more, .nodes = copies * g->nodes};
    e->pair = hki_graph_alloc(g, (e->room + 1) * sizeof *e->pair);
    e->at = NEW(g, e->nodes, uint32_t);
    e->next = NEW(g, e->room, uint32_t);
    e->waits = NEW(g, e->nodes, uint32_t);
    return !g->status;
}

void hki_edges_add(hki_edges *e, uint32_t from, uint32_t to)
{
    HKI_ASSERT(e->n < e->room);
    e->pair[e->n][0] = from;
    e->pair[e->n++][1] = to;
}

void hki_edges_index(hki_edges *e)
{
    for (uint32_t k = 0; k < e->n; k++) {
        e->at[e->pair[k][0]]++;
        e->waits[e->pair[k][1]]++;
    }
    for (uint32_t n = 0; n < e->nodes; n++)
        e->at[n + 1] += e->at[n];
    for (uint32_t k = e->n; k-- > 0;)
        e->next[--e->at[e->pair[k][0]]] = e->pair[k][1];
}

/* Collects all edges that an event-driven run keeps. Returns false without memory. */
static bool collect(hki_graph *g, hki_edges *e, uint32_t slots)
{
    uint32_t *last = NEW(g, g->ranks, uint32_t);
    if (!hki_edges_new(g, e, 1, g->nodes + 3 * g->nmsgs)) return false;
    for (uint32_t r = 0; r < g->ranks; r++) {
        const hki_hazards *h = &g->plans[r]->hazards;
        memset(last, 0, g->ranks * sizeof *last);
        for (uint32_t n = g->first[r]; n < g->first[r + 1]; n++) {
            const uint32_t i = n - g->first[r];
            for (uint32_t k = h->at[i]; k < h->at[i + 1]; k++)
                hki_edges_add(e, g->first[r] + h->pred[k], n);
            for (uint32_t k = g->read_at[n]; k < g->read_at[n + 1]; k++) {
                const uint32_t from = g->msgs[g->reads[k]].from, s = g->rank_of[from];
                hki_edges_add(e, from, n);
                if (last[s]) hki_edges_add(e, last[s] - 1, n);
                last[s] = n + 1;
            }
        }
        for (uint32_t q = g->seq_first[r]; q < g->seq_first[r + 1]; q++) {
            if (q > g->seq_first[r]) hki_edges_add(e, g->seq[q - 1], g->seq[q]);
            if (q - g->seq_first[r] < slots) continue;
            const uint32_t reused = g->seq[q - slots];
            for (uint32_t m = g->sent_at[reused]; m < g->sent_at[reused + 1]; m++)
                hki_edges_add(e, g->msgs[m].to, g->seq[q]);
        }
    }
    return true;
}

/* Names a step in a circle: walking back over steps that wait must come round. A send, if there is
 * one: what it lacks is room. */
static bool blame_circle(hki_graph *g, const hki_edges *e, uint32_t slots)
{
    uint32_t *back = g->order, at = 0;
    for (uint32_t k = 0; k < e->n; k++)
        if (e->waits[e->pair[k][0]]) back[e->pair[k][1]] = e->pair[k][0];
    while (!e->waits[at])
        at++;
    for (uint32_t turn = 0; turn < g->nodes; turn++)
        at = back[at];
    uint32_t worst = at;
    for (uint32_t n = back[at]; n != at; n = back[n]) {
        const bool sends = hki_graph_step(g, n)->nto, sends_too = hki_graph_step(g, worst)->nto;
        if (sends != sends_too ? sends : n < worst) worst = n;
    }
    return hki_graph_blame_node(
        g, HKI_CHECK_DEADLOCK, worst,
        "with %u slots there is a deadlock: it waits for step %u of rank %u first", slots,
        back[worst] - g->first[g->rank_of[back[worst]]], g->rank_of[back[worst]]);
}

/* Kahn's algorithm: how many nodes come out, in order; the others still wait. */
static uint32_t sort(hki_edges *e, uint32_t *order)
{
    uint32_t done = 0;
    hki_edges_index(e);
    for (uint32_t n = 0; n < e->nodes; n++)
        if (!e->waits[n]) order[done++] = n;
    for (uint32_t q = 0; q < done; q++)
        for (uint32_t k = e->at[order[q]]; k < e->at[order[q] + 1]; k++)
            if (--e->waits[e->next[k]] == 0) order[done++] = e->next[k];
    return done;
}

bool hki_graph_order(hki_graph *g, uint32_t slots)
{
    hki_edges e;
    return collect(g, &e, slots) && (sort(&e, g->order) == g->nodes || blame_circle(g, &e, slots));
}

/* ---- In list order */

static bool can_go(const hki_graph *g, uint32_t n, uint32_t slots, const uint8_t *done)
{
    for (uint32_t k = g->read_at[n]; k < g->read_at[n + 1]; k++)
        if (!done[g->msgs[g->reads[k]].from]) return false;
    if (g->sent_at[n] == g->sent_at[n + 1] || g->seq_of[n] - g->seq_first[g->rank_of[n]] < slots)
        return true;
    const uint32_t reused = g->seq[g->seq_of[n] - slots];
    for (uint32_t m = g->sent_at[reused]; m < g->sent_at[reused + 1]; m++)
        if (!done[g->msgs[m].to]) return false;
    return true;
}

/* All ranks walk their lists as far as they get. What can go now can go later too, so any schedule
 * gets equally far. */
static bool walks_through(const hki_graph *g, uint32_t slots, uint8_t *done, uint32_t *at)
{
    memset(done, 0, g->nodes);
    memcpy(at, g->first, g->ranks * sizeof *at);
    uint32_t left = g->nodes;
    for (bool moved = true; moved && left;) {
        moved = false;
        for (uint32_t r = 0; r < g->ranks; r++)
            for (; at[r] < g->first[r + 1] && can_go(g, at[r], slots, done); at[r]++, left--) {
                done[at[r]] = 1;
                moved = true;
            }
    }
    return left == 0;
}

void hki_graph_walk(hki_graph *g)
{
    uint8_t *done = hki_graph_alloc(g, g->nodes + 1);
    uint32_t *at = NEW(g, g->ranks, uint32_t);
    if (g->status || !walks_through(g, UINT32_MAX, done, at)) return;
    g->report->inline_slots = 2;
    while (!walks_through(g, g->report->inline_slots, done, at))
        g->report->inline_slots *= 2;
}
