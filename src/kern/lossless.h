/* SPDX-License-Identifier: Apache-2.0
 * Lossless compression of any bytes. It shrinks f32, bf16, small integers and zeros. The output is
 * the same with every instruction set. These functions take no lock and allocate nothing. */
#ifndef HKI_LOSSLESS_H
#define HKI_LOSSLESS_H

#include "base/base.h"

#define HKI_LOSSLESS_SLACK 2048

/* Returns the compressed length, or 0 unless that is less than `bytes`, which must fit in 32 bits.
 * `to` has room for bytes + HKI_LOSSLESS_SLACK. */
size_t hki_lossless_compress(void *to, const void *from, size_t bytes);
/* Returns the original length, or 0 if the input is malformed or that exceeds `capacity`. */
size_t hki_lossless_decompress(void *to, size_t capacity, const void *from, size_t bytes);

#endif
