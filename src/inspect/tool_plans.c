/* SPDX-License-Identifier: Apache-2.0
 * The functions of hocket/unstable/plan.h that build, read, print and check plans. */
#include "inspect/tool_plans.h"
#include "plan/reduction.h"
#include "plan/check.h"
#include "inspect/holds.h"
#include "inspect/text.h"

#include <hocket/unstable/plan.h>
#include <stdio.h>
#include <string.h>

enum { PAYLOAD_SLOTS = 2 };

static hk_tool_plans *new_plans(uint32_t ranks, char error[HK_TOOL_TEXT])
{
    hk_tool_plans *t = hki_alloc(sizeof *t);
    if (t) t->plans = hki_alloc(ranks * sizeof *t->plans);
    if (t) t->at = hki_alloc(ranks * sizeof *t->at);
    if (!t || !t->plans || !t->at) {
        snprintf(error, HK_TOOL_TEXT, "out of memory for plans");
        hk_tool_plans_free(t);
        return NULL;
    }
    t->ranks = ranks;
    for (uint32_t r = 0; r < ranks; r++)
        t->at[r] = &t->plans[r];
    return t;
}

HK_API void hk_tool_plans_free(hk_tool_plans *t)
{
    if (!t) return;
    for (uint32_t r = 0; t->plans && r < t->ranks; r++)
        hki_plan_fini(&t->plans[r]);
    hki_free(t->layout);
    hki_free(t->hosts);
    hki_free(t->rates);
    hki_free(t->plans);
    hki_free(t->at);
    hki_free(t);
}

/* ---- Hosts */

HK_API uint32_t hk_tool_hosts(const char *text, uint32_t *host, uint32_t room,
                              char error[HK_TOOL_TEXT])
{
    hki_layout *l;
    const char *why;
    if (hki_layout_read(text, strlen(text), &l, &why)) {
        snprintf(error, HK_TOOL_TEXT, "%s", why);
        return 0;
    }
    const uint32_t ranks = l->ranks;
    for (uint32_t r = 0; r < ranks && r < room; r++)
        host[r] = l->host[r];
    hki_free(l);
    return ranks;
}

uint32_t hk_tool_sites(const char *hosts)
{
    hki_layout *l;
    const char *why;
    if (!hosts || hki_layout_read(hosts, strlen(hosts), &l, &why)) return 0;
    const uint32_t sites = l->sites ? l->sites->hosts : 0;
    hki_free(l);
    return sites;
}

static char *text_of(const hki_layout *l, void (*print)(const hki_layout *, hki_writer *))
{
    hki_writer measured = {0};
    print(l, &measured);
    char *text = hki_alloc(measured.len + 1);
    if (text) print(l, &(hki_writer){text, measured.len + 1, 0});
    return text;
}

static bool name_hosts(hk_tool_plans *t, const hki_layout *l, char error[HK_TOOL_TEXT])
{
    if (!l) return true;
    t->hosts = text_of(l, hki_layout_print);
    if (l->rate) t->rates = text_of(l, hki_layout_print_rates);
    if (t->hosts && (t->rates || !l->rate)) return true;
    return hki_reject(error, HK_TOOL_TEXT, "out of memory for plans");
}

/* ---- Building */

const char *hki_tool_call(const hk_tool_call *t, uint32_t most, hki_call *c, hki_layout **layout)
{
    const char *wrong;
    *layout = NULL;
    *c = (hki_call){.ranks = t->ranks,
                    .root = t->root,
                    .dtype = t->dtype,
                    .redop = t->redop,
                    .in_place = t->in_place != 0,
                    .slots = t->slots};
    if (!hki_op_parse(t->op, &c->op) || !hki_op_is_collective(c->op)) return "no such operation";
    if (!t->ranks || t->ranks > most) return "1 to 4096 ranks are possible";
    if (!hk_dtype_size(t->dtype)) return "no such element type";
    if (hki_op_reduces(c->op) && (hki_redop_number(t->redop) == HK_REDOPS ||
                                  !hki_redop_resolve(t->redop, t->ranks, &c->red)))
        return "no such reduction";
    if (hki_op_reduces(c->op) && !hk_tool_reduces(t->dtype, t->redop))
        return "this reduction is not defined for the element type";
    if (t->root >= t->ranks) return "no such root";
    if (t->count > HKI_TEXT_ELEMS) return "too many elements";
    if (t->in_place && !hki_op_in_place(c->op)) return "this operation cannot be done in place";
    if (t->hosts && hki_layout_read(t->hosts, strlen(t->hosts), layout, &wrong)) return wrong;
    if (t->rates && !*layout) return "rates belong to hosts";
    if (t->rates && hki_layout_read_rates(t->rates, strlen(t->rates), *layout, &wrong))
        return wrong;
    if (t->wire && !(c->codec = hki_codec_find(t->wire))) return "no such wire format";
    if (c->codec && (wrong = hki_call_codec_objection(c, c->codec))) return wrong;
    if (c->codec && t->algorithm) c->reference = hki_algo_find(c->op, t->algorithm);
    hki_tool_set_latency(*layout, t->latency_us, t->link_gb_per_s);
    c->layout = *layout;
    c->count = hki_op_moves(c->op) ? t->count : 0;
    return *layout && (*layout)->ranks != t->ranks ? "the hosts have another number of ranks"
                                                   : NULL;
}

/* The caller frees the layout, also on failure. */
static bool resolve(const hk_tool_call *t, const hki_algo **algo, hki_call *c, hki_layout **layout,
                    char error[HK_TOOL_TEXT])
{
    const char *objection = hki_tool_call(t, HKI_TEXT_RANKS, c, layout);
    *algo = objection ? NULL : hki_algo_find(c->op, t->algorithm);
    if (!objection)
        objection = *algo ? hki_algo_objection(*algo, c) : "no such algorithm for this operation";
    if (objection) snprintf(error, HK_TOOL_TEXT, "%s by %s: %s", t->op, t->algorithm, objection);
    return !objection;
}

/* Takes over the layout. */
static hk_tool_plans *build(const hk_tool_call *call, const hki_algo *algo, hki_call c,
                            hki_layout *layout, uint32_t rank, char error[HK_TOOL_TEXT])
{
    hk_tool_plans *t = new_plans(c.ranks, error);
    if (!t) {
        hki_free(layout);
        return NULL;
    }
    t->layout = layout;
    size_t *counts = hki_alloc(c.ranks * sizeof *counts);
    /* The other ranks of a gather or scatter. */
    const bool one_buffer = hki_op_rooted(c.op) && hki_ops[c.op].in.is != hki_ops[c.op].out.is;
    for (uint32_t r = 0; counts && r < c.ranks; r++)
        counts[r] = call->count;
    if (hki_ops[c.op].in.counted) c.in_counts = counts;
    if (hki_ops[c.op].out.counted) c.out_counts = counts;
    hk_status status = counts && name_hosts(t, layout, error) ? HK_OK : HK_NO_MEMORY;
    const char *why = "out of memory for plans";
    for (uint32_t r = 0; !status && r < c.ranks; r++) {
        if (rank != HK_TOOL_ALL_RANKS && r != rank) continue;
        c.rank = r;
        c.in_place = call->in_place && (r == c.root || !one_buffer);
        status = hki_algo_plan(algo, &c, t->at[r]);
        if (status && t->at[r]->error) why = t->at[r]->error;
    }
    hki_free(counts);
    t->first = rank == HK_TOOL_ALL_RANKS ? 0 : rank;
    if (!status) return t;
    snprintf(error, HK_TOOL_TEXT, "%s by %s: rank %u: %s", call->op, call->algorithm, c.rank, why);
    hk_tool_plans_free(t);
    return NULL;
}

HK_API hk_tool_plans *hk_tool_plans_build(const hk_tool_call *call, uint32_t rank,
                                          char error[HK_TOOL_TEXT])
{
    const hki_algo *algo;
    hki_layout *layout;
    hki_call c;
    *error = 0;
    const bool possible = resolve(call, &algo, &c, &layout, error);
    if (possible && (rank == HK_TOOL_ALL_RANKS || rank < c.ranks))
        return build(call, algo, c, layout, rank, error);
    if (possible) snprintf(error, HK_TOOL_TEXT, "no rank %u of %u", rank, c.ranks);
    hki_free(layout);
    return NULL;
}

/* ---- Reading */

/* Stores a plan that was read. The first plan says how many ranks there are. */
static bool place(hk_tool_plans **t, hki_plan *p, char error[HK_TOOL_TEXT])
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

static bool one_call(const hk_tool_plans *t, char error[HK_TOOL_TEXT])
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
static bool read_plans(const char *text, size_t len, hk_tool_plans **t, char error[HK_TOOL_TEXT])
{
    hki_plan p;
    size_t used = 0;
    bool ok = true;
    hki_plan_init(&p);
    *error = 0;
    do
        ok = !hki_plan_parse(text, len, &used, &p, error) && place(t, &p, error);
    while (ok && used < len);
    hki_plan_fini(&p);
    return ok;
}

HK_API hk_tool_plans *hk_tool_plans_read(const char *text, size_t len, char error[HK_TOOL_TEXT])
{
    hk_tool_plans *t = NULL;
    if (read_plans(text, len, &t, error) && one_call(t, error) &&
        name_hosts(t, t->plans->call.layout, error))
        return t;
    hk_tool_plans_free(t);
    return NULL;
}

/* Reads whole lines only. It also leaves out last lines that count chunks or blocks, since those
 * are checked against each other. */
int hk_tool_plans_may_start(const char *text, size_t len, char error[HK_TOOL_TEXT])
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
    hk_tool_plans *t = NULL;
    const bool ok = read_plans(text, (size_t)(end - text), &t, error);
    hk_tool_plans_free(t);
    return ok;
}

/* ---- What they are */

HK_API void hk_tool_plans_shape(const hk_tool_plans *t, hk_tool_call *call, uint32_t *steps,
                                uint32_t *blocks)
{
    const hki_plan *p = t->at[t->first];
    const hki_call *c = &p->call;
    *call = (hk_tool_call){hki_op_name(c->op),
                           p->algorithm,
                           c->ranks,
                           c->root,
                           c->count,
                           c->dtype,
                           c->redop,
                           c->in_place,
                           t->hosts,
                           t->rates,
                           c->codec ? c->codec->name : NULL,
                           c->slots,
                           0,
                           0};
    if (hki_op_has_counts(c->op)) call->count = p->longest;
    *steps = 0;
    for (uint32_t r = 0; r < t->ranks; r++)
        *steps = (uint32_t)hki_max(*steps, t->plans[r].nsteps);
    *blocks = p->blocks[HKI_OUT].n;
}

HK_API size_t hk_tool_plans_print(const hk_tool_plans *t, uint32_t rank, size_t chunk,
                                  unsigned depth, char *buf, size_t cap)
{
    if (rank < t->ranks && t->plans[rank].algorithm)
        return hki_plan_print_chunks(t->at[rank], chunk, depth, buf, cap);
    if (cap) *buf = 0;
    return 0;
}

static const struct {
    hki_property property;
    const char *meaning;
} properties[] = {
    {HKI_CHECK_FORM,
     "every step names blocks, ranks and tokens that exist; operands have the same shape"},
    {HKI_CHECK_MESSAGES,
     "each message is read exactly once, and both ends expect the same block lengths"},
    {HKI_CHECK_HAZARDS, "steps that conflict have an order, and no step conflicts with itself"},
    {HKI_CHECK_DEADLOCK, "no deadlock, with 2 or more slots for each rank"},
    {HKI_CHECK_BUFFERS, "steps use only buffers that the rank has, write no input, and read "
                        "nothing before it is written"},
    {HKI_CHECK_RESULT,
     "each output block contains the right input blocks, that of each rank exactly once"},
    {HKI_CHECK_ASSOCIATION,
     "all ranks combine the values in the same order, so they get the same bits"},
    {HKI_CHECK_SCALE, "each result is scaled exactly once"},
    {HKI_CHECK_ENCODING,
     "between hosts each value is encoded once on its way into a result, and each "
     "result once"},
    {HKI_CHECK_BARRIER, "no rank returns before all ranks have called it"},
};

HK_API int hk_tool_property_at(size_t i, hk_tool_property *property)
{
    if (i >= HKI_COUNT(properties)) return 0;
    *property = (hk_tool_property){hki_property_name(properties[i].property),
                                   properties[i].meaning};
    return 1;
}

static bool applies(hki_property property, const hki_call *c)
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

HK_API void hk_tool_plans_check(hk_tool_plans *t, hk_tool_report *report)
{
    hki_check_report m;
    memset(report, 0, sizeof *report);
    const uint32_t slots = t->at[0]->call.slots;
    report->status = hki_check(t->at, t->ranks, (uint32_t)hki_max(slots, PAYLOAD_SLOTS), &m);
    t->deadlock_free = !report->status || m.property > HKI_CHECK_DEADLOCK;
    if (report->status) {
        snprintf(report->finding, sizeof report->finding, "%s",
                 report->status == HK_NO_MEMORY ? "out of memory for the check" : m.text);
        return;
    }
    for (size_t i = 0; i < HKI_COUNT(properties); i++)
        if (applies(properties[i].property, &t->plans->call)) report->proven |= UINT64_C(1) << i;
    report->cost = (hk_tool_cost){m.rounds, m.messages,      m.busiest,
                                  m.total,  m.remote_rounds, m.remote};
    report->slots = m.inline_slots;
    report->by_reference = m.by_reference;
    report->rank_order = m.rank_order;
    report->reduced_once = m.rank_order && m.roundings <= 1;
}

HK_API int hk_tool_cost_of(const hk_tool_call *call, hk_tool_cost *cost)
{
    char error[HK_TOOL_TEXT];
    const hki_algo *algo;
    hki_layout *layout;
    hki_call c;
    hki_cost k = {0};
    if (resolve(call, &algo, &c, &layout, error) && algo->cost && c.ranks > 1) k = algo->cost(&c);
    hki_free(layout);
    *cost = (hk_tool_cost){k.rounds, k.messages, k.busiest, k.total, 0, 0};
    return k.rounds > 0;
}

HK_API hk_status hk_tool_plans_hold(const hk_tool_plans *t, uint32_t steps, uint64_t *sets)
{
    return hki_plan_holds(t->at, t->ranks, steps, sets);
}
