/* SPDX-License-Identifier: Apache-2.0
 *
 * The exchange of job identities that precedes the first round of a rendezvous. Both ends compare
 * them. The caller owns the stream. */
#ifndef HKI_IDENTITY_EXCHANGE_H
#define HKI_IDENTITY_EXCHANGE_H

#include "bootstrap/handshake.h"
#include "bootstrap/launchers/identity.h"
#include "bootstrap/stream.h"

/* Sends an identity frame, which a new socket takes without waiting. Returns 0 or -errno. A root
 * that has closed the connection may have answered first. */
int hki_identity_send(hki_stream *stream, const uint8_t *identity);
/* Returns whether `header` starts an identity frame of this protocol version. */
bool hki_identity_follows(const uint8_t header[HKI_HANDSHAKE_HEAD]);
/* Reads the identity that the root sends back. Returns 0 if the root is of this job; -EBUSY with
 * text if it is of another job; -EPROTO with text if retrying is pointless; or another -errno. */
int hki_identity_check(hki_stream *stream, const hki_rendezvous_address *address, hki_idle idle,
                       uint64_t deadline_us, char text[HKI_RENDEZVOUS_TEXT]);

#endif
