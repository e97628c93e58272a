/* SPDX-License-Identifier: Apache-2.0
 *
 * The encrypted records of bootstrap connections, query replies and links.
 * A seal stands between its user and the socket: bytes go in and come out as they do there.
 *
 * A seal has buffers like those of the kernel. So bytes may still wait here when the link has none
 * left to send, or when the socket has none left to read.
 *
 * A record holds the authenticated length (4), ciphertext and tag (16). The nonce is 4 zero
 * bytes and a counter from 0. Lengths are at most 4096 in bootstrap and queries, and otherwise
 * 131072.
 *
 * A direction's first key is HMAC-SHA-256 of the cipher's name under its Noise key. After every
 * 2^21 records, the next key is derived from the last in the same way. AES takes a key's first
 * 16 bytes. */
#ifndef HKI_TCP_SEAL_H
#define HKI_TCP_SEAL_H

#include "net/transport.h"
#include "secure/noise.h"

#include <sys/types.h>

#define HKI_SMALL_RECORD 4096 /* bytes of plaintext */
/* AES should not encrypt petabytes under one key (RFC 7253, section 5). */
#define HKI_RECORDS_PER_KEY (UINT64_C(1) << 21)
#define HKI_SEAL_HEADER 64 /* the most bytes that precede a payload in a record of their own */
/* A header's record and a full one. */
#define HKI_SEAL_BUFFER(text_bytes) (HKI_SEAL_HEADER + (size_t)(text_bytes) + 2 * (4 + HKI_TAG))

/* The fields belong to tcp_seal.c. */
typedef struct hki_seal_direction {
    uint8_t key[HKI_KEY];
    uint64_t records;
    bool has_nonce; /* the cipher is set up for the next record */
    hki_aead *aead;
    size_t from, to; /* bytes of the buffer: sealed ones that wait */
    uint8_t *buffer;
    const hki_worker_pair *workers; /* NULL, or `buffer` is an allocation for several records */
} hki_seal_direction;

typedef struct hki_seal {
    hki_cipher cipher;
    size_t max_text_bytes;
    hki_seal_direction out, in;
    size_t text, text_end; /* in.buffer: what was opened and not read yet */
    ssize_t read_error;    /* that the socket has given behind the bytes of in.buffer */
} hki_seal;

/* For a connection whose ends have agreed on these keys. NULL without memory. */
hki_seal *hki_seal_new(hki_cipher, const hki_noise_keys *);
/* The same with ChaCha20-Poly1305 and small records, in a thirtieth of the memory. */
hki_seal *hki_seal_new_small(const hki_noise_keys *);
void hki_seal_free(hki_seal *); /* it may be NULL */

/* From now on, one thread runs the cipher of large payloads in that direction while another uses
 * the socket. Without memory, nothing changes. */
void hki_seal_use_workers(hki_seal *, bool outgoing, const hki_worker_pair *);

/* Like hki_sock_write2 and hki_sock_read. -EBADMSG: somebody has changed what was sent. */
ssize_t hki_seal_write2(hki_seal *, int fd, const void *a, size_t an, const void *b, size_t bn);
ssize_t hki_seal_read(hki_seal *, int fd, void *bytes, size_t n);
/* Reads from the socket itself if the seal is NULL. */
ssize_t hki_seal_read_any(hki_seal *, int fd, void *bytes, size_t n);

/* Sends what waits here. false: something still does. -errno is reported by the next write. */
bool hki_seal_flush(hki_seal *, int fd);
size_t hki_seal_unsent(const hki_seal *); /* bytes */
/* Is there something to read that the socket does not know of? */
bool hki_seal_unread(const hki_seal *);

#endif
