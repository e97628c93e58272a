/* SPDX-License-Identifier: Apache-2.0
 * Data for tests of lossless compression. It is the same on every CPU. */
#ifndef HKI_COMPRESSIBLE_TEST_H
#define HKI_COMPRESSIBLE_TEST_H

#include "base/base.h"

#include <string.h>

enum { NOISE, DENSE, BF16, AUTOCAST, THIRDS, RELU, SPECIALS, INTEGERS, ZEROS, MIXED, DATA_KINDS };

static inline uint32_t compressible_word(int kind, uint64_t seed, size_t i)
{
    static const uint32_t specials[] = {0x80000000, 0x7fc00000, 0xffa00001, 0x7f800000, 1, 0};
    const uint64_t r = hki_mix(hki_mix(seed, 1), i);
    const float triangular = (float)((int64_t)(r >> 32) - (int64_t)(uint32_t)r);
    uint32_t bits, third;
    memcpy(&bits, &triangular, 4);
    float rounded;
    memcpy(&rounded, &(uint32_t){bits & 0xffff0000}, 4);
    memcpy(&third, &(float){rounded * (1.0F / 3)}, 4);
    const uint32_t words[MIXED] = {
        [NOISE] = (uint32_t)r,
        [DENSE] = bits,
        [BF16] = (bits & 0xffff0000) | (bits >> 16 ^ (r & 0x807f)),
        [AUTOCAST] = bits & 0xffff0000,
        [THIRDS] = third,
        [RELU] = triangular > 0 ? bits : 0,
        [SPECIALS] = r % 200 < 6 ? specials[r % 200] : bits,
        [INTEGERS] = (uint32_t)(r % 50000),
    };
    return words[kind == MIXED ? (int)(hki_mix(seed, i / (1 + seed % 97 * 61)) % MIXED) : kind];
}

static inline void fill_compressible(uint8_t *to, size_t bytes, int kind, uint64_t seed)
{
    for (size_t i = 0; i < bytes; i += 4)
        memcpy(to + i, &(uint32_t){compressible_word(kind, seed, i / 4)}, hki_min(4, bytes - i));
}

#endif
