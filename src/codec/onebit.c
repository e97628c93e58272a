/* SPDX-License-Identifier: Apache-2.0
 *
 * onebit: each block of 1024 values is the mean of their magnitudes as a bf16, and the sign of each
 * value. 1.016 bits a value. The first eighth of the signs is in the lowest bits of the bytes, the
 * next in the bits above them, and so on.
 *
 * One result is coarse. But if what a call loses is added to the values of the next one, the sum of
 * many results is right (Seide et al. 2014; Karimireddy et al. 2019).
 *
 * A block of zeros stays zero; among other values a zero becomes the mean. A block with a NaN or an
 * infinity becomes NaN. */
#include "codec/values.h"

enum { BLOCK = 1024, BLOCK_BYTES = HKI_SCALE_BYTES + BLOCK / 8, LANES = 32 };

static size_t bytes(size_t count) { return hki_blocks_bytes(count, BLOCK, 1); }

/* In an order that does not depend on the width of vectors: value i is added to lane i % 32, then
 * the upper half of the lanes to the lower one. Small enough parts of the values that no sum of
 * finite ones is infinite. */
static inline uint32_t mean(const hki_any_f32 *from, size_t n)
{
    const float part = 0x1p-11f;
    float sum[LANES] = {0};
    for (size_t at = 0; at < n; at += LANES) {
        const size_t lanes = hki_min(LANES, n - at);
        for (size_t i = 0; i < lanes; i++)
            sum[i] += float32(bits32(from[at + i]) & 0x7fffffffu) * part;
    }
    for (size_t half = LANES / 2; half; half /= 2)
        for (size_t i = 0; i < half; i++)
            sum[i] += sum[i + half];
    if (bits32(sum[0]) >= 0x7f800000u) return HKI_SCALE_NAN; /* of either sign */
    const uint32_t scale = bf16_round(sum[0] / ((float)n * part));
    return scale < HKI_SCALE_MOST ? scale : HKI_SCALE_MOST;
}

static inline void encode_block(uint8_t *restrict to, const hki_any_f32 *restrict from, size_t n)
{
    const uint32_t scale = mean(from, n);
    hki_put16(to, (uint16_t)scale);
    to += HKI_SCALE_BYTES;
    const size_t part = (n + 7) / 8;
    memset(to, 0, part);
    if (!hki_scale_finite(scale)) return;
    for (size_t bit = 0, at = 0; at < n; bit++, at += part)
        for (size_t i = 0; i < hki_min(part, n - at); i++)
            to[i] |= (uint8_t)(bits32(from[at + i]) >> 31 << bit);
}

static inline void decode_block(hki_any_f32 *restrict to, const uint8_t *restrict from, size_t n,
                                uint32_t scale)
{
    const size_t part = (n + 7) / 8;
    for (size_t bit = 0, at = 0; at < n; bit++, at += part)
        for (size_t i = 0; i < hki_min(part, n - at); i++)
            to[at + i] = float32(scale << 16 ^ (uint32_t)from[i] >> bit << 31);
}

HKI_IN_BLOCKS(encode_block, decode_block, BLOCK, BLOCK_BYTES)

const hki_codec hki_codec_onebit = {
    .name = "onebit",
    .number = 5,
    .summary = "1 bit a value: signs, and the mean magnitude of each block of 1024",
    .block = BLOCK,
    .feedback = true,
    .error = 0.78,
    .bytes = bytes,
    .encode = encode,
    .decode = decode,
};
