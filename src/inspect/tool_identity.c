/* SPDX-License-Identifier: Apache-2.0
 * Exports the job identity to language bindings. */
#include "bootstrap/launchers/identity.h"

HK_API void hk_tool_identity_read(uint32_t rank, uint32_t ranks,
                                  uint8_t identity[HK_TOOL_IDENTITY_BYTES])
{
    hki_identity_read(rank, ranks, identity);
}

HK_API int hk_tool_identity_conflict(const uint8_t own[HK_TOOL_IDENTITY_BYTES],
                                     const uint8_t peer[HK_TOOL_IDENTITY_BYTES],
                                     char conflict[HK_TOOL_CONFLICT_BYTES])
{
    return hki_identity_conflict(own, peer, conflict);
}
