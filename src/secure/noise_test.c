/* SPDX-License-Identifier: Apache-2.0
 * The proof gives the bytes of a published test vector, and whatever is changed on the way, nobody
 * is let in. */
#include "secure/noise.h"

#include "os/os.h"
#include "test.h"

enum { ONE = HKI_NOISE_1, TWO = HKI_NOISE_2, THREE = HKI_NOISE_3, ALL = ONE + TWO + THREE };

static uint8_t key[HKI_KEY];
static const uint8_t hello[HKI_NOISE_HELLO] = "rank 1 greets rank 2";
static const uint8_t answer[HKI_NOISE_ANSWER] = "welcome";

static int load(void **state)
{
    hki_random(key, sizeof key);
    return 0;
}

static void needs_crypto(void) { SKIP_IF(!hki_crypto_load(), "no libcrypto"); }

static size_t from_hex(const char *text, uint8_t *out)
{
    size_t n = 0;
    for (; text[2 * n]; n++) {
        const char two[3] = {text[2 * n], text[2 * n + 1], 0};
        out[n] = (uint8_t)strtoul(two, NULL, 16);
    }
    return n;
}

static void expect(const char *hex, const uint8_t *got, size_t n)
{
    uint8_t want[128];
    assert_int_equal(from_hex(hex, want), n);
    assert_memory_equal(got, want, n);
}

/* Of cacophony, which several implementations of Noise come with: prologue, keys and texts of
 * "Noise_NNpsk0_25519_ChaChaPoly_SHA256". */
static void published_vector(void **state)
{
    uint8_t psk[HKI_KEY], one[HKI_KEY], two[HKI_KEY], sealed[64], text[64];
    const uint8_t *prologue = (const uint8_t *)"John Galt";
    const uint8_t *first = (const uint8_t *)"Ludwig von Mises";
    const uint8_t *second = (const uint8_t *)"Murray Rothbard";
    hki_noise a, b;
    needs_crypto();
    from_hex("54686973206973206d7920417573747269616e20706572737065637469766521", psk);
    hki_noise_begin(&a, prologue, 9);
    hki_noise_begin(&b, prologue, 9);
    hki_noise_mix_key(&a, psk);
    hki_noise_mix_key(&b, psk);
    from_hex("893e28b9dc6ca8d611ab664754b8ceb7bac5117349a4439a6b0569da977c464a", one);
    from_hex("bbdb4cdbd309f1a1f2e1456967fe288cadd6f712d65dc7b7793d5e63da6b375b", two);
    hki_noise_make(&a, one);
    hki_noise_make(&b, two);
    memcpy(a.theirs, b.own, HKI_KEY);
    memcpy(b.theirs, a.own, HKI_KEY);

    hki_noise_mix_public(&a, a.own);
    hki_noise_seal(&a, first, 16, sealed);
    expect("ca35def5ae56cec33dc2036731ab14896bc4c75dbb07a61f879f8e3afa4c7944", a.own, HKI_KEY);
    expect("79b962b8aff8485742ac32f905ba45369e2465fb59e138a93d67a0d1266b6a54", sealed, 32);
    hki_noise_mix_public(&b, b.theirs);
    assert_true(hki_noise_open(&b, sealed, 32, text));
    assert_memory_equal(text, first, 16);

    hki_noise_mix_public(&b, b.own);
    assert_true(hki_noise_mix_shared(&b));
    hki_noise_seal(&b, second, 15, sealed);
    expect("95ebc60d2b1fa672c1f46a8aa265ef51bfe38e7ccb39ec5be34069f144808843", b.own, HKI_KEY);
    expect("d6062704d5a9c422a8e834423f8c1feada7e8d0d910a1a2cd030fb584221e3", sealed, 31);
    hki_noise_mix_public(&a, a.theirs);
    assert_true(hki_noise_mix_shared(&a));
    assert_true(hki_noise_open(&a, sealed, 31, text));
    expect("f4d03dc34495c95729ea6de9e1b59004b59733102488b3e24bc441e0be208eaf", a.hash, HKI_KEY);
    assert_memory_equal(a.hash, b.hash, HKI_KEY);

    hki_noise_split(&a, one, two);
    hki_noise_encrypt(one, 0, (struct iovec){0}, "F. A. Hayek", 11, sealed);
    expect("e632c3763d7669067383433197a3baddf146e9e70ad4b4e9e59e0f", sealed, 27);
}

/* ---- The exchange, with somebody on the way who may change what passes */

typedef struct sides {
    hki_noise dialer, listener;
    hki_noise_keys ours, theirs;
    uint8_t wire[ALL];
} sides;

static void fresh(uint8_t secret[HKI_KEY]) { hki_random(secret, HKI_KEY); }

/* change: which byte of all that passes, from 0; -1: none. Who is sure of the other: 1 the dialer,
 * 2 the listener. */
static int exchange(sides *s, int change, uint8_t mask, const uint8_t theirs[HKI_KEY])
{
    uint8_t secret[HKI_KEY], got[HKI_NOISE_ANSWER];
    uint8_t *one = s->wire, *two = one + ONE, *three = two + TWO;
    fresh(secret);
    hki_noise_dial(&s->dialer, key, secret, hello, one);
    if (change >= 0 && change < ONE) one[change] ^= mask;
    fresh(secret);
    if (!hki_noise_hear(&s->listener, theirs, one) ||
        !hki_noise_answer(&s->listener, secret, answer, two, &s->theirs)) {
        hki_noise_end(&s->dialer);
        return 0;
    }
    if (change >= ONE && change < ONE + TWO) s->wire[change] ^= mask;
    if (!hki_noise_finish(&s->dialer, two, got, three, &s->ours)) return 0;
    assert_memory_equal(got, answer, sizeof got);
    if (change >= ONE + TWO) s->wire[change] ^= mask;
    return 1 + 2 * hki_noise_admit(&s->theirs, three);
}

static void equal_keys(void **state)
{
    sides s;
    needs_crypto();
    assert_int_equal(exchange(&s, -1, 0, key), 3);
    assert_memory_equal(s.ours.out, s.theirs.in, HKI_KEY);
    assert_memory_equal(s.ours.in, s.theirs.out, HKI_KEY);
    assert_memory_not_equal(s.ours.in, s.ours.out, HKI_KEY);
}

static void other_keys(void **state)
{
    sides s;
    uint8_t other[HKI_KEY] = {0};
    needs_crypto();
    assert_int_equal(exchange(&s, -1, 0, other), 0);
    memcpy(other, key, HKI_KEY);
    other[HKI_KEY - 1] ^= 1;
    assert_int_equal(exchange(&s, -1, 0, other), 0);
}

/* After message 3 was changed the dialer is rightly sure: the listener is genuine. */
static void every_bit_counts(void **state)
{
    sides s;
    needs_crypto();
    for (int bit = 0; bit < 8 * ALL; bit++)
        assert_int_equal(exchange(&s, bit / 8, (uint8_t)(1 << bit % 8), key),
                         bit < 8 * (ONE + TWO) ? 0 : 1);
}

/* Message 1 can be repeated, as it depends on nothing; message 3 then fits no more. */
static void repetition(void **state)
{
    sides s;
    hki_noise again;
    hki_noise_keys keys;
    uint8_t secret[HKI_KEY], two[TWO];
    needs_crypto();
    assert_int_equal(exchange(&s, -1, 0, key), 3);
    fresh(secret);
    assert_true(hki_noise_hear(&again, key, s.wire));
    assert_true(hki_noise_answer(&again, secret, answer, two, &keys));
    assert_false(hki_noise_admit(&keys, s.wire + ONE + TWO));
}

/* A dialer is answered with its own words, or with those of another exchange. */
static void reflection(void **state)
{
    sides s;
    hki_noise dialer;
    hki_noise_keys keys;
    uint8_t secret[HKI_KEY], one[ONE], two[TWO] = {0}, three[THREE], got[HKI_NOISE_ANSWER];
    needs_crypto();
    assert_int_equal(exchange(&s, -1, 0, key), 3);
    fresh(secret);
    hki_noise_dial(&dialer, key, secret, hello, one);
    memcpy(two, one + HKI_NOISE_HELLO, HKI_KEY + HKI_TAG);
    assert_false(hki_noise_finish(&dialer, two, got, three, &keys));
    hki_noise_dial(&dialer, key, secret, hello, one);
    assert_false(hki_noise_finish(&dialer, s.wire + ONE, got, three, &keys));
    memset(two, 0, sizeof two); /* a key that would make the shared one zero */
    hki_noise_dial(&dialer, key, secret, hello, one);
    assert_false(hki_noise_finish(&dialer, two, got, three, &keys));
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(published_vector), cmocka_unit_test(equal_keys),
        cmocka_unit_test(other_keys),       cmocka_unit_test(every_bit_counts),
        cmocka_unit_test(repetition),       cmocka_unit_test(reflection),
    };
    return cmocka_run_group_tests(tests, load, NULL);
}
