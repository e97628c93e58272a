/* SPDX-License-Identifier: Apache-2.0
 *
 * int4: each block of 32 values is its largest magnitude as a bf16, and four signed bits for each
 * value. 7 stands for the largest magnitude. 4.5 bits a value. The first half of the values is in
 * the low bits of the bytes, the second in the high bits.
 *
 * A value is rounded to the nearest of 15 levels, so it is wrong by at most 1/13.9 of the largest
 * magnitude of its block. Zeros stay zero, and lose their sign. A block with a NaN or an infinity
 * becomes NaN. Magnitudes below 2^-123 become zero. */
#include "codec/values.h"

enum { BLOCK = 32, LEVELS = 7, BLOCK_BYTES = HKI_SCALE_BYTES + BLOCK / 2 };

/* `unroll 1` below: gcc would replace loops this short by 16 copies of their body, which it does
 * not vectorize. That takes three times as long. */

static size_t bytes(size_t count) { return hki_blocks_bytes(count, BLOCK, 4); }

static inline uint8_t code(float v, float levels) { return hki_nearest(v * levels) & 15; }

static inline void encode_block(uint8_t *restrict to, const hki_any_f32 *restrict from, size_t n)
{
    const size_t half = n / 2, second = n - half;
    const uint32_t scale = hki_scale_of(from, n);
    hki_put16(to, (uint16_t)scale);
    to += HKI_SCALE_BYTES;
    if (!hki_scale_finite(scale)) {
        memset(to, 0, second);
        return;
    }
    const float levels = LEVELS / bf16_widen(scale);
#pragma GCC unroll 1
    for (size_t i = 0; i < half; i++)
        to[i] = (uint8_t)(code(from[i], levels) | code(from[second + i], levels) << 4);
    if (half < second) to[half] = code(from[half], levels);
}

static inline void decode_block(hki_any_f32 *restrict to, const uint8_t *restrict from, size_t n,
                                uint32_t scale)
{
    const size_t half = n / 2, second = n - half;
    const float level = bf16_widen(scale) / LEVELS;
#pragma GCC unroll 1
    for (size_t i = 0; i < second; i++)
        to[i] = (float)((int8_t)(from[i] << 4) >> 4) * level;
#pragma GCC unroll 1
    for (size_t i = 0; i < half; i++)
        to[second + i] = (float)((int8_t)from[i] >> 4) * level;
}

HKI_IN_BLOCKS(encode_block, decode_block, BLOCK, BLOCK_BYTES)

const hki_codec hki_codec_int4 = {
    .name = "int4",
    .number = 3,
    .summary = "4.5 bits a value: 15 levels in each block of 32",
    .block = BLOCK,
    .error = 0.137,
    .bytes = bytes,
    .encode = encode,
    .decode = decode,
};
