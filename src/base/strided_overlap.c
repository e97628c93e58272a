/* SPDX-License-Identifier: Apache-2.0
 *
 * Decides whether two strided arrays share a byte. Count one's indices up from its lowest address,
 * and the other's down from its highest. They meet if the sum of all indices times strides can be
 * the distance between those addresses. A search solves that equation, largest stride first. */
#include "base/strided.h"

#include <stdlib.h>

typedef struct stride_term {
    ptrdiff_t stride, most; /* its index is in [0, most] */
} stride_term;

size_t hki_strided_extent(const hki_strided *s, uintptr_t *lowest)
{
    size_t bytes = s->run_bytes;
    *lowest = (uintptr_t)s->data;
    for (const hki_axis *x = s->axes; x < s->axes + s->naxes; x++) {
        const size_t reach = (size_t)((x->length - 1) * labs(x->stride));
        bytes += reach;
        if (x->stride < 0) *lowest -= reach;
    }
    return bytes;
}

/* Keeps the terms sorted, and merges equal strides, so views of one array need few steps. */
static int add_terms(stride_term *terms, int n, const hki_strided *s)
{
    for (const hki_axis *x = s->axes; x < s->axes + s->naxes; x++) {
        const ptrdiff_t stride = labs(x->stride);
        if (!stride) continue;
        int i = 0;
        while (i < n && terms[i].stride > stride)
            i++;
        if (i == n || terms[i].stride < stride) {
            memmove(terms + i + 1, terms + i, (size_t)(n++ - i) * sizeof *terms);
            terms[i] = (stride_term){stride, 0};
        }
        terms[i].most += x->length - 1;
    }
    return n;
}

/* `reach` is the largest sum of these terms and the offsets within both runs. */
static bool can_sum_to(const stride_term *terms, int n, ptrdiff_t reach, ptrdiff_t sum)
{
    if (sum < 0 || sum > reach) return false;
    if (!n) return true;
    const ptrdiff_t stride = terms->stride, rest = reach - stride * terms->most;
    for (ptrdiff_t i = sum / stride < terms->most ? sum / stride : terms->most;
         i >= 0 && sum - i * stride <= rest; i--)
        if (can_sum_to(terms + 1, n - 1, rest, sum - i * stride)) return true;
    return false;
}

/* Returns the k-th part of a run that is the array's, or one of 0 bytes. */
static size_t part_of(const hki_strided *s, size_t k, size_t *offset)
{
    *offset = s->fields ? s->fields[k].offset : 0;
    return s->fields ? s->fields[k].bytes : k ? 0 : s->run_bytes;
}

bool hki_strided_overlap(const hki_strided *a, const hki_strided *b)
{
    uintptr_t a_start, b_start;
    const size_t a_reach = hki_strided_extent(a, &a_start) - a->run_bytes,
                 b_reach = hki_strided_extent(b, &b_start) - b->run_bytes;
    stride_term terms[2 * HKI_MAX_AXES];
    const int n = add_terms(terms, add_terms(terms, 0, a), b);
    for (size_t i = 0, a_at, a_bytes; (a_bytes = part_of(a, i, &a_at)); i++)
        for (size_t j = 0, b_at, b_bytes; (b_bytes = part_of(b, j, &b_at)); j++) {
            const uintptr_t b_last = b_start + b_reach + b_at + b_bytes - 1;
            if (can_sum_to(terms, n, (ptrdiff_t)(a_reach + b_reach + a_bytes + b_bytes - 2),
                           (ptrdiff_t)(b_last - a_start - a_at)))
                return true;
        }
    return false;
}
