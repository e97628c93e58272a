/* SPDX-License-Identifier: Apache-2.0
 *
 * Floating-point numbers whose sum depends on the order, overflows on the way or is none: all ranks
 * get the same bits by every algorithm, the same call gives them again, and averages of halves are
 * right. Ranks are threads, so each looks at the results of the others. */
#include "members.h"

#include <math.h>

enum { MOST_RANKS = 8, MOST = 20011 };
static uint64_t inputs[MOST_RANKS][MOST], outputs[MOST_RANKS][MOST]; /* room for any type */

/* Keeps what is wrong first: a thread must not leave its function for cmocka's. */
__attribute__((format(printf, 3, 4))) static void check(member *s, bool good, const char *format,
                                                        ...)
{
    char what[200];
    va_list args;
    if (good || *s->failure) return;
    va_start(args, format);
    vsnprintf(what, sizeof what, format, args);
    va_end(args);
    snprintf(s->failure, sizeof s->failure, "rank %d of %d: %s: %s", s->rank, s->ranks, what,
             hk_last_error(s->comm));
}

/* ---- The same bits */

static double get(hk_dtype t, const void *at, size_t i)
{
    float f;
    uint32_t bits;
    switch (t) {
    case HK_F64:
        return ((const double *)at)[i];
    case HK_F32:
        return (double)((const float *)at)[i];
    case HK_BF16:
        bits = (uint32_t)((const uint16_t *)at)[i] << 16;
        memcpy(&f, &bits, 4);
        return (double)f;
    default: {
        const uint16_t h = ((const uint16_t *)at)[i];
        const int exponent = h >> 10 & 31, fraction = h & 1023;
        const double v = exponent == 31 ? (fraction ? (double)NAN : (double)INFINITY)
                         : exponent     ? ldexp(1024 + fraction, exponent - 25)
                                        : ldexp(fraction, -24);
        return h >> 15 ? -v : v;
    }
    }
}

/* Element i of a rank: any bits of the type, so every size, NaN and infinity; or numbers of a few
 * sizes, that lose bits in every sum. */
static void draw(member *s, hk_dtype t, size_t n, int salt)
{
    const size_t e = hk_dtype_size(t);
    uint64_t chance = (uint64_t)(s->rank * 31 + salt) * 0x9e3779b97f4a7c15u + 1;
    for (size_t i = 0; i < n; i++) {
        chance = chance * 6364136223846793005u + 1442695040888963407u;
        const uint64_t bits = chance >> 8;
        memcpy((char *)inputs[s->rank] + i * e, (const char *)&bits + 5 - (e < 5 ? e : 5),
               e < 5 ? e : 5);
        if (e == 8)
            ((double *)inputs[s->rank])[i] = ldexp((double)(int32_t)bits, (int)(chance >> 58));
    }
}

/* Of element i, by its definition. NaN: one of them is. */
static double extreme(const member *s, hk_dtype t, size_t i, bool least)
{
    double v = get(t, inputs[0], i);
    for (int r = 1; r < s->ranks; r++) {
        const double x = get(t, inputs[r], i);
        if (isnan(v) || isnan(x)) return (double)NAN;
        if (least ? x < v : x > v) v = x;
    }
    return v;
}

/* All ranks compare their results with rank 0's, and the least and the greatest with what they are
 * to be. */
static void compare(member *s, const char *algorithm, hk_dtype t, hk_redop op, size_t n)
{
    pthread_barrier_wait(s->barrier);
    check(s, !memcmp(outputs[s->rank], outputs[0], n * hk_dtype_size(t)), "%s %s %s of %zu differs",
          algorithm, hk_dtype_name(t), hk_redop_name(op), n);
    for (size_t i = 0; (op == HK_MIN || op == HK_MAX) && i < n; i++) {
        const double got = get(t, outputs[s->rank], i), want = extreme(s, t, i, op == HK_MIN);
        check(s, got == want || (isnan(got) && isnan(want)), "%s %s %s of %zu, element %zu",
              algorithm, hk_dtype_name(t), hk_redop_name(op), n, i);
    }
    pthread_barrier_wait(s->barrier);
}

static void by_every_algorithm(member *s)
{
    static const hk_redop ops[] = {HK_SUM, HK_AVG, HK_PROD, HK_MIN, HK_MAX};
    static const size_t counts[] = {1, 7, 1001, MOST};
    hk_options o = HK_OPTIONS_INIT;
    void *in = inputs[s->rank], *out = outputs[s->rank];
    memset(out, 0, sizeof *outputs);
    int salt = 0;
    for (const hki_algo *const *a = hki_algos; *a; a++)
        for (hk_dtype t = HK_F16; t <= HK_F64; t++)
            for (int k = 0; k < 5; k++)
                for (int c = 0; c < 4; c++) {
                    const size_t n = counts[c];
                    if (!((*a)->ops & HKI_OP_BIT(HKI_ALL_REDUCE)) || (INSTRUMENTED && ++salt % 7))
                        continue;
                    if (!strcmp(s->transport, test_network()) && c != 2)
                        continue; /* the plans are equal */
                    ++salt;
                    if (!INSTRUMENTED && !in_sample(5 * t + k, 3, 4 * (a - hki_algos) + c))
                        continue;
                    draw(s, t, n, salt);
                    o.algorithm = (*a)->name;
                    const hk_status status = hk_all_reduce(in, out, n, t, ops[k], s->comm, &o,
                                                           NULL);
                    check(s, status == HK_OK, "%s", (*a)->name);
                    if (status) return;
                    compare(s, (*a)->name, t, ops[k], n);
                }
}

CASE(all_ranks_get_the_same_bits, by_every_algorithm, 3, 4, 5, 8)

/* ---- The same call, the same bits; "strict": any call */

static const float cancels[] = {1e8f, 1, -1e8f, 1}; /* 0, 1 or 2, as the order has it */
static float strict_sum;                            /* of the first transport, for the second */

static void again(member *s)
{
    float first = 0;
    for (int k = 0; k < 100; k++) {
        float x[5];
        for (int i = 0; i < 5; i++)
            x[i] = cancels[s->rank];
        check(s, !hk_all_reduce(x, x, 5, HK_F32, HK_SUM, s->comm, NULL, NULL), "call %d", k);
        if (k == 0) first = x[0];
        for (int i = 0; i < 5; i++)
            check(s, x[i] == first, "call %d: %g, not %g", k, (double)x[i], (double)first);
    }
}

static void of_any_length(member *s)
{
    enum { LONGEST = 1000000 };
    float *x = malloc(LONGEST * sizeof *x);
    for (size_t n = 1; n <= LONGEST; n *= 1000) {
        for (size_t i = 0; i < n; i++)
            x[i] = cancels[s->rank];
        check(s, !hk_all_reduce(x, x, n, HK_F32, HK_SUM, s->comm, NULL, NULL), "%zu", n);
        if (isnan(strict_sum) && s->rank == 0) strict_sum = x[0];
        pthread_barrier_wait(s->barrier);
        for (size_t i = 0; i < n; i++)
            check(s, x[i] == strict_sum, "%g, not %g", (double)x[i], (double)strict_sum);
        pthread_barrier_wait(s->barrier);
    }
    free(x);
}

static void the_same_call_gives_the_same_bits(void **state)
{
    with(4, again);
    strict_sum = NAN;
    hk_config strict = member_config();
    strict.determinism = "strict";
    with_config(4, of_any_length, strict);
}

/* ---- Averages of halves: their sums leave the type where they themselves do not */

enum { H10000 = 0x70e2, H30000 = 0x7753, LEAST = 2, INFINITE = 0x7c00 }; /* LEAST: subnormal */

static void expect_halves(member *s, const char *what, hk_status status, size_t n, uint16_t want)
{
    const uint16_t *out = (const uint16_t *)outputs[s->rank];
    check(s, status == HK_OK, "%s", what);
    for (size_t i = 0; i < n; i++)
        check(s, out[i] == want, "%s, element %zu of %zu: %u, not %u", what, i, n, (unsigned)out[i],
              (unsigned)want);
}

static void halves(member *s)
{
    static const uint16_t values[] = {H10000, H30000, LEAST};
    static const size_t counts[] = {1, 33, 4 * (MOST / MOST_RANKS)};
    hk_redop half;
    void *in = inputs[s->rank], *out = outputs[s->rank];
    memset(out, 0, sizeof *outputs);
    hk_op_premul_sum(1.0 / s->ranks, &half);
    for (int k = 0; k < 12; k++) {
        const size_t n = counts[k % 3];
        const uint16_t v = values[k % 4 % 3];
        const hk_redop op = k < 6 ? HK_AVG : half;
        size_t blocks[MOST_RANKS];
        for (int r = 0; r < s->ranks; r++)
            blocks[r] = n;
        for (size_t i = 0; i < n * (size_t)s->ranks; i++)
            ((uint16_t *)in)[i] = v;
        expect_halves(s, "all_reduce", hk_all_reduce(in, out, n, HK_F16, op, s->comm, NULL, NULL),
                      n, v);
        expect_halves(s, "reduce_scatter",
                      hk_reduce_scatter(in, out, n, HK_F16, op, s->comm, NULL, NULL), n, v);
        expect_halves(s, "reduce_scatter_v",
                      hk_reduce_scatter_v(in, out, blocks, NULL, HK_F16, op, s->comm, NULL, NULL),
                      n, v);
        const int root = k % s->ranks;
        const hk_status status = hk_reduce(in, out, n, HK_F16, op, root, s->comm, NULL, NULL);
        if (s->rank == root) expect_halves(s, "reduce", status, n, v);
        const hk_status sum = hk_all_reduce(in, out, n, HK_F16, HK_SUM, s->comm, NULL, NULL);
        if (v == H30000 || s->ranks > 6)
            expect_halves(s, "sum", sum, n, v == LEAST ? LEAST * s->ranks : INFINITE);
    }
    hk_op_free(half);
}

CASE(averages_of_halves_do_not_overflow, halves, 4, 8)

int main(void)
{
    setenv("HOCKET_DEBUG", "VERSION", 1);
    const struct CMUnitTest tests[] = {cmocka_unit_test(all_ranks_get_the_same_bits),
                                       cmocka_unit_test(the_same_call_gives_the_same_bits),
                                       cmocka_unit_test(averages_of_halves_do_not_overflow)};
    return cmocka_run_group_tests(tests, NULL, NULL);
}
