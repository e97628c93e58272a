/* SPDX-License-Identifier: Apache-2.0
 * Assigns the hosts of a job to sites: by HOCKET_SITE, by Slurm's topology, or by round trips.
 *
 * Without names, the first of these that applies gives the sites:
 * - Slurm's `SLURM_TOPOLOGY_ADDR`, at the lowest level that puts several of the job's hosts
 *   together. Sites are ordered by their addresses. If there is only one, a gap can still divide
 *   it.
 * - A gap in the round trips. Those between sites must be at least 0.25 ms, and three times
 *   those within. Below 0.75 ms, each site needs two hosts. A host measures only the next five
 *   in rank order, so a site whose hosts are further apart is split.
 *
 * With sites, plans treat all hosts' links as equal. A group with one host per site has no such
 * sites, so its probe crosses the uplinks.
 *
 * With only detected sites, barriers and small calls take the sites into account from a round
 * trip of 0.75 ms on, except for floating-point sums and products.
 *
 * With declared sites, 16-bit sums round once on a host, once in a site and once between sites.
 * Barriers and calls of up to 64 KiB pay the delay between sites once or twice. RDMA,
 * HOCKET_TUNE=off and --ranks-per-host measure no round trips. */
#ifndef HKI_COMM_SITES_H
#define HKI_COMM_SITES_H

#include "comm/latency.h"
#include "comm/links.h"

/* Returns this rank's bits of hki_link_report.flags. */
uint32_t hki_site_flags(const hki_settings *);
/* Sets hki_peer.site, and whether the sites are declared. All ranks call it without the lock, after
 * hki_latency_learn. It takes one more round of the bootstrap if any site has a name. HK_BOOT or
 * HK_NO_MEMORY, with text. */
hk_status hki_sites_find(hk_comm *, hki_handshake *, hki_link_report *all,
                         char text[HKI_LINKS_TEXT]);

typedef struct hki_site {
    uint32_t number; /* in the order that the algorithms use */
    int is_declared; /* by HOCKET_SITE */
    char name[64];   /* "": only round trips show it */
} hki_site;
/* Fills the site of a rank, and returns how many sites there are. Returns 0 if there is one, or one
 * for each host, or no such rank. */
HKI_EXPORT uint32_t hki_site_of(hk_comm *, int rank, hki_site *);

#endif
