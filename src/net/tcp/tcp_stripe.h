/* SPDX-License-Identifier: Apache-2.0
 *
 * Stripes large messages over parallel streams, for networks that limit the rate of each flow.
 * Fragments are numbered like messages, and the first stays on stream 0. The other streams are
 * optional: one that is not up, or has no room, gets no fragment. The engine's lock is held. */
#ifndef HKI_TCP_STRIPE_H
#define HKI_TCP_STRIPE_H

#include "net/tcp/tcp_link.h"

static inline bool hki_is_striped(const hki_tcp_comm *c, size_t bytes)
{
    return bytes >= 2 * HKI_FRAGMENT_BYTES && hki_streams(&c->shape, c->peers) > 1;
}

/* Dials the streams that such a message needs besides `first`, stream 0. Returns false while it is
 * worth waiting for them, which ends after a few round trips. */
bool hki_stripe_connect(const hki_link *first, size_t bytes);
/* Queues such a message, and writes what the sockets take. `first` is stream 0, and must have
 * room for it; its next queue entry holds the payload unless that is zero-copy. Advances
 * `*number`, the last number sent to that peer. */
void hki_stripe_send(hki_link *first, hki_frame, hki_parcel, uint32_t *number);
/* Appends a fragment or a compressed message, and decompresses a complete one. Returns false if it
 * cannot belong to the message, or is malformed. */
bool hki_stripe_append(hki_assembly *, const hki_frame *, const void *payload, size_t capacity);

#endif
