/* SPDX-License-Identifier: Apache-2.0 */
#include "plans/plans.h"

#include "kern/kern.h"
#include "plan/reduction.h"

#include <stdio.h>

enum { PAYLOAD_SLOTS = 2 };

static hki_plans *new_plans(uint32_t ranks, char error[HK_TOOL_TEXT])
{
    hki_plans *t = hki_alloc(sizeof *t + ranks * (sizeof(hki_plan) + sizeof(hki_plan *)));
    if (!t) {
        snprintf(error, HK_TOOL_TEXT, "out of memory for plans");
        return NULL;
    }
    t->ranks = ranks;
    t->at = (hki_plan **)(t->plans + ranks);
    for (uint32_t r = 0; r < ranks; r++)
        t->at[r] = &t->plans[r];
    return t;
}

void hki_plans_free(hki_plans *t)
{
    for (uint32_t r = 0; t && r < t->ranks; r++)
        hki_plan_fini(&t->plans[r]);
    hki_free(t);
}

/* ---- Building */

bool hki_can_reduce(hk_dtype dtype, hk_redop redop)
{
    hki_reduction r;
    return hki_redop_resolve(redop, 1, &r) && hki_fold_supported(dtype, &r);
}

const char *hki_plans_prepare(const hki_algo *algo, hki_call *c)
{
    if (hki_op_reduces(c->op) &&
        (!hki_redop_resolve(c->redop, c->ranks, &c->red) || !hki_fold_supported(c->dtype, &c->red)))
        return "this reduction is not defined for the element type";
    if (c->root >= c->ranks) return "no such root";
    if (c->count > HKI_TEXT_ELEMS) return "too many elements";
    if (c->in_place && !hki_op_in_place(c->op)) return "this operation cannot be done in place";
    const char *wrong = c->codec ? hki_call_codec_objection(c, c->codec) : NULL;
    if (wrong) return wrong;
    if (c->layout && c->layout->ranks != c->ranks) return "the hosts have another number of ranks";
    if (c->codec) c->reference = algo;
    if (!hki_op_moves(c->op)) c->count = 0;
    return algo ? hki_algo_objection(algo, c) : NULL;
}

hki_plans *hki_plans_build(const hki_algo *algo, hki_call c, uint32_t rank,
                           char error[HK_TOOL_TEXT])
{
    const char *why = hki_plans_prepare(algo, &c);
    if (why) snprintf(error, HK_TOOL_TEXT, "%s by %s: %s", hki_op_name(c.op), algo->name, why);
    hki_plans *t = why ? NULL : new_plans(c.ranks, error);
    if (!t) return NULL;
    size_t *counts = hki_alloc(c.ranks * sizeof *counts);
    /* The other ranks of a gather or scatter. */
    const bool one_buffer = hki_op_rooted(c.op) && hki_ops[c.op].in.is != hki_ops[c.op].out.is;
    const bool in_place = c.in_place;
    for (uint32_t r = 0; counts && r < c.ranks; r++)
        counts[r] = c.count;
    if (hki_ops[c.op].in.counted) c.in_counts = counts;
    if (hki_ops[c.op].out.counted) c.out_counts = counts;
    hk_status status = counts ? HK_OK : HK_NO_MEMORY;
    why = "out of memory for plans";
    for (uint32_t r = 0; !status && r < c.ranks; r++) {
        if (rank != HKI_EVERY_RANK && r != rank) continue;
        c.rank = r;
        c.in_place = in_place && (r == c.root || !one_buffer);
        status = hki_algo_plan(algo, &c, t->at[r]);
        if (status && t->at[r]->error) why = t->at[r]->error;
    }
    hki_free(counts);
    if (!status) return t;
    snprintf(error, HK_TOOL_TEXT, "%s by %s: rank %u: %s", hki_op_name(c.op), algo->name, c.rank,
             why);
    hki_plans_free(t);
    return NULL;
}

/* ---- Reading */

/* Stores a plan that was read. The first plan says how many ranks there are. */
static bool place(hki_plans **t, hki_plan *p, char error[HK_TOOL_TEXT])
{
    const hki_call *c = &p->call;
    if (!*t && !(*t = new_plans(c->ranks, error))) return false;
    if (c->ranks != (*t)->ranks)
        return hki_reject(error, HK_TOOL_TEXT, "plans of %u and of %u ranks", (*t)->ranks,
                          c->ranks);
    hki_plan *to = &(*t)->plans[c->rank];
    if (to->algorithm) return hki_reject(error, HK_TOOL_TEXT, "two plans of rank %u", c->rank);
    *to = *p;
    to->algorithm = to->name;
    hki_plan_init(p);
    return true;
}

static bool one_call(const hki_plans *t, char error[HK_TOOL_TEXT])
{
    const hki_call *a = &t->plans->call;
    for (uint32_t r = 0; r < t->ranks; r++) {
        const hki_call *b = &t->plans[r].call;
        if (!t->plans[r].algorithm) return hki_reject(error, HK_TOOL_TEXT, "no plan of rank %u", r);
        if (a->op == b->op && a->dtype == b->dtype && a->count == b->count && a->root == b->root &&
            hki_layout_same(a->layout, b->layout) && a->codec == b->codec &&
            a->red.op == b->red.op && a->red.scaling == b->red.scaling &&
            a->red.commutes == b->red.commutes)
            continue;
        return hki_reject(error, HK_TOOL_TEXT, "the plans of ranks 0 and %u are of different calls",
                          r);
    }
    return true;
}

/* The caller frees *t, also after an error. */
static bool read_plans(const char *text, size_t len, hki_plans **t, char error[HK_TOOL_TEXT])
{
    hki_plan p = {0};
    size_t used = 0;
    bool ok = true;
    *error = 0;
    do
        ok = !hki_plan_parse(text, len, &used, &p, error) && place(t, &p, error);
    while (ok && used < len);
    hki_plan_fini(&p);
    return ok;
}

hki_plans *hki_plans_read(const char *text, size_t len, char error[HK_TOOL_TEXT])
{
    hki_plans *t = NULL;
    if (read_plans(text, len, &t, error) && one_call(t, error)) return t;
    hki_plans_free(t);
    return NULL;
}

/* Reads whole lines only. It also leaves out last lines that count chunks or blocks, since those
 * are checked against each other. */
int hki_plans_may_start(const char *text, size_t len, char error[HK_TOOL_TEXT])
{
    const char *end = text + len;
    for (const char *at = end; at > text + len / 2; at--) {
        if (at[-1] != '\n' && at[-1] != '\r') continue;
        const size_t line_bytes = (size_t)(end - at);
        const bool is_left_out = end == text + len || memmem(at, line_bytes, "block", 5) ||
                                 memmem(at, line_bytes, "chunks", 6) || line_bytes < 2;
        if (!is_left_out) break;
        end = at;
    }
    hki_plans *t = NULL;
    const bool ok = read_plans(text, (size_t)(end - text), &t, error);
    hki_plans_free(t);
    return ok;
}

/* ---- What they are */

hki_call hki_plans_call(const hki_plans *t)
{
    const hki_call *c = &t->plans->call;
    return (hki_call){.op = c->op,
                      .ranks = c->ranks,
                      .root = c->root,
                      .dtype = c->dtype,
                      .redop = c->redop,
                      .count = hki_op_has_counts(c->op) ? t->plans->longest : c->count,
                      .in_place = c->in_place,
                      .layout = c->layout,
                      .codec = c->codec,
                      .slots = c->slots};
}

uint32_t hki_plans_steps(const hki_plans *t)
{
    uint32_t steps = 0;
    for (uint32_t r = 0; r < t->ranks; r++)
        steps = (uint32_t)hki_max(steps, t->plans[r].nsteps);
    return steps;
}

bool hki_property_applies(hki_property property, const hki_call *c)
{
    switch (property) {
    case HKI_CHECK_BUFFERS:
    case HKI_CHECK_RESULT:
        return hki_op_moves(c->op);
    case HKI_CHECK_ASSOCIATION:
        return hki_op_reduces(c->op);
    case HKI_CHECK_SCALE:
        return hki_op_reduces(c->op) && c->red.scaling;
    case HKI_CHECK_ENCODING:
        return c->codec != NULL;
    case HKI_CHECK_BARRIER:
        return c->op == HKI_BARRIER;
    default:
        return true;
    }
}

hk_status hki_plans_check(hki_plans *t, hki_check_report *report)
{
    const uint32_t slots = (uint32_t)hki_max(t->plans->call.slots, PAYLOAD_SLOTS);
    const hk_status status = hki_check(t->at, t->ranks, slots, report);
    t->deadlock_free = !status || report->property > HKI_CHECK_DEADLOCK;
    if (status == HK_NO_MEMORY)
        snprintf(report->text, sizeof report->text, "out of memory for the check");
    return status;
}

void hki_traffic_add(hki_traffic *t, const hki_layout *l, uint32_t from, uint32_t to, double bytes)
{
    if (hki_layout_separates(l, from, to)) {
        t->hosts += bytes;
        if (hki_layout_separates_sites(l, from, to)) t->sites += bytes;
        return;
    }
    if (hki_layout_separates(l->level[HKI_NUMA], from, to)) t->numa += bytes;
    if (hki_layout_separates(l->level[HKI_L3], from, to)) t->l3 += bytes;
}

hki_traffic hki_plans_traffic(const hki_plans *t)
{
    hki_traffic traffic = {0};
    for (uint32_t r = 0; r < t->ranks; r++) {
        const hki_plan *p = t->at[r];
        for (uint32_t i = 0; p->call.layout && i < p->nsteps; i++) {
            const hki_step *s = &p->steps[i];
            const size_t bytes = hki_slice_elems(p, s->slice) * hki_dtype_size(p->call.dtype);
            for (uint32_t k = 0; k < s->nto; k++)
                hki_traffic_add(&traffic, p->call.layout, r, p->peers[s->to + k], (double)bytes);
        }
    }
    return traffic;
}
