/* SPDX-License-Identifier: Apache-2.0
 * For the PyTorch backend, which orders staged tensors itself. May change with any release. */
#ifndef HOCKET_UNSTABLE_ORDERING_H
#define HOCKET_UNSTABLE_ORDERING_H

#include <hocket/hocket.h>

#ifdef __cplusplus
extern "C" {
#endif

/* Lets the caller overwrite host memory as an independent receive would (see flags.h). Copies the
 * inputs of pending calls, or waits for those in transfer. Returns HK_OK, HK_WAIT_EXPIRED or
 * HK_NO_MEMORY. */
HK_API hk_status hk_tool_release_memory(hk_comm *, const void *memory, size_t bytes,
                                        uint64_t timeout_us);
/* Tells timeouts and `hocket why` that a later call on the same memory waits for this request,
 * which may be NULL. */
HK_API void hk_tool_request_holds_back(hk_request *);

#ifdef __cplusplus
}
#endif

#endif
