/* SPDX-License-Identifier: Apache-2.0
 *
 * f16: half precision of IEEE 754, rounded to nearest, ties to even. 2 bytes a value. 11 bits are
 * left of the mantissa, and the range is from 6e-8 to 65504.
 *
 * NaN becomes the canonical one. Magnitudes from 65520 become infinite, those up to 2^-25 zero.
 * Infinities and zeros of both signs are kept. */
#include "codec/values.h"

static size_t bytes(size_t count) { return 2 * count; }

static inline void encode_all(void *to, const void *from, size_t count)
{
    hki_any_u16 *half = to;
    const hki_any_f32 *value = from;
    for (size_t i = 0; i < count; i++)
        half[i] = f16_round(value[i]);
}

/* Other bytes than ours can have any NaN. */
static inline float quiet(float v) { return __builtin_isunordered(v, v) ? float32(HKI_QNAN32) : v; }

static inline void decode_all(void *to, const void *from, size_t count)
{
    hki_any_f32 *value = to;
    const hki_any_u16 *half = from;
    for (size_t i = 0; i < count; i++)
        value[i] = quiet(f16_widen(half[i]));
}

#if defined(__x86_64__)
#include <immintrin.h>

static inline HKI_VECTORS __m256 quiet8(__m256 v)
{
    const __m256 nan = _mm256_castsi256_ps(_mm256_set1_epi32(HKI_QNAN32));
    return _mm256_blendv_ps(v, nan, _mm256_cmp_ps(v, v, _CMP_UNORD_Q));
}

static inline HKI_VECTORS void encode_by_hand(void *to, const void *from, size_t count)
{
    hki_any_u16 *half = to;
    const hki_any_f32 *value = from;
    for (; count >= 8; count -= 8, half += 8, value += 8) {
        const __m256 v = quiet8(_mm256_loadu_ps((const float *)value));
        _mm_storeu_si128((__m128i *)half, _mm256_cvtps_ph(v, _MM_FROUND_TO_NEAREST_INT));
    }
    encode_all(half, value, count);
}

static inline HKI_VECTORS void decode_by_hand(void *to, const void *from, size_t count)
{
    hki_any_f32 *value = to;
    const hki_any_u16 *half = from;
    for (; count >= 8; count -= 8, half += 8, value += 8) {
        const __m256 v = _mm256_cvtph_ps(_mm_loadu_si128((const __m128i *)half));
        _mm256_storeu_ps((float *)value, quiet8(v));
    }
    decode_all(value, half, count);
}
#elif defined(__aarch64__)
#include <arm_neon.h>

static inline float32x4_t quiet4(float32x4_t v)
{
    return vbslq_f32(vceqq_f32(v, v), v, vreinterpretq_f32_u32(vdupq_n_u32(HKI_QNAN32)));
}

static inline void encode_by_hand(void *to, const void *from, size_t count)
{
    hki_any_u16 *half = to;
    const hki_any_f32 *value = from;
    for (; count >= 8; count -= 8, half += 8, value += 8) {
        const float16x4_t low = vcvt_f16_f32(quiet4(vld1q_f32((const float *)value)));
        const float32x4_t high = quiet4(vld1q_f32((const float *)value + 4));
        vst1q_u16((uint16_t *)half, vreinterpretq_u16_f16(vcvt_high_f16_f32(low, high)));
    }
    encode_all(half, value, count);
}

static inline void decode_by_hand(void *to, const void *from, size_t count)
{
    hki_any_f32 *value = to;
    const hki_any_u16 *half = from;
    for (; count >= 8; count -= 8, half += 8, value += 8) {
        const float16x8_t v = vreinterpretq_f16_u16(vld1q_u16((const uint16_t *)half));
        vst1q_f32((float *)value, quiet4(vcvt_f32_f16(vget_low_f16(v))));
        vst1q_f32((float *)value + 4, quiet4(vcvt_high_f32_f16(v)));
    }
    decode_all(value, half, count);
}
#else
#define encode_by_hand encode_all
#define decode_by_hand decode_all
#endif

HKI_CONVERSION(encode, void, float, encode_all, encode_by_hand)
HKI_CONVERSION(decode, float, void, decode_all, decode_by_hand)

const hki_codec hki_codec_f16 = {
    .name = "f16",
    .number = 2,
    .summary = "16 bits a value: magnitudes to 65504, 3 to 4 digits",
    .block = 1,
    .error = 0.0003,
    .bytes = bytes,
    .encode = encode,
    .decode = decode,
};
