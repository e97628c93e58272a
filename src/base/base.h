/* SPDX-License-Identifier: Apache-2.0
 * What every room may use: assertions, small arithmetic, memory, and the common form of registries.
 * It uses nothing of the system. Any thread may call these functions. They take no lock and keep no
 * pointer. */
#ifndef HKI_BASE_H
#define HKI_BASE_H

#include "base/export.h"

#include "base/types.h"

#include <hocket/hocket.h>
#include <stdarg.h>
#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>
#include <string.h>

/* A bug of ours, never bad input and never a peer's bytes: prints where and aborts, in release
 * builds too. */
HKI_EXPORT _Noreturn void hki_assert_fail(const char *what, const char *file, int line);
#define HKI_ASSERT(x) ((x) ? (void)0 : hki_assert_fail(#x, __FILE__, __LINE__))
/* The same for what every message would pay for: only debug and sanitizer builds contain it. */
#if defined __OPTIMIZE__ && !defined __SANITIZE_ADDRESS__ && !defined __SANITIZE_THREAD__
#define HKI_DEBUG_ASSERT(x) ((void)sizeof(!(x)))
#else
#define HKI_DEBUG_ASSERT(x) HKI_ASSERT(x)
#endif

#define HKI_COUNT(a) (sizeof(a) / sizeof *(a))
#define HKI_LINE 64 /* bytes of a cache line */
#define HKI_LIKELY(x) __builtin_expect(!!(x), 1)
#define HKI_UNLIKELY(x) __builtin_expect(!!(x), 0)
#define HKI_INLINED inline __attribute__((always_inline))

static inline size_t hki_min(size_t a, size_t b) { return a < b ? a : b; }
static inline size_t hki_max(size_t a, size_t b) { return a > b ? a : b; }
static inline size_t hki_round_up(size_t n, size_t to) { return (n + to - 1) / to * to; }
/* For up to 64 bytes, where a call of memcpy would cost more than the copy. Overlapping moves keep
 * the branches predictable when sizes vary. */
static inline void hki_copy_small(uint8_t *to, const uint8_t *from, size_t bytes)
{
#define HKI_MOVE_ENDS(n) (memcpy(to, from, n), memcpy(to + bytes - (n), from + bytes - (n), n))
    if (bytes > 32)
        HKI_MOVE_ENDS(32);
    else if (bytes > 16)
        HKI_MOVE_ENDS(16);
    else if (bytes >= 8)
        HKI_MOVE_ENDS(8);
    else if (bytes >= 4)
        HKI_MOVE_ENDS(4);
    else
        for (size_t k = 0; k < bytes; k++)
            to[k] = from[k];
#undef HKI_MOVE_ENDS
}
/* ceil(log2(n)), 0 for n <= 1. */
static inline uint32_t hki_log2_ceil(uint32_t n)
{
    return n <= 1 ? 0 : 32u - (uint32_t)__builtin_clz(n - 1);
}
/* floor(log2(n)), n >= 1. */
static inline uint32_t hki_log2_floor(uint32_t n)
{
    HKI_DEBUG_ASSERT(n);
    return 31u - (uint32_t)__builtin_clz(n);
}

/* A well-mixed 64-bit hash of (h, v): add values one by one. splitmix64's finalizer (Steele, Lea,
 * Flood 2014); the multiplication first keeps pairs of small numbers apart. */
static inline uint64_t hki_mix(uint64_t h, uint64_t v)
{
    h = (h + 0x9e3779b97f4a7c15u) * 0xd1342543de82ef95u + v;
    h = (h ^ (h >> 30)) * 0xbf58476d1ce4e5b9u;
    h = (h ^ (h >> 27)) * 0x94d049bb133111ebu;
    return h ^ (h >> 31);
}
HKI_EXPORT uint64_t hki_hash_bytes(uint64_t h, const void *bytes, size_t n);

/* Seeded chance, an argument wherever it is needed. */
typedef struct hki_prng {
    uint64_t state;
} hki_prng;
uint64_t hki_prng_next(hki_prng *);
/* Uniform in [0, n), n >= 1. */
uint64_t hki_prng_below(hki_prng *, uint64_t n);

/* The only place that allocates. NULL when there is no memory; hki_free takes NULL. */
HKI_EXPORT void *hki_alloc(size_t bytes);                      /* zeroed, 64-byte aligned */
HKI_EXPORT void *hki_alloc_unset(size_t bytes);                /* not zeroed: for large tables */
void *hki_grow(void *old, size_t old_bytes, size_t new_bytes); /* frees old, but not on NULL */
/* Zeroed. For numerous objects, since glibc spends two cache lines on each aligned one. */
HKI_EXPORT void *hki_alloc_unaligned(size_t bytes);
HKI_EXPORT void hki_free(void *);
/* Grows *array, of which `used` elements are valid, to hold `more` further ones. Returns false
 * without memory, and leaves it unchanged. */
HKI_EXPORT bool hki_reserve(void **array, uint32_t used, uint32_t more, uint32_t *capacity,
                            size_t elem_bytes);
#define HKI_RESERVE(array, used, more, capacity)                                                   \
    hki_reserve((void **)&(array), used, more, &(capacity), sizeof *(array))
/* Test hook: the n-th allocation from now fails (0 = never). */
void hki_alloc_fail_at(uint64_t n);
uint64_t hki_alloc_count(void);
uint64_t hki_alloc_live(void); /* allocations that were not freed */

/* Builds a string in the caller's buffer. As with snprintf, `len` includes what did not fit. */
typedef struct hki_writer {
    char *buf;
    size_t cap, len;
} hki_writer;
HKI_EXPORT void hki_append(hki_writer *, const char *format, ...)
    __attribute__((format(printf, 2, 3)));
void hki_vappend(hki_writer *, const char *format, va_list) __attribute__((format(printf, 2, 0)));

/* Writes an error message as snprintf does, and returns false. */
bool hki_reject(char *error, size_t cap, const char *format, ...)
    __attribute__((format(printf, 3, 4)));
/* Writes the text of a failed allocation and returns its status. */
static inline hk_status hki_no_memory(char error[160])
{
    __builtin_memcpy(error, "out of memory", sizeof "out of memory");
    return HK_NO_MEMORY;
}

unsigned hki_redop_number(hk_redop op); /* n of HK_REDOP(n); HK_REDOPS for a handle */

/* How a reduction combines two elements, once a handle is resolved. */
#define HKI_ENUM(NAME, name) HKI_##NAME,
typedef enum hki_rop { HKI_OPERATORS(HKI_ENUM, HKI_ENUM, HKI_ENUM) HKI_USER, HKI_ROPS } hki_rop;
#undef HKI_ENUM
typedef enum hki_scaling { HKI_SCALE_NONE, HKI_SCALE_AVG, HKI_SCALE_FACTOR } hki_scaling;

/* A reduction, resolved: AVG is SUM with a scaling. */
typedef struct hki_reduction {
    hki_rop op;
    hki_scaling scaling;
    double factor;    /* of HKI_SCALE_FACTOR */
    uint32_t divisor; /* HKI_SCALE_AVG: ranks */
    bool commutes;
    hk_op_fn user; /* HKI_USER */
    void *user_arg;
    uint64_t user_number; /* hk_op_create was called so often in this process */
} hki_reduction;

/* "sum", HKI_SUM, HKI_SCALE_NONE: by hki_redop_number, HK_REDOPS of them. */
typedef struct hki_redop_row {
    const char *name;
    hki_rop op;
    hki_scaling scaling;
} hki_redop_row;
extern const hki_redop_row hki_redops[];

#define HKI_BIT(NAME, ...) | 1u << HK_##NAME
enum { HKI_FLOATS = 0 HKI_TYPES(HKI_NOT, HKI_BIT) };
#undef HKI_BIT
static inline bool hki_dtype_is_float(hk_dtype t) { return HKI_FLOATS >> t & 1; }
/* hk_dtype_size for hot paths. */
static inline size_t hki_dtype_size(hk_dtype t)
{
#define HKI_SIZE(NAME, name, bits, ...) [HK_##NAME] = (bits) / 8,
    static const uint8_t sizes[] = {HKI_TYPES(HKI_SIZE, HKI_SIZE)};
#undef HKI_SIZE
    return (unsigned)t < HK_DTYPES ? sizes[t] : 0;
}
/* How many bits of a floating-point type are mantissa; 0 of integers. */
unsigned hki_dtype_mantissa(hk_dtype);

#endif
