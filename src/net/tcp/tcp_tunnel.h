/* SPDX-License-Identifier: Apache-2.0
 *
 * Lets the communicators of a job share one connection for their small messages. So a new group
 * needs no socket and no handshake for a peer that its job has already reached.
 *
 * A shared link (tcp_shared.h) that has a socket can be a *carrier*. The shared links of later
 * communicators are *tunnels* in it. A tunnel is a byte stream with all states of a link, from its
 * hello on. Its `fd` is the carrier's, and only for queries. Shared links are always read, so no
 * tunnel blocks another.
 *
 * A TUNNEL frame has the tunnel's number as its sequence number, and its bytes as payload. Without
 * payload it closes the tunnel. Each side counts its own numbers up: the carrier's dialer has the
 * odd ones. A higher one than any before opens a tunnel.
 *
 * A carrier outlives its communicator until its last tunnel closes. If its socket ends, so do the
 * tunnels, and each reopens on a socket of its own (tcp_reopen.h).
 *
 * The engine's lock is held. */
#ifndef HKI_TCP_TUNNEL_H
#define HKI_TCP_TUNNEL_H

#include "net/tcp/tcp.h"

/* Of a carrier. */
typedef struct hki_tunnels {
    hki_link *first;
    uint32_t count;
    uint64_t opened, accepted; /* how many by this side; the peer's last number */
    bool are_blocked;          /* one has found no room in the notes */
    bool is_busy;              /* a caller up the stack will write the notes */
    bool is_ending;
} hki_tunnels;

/* Lets later communicators use a link that has just come up, if it can carry them. */
void hki_tunnel_offer(hki_link *);
void hki_tunnel_withdraw(hki_link *);
/* Makes a new shared link a tunnel, whose hello is due. Returns false if there is no carrier. */
bool hki_tunnel_open(hki_link *);
/* Returns whether a TUNNEL frame with an unknown number opens a tunnel. */
bool hki_tunnel_admit(hki_link *carrier, const hki_frame *, const uint8_t *payload);
void hki_tunnel_attach(hki_link *, hki_link *carrier, uint64_t number);
void hki_tunnel_detach(hki_link *);
/* Takes a link out of its communicator. Returns false, and does nothing, if it has no tunnels. */
bool hki_tunnel_outlive(hki_link *);

/* Queues bytes of a tunnel in its carrier, and returns how many. */
size_t hki_tunnel_put(hki_link *, const void *bytes, size_t n);
hki_link *hki_tunnel_find(hki_link *carrier, uint64_t number); /* or NULL */
/* Copies the payload of a TUNNEL frame to its tunnel's inbox, or sets `reset` if that is full. */
void hki_tunnel_receive(hki_link *, const hki_frame *, const uint8_t *payload);

/* Returns whether bytes of this link are among the last `queued` ones of its socket, or have not
 * reached it. Later bytes of other links do not count, since they may never cease. */
bool hki_link_has_queued(const hki_link *, size_t queued);

#endif
