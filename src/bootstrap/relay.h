/* SPDX-License-Identifier: Apache-2.0
 *
 * Relays the bootstrap's tables down a tree, so that the bytes that any rank sends are linear in
 * the number of ranks. Blobs and failures still go to the bootstrap root directly, over the job's
 * rendezvous (the star). A relay is a rank that hosts a small rendezvous for its children.
 * docs/internals/protocol.md specifies the rounds.
 *
 * These functions wait for other ranks, so no lock may be held. */
#ifndef HKI_RELAY_H
#define HKI_RELAY_H

#include "bootstrap/rendezvous.h"
#include "secure/secret.h"

#define HKI_RELAY_ABOVE 32 /* ranks; jobs up to this size never relay */
#define HKI_RELAY_FANOUT 4

typedef struct hki_relay hki_relay;

/* Builds the tree. All ranks call it before the first round of `star`, which must outlive the tree.
 * Sets *out to NULL on failure, and on all ranks if the job does not relay. No listening socket
 * stays open. Fails as hki_rendezvous_all_gather. */
hk_status hki_relay_open(hki_relay **out, hki_rendezvous *star, uint32_t ranks, uint32_t rank,
                         hki_security, hki_idle, uint64_t deadline_us,
                         char text[HKI_RENDEZVOUS_TEXT]);
/* Does what hki_rendezvous_all_gather does. If a relay fails, all ranks fail and name it. */
hk_status hki_relay_all_gather(hki_relay *, const void *mine, void *all, size_t bytes,
                               uint64_t deadline_us, char text[HKI_RENDEZVOUS_TEXT]);
/* Closes the tree's connections and frees it. Accepts NULL. */
void hki_relay_close(hki_relay *);

#endif
