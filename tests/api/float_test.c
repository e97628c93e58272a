/* SPDX-License-Identifier: Apache-2.0
 *
 * Floating-point numbers whose sum depends on the order, overflows on the way or is none: all ranks
 * get the same bits by every algorithm, the same call gives them again, and averages of halves are
 * right. Ranks are threads, so each looks at the results of the others. */
#include "built.h"
#include "light.h"

#include <math.h>
#include <pthread.h>
#include <setjmp.h>
#include <stdarg.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>

#include <cmocka.h>

enum { RANKS_MAX = 8, MOST = 20011 };

typedef struct member member;
struct member {
    int rank, ranks;
    hk_comm *comm;
    const char *transport;
    void (*run)(member *);
    pthread_barrier_t *barrier; /* of the test itself: not a hocket operation */
    const member *all;
    uint64_t in[MOST], out[MOST]; /* room for any type */
    char failure[400];
};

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
    snprintf(s->failure, sizeof s->failure, "%s, rank %d of %d: %s: %s", s->transport, s->rank,
             s->ranks, what, hk_last_error(s->comm));
}

static void *thread_body(void *arg)
{
    member *s = arg;
    s->run(s);
    hk_comm_destroy(s->comm);
    return NULL;
}

static void with(int ranks, const char *determinism, void (*run)(member *))
{
    static const char *const transports[] = {"auto", "tcp"};
    for (int t = 0; t < 2 && built_with(transports[t]); t++) {
        hk_comm *comms[RANKS_MAX];
        pthread_t threads[RANKS_MAX];
        pthread_barrier_t barrier;
        member *members = calloc((size_t)ranks, sizeof *members);
        hk_config config = HK_CONFIG_INIT;
        config.timeout_us = 30000000;
        config.transport = transports[t];
        config.determinism = determinism;
        pthread_barrier_init(&barrier, NULL, (unsigned)ranks);
        assert_int_equal(hk_comm_create_local_config(comms, ranks, &config), HK_OK);
        for (int r = 0; r < ranks; r++) {
            member *s = &members[r];
            s->rank = r;
            s->ranks = ranks;
            s->comm = comms[r];
            s->transport = transports[t];
            s->run = run;
            s->barrier = &barrier;
            s->all = members;
            pthread_create(&threads[r], NULL, thread_body, s);
        }
        for (int r = 0; r < ranks; r++)
            pthread_join(threads[r], NULL);
        pthread_barrier_destroy(&barrier);
        for (int r = 0; r < ranks; r++)
            if (*members[r].failure) fail_msg("%s", members[r].failure);
        free(members);
    }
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
        memcpy((char *)s->in + i * e, (const char *)&bits + 5 - (e < 5 ? e : 5), e < 5 ? e : 5);
        if (e == 8) ((double *)s->in)[i] = ldexp((double)(int32_t)bits, (int)(chance >> 58));
    }
}

/* Of element i, by its definition. NaN: one of them is. */
static double extreme(const member *s, hk_dtype t, size_t i, bool least)
{
    double v = get(t, s->all[0].in, i);
    for (int r = 1; r < s->ranks; r++) {
        const double x = get(t, s->all[r].in, i);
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
    check(s, !memcmp(s->out, s->all[0].out, n * hk_dtype_size(t)), "%s %s %s of %zu differs",
          algorithm, hk_dtype_name(t), hk_redop_name(op), n);
    for (size_t i = 0; (op == HK_MIN || op == HK_MAX) && i < n; i++) {
        const double got = get(t, s->out, i), want = extreme(s, t, i, op == HK_MIN);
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
    int salt = 0;
    for (const hki_algo *const *a = hki_algos; *a; a++)
        for (hk_dtype t = HK_F16; t <= HK_F64; t++)
            for (int k = 0; k < 5; k++)
                for (int c = 0; c < 4; c++) {
                    const size_t n = counts[c];
                    if (!((*a)->ops & HKI_OP_BIT(HKI_ALL_REDUCE)) || (LIGHT && ++salt % 7))
                        continue;
                    if (!strcmp(s->transport, "tcp") && c != 2) continue; /* the plans are equal */
                    draw(s, t, n, ++salt);
                    o.algorithm = (*a)->name;
                    const hk_status status = hk_all_reduce(s->in, s->out, n, t, ops[k], s->comm, &o,
                                                           NULL);
                    check(s, status == HK_OK, "%s", (*a)->name);
                    if (status) return;
                    compare(s, (*a)->name, t, ops[k], n);
                }
}

static void all_ranks_get_the_same_bits(void **state)
{
    static const int ranks[] = {3, 4, 5, 8};
    for (size_t i = 0; i < sizeof ranks / sizeof *ranks; i++)
        with(ranks[i], NULL, by_every_algorithm);
}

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
    with(4, NULL, again);
    strict_sum = NAN;
    with(4, "strict", of_any_length);
}

/* ---- Averages of halves: their sums leave the type where they themselves do not */

enum { H10000 = 0x70e2, H30000 = 0x7753, LEAST = 2, INFINITE = 0x7c00 }; /* LEAST: subnormal */

static void expect_halves(member *s, const char *what, hk_status status, size_t n, uint16_t want)
{
    const uint16_t *out = (const uint16_t *)s->out;
    check(s, status == HK_OK, "%s", what);
    for (size_t i = 0; i < n; i++)
        check(s, out[i] == want, "%s, element %zu of %zu: %u, not %u", what, i, n, (unsigned)out[i],
              (unsigned)want);
}

static void halves(member *s)
{
    static const uint16_t values[] = {H10000, H30000, LEAST};
    static const size_t counts[] = {1, 33, 4 * (MOST / RANKS_MAX)};
    hk_redop half;
    hk_op_premul_sum(1.0 / s->ranks, &half);
    for (int k = 0; k < 12; k++) {
        const size_t n = counts[k % 3];
        const uint16_t v = values[k % 4 % 3];
        const hk_redop op = k < 6 ? HK_AVG : half;
        size_t blocks[RANKS_MAX];
        for (int r = 0; r < s->ranks; r++)
            blocks[r] = n;
        for (size_t i = 0; i < n * (size_t)s->ranks; i++)
            ((uint16_t *)s->in)[i] = v;
        expect_halves(s, "all_reduce",
                      hk_all_reduce(s->in, s->out, n, HK_F16, op, s->comm, NULL, NULL), n, v);
        expect_halves(s, "reduce_scatter",
                      hk_reduce_scatter(s->in, s->out, n, HK_F16, op, s->comm, NULL, NULL), n, v);
        expect_halves(
            s, "reduce_scatter_v",
            hk_reduce_scatter_v(s->in, s->out, blocks, NULL, HK_F16, op, s->comm, NULL, NULL), n,
            v);
        const int root = k % s->ranks;
        const hk_status status = hk_reduce(s->in, s->out, n, HK_F16, op, root, s->comm, NULL, NULL);
        if (s->rank == root) expect_halves(s, "reduce", status, n, v);
        const hk_status sum = hk_all_reduce(s->in, s->out, n, HK_F16, HK_SUM, s->comm, NULL, NULL);
        if (v == H30000 || s->ranks > 6)
            expect_halves(s, "sum", sum, n, v == LEAST ? LEAST * s->ranks : INFINITE);
    }
    hk_op_free(half);
}

static void averages_of_halves_do_not_overflow(void **state)
{
    with(4, NULL, halves);
    with(8, NULL, halves);
}

int main(void)
{
    setenv("HOCKET_DEBUG", "VERSION", 1);
    const struct CMUnitTest tests[] = {cmocka_unit_test(all_ranks_get_the_same_bits),
                                       cmocka_unit_test(the_same_call_gives_the_same_bits),
                                       cmocka_unit_test(averages_of_halves_do_not_overflow)};
    return cmocka_run_group_tests(tests, NULL, NULL);
}
