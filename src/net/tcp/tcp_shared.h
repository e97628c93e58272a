/* SPDX-License-Identifier: Apache-2.0
 *
 * One link carries a communicator's small messages between two ranks, of all channels and in both
 * directions. That saves connections, and an exchange on one socket takes about a third less time
 * than on two, since its messages carry the acknowledgements (measured over loopback).
 *
 * The receiver always has room for them, so an unread message blocks no other. A sender without
 * credit takes the channel's own link instead. The engine's lock is held.
 *
 * Later communicators of a job send theirs through the same socket (tcp_tunnel.h).
 *
 * Small means up to 8 KiB. Larger messages open a link for each channel and direction.
 *
 * It is channel 4 in a hello, and takes messages of channels 0 to 3 that have up to 8320 bytes.
 * A sender has 16 credits. If both ranks dial it at once, one of them yields to the other's
 * handshake. If it is too late for that, the lower one replies "wrong destination". */
#ifndef HKI_TCP_SHARED_H
#define HKI_TCP_SHARED_H

#include "net/tcp/tcp_link.h"

/* Bytes of the largest message that goes on a shared link. */
#define HKI_SHARED_BYTES (8192 + 128)

/* Returns the shared link with a peer, whichever rank has dialed it, or NULL. */
static inline hki_link *hki_shared_link(const hki_tcp_comm *c, uint32_t peer)
{
    const size_t at = hki_tcp_at(c, hki_tcp_shared(c), peer, 0);
    return c->in[at] ? c->in[at] : c->out[at];
}

/* Returns the shared link for a small message, or NULL if it should take its channel's link `own`,
 * which may not exist yet. */
hki_link *hki_shared_route(hki_tcp_comm *, uint32_t peer, const hki_link *own);
/* Takes a credit for an outgoing DATA frame, and completes its header. */
void hki_shared_prepare(hki_link *, hki_frame *, uint32_t channel);
/* Returns the credit of a message that was released. */
void hki_shared_release(hki_link *);

/* After a failure, nobody takes the messages of collectives. */
static inline bool hki_shared_is_abandoned(const hki_link *l)
{
    return l->is_shared && l->comm->failed && !l->holds_p2p;
}

#endif
