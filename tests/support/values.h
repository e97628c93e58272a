/* SPDX-License-Identifier: Apache-2.0
 * Test values that can be wrong: small integers that differ by rank, block and position, exact in
 * every type, with an oracle that shares no code with the library. */
#ifndef TEST_VALUES_H
#define TEST_VALUES_H

#include "collectives.h"

#include <hocket/hocket.h>
#include <stdbool.h>
#include <stdint.h>
#include <string.h>

/* Element i of what rank r contributes; PROD gets powers of two so that products stay exact. */
static inline int64_t value_at(int r, size_t i, hk_redop op)
{
    const uint64_t h = (uint64_t)i * 2654435761u + (uint64_t)r * 40503u;
    const int64_t v = (int64_t)((h >> 7) % 6 + (uint64_t)r % 3);
    return op == HK_PROD ? (h >> 9) % 4 == 0 ? 2 : 1 : v;
}

static inline int64_t combine(hk_redop op, int64_t a, int64_t b)
{
    if (op == HK_PROD) return a * b;
    if (op == HK_MIN) return a < b ? a : b;
    if (op == HK_MAX) return a > b ? a : b;
    if (op == HK_BAND) return a & b;
    if (op == HK_BOR) return a | b;
    if (op == HK_BXOR) return a ^ b;
    return a + b;
}

/* Element i of block b of what rank r gives to an operation. */
static inline int64_t given_at(int r, int b, size_t i, int salt, hk_redop op)
{
    return value_at(r, i + (size_t)b * 131 + (size_t)salt * 977, op);
}

/* Does rank `me` get anything from it? */
static inline bool has_result(hki_op op, int me, int root)
{
    return op == HKI_EXSCAN ? me > 0 : !hki_ops[op].out.on_root || me == root;
}

/* Element i of block b of what rank `me` gets from it. */
static inline int64_t expected_at(hki_op op, int ranks, int me, int root, int b, size_t i, int salt,
                                hk_redop redop)
{
    const hki_call call = {.op = op, .ranks = (uint32_t)ranks, .root = (uint32_t)root};
    const block_sources from = sources_of(&call, (uint32_t)me, (uint32_t)b);
    /* In gathers, rank b's only input is numbered b. */
    const int block = hki_ops[op].in.is == HKI_BLOCK ? b : (int)from.block;
    int64_t v = given_at((int)from.first, block, i, salt, redop);
    for (uint32_t r = from.first + 1; r < from.end; r++)
        v = combine(redop, v, given_at((int)r, block, i, salt, redop));
    return v;
}

static inline uint16_t bf16_bits(float f)
{
    uint32_t u;
    memcpy(&u, &f, 4);
    return (uint16_t)((u + 0x7fff + ((u >> 16) & 1)) >> 16);
}

/* f16 bits of a float of moderate size (normal range), round to nearest even. */
static inline uint16_t f16_bits(float f)
{
    uint32_t u;
    memcpy(&u, &f, 4);
    if ((u & 0x7fffffff) == 0) return (uint16_t)(u >> 16);
    const uint32_t sign = u >> 16 & 0x8000, rest = (u & 0x7fffffff) - (112u << 23);
    return (uint16_t)(sign | ((rest + 0xfff + ((rest >> 13) & 1)) >> 13));
}

/* Stores v (divided by `divisor` as AVG does) as one element. */
static inline void store(void *at, hk_dtype t, int64_t v, int divisor)
{
    const float f = divisor > 1 ? (float)v * (float)(1.0 / divisor) : (float)v;
    const double d = divisor > 1 ? (double)v * (1.0 / divisor) : (double)v;
    const int64_t n = divisor > 1 ? v / divisor : v;
    const uint16_t h = t == HK_F16 ? f16_bits(f) : bf16_bits(f);
    switch (t) {
    case HK_F16:
    case HK_BF16:
        memcpy(at, &h, 2);
        break;
    case HK_F32:
        memcpy(at, &f, 4);
        break;
    case HK_F64:
        memcpy(at, &d, 8);
        break;
    default:
        memcpy(at, &n, hk_dtype_size(t));
        break; /* little-endian: the low bytes are the wrapped value */
    }
}

#endif
