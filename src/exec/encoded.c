/* SPDX-License-Identifier: Apache-2.0
 *
 * Steps that send or read encoded messages. They go through their operands in pieces that stay in
 * the nearest cache: decode, reduce and encode are one pass over memory. All values are f32 on the
 * way, and each block of a slice is encoded by itself, since the two ends of a message may have
 * their blocks in different places. */
#include "exec/operands.h"
#include "exec/step.h"

#include <math.h>
#include <string.h>

enum {
    PIECE = HKI_CODEC_PIECE,
    SAMPLE = 16 /* what encoding loses is measured in one of so many pieces */
};

/* A source of a step. */
typedef struct operand {
    hki_slice slice;     /* HKI_MSG: a message */
    const uint8_t *data; /* of a message */
} operand;

static size_t message_bytes(const hki_run *r, hki_slice s, bool encoded, uint32_t chunk)
{
    const hki_program *g = r->program;
    size_t bytes = 0;
    for (uint32_t i = 0; i < s.n; i++) {
        const size_t elems = piece_elems(g, s.buf, hki_slice_block(g->plan, s, i), chunk);
        bytes += encoded ? g->plan->call.codec->bytes(elems) : elems * g->elem_bytes;
    }
    return bytes;
}

/* Elements from..from+n of a block as f32: where they are, or in `room`. */
static const float *plain(const hki_program *g, const uint8_t *block, size_t from, size_t n,
                          float *room)
{
    const uint8_t *at = block + from * g->elem_bytes;
    if (g->element)
        g->element->decode(room, at, n);
    else if ((uintptr_t)at % sizeof(float))
        memcpy(room, at, n * sizeof *room);
    else
        return (const float *)(const void *)at;
    return room;
}

static void store(const hki_program *g, uint8_t *at, const float *v, size_t n)
{
    if (g->element)
        g->element->encode(at, v, n);
    else if ((const void *)at != v)
        memcpy(at, v, n * sizeof *v);
}

/* Adds what was lost before, and keeps what `decoded` lacks now. A value that is not finite leaves
 * nothing behind: the next step begins anew. */
static void add_residual(float *sum, const float *v, const float *residual, size_t n)
{
    for (size_t i = 0; i < n; i++)
        sum[i] = v[i] + residual[i];
}
static void keep_residual(float *residual, const float *sum, const float *decoded, size_t n)
{
    for (size_t i = 0; i < n; i++)
        residual[i] = hki_codec_residual(sum[i], decoded[i]);
}

static void measure(hki_encoded *c, const float *v, const float *decoded, size_t n)
{
    double values = 0, losses = 0;
    for (size_t i = 0; i < n; i++) {
        const double lost = (double)v[i] - decoded[i];
        values += (double)v[i] * v[i];
        losses += lost * lost;
    }
    if (!isfinite(values) || !isfinite(losses)) return;
    c->values += values;
    c->losses += losses;
}

/* One piece of a step's value: n elements from `from` on of its i-th block. */
typedef struct piece_of {
    uint32_t i;
    size_t from, n, encoded_at, plain_at; /* bytes before it in messages of either kind */
} piece_of;

static const float *load(const hki_run *r, const operand *s, const piece_of *q, uint32_t chunk,
                         float *room)
{
    const hki_program *g = r->program;
    const hki_plan *p = g->plan;
    if (s->slice.buf != HKI_MSG)
        return plain(g, piece(r, s->slice.buf, hki_slice_block(p, s->slice, q->i), chunk), q->from,
                     q->n, room);
    if (!hki_call_encodes(&p->call, s->slice.first))
        return plain(g, s->data + q->plain_at, 0, q->n, room);
    p->call.codec->decode(room, s->data + q->encoded_at, q->n);
    return room;
}

/* The value of a piece: one source as it is, or their reduction in `sum`. */
static const float *compute(const hki_run *r, const hki_step *s, const operand *src, uint32_t nsrc,
                            const piece_of *q, uint32_t chunk, float *sum, float *room)
{
    const hki_reduction *red = &r->program->plan->call.red;
    const float *v = load(r, &src[0], q, chunk, sum);
    void *dst = sum;
    if (nsrc == 1 && s->scale)
        hki_fold_by(r->program->fold_f32, &dst, 1, (const void *[]){v}, 1, q->n, red, true);
    for (uint32_t k = 1; k < nsrc; k++, v = sum)
        hki_fold_by(r->program->fold_f32, &dst, 1,
                    (const void *[]){v, load(r, &src[k], q, chunk, room)}, 2, q->n, red,
                    s->scale && k + 1 == nsrc);
    return nsrc > 1 || s->scale ? sum : v;
}

/* Encodes v into the message. Returns what the others will decode if the step keeps it, else v. */
static const float *encode(hki_run *r, const hki_step *s, const piece_of *q, uint32_t chunk,
                           const float *v, uint8_t *to, float *sum, float *room)
{
    const hki_plan *p = r->program->plan;
    const hki_codec *codec = p->call.codec;
    const bool sampled = q->from / PIECE % SAMPLE == 0, kept = s->kind != HKI_STEP_SEND;
    float *residual = NULL;
    if (r->residual) {
        HKI_DEBUG_ASSERT(s->slice.buf != HKI_TEMP);
        residual = r->residual + p->blocks[s->slice.buf].off[hki_slice_block(p, s->slice, q->i)] +
                   chunk * r->program->w + q->from;
        add_residual(sum, v, residual, q->n);
        v = sum;
    }
    codec->encode(to, v, q->n);
    r->coding.plain_bytes += q->n * r->program->elem_bytes;
    r->coding.bytes += codec->bytes(q->n);
    if (!residual && !sampled && !kept) return v;
    codec->decode(room, to, q->n);
    if (sampled) measure(&r->coding, v, room, q->n);
    if (residual) keep_residual(residual, v, room, q->n);
    return room;
}

static void run_pieces(hki_run *r, const hki_step *s, const operand *src, uint32_t nsrc,
                       uint32_t chunk, uint8_t *to)
{
    const hki_program *g = r->program;
    const hki_plan *p = g->plan;
    const bool encodes = hki_step_encodes(p, s);
    float sum[PIECE], room[PIECE];
    piece_of q = {0};
    for (; q.i < s->slice.n; q.i++) {
        const uint32_t block = hki_slice_block(p, s->slice, q.i);
        const size_t elems = piece_elems(g, s->slice.buf, block, chunk);
        uint8_t *mine = piece(r, s->slice.buf, block, chunk);
        for (q.from = 0; q.from < elems; q.from += q.n) {
            q.n = hki_min(elems - q.from, PIECE);
            const float *v = compute(r, s, src, nsrc, &q, chunk, sum, room);
            if (encodes && g->element && s->kind == HKI_STEP_REDUCE) {
                /* Rounds as if the send were a step of its own, as it is on high-latency links. */
                store(g, mine + q.from * g->elem_bytes, v, q.n);
                v = plain(g, mine, q.from, q.n, sum);
            }
            if (encodes) v = encode(r, s, &q, chunk, v, to + q.encoded_at, sum, room);
            if (s->kind != HKI_STEP_SEND) store(g, mine + q.from * g->elem_bytes, v, q.n);
            if (to && !encodes)
                memcpy(to + q.plain_at, mine + q.from * g->elem_bytes, q.n * g->elem_bytes);
            q.encoded_at += p->call.codec->bytes(q.n);
            q.plain_at += q.n * g->elem_bytes;
        }
    }
}

hki_go hki_step_encoded(hki_run *r, const hki_step *s, uint32_t chunk)
{
    const hki_plan *p = r->program->plan;
    const size_t plain_bytes = message_bytes(r, s->slice, false, chunk),
                 encoded_bytes = message_bytes(r, s->slice, true, chunk);
    const uint32_t nsrc = s->nsrc ? s->nsrc : 1;
    if (!plain_bytes) return HKI_GO;
    operand src[nsrc];
    hki_go go = HKI_GO;
    for (uint32_t k = 0; k < nsrc && go == HKI_GO; k++) {
        src[k].slice = s->nsrc                    ? p->srcs[s->src + k]
                       : s->kind == HKI_STEP_RECV ? hki_from(s->peer)
                                                  : s->slice;
        if (src[k].slice.buf != HKI_MSG) continue;
        const uint32_t from = src[k].slice.first;
        const void *data = NULL;
        go = incoming(r, from, hki_call_encodes(&p->call, from) ? encoded_bytes : plain_bytes,
                      r->fingerprint, &data, NULL);
        src[k].data = data;
    }
    if (go == HKI_GO && r->last_lent && s->kind != HKI_STEP_SEND)
        go = reclaimed(r, (uint32_t)(s - p->steps), chunk);
    hki_places places = {0};
    hki_outgoing o;
    address(r, s, hki_step_encodes(p, s) ? encoded_bytes : plain_bytes, r->fingerprint, &o);
    if (go == HKI_GO && s->nto) go = outgoing(r, &o, &places);
    if (go != HKI_GO) return go;

    const uint64_t begin = r->coding.now_ns ? r->coding.now_ns() : 0;
    const uint64_t fp = hki_fp_reset(); /* otherwise the bits would depend on the thread */
    run_pieces(r, s, src, nsrc, chunk, places.n ? places.at[0] : NULL);
    hki_fp_restore(fp);
    for (uint32_t k = 1; k < places.n; k++)
        hki_copy(places.at[k], places.at[0], o.bytes);
    if (r->coding.now_ns) r->coding.ns += r->coding.now_ns() - begin;
    return let_go(r, s, &o, chunk);
}
