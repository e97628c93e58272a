/* SPDX-License-Identifier: Apache-2.0
 * For the PyTorch backend: host memory that is not one array. May change with any release. */
#ifndef HOCKET_UNSTABLE_LAYOUTS_H
#define HOCKET_UNSTABLE_LAYOUTS_H

#include <hocket/hocket.h>
#include <hocket/unstable/routes.h>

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

/* Returns whether a list of so many blocks and bytes is better used in place than staged. */
HK_API int hk_tool_should_scatter(size_t blocks, size_t bytes);

typedef struct hk_tool_axis {
    size_t stride_bytes, last; /* the highest index */
} hk_tool_axis;

/* Returns whether two arrays that are not empty have a byte in common. One without gaps needs no
 * axes. The answer is exact, because waiting for an interleaved view could deadlock. */
HK_API int hk_tool_share_byte(uintptr_t a_begin, uintptr_t a_end, const hk_tool_axis *a_axes,
                              size_t a_count, uintptr_t b_begin, uintptr_t b_end,
                              const hk_tool_axis *b_axes, size_t b_count);

/* The addresses of a tensor that is not empty. The next two functions reorder these. */
typedef struct hk_tool_extent {
    uintptr_t begin, end;
    size_t index; /* among a call's outputs, followed by its inputs */
} hk_tool_extent;

/* Returns whether no output overlaps another extent. */
HK_API int hk_tool_are_separate(hk_tool_extent *, size_t count, size_t outputs);
/* Output i belongs to input i % inputs. Finds those that a chain of overlapping extents links to
 * another input, or to its output. Copies them to the front, and returns their number. */
HK_API size_t hk_tool_find_aliases(hk_tool_extent *, size_t count, size_t outputs, size_t inputs);

typedef struct hk_tool_packing {
    size_t bytes, type; /* any number that stands for the element type */
    size_t call;        /* the result: collectives count from 0, in the order of their tensors */
} hk_tool_packing;

/* Divides the tensors of a coalesced call into collectives. The small ones of a type share one,
 * unless they are empty. The whole vector of a tensor has `copies` times its size. Returns a tag
 * below the origin's bits: 0 if none share, else a hash of the sizes, for the ranks to compare. */
HK_API int hk_tool_plan_packing(hk_tool_packing *, size_t count, size_t copies,
                                const hk_tool_routes *, int ranks, int sums);

/* Returns a staging buffer, aligned to 64 bytes, or NULL. Large ones of recurring sizes are reused
 * until the last communicator ends. Any thread may call these. */
HK_API void *hk_tool_staging_alloc(size_t bytes);
HK_API void hk_tool_staging_free(void *);

#ifdef __cplusplus
}
#endif

#endif
