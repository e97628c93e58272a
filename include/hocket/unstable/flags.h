/* SPDX-License-Identifier: Apache-2.0
 * Flags of hk_comm_set_flags for the PyTorch backend. May change with any release. */
#ifndef HOCKET_UNSTABLE_FLAGS_H
#define HOCKET_UNSTABLE_FLAGS_H

/* options.after delays only its own operation, as a pending one on the same memory would. It also
 * works with GPU buffers. */
#define HK_TOOL_OWN_EVENTS 0x10000U
/* all_to_all_v, gather_v and scatter_v compare type and tag only between ranks that exchange
 * elements. So a rank without data need not know the others' type. */
#define HK_TOOL_PAIRWISE_TYPES 0x20000U
/* Bits 20 to 28 of a collective's tag are its origin, unless a higher bit is set. The lowest of
 * them says that the call may be ahead of one from a callback. The others identify the callback
 * that makes this call, or are 0. Origins may differ between ranks, except that a call which may be
 * ahead matches no call from another callback than its own. */
#define HK_TOOL_ORIGINS 0x40000U
#define HK_TOOL_ORIGIN_SHIFT 20
/* A call on pinned or managed memory waits only for a stream that it names. A kernel on the default
 * stream, such as NCCL's, may be waiting for a rank that first needs this call. */
#define HK_TOOL_NO_DEFAULT_STREAM 0x80000U
/* With HK_SYNC_ROOTED: a collective waits only for the ranks that it waits for in Gloo, also behind
 * one pending collective. */
#define HK_TOOL_GLOO_WAITS 0x1000000U
/* With the flag above: a large broadcast keeps to Gloo's tree, since other pairs of ranks may be
 * unable to connect. It is enough if one rank sets this. */
#define HK_TOOL_GLOO_TREE 0x2000000U
/* Sends and receives on host memory are not ordered with other calls on that memory, except for
 * receives of one source and tag. A send's data is copied if a call may overwrite it, on any
 * communicator with this flag. So is the input of an all_gather or reduce_scatter that a receive
 * may overwrite. A receive that names its sender wins over one from any source. */
#define HK_TOOL_INDEPENDENT_MESSAGES 0x4000000U

#define HK_TOOL_FLAGS                                                                              \
    (HK_TOOL_OWN_EVENTS | HK_TOOL_PAIRWISE_TYPES | HK_TOOL_ORIGINS | HK_TOOL_NO_DEFAULT_STREAM |   \
     HK_TOOL_GLOO_WAITS | HK_TOOL_GLOO_TREE | HK_TOOL_INDEPENDENT_MESSAGES)

#endif
