/* SPDX-License-Identifier: Apache-2.0
 * The mock CUDA driver: the source of one codec's kernel, compiled for the CPU. */
#include "mock_internal.h"

#ifndef HKI_KERNEL /* for linters */
#define HKI_KERNEL fp8
#define CODEC_SOURCE "codec/fp8.c"
#endif

#define SHARED _Thread_local
#define THREAD 0U
#define THREADS 1U
#define BLOCK_X mock_block_x
#define BLOCK_Y mock_block_y
#define SYNCHRONIZE() ((void)0)
#define MEMORY mock_kernel_memory

#include CODEC_SOURCE /* NOLINT(bugprone-suspicious-include) */

#include "codec/kernel_body.h"

__attribute__((constructor)) static void add_kernel(void)
{
    mock_add_kernel(CODEC.name, NAMED(hki_kernel_, HKI_KERNEL));
}
