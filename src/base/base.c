/* SPDX-License-Identifier: Apache-2.0 */
#include "base/base.h"

#include <stdatomic.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

_Noreturn void hki_assert_fail(const char *what, const char *file, int line)
{
    fprintf(stderr, "hocket: bug at %s:%d: %s is false\n", file, line, what);
    abort();
}

uint64_t hki_hash_bytes(uint64_t h, const void *bytes, size_t n)
{
    const unsigned char *p = bytes;
    h = hki_mix(h, n);
    for (; n >= 8; n -= 8, p += 8) {
        uint64_t v;
        memcpy(&v, p, 8);
        h = hki_mix(h, v);
    }
    uint64_t tail = 0;
    memcpy(&tail, p, n);
    return hki_mix(h, tail);
}

uint64_t hki_prng_next(hki_prng *g)
{
    g->state += 0x9e3779b97f4a7c15u;
    return hki_mix(g->state, 0);
}

uint64_t hki_prng_below(hki_prng *g, uint64_t n)
{
    HKI_ASSERT(n);
    return hki_prng_next(g) % n;
}

static _Atomic uint64_t allocations, failing, live;

static bool must_fail(void)
{
    const uint64_t n = atomic_fetch_add_explicit(&allocations, 1, memory_order_relaxed) + 1;
    return HKI_UNLIKELY(atomic_load_explicit(&failing, memory_order_relaxed) == n);
}

void hki_alloc_fail_at(uint64_t n)
{
    atomic_store(&failing, n ? atomic_load(&allocations) + n : 0);
}
uint64_t hki_alloc_count(void) { return atomic_load(&allocations); }
uint64_t hki_alloc_live(void) { return atomic_load(&live); }

void *hki_alloc_unset(size_t bytes)
{
    if (must_fail() || bytes > SIZE_MAX / 2) return NULL;
    void *p = aligned_alloc(HKI_LINE, hki_round_up(bytes ? bytes : 1, HKI_LINE));
    if (p) atomic_fetch_add_explicit(&live, 1, memory_order_relaxed);
    return p;
}

void *hki_alloc(size_t bytes)
{
    void *p = hki_alloc_unset(bytes);
    return p ? memset(p, 0, hki_round_up(bytes, HKI_LINE)) : NULL;
}

void *hki_alloc_unaligned(size_t bytes)
{
    void *p = must_fail() ? NULL : calloc(1, bytes);
    if (p) atomic_fetch_add_explicit(&live, 1, memory_order_relaxed);
    return p;
}

void *hki_grow(void *old, size_t old_bytes, size_t new_bytes)
{
    void *p = hki_alloc(new_bytes);
    if (!p) return NULL;
    if (old) memcpy(p, old, hki_min(old_bytes, new_bytes));
    hki_free(old);
    return p;
}

bool hki_reserve(void **array, uint32_t used, uint32_t more, uint32_t *capacity, size_t elem_bytes)
{
    if (used + more <= *capacity) return true;
    const uint32_t want = (uint32_t)hki_max(hki_max(16, used + more), 2 * (size_t)*capacity);
    void *grown = hki_grow(*array, used * elem_bytes, want * elem_bytes);
    if (!grown) return false;
    *array = grown;
    *capacity = want;
    return true;
}

void hki_free(void *p)
{
    if (p) atomic_fetch_sub_explicit(&live, 1, memory_order_relaxed);
    free(p);
}

void hki_vappend(hki_writer *w, const char *format, va_list args)
{
    const size_t left = w->len < w->cap ? w->cap - w->len : 0;
    const int n = vsnprintf(left ? w->buf + w->len : NULL, left, format, args);
    if (n > 0) w->len += (size_t)n;
}

void hki_append(hki_writer *w, const char *format, ...)
{
    va_list args;
    va_start(args, format);
    hki_vappend(w, format, args);
    va_end(args);
}

bool hki_reject(char *error, size_t cap, const char *format, ...)
{
    va_list args;
    va_start(args, format);
    vsnprintf(error, cap, format, args);
    va_end(args);
    return false;
}
