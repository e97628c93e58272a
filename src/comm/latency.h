/* SPDX-License-Identifier: Apache-2.0
 *
 * Estimates the latency within any group of hosts from a few round trips per host. The estimate is
 * the longest hop that it takes to connect them (single linkage). So a group within one site has a
 * low latency, and a single wrong measurement does not count where there is another path. */
#ifndef HKI_LATENCY_H
#define HKI_LATENCY_H

#include "comm/comm.h"

enum { HKI_NEXT_HOSTS = 5 };

/* Ranks exchange this in the link check. */
typedef struct hki_link_report {
    uint32_t state;
    uint32_t us[HKI_NEXT_HOSTS]; /* round trips to the hosts after the rank's own; 0: unknown */
    uint32_t asks;               /* 1: another host should connect back */
} hki_link_report;

/* Stores the round trips of all ranks in the peer block. Returns false without memory. */
bool hki_latency_learn(hk_comm *, const hki_link_report *all);
/* Sets `latency_ns` and `has_sites` in the layout of any communicator of that job. Returns the
 * latency of the whole job if it is high, and else 0. `scratch` has an entry for each host. */
uint32_t hki_latency_apply(const hk_comm *, hki_layout *, uint32_t *scratch);

#endif
