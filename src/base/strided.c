/* SPDX-License-Identifier: Apache-2.0 */
#include "base/strided.h"

#include <stdlib.h>

#define TILE 32
#define WIDE_TILE 256
#define CONFLICT_BYTES 512 /* lines at multiples of this stride share few sets of the cache */

typedef uint32_t u32x4 __attribute__((vector_size(16)));
/* Interleaves two elements of each vector, from index `i` on. */
#ifdef __clang__
#define ZIP(a, b, i) __builtin_shufflevector(a, b, (i), (i) + 4, (i) + 1, (i) + 5)
#else
#define ZIP(a, b, i) __builtin_shuffle(a, b, (u32x4){(i), (i) + 4, (i) + 1, (i) + 5})
#endif

void hki_strided_init(hki_strided *s, void *data, size_t item_bytes, const hki_field *fields,
                      int ndim, const ptrdiff_t *shape, const ptrdiff_t *strides)
{
    s->fields = fields;
    s->data = data;
    s->run_bytes = item_bytes;
    s->naxes = 0;
    s->axes[0] = s->axes[1] = (hki_axis){.length = 1};
    ptrdiff_t dense_stride = (ptrdiff_t)item_bytes;
    for (int i = ndim - 1; i >= 0; dense_stride *= shape[i--]) {
        if (shape[i] == 1) continue;
        hki_axis *inner = &s->axes[s->naxes ? s->naxes - 1 : 0];
        if (!s->naxes && !fields && strides[i] == dense_stride)
            s->run_bytes *= (size_t)shape[i];
        else if (s->naxes && strides[i] == inner->stride * inner->length)
            inner->length *= shape[i];
        else
            s->axes[s->naxes++] = (hki_axis){shape[i], strides[i], dense_stride};
    }
    for (int i = 2; i < s->naxes; i++) {
        const hki_axis second = s->axes[1];
        if (labs(s->axes[i].stride) >= labs(second.stride)) continue;
        s->axes[1] = s->axes[i];
        s->axes[i] = second;
    }
}

static void init_as(hki_strided *s, const void *data, const hk_tool_strides *given)
{
    ptrdiff_t shape[HK_TOOL_MAX_DIMS], strides[HK_TOOL_MAX_DIMS];
    for (size_t i = 0; i < given->dims; i++) {
        shape[i] = (ptrdiff_t)given->sizes[i];
        strides[i] = (ptrdiff_t)(given->strides[i] * given->item_bytes);
    }
    hki_strided_init(s, (void *)(uintptr_t)data, given->item_bytes, NULL, (int)given->dims, shape,
                     strides);
}

static HKI_INLINED void copy_runs(uint8_t *to, ptrdiff_t to_stride, const uint8_t *from,
                                  ptrdiff_t from_stride, ptrdiff_t n, size_t bytes)
{
#pragma GCC unroll 4
    for (ptrdiff_t i = 0; i < n; i++)
        memcpy(to + i * to_stride, from + i * from_stride, bytes);
}

/* Transposes 4 by 4 items of 4 bytes. */
static HKI_INLINED void transpose_square(uint8_t *to, ptrdiff_t to_stride, const uint8_t *from,
                                         ptrdiff_t from_stride)
{
    u32x4 a, b, c, d;
    memcpy(&a, from, sizeof a);
    memcpy(&b, from + from_stride, sizeof b);
    memcpy(&c, from + 2 * from_stride, sizeof c);
    memcpy(&d, from + 3 * from_stride, sizeof d);
    const u32x4 e = ZIP(a, c, 0), f = ZIP(b, d, 0), g = ZIP(a, c, 2), h = ZIP(b, d, 2);
    a = ZIP(e, f, 0), b = ZIP(e, f, 2), c = ZIP(g, h, 0), d = ZIP(g, h, 2);
    memcpy(to, &a, sizeof a);
    memcpy(to + to_stride, &b, sizeof b);
    memcpy(to + 2 * to_stride, &c, sizeof c);
    memcpy(to + 3 * to_stride, &d, sizeof d);
}

static HKI_INLINED void copy_plane(const hki_strided *s, uint8_t *data, uint8_t *dense,
                                   bool to_dense, size_t bytes)
{
    const hki_axis x = s->axes[0], y = s->axes[1];
    const bool transposes = y.length > 1 && labs(y.stride) < labs(x.stride);
    const ptrdiff_t width = !transposes ? x.length : x.stride % CONFLICT_BYTES ? WIDE_TILE : TILE;
    const bool has_squares = bytes == 4 && y.stride == 4 && x.length >= TILE && !s->fields;
    const ptrdiff_t rows_in_squares = has_squares ? y.length / 4 * 4 : 0;
    for (ptrdiff_t top = 0; top < y.length; top += TILE)
        for (ptrdiff_t left = 0; left < x.length; left += width)
            for (ptrdiff_t row = top; row < top + TILE && row < y.length; row++) {
                uint8_t *a = data + row * y.stride + left * x.stride;
                uint8_t *b = dense + row * y.dense_stride + left * x.dense_stride;
                ptrdiff_t n = x.length - left < width ? x.length - left : width;
                const ptrdiff_t squares = row < rows_in_squares ? n / 4 : 0;
                for (ptrdiff_t i = 0; i < squares && row % 4 == 0; i++) /* with the next 3 rows */
                    if (to_dense)
                        transpose_square(b + 16 * i, y.dense_stride, a + 4 * i * x.stride,
                                         x.stride);
                    else
                        transpose_square(a + 4 * i * x.stride, x.stride, b + 16 * i,
                                         y.dense_stride);
                a += 4 * squares * x.stride, b += 16 * squares, n -= 4 * squares;
                if (to_dense)
                    copy_runs(b, x.dense_stride, a, x.stride, n, bytes);
                else
                    copy_runs(a, x.stride, b, x.dense_stride, n, bytes);
            }
}

static void copy_axes(const hki_strided *s, int naxes, uint8_t *data, uint8_t *dense, bool to_dense,
                      size_t bytes)
{
    if (naxes > 2) {
        const hki_axis a = s->axes[naxes - 1];
        for (ptrdiff_t i = 0; i < a.length; i++)
            copy_axes(s, naxes - 1, data + i * a.stride, dense + i * a.dense_stride, to_dense,
                      bytes);
        return;
    }
    switch (bytes) {
    case 1:
        return copy_plane(s, data, dense, to_dense, 1);
    case 2:
        return copy_plane(s, data, dense, to_dense, 2);
    case 4:
        return copy_plane(s, data, dense, to_dense, 4);
    case 8:
        return copy_plane(s, data, dense, to_dense, 8);
    case 16:
        return copy_plane(s, data, dense, to_dense, 16);
    default:
        return copy_plane(s, data, dense, to_dense, bytes);
    }
}

void hki_strided_copy(const hki_strided *s, void *dense, bool to_dense)
{
    if (!s->fields) return copy_axes(s, s->naxes, s->data, dense, to_dense, s->run_bytes);
    for (const hki_field *f = s->fields; f->bytes; f++)
        copy_axes(s, s->naxes, s->data + f->offset, (uint8_t *)dense + f->offset, to_dense,
                  f->bytes);
}

void hki_strided_pack(void *dense, const void *data, const hk_tool_strides *strides)
{
    hki_strided s;
    init_as(&s, data, strides);
    hki_strided_copy(&s, dense, true);
}

void hki_strided_unpack(void *data, const void *dense, const hk_tool_strides *strides)
{
    hki_strided s;
    init_as(&s, data, strides);
    hki_strided_copy(&s, (void *)(uintptr_t)dense, false);
}

uint64_t hki_strided_hash(const hk_tool_strides *strides)
{
    hki_strided s;
    init_as(&s, NULL, strides);
    return hki_hash_bytes(s.run_bytes, s.axes, (size_t)s.naxes * sizeof *s.axes);
}
