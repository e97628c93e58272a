/* SPDX-License-Identifier: Apache-2.0
 * The functions of hocket/unstable/plan.h that predict times and tell choices. */
#include "inspect/tool_plans.h"
#include "tune/predict.h"
#include "tune/window.h"

#include <hocket/unstable/locality.h>

static hk_tool_path shown(const hki_path *p)
{
    return (hk_tool_path){p->message_ns / 1e3, p->latency_ns / 1e3, 1e3 / p->copy_ps};
}

HK_API void hk_tool_rates_usual(hk_tool_rates *rates)
{
    static const hki_rates v = HKI_RATES_USUAL;
    *rates = (hk_tool_rates){.near = shown(&v.near),
                             .far = shown(&v.far),
                             .reduce_gb_per_s = 1e3 / v.reduce_ps,
                             .link_gb_per_s = 1e3 / v.link_ps};
}

/* Picoseconds of a byte; 0 stands for no limit. */
static uint32_t ps_of(double gb_per_s)
{
    const double ps = gb_per_s > 0 ? 1000 / gb_per_s : 0;
    return ps < 4e9 ? (uint32_t)(ps + 0.5) : UINT32_MAX;
}

static uint32_t ns_of(double us)
{
    return us >= 4e6 ? UINT32_MAX : us > 0 ? (uint32_t)(us * 1000 + 0.5) : 0;
}

void hki_tool_set_latency(hki_layout *l, double latency_us, double link_gb_per_s)
{
    if (!l || l->hosts < 2 || ns_of(latency_us) < HKI_HIGH_LATENCY_NS) return;
    l->latency_ns = ns_of(latency_us);
    l->slowest_rate = ps_of(link_gb_per_s) ? 1000000 / ps_of(link_gb_per_s) : 0;
    for (uint32_t h = 0; l->rate && h < l->hosts; h++)
        l->slowest_rate = (uint32_t)hki_min(l->slowest_rate, l->rate[h]);
}

static hki_path path_of(const hk_tool_path *p)
{
    return (hki_path){ns_of(p->message_us), ns_of(p->latency_us), ps_of(p->gb_per_s)};
}

/* Has some host more ranks than CPUs? */
static hki_where where_of(const hki_layout *l, uint32_t ranks, int cpus)
{
    const uint32_t most = l ? l->most : ranks;
    return hki_where_of(l && l->hosts > 1, cpus > 0 && most > (uint32_t)cpus);
}

void hk_tool_plans_set_uplinks(hk_tool_plans *plans, const hk_tool_uplinks *uplinks)
{
    plans->uplinks = *uplinks;
}

hki_rates hki_tool_rates(const hk_tool_rates *rates, const hk_tool_uplinks *uplinks)
{
    const hki_interconnect uplink = {
        ns_of(uplinks->latency_us - rates->far.latency_us),
        ps_of(uplinks->gb_per_s > 0 ? uplinks->gb_per_s : rates->link_gb_per_s)};
    return (hki_rates){.near = path_of(&rates->near),
                       .far = path_of(&rates->far),
                       .reduce_ps = ps_of(rates->reduce_gb_per_s),
                       .cpus = rates->cpus > 0 ? (uint32_t)rates->cpus : 0,
                       .one_machine = rates->one_machine != 0,
                       .link_ps = ps_of(rates->link_gb_per_s),
                       .level = HKI_INTERCONNECTS_USUAL,
                       .uplink = uplink};
}

size_t hki_tool_message_bytes(const hki_call *call, const hki_rates *v)
{
    const size_t slot = hki_usual_slot_bytes(where_of(call->layout, call->ranks, (int)v->cpus));
    return hki_message_bytes(call, v->link_ps ? 1000000 / v->link_ps : 0,
                             hki_window_slot_bytes(call->slots, HK_TOOL_USUAL_SLOTS, slot));
}

HK_API int hk_tool_plans_predict(hk_tool_plans *t, const hk_tool_rates *rates,
                                 hk_tool_prediction *prediction)
{
    static const char *const limits[] = {"CPU",  "link, sending", "link, receiving",
                                         "site", "NUMA node",     "L3 group"};
    const hki_rates v = hki_tool_rates(rates, &t->uplinks);
    hki_prediction p;
    if (!hki_predict(t->at, t->ranks, hki_tool_message_bytes(&t->at[0]->call, &v), &v, &p))
        return 0;
    *prediction = (hk_tool_prediction){(double)p.ns / 1000, limits[p.limit], p.which,
                                       (int)p.percent};
    return 1;
}

HK_API const char *hk_tool_choice(const hk_tool_call *call, int cpus)
{
    char error[HK_TOOL_TEXT];
    const hki_algo *algo = NULL;
    hki_layout *layout;
    hki_call c;
    if (!hki_tool_call(call, HKI_LAYOUT_RANKS, &c, &layout)) {
        const hki_where where = where_of(layout, call->ranks, cpus);
        c.reference = hki_choose_reference(&c, where, NULL, 0, false);
        hki_choose(&c, where, NULL, 0, false, &algo, error);
    }
    hki_free(layout);
    return algo ? algo->name : NULL;
}

uint32_t hk_tool_slots(const hk_tool_call *call, int cpus)
{
    hki_layout *layout;
    hki_call c;
    const bool valid = !hki_tool_call(call, HKI_LAYOUT_RANKS, &c, &layout);
    const hki_algo *algo = valid ? hki_algo_find(c.op, call->algorithm) : NULL;
    const hki_where where = where_of(layout, call->ranks, cpus);
    c.slots = HK_TOOL_USUAL_SLOTS;
    if (algo) c.slots = hki_window_slots(algo, &c, where, hki_usual_slot_bytes(where));
    hki_free(layout);
    return c.slots;
}
