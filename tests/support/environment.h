/* SPDX-License-Identifier: Apache-2.0
 * The floating-point environment of the calling thread, as its control register has it. HOSTILE
 * rounds toward zero and flushes subnormal numbers. SETTINGS leaves out what operations set. */
#ifndef TEST_ENVIRONMENT_H
#define TEST_ENVIRONMENT_H

#include <stdint.h>

#if defined(__x86_64__)
#include <xmmintrin.h>

enum { HOSTILE = 0x1f80 | 0x8000 | 0x0040 | 0x6000, SETTINGS = 0xffc0 };
static inline uint64_t environment(void) { return _mm_getcsr(); }
static inline void set_environment(uint64_t v) { _mm_setcsr((unsigned)v); }
#elif defined(__aarch64__)
enum { HOSTILE = 1 << 24 | 3 << 22, SETTINGS = -1 };
static inline uint64_t environment(void)
{
    uint64_t v;
    __asm__ volatile("mrs %0, fpcr" : "=r"(v));
    return v;
}
static inline void set_environment(uint64_t v)
{
    __asm__ volatile("msr fpcr, %0" : : "r"(v) : "memory");
}
#endif

#endif
