/* SPDX-License-Identifier: Apache-2.0 */
#include "base/strided.h"

#include <stdlib.h>

#define TILE 32
#define WIDE_TILE 128
#define CONFLICT_BYTES 512 /* lines at multiples of this stride share few sets of the cache */

typedef uint32_t u32x4 __attribute__((vector_size(16)));
typedef uint16_t u16x8 __attribute__((vector_size(16)));
#ifdef __clang__
#define SHUFFLE(T, a, b, ...) (u32x4) __builtin_shufflevector((T)(a), (T)(b), __VA_ARGS__)
#else
#define SHUFFLE(T, a, b, ...) (u32x4) __builtin_shuffle((T)(a), (T)(b), (T){__VA_ARGS__})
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

/* Transposes a square of items of 2 or 4 bytes, whose rows have 16 bytes. */
static HKI_INLINED void transpose_square(uint8_t *to, ptrdiff_t to_stride, const uint8_t *from,
                                         ptrdiff_t from_stride, size_t bytes)
{
    const ptrdiff_t n = bytes == 4 ? 4 : 8;
    u32x4 rows[8], zipped[8];
#pragma GCC unroll 8
    for (ptrdiff_t i = 0; i < n; i++)
        memcpy(&rows[i], from + i * from_stride, sizeof *rows);
#pragma GCC unroll 3
    for (ptrdiff_t round = 1; round < n; round *= 2) {
#pragma GCC unroll 4
        for (ptrdiff_t i = 0; i < n / 2; i++) {
            const u32x4 a = rows[i], b = rows[i + n / 2];
            zipped[2 * i] = n == 4 ? SHUFFLE(u32x4, a, b, 0, 4, 1, 5)
                                   : SHUFFLE(u16x8, a, b, 0, 8, 1, 9, 2, 10, 3, 11);
            zipped[2 * i + 1] = n == 4 ? SHUFFLE(u32x4, a, b, 2, 6, 3, 7)
                                       : SHUFFLE(u16x8, a, b, 4, 12, 5, 13, 6, 14, 7, 15);
        }
#pragma GCC unroll 8
        for (ptrdiff_t i = 0; i < n; i++)
            rows[i] = zipped[i];
    }
#pragma GCC unroll 8
    for (ptrdiff_t i = 0; i < n; i++)
        memcpy(to + i * to_stride, &rows[i], sizeof *rows);
}

/* Copies the items along one axis. */
static HKI_INLINED void copy_along(hki_axis axis, uint8_t *data, uint8_t *dense, bool to_dense,
                                   size_t bytes)
{
    if (to_dense)
        copy_runs(dense, axis.dense_stride, data, axis.stride, axis.length, bytes);
    else
        copy_runs(data, axis.stride, dense, axis.dense_stride, axis.length, bytes);
}

/* Copies whole squares first, and then the remaining columns and rows. */
static HKI_INLINED void copy_tile(hki_axis x, hki_axis y, uint8_t *data, uint8_t *dense,
                                  bool to_dense, size_t bytes, bool has_squares)
{
    const ptrdiff_t n = bytes == 4 ? 4 : 8;
    const ptrdiff_t rows = has_squares ? y.length / n * n : 0, columns = x.length / n * n;
    for (ptrdiff_t row = 0; row < rows; row += n)
        for (ptrdiff_t column = 0; column < columns; column += n) {
            uint8_t *a = data + row * y.stride + column * x.stride;
            uint8_t *b = dense + row * y.dense_stride + column * x.dense_stride;
            if (to_dense)
                transpose_square(b, y.dense_stride, a, x.stride, bytes);
            else
                transpose_square(a, x.stride, b, y.dense_stride, bytes);
        }
    for (ptrdiff_t column = columns; rows && column < x.length; column++)
        copy_along((hki_axis){rows, y.stride, y.dense_stride}, data + column * x.stride,
                   dense + column * x.dense_stride, to_dense, bytes);
    for (ptrdiff_t row = rows; row < y.length; row++)
        copy_along(x, data + row * y.stride, dense + row * y.dense_stride, to_dense, bytes);
}

static HKI_INLINED void copy_plane(const hki_strided *s, uint8_t *data, uint8_t *dense,
                                   bool to_dense, size_t bytes)
{
    const hki_axis x = s->axes[0], y = s->axes[1];
    const bool transposes = y.length > 1 && labs(y.stride) < labs(x.stride);
    const bool has_squares = (bytes == 2 || bytes == 4) && y.stride == (ptrdiff_t)bytes &&
                             !s->fields;
    const ptrdiff_t width = !transposes ? x.length : x.stride % CONFLICT_BYTES ? WIDE_TILE : TILE;
    const ptrdiff_t height = x.length < TILE ? WIDE_TILE : TILE;
    for (ptrdiff_t top = 0; top < y.length; top += height)
        for (ptrdiff_t left = 0; left < x.length; left += width) {
            hki_axis columns = x, rows = y;
            columns.length = x.length - left < width ? x.length - left : width;
            rows.length = y.length - top < height ? y.length - top : height;
            copy_tile(columns, rows, data + top * y.stride + left * x.stride,
                      dense + top * y.dense_stride + left * x.dense_stride, to_dense, bytes,
                      has_squares);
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
