/* SPDX-License-Identifier: Apache-2.0 */
#include "plan/plan.h"

#include <string.h>

void hki_plan_init(hki_plan *p) { memset(p, 0, sizeof *p); }

void hki_plan_fini(hki_plan *p)
{
    for (int b = 0; b < HKI_BUFS; b++) {
        hki_free(p->blocks[b].off);
        hki_free(p->blocks[b].len);
    }
    hki_free(p->steps);
    hki_free(p->srcs);
    hki_free(p->peers);
    hki_free(p->origins);
    hki_free(p->hazards.at);
    hki_free(p->hazards.pred);
    hki_free(p->layout);
    hki_plan_init(p);
}

/* Records an error in the plan, unless it has one. Returns false. */
static bool fail(hki_plan *p, hk_status status, const char *error)
{
    HKI_ASSERT(status && error);
    if (p->status) return false;
    p->status = status;
    p->error = error;
    return false;
}

/* Returns `holds`. If it is false, records that the algorithm is wrong. */
static bool require(hki_plan *p, bool holds, const char *error)
{
    return holds || fail(p, HK_INVALID, error);
}

bool hki_plan_no_memory(hki_plan *p) { return fail(p, HK_NO_MEMORY, "no memory for the plan"); }

/* Makes room for more entries of a vector; false (and a parked error) without memory. */
#define ROOM(p, vec, more)                                                                         \
    (!(p)->status &&                                                                               \
     (HKI_RESERVE((p)->vec, (p)->n##vec, more, (p)->vec##_room) || hki_plan_no_memory(p)))

bool hki_blocks_reserve(hki_blocks *b, uint32_t more)
{
    uint32_t capacity = b->room; /* changes only once both arrays have grown */
    return HKI_RESERVE(b->off, b->n, more, capacity) && HKI_RESERVE(b->len, b->n, more, b->room);
}

static bool blocks_room(hki_plan *p, hki_blocks *b, uint32_t n)
{
    return !p->status && (hki_blocks_reserve(b, n) || hki_plan_no_memory(p));
}

void hki_plan_lay_out(hki_plan *p, const hki_call *c)
{
    const hki_blocks *in = &p->blocks[HKI_IN], *out = &p->blocks[HKI_OUT];
    p->longest = hki_max(hki_in_layout(c, in->n, in->off, in->len),
                         hki_out_layout(c, out->n, out->off, out->len));
    if (c->phase == HKI_COUNTS_ONLY) p->longest = 0;
}

void hki_plan_begin(hki_plan *p, const hki_call *call, const char *algorithm, uint32_t span)
{
    HKI_ASSERT(hki_op_is_collective(call->op) && call->rank < call->ranks &&
               call->root < call->ranks);
    p->status = HK_OK;
    p->error = NULL;
    p->call = *call;
    p->algorithm = algorithm;
    p->span = span ? span : 1;
    p->nsteps = p->nsrcs = p->npeers = p->tokens = 0;
    p->longest = p->stage = 0;
    p->hazards.ready = p->wrote = p->lend_safe = false;
    for (int b = 0; b < HKI_BUFS; b++)
        p->blocks[b].n = 0;
    const uint32_t in = hki_in_blocks(call), out = hki_out_blocks(call);
    if (!blocks_room(p, &p->blocks[HKI_IN], in) || !blocks_room(p, &p->blocks[HKI_OUT], out))
        return;
    p->blocks[HKI_IN].n = in;
    p->blocks[HKI_OUT].n = out;
    hki_plan_lay_out(p, call);
    p->call.in_counts = p->call.in_displs = p->call.out_counts = p->call.out_displs = NULL;
}

/* A slice names existing blocks; only IN and OUT wrap. */
static bool good(hki_plan *p, hki_slice s)
{
    if (p->status) return false;
    if (s.buf == HKI_MSG ? s.first >= p->call.ranks : s.buf > HKI_MSG)
        return fail(p, HK_INVALID, "no such buffer or rank in a slice");
    if (s.buf == HKI_MSG || s.n == 0) return true;
    const uint32_t n = p->blocks[s.buf].n;
    return require(p, s.n <= n && s.first < n && (s.buf != HKI_TEMP || s.first + s.n <= n),
                   "a slice reaches beyond its buffer's blocks");
}

static bool same_shape(hki_plan *p, hki_slice a, hki_slice b)
{
    if (a.buf == HKI_MSG || b.buf == HKI_MSG) return true;
    return require(p, a.n == b.n, "operands of a step have different numbers of blocks") &&
           require(p, hki_slices_same_lengths(p, a, b),
                   "operands of a step have blocks of different lengths");
}

size_t hki_slice_elems(const hki_plan *p, hki_slice s)
{
    if (s.buf == HKI_MSG) return 0;
    size_t n = 0;
    for (uint32_t i = 0; i < s.n; i++)
        n += p->blocks[s.buf].len[hki_slice_block(p, s, i)];
    return n;
}

static hki_step *push(hki_plan *p, hki_step_kind kind, hki_slice slice)
{
    if (!ROOM(p, steps, 1)) return NULL;
    hki_step *s = &p->steps[p->nsteps++];
    *s = (hki_step){.kind = (uint8_t)kind, .slice = slice, .src = p->nsrcs, .to = p->npeers};
    s->stage = p->stage;
    p->wrote = true;
    return s;
}

/* No data returns to the sources of a rooted collective, so they run ahead anyway. */
void hki_plan_end_stage(hki_plan *p)
{
    if (!hki_op_rooted(p->call.op) && p->stage < UINT16_MAX) p->stage++;
}

void hki_plan_end_round(hki_plan *p)
{
    if (hki_layout_has_high_latency(p->call.layout)) hki_plan_end_stage(p);
}

static bool good_peer(hki_plan *p, uint32_t peer)
{
    return !p->status && require(p, peer < p->call.ranks && peer != p->call.rank,
                                 "a step names itself or no rank as its peer");
}

static void token(hki_plan *p, hki_step_kind kind, uint32_t t, uint32_t peer)
{
    if (!good_peer(p, peer) || !ROOM(p, peers, 1)) return;
    hki_step *s = push(p, kind, (hki_slice){0});
    if (!s) return;
    s->token = t;
    s->peer = peer;
    if (kind == HKI_STEP_POST) {
        s->nto = 1;
        p->peers[p->npeers++] = peer;
    }
    if (t >= p->tokens) p->tokens = t + 1;
}

/* Is there nothing to transfer? Then nothing is sent, unless the two ends have their counts from
 * different callers: there a token tells the other end. Each has a number of its own, so that none
 * waits for another. */
static bool nothing(hki_plan *p, hki_slice slice, hki_step_kind kind, uint32_t peer)
{
    if (hki_slice_elems(p, slice) && p->call.phase != HKI_COUNTS_ONLY) return false;
    if (hki_op_own_counts(p->call.op) && p->call.phase != HKI_PAYLOAD_ONLY)
        token(p, kind, kind == HKI_STEP_POST ? peer : p->call.ranks + peer, peer);
    return true;
}

/* Adds a send. Returns where the caller writes its n peers, or NULL on failure. */
static uint32_t *push_send(hki_plan *p, hki_slice slice, uint32_t n)
{
    if (!require(p, slice.n <= p->span, "a transfer has more blocks than the algorithm's span"))
        return NULL;
    hki_step *s = ROOM(p, peers, n) ? push(p, HKI_STEP_SEND, slice) : NULL;
    if (!s) return NULL;
    s->nto = n;
    p->npeers += n;
    return p->peers + s->to;
}

void hki_plan_multicast(hki_plan *p, const uint32_t *peers, uint32_t n, hki_slice slice)
{
    p->wrote = false;
    for (uint32_t i = 0; i < n; i++)
        if (!good_peer(p, peers[i])) return;
    if (!good(p, slice) || n == 0 || nothing(p, slice, HKI_STEP_POST, peers[0])) return;
    if (!require(p, slice.buf != HKI_MSG, "a message cannot be sent on")) return;
    uint32_t *to = push_send(p, slice, n);
    if (to) memcpy(to, peers, n * sizeof *peers);
}

void hki_plan_send(hki_plan *p, uint32_t peer, hki_slice slice)
{
    hki_plan_multicast(p, &peer, 1, slice);
}

void hki_plan_send_all(hki_plan *p, hki_slice slice)
{
    const uint32_t P = p->call.ranks, me = p->call.rank;
    p->wrote = false;
    if (!good(p, slice) || hki_slice_elems(p, slice) == 0 || P < 2) return;
    uint32_t *to = push_send(p, slice, P - 1);
    for (uint32_t k = 1; to && k < P; k++)
        to[k - 1] = (me + k) % P;
}

void hki_plan_recv(hki_plan *p, uint32_t peer, hki_slice slice)
{
    p->wrote = false;
    if (!good_peer(p, peer) || !good(p, slice) || nothing(p, slice, HKI_STEP_AWAIT, peer)) return;
    if (!require(p, slice.buf != HKI_MSG, "a message can be received only into in, out or temp"))
        return;
    hki_step *s = push(p, HKI_STEP_RECV, slice);
    if (s) s->peer = peer;
}

void hki_plan_copy(hki_plan *p, hki_slice dst, hki_slice src)
{
    p->wrote = false;
    if (!good(p, dst) || !good(p, src) || !same_shape(p, dst, src) ||
        hki_slice_elems(p, dst) == 0 || p->call.phase == HKI_COUNTS_ONLY || !ROOM(p, srcs, 1))
        return;
    hki_step *s = push(p, HKI_STEP_COPY, dst);
    if (!s) return;
    s->nsrc = 1;
    p->srcs[p->nsrcs++] = src;
}

void hki_plan_reduce(hki_plan *p, hki_slice dst, const hki_slice *src, uint32_t n)
{
    p->wrote = false;
    if (!good(p, dst) || hki_slice_elems(p, dst) == 0) return;
    if (!require(p, dst.buf != HKI_MSG && n, "a reduction needs a destination and a source"))
        return;
    for (uint32_t i = 0; i < n; i++) {
        if (!good(p, src[i]) || !same_shape(p, dst, src[i])) return;
        if (src[i].buf == HKI_MSG && !good_peer(p, src[i].first)) return;
    }
    if (!ROOM(p, srcs, n)) return;
    hki_step *s = push(p, HKI_STEP_REDUCE, dst);
    if (!s) return;
    s->nsrc = n;
    memcpy(p->srcs + p->nsrcs, src, n * sizeof *src);
    p->nsrcs += n;
}

void hki_plan_recv_reduce(hki_plan *p, uint32_t peer, hki_slice dst, hki_slice local)
{
    hki_plan_reduce(p, dst, (hki_slice[]){hki_from(peer), local}, 2);
}

void hki_plan_reduce_recv(hki_plan *p, uint32_t peer, hki_slice dst, hki_slice local)
{
    hki_plan_reduce(p, dst, (hki_slice[]){local, hki_from(peer)}, 2);
}

void hki_plan_scale(hki_plan *p)
{
    if (p->status || !p->wrote) return;
    HKI_ASSERT(p->nsteps);
    hki_step *s = &p->steps[p->nsteps - 1];
    if (!require(p, s->kind == HKI_STEP_REDUCE || s->kind == HKI_STEP_COPY,
                 "only a reduction or a copy can scale a value"))
        return;
    s->scale = true;
}

void hki_plan_lend_safe(hki_plan *p) { p->lend_safe = true; }

void hki_plan_post(hki_plan *p, uint32_t t, uint32_t peer) { token(p, HKI_STEP_POST, t, peer); }
void hki_plan_await(hki_plan *p, uint32_t t, uint32_t peer) { token(p, HKI_STEP_AWAIT, t, peer); }

hki_slice hki_plan_temp(hki_plan *p, hki_slice like)
{
    hki_blocks *t = &p->blocks[HKI_TEMP];
    const hki_slice none = hki_blocks_of(HKI_TEMP, 0, 0);
    if (!good(p, like) || like.buf == HKI_MSG || !blocks_room(p, t, like.n)) return none;
    if (!HKI_RESERVE(p->origins, t->n, like.n, p->origins_room)) {
        hki_plan_no_memory(p);
        return none;
    }
    const uint32_t first = t->n;
    for (uint32_t i = 0; i < like.n; i++) {
        const uint32_t block = hki_slice_block(p, like, i);
        p->origins[t->n] = hki_blocks_of(like.buf, block, 1);
        t->len[t->n++] = p->blocks[like.buf].len[block];
    }
    return hki_blocks_of(HKI_TEMP, first, like.n);
}

size_t hki_plan_chunk(const hki_plan *p, size_t slot_bytes)
{
    const size_t elem = hk_dtype_size(p->call.dtype);
    HKI_ASSERT(elem && p->span);
    const size_t lines = slot_bytes / p->span / HKI_LINE, w = hki_max(lines, 1) * HKI_LINE / elem;
    /* What is encoded together must not depend on the length of messages. */
    return p->call.codec && w > HKI_CODEC_PIECE ? w - w % HKI_CODEC_PIECE : w;
}

bool hki_step_receives_from(const hki_plan *plan, const hki_step *s, uint32_t peer)
{
    if (s->kind == HKI_STEP_RECV || s->kind == HKI_STEP_AWAIT) return s->peer == peer;
    for (uint32_t k = 0; k < s->nsrc; k++) {
        const hki_slice src = plan->srcs[s->src + k];
        if (src.buf == HKI_MSG && src.first == peer) return true;
    }
    return false;
}

uint64_t hki_plan_sent_to_other_sites(const hki_plan *p)
{
    uint64_t elems = 0;
    for (const hki_step *s = p->steps; s < p->steps + p->nsteps; s++)
        for (uint32_t k = 0; s->kind < HKI_STEP_POST && k < s->nto; k++)
            if (hki_layout_separates_sites(p->call.layout, p->call.rank, p->peers[s->to + k]))
                elems += hki_slice_elems(p, s->slice);
    return elems;
}
