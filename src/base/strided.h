/* SPDX-License-Identifier: Apache-2.0
 * Copies between an array of any strides and contiguous memory in C order. */
#ifndef HKI_STRIDED_H
#define HKI_STRIDED_H

#include "base/base.h"

#include <hocket/unstable/layouts.h>

#define HKI_MAX_AXES 64 /* as in NumPy and the buffer protocol */

typedef struct hki_axis {
    ptrdiff_t length, stride, dense_stride; /* strides are in bytes */
} hki_axis;

/* Some bytes of each item. A list of them ends with one of 0 bytes. */
typedef struct hki_field {
    uint32_t offset, bytes;
} hki_field;

/* The two innermost axes come first. They are copied in tiles, so a transpose stays in cache. */
typedef struct hki_strided {
    uint8_t *data;
    size_t run_bytes;        /* contiguous on both sides */
    const hki_field *fields; /* NULL, or the only bytes of each run that are the array's */
    int naxes;
    hki_axis axes[HKI_MAX_AXES];
} hki_strided;

/* The array is not empty. NULL fields cover the whole item. */
HKI_EXPORT void hki_strided_init(hki_strided *, void *data, size_t item_bytes, const hki_field *,
                                 int ndim, const ptrdiff_t *shape, const ptrdiff_t *strides);
/* Touches no byte between fields, on either side. */
HKI_EXPORT void hki_strided_copy(const hki_strided *, void *dense, bool to_dense);
/* Returns the bytes from the array's lowest address, which it stores, to its end. */
HKI_EXPORT size_t hki_strided_extent(const hki_strided *, uintptr_t *lowest);
/* Returns whether they have a byte in common. Two columns of a matrix have none. */
HKI_EXPORT bool hki_strided_overlap(const hki_strided *, const hki_strided *);

/* The same for the arrays of unstable/layouts.h. */
void hki_strided_pack(void *dense, const void *data, const hk_tool_strides *);
void hki_strided_unpack(void *data, const void *dense, const hk_tool_strides *);
/* Arrays with the same hash have their bytes in the same order. */
uint64_t hki_strided_hash(const hk_tool_strides *);

#endif
