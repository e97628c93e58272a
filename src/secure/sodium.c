/* SPDX-License-Identifier: Apache-2.0 */
#include "secure/sodium.h"

#include "os/os.h"
#include "os/library.h"

#include <stdio.h>
#include <sys/auxv.h>

static struct {
    pthread_once_t once;
    bool found;
    hki_sodium sodium;
} library = {.once = PTHREAD_ONCE_INIT};

/* AEGIS is built from rounds of AES. */
static bool cpu_has_aes(void)
{
#if defined __x86_64__
    return __builtin_cpu_supports("aes");
#elif defined __aarch64__
    return getauxval(AT_HWCAP) & 1 << 3; /* HWCAP_AES */
#else
    return false;
#endif
}

static void load(void)
{
    static const char *const names[] = {"libsodium.so.26", "libsodium.so.23", NULL};
    hki_sodium *s = &library.sodium;
    int (*init)(void) = NULL;
    const char *(*version)(void) = NULL;
    const hki_function functions[] = {
        {&init, "sodium_init", false},
        {&version, "sodium_version_string", false},
        {&s->scalarmult, "crypto_scalarmult", false},
        {&s->scalarmult_base, "crypto_scalarmult_base", false},
        {&s->sha256, "crypto_hash_sha256", false},
        {&s->hmac_sha256, "crypto_auth_hmacsha256", false},
        {&s->chacha.seal, "crypto_aead_chacha20poly1305_ietf_encrypt_detached", false},
        {&s->chacha.open, "crypto_aead_chacha20poly1305_ietf_decrypt_detached", false},
        {&s->aegis.seal, "crypto_aead_aegis128l_encrypt_detached", true},
        {&s->aegis.open, "crypto_aead_aegis128l_decrypt_detached", true},
    };
    if (!hki_library("HOCKET_LIBSODIUM", names, functions, HKI_COUNT(functions))) return;
    if (init() < 0) return;
    snprintf(s->version, sizeof s->version, "%s", version());
    s->chacha.name = "ChaCha20-Poly1305";
    s->chacha.tag_bytes = HKI_TAG;
    s->aegis.name = "AEGIS-128L";
    s->aegis.tag_bytes = HKI_TAG_MOST;
    if (!s->aegis.seal || !cpu_has_aes()) s->aegis.seal = NULL;
    library.found = true;
}

const hki_sodium *hki_sodium_get(void)
{
    pthread_once(&library.once, load);
    return library.found ? &library.sodium : NULL;
}
