/* SPDX-License-Identifier: Apache-2.0
 * Section 5 of the specification has the names that comments give here. */
#include "secure/noise.h"

#include "base/wire.h"
#include "os/os.h"

/* HKDF: two or three keys from a chain and what was learned since (RFC 5869, without info).
 * The first may replace the chain. */
static void derive(const uint8_t chain[HKI_KEY], const uint8_t *input, size_t n,
                   uint8_t *const out[3])
{
    uint8_t root[HKI_KEY], last[HKI_KEY + 1];
    size_t used = 0;
    hki_hmac_sha256(root, input, n, chain);
    for (uint8_t i = 0; i < 3 && out[i]; i++) {
        last[used] = (uint8_t)(i + 1);
        hki_hmac_sha256(out[i], last, used + 1, root);
        memcpy(last, out[i], HKI_KEY);
        used = HKI_KEY;
    }
    explicit_bzero(root, sizeof root);
    explicit_bzero(last, sizeof last);
}

/* MixHash */
static void mix_hash(hki_noise *s, const uint8_t *bytes, size_t n)
{
    uint8_t both[HKI_KEY + HKI_NOISE_HELLO + HKI_TAG];
    HKI_ASSERT(n <= sizeof both - HKI_KEY);
    memcpy(both, s->hash, HKI_KEY);
    if (n) memcpy(both + HKI_KEY, bytes, n);
    hki_sha256(s->hash, both, HKI_KEY + n);
}

/* MixKey */
static void mix_chain(hki_noise *s, const uint8_t input[HKI_KEY])
{
    derive(s->chain, input, HKI_KEY, (uint8_t *[3]){s->chain, s->key});
    s->nonce = 0;
}

void hki_noise_count(uint64_t n, uint8_t nonce[HKI_NONCE])
{
    memset(nonce, 0, HKI_NONCE);
    hki_put64(nonce + 4, n);
}

void hki_noise_encrypt(const uint8_t key[HKI_KEY], uint64_t count, struct iovec data,
                       const void *text, size_t n, uint8_t *out)
{
    uint8_t nonce[HKI_NONCE];
    hki_aead *aead = hki_aead_new(HKI_CHACHA, key, true);
    hki_noise_count(count, nonce);
    if (!hki_aead_encrypt(aead, nonce, data, (struct iovec[2]){{(void *)text, n}}, out))
        hki_random(out, n + HKI_TAG); /* which the peer refuses */
    hki_aead_free(aead);
}

static bool decrypt(const uint8_t key[HKI_KEY], uint64_t count, struct iovec data,
                    const uint8_t *in, size_t n, uint8_t *text)
{
    uint8_t nonce[HKI_NONCE];
    hki_aead *aead = hki_aead_new(HKI_CHACHA, key, false);
    hki_noise_count(count, nonce);
    const bool ok = hki_aead_decrypt(aead, nonce, data, in, n, text);
    hki_aead_free(aead);
    return ok;
}

void hki_noise_begin(hki_noise *s, const uint8_t *prologue, size_t n)
{
    static const char name[] = "Noise_NNpsk0_25519_ChaChaPoly_SHA256";
    memset(s, 0, sizeof *s);
    hki_sha256(s->hash, (const uint8_t *)name, sizeof name - 1);
    memcpy(s->chain, s->hash, HKI_KEY);
    mix_hash(s, prologue, n);
}

/* MixKeyAndHash */
void hki_noise_mix_key(hki_noise *s, const uint8_t key[HKI_KEY])
{
    uint8_t hash[HKI_KEY];
    derive(s->chain, key, HKI_KEY, (uint8_t *[3]){s->chain, hash, s->key});
    mix_hash(s, hash, HKI_KEY);
    s->nonce = 0;
    explicit_bzero(hash, sizeof hash);
}

void hki_noise_make(hki_noise *s, const uint8_t secret[HKI_KEY])
{
    s->secret = hki_x25519_new(s->own, secret);
}

void hki_noise_mix_public(hki_noise *s, const uint8_t public[HKI_KEY])
{
    mix_hash(s, public, HKI_KEY);
    mix_chain(s, public); /* as a shared key is used (section 9.2) */
}

bool hki_noise_mix_shared(hki_noise *s)
{
    uint8_t shared[HKI_KEY];
    const bool good = hki_x25519_derive(s->secret, shared, s->theirs);
    if (good) mix_chain(s, shared);
    explicit_bzero(shared, sizeof shared);
    hki_x25519_free(s->secret);
    s->secret = NULL;
    return good;
}

/* EncryptAndHash */
void hki_noise_seal(hki_noise *s, const uint8_t *text, size_t n, uint8_t *out)
{
    hki_noise_encrypt(s->key, s->nonce++, (struct iovec){s->hash, HKI_KEY}, text, n, out);
    mix_hash(s, out, n + HKI_TAG);
}

/* DecryptAndHash */
bool hki_noise_open(hki_noise *s, const uint8_t *sealed, size_t n, uint8_t *text)
{
    HKI_ASSERT(n >= HKI_TAG);
    n -= HKI_TAG;
    if (!decrypt(s->key, s->nonce++, (struct iovec){s->hash, HKI_KEY}, sealed, n, text))
        return false;
    mix_hash(s, sealed, n + HKI_TAG);
    return true;
}

void hki_noise_split(const hki_noise *s, uint8_t first[HKI_KEY], uint8_t second[HKI_KEY])
{
    derive(s->chain, NULL, 0, (uint8_t *[3]){first, second});
}

/* ---- The exchange */

/* Both ends begin alike. */
static void begin(hki_noise *s, const uint8_t key[HKI_KEY], const uint8_t hello[HKI_NOISE_HELLO])
{
    hki_noise_begin(s, hello, HKI_NOISE_HELLO);
    hki_noise_mix_key(s, key);
}

void hki_noise_dial(hki_noise *s, const uint8_t key[HKI_KEY], const uint8_t secret[HKI_KEY],
                    const uint8_t hello[HKI_NOISE_HELLO], uint8_t one[HKI_NOISE_1])
{
    begin(s, key, hello);
    hki_noise_make(s, secret);
    hki_noise_mix_public(s, s->own);
    memcpy(one, hello, HKI_NOISE_HELLO);
    memcpy(one + HKI_NOISE_HELLO, s->own, HKI_KEY);
    hki_noise_seal(s, NULL, 0, one + HKI_NOISE_HELLO + HKI_KEY);
}

bool hki_noise_hear(hki_noise *s, const uint8_t key[HKI_KEY], const uint8_t one[HKI_NOISE_1])
{
    begin(s, key, one);
    memcpy(s->theirs, one + HKI_NOISE_HELLO, HKI_KEY);
    hki_noise_mix_public(s, s->theirs);
    return hki_noise_open(s, one + HKI_NOISE_HELLO + HKI_KEY, HKI_TAG, NULL);
}

bool hki_noise_answer(hki_noise *s, const uint8_t secret[HKI_KEY],
                      const uint8_t answer[HKI_NOISE_ANSWER], uint8_t two[HKI_NOISE_2],
                      hki_noise_keys *keys)
{
    hki_noise_make(s, secret);
    hki_noise_mix_public(s, s->own);
    if (!hki_noise_mix_shared(s)) return false;
    memcpy(two, s->own, HKI_KEY);
    hki_noise_seal(s, answer, HKI_NOISE_ANSWER, two + HKI_KEY);
    hki_noise_split(s, keys->in, keys->out);
    return true;
}

bool hki_noise_finish(hki_noise *s, const uint8_t two[HKI_NOISE_2],
                      uint8_t answer[HKI_NOISE_ANSWER], uint8_t three[HKI_NOISE_3],
                      hki_noise_keys *keys)
{
    memcpy(s->theirs, two, HKI_KEY);
    hki_noise_mix_public(s, s->theirs);
    if (!hki_noise_mix_shared(s) ||
        !hki_noise_open(s, two + HKI_KEY, HKI_NOISE_ANSWER + HKI_TAG, answer))
        return false;
    hki_noise_split(s, keys->out, keys->in);
    hki_noise_encrypt(keys->out, 0, (struct iovec){0}, NULL, 0, three);
    return true;
}

void hki_noise_end(hki_noise *s)
{
    hki_x25519_free(s->secret);
    explicit_bzero(s, sizeof *s);
}

bool hki_noise_admit(const hki_noise_keys *keys, const uint8_t three[HKI_NOISE_3])
{
    return decrypt(keys->in, 0, (struct iovec){0}, three, 0, NULL);
}
