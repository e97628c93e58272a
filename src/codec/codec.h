/* SPDX-License-Identifier: Apache-2.0
 *
 * Codecs turn f32 values into fewer bytes for a slow link, and back. What they lose is rounded,
 * once each time a value is encoded.
 *
 * Each codec is one file, src/codec/NAME.c, which registers it by defining `const hki_codec
 * hki_codec_NAME`. The build finds it.
 *
 * Values are encoded in blocks of `block`, each by itself: the bytes of two runs of whole blocks,
 * one behind the other, are those of both runs encoded at once. Only the last block may be shorter.
 *
 * All functions are pure, work in this thread, allocate nothing, and need no alignment.
 *
 * Plan steps encode and decode, between hosts or declared sites only. Compressing before the
 * call would need a summable format, or leave the reduction to the caller. Requantizing at each
 * hop of a ring would accumulate error. Limit: only direct algorithms compress.
 *
 * The caller owns the residual, because the library cannot tell when one is stale. One vector
 * suffices: a rank encodes each element once, as a contribution or as a result.
 *
 * Each block has its own bf16 scale. A scale per vector would need an extra pass, and one
 * outlier would erase all other values. Gradients often underflow f16. The scale is the largest
 * magnitude (onebit: the mean), so re-encoding is lossless. A non-finite value turns its block
 * into NaN, so that training scripts notice.
 *
 * To add a codec, copy bf16.c. values.h has helpers for block scales.
 * - Write branch-free C loops. HKI_CONVERSION compiles a portable and an AVX2 version.
 * - Produce identical bits on all CPUs: no fused multiply-add, and no summation order that
 *   depends on the vector width.
 * - Keep non-finite values non-finite, and all-zero blocks zero.
 * - Run scripts/kernels, which compiles the same functions for GPUs.
 * - codec_test prints the measured value for `error`, and `make bench` the speed. */
#ifndef HKI_CODEC_H
#define HKI_CODEC_H

#include "base/base.h"

/* A multiple of every codec's block: what is encoded piece by piece in the caches. */
enum { HKI_CODEC_PIECE = 1024 };

typedef struct hki_codec {
    const char *name;    /* "int8": a value of HOCKET_WIRE */
    const char *summary; /* one line for `hocket info` */
    uint8_t number;      /* from 1 on. It never changes, because flight records store it */
    uint32_t block;
    bool feedback; /* what it loses has to be added to the next values, or sums drift */
    double error;  /* relative error of a sum of many normal values, each encoded once, and the sum
                      once more */
    size_t (*bytes)(size_t count); /* of `count` values */
    void (*encode)(void *to, const float *from, size_t count);
    /* Any bytes give some values. */
    void (*decode)(float *to, const void *from, size_t count);
} hki_codec;

extern const hki_codec *const hki_codecs[]; /* NULL-terminated, generated */

const hki_codec *hki_codec_find(const char *name); /* NULL: there is none */
/* A number that another rank sent may be none: "?". */
const char *hki_codec_name(uint8_t number);

/* Returns the bits of a value, in long vectors. */
static inline double hki_codec_bits(const hki_codec *c)
{
    return 8.0 * (double)c->bytes(HKI_CODEC_PIECE) / HKI_CODEC_PIECE;
}

/* Returns what encoding a value lost. One that is not finite leaves nothing behind. */
static inline float hki_codec_residual(float value, float decoded)
{
    const float lost = value - decoded;
    return __builtin_fabsf(lost) <= __FLT_MAX__ ? lost : 0;
}

/* A wire format as settings name it. */
typedef struct hki_wire {
    const hki_codec *codec; /* NULL: values travel as they are */
    bool automatic;         /* as the links are */
} hki_wire;

/* "off", "auto" or a codec; NULL: off. false: there is none of that name. */
HKI_EXPORT bool hki_wire_parse(const char *, hki_wire *);
/* Returns the canonical spelling of such a text, or NULL if it is NULL or unknown. */
HKI_EXPORT const char *hki_wire_name(const char *);

#endif
