/* SPDX-License-Identifier: Apache-2.0
 *
 * For the PyTorch backend: the steps of PowerSGD whose bits must be equal on all ranks, whatever
 * their CPUs and BLAS libraries are.
 *
 * A factor is `rank` consecutive vectors of `length` elements. Nothing is allocated. */
#ifndef HKI_FACTORS_H
#define HKI_FACTORS_H

#include "base/base.h"

/* Makes the vectors orthonormal. One that depends on earlier ones becomes zero. One with an
 * infinity or a NaN gets a NaN. */
HKI_EXPORT void hki_factor_orthonormalize(float *factor, size_t rank, size_t length);

/* Rounds a factor so that A^T B of two rounded ones is exact in f32, in any order of summation,
 * and also if a library converts its inputs to bf16. Up to rank 256, an element changes by at most
 * 1/128 of the largest one at its index, or by 2^-64. From 2^111 on, it may become NaN. */
HKI_EXPORT void hki_factor_round(float *factor, size_t rank, size_t length);

#endif
