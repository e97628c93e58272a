/* SPDX-License-Identifier: Apache-2.0 */
#include "perf.h"

#include <math.h>
#include <string.h>

/* Values repeat after so many elements: a prime, so that blocks of a power of two never fall on
 * equal ones. */
#define PERIOD 509
#define LONG (32 * PERIOD) /* elements: a copy from the nearest cache */

/* ---- Numbers as elements */

/* x >= 0 as a floating-point number of this type, rounded to nearest even. */
static uint64_t float_bits(double x, hk_dtype t)
{
    const int bits = 8 * (int)hk_dtype_size(t), mantissa = (int)hki_dtype_mantissa(t);
    const int bias = (1 << (bits - mantissa - 2)) - 1;
    const uint64_t one = (uint64_t)1 << mantissa;
    int e = x > 0 ? ilogb(x) : 1 - bias;
    if (e > bias) return (uint64_t)(2 * bias + 1) << mantissa;
    if (e < 1 - bias) e = 1 - bias;
    const uint64_t q = (uint64_t)nearbyint(ldexp(x, mantissa - e));
    return q < one ? q : ((uint64_t)(e + bias) << mantissa) + (q - one);
}

/* The number that bits of such a type stand for. */
static double float_value(uint64_t b, hk_dtype t)
{
    const int bits = 8 * (int)hk_dtype_size(t), mantissa = (int)hki_dtype_mantissa(t);
    const int bias = (1 << (bits - mantissa - 2)) - 1;
    const uint64_t one = (uint64_t)1 << mantissa, rest = b & ((one << (bits - mantissa - 1)) - 1);
    const int e = (int)(rest >> mantissa);
    if (e == 2 * bias + 1) return NAN;
    const double v = ldexp((double)(rest % one + (e ? one : 0)), (e ? e : 1) - bias - mantissa);
    return b >> (bits - 1) & 1 ? -v : v;
}

/* The low bytes: integers wrap. All supported machines are little-endian. */
static void store_bits(hk_dtype t, void *at, uint64_t v) { memcpy(at, &v, hk_dtype_size(t)); }

/* ---- What a rank's vector holds */

/* The type has every integer up to this one; more than 256 are not needed. */
static unsigned exact(hk_dtype dtype)
{
    const unsigned mantissa = hki_dtype_mantissa(dtype);
    return mantissa && mantissa < 7 ? 2u << mantissa : 256;
}

static unsigned value(const perf_run *r, int rank, size_t i)
{
    const unsigned k = (unsigned)(i % PERIOD), who = (unsigned)rank;
    const unsigned room = exact(r->o->dtype) / (unsigned)r->ranks;
    const unsigned range = room > 64 ? 64 : room < 2 ? 2 : room;
    const hk_redop op = r->o->redop;
    if (op == HK_PROD) return (who + k) % 4 ? 1 : 2;
    if (op == HK_MIN || op == HK_MAX) return (who * 7 + k * 3 + 1) % 100;
    if (op == HK_BAND || op == HK_BOR || op == HK_BXOR) return (who * 29 + k * 11 + 5) & 127;
    return (who * 7 + k * 3 + k / 16 + 1) % range;
}

static uint64_t combine_two_integers(hk_redop op, uint64_t a, uint64_t b)
{
    if (op == HK_PROD) return a * b;
    if (op == HK_MIN) return a < b ? a : b;
    if (op == HK_MAX) return a > b ? a : b;
    if (op == HK_BAND) return a & b;
    if (op == HK_BOR) return a | b;
    if (op == HK_BXOR) return a ^ b;
    return a + b;
}

static double combine_two_floats(hk_redop op, double a, double b)
{
    if (op == HK_PROD) return a * b;
    if (op == HK_MIN) return a < b ? a : b;
    if (op == HK_MAX) return a > b ? a : b;
    return a + b;
}

/* Returns how many ranks contribute to this rank's result. */
static int reduced_ranks(const perf_run *r)
{
    return (int)hki_reduced_ranks(&(hki_call){.op = r->o->op, .ranks = r->ranks, .rank = r->rank});
}

static uint64_t combine_integers(const perf_run *r, size_t i)
{
    uint64_t acc = value(r, 0, i);
    for (int p = 1; p < reduced_ranks(r); p++)
        acc = combine_two_integers(r->o->redop, acc, value(r, p, i));
    return r->o->redop == HK_AVG ? acc / (uint64_t)r->ranks : acc;
}

/* Exact up to the scaling of AVG: one multiplication by 1/ranks in the accumulator type. */
static double combine_floats(const perf_run *r, size_t i)
{
    double acc = value(r, 0, i);
    for (int p = 1; p < reduced_ranks(r); p++)
        acc = combine_two_floats(r->o->redop, acc, value(r, p, i));
    if (r->o->redop != HK_AVG) return acc;
    const double part = 1.0 / r->ranks;
    return r->o->dtype == HK_F64 ? acc * part : (double)((float)acc * (float)part);
}

static void element(const perf_run *r, int source, size_t i, void *at)
{
    const hk_dtype t = r->o->dtype;
    if (hki_dtype_is_float(t)) {
        const double v = source == PERF_REDUCED ? combine_floats(r, i) : value(r, source, i);
        store_bits(t, at, float_bits(v, t));
    } else {
        store_bits(t, at, source == PERF_REDUCED ? combine_integers(r, i) : value(r, source, i));
    }
}

/* The first period, or all of it; returns its elements. */
static size_t period(const perf_run *r, int source, size_t first, size_t count, char *out)
{
    const size_t n = count < PERIOD ? count : PERIOD, size = hk_dtype_size(r->o->dtype);
    for (size_t k = 0; k < n; k++)
        element(r, source, first + k, out + k * size);
    return n;
}

void perf_fill(const perf_run *r, void *buf, int source, size_t first, size_t count)
{
    const size_t size = hk_dtype_size(r->o->dtype);
    size_t done = period(r, source, first, count, buf);
    while (done < count) { /* what is there is whole periods: it doubles while it is short */
        const size_t rest = count - done, ready = done < LONG ? done : LONG,
                     n = rest < ready ? rest : ready;
        memcpy((char *)buf + done * size, buf, n * size);
        done += n;
    }
}

/* Are they as near to what they should be as the wire format says, or twice as far? Its figure is
 * for other values. */
static bool near(const perf_run *r, const char *buf, const char *want, size_t period, size_t count)
{
    const size_t size = hk_dtype_size(r->o->dtype);
    double lost = 0, all = 0;
    const double error = hki_codec_find(r->o->options.wire)->error;
    for (size_t k = 0; k < count; k++) {
        uint64_t got = 0, wanted = 0;
        memcpy(&got, buf + k * size, size);
        memcpy(&wanted, want + k % period * size, size);
        const double v = float_value(wanted, r->o->dtype), off = float_value(got, r->o->dtype) - v;
        lost += off * off;
        all += v * v;
    }
    return lost <= 4 * error * error * all;
}

uint64_t perf_wrong(const perf_run *r, const void *buf, int source, size_t first, size_t count)
{
    char want[PERIOD * 8];
    const size_t size = hk_dtype_size(r->o->dtype), n = period(r, source, first, count, want);
    uint64_t wrong = 0;
    if (r->o->options.wire) return count && !near(r, buf, want, n, count) ? count : 0;
    for (size_t done = 0; done < count; done += n) {
        const char *got = (const char *)buf + done * size;
        const size_t here = count - done < n ? count - done : n;
        if (!memcmp(got, want, here * size)) continue;
        for (size_t k = 0; k < here; k++)
            wrong += memcmp(got + k * size, want + k * size, size) != 0;
    }
    return wrong;
}
