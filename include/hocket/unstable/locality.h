/* SPDX-License-Identifier: Apache-2.0
 *
 * Plans of many ranks per host, for hocket's own tools. May change with any release.
 * Only the static library has these functions.
 * hk_tool_call.hosts can name NUMA nodes and L3 groups: see docs/internals/plan.md. */
#ifndef HOCKET_LOCALITY_H
#define HOCKET_LOCALITY_H

#include <hocket/unstable/plan.h>

#ifdef __cplusplus
extern "C" {
#endif

/* Consecutive ranks of a host in each group; 0: the level divides nothing. */
typedef struct hk_tool_locality {
    uint32_t ranks_per_numa, ranks_per_l3;
} hk_tool_locality;

/* Uncompressed bytes that all ranks read from another host, and within hosts from another NUMA node
 * and from another L3 group. `l3` includes `numa`. */
typedef struct hk_tool_traffic {
    double hosts, numa, l3;
} hk_tool_traffic;

/* Returns the slots that a default communicator gives call->algorithm, if each host has so many
 * CPUs (0: one for each rank). More than HK_TOOL_USUAL_SLOTS make the messages shorter. */
uint32_t hk_tool_slots(const hk_tool_call *call, int cpus);

/* Counts the traffic of the plans of all ranks. */
void hk_tool_plans_traffic(const hk_tool_plans *plans, hk_tool_traffic *traffic);

/* Does what hk_tool_simulate does, on hosts with NUMA nodes and L3 groups. */
hk_status hk_tool_simulate_locality(const hk_tool_call *call, const hk_tool_cluster *cluster,
                                    const hk_tool_locality *locality, hk_tool_simulation *result,
                                    hk_tool_traffic *traffic, char error[HK_TOOL_TEXT]);

/* Returns the uncompressed bytes that the busiest site sends to other sites, or 0 without sites. */
double hk_tool_plans_uplink_bytes(const hk_tool_plans *plans);

#ifdef __cplusplus
}
#endif
#endif
