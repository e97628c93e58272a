/* SPDX-License-Identifier: Apache-2.0
 *
 * The last round of creation. Ranks exchange what they already know: round trips and stored link
 * rates, or, on one host, which algorithms were measured to be the fastest. */
#ifndef HKI_LINKS_H
#define HKI_LINKS_H

#include "bootstrap/peers.h"
#include "comm/comm.h"

#define HKI_LINKS_TEXT 448

/* All ranks call this without the lock. It returns once every rank is ready to be sent to, and all
 * have the same model of the links. HK_BOOT, HK_NO_MEMORY, with text. */
hk_status hki_links_find(hk_comm *, hki_handshake *, bool is_recovery, char text[HKI_LINKS_TEXT]);

#endif
