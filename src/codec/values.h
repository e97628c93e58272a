/* SPDX-License-Identifier: Apache-2.0
 * What the codecs share: values at any address, blocks, and their scale. */
#ifndef HKI_CODEC_VALUES_H
#define HKI_CODEC_VALUES_H

#include "base/wire.h"
#include "codec/codec.h"
#include "kern/elem.h"

/* f32 and 16-bit values that need no alignment. A GPU kernel has it, and would be slow without. */
#ifdef HKI_KERNEL
typedef float __attribute__((may_alias)) hki_any_f32;
typedef uint16_t __attribute__((may_alias)) hki_any_u16;
#define hki_convert(plain, vectors, to, from, count) ((void)(vectors), plain(to, from, count))
#else
typedef float __attribute__((aligned(1), may_alias)) hki_any_f32;
typedef uint16_t __attribute__((aligned(1), may_alias)) hki_any_u16;
#endif

/* Each direction of a codec is compiled twice, for any CPU and for AVX2: mostly the same loops,
 * which compilers vectorize. HKI_CONVERSION defines the function NAME of a codec from both. Nothing
 * is rounded elsewhere than in plain C, so the bits are the same. Every aarch64 CPU has NEON, so
 * there the two forms differ only where one is written by hand. */
#if defined(__x86_64__)
#define HKI_VECTORS __attribute__((target("avx2,f16c"), flatten))
#else
#define HKI_VECTORS
#endif
#define HKI_CONVERSION(NAME, TO, FROM, PLAIN, VECTORS)                                             \
    static void NAME##_plain(void *to, const void *from, size_t count) { PLAIN(to, from, count); } \
    HKI_VECTORS static void NAME##_vectors(void *to, const void *from, size_t count)               \
    {                                                                                              \
        VECTORS(to, from, count);                                                                  \
    }                                                                                              \
    static void NAME(TO *to, const FROM *from, size_t count)                                       \
    {                                                                                              \
        hki_convert(NAME##_plain, NAME##_vectors, to, from, count);                                \
    }

/* The same for a codec that has a function for each direction, of a block that may be the last one.
 */
#define HKI_IN_BLOCKS(ENCODE, DECODE, BLOCK, BYTES)                                                \
    static inline void encode_all(void *to, const void *from, size_t count)                        \
    {                                                                                              \
        uint8_t *out = to;                                                                         \
        const hki_any_f32 *in = from;                                                              \
        for (; count >= BLOCK; count -= BLOCK, in += BLOCK, out += BYTES)                          \
            ENCODE(out, in, BLOCK);                                                                \
        if (count) ENCODE(out, in, count);                                                         \
    }                                                                                              \
    static inline void decode_all(void *to, const void *from, size_t count)                        \
    {                                                                                              \
        hki_any_f32 *out = to;                                                                     \
        const uint8_t *in = from;                                                                  \
        for (; count >= BLOCK; count -= BLOCK, out += BLOCK, in += BYTES)                          \
            hki_decode_block(DECODE, out, in, BLOCK);                                              \
        if (count) hki_decode_block(DECODE, out, in, count);                                       \
    }                                                                                              \
    HKI_CONVERSION(encode, void, float, encode_all, encode_all)                                    \
    HKI_CONVERSION(decode, float, void, decode_all, decode_all)

/* A block begins with its scale, a bf16. It is NaN if the block had a NaN or an infinity, and then
 * the whole block is. */
enum { HKI_SCALE_BYTES = 2, HKI_SCALE_NAN = 0x7fc0, HKI_SCALE_MOST = 0x7f7f };

static inline bool hki_scale_finite(uint32_t scale) { return (scale & 0x7fff) <= HKI_SCALE_MOST; }

/* The largest magnitude of a block, to nearest but never infinite. At least 2^-119: then a level is
 * a normal number, and so is its inverse. */
static inline uint32_t hki_scale_of(const hki_any_f32 *from, size_t n)
{
    enum { LEAST = 0x0400 };
    uint32_t most = 0;
    for (size_t i = 0; i < n; i++) {
        const uint32_t magnitude = bits32(from[i]) & 0x7fffffffu;
        most = most > magnitude ? most : magnitude;
    }
    if (most >= 0x7f800000u) return HKI_SCALE_NAN;
    const uint32_t scale = bf16_round(float32(most));
    return scale < LEAST ? LEAST : scale > HKI_SCALE_MOST ? HKI_SCALE_MOST : scale;
}

/* The integer nearest to v, |v| < 2^22, ties to even, in the low bits: an f32 of the size of the
 * constant has no room for a fraction. */
static inline uint32_t hki_nearest(float v) { return bits32(v + 0x1.8p23f); }

/* `decode` gets the bytes after the scale, and only if that is finite. */
static HKI_INLINED void hki_decode_block(void decode(hki_any_f32 *, const uint8_t *, size_t,
                                                     uint32_t),
                                         hki_any_f32 *to, const uint8_t *from, size_t n)
{
    const uint32_t scale = hki_get16(from);
    if (hki_scale_finite(scale))
        decode(to, from + HKI_SCALE_BYTES, n, scale);
    else
        for (size_t i = 0; i < n; i++)
            to[i] = float32(HKI_QNAN32);
}

/* Bytes of `count` values in blocks of a scale and `bits` for each value. */
static inline size_t hki_blocks_bytes(size_t count, size_t block, size_t bits)
{
    return count / block * (HKI_SCALE_BYTES + block * bits / 8) +
           (count % block ? HKI_SCALE_BYTES + (count % block * bits + 7) / 8 : 0);
}

#endif
