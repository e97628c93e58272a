/* SPDX-License-Identifier: Apache-2.0
 *
 * Derives a communicator's model of its hosts and links. In the last round of creation, ranks
 * exchange what they already know: round trips and stored link rates, or, on one host, which
 * algorithms were measured to be the fastest. link_update.h learns the other rates later. */
#ifndef HKI_LINKS_H
#define HKI_LINKS_H

#include "bootstrap/peers.h"
#include "comm/comm.h"

#define HKI_LINKS_TEXT 448

/* All ranks call this without the lock. It returns once every rank is ready to be sent to, and all
 * have the same model of the links. HK_BOOT, HK_NO_MEMORY, with text. */
hk_status hki_links_find(hk_comm *, hki_handshake *, char text[HKI_LINKS_TEXT]);

/* Sets the layout and all that follows from it, for the calls that are planned from now on. NULL
 * stands for hki_peer.initial. Returns false without memory. The lock is held. */
bool hki_comm_set_links(hk_comm *, const hki_link_facts *of_host);
/* Gives the peers and the flight record these values. No plan depends on them. The lock is held. */
void hki_links_publish(hk_comm *, const hki_link_facts *of_host);

#endif
