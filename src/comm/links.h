/* SPDX-License-Identifier: Apache-2.0
 *
 * Finds out what ranks that have met can know of their machines: how fast the links between hosts
 * are, or, on one host, which algorithms were measured to be the fastest. */
#ifndef HKI_LINKS_H
#define HKI_LINKS_H

#include "bootstrap/peers.h"
#include "comm/comm.h"

#define HKI_LINKS_TEXT 448

/* The last step of creation, for all ranks: returns once every rank is ready to be sent to. If they
 * are on several machines, the peers then know the rates of their hosts' links, unless
 * HOCKET_TUNE=off or the measurement fails. On one host they have the same tuned choices, or none.
 * Without `check`, the hosts need not connect. HK_BOOT, HK_NO_MEMORY, with text. */
hk_status hki_links_find(hk_comm *, hki_handshake *, bool check, char text[HKI_LINKS_TEXT]);

#endif
