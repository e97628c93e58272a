/* SPDX-License-Identifier: Apache-2.0
 * The bf16 kernels for AVX-512. Conversions bound their speed; all other kernels are bound by
 * memory, and stay those of AVX2. */
#include "kern/elem.h"

extern const hki_isa hki_isa_avx2;

#if defined(__AVX512F__) && defined(__AVX512BW__)
#include <immintrin.h>

typedef uint8_t hki_vec __attribute__((vector_size(64), aligned(1), may_alias));

enum { bf16_step = 32, bf16_scales = 1 };
typedef struct __attribute__((aligned(2), may_alias)) bf16_elem {
    uint16_t half[bf16_step];
} bf16_elem;
/* Elements of even and of odd index, which need no shuffle to widen. */
typedef struct vector_pair {
    __m512 even, odd;
} vector_pair;
#define bf16_acc vector_pair

static inline bf16_acc bf16_factor(const hki_reduction *r, bool scale)
{
    const __m512 m = _mm512_set1_ps(f32_factor(r, scale));
    return (bf16_acc){m, m};
}

static inline bf16_acc bf16_load(const bf16_elem *p)
{
    const __m512i pairs = _mm512_loadu_si512(p);
    return (bf16_acc){_mm512_castsi512_ps(_mm512_slli_epi32(pairs, 16)),
                      _mm512_castsi512_ps(_mm512_maskz_mov_epi16(0xaaaaaaaa, pairs))};
}

/* Rounds to nearest even, into the high half of each lane. Any NaN becomes the quiet one. */
static inline __m512i rounded(__m512 v)
{
    const __m512i bits = _mm512_castps_si512(v);
    const __m512i odd = _mm512_and_si512(_mm512_srli_epi32(bits, 16), _mm512_set1_epi32(1));
    return _mm512_mask_add_epi32(_mm512_set1_epi32(HKI_QNAN32),
                                 _mm512_cmp_ps_mask(v, v, _CMP_ORD_Q), bits,
                                 _mm512_add_epi32(odd, _mm512_set1_epi32(0x7fff)));
}

static inline void bf16_put(bf16_elem *p, bf16_acc v, bf16_acc m)
{
    const __m512i even = _mm512_srli_epi32(rounded(_mm512_mul_ps(v.even, m.even)), 16);
    const __m512i odd = rounded(_mm512_mul_ps(v.odd, m.odd));
    _mm512_storeu_si512(p, _mm512_mask_blend_epi16(0xaaaaaaaa, even, odd));
}

static inline __m512 min_ps(__m512 a, __m512 b)
{
    return _mm512_castsi512_ps(_mm512_or_si512(_mm512_castps_si512(_mm512_min_ps(a, b)),
                                               _mm512_castps_si512(_mm512_min_ps(b, a))));
}

static inline __m512 max_ps(__m512 a, __m512 b)
{
    return _mm512_castsi512_ps(_mm512_mask_and_epi32(
        _mm512_set1_epi32(HKI_QNAN32), _mm512_cmp_ps_mask(a, b, _CMP_ORD_Q),
        _mm512_castps_si512(_mm512_max_ps(a, b)), _mm512_castps_si512(_mm512_max_ps(b, a))));
}

#define HKI_BF16_OPERATOR(name, combine)                                                           \
    static inline bf16_acc bf16_##name(bf16_acc a, bf16_acc b)                                     \
    {                                                                                              \
        return (bf16_acc){combine(a.even, b.even), combine(a.odd, b.odd)};                         \
    }
HKI_BF16_OPERATOR(sum, _mm512_add_ps)
HKI_BF16_OPERATOR(prod, _mm512_mul_ps)
HKI_BF16_OPERATOR(min, min_ps)
HKI_BF16_OPERATOR(max, max_ps)

#define HKI_USER_FOLD(X) NULL
#define HKI_OWN_TYPES(INTEGER, FLOAT) FLOAT(BF16, bf16, 16, 7)
#define HKI_HAVE_AVX512
#include "kern/fold_body.h"

/* CPUs without VBMI2 (before Ice Lake) lower their clock for 512-bit instructions. */
static bool usable(void)
{
    return hki_isa_avx2.usable() && __builtin_cpu_supports("avx512bw") &&
           __builtin_cpu_supports("avx512vbmi2");
}
#else
static bool usable(void) { return false; }
#endif

const hki_isa hki_isa_avx512 = {
    .name = "avx512",
    .rank = 30,
    .usable = usable,
    .base = &hki_isa_avx2,
#ifdef HKI_HAVE_AVX512
    .fold = HKI_FOLD_TABLE,
#endif
};
