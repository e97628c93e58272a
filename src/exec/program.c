/* SPDX-License-Identifier: Apache-2.0
 * Turns a plan into a program: finds the address of every operand, and which steps need no copy. It
 * passes over the steps once. */
#include "exec/exec.h"

#include <string.h>

size_t hki_program_done_bytes(const hki_program *g)
{
    const size_t n = g->plan->nsteps;
    /* A part of such a call has its own `steps` and `src_at` behind `done`. */
    const size_t copies = hki_op_own_counts(g->plan->call.op)
                              ? n * sizeof *g->steps + g->plan->nsrcs * sizeof *g->src_at
                              : 0;
    return n * g->pipeline.depth * sizeof(uint64_t) + (n + 1) * sizeof(uint32_t) + copies;
}

static bool room(void *vector, uint32_t want, uint32_t *have, size_t entry)
{
    void **v = vector;
    if (want <= *have) return true;
    hki_free(*v);
    *v = hki_alloc(want * entry);
    *have = *v ? want : 0;
    return *v != NULL;
}

static bool rooms(hki_program *g, const hki_plan *p)
{
    return room(&g->steps, p->nsteps + 1, &g->steps_room, sizeof *g->steps) &&
           room(&g->src_at, p->nsrcs + 1, &g->srcs_room, sizeof *g->src_at) &&
           room(&g->ordinal, p->npeers + 1, &g->peers_room, sizeof *g->ordinal) &&
           room(&g->count, 4 * p->call.ranks, &g->ranks_room, sizeof *g->count);
}

void hki_program_fini(hki_program *g)
{
    hki_free(g->steps);
    hki_free(g->src_at);
    hki_free(g->ordinal);
    hki_free(g->count);
    memset(g, 0, sizeof *g);
}

static void lay_out_temp(hki_program *g, hki_plan *p)
{
    const size_t line = HKI_LINE / g->elem_bytes;
    hki_blocks *t = &p->blocks[HKI_TEMP];
    size_t at = 0;
    for (uint32_t b = 0; b < t->n; b++) {
        t->off[b] = at;
        const size_t len = hki_min(t->len[b], g->w);
        at += g->one_piece ? len : hki_round_up(len, line);
    }
    g->temp_bytes = hki_round_up(at * g->elem_bytes, HKI_LINE);
}

/* In one piece in every chunk: a single block, or, if there is but one chunk, blocks one behind the
 * other. */
static inline bool in_one_piece(const hki_program *g, hki_slice s)
{
    const hki_blocks *t = &g->plan->blocks[s.buf];
    if (s.buf == HKI_MSG || s.n == 1) return true;
    for (uint32_t i = 1; i < s.n; i++) {
        const uint32_t a = hki_slice_block(g->plan, s, i - 1), b = hki_slice_block(g->plan, s, i);
        if (!g->one_piece || t->off[b] != t->off[a] + t->len[a]) return false;
    }
    return true;
}

static inline size_t start_of(const hki_program *g, hki_slice s)
{
    return s.buf == HKI_MSG || !s.n
               ? 0
               : g->plan->blocks[s.buf].off[hki_slice_block(g->plan, s, 0)] * g->elem_bytes;
}

/* What step s, of one piece of memory each, is in a small call. */
static uint8_t kind_of_small(const hki_plan *p, const hki_step *s)
{
    if (!hki_slice_elems(p, s->slice)) return HKI_NOT_SMALL;
    if (s->kind == HKI_STEP_SEND) return HKI_SMALL_SEND;
    if (s->kind == HKI_STEP_COPY && !s->scale && p->srcs[s->src].buf != HKI_MSG)
        return s->nto ? HKI_SMALL_SEND : HKI_SMALL_COPY;
    if (s->kind == HKI_STEP_REDUCE && !s->nto && s->nsrc > 1) return HKI_SMALL_REDUCE;
    return s->kind == HKI_STEP_RECV && !s->nto ? HKI_SMALL_RECV : HKI_NOT_SMALL;
}

/* In all_to_all_v, gather_v and scatter_v only the two ends of a transfer can tell whether their
 * counts agree. So what a rank sends to another says, with its fingerprint, how many elements it
 * expects from there and, if they need several messages, how many it sends. Both ends then find a
 * difference before anything is left unread. Counts are compared modulo 2^32. If any elements go
 * between the two, it also has the pair_type. */
static inline uint64_t counts_told(const hki_program *g, const hki_step *s)
{
    const hki_plan *p = g->plan;
    const bool sends = s->kind == HKI_STEP_SEND || s->kind == HKI_STEP_POST,
               hears = s->kind == HKI_STEP_RECV || s->kind == HKI_STEP_AWAIT;
    if (!hki_op_own_counts(p->call.op) || !(sends || hears)) return 0;
    /* The tokens of a synchronous call go against the direction of its data. */
    if (p->call.synchronous &&
        sends == (hki_ops[p->call.op].out.on_root == (p->call.rank == p->call.root)))
        return 0;
    const uint32_t peer = sends ? p->peers[s->to] : s->peer;
    const size_t to_peer = hki_plan_between(p, HKI_IN, peer),
                 from_peer = hki_plan_between(p, HKI_OUT, peer);
    const size_t sent = sends ? to_peer : from_peer, expected = sends ? from_peer : to_peer;
    const uint64_t type = sent || expected ? p->call.pair_type : 0;
    if (HKI_UNLIKELY(p->call.phase == HKI_COUNTS_ONLY)) /* a token may carry only the low half */
        return type + (uint32_t)(hki_op_rooted(p->call.op) ? sent : expected);
    return type + ((uint32_t)expected | (sent > g->w ? (uint64_t)(uint32_t)sent << 32 : 0));
}

/* Does it send or read an encoded message? */
static bool is_encoded(const hki_plan *p, const hki_step *s)
{
    if (!p->call.codec || s->kind >= HKI_STEP_POST) return false;
    if (hki_step_encodes(p, s)) return true;
    if (s->kind == HKI_STEP_RECV) return hki_call_encodes(&p->call, s->peer);
    for (uint32_t k = 0; k < s->nsrc; k++) {
        const hki_slice from = p->srcs[s->src + k];
        if (from.buf == HKI_MSG && hki_call_encodes(&p->call, from.first)) return true;
    }
    return false;
}

/* Sets what depends on the lengths of blocks. Returns whether every operand is one piece. */
static bool size_step(hki_program *g, uint32_t i)
{
    const hki_plan *p = g->plan;
    const hki_step *s = &p->steps[i];
    hki_ready *y = &g->steps[i];
    y->counts = counts_told(g, s);
    bool single = s->kind < HKI_STEP_POST && !y->encoded && in_one_piece(g, s->slice);
    for (uint32_t k = 0; k < s->nsrc; k++) {
        const hki_slice src = p->srcs[s->src + k];
        single = single && in_one_piece(g, src);
        g->src_at[s->src + k] = start_of(g, src);
    }
    if (!single) return false;
    y->elems = hki_slice_elems(p, s->slice);
    y->bytes = y->elems * g->elem_bytes;
    y->at = start_of(g, s->slice);
    return true;
}

/* The same for the usual step, whose operands are one block each. */
static inline void size_block_step(hki_program *g, uint32_t i)
{
    const hki_plan *p = g->plan;
    const hki_step *s = &p->steps[i];
    const hki_blocks *t = &p->blocks[s->slice.buf];
    const size_t elem_bytes = g->elem_bytes;
    hki_ready *y = &g->steps[i];
    y->counts = counts_told(g, s);
    y->elems = t->len[s->slice.first];
    y->bytes = y->elems * elem_bytes;
    y->at = t->off[s->slice.first] * elem_bytes;
    for (uint32_t k = s->src; k < s->src + s->nsrc; k++)
        if (p->srcs[k].buf != HKI_MSG)
            g->src_at[k] = p->blocks[p->srcs[k].buf].off[p->srcs[k].first] * elem_bytes;
}

static void place(hki_program *g, uint32_t i)
{
    const hki_plan *p = g->plan;
    hki_ready *y = &g->steps[i];
    *y = (hki_ready){.last = true, .lends = true, .encoded = is_encoded(p, &p->steps[i])};
    if (size_step(g, i))
        y->small = kind_of_small(p, &p->steps[i]);
    else
        g->fast_path = false;
}

/* Per rank: messages sent to it, received from it, index + 1 of the first SEND to it, and of the
 * last step that reads a message from it. */
typedef struct counts {
    uint32_t *sent, *got, *open, *heard;
} counts;

/* In counts.open: a place is posted already; one a chunk from each rank. */
#define POSTED UINT32_MAX

/* A RECV's place is free from the start, or once the one step is done that touches it before: a
 * SEND to the very rank it is posted to. (Whoever has that message has, or is about to, read it.
 * See net/lane.h.) */
static void post(hki_program *g, counts *c, uint32_t i)
{
    const hki_plan *p = g->plan;
    const hki_step *s = &p->steps[i];
    const uint32_t preds = p->hazards.at[i + 1] - p->hazards.at[i],
                   only = preds == 1 ? p->hazards.pred[p->hazards.at[i]] : 0;
    const hki_step *before = &p->steps[only];
    const uint32_t open = c->open[s->peer];
    if (preds > 1 || !g->steps[i].elems || s->slice.buf != HKI_OUT || open == POSTED) return;
    const bool after_it = preds == 1 && before->kind == HKI_STEP_SEND && before->nto == 1 &&
                          p->peers[before->to] == s->peer && g->steps[only].elems;
    if (!after_it && (preds || !open)) return;
    g->steps[after_it ? only : open - 1].posts = i + 1;
    c->open[s->peer] = POSTED;
}

static bool in_slice(const hki_plan *p, hki_slice s, uint32_t block)
{
    const uint32_t n = p->blocks[s.buf].n;
    return (block + n - s.first) % n < s.n;
}

static bool share_blocks(const hki_plan *p, hki_slice a, hki_slice b)
{
    return a.buf == b.buf && a.n && b.n &&
           (in_slice(p, a, hki_slice_block(p, b, 0)) || in_slice(p, b, hki_slice_block(p, a, 0)));
}

/* Step i comes after step j, which it has a hazard with: what does that mean for j's slice? */
static void come_after(hki_program *g, uint32_t i, uint32_t j)
{
    const hki_plan *p = g->plan;
    const hki_step *s = &p->steps[i], *before = &p->steps[j];
    HKI_DEBUG_ASSERT(j < i);
    g->steps[j].last = false;
    if (s->kind == HKI_STEP_SEND || s->kind >= HKI_STEP_POST || before->kind >= HKI_STEP_POST ||
        !share_blocks(p, s->slice, before->slice))
        return;
    const bool safe = p->lend_safe && s->kind == HKI_STEP_RECV && before->kind == HKI_STEP_SEND &&
                      before->nto == 1 && p->peers[before->to] == s->peer;
    if (!safe) g->steps[j].lends = false;
}

/* hki_ready.ahead, as far as the steps before it tell. */
static bool goes_ahead(const hki_plan *p, uint32_t i)
{
    const hki_step *s = &p->steps[i];
    const bool first = p->hazards.at[i] == p->hazards.at[i + 1];
    if (s->kind == HKI_STEP_COPY)
        return s->nto && !s->scale && !p->call.in_place && p->srcs[s->src].buf == HKI_IN;
    return first &&
           (s->kind == HKI_STEP_SEND || (s->kind == HKI_STEP_RECV && s->slice.buf == HKI_OUT));
}

static void count_messages(hki_program *g, counts *c, uint32_t i)
{
    const hki_plan *p = g->plan;
    const hki_step *s = &p->steps[i];
    hki_ready *y = &g->steps[i];
    /* These hints to the transport assume that one chunk follows another. */
    y->ahead = !g->pipeline.lag && goes_ahead(p, i);
    for (uint32_t j = p->hazards.at[i]; j < p->hazards.at[i + 1]; j++)
        come_after(g, i, p->hazards.pred[j]);
    if (s->kind == HKI_STEP_RECV) {
        y->ordinal = c->got[s->peer]++;
        if (!g->pipeline.lag) post(g, c, i);
    }
    for (uint32_t k = 0; k < s->nsrc; k++) {
        const hki_slice src = p->srcs[s->src + k];
        if (src.buf == HKI_MSG) {
            c->got[src.first]++;
            c->heard[src.first] = i + 1;
        }
    }
    y->holds = true;
    for (uint32_t t = 0; t < s->nto && s->kind < HKI_STEP_POST; t++) {
        const uint32_t peer = p->peers[s->to + t];
        g->ordinal[s->to + t] = c->sent[peer]++;
        y->holds = y->holds && c->heard[peer] == i + 1;
        if (s->kind == HKI_STEP_SEND && s->nto == 1 && y->elems && !c->open[peer])
            c->open[peer] = i + 1;
    }
}

/* Does a step send, and read no message and no temporary memory? */
static bool opens(const hki_plan *p, const hki_step *s)
{
    if (!s->nto || s->stage || s->slice.buf == HKI_TEMP) return false;
    if (s->kind == HKI_STEP_COPY) return p->srcs[s->src].buf < HKI_TEMP;
    return s->kind == HKI_STEP_SEND || s->kind == HKI_STEP_POST;
}

static void find_sends(hki_program *g)
{
    const hki_plan *p = g->plan;
    g->first_sends = g->last_send = 0;
    while ((g->chunks == 1 || g->pipeline.lag) && g->first_sends < p->nsteps &&
           opens(p, &p->steps[g->first_sends]))
        g->first_sends++;
    g->first_chunks = UINT32_MAX;
    for (uint32_t i = 0; i < p->nsteps; i++) {
        if (!p->steps[i].nto) continue;
        if (i >= g->first_sends && g->last_send <= g->first_sends)
            g->first_chunks = p->steps[i].stage * g->pipeline.lag + 1;
        g->last_send = i + 1;
    }
}

static uint32_t chunks_of(const hki_plan *p, size_t w)
{
    if (p->longest > w) return (uint32_t)((p->longest + w - 1) / w);
    return p->longest || p->tokens;
}

bool hki_program_init(hki_program *g, hki_plan *p, size_t slot_bytes)
{
    const uint32_t P = p->call.ranks;
    HKI_ASSERT(!p->status && p->hazards.ready);
    g->plan = p;
    g->elem_bytes = hk_dtype_size(p->call.dtype);
    g->w = hki_plan_chunk(p, slot_bytes);
    g->pipeline = hki_plan_pipeline(p, g->w);
    g->slot_bytes = slot_bytes;
    g->chunks = chunks_of(p, g->w);
    g->one_piece = g->chunks <= 1;
    g->fast_path = g->one_piece && !g->pipeline.lag;
    g->unordered = p->call.decoupling && !p->blocks[HKI_TEMP].n;
    g->fold = hki_op_reduces(p->call.op) ? hki_fold_find(p->call.dtype, &p->call.red)
                                         : (hki_folder){0};
    if (p->call.codec) {
        g->fold_f32 = hki_op_reduces(p->call.op) ? hki_fold_find(HK_F32, &p->call.red)
                                                 : (hki_folder){0};
        g->element = p->call.dtype == HK_F32 ? NULL : hki_codec_find(hk_dtype_name(p->call.dtype));
        HKI_ASSERT(g->element || p->call.dtype == HK_F32); /* hki_call_codec_objection */
    }
    if (!rooms(g, p)) return false;
    lay_out_temp(g, p);
    memset(g->count, 0, 4 * P * sizeof *g->count);
    counts c = {g->count, g->count + P, g->count + 2 * P, g->count + 3 * P};
    for (uint32_t i = 0; i < p->nsteps; i++)
        place(g, i);
    for (uint32_t i = 0; i < p->nsteps; i++)
        count_messages(g, &c, i);
    for (uint32_t i = 0; i < p->nsteps; i++)
        if (p->steps[i].kind == HKI_STEP_RECV) g->steps[i].ahead &= c.got[p->steps[i].peer] == 1;
    find_sends(g);
    return true;
}

bool hki_program_resize(hki_program *g, hki_plan *p, size_t slot_bytes)
{
    HKI_DEBUG_ASSERT(g->plan == p);
    g->chunks = chunks_of(p, g->w);
    bool same = slot_bytes == g->slot_bytes && g->one_piece == (g->chunks <= 1);
    if (same && p->blocks[HKI_TEMP].n) lay_out_temp(g, p);
    for (uint32_t i = 0; same && i < p->nsteps; i++) {
        const bool was_single = g->steps[i].elems;
        if (was_single && p->steps[i].slice.n == 1)
            size_block_step(g, i);
        else
            same = size_step(g, i) == was_single;
    }
    return same || hki_program_init(g, p, slot_bytes);
}
