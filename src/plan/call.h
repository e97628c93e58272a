/* SPDX-License-Identifier: Apache-2.0
 *
 * A call: what one rank asked for, everything that a plan may depend on, and the blocks of its
 * buffers.
 *
 * Buffers are divided into *blocks*, and algorithms work with blocks only. Block b has the same
 * number of elements on every rank that has it. The row of the operation in HKI_OPERATIONS says
 * which blocks there are.
 *
 * A vector is cut into one part for each rank, or into as many as the algorithm wants. If their
 * number divides count, all parts have as many elements, so that reduce_scatter and all_gather use
 * the same parts as all_reduce. Otherwise the vector is cut at multiples of 64 bytes, and the last
 * part takes the rest. Parts depend only on count, their number and the element size.
 *
 * All functions are pure. Calls are valid: whoever makes one has checked it.
 *
 * A new operation needs:
 * - a value at the end of hki_op, since traces store it, and a row of HKI_OPERATIONS before
 *   barrier, which drives argument checks, checker and messages;
 * - a higher HKI_WIRE_VERSION (net/net.h) if the current one was released, since later
 *   operations are renumbered;
 * - an algorithm in src/algo, or a bit in an existing one's `ops`;
 * - its function in hocket.h, api/collective.c and scripts/reference.ini;
 * - its call in tools/perf/perf_ops.c, and in _library.py and _comm.py of python/hocket. */
#ifndef HKI_CALL_H
#define HKI_CALL_H

#include "base/origin.h"
#include "codec/codec.h"
#include "plan/layout.h"

/* What the input or the output of an operation is on a rank that has it. */
typedef enum __attribute__((packed)) hki_extent {
    HKI_NOTHING,
    HKI_VECTOR, /* of `count` elements, cut in parts */
    HKI_BLOCK,  /* this rank's own */
    HKI_BLOCKS  /* one for each rank */
} hki_extent;

typedef struct hki_side {
    hki_extent is;
    bool on_root; /* the other ranks do not have it */
    bool counted; /* the call gives the length of each block there: of one block as its `count` */
} hki_side;

/* Which ranks' inputs are reduced into a rank's output. */
typedef enum __attribute__((packed)) hki_reduces {
    HKI_NO_RANKS,
    HKI_ALL_RANKS,
    HKI_INCLUSIVE, /* ranks 0 to this one */
    HKI_EXCLUSIVE  /* the ranks before this one, so rank 0 has no output */
} hki_reduces;

/* Traces and status entries use these numbers, so append new operations. */
/* clang-format off */
typedef enum hki_op {
    HKI_ALL_REDUCE, HKI_ALL_GATHER, HKI_REDUCE_SCATTER, HKI_BROADCAST, HKI_REDUCE, HKI_GATHER,
    HKI_SCATTER, HKI_ALL_TO_ALL, HKI_ALL_GATHER_V, HKI_REDUCE_SCATTER_V, HKI_ALL_TO_ALL_V,
    HKI_GATHER_V, HKI_SCATTER_V, HKI_BARRIER, HKI_SEND, HKI_RECV, HKI_GROUP, HKI_SCAN, HKI_EXSCAN,
    HKI_OPS
} hki_op;

/* The collective operations: names, hki_reduces, input, output. Barrier stays last. */
#define HKI_OPERATIONS(ROW)                                                                        \
    ROW(ALL_REDUCE,       all_reduce,       1, {HKI_VECTOR}, {HKI_VECTOR})                         \
    ROW(ALL_GATHER,       all_gather,       0, {HKI_BLOCK}, {HKI_BLOCKS})                          \
    ROW(REDUCE_SCATTER,   reduce_scatter,   1, {HKI_BLOCKS}, {HKI_BLOCK})                          \
    ROW(BROADCAST,        broadcast,        0, {HKI_VECTOR, .on_root = 1}, {HKI_VECTOR})           \
    ROW(REDUCE,           reduce,           1, {HKI_VECTOR}, {HKI_VECTOR, .on_root = 1})           \
    ROW(GATHER,           gather,           0, {HKI_BLOCK}, {HKI_BLOCKS, .on_root = 1})            \
    ROW(SCATTER,          scatter,          0, {HKI_BLOCKS, .on_root = 1}, {HKI_BLOCK})            \
    ROW(ALL_TO_ALL,       all_to_all,       0, {HKI_BLOCKS}, {HKI_BLOCKS})                         \
    ROW(ALL_GATHER_V,     all_gather_v,     0, {HKI_BLOCK}, {HKI_BLOCKS, .counted = 1})            \
    ROW(REDUCE_SCATTER_V, reduce_scatter_v, 1, {HKI_BLOCKS, .counted = 1}, {HKI_BLOCK})            \
    ROW(ALL_TO_ALL_V,     all_to_all_v,     0, {HKI_BLOCKS, .counted = 1},                         \
                                               {HKI_BLOCKS, .counted = 1})                         \
    ROW(GATHER_V,         gather_v,         0, {HKI_BLOCK, .counted = 1},                          \
                                               {HKI_BLOCKS, .on_root = 1, .counted = 1})           \
    ROW(SCATTER_V,        scatter_v,        0, {HKI_BLOCKS, .on_root = 1, .counted = 1},           \
                                               {HKI_BLOCK, .counted = 1})                          \
    ROW(SCAN,             scan,             HKI_INCLUSIVE, {HKI_VECTOR}, {HKI_VECTOR})             \
    ROW(EXSCAN,           exscan,           HKI_EXCLUSIVE, {HKI_VECTOR}, {HKI_VECTOR})             \
    ROW(BARRIER,          barrier,          0, {HKI_NOTHING}, {HKI_NOTHING})

/* clang-format on */

#define HKI_OP_BIT(op) (1u << (op))

/* All that tells one operation from another, except what its algorithms do. */
typedef struct hki_op_row {
    const char *name;
    hki_reduces reduces;
    hki_side in, out;
} hki_op_row;
extern const hki_op_row hki_ops[HKI_OPS];

/* The collectives in the order of HKI_OPERATIONS, which tools print, and then HKI_OPS. */
enum { HKI_COLLECTIVES = HKI_OPS - 3, HKI_DATA_COLLECTIVES = HKI_COLLECTIVES - 1 };
extern const hki_op hki_collectives[HKI_COLLECTIVES + 1];
#define HKI_UNTIL(op, end) for (unsigned i_ = 0, op; ((op) = hki_collectives[i_]) != (end); i_++)
#define HKI_EACH_COLLECTIVE(op) HKI_UNTIL(op, HKI_OPS)
#define HKI_EACH_DATA_COLLECTIVE(op) HKI_UNTIL(op, HKI_BARRIER)

/* Accepts any number, such as one from a peer. */
static inline bool hki_op_is_collective(unsigned op)
{
    return op < HKI_OPS && op != HKI_SEND && op != HKI_RECV && op != HKI_GROUP;
}

/* A call whose ranks give their own counts can be split: see task/staging/staging_collective.c. */
typedef enum __attribute__((packed)) hki_phase {
    HKI_WHOLE_CALL,
    HKI_COUNTS_ONLY, /* a token takes the place of every transfer */
    HKI_PAYLOAD_ONLY /* the counts are known to agree, so an empty transfer needs no token */
} hki_phase;

/* How a plan avoids waiting for ranks that Gloo does not need: see tune/decoupling.h. */
typedef enum __attribute__((packed)) hki_decoupling {
    HKI_COUPLED,  /* it does not: it may wait for any rank */
    HKI_BUFFERED, /* it sends to ranks that it does not wait for, so it must copy all payload */
    HKI_PAIRWISE, /* it sends only to ranks that it waits for */
    HKI_VOTED     /* likewise, in a step for each rank. Votes take the place of its tokens */
} hki_decoupling;

typedef struct hki_call {
    hki_op op;
    uint32_t ranks, rank, root;
    hk_dtype dtype;
    hki_reduction red;                   /* operations that reduce */
    hk_redop redop;                      /* as given, for messages and fingerprints */
    size_t count;                        /* as in the public call; 0 if that has none */
    const size_t *in_counts, *in_displs; /* vector variants: P entries where that side has P blocks;
                                            displs NULL = packed */
    const size_t *out_counts, *out_displs;
    bool in_place;
    bool scattered;   /* the memory between blocks is not the call's: see hk_tool_options */
    bool synchronous; /* a rooted collective under HK_SYNC_ROOTED */
    bool gloo_waits;  /* and under HK_TOOL_GLOO_WAITS, with more than two ranks */
    hki_decoupling decoupling;
    hki_phase phase;
    bool has_origins;   /* under HK_TOOL_ORIGINS */
    uint32_t pair_type; /* under HK_TOOL_PAIRWISE_TYPES, a hash of type and tag; otherwise 0 */
    uint32_t subparts; /* if above 1, so many parts together form one part of the reference */
    const hki_layout *layout; /* who is on which host; NULL: not known */
    const hki_codec *codec;   /* how values travel between hosts; NULL: as they are */
    uint32_t parts;           /* of a vector, as the algorithm wants it; 0: as many as ranks */
    uint32_t slots; /* messages that a rank can send before any is read, the same on all ranks; less
                       than 2 counts as 2 */
    /* The algorithm whose bits the result must have (algo/order.h); NULL: any. */
    const struct hki_algo *reference;
} hki_call;

/* Is a message between this rank and `peer` encoded? Only between declared sites, or else between
 * hosts: if a layout is not known, each rank counts as one. */
static inline bool hki_call_encodes(const hki_call *c, uint32_t peer)
{
    const hki_layout *l = c->layout;
    if (!c->codec || !l) return c->codec;
    return l->declares_sites ? hki_layout_separates_sites(l, peer, c->rank)
                             : hki_layout_separates(l, peer, c->rank);
}

/* Returns whether the algorithm can change the bits of the result. */
bool hki_call_depends_on_order(const hki_call *);
/* Returns the layout in whose order the call sums, or NULL for its own. A codec applies to the real
 * links, so it needs the real layout. */
static inline const hki_layout *hki_call_model(const hki_call *c)
{
    const hki_layout *model = c->layout ? c->layout->model : NULL;
    return model && !c->codec && hki_call_depends_on_order(c) ? model : NULL;
}

/* Why the values of this call cannot be encoded so, as a static text; NULL: they can. */
const char *hki_call_codec_objection(const hki_call *, const hki_codec *);

const char *hki_op_name(hki_op op); /* "all_reduce" */
HKI_EXPORT bool hki_op_parse(const char *name, hki_op *op);
static inline bool hki_op_reduces(hki_op op) { return hki_ops[op].reduces; }
static inline bool hki_op_scans(hki_op op) { return hki_ops[op].reduces >= HKI_INCLUSIVE; }
static inline bool hki_op_rooted(hki_op op)
{
    return hki_ops[op].in.on_root | hki_ops[op].out.on_root;
}
static inline bool hki_op_has_counts(hki_op op)
{
    return hki_ops[op].in.counted | hki_ops[op].out.counted;
}
/* Does each rank give counts of its own, of which only the two ends of a transfer can tell whether
 * they agree? */
static inline bool hki_op_own_counts(hki_op op)
{
    return hki_ops[op].in.counted & hki_ops[op].out.counted;
}
/* Does it move elements? A barrier does not. */
static inline bool hki_op_moves(hki_op op) { return hki_ops[op].in.is != HKI_NOTHING; }
/* Can the input and the output be the same memory? Not where every rank has a block for every
 * other: what arrives would overwrite what is still to be sent. */
static inline bool hki_op_in_place(hki_op op)
{
    return hki_op_moves(op) &&
           (hki_ops[op].in.is != HKI_BLOCKS || hki_ops[op].out.is != HKI_BLOCKS);
}

/* Does this rank have an input, an output? */
bool hki_has_in(const hki_call *);
bool hki_has_out(const hki_call *);
/* Returns n, where this rank's output is the reduction over ranks 0 to n - 1. */
static inline uint32_t hki_reduced_ranks(const hki_call *c)
{
    if (!hki_op_scans(c->op)) return c->ranks;
    return c->rank + (hki_ops[c->op].reduces == HKI_INCLUSIVE);
}
/* In place, the side of one block is this block of the side that has all. */
uint32_t hki_own_block(const hki_call *);
/* The counts that all ranks give alike, or NULL. */
static inline const size_t *hki_agreed_counts(const hki_call *c)
{
    if (hki_op_own_counts(c->op)) return NULL;
    return hki_ops[c->op].in.counted ? c->in_counts : c->out_counts;
}

uint32_t hki_in_blocks(const hki_call *);
uint32_t hki_out_blocks(const hki_call *);
/* Bytes of this rank's input and output up to the end of the last block; 0 if it has none, SIZE_MAX
 * if that exceeds the address space. Those of a scattered call leave out the gaps. */
size_t hki_in_bytes(const hki_call *);
size_t hki_out_bytes(const hki_call *);
/* Where hki_own_block begins, in bytes; 0 if both sides have as many blocks. */
size_t hki_own_offset(const hki_call *);
/* Fill off[b] and len[b] (elements) of the n blocks of the input or output. Return the longest. */
size_t hki_in_layout(const hki_call *, uint32_t n, size_t *off, size_t *len);
size_t hki_out_layout(const hki_call *, uint32_t n, size_t *off, size_t *len);

#endif
