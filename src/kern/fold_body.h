/* SPDX-License-Identifier: Apache-2.0
 *
 * Every fold, from the element types of elem.h: included by each instruction set's file, whose
 * compiler options make the code its own. Before, the file defines f16's and bf16's element types
 * (see elem.h) and hki_vec, the vector that copies move.
 *
 * Aliasing: a destination may be a source. Loops are element-wise with all loads of an element
 * before its store, so exact aliasing carries nothing from one iteration to the next: that is what
 * `ivdep` promises, and why nothing is `restrict`. */
#ifndef HKI_KERN_FOLD_BODY_H
#define HKI_KERN_FOLD_BODY_H

#include "kern/copy_body.h"
#include "kern/elem.h"

/* Bytes of an accumulator: stays in the first-level cache with its sources. */
#define HKI_BLOCK 4096
#define HKI_FOLD_ARGS                                                                              \
    void *const *dst, unsigned ndst, const void *const *src, unsigned nsrc, size_t count,          \
        const hki_reduction *r, bool apply

static void copy_all(void *const *dst, unsigned ndst, const void *src, size_t offset, size_t n)
{
    for (unsigned k = 0; k < ndst; k++)
        if ((char *)dst[k] + offset != src) copy((char *)dst[k] + offset, src, n);
}

#define HKI_EACH(n) _Pragma("GCC ivdep") for (size_t i = 0; i < (n); i++)
#define HKI_AT(X, p) ((const X##_elem *)(p) + at)
/* Separate variables, not an array: the vectorizer sees through them. */
#define HKI_SOURCES(X, n)                                                                          \
    const X##_elem *const s0 = HKI_AT(X, src[0]), *const s1 = HKI_AT(X, src[(n) > 1 ? 1 : 0]);     \
    const X##_elem *const s2 = HKI_AT(X, src[(n) > 2 ? 2 : 0]), *const s3 = HKI_AT(                \
                                                                    X, src[(n) > 3 ? 3 : 0])
#define HKI_L(X, k) X##_load(s##k + i)
#define HKI_2(X, OP) X##_##OP(HKI_L(X, 0), HKI_L(X, 1))
#define HKI_3(X, OP) X##_##OP(HKI_2(X, OP), HKI_L(X, 2))
#define HKI_4(X, OP) X##_##OP(HKI_3(X, OP), HKI_L(X, 3))

/* X_OP_fold: the fold without integer AVG. Up to four sources are combined in registers, more
 * through an accumulator. Destinations after the first (one of two sources: the second) are copies
 * of it, made while the block is in cache. */
#define HKI_FOLD(X, OP)                                                                            \
    static void X##_##OP##_tail(void *const *dst, unsigned ndst, const void *const *src,           \
                                unsigned nsrc, size_t offset, size_t n, X##_acc m)                 \
    {                                                                                              \
        X##_elem e;                                                                                \
        memset(&e, 0, sizeof e);                                                                   \
        memcpy(&e, (const char *)src[0] + offset, n);                                              \
        X##_acc acc = X##_load(&e);                                                                \
        for (unsigned k = 1; k < nsrc; k++) {                                                      \
            memcpy(&e, (const char *)src[k] + offset, n);                                          \
            acc = X##_##OP(acc, X##_load(&e));                                                     \
        }                                                                                          \
        X##_put(&e, acc, m);                                                                       \
        for (unsigned k = 0; k < ndst; k++)                                                        \
            memcpy((char *)dst[k] + offset, &e, n);                                                \
    }                                                                                              \
    static void X##_##OP##_many(X##_elem *d, const void *const *src, unsigned nsrc, size_t at,     \
                                size_t n, X##_acc m)                                               \
    {                                                                                              \
        X##_acc acc[HKI_BLOCK / sizeof(X##_acc)] __attribute__((aligned(HKI_LINE)));               \
        HKI_SOURCES(X, 4);                                                                         \
        HKI_EACH(n) acc[i] = HKI_4(X, OP);                                                         \
        for (unsigned k = 4; k + 1 < nsrc; k++) {                                                  \
            const X##_elem *const t = HKI_AT(X, src[k]);                                           \
            HKI_EACH(n) acc[i] = X##_##OP(acc[i], X##_load(t + i));                                \
            HKI_AS_WRITTEN();                                                                      \
        }                                                                                          \
        const X##_elem *const t = HKI_AT(X, src[nsrc - 1]);                                        \
        HKI_EACH(n) X##_put(d + i, X##_##OP(acc[i], X##_load(t + i)), m);                          \
    }                                                                                              \
    static void X##_##OP##_two(X##_elem *d, X##_elem *d2, const X##_elem *s0, const X##_elem *s1,  \
                               size_t n, X##_acc m)                                                \
    {                                                                                              \
        HKI_EACH(n)                                                                                \
        {                                                                                          \
            const X##_acc v = HKI_2(X, OP);                                                        \
            X##_put(d + i, v, m);                                                                  \
            X##_put(d2 + i, v, m);                                                                 \
        }                                                                                          \
    }                                                                                              \
    static void X##_##OP##_fold(HKI_FOLD_ARGS)                                                     \
    {                                                                                              \
        const size_t size = sizeof(X##_elem) / X##_step, units = count / X##_step;                 \
        if (nsrc == 1 && (!X##_scales || !apply || r->scaling == HKI_SCALE_NONE)) {                \
            copy_all(dst, ndst, src[0], 0, count *size);                                           \
            return;                                                                                \
        }                                                                                          \
        const X##_acc m = X##_factor(r, apply);                                                    \
        const unsigned direct = nsrc == 2 && ndst == 2                                             \
                                    ? 2                                                            \
                                    : 1; /* destinations written from registers */                 \
        const size_t block = nsrc > 4 || ndst > direct ? HKI_BLOCK / sizeof(X##_acc) : units;      \
        for (size_t at = 0, n; at < units; at += n) {                                              \
            n = hki_min(block, units - at);                                                        \
            X##_elem *const d = (X##_elem *)dst[0] + at;                                           \
            HKI_SOURCES(X, nsrc);                                                                  \
            if (nsrc == 2 && direct == 2)                                                          \
                X##_##OP##_two(d, (X##_elem *)dst[1] + at, s0, s1, n, m);                          \
            else if (nsrc == 2)                                                                    \
                HKI_EACH(n) X##_put(d + i, HKI_2(X, OP), m);                                       \
            else if (nsrc == 3)                                                                    \
                HKI_EACH(n) X##_put(d + i, HKI_3(X, OP), m);                                       \
            else if (nsrc == 4)                                                                    \
                HKI_EACH(n) X##_put(d + i, HKI_4(X, OP), m);                                       \
            else if (nsrc > 4)                                                                     \
                X##_##OP##_many(d, src, nsrc, at, n, m);                                           \
            else if (X##_scales)                                                                   \
                HKI_EACH(n) X##_put(d + i, HKI_L(X, 0), m);                                        \
            copy_all(dst + direct, ndst - direct, d, at * sizeof(X##_elem), n * sizeof(X##_elem)); \
        }                                                                                          \
        const size_t done = units * X##_step;                                                      \
        if (done < count)                                                                          \
            X##_##OP##_tail(dst, ndst, src, nsrc, done *size, (count - done) * size, m);           \
    }

/* Integer AVG: in 64 bits (128 for 64-bit types) so that the sum does not overflow, divided
 * truncating toward zero. `op` other than SUM is combined in the same width; unsigned, to wrap. */
#define HKI_AVG_CASE(NAME, op, X)                                                                  \
    case HKI_##NAME:                                                                               \
        HKI_EACH(n)                                                                                \
        {                                                                                          \
            const X##_wide a = (X##_wide)acc[i], b = s[i];                                         \
            acc[i] = (X##_uwide)(HKI_INT_##op(X##_uwide, a, b));                                   \
        }                                                                                          \
        break;
/* A sum below 2^(DIGITS - 5) is exact in the floating-point type F. Times a reciprocal that is a
 * little too large, it truncates to the quotient in any rounding mode. This vectorizes. */
#define HKI_AVG_IN(X, F, DIGITS)                                                                   \
    static bool X##_avg_in_##F(HKI_FOLD_ARGS)                                                      \
    {                                                                                              \
        const int spare_bits = (DIGITS)-5 - 8 * (int)sizeof(X##_elem);                             \
        if (nsrc < 2 || nsrc > r->divisor || (int)hki_log2_ceil(r->divisor) > spare_bits)          \
            return false;                                                                          \
        const F reciprocal = (F)((1 + 8 / (double)(1ULL << (DIGITS))) / r->divisor);               \
        F acc[HKI_BLOCK / sizeof(F)] __attribute__((aligned(HKI_LINE)));                           \
        for (size_t at = 0, n; at < count; at += n) {                                              \
            n = hki_min(HKI_COUNT(acc), count - at);                                               \
            const X##_elem *s = HKI_AT(X, src[0]);                                                 \
            X##_elem *const d = (X##_elem *)dst[0] + at;                                           \
            HKI_EACH(n) acc[i] = (F)s[i];                                                          \
            for (unsigned k = 1; s = HKI_AT(X, src[k]), k < nsrc - 1; k++)                         \
                HKI_EACH(n) acc[i] += (F)s[i];                                                     \
            HKI_EACH(n) d[i] = (X##_acc)((acc[i] + (F)s[i]) * reciprocal);                         \
            copy_all(dst + 1, ndst - 1, d, at * sizeof *d, n * sizeof *d);                         \
        }                                                                                          \
        return true;                                                                               \
    }
#define HKI_AVG(X)                                                                                 \
    HKI_AVG_IN(X, float, 24)                                                                       \
    HKI_AVG_IN(X, double, 53)                                                                      \
    static void X##_avg(HKI_FOLD_ARGS)                                                             \
    {                                                                                              \
        if (r->op == HKI_SUM && (X##_avg_in_float(dst, ndst, src, nsrc, count, r, apply) ||        \
                                 X##_avg_in_double(dst, ndst, src, nsrc, count, r, apply)))        \
            return;                                                                                \
        const int shift = __builtin_ctz(r->divisor);                                               \
        const bool is_power = r->divisor == 1U << shift;                                           \
        X##_uwide acc[HKI_BLOCK / sizeof(X##_uwide)] __attribute__((aligned(HKI_LINE)));           \
        for (size_t at = 0, n; at < count; at += n) {                                              \
            n = hki_min(HKI_COUNT(acc), count - at);                                               \
            HKI_EACH(n) acc[i] = (X##_uwide)HKI_AT(X, src[0])[i];                                  \
            for (unsigned k = 1; k < nsrc; k++) {                                                  \
                const X##_elem *const s = HKI_AT(X, src[k]);                                       \
                switch (r->op) {                                                                   \
                    HKI_OPERATORS(HKI_AVG_CASE, HKI_AVG_CASE, HKI_AVG_CASE, X)                     \
                default:                                                                           \
                    break;                                                                         \
                }                                                                                  \
            }                                                                                      \
            X##_elem *const d = (X##_elem *)dst[0] + at;                                           \
            HKI_EACH(n)                                                                            \
            {                                                                                      \
                const X##_wide sum = (X##_wide)acc[i], bias = sum < 1 && sum ? r->divisor - 1 : 0; \
                d[i] = (X##_acc)(is_power ? (sum + bias) >> shift : sum / (X##_wide)r->divisor);   \
            }                                                                                      \
            copy_all(dst + 1, ndst - 1, d, at * sizeof *d, n * sizeof *d);                         \
        }                                                                                          \
    }

/* The folds of operators: of a type X, of integers with the shared ones of their width B. */
#define HKI_OPERATOR_FOLD(NAME, op, X) HKI_FOLD(X, op)
#define HKI_OPERATOR_ENTRY(NAME, op, X, B)                                                         \
    static void X##_##op##_entry(HKI_FOLD_ARGS)                                                    \
    {                                                                                              \
        (apply && r->scaling == HKI_SCALE_AVG ? X##_avg : B##_##op##_fold)(dst, ndst, src, nsrc,   \
                                                                           count, r, apply);       \
    }
#define HKI_ORDER_ENTRY(NAME, op, X, B) HKI_OPERATOR_ENTRY(NAME, op, X, X)
#define HKI_BITS_FOLDS(X) HKI_OPERATORS(HKI_OPERATOR_FOLD, HKI_NOT, HKI_OPERATOR_FOLD, X)
#define HKI_INTEGER_FOLDS(NAME, X, bits)                                                           \
    HKI_AVG(X)                                                                                     \
    HKI_OPERATORS(HKI_NOT, HKI_OPERATOR_FOLD, HKI_NOT, X)                                          \
    HKI_OPERATORS(HKI_OPERATOR_ENTRY, HKI_ORDER_ENTRY, HKI_OPERATOR_ENTRY, X, b##bits)
#define HKI_FLOAT_FOLDS(NAME, X, bits, mantissa)                                                   \
    HKI_OPERATORS(HKI_OPERATOR_FOLD, HKI_OPERATOR_FOLD, HKI_NOT, X)

/* All types, unless the including file names its own. */
#ifndef HKI_OWN_TYPES
#define HKI_OWN_TYPES HKI_TYPES
HKI_BITS_FOLDS(b8)
HKI_BITS_FOLDS(b16)
HKI_BITS_FOLDS(b32)
HKI_BITS_FOLDS(b64)
#endif
HKI_OWN_TYPES(HKI_INTEGER_FOLDS, HKI_FLOAT_FOLDS)

/* hki_isa.fold */
#define HKI_ENTRY_AT(NAME, op, X) [HKI_##NAME] = X##_##op##_entry,
#define HKI_FOLD_AT(NAME, op, X) [HKI_##NAME] = X##_##op##_fold,
#define HKI_INTEGER_ROW(NAME, X, bits)                                                             \
    [HK_##NAME] = {[HKI_USER] = HKI_USER_FOLD(X),                                                  \
                   HKI_OPERATORS(HKI_ENTRY_AT, HKI_ENTRY_AT, HKI_ENTRY_AT, X)},
#define HKI_FLOAT_ROW(NAME, X, bits, mantissa)                                                     \
    [HK_##NAME] = {[HKI_USER] = HKI_USER_FOLD(X),                                                  \
                   HKI_OPERATORS(HKI_FOLD_AT, HKI_FOLD_AT, HKI_NOT, X)},
#define HKI_FOLD_TABLE                                                                             \
    {                                                                                              \
        HKI_OWN_TYPES(HKI_INTEGER_ROW, HKI_FLOAT_ROW)                                              \
    }

#endif
