/* SPDX-License-Identifier: Apache-2.0
 * The ciphers give the bytes of their standards, refuse what was changed, and outlive OpenSSL's
 * cleanup at exit. */
#include "secure/libcrypto.h"

#include "os/os.h"
#include "test.h"

#include <dlfcn.h>

enum { MOST = 3000 };

static uint8_t text[MOST], sealed[MOST + HKI_TAG], out[MOST], key[HKI_KEY], nonce[HKI_NONCE];

static void needs_crypto(void) { SKIP_IF(!hki_crypto_load(), "needs libcrypto"); }

static size_t from_hex(uint8_t *bytes, const char *hex)
{
    size_t n = 0;
    for (; hex[2 * n]; n++)
        bytes[n] = (uint8_t)strtoul((char[]){hex[2 * n], hex[2 * n + 1], 0}, NULL, 16);
    return n;
}

static void expect_tag(hki_cipher cipher, const char *key_hex, const char *nonce_hex,
                       const char *data_hex, size_t n, const char *tag_hex)
{
    uint8_t data[16], tag[HKI_TAG];
    from_hex(key, key_hex);
    from_hex(nonce, nonce_hex);
    from_hex(tag, tag_hex);
    const struct iovec header = {data, from_hex(data, data_hex)};
    hki_aead *aead = hki_aead_new(cipher, key, true);
    for (size_t first = 0; first <= n; first++) {
        const struct iovec pieces[2] = {{text, first}, {text + first, n - first}};
        assert_true(hki_aead_encrypt(aead, nonce, header, pieces, sealed));
        assert_memory_equal(sealed + n, tag, HKI_TAG);
    }
    hki_aead_free(aead);
}

static void tags_of_the_standards(void **state)
{
    static const char words[] = "Ladies and Gentlemen of the class of '99: If I could offer you "
                                "only one tip for the future, sunscreen would be it.";
    needs_crypto();
    memset(text, 0, 16); /* test case 2 of GCM's specification */
    expect_tag(HKI_GCM, "00000000000000000000000000000000", "000000000000000000000000", "", 16,
               "ab6e47d42cec13bdf53a67b21257bddf");
    from_hex(text, "0001020304050607"); /* RFC 7253, appendix A */
    expect_tag(HKI_OCB, "000102030405060708090a0b0c0d0e0f", "bbaa99887766554433221101",
               "0001020304050607", 8, "5725bda0d3b4eb3a257c9af1f8f03009");
    memcpy(text, words, sizeof words); /* RFC 8439, section 2.8.2 */
    expect_tag(HKI_CHACHA, "808182838485868788898a8b8c8d8e8f909192939495969798999a9b9c9d9e9f",
               "070000004041424344454647", "50515253c0c1c2c3c4c5c6c7", sizeof words - 1,
               "1ae10b594f09e26a7e902ecbd0600691");
}

static void a_change_is_refused_and_leaves_no_text(void **state)
{
    static const uint8_t zeros[MOST];
    uint8_t data[4] = {1, 2, 3, 4};
    const struct iovec header = {data, sizeof data},
                       pieces[2] = {{text, 21}, {text + 21, MOST - 21}};
    needs_crypto();
    hki_random(text, sizeof text);
    for (hki_cipher cipher = HKI_OCB; cipher <= HKI_CHACHA; cipher++) {
        hki_aead *sender = hki_aead_new(cipher, key, true);
        hki_aead *receiver = hki_aead_new(cipher, key, false);
        assert_true(hki_aead_encrypt(sender, nonce, header, pieces, sealed));
        for (size_t at = 0; at < sizeof sealed + sizeof data; at++) {
            uint8_t *byte = at < sizeof sealed ? &sealed[at] : &data[at - sizeof sealed];
            *byte ^= 4;
            assert_false(hki_aead_decrypt(receiver, nonce, header, sealed, MOST, out));
            assert_memory_equal(out, zeros, MOST);
            *byte ^= 4;
        }
        assert_true(hki_aead_decrypt(receiver, nonce, header, sealed, MOST, sealed));
        assert_memory_equal(sealed, text, MOST);
        hki_aead_free(sender);
        hki_aead_free(receiver);
    }
}

static void a_public_key_of_low_order_is_refused(void **state)
{
    needs_crypto();
    hki_x25519 *own = hki_x25519_new(out, (uint8_t[HKI_KEY]){7});
    assert_true(hki_x25519_derive(own, out, (uint8_t[HKI_KEY]){9}));
    assert_false(hki_x25519_derive(own, out, (uint8_t[HKI_KEY]){0}));
    hki_x25519_free(own);
}

static void a_connection_outlives_the_cleanup(void **state)
{
    needs_crypto();
    void *library = dlopen("libcrypto.so.3", RTLD_NOW | RTLD_NOLOAD);
    SKIP_IF(!library, "needs OpenSSL 3");
    void (*clean_up)(void);
    memcpy(&clean_up, &(void *){dlsym(library, "OPENSSL_cleanup")}, sizeof clean_up);
    for (hki_cipher cipher = HKI_OCB; cipher <= HKI_CHACHA; cipher++) {
        const pid_t child = fork();
        if (child) {
            assert_int_equal(exit_code(child), 0);
            continue;
        }
        const struct iovec none = {0}, pieces[2] = {{text, MOST}};
        hki_aead *sender = hki_aead_new(cipher, key, true);
        hki_aead *receiver = hki_aead_new(cipher, key, false);
        clean_up();
        MUST(hki_aead_encrypt(sender, nonce, none, pieces, sealed));
        MUST(hki_aead_decrypt(receiver, nonce, none, sealed, MOST, out));
        hki_aead_free(sender);
        hki_hmac_sha256(out, text, 8, key);
        MUST(!hki_aead_new(cipher, key, true) && !hki_x25519_new(out, key));
        _exit(0);
    }
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(tags_of_the_standards),
        cmocka_unit_test(a_change_is_refused_and_leaves_no_text),
        cmocka_unit_test(a_public_key_of_low_order_is_refused),
        cmocka_unit_test(a_connection_outlives_the_cleanup),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
