/* SPDX-License-Identifier: Apache-2.0
 * The mock CUDA driver: the source of one codec's kernel, compiled for the CPU. */
#include "mock_internal.h"

#ifdef CODEC_SOURCE
#include CODEC_SOURCE
#endif

#include "codec/kernel_body.h"

__attribute__((constructor)) static void add_kernel(void)
{
    mock_add_kernel(CODEC.name, NAMED(hki_kernel_, HKI_KERNEL));
}
