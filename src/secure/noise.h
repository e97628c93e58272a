/* SPDX-License-Identifier: Apache-2.0
 *
 * Two ranks prove to each other that they know the same key, and agree on fresh keys for what
 * follows. The protocol is Noise_NNpsk0_25519_ChaChaPoly_SHA256, unchanged (noiseprotocol.org,
 * revision 34). These are pure functions over bytes, without sockets.
 *
 * 1. To the listener: hello 64 (the prologue: not hidden, but authenticated) | key 32 | tag 16
 * 2. To the dialer: key 32 | answer 8 | tag 16
 * 3. To the listener: tag 16, of an empty message under the dialer's key and nonce 0
 *
 * Message 1 shows whether the dialer knows the key, before anything is stored or computed for it
 * but a few hashes. Message 3 shows that message 1 was not a repetition. */
#ifndef HKI_NOISE_H
#define HKI_NOISE_H

#include "secure/libcrypto.h"

#define HKI_NOISE_HELLO 64
#define HKI_NOISE_ANSWER 8
#define HKI_NOISE_1 (HKI_NOISE_HELLO + HKI_KEY + HKI_TAG)
#define HKI_NOISE_2 (HKI_KEY + HKI_NOISE_ANSWER + HKI_TAG)
#define HKI_NOISE_3 HKI_TAG

/* The names in brackets are those of the specification. */
typedef struct hki_noise {
    uint8_t hash[HKI_KEY], chain[HKI_KEY], key[HKI_KEY];    /* h, ck, k */
    uint64_t nonce;                                         /* n */
    uint8_t own[HKI_KEY], theirs[HKI_KEY];                  /* e, re */
    hki_x25519 *secret; /* that of e, until the shared secret is derived */
} hki_noise;

/* For each direction of a connection. */
typedef struct hki_noise_keys {
    uint8_t out[HKI_KEY], in[HKI_KEY];
} hki_noise_keys;

/* ---- The exchange. `secret` is 32 random bytes, used once. false: refuse, and keep nothing. */
void hki_noise_dial(hki_noise *, const uint8_t key[HKI_KEY], const uint8_t secret[HKI_KEY],
                    const uint8_t hello[HKI_NOISE_HELLO], uint8_t one[HKI_NOISE_1]);
/* Does who sent message 1 know the key, or repeat somebody who does? */
bool hki_noise_hear(hki_noise *, const uint8_t key[HKI_KEY], const uint8_t one[HKI_NOISE_1]);
bool hki_noise_answer(hki_noise *, const uint8_t secret[HKI_KEY],
                      const uint8_t answer[HKI_NOISE_ANSWER], uint8_t two[HKI_NOISE_2],
                      hki_noise_keys *);
bool hki_noise_finish(hki_noise *, const uint8_t two[HKI_NOISE_2], uint8_t answer[HKI_NOISE_ANSWER],
                      uint8_t three[HKI_NOISE_3], hki_noise_keys *);
bool hki_noise_admit(const hki_noise_keys *, const uint8_t three[HKI_NOISE_3]);
/* Wipes the state. It must follow a hki_noise_dial that no hki_noise_finish has followed. */
void hki_noise_end(hki_noise *);

/* ---- Its steps, for the test against published vectors. Texts have at most 64 bytes. */
void hki_noise_begin(hki_noise *, const uint8_t *prologue, size_t n);
void hki_noise_mix_key(hki_noise *, const uint8_t key[HKI_KEY]);               /* psk */
void hki_noise_make(hki_noise *, const uint8_t secret[HKI_KEY]);               /* e, of this side */
void hki_noise_mix_public(hki_noise *, const uint8_t public[HKI_KEY]);         /* e, of either */
bool hki_noise_mix_shared(hki_noise *);                                        /* ee */
void hki_noise_seal(hki_noise *, const uint8_t *text, size_t n, uint8_t *out); /* n + HKI_TAG */
bool hki_noise_open(hki_noise *, const uint8_t *sealed, size_t n, uint8_t *text);
void hki_noise_split(const hki_noise *, uint8_t first[HKI_KEY], uint8_t second[HKI_KEY]);

/* ChaCha20-Poly1305 of message `count` under a key; `out` gets n + HKI_TAG bytes. */
void hki_noise_encrypt(const uint8_t key[HKI_KEY], uint64_t count, struct iovec data,
                       const void *text, size_t n, uint8_t *out);
/* The nonce of message n under a key of the exchange. */
void hki_noise_count(uint64_t n, uint8_t nonce[HKI_NONCE]);

#endif
