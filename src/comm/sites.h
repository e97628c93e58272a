/* SPDX-License-Identifier: Apache-2.0
 * Assigns the hosts of a job to sites: by HOCKET_SITE, by Slurm's topology, or by round trips. */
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

#endif
