/* SPDX-License-Identifier: Apache-2.0
 * Copies planes of two dimensions. A transposition goes in tiles, so that each cache line is loaded
 * once. */
#include "base/strided.h"

#include <string.h>

enum { TILE = 32 };

typedef struct copy_dim {
    size_t size, to, from; /* the strides are in bytes */
} copy_dim;

typedef struct copy_shape {
    size_t item_bytes, dims;
    copy_dim dim[HK_TOOL_MAX_DIMS]; /* the innermost first */
} copy_shape;

/* Returns the shape of packing, with as few dimensions and as long items as possible. */
static copy_shape shape_of(const hk_tool_strides *s)
{
    copy_shape c = {.item_bytes = s->item_bytes};
    size_t packed = s->item_bytes;
    for (size_t d = s->dims; d--; packed *= s->sizes[d]) {
        const size_t size = s->sizes[d], stride = s->strides[d] * s->item_bytes;
        if (size == 1) continue;
        if (!c.dims && stride == c.item_bytes)
            c.item_bytes *= size;
        else if (c.dims && stride == c.dim[c.dims - 1].from * c.dim[c.dims - 1].size)
            c.dim[c.dims - 1].size *= size;
        else
            c.dim[c.dims++] = (copy_dim){size, packed, stride};
    }
    return c;
}

static HKI_INLINED void copy_items(uint8_t *to, const uint8_t *from, copy_dim outer, copy_dim inner,
                                   size_t item_bytes)
{
    const size_t tile = outer.from < inner.from ? TILE : inner.size;
    for (size_t first_row = 0; first_row < outer.size; first_row += TILE) {
        const size_t end_row = hki_min(first_row + TILE, outer.size);
        for (size_t first = 0; first < inner.size; first += tile) {
            const size_t n = hki_min(tile, inner.size - first);
            for (size_t row = first_row; row < end_row; row++) {
                uint8_t *t = to + row * outer.to + first * inner.to;
                const uint8_t *f = from + row * outer.from + first * inner.from;
#pragma GCC unroll 4
                for (size_t i = 0; i < n; i++)
                    memcpy(t + i * inner.to, f + i * inner.from, item_bytes);
            }
        }
    }
}

static void copy_dims(uint8_t *to, const uint8_t *from, const copy_shape *c, size_t dims)
{
    if (dims > 2) {
        const copy_dim *d = &c->dim[dims - 1];
        for (size_t i = 0; i < d->size; i++)
            copy_dims(to + i * d->to, from + i * d->from, c, dims - 1);
        return;
    }
    switch (c->item_bytes) {
    case 1:
        return copy_items(to, from, c->dim[1], c->dim[0], 1);
    case 2:
        return copy_items(to, from, c->dim[1], c->dim[0], 2);
    case 4:
        return copy_items(to, from, c->dim[1], c->dim[0], 4);
    case 8:
        return copy_items(to, from, c->dim[1], c->dim[0], 8);
    default:
        return copy_items(to, from, c->dim[1], c->dim[0], c->item_bytes);
    }
}

static void swap(copy_dim *a, copy_dim *b)
{
    const copy_dim first = *a;
    *a = *b;
    *b = first;
}

/* The plane has the target's shortest stride, and the source's among the others. */
static void copy(void *to, const void *from, copy_shape *c)
{
    for (size_t d = 1; d < c->dims; d++)
        if (c->dim[d].to < c->dim[0].to) swap(&c->dim[0], &c->dim[d]);
    for (size_t d = 2; d < c->dims; d++)
        if (c->dim[d].from < c->dim[1].from) swap(&c->dim[1], &c->dim[d]);
    while (c->dims < 2)
        c->dim[c->dims++] = (copy_dim){1, SIZE_MAX, SIZE_MAX};
    copy_dims(to, from, c, c->dims);
}

void hki_strided_pack(void *packed, const void *strided, const hk_tool_strides *s)
{
    copy_shape c = shape_of(s);
    copy(packed, strided, &c);
}

void hki_strided_unpack(void *strided, const void *packed, const hk_tool_strides *s)
{
    copy_shape c = shape_of(s);
    for (copy_dim *d = c.dim; d < c.dim + c.dims; d++)
        *d = (copy_dim){d->size, d->from, d->to};
    copy(strided, packed, &c);
}

uint64_t hki_strided_hash(const hk_tool_strides *s)
{
    const copy_shape c = shape_of(s);
    return hki_hash_bytes(c.item_bytes, c.dim, c.dims * sizeof *c.dim);
}
