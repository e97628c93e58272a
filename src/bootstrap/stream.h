/* SPDX-License-Identifier: Apache-2.0
 *
 * One connection of a rendezvous. Over a local socket, where the kernel says who is at the other
 * end, frames travel as they are. Over TCP both ends first prove that they know the key of the
 * meeting (secure/noise.h), and seal everything that they send after it.
 *
 * Streams and proofs contain keys: allocate them by hki_map_keys. docs/internals/protocol.md is the
 * standard for the bytes. */
#ifndef HKI_STREAM_H
#define HKI_STREAM_H

#include "bootstrap/rendezvous.h"
#include "net/tcp/tcp_acceptor.h"
#include "secure/secret.h"

/* What this rank can prove to ranks on other hosts, and wants to have proven. */
struct hki_proof {
    const hki_sodium *sodium; /* NULL: this host has no libsodium */
    hki_security security;
    bool file;  /* the key is made of the user's secret file */
    bool known; /* to ranks of the job only: of that file, or of the random bytes of an id */
    uint8_t key[HKI_KEY];
};

/* Finds out for ranks that meet at that address. HK_INVALID with text: the secret file is not good,
 * or there is no secret although the user wants one. */
hk_status hki_proof_read(hki_proof *, const hki_rendezvous_address *, hki_security,
                         char text[HKI_RENDEZVOUS_TEXT]);
/* Must others prove that they know the key? Otherwise they may do without libsodium. */
static inline bool hki_proof_needed(const hki_proof *p)
{
    return p->file || p->security != HKI_DEFAULT;
}

struct hki_stream {
    int fd;
    enum { HKI_CAME, HKI_HEARD, HKI_OPEN } stage; /* HEARD: its first message was right */
    const char *objection;    /* why it is GONE, if it is a rank that could not prove anything */
    const hki_sodium *sodium; /* seals the frames; NULL: they travel as they are */
    hki_noise noise;
    hki_noise_keys keys;
    uint64_t sent, received; /* sealed pieces */
    size_t done, got;        /* of the part being read: whole pieces, and of the next one */
    uint8_t tag[HKI_TAG];
    uint8_t first[HKI_NOISE_1]; /* the message that it begins with */
};

/* ---- The host's end; none of these functions waits. */
/* Reads the beginning of a connection that has been accepted by TCP. ALL: the stream is open. If
 * it does not seal its frames, first[] is the head of the first one. GONE: close it without an
 * answer. */
hki_reading hki_stream_let_in(hki_stream *, const hki_proof *);
/* Reads what has come of a part of n bytes: a head or a body. ALL: it is complete, and unchanged.
 */
hki_reading hki_stream_read(hki_stream *, void *part, size_t n);

/* ---- Both ends */
/* 0, or -errno. */
int hki_stream_write(hki_stream *, const void *part, size_t n, uint64_t deadline_us);

/* ---- The other end */
/* Opens a stream over the TCP connection fd, which stays the caller's on failure. 0; -EACCES: the
 * host does not accept the proof; -EPROTO with text: there can be none, or the host says why it
 * refuses; or another error. */
int hki_stream_dial(hki_stream *, int fd, const hki_proof *, hki_idle, uint64_t deadline_us,
                    char text[HKI_RENDEZVOUS_TEXT]);
/* Reads a whole part. 0, -ETIMEDOUT, -EPIPE or another error. */
int hki_stream_read_full(hki_stream *, void *part, size_t n, uint64_t deadline_us);

#endif
