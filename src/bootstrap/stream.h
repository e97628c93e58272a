/* SPDX-License-Identifier: Apache-2.0
 *
 * One connection of a rendezvous. Over a local socket, where the kernel says who is at the other
 * end, frames travel as they are. Over TCP both ends first prove that they know the key of the
 * meeting (secure/noise.h), and seal everything that they send after it.
 *
 * Proofs contain keys: allocate them by hki_map_keys. docs/internals/protocol.md gives an
 * overview.
 *
 * The prologue is a PROVE header with only magic, version and kind. Byte 32 is 1 if a secret
 * file is used, and byte 34 is the security level of the hello. The payload is the bootstrap
 * version. If the versions differ, both ends report that after the handshake, and close.
 *
 * Byte 33 asks for a refusal, because a proxy closes connections too. A root that does not
 * accept the key then sends a plaintext refusal header. Its rank is the root's security level.
 * Its ranks are 1 if the root uses the default secret file, and 2 for `HOCKET_SECRET_FILE`. Its
 * round is 1 if the root cannot authenticate anyone. A rank that cannot authenticate sets byte 35,
 * fills the rest of message 1 with zeros, and closes.
 *
 * With `off`, ranks that lack libcrypto join in plaintext. A root that lacks it answers message
 * 1 with PLAIN, and the rank starts over. Any other root answers a plaintext join with a
 * plaintext refusal.
 *
 * If identities are exchanged, the job in the key is the hash of the empty name.
 *
 * The key is HMAC-SHA-256 over "hocket meeting", the job (8) and the id's random bytes (32), keyed
 * with the secret file's SHA-256. A missing id or file counts as zeros. The listener disconnects
 * silently if a message is invalid. */
#ifndef HKI_STREAM_H
#define HKI_STREAM_H

#include "bootstrap/handshake.h"
#include "bootstrap/rendezvous.h"
#include "net/tcp/tcp_acceptor.h"
#include "net/tcp/tcp_dialer.h"
#include "secure/secret.h"

#define HKI_ROOT_AUTHENTICATES                                                                     \
    "HOCKET_SECURITY differs: off here, but not on rank 0: set the same on all ranks"

/* What this rank can prove to ranks on other hosts, and wants to have proven. */
struct hki_proof {
    hki_security security;
    bool has_crypto;
    hki_secret_kind file; /* of which the key is made */
    bool known; /* to ranks of the job only: of that file, or of the random bytes of an id */
    uint8_t key[HKI_KEY];
    /* The key is missing. A job on one host never needs it, so only the first TCP handshake creates
     * the secret file, or fails with `error`. */
    bool is_deferred;
    bool is_grow;
    uint64_t job;
    uint8_t id[HKI_KEY];
    char error[HKI_RENDEZVOUS_TEXT];
};

/* Finds out for ranks that meet at that address. HK_INVALID with text: HOCKET_SECRET_FILE names no
 * good secret. */
hk_status hki_proof_read(hki_proof *, const hki_rendezvous_address *, hki_security,
                         char text[HKI_RENDEZVOUS_TEXT]);

struct hki_stream {
    int fd;
    hki_seal *seal;        /* NULL: the frames are not encrypted */
    size_t done;           /* of the part being read */
    const char *objection; /* why it is GONE, if it is a rank that could not prove anything */
};

/* Opens a stream over the socket of a dialer's attempt, or closes that. The proof may be NULL.
 * Returns 0; -EKEYREJECTED with text if the root refuses the key; -ECONNRESET if the connection is
 * closed without an answer; -EPROTO with text if retrying is pointless; or another -errno. */
int hki_stream_dial(hki_stream *, hki_dialer *, int fd, hki_proof *, hki_idle, uint64_t deadline_us,
                    char text[HKI_RENDEZVOUS_TEXT]);
/* Continues the root's handshake on the stream of a pending TCP connection, without waiting. ALL:
 * the stream is open; if it is not encrypted, `first` has the head of its first frame. GONE: close
 * it. `refusal` is written only for a rank of another version. */
hki_reading hki_stream_accept(hki_stream *, hki_pending *, hki_proof *,
                              char refusal[HKI_RENDEZVOUS_TEXT]);
void hki_stream_close(hki_stream *);

/* Sends a frame, with one system call if it is small. Returns 0 or -errno. */
int hki_stream_send(hki_stream *, const hki_handshake_head *, const void *body, hki_idle,
                    uint64_t deadline_us);
/* Reads what has come of a part of n bytes: a head or a body. ALL: it is complete, and unchanged.
 * Only after MORE does poll() announce further bytes. */
hki_reading hki_stream_read(hki_stream *, void *part, size_t n);
/* Reads a whole part. Returns 0, -EPIPE, or -ETIMEDOUT also if the wait is cancelled. */
int hki_stream_read_full(hki_stream *, void *part, size_t n, hki_idle, uint64_t deadline_us);

#endif
