/* SPDX-License-Identifier: Apache-2.0
 *
 * A plan is what one rank does for one call: a list of steps over slices of named buffers.
 * docs/internals/plan.md is the standard.
 *
 * Algorithms write the steps in plain sequential order, and this order is the meaning. Two steps
 * may overlap in time if their slices do not conflict and the order of messages allows it.
 * hki_plan_hazards derives this, so algorithms write no dependencies and no rounds. They also
 * handle no errors: the first call of the builder that fails stores its error in plan->status, and
 * later calls do nothing.
 *
 * A plan does not mention bytes. It is written once, for blocks, and applied to one chunk after
 * another. Chunk c has the elements [c w, (c+1) w) of every block. A block that has ended moves
 * nothing.
 *
 * A message carries the blocks of its slice one after another. If all its blocks are empty, the
 * builder drops the transfer at both ends. In all_to_all_v, gather_v and scatter_v a token takes
 * its place, so that the ranks can compare counts. Tokens are never dropped.
 *
 * With a codec, messages between hosts are encoded, or only those between declared sites. All
 * messages of one step are, or none. A step that writes a slice and sends it encoded leaves there
 * what the receivers decode, so all ranks have the same bits. A SEND changes nothing.
 *
 * One thread at a time uses a plan. Slices and arrays of peers are copied. */
#ifndef HKI_PLAN_H
#define HKI_PLAN_H

#include "plan/call.h"

enum { HKI_IN, HKI_OUT, HKI_TEMP, HKI_MSG, HKI_BUFS = HKI_MSG };

/* Blocks first .. first + n - 1 of a buffer; IN and OUT wrap around modulo their number of blocks.
 * With buf == HKI_MSG: the next message from rank `first` (as a source of a reduction only). n == 0
 * is the empty slice. */
typedef struct hki_slice {
    uint8_t buf;
    uint32_t first, n;
} hki_slice;

typedef enum hki_step_kind {
    HKI_STEP_SEND,
    HKI_STEP_RECV,
    HKI_STEP_REDUCE,
    HKI_STEP_COPY,
    HKI_STEP_POST,
    HKI_STEP_AWAIT
} hki_step_kind;

typedef struct hki_step {
    uint8_t kind;
    bool scale;      /* REDUCE, COPY: the value is complete here, apply the reduction's scaling */
    uint16_t stage;  /* see plan/pipeline.h */
    uint32_t peer;   /* RECV, AWAIT: from whom */
    uint32_t token;  /* POST, AWAIT */
    hki_slice slice; /* SEND: what; RECV, REDUCE, COPY: where to */
    uint32_t src, nsrc; /* REDUCE, COPY: plan->srcs[src .. src + nsrc) in this order */
    uint32_t to, nto;   /* SEND, POST, any fused step: plan->peers[to .. to + nto) get the slice */
} hki_step;

typedef struct hki_blocks {
    uint32_t n, room;
    size_t *off, *len;
} hki_blocks; /* elements; room: entries allocated */
bool hki_blocks_reserve(hki_blocks *, uint32_t more); /* as hki_reserve */

/* Steps that must precede step i: pred[at[i] .. at[i + 1]). Filled by hki_plan_hazards. */
typedef struct hki_hazards {
    uint32_t *at, *pred;
    uint32_t npred, room;
    bool ready;
} hki_hazards;

typedef struct hki_plan {
    hk_status status;  /* first builder error, then sticky */
    const char *error; /* static text of it */
    hki_call call;     /* count arrays are not kept (NULL): the layouts below are */
    const char *algorithm;
    uint32_t span; /* most blocks in one transfer: messages hold at most span * w elements */
    hki_step *steps;
    uint32_t nsteps, steps_room;
    hki_slice *srcs;
    uint32_t nsrcs, srcs_room;
    uint32_t *peers;
    uint32_t npeers, peers_room;
    uint32_t tokens;
    hki_blocks blocks[HKI_BUFS]; /* IN, OUT, TEMP; TEMP offsets are those of chunk width temp_w */
    hki_slice *origins;          /* by TEMP block: the block whose length it has */
    uint32_t origins_room;
    size_t longest;              /* elements of the longest block: K = ceil(longest / w) */
    uint16_t stage;              /* of the next step */
    bool wrote;                  /* the last builder call added a step */
    bool lend_safe;              /* see hki_plan_lend_safe */
    char name[32];               /* of a parsed plan: what algorithm points to */
    hki_layout *layout;          /* of a parsed plan: what call.layout points to, or NULL */
    hki_hazards hazards;
} hki_plan;

/* ---- Life: storage is recycled, so a plan can be built again in the same memory without
 * allocating. hki_plan_fini frees it, and leaves a plan as after hki_plan_init. */
void hki_plan_init(hki_plan *); /* zeroed memory needs none */
void hki_plan_fini(hki_plan *);
/* Starts building for `call`; its arrays are read now and not kept, but `algorithm` must outlive
 * the plan. */
void hki_plan_begin(hki_plan *, const hki_call *call, const char *algorithm, uint32_t span);
/* Fills the tables of IN and OUT from the call's counts, and sets `longest`. */
void hki_plan_lay_out(hki_plan *, const hki_call *);
/* Ends building: drops copies onto themselves, rewrites for in place, marks where to scale. Returns
 * plan->status. */
hk_status hki_plan_end(hki_plan *);
/* Records a failed allocation in the plan. Returns false. */
bool hki_plan_no_memory(hki_plan *);

/* ---- Slices */
static inline hki_slice hki_blocks_of(uint8_t buf, uint32_t first, uint32_t n)
{
    return (hki_slice){buf, first, n};
}
static inline hki_slice hki_in(const hki_call *c)
{
    return hki_blocks_of(HKI_IN, 0, hki_in_blocks(c));
}
static inline hki_slice hki_out(const hki_call *c)
{
    return hki_blocks_of(HKI_OUT, 0, hki_out_blocks(c));
}
/* Part i of P; P must be the number of blocks of that buffer (see call.h). */
static inline hki_slice hki_in_part(const hki_call *c, uint32_t P, uint32_t i)
{
    return hki_blocks_of(HKI_IN, i, P == hki_in_blocks(c) && i < P ? 1 : UINT32_MAX);
}
static inline hki_slice hki_out_part(const hki_call *c, uint32_t P, uint32_t i)
{
    return hki_blocks_of(HKI_OUT, i, P == hki_out_blocks(c) && i < P ? 1 : UINT32_MAX);
}
/* Parts first .. first + n - 1, wrapping around. */
static inline hki_slice hki_in_parts(const hki_call *c, uint32_t first, uint32_t n)
{
    return hki_blocks_of(HKI_IN, first % hki_in_blocks(c), n);
}
static inline hki_slice hki_out_parts(const hki_call *c, uint32_t first, uint32_t n)
{
    return hki_blocks_of(HKI_OUT, first % hki_out_blocks(c), n);
}
/* The message that comes next from `peer`, as a source of hki_plan_reduce. */
static inline hki_slice hki_from(uint32_t peer) { return hki_blocks_of(HKI_MSG, peer, 1); }
/* Blocks i .. i + n - 1 of a slice. */
static inline hki_slice hki_sub(hki_slice s, uint32_t i, uint32_t n)
{
    return hki_blocks_of(s.buf, s.first + i, n);
}
/* New temporary blocks, as long as those of `like`. The empty slice if the plan has failed. */
hki_slice hki_plan_temp(hki_plan *, hki_slice like);

/* ---- Steps, in sequential order */
void hki_plan_send(hki_plan *, uint32_t peer, hki_slice);
/* One message, written once, to each of peers[0..n). */
void hki_plan_multicast(hki_plan *, const uint32_t *peers, uint32_t n, hki_slice);
/* The same to every other rank, starting with the next one. */
void hki_plan_send_all(hki_plan *, hki_slice);
void hki_plan_recv(hki_plan *, uint32_t peer, hki_slice);
void hki_plan_copy(hki_plan *, hki_slice dst, hki_slice src);
/* dst = reduce(src[0], src[1], ...): list order is association order. Sources are slices or
 * hki_from(peer). */
void hki_plan_reduce(hki_plan *, hki_slice dst, const hki_slice *src, uint32_t n);
/* dst = reduce(message from peer, local). */
void hki_plan_recv_reduce(hki_plan *, uint32_t peer, hki_slice dst, hki_slice local);
/* dst = reduce(local, message from peer). */
void hki_plan_reduce_recv(hki_plan *, uint32_t peer, hki_slice dst, hki_slice local);
/* The value written by the reduction or copy just before is complete although it does not end in
 * this rank's output. Nothing if that step was dropped. */
void hki_plan_scale(hki_plan *);
/* A claim, checked by tests, about blocks that this rank sends to one rank and later receives from
 * it (in place): what it receives was sent after that rank had read what was sent. Only then may
 * such a block be lent: a wait for its reader cannot be a circle. */
void hki_plan_lend_safe(hki_plan *);
/* Makes later steps the next stage of the pipeline. All ranks call it equally often, and never
 * between the two ends of a message. */
void hki_plan_end_stage(hki_plan *);
void hki_plan_end_round(hki_plan *); /* between hosts: ends the stage, if the latency is high */
/* Tokens move no bytes and take part in hazards: post reads token t, await writes it. */
void hki_plan_post(hki_plan *, uint32_t token, uint32_t peer);
void hki_plan_await(hki_plan *, uint32_t token, uint32_t peer);

/* ---- Passes and derived facts */
/* A step whose slice the very next step sends becomes one step that also stores to the message.
 * Values and lane order stay. Hazards are to be derived after it. */
void hki_plan_fuse(hki_plan *);
/* Makes a plan right for the codec of its call: messages to this host and to others leave in steps
 * of their own, and a result that this rank sends is rounded here too. After fusing; nothing
 * without a codec. Returns plan->status. */
hk_status hki_plan_encode(hki_plan *);
/* Returns where a slice is: in place, in the larger buffer, at NCCL's offsets. */
hki_slice hki_plan_place(const hki_plan *, hki_slice);
/* Returns the last step below `before` that writes a block, or UINT32_MAX. */
uint32_t hki_plan_last_writer(const hki_plan *, uint8_t buf, uint32_t block, uint32_t before);
/* Are the messages that this step sends encoded? */
static inline bool hki_step_encodes(const hki_plan *p, const hki_step *s)
{
    return s->nto && s->kind < HKI_STEP_POST && hki_call_encodes(&p->call, p->peers[s->to]);
}
bool hki_step_receives_from(const hki_plan *, const hki_step *, uint32_t peer);
/* Derives plan->hazards: per block, write after read or write, read after write; tokens likewise.
 * Does nothing if they are ready. HK_NO_MEMORY, or plan->status. */
hk_status hki_plan_hazards(hki_plan *);
/* Elements of a slice over all chunks (0 for a message). */
size_t hki_slice_elems(const hki_plan *, hki_slice);
/* Elements of the block in IN that this rank has for `peer`, or of the one in OUT that it gets from
 * there, of an operation in which each rank sends a block to every other, or only the root does, or
 * only to the root. */
static inline size_t hki_plan_between(const hki_plan *p, uint8_t buf, uint32_t peer)
{
    const hki_blocks *b = &p->blocks[buf];
    return b->n == p->call.ranks ? b->len[peer] : peer == p->call.root ? b->len[0] : 0;
}
/* Block table entry of block i of a slice. */
static inline uint32_t hki_slice_block(const hki_plan *p, hki_slice s, uint32_t i)
{
    const uint32_t b = s.first + i, n = p->blocks[s.buf].n;
    return b < n ? b : b - n;
}

/* Compares two slices of equally many blocks. A message in `b` fits any lengths. */
static inline bool hki_slices_same_lengths(const hki_plan *p, hki_slice a, hki_slice b)
{
    for (uint32_t i = 0; b.buf != HKI_MSG && i < a.n; i++)
        if (p->blocks[a.buf].len[hki_slice_block(p, a, i)] !=
            p->blocks[b.buf].len[hki_slice_block(p, b, i)])
            return false;
    return true;
}
static inline bool hki_slice_equal(hki_slice a, hki_slice b)
{
    return a.buf == b.buf && a.first == b.first && a.n == b.n;
}
/* Elements of a block in the widest chunk such that no message exceeds slot_bytes; 64-byte
 * multiples, at least one line. */
size_t hki_plan_chunk(const hki_plan *, size_t slot_bytes);
uint64_t hki_plan_sent_to_other_sites(const hki_plan *); /* elements; the call has a layout */

#endif
