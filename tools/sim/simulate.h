/* SPDX-License-Identifier: Apache-2.0
 *
 * Simulates the ranks of one call. As in exec/exec.h, the data is cut in chunks such that no
 * message exceeds a slot, and two chunks are under way at a time. Each of them goes through the
 * schedule in order. There is room for all messages, and each link has one message at a time.
 * Rates and the costs of messages are those of tune/predict.h. */
#ifndef HKI_SIMULATE_H
#define HKI_SIMULATE_H

#include "sim/fabric.h"
#include "plans/plans.h"

#define HKI_SITE_LEVEL UINT32_MAX /* of the uplink of a site, as a place in the fabric */

/* What connects the hosts. */
typedef struct hki_cluster {
    hki_rates rates;                    /* each rank has a CPU */
    uint32_t hosts_per_switch, uplinks; /* see fabric.h */
    uint32_t slow_hosts, late_ranks;    /* how many; they are evenly spread */
    uint32_t slow_ps;                   /* time of a byte on the link of a slow host */
    double late_us;    /* a late rank makes the call so much later than the others */
    size_t slot_bytes; /* of the largest message; 0: as hocket has it */
} hki_cluster;

typedef struct hki_simulation {
    double us;             /* from the first call to the last return */
    double rank_us;        /* the busiest rank computes so long, */
    double link_us;        /* and the busiest link transfers so long */
    hki_fabric_place link; /* which one that is */
    double bytes;          /* that all ranks send */
    hki_traffic traffic;
} hki_simulation;

/* Returns hosts, NUMA nodes and L3 groups of so many consecutive ranks, for the caller to free. A
 * level of 0 ranks divides nothing. NULL: no memory. */
hki_layout *hki_simulate_layout(uint32_t ranks, uint32_t per_host, uint32_t per_numa,
                                uint32_t per_l3);
/* Simulates a call of 2 to 2^20 ranks, which has such a layout and is no vector variant. Unless the
 * status is HK_OK, *why is a static text. HK_INVALID: the call or the cluster is not possible.
 * HK_UNSUPPORTED: so many ranks cannot be simulated. */
hk_status hki_simulate(const hki_algo *, hki_call, const hki_cluster *, hki_simulation *,
                       const char **why);

#endif
