/* SPDX-License-Identifier: Apache-2.0
 * Checks during creation that the hosts can connect to each other's data ports. */
#ifndef HKI_LINK_CHECK_H
#define HKI_LINK_CHECK_H

#include "comm/links.h"

/* All ranks call this once they all have the communicator, without the lock. If a connection is
 * refused, or not up shortly before any rank's deadline, all return HK_BOOT with its address,
 * provided that it `is_required`. With `measures`, the peers also learn the round trips
 * (latency.h). */
hk_status hki_link_check(hk_comm *, hki_handshake *, bool is_required, bool measures,
                         char text[HKI_LINKS_TEXT]);
/* Opens the connections of the check, so that their handshakes overlap with the round before it. */
void hki_link_check_begin(hk_comm *);

#endif
