/* SPDX-License-Identifier: Apache-2.0
 * Chooses and predicts as a communicator with default settings would. */
#include "plans/plans.h"
#include "tune/window.h"

void hki_estimate_latency(hki_layout *l, const hki_rates *v)
{
    const size_t latency_ns = (size_t)v->far.latency_ns + v->uplink.latency_ns;
    if (l->hosts < 2 || latency_ns < HKI_HIGH_LATENCY_NS) return;
    l->latency_ns = (uint32_t)hki_min(latency_ns, UINT32_MAX);
    l->slowest_rate = hki_link_mb_per_s(v);
    for (uint32_t h = 0; l->rate && h < l->hosts; h++)
        l->slowest_rate = (uint32_t)hki_min(l->slowest_rate, l->rate[h]);
}

static hki_where where_of(const hki_call *c, uint32_t cpus)
{
    const hki_layout *l = c->layout;
    return hki_where_of(l && l->hosts > 1, cpus && (l ? l->most : c->ranks) > cpus);
}

const hki_algo *hki_estimate_choice(hki_call c, uint32_t cpus)
{
    char error[160];
    const hki_algo *algo;
    if (hki_plans_prepare(NULL, &c)) return NULL;
    c.reference = hki_choose_reference(&c, where_of(&c, cpus), NULL, 0, false);
    hki_choose(&c, where_of(&c, cpus), NULL, 0, false, &algo, error);
    return algo;
}

uint32_t hki_estimate_slots(const hki_algo *algo, hki_call c, uint32_t cpus)
{
    const hki_where where = where_of(&c, cpus);
    c.slots = HK_TOOL_USUAL_SLOTS;
    if (hki_plans_prepare(algo, &c)) return c.slots;
    return hki_window_slots(algo, &c, where, hki_usual_slot_bytes(where));
}

static size_t message_bytes_of(const hki_call *c, const hki_rates *v)
{
    const size_t slot = hki_usual_slot_bytes(where_of(c, v->cpus));
    return hki_message_bytes(c, hki_link_mb_per_s(v),
                             hki_window_slot_bytes(c->slots, HK_TOOL_USUAL_SLOTS, slot));
}

bool hki_estimate(const hki_plans *t, const hki_rates *v, hki_prediction *result)
{
    return hki_predict(t->at, t->ranks, message_bytes_of(&t->plans->call, v), v, result);
}

/* ---- By size and by term, on resized shallow copies of the plans */

static hki_rates keep_term(hki_rates v, hki_term term)
{
    if (term == HKI_TERM_ALL) return v;
    if (term != HKI_TERM_LATENCY) v.near.latency_ns = 0;
    if (term != HKI_TERM_MESSAGE) v.near.message_ns = v.far.message_ns = 0;
    if (term != HKI_TERM_COPY) v.near.copy_ps = v.far.copy_ps = 0;
    if (term != HKI_TERM_REMOTE_LATENCY) v.far.latency_ns = v.uplink.latency_ns = 0;
    if (term != HKI_TERM_LINK) v.link_ps = v.uplink.byte_ps = 0;
    if (term != HKI_TERM_REDUCE) v.reduce_ps = 0;
    for (hki_level i = 0; i < HKI_LEVELS; i++) {
        if (term != HKI_TERM_LATENCY) v.level[i].latency_ns = 0;
        if (term != HKI_TERM_COPY) v.level[i].byte_ps = 0;
    }
    return v;
}

/* Never rounds to 0: a block that is sent must not become empty. */
static size_t scaled(size_t n, double factor)
{
    return n ? hki_max((size_t)((double)n * factor + 0.5), 1) : 0;
}

/* Fills `copies`. Returns the storage of their block lengths, which the caller frees, or NULL. */
static size_t *resize(const hki_plans *t, size_t bytes, hki_plan *copies)
{
    size_t blocks = 0, longest = 0, vector = 1;
    for (uint32_t r = 0; r < t->ranks; r++) {
        const hki_plan *p = t->at[r];
        longest = hki_max(longest, p->longest);
        for (int b = 0; b < HKI_BUFS; b++) {
            const hki_slice all = hki_blocks_of(b, 0, p->blocks[b].n);
            blocks += all.n;
            if (b != HKI_TEMP) vector = hki_max(vector, hki_slice_elems(p, all));
        }
    }
    vector *= hk_dtype_size(t->at[0]->call.dtype);
    const double factor = bytes ? (double)bytes / (double)vector : 1;
    size_t *lengths = hki_alloc((blocks + 1) * sizeof *lengths), *next = lengths;
    for (uint32_t r = 0; lengths && r < t->ranks; r++) {
        hki_plan *p = &copies[r];
        *p = *t->at[r];
        p->longest = scaled(longest, factor);
        p->call.count = scaled(p->call.count, factor);
        p->call.slots = hki_max(p->call.slots, HK_TOOL_USUAL_SLOTS);
        for (int b = 0; b < HKI_BUFS; b++) {
            p->blocks[b].len = next;
            for (uint32_t i = 0; i < p->blocks[b].n; i++)
                *next++ = scaled(t->at[r]->blocks[b].len[i], factor);
        }
    }
    return lengths;
}

static hki_layout scale_links(hki_layout layout, uint32_t fastest_ps, uint32_t *rates)
{
    size_t fastest = 1;
    for (uint32_t h = 0; h < layout.hosts; h++)
        fastest = hki_max(fastest, layout.rate[h]);
    for (uint32_t h = 0; fastest_ps && h < layout.hosts; h++)
        rates[h] = scaled(layout.rate[h], 1e6 / fastest_ps / (double)fastest);
    layout.rate = fastest_ps ? rates : NULL;
    return layout;
}

double hki_estimate_us(const hki_plans *plans, const hki_rates *rates, size_t bytes, hki_term term)
{
    if (!plans->deadlock_free) return -1;
    const uint32_t ranks = plans->ranks;
    hki_plan *copies = hki_alloc(ranks * sizeof *copies), *at[ranks];
    uint32_t links[ranks];
    size_t *lengths = copies ? resize(plans, bytes, copies) : NULL;
    double us = -1;
    if (lengths) {
        hki_call *call = &copies[0].call;
        const hki_rates kept = keep_term(*rates, term);
        const size_t message_bytes = message_bytes_of(call, rates);
        hki_layout layout;
        hki_prediction result;
        if (call->layout && call->layout->rate) {
            layout = scale_links(*call->layout, kept.link_ps, links);
            call->layout = &layout;
        }
        for (uint32_t r = 0; r < ranks; r++)
            at[r] = &copies[r];
        if (hki_predict(at, ranks, message_bytes, &kept, &result)) us = (double)result.ns / 1e3;
    }
    hki_free(lengths);
    hki_free(copies);
    return us;
}
