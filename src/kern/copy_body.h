/* SPDX-License-Identifier: Apache-2.0
 *
 * The copy functions of one instruction set, for fold_body.h. The file that includes it defines
 * hki_vec, the vector type that copies use. */
#ifndef HKI_KERN_COPY_BODY_H
#define HKI_KERN_COPY_BODY_H

#include "kern/kern.h"

#include <stddef.h>
#include <stdint.h>
#include <string.h>

#define HKI_SMALL_COPY 2048     /* bytes up to which memcpy is good everywhere */
#define HKI_PREFETCH_BYTES 1024 /* ahead of the stores, whose lines another CPU may hold */

/* In a loop that gcc must not rewrite: a copying one into a call of memcpy, an outer one jammed
 * into its inner one, which then does not vectorize. Costs no instruction. */
#define HKI_AS_WRITTEN() __asm__ volatile("" ::: "memory")

static inline void copy_four_vectors(void *aligned, const void *s)
{
    const hki_vec a = ((const hki_vec *)s)[0], b = ((const hki_vec *)s)[1];
    const hki_vec c = ((const hki_vec *)s)[2], e = ((const hki_vec *)s)[3];
    hki_vec *const q = __builtin_assume_aligned(aligned, sizeof(hki_vec));
    q[0] = a;
    q[1] = b;
    q[2] = c;
    q[3] = e;
    HKI_AS_WRITTEN();
}

/* Above HKI_SMALL_COPY glibc may use `rep movsb`, which some CPUs run at a small part of memory's
 * speed for certain destination alignments; so: own loop, destination aligned. */
static void copy(void *dst, const void *src, size_t n)
{
    enum { V = sizeof(hki_vec) };
    if (n <= HKI_SMALL_COPY) {
        if (n) memcpy(dst, src, n);
        return;
    }
    unsigned char *d = dst;
    const unsigned char *s = src;
    const hki_vec last = *(const hki_vec *)(s + n - V);
    unsigned char *const end = d + n - V;
    *(hki_vec *)d = *(const hki_vec *)s;
    const size_t head = V - (uintptr_t)d % V;
    d += head;
    s += head;
    n -= head;
    for (; n >= HKI_PREFETCH_BYTES + 4 * V; d += 4 * V, s += 4 * V, n -= 4 * V) {
        hki_claim(d + HKI_PREFETCH_BYTES, 4 * V);
        copy_four_vectors(d, s);
    }
    for (; n >= 4 * V; d += 4 * V, s += 4 * V, n -= 4 * V)
        copy_four_vectors(d, s);
    for (; n >= V; d += V, s += V, n -= V) {
        *(hki_vec *)d = *(const hki_vec *)s;
        HKI_AS_WRITTEN();
    }
    *(hki_vec *)end = last;
}

#endif
