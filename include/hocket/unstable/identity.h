/* SPDX-License-Identifier: Apache-2.0
 *
 * Job identity, for bindings that distribute an hk_id through a store that another job may reach.
 * May change with any release. Callers own all buffers. */
#ifndef HOCKET_UNSTABLE_IDENTITY_H
#define HOCKET_UNSTABLE_IDENTITY_H

#include <hocket/hocket.h>

#ifdef __cplusplus
extern "C" {
#endif

#define HK_TOOL_IDENTITY_BYTES 392
#define HK_TOOL_CONFLICT_BYTES 192

/* Writes the identity that launchers offer to this process, which is `rank` of the job's `ranks`.
 * The bytes are portable between hosts. */
HK_API void hk_tool_identity_read(uint32_t rank, uint32_t ranks,
                                  uint8_t identity[HK_TOOL_IDENTITY_BYTES]);

/* Returns 1 if the two belong to different jobs, and writes both identities and the remedy to
 * `conflict`. The result is symmetric. `peer` may hold any bytes. */
HK_API int hk_tool_identity_conflict(const uint8_t own[HK_TOOL_IDENTITY_BYTES],
                                     const uint8_t peer[HK_TOOL_IDENTITY_BYTES],
                                     char conflict[HK_TOOL_CONFLICT_BYTES]);

#ifdef __cplusplus
}
#endif
#endif
