/* SPDX-License-Identifier: Apache-2.0
 *
 * fp8: each block of 128 values is its largest magnitude as a bf16, and one E4M3 number for each
 * value. 448 stands for the largest magnitude. 8.125 bits a value. Micikevicius et al., "FP8
 * Formats for Deep Learning", arXiv:2209.05433, 2022.
 *
 * Rounding is to nearest, ties to even. A value is wrong by at most 1/16 of itself, down to 1/28672
 * of the largest magnitude. Below 1/458752 it becomes zero. A block with a NaN or an infinity
 * becomes NaN. */
#include "codec/values.h"

enum {
    BLOCK = 128,
    BLOCK_BYTES = HKI_SCALE_BYTES + BLOCK,
    LARGEST = 448,
    DROPPED_BITS = 20,             /* of f32's mantissa */
    LEAST_NORMAL = (127 - 6) << 23 /* as an f32 */
};

static size_t bytes(size_t count) { return hki_blocks_bytes(count, BLOCK, 8); }

/* |v| is below 464. It is added to a power of two whose last bit is worth one step of E4M3, which
 * leaves the rounded number of steps in the low bits. */
static inline uint8_t e4m3_round(float v)
{
    const uint32_t own = bits32(v) & 0x7f800000U,
                   exponent = own > LEAST_NORMAL ? own : LEAST_NORMAL,
                   steps = bits32(__builtin_fabsf(v) + float32(exponent + (DROPPED_BITS << 23)));
    return (uint8_t)(steps + ((exponent - LEAST_NORMAL) >> DROPPED_BITS) + (bits32(v) >> 31 << 7));
}

/* A subnormal code is first read as if it were normal. Its value is then the smaller of the two. */
static inline float e4m3_widen(uint32_t code)
{
    const uint32_t normal = ((code & 0x7f) << DROPPED_BITS) + LEAST_NORMAL - (1 << 23),
                   subnormal = bits32(2 * float32(normal) - float32(LEAST_NORMAL));
    return float32((subnormal < normal ? subnormal : normal) | code >> 7 << 31);
}

static inline void encode_block(uint8_t *restrict to, const hki_any_f32 *restrict from, size_t n)
{
    const uint32_t scale = hki_scale_of(from, n);
    hki_put16(to, (uint16_t)scale);
    to += HKI_SCALE_BYTES;
    if (!hki_scale_finite(scale)) {
        memset(to, 0, n);
        return;
    }
    const float factor = LARGEST / bf16_widen(scale);
    for (size_t i = 0; i < n; i++)
        to[i] = e4m3_round(from[i] * factor);
}

/* With two multiplications, 448 gives exactly the scale. */
static inline void decode_block(hki_any_f32 *restrict to, const uint8_t *restrict from, size_t n,
                                uint32_t scale)
{
    for (size_t i = 0; i < n; i++)
        to[i] = e4m3_widen(from[i]) * (1.0F / LARGEST) * bf16_widen(scale);
}

HKI_IN_BLOCKS(encode_block, decode_block, BLOCK, BLOCK_BYTES)

const hki_codec hki_codec_fp8 = {
    .name = "fp8",
    .number = 6,
    .summary = "8.1 bits a value: E4M3, keeps small values beside large ones",
    .block = BLOCK,
    .error = 0.036,
    .bytes = bytes,
    .encode = encode,
    .decode = decode,
};
