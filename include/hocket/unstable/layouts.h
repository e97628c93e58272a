/* SPDX-License-Identifier: Apache-2.0
 * For the PyTorch backend: host memory that is not one array. May change with any release. */
#ifndef HOCKET_UNSTABLE_LAYOUTS_H
#define HOCKET_UNSTABLE_LAYOUTS_H

#include <hocket/hocket.h>

#ifdef __cplusplus
extern "C" {
#endif

#define HK_TOOL_MAX_DIMS 8

/* An array that is not empty. Strides count items. */
typedef struct hk_tool_strides {
    size_t item_bytes, dims;
    size_t sizes[HK_TOOL_MAX_DIMS], strides[HK_TOOL_MAX_DIMS];
} hk_tool_strides;

/* Copy the items of a strided array to or from a separate buffer, which has them in order. */
HK_API void hk_tool_pack(void *packed, const void *strided, const hk_tool_strides *);
HK_API void hk_tool_unpack(void *strided, const void *packed, const hk_tool_strides *);

/* Options of a collective. Set base.size to the size of this struct, and base.priority to
 * HK_TOOL_OPTIONS. Ranks may differ in the other fields, which only the call itself reads. */
#define HK_TOOL_OPTIONS 0x746f6f6c
typedef struct hk_tool_options {
    hk_options base;
    /* NULL, or the position of each rank's block in that buffer, in elements. The memory between
     * blocks is not the call's. The caller ensures that no output overlaps another block, unless
     * the call is in place. */
    const size_t *send_displacements, *recv_displacements;
    /* NULL, or the order of the elements of an all_reduce, reduce or broadcast in place. The array
     * has no gaps. It is copied unless the ranks find that they have the same strides. */
    const hk_tool_strides *permutation;
} hk_tool_options;

/* Returns a staging buffer, aligned to 64 bytes, or NULL. Large ones of recurring sizes are reused
 * until the last communicator ends. Any thread may call these. */
HK_API void *hk_tool_staging_alloc(size_t bytes);
HK_API void hk_tool_staging_free(void *);

#ifdef __cplusplus
}
#endif

#endif
