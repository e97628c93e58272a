/* SPDX-License-Identifier: Apache-2.0
 * Every codec, by every instruction set of this CPU: its error, its special values, and the same
 * bits from all. */
#include "codec/codec.h"

#include "kern/elem.h"
#include "environment.h"
#include "test.h"

#include <float.h>
#include <math.h>

enum { LARGE = INSTRUMENTED ? 10007 : 1000003, SLACK = 64, GUARD = 0xa5 };

#define FOR_CODECS(c) for (const hki_codec *const *c = hki_codecs; *c; c++)
#define FOR_ISAS(p)                                                                                \
    for (const hki_isa *const *p = hki_isas; *p; p++)                                              \
        if (hki_kern_init((*p)->name))

static void *room_for(size_t bytes)
{
    void *p = malloc(bytes ? bytes : 1);
    assert_non_null(p);
    return p;
}

/* Normal values: the sum of twelve uniform ones has a variance of one. */
static float normal(hki_prng *g)
{
    double sum = -6;
    for (int i = 0; i < 12; i++)
        sum += (double)(hki_prng_next(g) >> 11) * 0x1p-53;
    return (float)sum;
}

/* What arrives of `count` values. */
static void pass(const hki_codec *c, float *to, const float *from, size_t count)
{
    void *bytes = room_for(c->bytes(count));
    c->encode(bytes, from, count);
    c->decode(to, bytes, count);
    free(bytes);
}

static void names_are_found(void **state)
{
    static const char *const all[] = {"bf16", "f16", "int4", "int8", "onebit", "fp8"};
    for (size_t i = 0; i < HKI_COUNT(all); i++) {
        assert_non_null(hki_codec_find(all[i]));
        assert_string_equal(hki_codec_find(all[i])->name, all[i]);
        assert_string_equal(hki_codec_name((uint8_t)(i + 1)), all[i]); /* in stored records */
    }
    FOR_CODECS(c)
    {
        assert_true((*c)->number > 0);
        assert_string_equal(hki_codec_name((*c)->number), (*c)->name);
    }
    assert_null(hki_codec_find("int"));
    assert_null(hki_codec_find(""));
}

static void sizes(void **state)
{
    static const struct {
        const char *name;
        size_t bytes; /* of 1024 values */
    } facts[] = {{"bf16", 2048}, {"f16", 2048}, {"fp8", 1040},
                 {"int8", 1040}, {"int4", 576}, {"onebit", 130}};
    for (size_t i = 0; i < HKI_COUNT(facts); i++)
        assert_int_equal(hki_codec_find(facts[i].name)->bytes(1024), facts[i].bytes);
    FOR_CODECS(c)
    {
        assert_int_equal(HKI_CODEC_PIECE % (*c)->block, 0);
        assert_int_equal((*c)->bytes(0), 0);
        for (size_t n = 1; n < 3000; n++) {
            const size_t whole = n / (*c)->block * (*c)->block;
            assert_int_equal((*c)->bytes(n), (*c)->bytes(whole) + (*c)->bytes(n - whole));
            assert_true((*c)->bytes(n) >= (*c)->bytes(n - 1));
        }
    }
}

static void pieces_are_the_whole(void **state)
{
    enum { COUNT = 5 * HKI_CODEC_PIECE + 77 };
    static float in[COUNT];
    hki_prng g = {.state = 2};
    for (size_t i = 0; i < COUNT; i++)
        in[i] = normal(&g);
    FOR_ISAS(p)
    FOR_CODECS(c)
    {
        const size_t bytes = (*c)->bytes(COUNT);
        uint8_t *whole = room_for(bytes), *pieces = room_for(bytes);
        (*c)->encode(whole, in, COUNT);
        for (size_t at = 0; at < COUNT; at += HKI_CODEC_PIECE)
            (*c)->encode(pieces + (*c)->bytes(at), in + at, hki_min(HKI_CODEC_PIECE, COUNT - at));
        assert_memory_equal(whole, pieces, bytes);
        free(whole);
        free(pieces);
    }
}

/* ---- What is lost */

/* The relative error of a sum of `ranks` vectors: each is encoded once, and the sum once more. */
static double error_of_sum(const hki_codec *c, int ranks)
{
    enum { COUNT = 1 << 14 };
    static float in[COUNT], sum[COUNT];
    static double exact[COUNT];
    hki_prng g = {.state = 5};
    double wrong = 0, all = 0;
    memset(sum, 0, sizeof sum);
    memset(exact, 0, sizeof exact);
    for (int r = 0; r < ranks; r++) {
        for (size_t i = 0; i < COUNT; i++)
            exact[i] += (double)(in[i] = normal(&g));
        pass(c, in, in, COUNT);
        for (size_t i = 0; i < COUNT; i++)
            sum[i] += in[i];
    }
    pass(c, sum, sum, COUNT);
    for (size_t i = 0; i < COUNT; i++) {
        const double d = (double)sum[i] - exact[i];
        wrong += d * d;
        all += exact[i] * exact[i];
    }
    return sqrt(wrong / all);
}

static void errors_are_as_stated(void **state)
{
    static const int ranks[] = {2, 8, 32, 128};
    FOR_CODECS(c)
    for (size_t i = 0; i < HKI_COUNT(ranks); i++) {
        const double error = error_of_sum(*c, ranks[i]);
        printf("%-7s %3d ranks: %.5f, stated %.5f\n", (*c)->name, ranks[i], error, (*c)->error);
        assert_true(fabs(error / (*c)->error - 1) < 0.15);
    }
}

/* Replicas stay equal if a result is encoded again on its way. */
static void what_arrived_is_encoded_exactly(void **state)
{
    enum { COUNT = 100000 };
    static float once[COUNT], twice[COUNT];
    hki_prng g = {.state = 11};
    FOR_CODECS(c)
    {
        for (size_t i = 0; i < COUNT; i++)
            once[i] = ldexpf(normal(&g), (int)(i / 1024) * 2 - 100);
        pass(*c, once, once, COUNT);
        pass(*c, twice, once, COUNT);
        for (size_t i = 0; i < COUNT; i++)
            assert_true(once[i] == twice[i]);
    }
}

static void equal_values_are_exact(void **state)
{
    float v[1500];
    FOR_ISAS(p)
    FOR_CODECS(c)
    for (float value = 1; value < 200; value *= -3) { /* to 81: these have 8 bits at most */
        for (size_t i = 0; i < HKI_COUNT(v); i++)
            v[i] = value;
        pass(*c, v, v, HKI_COUNT(v));
        for (size_t i = 0; i < HKI_COUNT(v); i++)
            assert_true(v[i] == value);
    }
}

/* Sums and averages are made in f32, so they may pass what the 16 bits can hold. */
static void halves_are_summed_in_f32(void **state)
{
    const hki_codec *f16 = hki_codec_find("f16"), *bf16 = hki_codec_find("bf16");
    float sum = 0, v = 10000;
    pass(f16, &v, &v, 1);
    for (int r = 0; r < 8; r++)
        sum += v;
    sum /= 8;
    pass(f16, &sum, &sum, 1);
    assert_true(sum == 10000);

    float given[5] = {256, 1, 1, 1, 1};
    pass(bf16, given, given, 5);
    sum = given[0] + given[1] + given[2] + given[3] + given[4];
    pass(bf16, &sum, &sum, 1);
    assert_true(sum == 260);
}

/* ---- Special values */

static void halves_keep_special_values(void **state)
{
    static const struct {
        const char *codec;
        float in, out;
    } facts[] = {
        {"bf16", -0.0f, -0.0f},
        {"bf16", INFINITY, INFINITY},
        {"bf16", -INFINITY, -INFINITY},
        {"bf16", FLT_MAX, INFINITY},
        {"bf16", 0x1.fep127f, 0x1.fep127f},
        {"bf16", 0x1.fefffep127f, 0x1.fep127f},
        {"bf16", 0x1p-133f, 0x1p-133f},
        {"bf16", 0x1p-134f, 0},
        {"f16", -0.0f, -0.0f},
        {"f16", INFINITY, INFINITY},
        {"f16", -INFINITY, -INFINITY},
        {"f16", 65504, 65504},
        {"f16", 65519.996f, 65504},
        {"f16", 65520, INFINITY},
        {"f16", -FLT_MAX, -INFINITY},
        {"f16", 0x1p-24f, 0x1p-24f},
        {"f16", 0x1p-25f, 0},
        {"f16", 0x1.8p-24f, 0x1p-23f},
        {"f16", -0x1p-149f, -0.0f},
    };
    FOR_ISAS(p)
    {
        for (size_t i = 0; i < HKI_COUNT(facts); i++) {
            float v[9]; /* more than one vector */
            for (int k = 0; k < 9; k++)
                v[k] = facts[i].in;
            pass(hki_codec_find(facts[i].codec), v, v, 9);
            for (int k = 0; k < 9; k++)
                assert_int_equal(bits32(v[k]), bits32(facts[i].out));
        }
        for (uint32_t nan = 0x7f800001; nan > 0x7f000000; nan += 0x7ffff) { /* to 0xffffffff */
            if (!isnan(float32(nan))) continue;
            float v[9] = {1, 1, 1, float32(nan), 1, 1, 1, 1, float32(nan)}, w[9];
            pass(hki_codec_find("bf16"), w, v, 9);
            assert_true(w[2] == 1 && bits32(w[3]) == 0x7fc00000 && bits32(w[8]) == 0x7fc00000);
            pass(hki_codec_find("f16"), w, v, 9);
            assert_true(w[2] == 1 && bits32(w[3]) == 0x7fc00000 && bits32(w[8]) == 0x7fc00000);
        }
    }
}

/* Codecs whose blocks have a scale: one value that is not finite spoils its block, and no other. */
static void blocks_with_special_values(void **state)
{
    static const float special[] = {NAN, -NAN, INFINITY, -INFINITY};
    FOR_ISAS(p)
    FOR_CODECS(c)
    {
        const size_t block = (*c)->block, count = 2 * block + block / 2;
        if (block == 1) continue;
        float *v = room_for(count * sizeof *v);
        for (size_t bad = 0; bad < count; bad += 13)
            for (size_t s = 0; s < HKI_COUNT(special); s++) {
                for (size_t i = 0; i < count; i++)
                    v[i] = i % 2 ? 2 : -2;
                v[bad] = special[s];
                pass(*c, v, v, count);
                for (size_t i = 0; i < count; i++)
                    if (i / block == bad / block)
                        assert_int_equal(bits32(v[i]), 0x7fc00000);
                    else
                        assert_true(v[i] == (i % 2 ? 2 : -2));
            }
        free(v);
    }
}

static void zeros_huge_and_tiny_values(void **state)
{
    enum { COUNT = 1100 };
    float v[COUNT];
    FOR_ISAS(p)
    FOR_CODECS(c)
    {
        const bool f16 = !strcmp((*c)->name, "f16"), scaled = (*c)->block > 1;
        for (size_t i = 0; i < COUNT; i++)
            v[i] = i % 3 ? 0.0f : -0.0f;
        pass(*c, v, v, COUNT);
        for (size_t i = 0; i < COUNT; i++)
            assert_true(v[i] == 0);

        for (size_t i = 0; i < COUNT; i++)
            v[i] = i % 2 ? FLT_MAX : -FLT_MAX;
        pass(*c, v, v, COUNT);
        for (size_t i = 0; i < COUNT; i++)
            assert_true(scaled ? fabsf(v[i]) > 0x1.fdp127f && isfinite(v[i]) : isinf(v[i]));

        for (size_t i = 0; i < COUNT; i++)
            v[i] = i % 2 ? 0x1p-110f : -0x1p-149f;
        pass(*c, v, v, COUNT);
        for (size_t i = 0; i < COUNT; i++)
            assert_true(isfinite(v[i]) && fabsf(v[i]) <= 0x1p-110f);
        assert_true((v[1] == 0) == f16);
    }
}

/* ---- The same bits from every instruction set */

/* Encodes and decodes at odd addresses, between guards. `wire` and `out` get the bytes and values.
 */
static void convert(const hki_codec *c, const float *in, size_t count, size_t shift, uint8_t *wire,
                    uint8_t *out)
{
    const size_t bytes = c->bytes(count), room = count * sizeof *in;
    uint8_t *from = room_for(room + SLACK);
    memcpy(from + shift, in, room);
    memset(wire, GUARD, bytes + 2 * SLACK);
    memset(out, GUARD, room + 2 * SLACK);
    c->encode(wire + SLACK + shift, (const float *)(from + shift), count);
    c->decode((float *)(out + SLACK + shift), wire + SLACK + shift, count);
    for (size_t i = 0; i < SLACK; i++) {
        assert_true(wire[i + shift] == GUARD && out[i + shift] == GUARD);
        assert_true(i < shift || wire[bytes + SLACK + i] == GUARD);
        assert_true(i < shift || out[room + SLACK + i] == GUARD);
    }
    free(from);
}

/* Values that a codec treats in different ways, and any bits at all. */
static float draw(hki_prng *g, int kind)
{
    static const uint32_t special[] = {0,          0x80000000, 0x7f800000, 0xff800000, 0x7fc00000,
                                       0xffc00001, 0x7f800001, 0x00000001, 0x807fffff, 0x00800000,
                                       0x7f7fffff, 0xff7fffff, 0x477fefff, 0x477ff000, 0x33000000,
                                       0x33000001, 0x3f808000, 0x3f818000, 0x3f800000, 0xbf800000};
    const uint64_t r = hki_prng_next(g);
    if (kind == 0) return normal(g);
    if (kind == 1) return ldexpf(normal(g), (int)(r % 280) - 150);
    if (kind == 2 && r % 64) return normal(g); /* most blocks are finite */
    if (kind <= 3 && r % 2) return float32(special[(r >> 8) % HKI_COUNT(special)]);
    return float32((uint32_t)(r >> 32));
}

static void compare(const hki_codec *c, const float *in, size_t count, size_t shift)
{
    const size_t wire_room = c->bytes(count) + 2 * SLACK, room = count * sizeof *in + 2 * SLACK;
    uint8_t *wire = room_for(wire_room), *out = room_for(room);
    uint8_t *wire_now = room_for(wire_room), *out_now = room_for(room);
    assert_non_null(hki_kern_init("ref"));
    convert(c, in, count, shift, wire, out);
    FOR_ISAS(p)
    {
        convert(c, in, count, shift, wire_now, out_now);
        assert_memory_equal(wire, wire_now, wire_room);
        assert_memory_equal(out, out_now, room);
    }
    free(wire);
    free(out);
    free(wire_now);
    free(out_now);
}

static void same_bits(void **state)
{
    static const size_t more[] = {127, 128, 129, 1023, 1024, 1025, 2100, LARGE};
    float *in = room_for(LARGE * sizeof *in);
    hki_prng g = {.state = 7};
    for (int kind = 0; kind <= 4; kind++) {
        for (size_t i = 0; i < LARGE; i++)
            in[i] = draw(&g, kind);
        FOR_CODECS(c)
        {
            for (size_t count = 0; count <= 70; count++)
                for (size_t shift = 0; shift < 5; shift++)
                    compare(*c, in + count * 71, count, shift);
            for (size_t i = 0; i < HKI_COUNT(more); i++)
                compare(*c, in, more[i], i % 4);
        }
    }
    free(in);
}

/* Bytes that no codec wrote. */
static void same_values_of_any_bytes(void **state)
{
    enum { COUNT = 70000 };
    static uint8_t wire[4 * COUNT];
    static float expected[COUNT], out[COUNT];
    hki_prng g = {.state = 8};
    for (size_t i = 0; i < sizeof wire; i++)
        wire[i] = (uint8_t)hki_prng_next(&g);
    for (size_t i = 0; i < 1 << 16; i++) /* every half, finite or not */
        memcpy(wire + 2 * i, &(uint16_t){(uint16_t)i}, 2);
    FOR_CODECS(c)
    {
        assert_non_null(hki_kern_init("ref"));
        (*c)->decode(expected, wire, COUNT);
        FOR_ISAS(p)
        {
            memset(out, GUARD, sizeof out);
            (*c)->decode(out, wire, COUNT);
            assert_memory_equal(out, expected, sizeof out);
        }
    }
}

static void environment_of_the_caller(void **state)
{
    enum { COUNT = 3000 };
    static float in[COUNT], expected[COUNT], out[COUNT];
    static uint8_t wire[4 * COUNT], wire_now[4 * COUNT];
    const uint64_t saved = environment();
    hki_prng g = {.state = 9};
    for (size_t i = 0; i < COUNT; i++)
        in[i] = ldexpf(normal(&g), i < COUNT / 2 ? -126 : 0);
    FOR_ISAS(p)
    FOR_CODECS(c)
    {
        (*c)->encode(wire, in, COUNT);
        (*c)->decode(expected, wire, COUNT);
        set_environment(HOSTILE);
        (*c)->encode(wire_now, in, COUNT);
        (*c)->decode(out, wire, COUNT);
        const uint64_t after = environment() & SETTINGS;
        set_environment(saved);
        assert_int_equal(after, HOSTILE);
        assert_memory_equal(wire, wire_now, (*c)->bytes(COUNT));
        assert_memory_equal(out, expected, sizeof out);
    }
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(names_are_found),
        cmocka_unit_test(sizes),
        cmocka_unit_test(pieces_are_the_whole),
        cmocka_unit_test(errors_are_as_stated),
        cmocka_unit_test(what_arrived_is_encoded_exactly),
        cmocka_unit_test(equal_values_are_exact),
        cmocka_unit_test(halves_are_summed_in_f32),
        cmocka_unit_test(halves_keep_special_values),
        cmocka_unit_test(blocks_with_special_values),
        cmocka_unit_test(zeros_huge_and_tiny_values),
        cmocka_unit_test(same_bits),
        cmocka_unit_test(same_values_of_any_bytes),
        cmocka_unit_test(environment_of_the_caller),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
