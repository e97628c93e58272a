/* SPDX-License-Identifier: Apache-2.0
 *
 * For the PyTorch backend: the steps of PowerSGD whose bits must be equal on all ranks, whatever
 * their CPUs and BLAS libraries are. May change with any release.
 *
 * A factor is `rank` consecutive vectors of `length` elements. Nothing is allocated. */
#ifndef HOCKET_UNSTABLE_FACTORS_H
#define HOCKET_UNSTABLE_FACTORS_H

#include <hocket/hocket.h>

#ifdef __cplusplus
extern "C" {
#endif

/* Makes the vectors orthonormal. One that depends on earlier ones becomes zero. One with an
 * infinity or a NaN gets a NaN. */
HK_API void hk_tool_factor_orthonormalize(float *factor, size_t rank, size_t length);

/* Rounds a factor so that A^T B of two rounded ones is exact in f32, in any order of summation,
 * and also if a library converts its inputs to bf16. Up to rank 256, an element changes by at most
 * 1/128 of the largest one at its index, or by 2^-64. From 2^111 on, it may become NaN. */
HK_API void hk_tool_factor_round(float *factor, size_t rank, size_t length);

#ifdef __cplusplus
}
#endif
#endif
