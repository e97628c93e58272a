/* SPDX-License-Identifier: Apache-2.0
 *
 * The tool interface as release 0.1 declared it, on top of hocket/unstable/plan.h. New programs
 * include that header instead. */
#ifndef HOCKET_PLAN_V100_H
#define HOCKET_PLAN_V100_H

#include <hocket/unstable/plan.h>

#include <string.h>

#define hk_tool_knob hk_tool_setting

typedef struct hk_tool_call_v100 {
    const char *op, *algorithm;
    uint32_t ranks, root;
    size_t count;
    hk_dtype dtype;
    hk_redop redop;
    int in_place;
    uint32_t per_host; /* ranks on every host; 0: not known */
    int dealt;         /* round-robin placement */
} hk_tool_call_v100;

/* Converts a call. The result points into `hosts`, which is left empty, and thus invalid, if
 * per_host does not divide the ranks. */
static inline hk_tool_call hk_tool_call_from_v100(const hk_tool_call_v100 *old,
                                                  char hosts[HK_TOOL_HOSTS_TEXT])
{
    hk_tool_call call;
    memset(&call, 0, sizeof call);
    memcpy(&call, old, offsetof(hk_tool_call_v100, per_host));
    hk_tool_uniform_hosts(old->ranks, old->per_host, old->dealt, hosts);
    if (old->per_host) call.hosts = hosts;
    return call;
}

static inline hk_tool_plans *hk_tool_plans_build_v100(const hk_tool_call_v100 *old, uint32_t rank,
                                                      char error[HK_TOOL_TEXT])
{
    char hosts[HK_TOOL_HOSTS_TEXT];
    const hk_tool_call call = hk_tool_call_from_v100(old, hosts);
    return hk_tool_plans_build(&call, rank, error);
}

static inline int hk_tool_cost_of_v100(const hk_tool_call_v100 *old, hk_tool_cost *cost)
{
    char hosts[HK_TOOL_HOSTS_TEXT];
    const hk_tool_call call = hk_tool_call_from_v100(old, hosts);
    return hk_tool_cost_of(&call, cost);
}

/* Takes per_host and dealt from the first host: 0.1 has no placement with unequal hosts. */
static inline void hk_tool_plans_shape_v100(const hk_tool_plans *plans, hk_tool_call_v100 *old,
                                            uint32_t *steps, uint32_t *blocks)
{
    hk_tool_call call;
    uint32_t host[4096];
    char error[HK_TOOL_TEXT];
    hk_tool_plans_shape(plans, &call, steps, blocks);
    memcpy(old, &call, offsetof(hk_tool_call_v100, per_host));
    for (unsigned n = 0; n < HK_REDOPS; n++) /* HK_REDOP depends on HK_API_VERSION */
        if (strcmp(hk_redop_name(call.redop), hk_redop_name(HK_REDOP(n))) == 0)
            old->redop = HK_REDOP(n);
    const uint32_t ranks = call.hosts ? hk_tool_hosts(call.hosts, host, 4096, error) : 0;
    old->per_host = 0;
    for (uint32_t rank = 0; rank < ranks; rank++)
        old->per_host += host[rank] == 0;
    old->dealt = old->per_host > 1 && host[1] != 0;
}

#define hk_tool_call hk_tool_call_v100
#define hk_tool_plans_build hk_tool_plans_build_v100
#define hk_tool_plans_shape hk_tool_plans_shape_v100
#define hk_tool_cost_of hk_tool_cost_of_v100
#define hk_tool_algorithm(comm, op, count, dtype, redop)                                           \
    hk_tool_algorithm(comm, op, count, dtype, redop, NULL)

#endif
