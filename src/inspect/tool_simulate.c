/* SPDX-License-Identifier: Apache-2.0
 * The function of hocket/unstable/plan.h that simulates many ranks. */
#include "inspect/tool_plans.h"
#include "inspect/simulate.h"
#include "inspect/traffic.h"
#include "tune/window.h"

#include <stdio.h>

enum { SIMULATED_RANKS = 1 << 20, RANKS_PER_HOST = 1024 };

static const char *wrong_cluster(const hk_tool_call *call, const hk_tool_cluster *k)
{
    const uint32_t q = k->ranks_per_host;
    if (call->ranks < 2 || call->ranks > SIMULATED_RANKS) return "2 to 1048576 ranks are possible";
    if (!q || q > RANKS_PER_HOST || call->ranks % q)
        return "each host has equally many ranks, up to 1024";
    if (k->hosts_per_switch && (k->hosts_per_switch < 2 || !k->uplinks ||
                                k->hosts_per_switch > 1 << 16 || k->uplinks > k->hosts_per_switch))
        return "a switch has 2 hosts or more, and 1 uplink up to as many as hosts";
    if (k->slow_hosts > call->ranks / q || k->late_ranks > call->ranks)
        return "more are slow or late than there are";
    return NULL;
}

static hki_layout *equal_hosts(uint32_t ranks, uint32_t ranks_per_host, const hk_tool_locality *in)
{
    uint32_t *host = hki_alloc(2 * (size_t)ranks * sizeof *host);
    for (uint32_t r = 0; host && r < ranks; r++)
        host[r] = r / ranks_per_host;
    hki_layout *l = host ? hki_layout_new(ranks, host) : NULL;
    if (l) {
        uint32_t *node = host, *l3 = host + ranks;
        hki_layout_group_ids(l, in->ranks_per_numa, node);
        hki_layout_group_ids(l, in->ranks_per_l3, l3);
        hki_layout_set_locality(l, node, l3);
    }
    hki_free(host);
    return l;
}

static const char *wrong_sites(const char *text, hki_layout *l)
{
    if (text && !hki_layout_read_sites(text, strlen(text), l))
        return "sites are written 4+4, 0 1 0 1 or 4, and cover all hosts, of which 4096 are "
               "possible";
    return text && !l->sites ? "there must be two sites or more, and fewer than hosts" : NULL;
}

static hk_tool_uplinks uplinks_of(hk_tool_uplinks given, const hk_tool_rates *rates)
{
    if (given.gb_per_s <= 0) given.gb_per_s = rates->link_gb_per_s;
    if (given.latency_us < rates->far.latency_us) given.latency_us = rates->far.latency_us;
    return given;
}

/* Without sites, hosts whose ranks have the same schedules have the same traffic. */
static void count_traffic(const hki_schedules *s, const hki_layout *l, hk_tool_traffic *traffic)
{
    const uint32_t ranks = l->sites ? s->ranks : (uint32_t)hki_max(s->n, l->most),
                   copies = s->ranks / ranks;
    *traffic = (hk_tool_traffic){0};
    for (uint32_t r = 0; r < ranks; r++)
        for (uint32_t i = 0; i < s->of[r % s->n].n; i++) {
            const hki_action *a = &s->of[r % s->n].actions[i];
            if (a->kind != HKI_ACTION_SEND && a->kind != HKI_ACTION_REPEAT) continue;
            hki_traffic_add(traffic, l, r, hki_schedules_peer(s, r, a->peer),
                            (double)a->bytes * copies);
        }
}

HK_API hk_status hk_tool_simulate(const hk_tool_call *call, const hk_tool_cluster *cluster,
                                  hk_tool_simulation *result, char error[HK_TOOL_TEXT])
{
    hk_tool_traffic unused;
    return hk_tool_simulate_locality(call, cluster, &(hk_tool_locality){0}, result, &unused, error);
}

hk_status hk_tool_simulate_locality(const hk_tool_call *call, const hk_tool_cluster *cluster,
                                    const hk_tool_locality *locality, hk_tool_simulation *result,
                                    hk_tool_traffic *traffic, char error[HK_TOOL_TEXT])
{
    const hki_where where = hki_where_of(call->ranks > cluster->ranks_per_host, false);
    const size_t slot = cluster->slot_bytes ? cluster->slot_bytes : hki_usual_slot_bytes(where);
    const hki_algo *algo = NULL;
    hk_tool_call bare = *call;
    hki_call c;
    hki_schedules s = {0};
    hki_layout *layout = NULL;
    const char *why = wrong_cluster(call, cluster);
    bare.hosts = bare.rates = NULL;
    if (!why) why = hki_tool_call(&bare, SIMULATED_RANKS, &c, &layout);
    if (!why) algo = hki_algo_find(c.op, call->algorithm);
    if (!why && !algo) why = "no such algorithm for this operation";
    if (!why && hki_op_has_counts(c.op)) why = "vector variants are not simulated";
    if (!why) why = hki_algo_objection(algo, &c);
    if (!why) c.layout = layout = equal_hosts(c.ranks, cluster->ranks_per_host, locality);
    if (!why && layout) why = wrong_sites(locality->sites, layout);
    const hk_tool_uplinks uplinks = uplinks_of(locality->uplinks, &cluster->rates);
    hk_status status = why ? HK_INVALID : HK_OK;
    if (!status) {
        hki_tool_set_latency(layout, uplinks.latency_us, cluster->rates.link_gb_per_s);
        c.slots = HK_TOOL_USUAL_SLOTS;
        c.slots = hki_window_slots(algo, &c, where, slot);
        why = "out of memory";
        status = layout ? hki_schedules_write(&s, algo, &c, cluster->ranks_per_host, &why)
                        : HK_NO_MEMORY;
    }
    hk_tool_cluster k = *cluster;
    if (!status) {
        const uint32_t link = layout->hosts > 1 ? (uint32_t)(k.rates.link_gb_per_s * 1000) : 0;
        k.slot_bytes = hki_window_slot_bytes(c.slots, HK_TOOL_USUAL_SLOTS,
                                             hki_max(slot, (size_t)c.ranks * HKI_LINE));
        if (!cluster->slot_bytes) k.slot_bytes = hki_message_bytes(&c, link, k.slot_bytes);
        status = hki_simulate(&s, layout, &k, &uplinks, result, &why);
    }
    if (!status) count_traffic(&s, layout, traffic);
    hki_schedules_free(&s);
    hki_free(layout);
    *error = 0;
    if (status) snprintf(error, HK_TOOL_TEXT, "%s by %s: %s", call->op, call->algorithm, why);
    return status;
}
