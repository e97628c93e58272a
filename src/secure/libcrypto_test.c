/* SPDX-License-Identifier: Apache-2.0
 * OpenSSL and libsodium give the same bytes, those of the standard, and refuse what was changed. */
#include "secure/libcrypto.h"

#include "os/os.h"
#include "test.h"

enum { MOST = 131072 };

typedef struct library {
    const hki_cipher *cipher;
    void *context;
} library;

static const hki_sodium *sodium;
static library both[2];
static uint8_t text[MOST], sealed[2][MOST], key[HKI_KEY], nonce[16];

static int load(void **state)
{
    sodium = hki_sodium_get();
    if (!sodium) return 0;
    both[0].cipher = &sodium->chacha;
    both[1].cipher = hki_chacha();
    if (both[1].cipher->context_new) both[1].context = both[1].cipher->context_new();
    return 0;
}

static int unload(void **state)
{
    if (both[1].context) both[1].cipher->context_free(both[1].context);
    return 0;
}

static void needs_both(void)
{
    SKIP_IF(!both[1].context, "no libsodium or no libcrypto");
}

static void seal(int which, uint8_t *out, uint8_t tag[HKI_TAG], const uint8_t *in, size_t n,
                 const uint8_t *data, size_t data_bytes)
{
    assert_int_equal(both[which].cipher->seal(out, tag, NULL, in, n, data, data_bytes,
                                              both[which].context, nonce, key),
                     0);
}

static bool opens(int which, uint8_t *out, const uint8_t *in, size_t n, const uint8_t tag[HKI_TAG],
                  const uint8_t *data, size_t data_bytes)
{
    return !both[which].cipher->open(out, both[which].context, in, n, tag, data, data_bytes, nonce,
                                     key);
}

/* RFC 8439, section 2.8.2. A text that goes on begins with the same bytes. */
static void bytes_of_the_standard(void **state)
{
    static const char words[] = "Ladies and Gentlemen of the class of '99: If I could offer you "
                                "only one tip for the future, sunscreen would be it.";
    static const uint8_t data[] = {0x50, 0x51, 0x52, 0x53, 0xc0, 0xc1,
                                   0xc2, 0xc3, 0xc4, 0xc5, 0xc6, 0xc7},
                         first[] = {0xd3, 0x1a, 0x8d, 0x34, 0x64, 0x8e, 0x60, 0xdb},
                         proof[] = {0x1a, 0xe1, 0x0b, 0x59, 0x4f, 0x09, 0xe2, 0x6a,
                                    0x7e, 0x90, 0x2e, 0xcb, 0xd0, 0x60, 0x06, 0x91},
                         number[] = {7, 0, 0, 0, 0x40, 0x41, 0x42, 0x43, 0x44, 0x45, 0x46, 0x47};
    uint8_t tag[HKI_TAG];
    needs_both();
    for (uint8_t i = 0; i < HKI_KEY; i++)
        key[i] = (uint8_t)(0x80 + i);
    memcpy(nonce, number, sizeof number);
    memcpy(text, words, sizeof words);
    seal(0, sealed[0], tag, text, sizeof words - 1, data, sizeof data);
    assert_memory_equal(sealed[0], first, sizeof first);
    assert_memory_equal(tag, proof, sizeof proof);
    seal(1, sealed[1], tag, text, MOST, data, sizeof data);
    assert_memory_equal(sealed[1], sealed[0], sizeof words - 1);
}

static void equal_bytes(void **state)
{
    static const size_t sizes[] = {0, 1, 15, 16, 63, 64, 65, 255, 2047, 2048, 4097, MOST - 1, MOST};
    needs_both();
    hki_random(text, sizeof text);
    for (size_t k = 0; k < HKI_COUNT(sizes); k++) {
        const size_t n = sizes[k];
        uint8_t tag[2][HKI_TAG];
        hki_random(key, sizeof key);
        hki_random(nonce, sizeof nonce);
        memcpy(sealed[1], text, n); /* one in place */
        seal(0, sealed[0], tag[0], text, n, text, k);
        seal(1, sealed[1], tag[1], sealed[1], n, text, k);
        assert_memory_equal(sealed[0], sealed[1], n);
        assert_memory_equal(tag[0], tag[1], HKI_TAG);
        for (int which = 0; which < 2; which++) {
            assert_true(opens(which, sealed[which], sealed[which], n, tag[!which], text, k));
            assert_memory_equal(sealed[which], text, n);
        }
    }
}

/* What does not fit its tag is refused, and no text of it remains. */
static void each_refuses_what_was_changed(void **state)
{
    static const uint8_t zeros[3000];
    uint8_t tag[HKI_TAG], data[4] = "data", out[3000];
    needs_both();
    hki_random(text, sizeof text);
    for (int which = 0; which < 2; which++) {
        seal(!which, sealed[0], tag, text, sizeof out, data, sizeof data);
        for (size_t at = 0; at < sizeof out + HKI_TAG + sizeof data; at++) {
            uint8_t *byte = at < sizeof out             ? &sealed[0][at]
                            : at < sizeof out + HKI_TAG ? &tag[at - sizeof out]
                                                        : &data[at - sizeof out - HKI_TAG];
            *byte ^= 4;
            assert_false(opens(which, out, sealed[0], sizeof out, tag, data, sizeof data));
            assert_memory_equal(out, zeros, sizeof out);
            *byte ^= 4;
        }
        assert_true(opens(which, out, sealed[0], sizeof out, tag, data, sizeof data));
        assert_memory_equal(out, text, sizeof out);
    }
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(bytes_of_the_standard),
        cmocka_unit_test(equal_bytes),
        cmocka_unit_test(each_refuses_what_was_changed),
    };
    return cmocka_run_group_tests(tests, load, unload);
}
