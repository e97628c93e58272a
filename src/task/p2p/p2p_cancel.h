/* SPDX-License-Identifier: Apache-2.0
 * The advance grants that cancelled receives leave behind. The engine's lock is held. */
#ifndef HKI_P2P_CANCEL_H
#define HKI_P2P_CANCEL_H

#include "task/p2p/p2p.h"

/* Returns the grant that the peer's next announcement of this tag uses or voids, or NULL. */
hki_unexpected *hki_p2p_unused_grant(const hki_p2p_peer *, int32_t tag);
/* Returns whether an announcement uses such a grant. It has then been counted and stored. */
bool hki_p2p_use_grant(hki_tasks *, hki_p2p_peer *, const hki_record *, const uint8_t *payload,
                       size_t n);
/* Returns the stored message that a piece belongs to, or NULL. The first piece may stand for its
 * announcement. peer->cancelled is set. */
hki_unexpected *hki_p2p_granted_message(hki_tasks *, hki_p2p_peer *, uint32_t ordinal);
/* Call it when a message is whole or has its receive. */
void hki_p2p_forget_grant(hki_p2p_peer *, const hki_unexpected *);

#endif
