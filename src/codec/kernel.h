/* SPDX-License-Identifier: Apache-2.0
 *
 * What the host passes to a codec's GPU kernel, hki_kernel_NAME. The kernel knows no algorithm. Its
 * one argument is the device address of a table of steps, which are independent of each other.
 * Row y of its grid runs step y, and block x of that row takes tile x of the elements. */
#ifndef HKI_CODEC_KERNEL_H
#define HKI_CODEC_KERNEL_H

#include "codec/codec.h"

enum {
    HKI_KERNEL_TILE = 4 * HKI_CODEC_PIECE, /* elements */
    HKI_KERNEL_THREADS = 128,              /* of a block */
    HKI_KERNEL_ALIGNMENT = 4               /* encoded operands are padded to it with zeros */
};

typedef struct hki_kernel_operand {
    uint64_t address; /* in device memory */
    bool is_encoded;  /* or else it has elements of `dtype` */
    bool is_rounded;  /* to `dtype`, once it is decoded */
} hki_kernel_operand;

/* Sums the sources in order, multiplies by `factor`, rounds to `dtype`, and writes the result. */
typedef struct hki_kernel_step {
    hki_kernel_operand result;
    uint64_t sources;  /* the address of `source_count` operands */
    uint64_t residual; /* f32, for an encoded result; 0: none */
    uint32_t source_count, count;
    hk_dtype dtype;
    float factor;
} hki_kernel_step;

/* The kernels of all codecs. scripts/kernels generates it. */
extern const char hki_kernels_ptx[];

#endif
