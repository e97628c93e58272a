/* SPDX-License-Identifier: Apache-2.0
 * The job identity that launchers offer. Callers own all buffers. */
#ifndef HKI_IDENTITY_H
#define HKI_IDENTITY_H

#include "base/base.h"

#include <hocket/unstable/identity.h>

/* Implement hk_tool_identity_read and hk_tool_identity_conflict. */
void hki_identity_read(uint32_t rank, uint32_t ranks, uint8_t identity[HK_TOOL_IDENTITY_BYTES]);
bool hki_identity_conflict(const uint8_t own[HK_TOOL_IDENTITY_BYTES],
                           const uint8_t peer[HK_TOOL_IDENTITY_BYTES],
                           char conflict[HK_TOOL_CONFLICT_BYTES]);

#endif
