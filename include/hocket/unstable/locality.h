/* SPDX-License-Identifier: Apache-2.0
 *
 * Plans of many ranks per host, and of sites, for hocket's own tools. May change with any
 * release. Only the static library has these functions.
 * hk_tool_call.hosts can name NUMA nodes, L3 groups and sites: see docs/internals/plan.md. */
#ifndef HOCKET_LOCALITY_H
#define HOCKET_LOCALITY_H

#include <hocket/unstable/plan.h>

#ifdef __cplusplus
extern "C" {
#endif

/* The link of each site to the others. */
typedef struct hk_tool_uplinks {
    double gb_per_s;   /* in each direction; 0: as a host's link */
    double latency_us; /* of a message between sites, if more than between other hosts */
} hk_tool_uplinks;

typedef struct hk_tool_locality {
    /* Consecutive ranks of a host in each group; 0: the level divides nothing. */
    uint32_t ranks_per_numa, ranks_per_l3;
    const char *sites; /* what follows "sites" in hk_tool_call.hosts; NULL: none */
    hk_tool_uplinks uplinks;
} hk_tool_locality;

/* Uncompressed bytes that all ranks read from another host, and within hosts from another NUMA node
 * and from another L3 group. `l3` includes `numa`, and `hosts` includes `sites`. */
typedef struct hk_tool_traffic {
    double hosts, numa, l3, sites;
} hk_tool_traffic;

/* Returns the slots that a default communicator gives call->algorithm, if each host has so many
 * CPUs (0: one for each rank). More than HK_TOOL_USUAL_SLOTS make the messages shorter. */
uint32_t hk_tool_slots(const hk_tool_call *call, int cpus);

/* Returns how many sites the text of hk_tool_call.hosts has. 0: it has none, or one, or one for
 * each host, or it is wrong. */
uint32_t hk_tool_sites(const char *hosts);
/* Sets the uplinks with which the time of these plans is predicted. */
void hk_tool_plans_set_uplinks(hk_tool_plans *plans, const hk_tool_uplinks *uplinks);

/* Counts the traffic of the plans of all ranks. */
void hk_tool_plans_traffic(const hk_tool_plans *plans, hk_tool_traffic *traffic);

/* Does what hk_tool_simulate does, with NUMA nodes, L3 groups and sites. The uplink of a site is
 * reported as a link of level HK_TOOL_SITE_LEVEL. */
#define HK_TOOL_SITE_LEVEL UINT32_MAX
hk_status hk_tool_simulate_locality(const hk_tool_call *call, const hk_tool_cluster *cluster,
                                    const hk_tool_locality *locality, hk_tool_simulation *result,
                                    hk_tool_traffic *traffic, char error[HK_TOOL_TEXT]);

/* Returns the uncompressed bytes that the busiest site sends to other sites, or 0 without sites. */
double hk_tool_plans_uplink_bytes(const hk_tool_plans *plans);

#ifdef __cplusplus
}
#endif
#endif
