/* SPDX-License-Identifier: Apache-2.0
 * Advance grants for many receives, on links with a high latency. The engine's lock is held.
 *
 * On such links, a message of up to 2 MiB, or rate times round trip if that is less, leaves before
 * its receive is posted. With an eager limit, only those within it or up to 64 KiB do. A sender
 * learns of up to 256 posted receives per peer, and blocking sends to those need no round trip. */
#ifndef HKI_P2P_POSTED_H
#define HKI_P2P_POSTED_H

#include "task/p2p/p2p.h"

static inline bool hki_p2p_is_distant(const hki_tasks *tasks, const hki_p2p_peer *peer)
{
    return !peer->local && tasks->routes->shape.latency_ns;
}

/* Returns how many announcements have left from this ordinal on; UINT32_MAX if it is impossible. */
static inline uint32_t hki_p2p_announced_since(const hki_p2p_peer *peer, uint32_t ordinal)
{
    const uint32_t count = (hki_next_ordinal(peer->announced) - ordinal) & HKI_ORDINAL_MASK;
    return ordinal > HKI_ORDINAL_MASK || count > HKI_ORDINAL_MASK / 2 ? UINT32_MAX : count;
}

/* Returns whether the peer may now be told of this receive. */
bool hki_p2p_may_report(const hki_p2p *, const hki_p2p_peer *, const hk_request *);
/* Returns a later receive that the peer does not know of, or NULL if none follows soon. */
hk_request *hki_p2p_next_to_report(const hki_p2p_peer *, const hk_request *after);
/* Sets `*granted` if the record grants a send that is already announced. Returns HK_CORRUPT for an
 * impossible record, or HK_NO_MEMORY; nothing has changed then. */
hk_status hki_p2p_on_posted(hki_p2p *, hki_p2p_peer *, const hki_record *, hk_request **granted);
/* Uses up a stored record for the send that was just announced. */
void hki_p2p_pair(hki_p2p_peer *, hk_request *send, hki_unexpected *posted);

#endif
