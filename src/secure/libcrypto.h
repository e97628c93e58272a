/* SPDX-License-Identifier: Apache-2.0
 *
 * The primitives of OpenSSL's libcrypto, 1.1.1 or later. It is loaded at run time, so it is needed
 * neither to build hocket nor for a job on one host. Any thread may call these functions, all but
 * the first three only after the first has succeeded. */
#ifndef HKI_LIBCRYPTO_H
#define HKI_LIBCRYPTO_H

#include "base/base.h"

#include <sys/uio.h>

#define HKI_KEY 32 /* bytes of a key, public or secret, and of a hash */
#define HKI_TAG 16
#define HKI_NONCE 12

/* In the order of their speed. AES takes the first half of a key. */
typedef enum hki_cipher {
    HKI_NO_CIPHER,
    HKI_VECTOR_GCM, /* AES-128-GCM, where OpenSSL has code for VAES */
    HKI_OCB,        /* AES-128-OCB, twice as fast as GCM with plain AES-NI */
    HKI_GCM,
    HKI_CHACHA /* ChaCha20-Poly1305, which needs no AES instructions */
} hki_cipher;

/* Returns bit 1 << cipher for each one that is fast here, or 0 if the library is missing or refuses
 * a primitive, as in FIPS mode. The first call takes milliseconds. */
uint32_t hki_crypto_load(void);
/* Loads the library, and returns whether it is there but refuses a primitive. */
bool hki_crypto_refuses(void);
/* Returns what a host without ciphers lacks, and the remedy: "has no usable libcrypto: ...". */
const char *hki_crypto_problem(bool refuses);
const char *hki_crypto_version(void);
const char *hki_cipher_name(hki_cipher);

/* If OpenSSL fails, as without memory, these write random bytes. The handshake then fails. */
void hki_sha256(uint8_t hash[HKI_KEY], const void *text, size_t n);
void hki_hmac_sha256(uint8_t hash[HKI_KEY], const void *text, size_t n, const uint8_t key[HKI_KEY]);

/* A key pair. It is kept for the exchange, since OpenSSL computes the public key at each import. */
typedef struct hki_x25519 hki_x25519;
/* Returns NULL without memory. The next two functions accept that. */
hki_x25519 *hki_x25519_new(uint8_t public[HKI_KEY], const uint8_t secret[HKI_KEY]);
/* Returns false also for a public key of low order. */
bool hki_x25519_derive(hki_x25519 *, uint8_t shared[HKI_KEY], const uint8_t public[HKI_KEY]);
void hki_x25519_free(hki_x25519 *);

/* A cipher with its key, for one direction and one thread at a time. */
typedef struct hki_aead hki_aead;
/* Returns NULL without memory. The other functions accept that, and fail. */
hki_aead *hki_aead_new(hki_cipher, const uint8_t key[HKI_KEY], bool encrypts);
void hki_aead_free(hki_aead *);
/* Sets the nonce of the next message in advance. That message then passes NULL for it. */
bool hki_aead_set_nonce(hki_aead *, const uint8_t nonce[HKI_NONCE]);
/* Writes the ciphertext of both pieces and the tag to `out`. `data` is only authenticated. */
bool hki_aead_encrypt(hki_aead *, const uint8_t *nonce, struct iovec data,
                      const struct iovec text[2], uint8_t *out);
/* `in` has n bytes and then the tag, and may equal `out`. On failure `out` is zeroed. */
bool hki_aead_decrypt(hki_aead *, const uint8_t *nonce, struct iovec data, const uint8_t *in,
                      size_t n, uint8_t *out);

#endif
