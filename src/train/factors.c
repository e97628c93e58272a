/* SPDX-License-Identifier: Apache-2.0
 * The functions of unstable/factors.h. Each sum has a fixed order, so vectorization changes no bit.
 */
#include "train/factors.h"

#include "kern/elem.h"

enum {
    LANES = 16, /* partial sums of a dot product */
    TILE = 256, /* indices that are rounded together */
    F32_BITS = 24,
    EXPONENT_SHIFT = F32_BITS - 1,
    EXPONENT_MASK = 0x7f800000
};
/* Of a vector's squared length. A smaller remainder is rounding noise, and not orthogonal. */
static const float dependent = 1e-7F;
/* Its square is a normal number, so it does not matter whether a rank flushes subnormal ones. */
static const float finest_step = 0x1p-63F;

static float dot(const float *a, const float *b, size_t n)
{
    float lanes[LANES] = {0};
    float sum = 0;
    size_t i = 0;
    for (; i + LANES <= n; i += LANES) {
#pragma GCC unroll 1
        for (size_t k = 0; k < LANES; k++)
            lanes[k] += a[i + k] * b[i + k];
    }
    for (; i < n; i++)
        sum += a[i] * b[i];
    for (size_t k = 0; k < LANES; k++)
        sum += lanes[k];
    return sum;
}

static void scale(float *v, size_t n, float factor)
{
    for (size_t i = 0; i < n; i++)
        v[i] *= factor;
}

/* Returns the larger of a power of two and the one that |v| rounds down to, as the bits of f32. */
static int32_t larger_exponent(int32_t exponent, float v)
{
    const int32_t own = (int32_t)(bits32(v) & EXPONENT_MASK);
    return own > exponent ? own : exponent;
}

/* Modified Gram-Schmidt. */
void hki_factor_orthonormalize(float *factor, size_t rank, size_t length)
{
    for (float *v = factor; v < factor + rank * length; v += length) {
        int32_t exponent = (int32_t)bits32(finest_step);
        for (size_t i = 0; i < length; i++)
            exponent = larger_exponent(exponent, v[i]);
        scale(v, length, 1 / float32((uint32_t)exponent)); /* or squares could overflow */
        const float before = dot(v, v, length);
        for (const float *earlier = factor; earlier < v; earlier += length) {
            const float share = dot(earlier, v, length);
            for (size_t i = 0; i < length; i++)
                v[i] -= share * earlier[i];
        }
        const float after = dot(v, v, length);
        scale(v, length, after <= dependent * (before + 1) ? 0 : 1 / __builtin_sqrtf(after));
    }
}

/* The elements at one index become at most 2^bits times a common step, which is a power of two. So
 * each partial sum of a dot product is at most 2^24 times the product of two steps. */
void hki_factor_round(float *factor, size_t rank, size_t length)
{
    uint32_t bits = F32_BITS / 2;
    while (rank << 2 * bits > 1U << F32_BITS)
        bits--;
    for (size_t first = 0; first < length; first += TILE) {
        const size_t n = hki_min(TILE, length - first);
        int32_t exponents[TILE];
        float offsets[TILE]; /* whose last bit is worth one step */
        for (size_t i = 0; i < n; i++)
            exponents[i] = (int32_t)(bits32(finest_step) + ((bits - 1) << EXPONENT_SHIFT));
        for (size_t k = 0; k < rank; k++)
            for (size_t i = 0; i < n; i++)
                exponents[i] = larger_exponent(exponents[i], factor[k * length + first + i]);
        for (size_t i = 0; i < n; i++)
            offsets[i] = float32((uint32_t)exponents[i]) * (float)(3U << (EXPONENT_SHIFT - bits));
        for (size_t k = 0; k < rank; k++) {
            float *v = factor + k * length + first;
            for (size_t i = 0; i < n; i++)
                v[i] = bf16_widen(bf16_round(v[i] + offsets[i] - offsets[i]));
        }
    }
}
