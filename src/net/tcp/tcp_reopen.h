/* SPDX-License-Identifier: Apache-2.0
 *
 * Continues a data link on a new socket, after a middlebox has closed or reset the old one.
 *
 * Nothing is resent. The link keeps its queue and all that has arrived. Its dialer's next hello
 * says how many messages it has sent and received, and the other end compares that with its own
 * counts. If that takes long, both ends send their counts in RESET frames (src/control).
 * If the counts differ, the listener replies "wrong destination", and both ends fail.
 * The engine's lock is held.
 *
 * After a connection has ended, a peer counts as lost in these cases:
 * - Its host refuses new connections.
 * - It is behind a firewall, so it cannot be dialed, and opens no other connection within 5 s.
 * - Its port accepts, but it does not answer within 10 s. A sidecar or port forwarder accepts
 *   even if nobody listens behind it, so only the peer's own answer counts. For the same reason,
 *   a rank keeps waiting for a rank 0 that starts late.
 *
 * Limit: the receiver of a discarded message waits for the timeout if a proxy keeps its end open,
 * and the sender is killed before it notices. */
#ifndef HKI_TCP_REOPEN_H
#define HKI_TCP_REOPEN_H

#include "net/tcp/tcp_link.h"

/* Moves the rest of an ended socket into the inbox. Returns whether the link can continue, as far
 * as this end knows. */
bool hki_reopen_drain(hki_link *);
/* Compares the other end's counts with those of a link that is not up. */
bool hki_reopen_counts_match(const hki_link *, uint32_t sent, uint32_t received);
/* Gives `old`, which has no socket, that of an accepted link, which is closed. Returns false if a
 * message was lost. */
bool hki_reopen_accept(hki_link *old, hki_link *accepted);

#endif
