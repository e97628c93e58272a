/* SPDX-License-Identifier: Apache-2.0
 * Runs the predictor on resized shallow copies of plans. */
#include "inspect/tool_plans.h"

#include <hocket/unstable/estimate.h>

static hki_rates keep_term(hki_rates v, hk_tool_term term)
{
    if (term == HK_TERM_ALL) return v;
    if (term != HK_TERM_LATENCY) v.near.latency_ns = 0;
    if (term != HK_TERM_MESSAGE) v.near.message_ns = v.far.message_ns = 0;
    if (term != HK_TERM_COPY) v.near.copy_ps = v.far.copy_ps = 0;
    if (term != HK_TERM_REMOTE_LATENCY) v.far.latency_ns = v.uplink.latency_ns = 0;
    if (term != HK_TERM_LINK) v.link_ps = v.uplink.byte_ps = 0;
    if (term != HK_TERM_REDUCE) v.reduce_ps = 0;
    for (hki_level i = 0; i < HKI_LEVELS; i++) {
        if (term != HK_TERM_LATENCY) v.level[i].latency_ns = 0;
        if (term != HK_TERM_COPY) v.level[i].byte_ps = 0;
    }
    return v;
}

/* Never rounds to 0: a block that is sent must not become empty. */
static size_t scaled(size_t n, double factor)
{
    return n ? hki_max((size_t)((double)n * factor + 0.5), 1) : 0;
}

/* Fills `copies`. Returns the storage of their block lengths, which the caller frees, or NULL. */
static size_t *resize(const hk_tool_plans *t, size_t bytes, hki_plan *copies)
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

HK_API double hk_tool_plans_estimate(const hk_tool_plans *plans, const hk_tool_rates *rates,
                                     size_t bytes, hk_tool_term term)
{
    if (!plans->deadlock_free) return -1;
    const uint32_t ranks = plans->ranks;
    hki_plan *copies = hki_alloc(ranks * sizeof *copies);
    hki_plan **at = hki_alloc(ranks * sizeof(hki_plan *));
    uint32_t *links = hki_alloc(ranks * sizeof *links);
    size_t *lengths = copies && at && links ? resize(plans, bytes, copies) : NULL;
    double us = -1;
    if (lengths) {
        hki_call *call = &copies[0].call;
        const hki_rates all = hki_tool_rates(rates, &plans->uplinks), kept = keep_term(all, term);
        const size_t message_bytes = hki_tool_message_bytes(call, &all);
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
    hki_free(links);
    hki_free(at);
    hki_free(copies);
    return us;
}
