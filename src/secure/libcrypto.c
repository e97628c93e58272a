/* SPDX-License-Identifier: Apache-2.0 */
#include "secure/libcrypto.h"

#include "os/os.h"
#include "os/library.h"

enum { SHORT = 2048 }; /* bytes; below, libsodium is faster, as OpenSSL prepares each text longer */

/* As in OpenSSL's headers, which are not needed to build hocket. */
enum { GET_TAG = 0x10, SET_TAG = 0x11, NO_ATEXIT = 0x80000 };

static struct {
    pthread_once_t once;
    bool found;
    const hki_sodium *sodium;
    hki_cipher chacha;
    int (*init)(uint64_t options, const void *settings);
    const void *(*chacha20_poly1305)(void);
    void *(*context_new)(void);
    void (*context_free)(void *);
    int (*begin)(void *context, const void *cipher, void *engine, const uint8_t *key,
                 const uint8_t *nonce, int seal);
    int (*update)(void *context, uint8_t *out, int *out_bytes, const uint8_t *in, int n);
    int (*end)(void *context, uint8_t *out, int *out_bytes);
    int (*control)(void *context, int what, int n, void *value);
    int (*mark_errors)(void);
    int (*forget_errors)(void);
} library = {.once = PTHREAD_ONCE_INIT};

static void *context_new(void)
{
    void *context = library.context_new();
    if (context && library.begin(context, library.chacha20_poly1305(), NULL, NULL, NULL, 1))
        return context;
    library.context_free(context);
    return NULL;
}

/* Its first 12 bytes are the nonce. */
static bool begin(void *context, const uint8_t *key, const uint8_t *nonce, bool seal,
                  const uint8_t *data, unsigned long long data_bytes)
{
    int n;
    return library.begin(context, NULL, NULL, key, nonce, seal) &&
           (!data_bytes || library.update(context, NULL, &n, data, (int)data_bytes));
}

/* The context is in memory that core dumps and forked children have. */
static void forget_key(void *context)
{
    static const uint8_t zeros[HKI_KEY];
    library.begin(context, NULL, NULL, zeros, zeros, 1);
}

static int seal(uint8_t *sealed, uint8_t *tag, unsigned long long *tag_bytes, const uint8_t *text,
                unsigned long long n, const uint8_t *data, unsigned long long data_bytes,
                void *context, const uint8_t *nonce, const uint8_t *key)
{
    int written;
    if (n < SHORT)
        return library.sodium->chacha.seal(sealed, tag, tag_bytes, text, n, data, data_bytes, NULL,
                                           nonce, key);
    const bool done = begin(context, key, nonce, true, data, data_bytes) &&
                      library.update(context, sealed, &written, text, (int)n) &&
                      library.end(context, tag, &written) &&
                      library.control(context, GET_TAG, HKI_TAG, tag);
    forget_key(context);
    if (tag_bytes) *tag_bytes = HKI_TAG;
    return done ? 0 : -1;
}

static int open_sealed(uint8_t *text, void *context, const uint8_t *sealed, unsigned long long n,
                       const uint8_t *tag, const uint8_t *data, unsigned long long data_bytes,
                       const uint8_t *nonce, const uint8_t *key)
{
    uint8_t proof[HKI_TAG];
    int written;
    if (n < SHORT)
        return library.sodium->chacha.open(text, NULL, sealed, n, tag, data, data_bytes, nonce,
                                           key);
    memcpy(proof, tag, sizeof proof);
    const bool genuine = begin(context, key, nonce, false, data, data_bytes) &&
                         library.control(context, SET_TAG, HKI_TAG, proof) &&
                         library.update(context, text, &written, sealed, (int)n) &&
                         library.end(context, proof, &written);
    forget_key(context);
    if (!genuine) memset(text, 0, n); /* nobody may use it */
    return genuine ? 0 : -1;
}

static void load(void)
{
    static const char *const names[] = {"libcrypto.so.3", "libcrypto.so.1.1", NULL};
    const hki_function functions[] = {
        {&library.init, "OPENSSL_init_crypto", false},
        {&library.chacha20_poly1305, "EVP_chacha20_poly1305", false},
        {&library.context_new, "EVP_CIPHER_CTX_new", false},
        {&library.context_free, "EVP_CIPHER_CTX_free", false},
        {&library.begin, "EVP_CipherInit_ex", false},
        {&library.update, "EVP_CipherUpdate", false},
        {&library.end, "EVP_CipherFinal_ex", false},
        {&library.control, "EVP_CIPHER_CTX_ctrl", false},
        {&library.mark_errors, "ERR_set_mark", false},
        {&library.forget_errors, "ERR_pop_to_mark", false},
    };
    library.sodium = hki_sodium_get();
    if (!library.sodium) return;
    if (!hki_library("HOCKET_LIBCRYPTO", names, functions, HKI_COUNT(functions))) return;
    /* Connections may last until the process ends, so the library must too. */
    if (!library.init(NO_ATEXIT, NULL)) return;
    /* One that allows only the ciphers of FIPS 140 refuses this one. */
    library.mark_errors();
    void *context = context_new();
    library.forget_errors();
    library.found = context;
    library.context_free(context);
    library.chacha = (hki_cipher){.name = library.sodium->chacha.name,
                                  .tag_bytes = HKI_TAG,
                                  .context_new = context_new,
                                  .context_free = library.context_free,
                                  .seal = seal,
                                  .open = open_sealed};
}

const hki_cipher *hki_chacha(void)
{
    pthread_once(&library.once, load);
    return library.found ? &library.chacha : &library.sodium->chacha;
}
