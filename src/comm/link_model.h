/* SPDX-License-Identifier: Apache-2.0
 * Derives a communicator's model of its hosts and links, and keeps what the process has learned of
 * its own link. The engine's lock is held. */
#ifndef HKI_LINK_MODEL_H
#define HKI_LINK_MODEL_H

#include "comm/comm.h"

/* Sets the layout and all that follows from it, for the calls that are planned from now on. NULL
 * stands for hki_peer.initial. Returns false without memory. */
bool hki_comm_set_links(hk_comm *, const hki_link_facts *of_host);
/* Makes a communicator without calls in flight sum like all groups of its size in the block's job
 * (plan/siblings.h). `members` has each rank's index there. Without a block, it sums by its own
 * layout. Returns false without memory. */
HKI_EXPORT bool hki_comm_set_model(hk_comm *, const hki_peers *block, const uint32_t *members);
/* Gives the peers and the flight record these values. No plan depends on them. */
void hki_links_publish(hk_comm *, const hki_link_facts *of_host);
void hki_links_log_streams(const hk_comm *); /* on rank 0 */

/* Remembers the result of a probe among the hosts of `comm`. */
void hki_link_store(const hk_comm *, hki_link_facts own);
/* Returns what this process has learned of its host's link, if that covers all hosts of `comm`. */
hki_link_facts hki_link_stored(const hk_comm *);

#endif
