/* SPDX-License-Identifier: Apache-2.0
 * Copies between a strided array and a buffer that has its items in order. */
#ifndef HKI_STRIDED_H
#define HKI_STRIDED_H

#include "base/base.h"

#include <hocket/unstable/layouts.h>

void hki_strided_pack(void *packed, const void *strided, const hk_tool_strides *);
void hki_strided_unpack(void *strided, const void *packed, const hk_tool_strides *);
/* Returns a hash that is equal for arrays whose bytes are in the same order. */
uint64_t hki_strided_hash(const hk_tool_strides *);

#endif
