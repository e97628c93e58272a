/* SPDX-License-Identifier: Apache-2.0
 * The function of hocket/unstable/plan.h that simulates many ranks. */
#include "inspect/tool_plans.h"
#include "inspect/simulate.h"
#include "tune/choose.h"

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

static hki_layout *equal_hosts(uint32_t ranks, uint32_t ranks_per_host)
{
    uint32_t *host = hki_alloc(ranks * sizeof *host);
    for (uint32_t r = 0; host && r < ranks; r++)
        host[r] = r / ranks_per_host;
    hki_layout *l = host ? hki_layout_new(ranks, host) : NULL;
    hki_free(host);
    return l;
}

HK_API hk_status hk_tool_simulate(const hk_tool_call *call, const hk_tool_cluster *cluster,
                                  hk_tool_simulation *result, char error[HK_TOOL_TEXT])
{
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
    hk_status status = why ? HK_INVALID : HK_OK;
    if (!status) {
        c.layout = layout = equal_hosts(c.ranks, cluster->ranks_per_host);
        c.slots = HK_TOOL_USUAL_SLOTS;
        why = "out of memory";
        status = layout ? hki_schedules_write(&s, algo, &c, cluster->ranks_per_host, &why)
                        : HK_NO_MEMORY;
    }
    hk_tool_cluster k = *cluster;
    if (!status && !k.slot_bytes)
        k.slot_bytes = hki_message_bytes(&c, (uint32_t)(k.rates.link_gb_per_s * 1000),
                                         hki_usual_slot_bytes(HKI_REMOTE));
    if (!status) status = hki_simulate(&s, &k, result, &why);
    hki_schedules_free(&s);
    hki_free(layout);
    *error = 0;
    if (status) snprintf(error, HK_TOOL_TEXT, "%s by %s: %s", call->op, call->algorithm, why);
    return status;
}
