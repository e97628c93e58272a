/* SPDX-License-Identifier: Apache-2.0
 *
 * int8: each block of 128 values is its largest magnitude as a bf16, and one signed byte for each
 * value. 127 stands for the largest magnitude. 8.125 bits a value.
 *
 * A value is rounded to the nearest of 255 levels, so it is wrong by at most 1/253 of the largest
 * magnitude of its block. Zeros stay zero, and lose their sign. A block with a NaN or an infinity
 * becomes NaN. Magnitudes below 2^-127 become zero. */
#include "codec/values.h"

enum { BLOCK = 128, LEVELS = 127, BLOCK_BYTES = HKI_SCALE_BYTES + BLOCK };

static size_t bytes(size_t count) { return hki_blocks_bytes(count, BLOCK, 8); }

static inline void encode_block(uint8_t *restrict to, const hki_any_f32 *restrict from, size_t n)
{
    const uint32_t scale = hki_scale_of(from, n);
    hki_put16(to, (uint16_t)scale);
    to += HKI_SCALE_BYTES;
    if (!hki_scale_finite(scale)) {
        memset(to, 0, n);
        return;
    }
    const float levels = LEVELS / bf16_widen(scale);
    for (size_t i = 0; i < n; i++)
        to[i] = (uint8_t)hki_nearest(from[i] * levels);
}

static inline void decode_block(hki_any_f32 *restrict to, const uint8_t *restrict from, size_t n,
                                uint32_t scale)
{
    const float level = bf16_widen(scale) / LEVELS;
    for (size_t i = 0; i < n; i++)
        to[i] = (float)(int8_t)from[i] * level;
}

HKI_IN_BLOCKS(encode_block, decode_block, BLOCK, BLOCK_BYTES)

const hki_codec hki_codec_int8 = {
    .name = "int8",
    .number = 4,
    .summary = "8.1 bits a value: 255 levels in each block of 128",
    .block = BLOCK,
    .error = 0.0092,
    .bytes = bytes,
    .encode = encode,
    .decode = decode,
};
