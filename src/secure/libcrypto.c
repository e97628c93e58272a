/* SPDX-License-Identifier: Apache-2.0 */
#include "secure/libcrypto.h"

#include "os/library.h"
#include "os/os.h"

#include <sys/auxv.h>
#ifdef __x86_64__
#include <cpuid.h>
#endif

/* As in OpenSSL's headers, which are not needed to build hocket. */
enum {
    GET_TAG = 0x10,
    SET_TAG = 0x11,
    NO_ATEXIT = 0x80000,
    X25519 = 1034,
    VERSION_3_1 = 0x30100000
};

static struct {
    int (*init)(uint64_t options, const void *settings);
    int (*at_cleanup)(void (*)(void));
    unsigned long (*version_number)(void);
    const char *(*version)(int what);
    int (*mark_errors)(void);
    int (*forget_errors)(void);
    const void *(*sha256)(void);
    int (*digest)(const void *, size_t, uint8_t *hash, unsigned *, const void *type, void *engine);
    uint8_t *(*hmac)(const void *type, const void *key, int, const void *, size_t, uint8_t *hash,
                     unsigned *);
    void *(*secret_key)(int type, void *engine, const uint8_t *, size_t);
    void *(*public_key)(int type, void *engine, const uint8_t *, size_t);
    int (*get_public)(const void *key, uint8_t *, size_t *);
    void (*key_free)(void *);
    void *(*exchange_new)(void *key, void *engine);
    int (*exchange_begin)(void *);
    int (*exchange_peer)(void *, void *key);
    int (*exchange)(void *, uint8_t *shared, size_t *);
    void (*exchange_free)(void *);
    const void *(*cipher[HKI_CHACHA + 1])(void);
    hki_aead *(*context_new)(void);
    void (*context_free)(hki_aead *);
    int (*begin)(hki_aead *, const void *cipher, void *engine, const uint8_t *key,
                 const uint8_t *nonce, int encrypts);
    int (*update)(hki_aead *, uint8_t *out, int *out_bytes, const void *in, int n);
    int (*end)(hki_aead *, uint8_t *out, int *out_bytes);
    int (*control)(hki_aead *, int what, int n, const void *value);
} ssl;

static bool is_found;
static uint32_t usable_ciphers;

/* ---- OpenSSL's global state
 * If the program has initialized OpenSSL first, exit() frees that state while hocket's threads may
 * still run. Only the contexts that exist by then keep working. */

static pthread_mutex_t state_lock = PTHREAD_MUTEX_INITIALIZER;
static bool is_cleaned_up;

static void on_cleanup(void)
{
    pthread_mutex_lock(&state_lock);
    is_cleaned_up = true;
    pthread_mutex_unlock(&state_lock);
}

static void in_child(void) { pthread_mutex_init(&state_lock, NULL); }

static bool enter(void)
{
    pthread_mutex_lock(&state_lock);
    if (!is_cleaned_up) ssl.mark_errors(); /* the thread's error queue is the program's */
    return !is_cleaned_up;
}

static void leave(void)
{
    if (!is_cleaned_up) ssl.forget_errors();
    pthread_mutex_unlock(&state_lock);
}

/* ---- Hashes and key exchange */

void hki_sha256(uint8_t hash[HKI_KEY], const void *text, size_t n)
{
    if (!enter() || !ssl.digest(text, n, hash, NULL, ssl.sha256(), NULL)) hki_random(hash, HKI_KEY);
    leave();
}

void hki_hmac_sha256(uint8_t hash[HKI_KEY], const void *text, size_t n, const uint8_t key[HKI_KEY])
{
    if (!enter() || !ssl.hmac(ssl.sha256(), key, HKI_KEY, text, n, hash, NULL))
        hki_random(hash, HKI_KEY);
    leave();
}

hki_x25519 *hki_x25519_new(uint8_t public[HKI_KEY], const uint8_t secret[HKI_KEY])
{
    hki_x25519 *own = enter() ? ssl.secret_key(X25519, NULL, secret, HKI_KEY) : NULL;
    if (!own || ssl.get_public(own, public, &(size_t){HKI_KEY}) != 1) hki_random(public, HKI_KEY);
    leave();
    return own;
}

bool hki_x25519_derive(hki_x25519 *own, uint8_t shared[HKI_KEY], const uint8_t public[HKI_KEY])
{
    void *peer = enter() && own ? ssl.public_key(X25519, NULL, public, HKI_KEY) : NULL;
    void *exchange = peer ? ssl.exchange_new(own, NULL) : NULL;
    const bool ok = exchange && ssl.exchange_begin(exchange) == 1 &&
                    ssl.exchange_peer(exchange, peer) == 1 &&
                    ssl.exchange(exchange, shared, &(size_t){HKI_KEY}) == 1;
    ssl.exchange_free(exchange);
    ssl.key_free(peer);
    leave();
    return ok;
}

void hki_x25519_free(hki_x25519 *own)
{
    if (!own) return;
    if (enter()) ssl.key_free(own);
    leave();
}

/* ---- Ciphers */

const char *hki_cipher_name(hki_cipher cipher)
{
    return cipher == HKI_CHACHA ? "ChaCha20-Poly1305"
           : cipher == HKI_OCB  ? "AES-128-OCB"
                                : "AES-128-GCM";
}

hki_aead *hki_aead_new(hki_cipher cipher, const uint8_t key[HKI_KEY], bool encrypts)
{
    hki_aead *aead = enter() && ssl.cipher[cipher] ? ssl.context_new() : NULL;
    if (aead && !ssl.begin(aead, ssl.cipher[cipher](), NULL, key, NULL, encrypts)) {
        ssl.context_free(aead);
        aead = NULL;
    }
    leave();
    return aead;
}

void hki_aead_free(hki_aead *aead)
{
    if (enter()) ssl.context_free(aead);
    leave();
}

/* OCB holds a partial block back, so `*out` may advance by less or more than n. */
static bool update(hki_aead *aead, uint8_t **out, const void *in, size_t n)
{
    int written = 0;
    if (n && !ssl.update(aead, *out, &written, in, (int)n)) return false;
    if (*out) *out += written;
    return true;
}

bool hki_aead_set_nonce(hki_aead *aead, const uint8_t nonce[HKI_NONCE])
{
    return aead && ssl.begin(aead, NULL, NULL, NULL, nonce, -1);
}

static bool begin(hki_aead *aead, const uint8_t *nonce, struct iovec data)
{
    return aead && (!nonce || hki_aead_set_nonce(aead, nonce)) &&
           update(aead, &(uint8_t *){NULL}, data.iov_base, data.iov_len);
}

bool hki_aead_encrypt(hki_aead *aead, const uint8_t *nonce, struct iovec data,
                      const struct iovec text[2], uint8_t *out)
{
    uint8_t *tag = out + text[0].iov_len + text[1].iov_len;
    return begin(aead, nonce, data) && update(aead, &out, text[0].iov_base, text[0].iov_len) &&
           update(aead, &out, text[1].iov_base, text[1].iov_len) && ssl.end(aead, out, &(int){0}) &&
           ssl.control(aead, GET_TAG, HKI_TAG, tag) == 1;
}

bool hki_aead_decrypt(hki_aead *aead, const uint8_t *nonce, struct iovec data, const uint8_t *in,
                      size_t n, uint8_t *out)
{
    uint8_t none, *at = n ? out : &none;
    const bool ok = begin(aead, nonce, data) && ssl.control(aead, SET_TAG, HKI_TAG, in + n) == 1 &&
                    update(aead, &at, in, n) && ssl.end(aead, at, &(int){0});
    if (!ok && n) memset(out, 0, n);
    return ok;
}

/* ---- Loading */

static uint32_t fast_ciphers(void)
{
    uint32_t ciphers = 1u << HKI_CHACHA;
#if defined __x86_64__
    unsigned a, b, c = 0, d;
    __get_cpuid_count(7, 0, &a, &b, &c, &d);
    if (__builtin_cpu_supports("aes")) ciphers |= 1u << HKI_OCB | 1u << HKI_GCM;
    if (c & bit_VAES && __builtin_cpu_supports("avx512f") && ssl.version_number() >= VERSION_3_1)
        ciphers |= 1u << HKI_VECTOR_GCM;
#elif defined __aarch64__
    if (getauxval(AT_HWCAP) & HWCAP_AES) ciphers |= 1u << HKI_GCM;
#endif
    return ciphers;
}

static void load(void)
{
    static const char *const names[] = {"libcrypto.so.3", "libcrypto.so.4", "libcrypto.so.1.1",
                                        NULL};
    static const uint8_t key[HKI_KEY] = {9};
    const hki_function functions[] = {
        {&ssl.init, "OPENSSL_init_crypto", false},
        {&ssl.at_cleanup, "OPENSSL_atexit", true},
        {&ssl.version_number, "OpenSSL_version_num", false},
        {&ssl.version, "OpenSSL_version", false},
        {&ssl.mark_errors, "ERR_set_mark", false},
        {&ssl.forget_errors, "ERR_pop_to_mark", false},
        {&ssl.sha256, "EVP_sha256", false},
        {&ssl.digest, "EVP_Digest", false},
        {&ssl.hmac, "HMAC", false},
        {&ssl.secret_key, "EVP_PKEY_new_raw_private_key", false},
        {&ssl.public_key, "EVP_PKEY_new_raw_public_key", false},
        {&ssl.get_public, "EVP_PKEY_get_raw_public_key", false},
        {&ssl.key_free, "EVP_PKEY_free", false},
        {&ssl.exchange_new, "EVP_PKEY_CTX_new", false},
        {&ssl.exchange_begin, "EVP_PKEY_derive_init", false},
        {&ssl.exchange_peer, "EVP_PKEY_derive_set_peer", false},
        {&ssl.exchange, "EVP_PKEY_derive", false},
        {&ssl.exchange_free, "EVP_PKEY_CTX_free", false},
        {&ssl.cipher[HKI_VECTOR_GCM], "EVP_aes_128_gcm", false},
        {&ssl.cipher[HKI_OCB], "EVP_aes_128_ocb", true},
        {&ssl.cipher[HKI_GCM], "EVP_aes_128_gcm", false},
        {&ssl.cipher[HKI_CHACHA], "EVP_chacha20_poly1305", false},
        {&ssl.context_new, "EVP_CIPHER_CTX_new", false},
        {&ssl.context_free, "EVP_CIPHER_CTX_free", false},
        {&ssl.begin, "EVP_CipherInit_ex", false},
        {&ssl.update, "EVP_CipherUpdate", false},
        {&ssl.end, "EVP_CipherFinal_ex", false},
        {&ssl.control, "EVP_CIPHER_CTX_ctrl", false},
    };
    is_found = hki_library("HOCKET_LIBCRYPTO", names, functions, HKI_COUNT(functions));
    /* Connections may last until the process ends, so the library should too. */
    if (!is_found || !ssl.init(NO_ATEXIT, NULL)) return;
    if (ssl.at_cleanup) ssl.at_cleanup(on_cleanup);
    pthread_atfork(NULL, NULL, in_child);
    uint32_t ciphers = fast_ciphers();
    for (hki_cipher cipher = HKI_VECTOR_GCM; cipher <= HKI_CHACHA; cipher++) {
        hki_aead *aead = hki_aead_new(cipher, key, true);
        if (!aead) ciphers &= ~(1u << cipher);
        hki_aead_free(aead);
    }
    hki_x25519 *own = hki_x25519_new((uint8_t[HKI_KEY]){0}, key);
    if (ciphers & 1u << HKI_CHACHA && hki_x25519_derive(own, (uint8_t[HKI_KEY]){0}, key))
        usable_ciphers = ciphers;
    hki_x25519_free(own);
}

uint32_t hki_crypto_load(void)
{
    static pthread_once_t once = PTHREAD_ONCE_INIT;
    pthread_once(&once, load);
    return usable_ciphers;
}

bool hki_crypto_refuses(void) { return !hki_crypto_load() && is_found; }

/* A library context of hocket's own would evade the host's policy, so the user must choose. */
const char *hki_crypto_problem(bool refuses)
{
    return refuses
               ? "has a libcrypto that refuses X25519 or ChaCha20, as in FIPS mode: if allowed, "
                 "use another OPENSSL_CONF or HOCKET_LIBCRYPTO, or set HOCKET_SECURITY=off on "
                 "all ranks"
               : "has no usable libcrypto: install OpenSSL (Debian: libssl3, RHEL: "
                 "openssl-libs), check HOCKET_LIBCRYPTO, or set HOCKET_SECURITY=off on all "
                 "ranks";
}

const char *hki_crypto_version(void) { return ssl.version(0); }
