/* SPDX-License-Identifier: Apache-2.0
 *
 * bf16: the upper half of an f32, rounded to nearest, ties to even. 2 bytes a value. The range is
 * that of f32, and 8 bits are left of the mantissa.
 *
 * NaN becomes the canonical one. Infinities, zeros of both signs and subnormal values are kept.
 * What is nearer to 2^128 than to the largest bf16 becomes infinite. */
#include "codec/values.h"

static size_t bytes(size_t count) { return 2 * count; }

static inline void encode_all(void *to, const void *from, size_t count)
{
    hki_any_u16 *half = to;
    const hki_any_f32 *value = from;
    for (size_t i = 0; i < count; i++)
        half[i] = bf16_round(value[i]);
}

static inline void decode_all(void *to, const void *from, size_t count)
{
    hki_any_f32 *value = to;
    const hki_any_u16 *half = from;
    for (size_t i = 0; i < count; i++)
        value[i] = bf16_widen(half[i]);
}

HKI_CONVERSION(encode, void, float, encode_all, encode_all)
HKI_CONVERSION(decode, float, void, decode_all, decode_all)

const hki_codec hki_codec_bf16 = {
    .name = "bf16",
    .number = 1,
    .summary = "16 bits a value: the range of f32, 3 digits",
    .block = 1,
    .error = 0.0023,
    .bytes = bytes,
    .encode = encode,
    .decode = decode,
};
