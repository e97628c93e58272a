/* SPDX-License-Identifier: Apache-2.0
 *
 * A step first gathers its operands: messages to read, and room to write. Then it moves the data,
 * and then it releases messages and room. `peek` and `reserve` take nothing, so a step that lacks
 * an operand has changed nothing.
 *
 * In nearly all steps each operand is one piece of memory. Only these steps lend memory or receive
 * by put. The others move one piece after another. */
#include "exec/step.h"

#include "exec/operands.h"

#include <string.h>
#ifdef HOCKET_FAULTS
#include "base/value.h"

#include <stdio.h>
#include <stdlib.h>
#endif

#define EXPECTED 4096 /* bytes of a message from which it is worth telling where it will go */

#ifdef HOCKET_FAULTS
/* Planted faults of test builds, in a message that rank R's N-th run sends.
 * HOCKET_FAULT=flip:rank=R,op=N,byte=B flips one bit. HOCKET_FAULT=nan:rank=R,op=N sets all bits,
 * which is NaN in every floating-point type. */
static void plant(hki_run *r, const hki_places *places, size_t bytes)
{
    static _Thread_local uint64_t last, runs;
    const char *fault = getenv("HOCKET_FAULT");
    unsigned rank, op;
    size_t byte = 0;
    if (!fault) return;
    fault = hki_unquote(fault, &(size_t){strlen(fault)});
    const bool nan = sscanf(fault, "nan:rank=%u,op=%u", &rank, &op) == 2;
    if (!nan && sscanf(fault, "flip:rank=%u,op=%u,byte=%zu", &rank, &op, &byte) != 3) return;
    if (rank != r->port->rank || !bytes || !places->n) return;
    if (last != r->fingerprint) {
        last = r->fingerprint;
        runs++;
    }
    if (runs == op) {
        if (nan)
            memset(places->at[0], 0xff, bytes);
        else
            ((uint8_t *)places->at[0])[byte % bytes] ^= 1;
        runs++;
    }
}
#endif

/* ---- Steps whose operands are one piece of memory each */

/* Sources of a reduction, checked and listed. */
static inline hki_go gather(hki_run *r, const hki_step *s, size_t bytes, uint32_t chunk)
{
    const hki_program *g = r->program;
    for (uint32_t k = 0; k < s->nsrc; k++) {
        const hki_slice src = g->plan->srcs[s->src + k];
        if (src.buf != HKI_MSG) {
            r->sources[k] = here(r, src.buf, g->src_at[s->src + k], chunk);
            continue;
        }
        const hki_go go = incoming(r, src.first, bytes, r->fingerprint, &r->sources[k], NULL);
        if (go != HKI_GO) return go;
    }
    return HKI_GO;
}

/* Bytes of the step's slice in later chunks. A single chunk can be longer than the width: of
 * several blocks that lie one behind the other. */
static size_t rest_of(const hki_program *g, const hki_ready *y, uint32_t chunk)
{
    const size_t done = (chunk + (size_t)1) * g->w, end = hki_min(y->elems, g->chunks * g->w);
    return end > done ? (end - done) * g->elem_bytes : 0;
}

static inline bool lends(const hki_run *r, uint8_t buf) { return r->lends >> buf & 1; }

/* What the message offers and asks for beyond its bytes. */
static void offer(const hki_run *r, const hki_step *s, const hki_ready *y, const uint8_t *mine,
                  uint32_t chunk, hki_outgoing *o)
{
    const hki_program *g = r->program;
    const bool from_in = y->ahead && s->kind == HKI_STEP_COPY && lends(r, HKI_IN);
    if (from_in)
        o->lent = r->sources[0];
    else if (y->lends && lends(r, s->slice.buf))
        o->lent = mine;
    o->ahead = from_in || (y->ahead && s->kind == HKI_STEP_SEND) ? rest_of(g, y, chunk) : 0;
    o->fetched = r->fetched;
    o->stored = !g->fold.fn ||
                (g->plan->call.op == HKI_ALL_REDUCE && s->slice.buf == HKI_OUT && y->last);
    o->bypasses = chunk >= r->streams_from;
    o->chunk = chunk;
    o->ordinal = g->ordinal + s->to;
    o->holds = y->holds;
    if (!y->posts || !lends(r, HKI_OUT)) return;
    const hki_ready *later = &g->steps[y->posts - 1];
    o->posted = here(r, HKI_OUT, later->at, chunk);
    o->posted_bytes = elems_of(g, later->elems, chunk) * g->elem_bytes;
    o->posted_ordinal = later->ordinal;
}

/* Returns the stores for memory that stays in the caches. */
static hki_stores cached_stores(const hki_run *r)
{
    return r->port->stores == HKI_STRING_STORES ? HKI_STRING_STORES : HKI_VECTOR_STORES;
}

/* One source, as it is, to this rank's memory (unless it is there) and into the message. */
static void spread(const hki_run *r, uint8_t *mine, const void *from, size_t bytes,
                   const hki_places *places, bool streaming)
{
    const hki_stores cached = cached_stores(r);
    const bool keeps = mine && mine != from, twice = keeps && streaming && places->cached;
    for (uint32_t k = twice; k < places->n; k++)
        hki_copy_by(k < places->cached ? cached : HKI_STREAMING_STORES, places->at[k], from, bytes);
    if (twice)
        hki_copy_twice(cached, places->at[0], mine, from, bytes);
    else if (keeps)
        hki_copy_by(streaming ? HKI_STREAMING_STORES : cached, mine, from, bytes);
}

static void reduce(const hki_run *r, const hki_step *s, uint8_t *mine, size_t elems, size_t bytes,
                   const hki_places *places, bool streaming)
{
    const hki_program *g = r->program;
    void *dst[HKI_FOLD_MAX_DST];
    if (streaming || places->n > places->cached) {
        /* One destination that will be read soon, if there is one, is written through the caches,
         * the rest from there. */
        void *cached = places->cached ? places->at[0] : streaming ? NULL : mine;
        if (streaming) places->at[places->n] = mine; /* there is room for one more */
        const uint32_t first = places->cached ? 1 : 0, n = places->n + streaming;
        hki_fold_streaming(g->fold, g->elem_bytes, cached, places->at + first, n - first,
                           r->sources, s->nsrc, elems, &g->plan->call.red, s->scale);
        if (cached && cached != mine && !streaming) hki_copy_any(mine, cached, bytes);
        return;
    }
    uint32_t n = 0;
    dst[n++] = mine;
    const bool copies = cached_stores(r) == HKI_STRING_STORES && bytes >= HKI_LONG_COPY;
    for (uint32_t k = 0; !copies && k < places->n && n < HKI_FOLD_MAX_DST; k++)
        dst[n++] = places->at[k];
    hki_fold_by(g->fold, dst, n, r->sources, s->nsrc, elems, &g->plan->call.red, s->scale);
    for (uint32_t k = n - 1; k < places->n; k++)
        hki_copy_by(cached_stores(r), places->at[k], mine, bytes);
}

/* The message may be stored where this step would copy it, as nothing else stands in the step's
 * way. Not in temporary blocks: those of a chunk move when a run is handed over. */
static void expect(hki_run *r, const hki_step *s, const hki_ready *y, uint8_t *mine, size_t bytes,
                   uint64_t fingerprint, uint32_t chunk)
{
    if (s->slice.buf != HKI_OUT) return;
    if (r->last_lent && reclaimed(r, (uint32_t)(y - r->program->steps), chunk) != HKI_GO) return;
    r->port->ops->expect(r->port, s->peer, mine, bytes,
                         y->ahead ? rest_of(r->program, y, chunk) : 0, fingerprint);
}

static hki_go try_single(hki_run *r, const hki_step *s, const hki_ready *y, uint32_t chunk)
{
    const hki_program *g = r->program;
    const size_t elems = elems_of(g, y->elems, chunk), bytes = elems * g->elem_bytes;
    if (elems == 0) return HKI_GO; /* the block has ended; so it has at the other end */
    const uint64_t fingerprint = fingerprint_of(r, y, chunk);
    uint8_t *mine = here(r, s->slice.buf, y->at, chunk);
    hki_places places;
    hki_outgoing o;
    places.at = r->places; /* a reduction may add its own */
    places.n = places.cached = 0;
    bool placed = false;
    if (s->kind == HKI_STEP_RECV && r->port->ops->expect && bytes >= EXPECTED)
        expect(r, s, y, mine, bytes, fingerprint, chunk);
    hki_go go = s->kind == HKI_STEP_RECV
                    ? incoming(r, s->peer, bytes, fingerprint, &r->sources[0], &placed)
                    : gather(r, s, bytes, chunk);
    if (go != HKI_GO) return go;
    if (r->last_lent && s->kind != HKI_STEP_SEND &&
        (go = reclaimed(r, (uint32_t)(s - g->plan->steps), chunk)) != HKI_GO)
        return go;
    if (s->nto) {
        address(r, s, bytes, fingerprint, &o);
        if (r->lends) offer(r, s, y, mine, chunk, &o);
        if ((go = outgoing(r, &o, &places)) != HKI_GO) return go;
    }
    const bool streaming = chunk >= r->streams_from && y->last && s->slice.buf == HKI_OUT;
    if (s->kind == HKI_STEP_SEND)
        spread(r, NULL, mine, bytes, &places, false);
    else if (s->kind == HKI_STEP_RECV)
        spread(r, mine, placed ? mine : r->sources[0], bytes, &places, streaming);
    else if (s->kind == HKI_STEP_COPY && !s->scale)
        spread(r, mine, r->sources[0], bytes, &places, streaming);
    else
        reduce(r, s, mine, elems, bytes, &places, streaming);
#ifdef HOCKET_FAULTS
    if (s->nto) plant(r, &places, bytes);
#endif
    return let_go(r, s, &o, chunk);
}

/* ---- Steps with operands in several pieces */

/* Blocks of s from i on that lie one behind the other in memory: how many. */
static uint32_t adjacent(const hki_plan *p, hki_slice s, uint32_t i)
{
    const hki_blocks *t = &p->blocks[s.buf];
    uint32_t n = 1;
    for (; i + n < s.n; n++) {
        const uint32_t a = hki_slice_block(p, s, i + n - 1), b = hki_slice_block(p, s, i + n);
        if (t->off[b] != t->off[a] + t->len[a]) break;
    }
    return n;
}

/* How many blocks from the i-th on every operand of the step can take as one piece. */
static uint32_t run_length(const hki_run *r, const hki_step *s, uint32_t i)
{
    const hki_plan *p = r->program->plan;
    if (!r->program->one_piece || s->slice.n == 1) return 1;
    uint32_t n = adjacent(p, s->slice, i);
    for (uint32_t k = 0; k < s->nsrc; k++) {
        const hki_slice src = p->srcs[s->src + k];
        if (src.buf != HKI_MSG) n = (uint32_t)hki_min(n, adjacent(p, src, i));
    }
    return n;
}

static size_t run_elems(const hki_run *r, hki_slice s, uint32_t i, uint32_t n, uint32_t c)
{
    size_t e = 0;
    for (uint32_t k = 0; k < n; k++)
        e += piece_elems(r->program, s.buf, hki_slice_block(r->program->plan, s, i + k), c);
    return e;
}

/* Moves the piece that starts at block i (n blocks, `elems` elements), `at` bytes into every
 * message concerned. */
static void move_piece(hki_run *r, const hki_step *s, uint32_t i, size_t elems, size_t at,
                       uint32_t c, uint8_t *place)
{
    const hki_program *g = r->program;
    const hki_plan *p = g->plan;
    const size_t bytes = elems * g->elem_bytes;
    uint8_t *mine = piece(r, s->slice.buf, hki_slice_block(p, s->slice, i), c);
    if (s->kind == HKI_STEP_SEND) {
        hki_copy(place, mine, bytes);
        return;
    }
    if (s->kind == HKI_STEP_RECV) {
        const uint8_t *from = (const uint8_t *)r->sources[0] + at;
        hki_copy(mine, from, bytes);
        if (place) hki_copy(place, from, bytes);
        return;
    }
    const void *src[64], **list = s->nsrc <= HKI_COUNT(src) ? src : r->sources + r->port->ranks;
    for (uint32_t k = 0; k < s->nsrc; k++) {
        const hki_slice from = p->srcs[s->src + k];
        list[k] = from.buf == HKI_MSG ? (const uint8_t *)r->sources[k] + at
                                      : piece(r, from.buf, hki_slice_block(p, from, i), c);
    }
    if (s->kind == HKI_STEP_COPY && !s->scale) {
        if (list[0] != mine) hki_copy(mine, list[0], bytes);
        if (place) hki_copy(place, mine, bytes);
        return;
    }
    void *dst[2] = {mine, place};
    hki_fold_by(g->fold, dst, place ? 2 : 1, list, s->nsrc, elems, &p->call.red, s->scale);
}

static hki_go try_pieces(hki_run *r, const hki_step *s, uint32_t chunk)
{
    const hki_program *g = r->program;
    const size_t elems = run_elems(r, s->slice, 0, s->slice.n, chunk),
                 bytes = elems * g->elem_bytes;
    if (elems == 0) return HKI_GO;
    hki_places places = {0};
    hki_outgoing o;
    address(r, s, bytes, r->fingerprint, &o);
    hki_go go = s->kind == HKI_STEP_RECV
                    ? incoming(r, s->peer, bytes, r->fingerprint, &r->sources[0], NULL)
                    : HKI_GO;
    for (uint32_t k = 0; go == HKI_GO && k < s->nsrc; k++) {
        const hki_slice src = g->plan->srcs[s->src + k];
        if (src.buf == HKI_MSG)
            go = incoming(r, src.first, bytes, r->fingerprint, &r->sources[k], NULL);
    }
    if (go == HKI_GO && r->last_lent && s->kind != HKI_STEP_SEND)
        go = reclaimed(r, (uint32_t)(s - g->plan->steps), chunk);
    if (go == HKI_GO && s->nto) go = outgoing(r, &o, &places);
    if (go != HKI_GO) return go;
    size_t at = 0;
    for (uint32_t i = 0, n; i < s->slice.n; i += n) {
        n = run_length(r, s, i);
        const size_t e = run_elems(r, s->slice, i, n, chunk);
        if (e) move_piece(r, s, i, e, at, chunk, places.n ? (uint8_t *)places.at[0] + at : NULL);
        at += e * g->elem_bytes;
    }
    HKI_DEBUG_ASSERT(at == bytes);
#ifdef HOCKET_FAULTS
    if (s->nto) plant(r, &places, bytes);
#endif
    for (uint32_t k = 1; k < places.n; k++)
        hki_copy(places.at[k], places.at[0], bytes);
    return let_go(r, s, &o, chunk);
}

static hki_go try_token(hki_run *r, const hki_step *s, const hki_ready *y)
{
    const uint64_t fingerprint = fingerprint_of(r, y, 0);
    if (s->kind == HKI_STEP_POST) {
        hki_places places;
        hki_outgoing o;
        address(r, s, 0, fingerprint, &o);
        const hki_go go = outgoing(r, &o, &places);
        if (go == HKI_GO) r->port->ops->commit(r->port, &o);
        return go;
    }
    const void *data;
    const hki_go go = incoming(r, s->peer, 0, fingerprint, &data, NULL);
    if (go == HKI_GO) r->port->ops->release(r->port, s->peer);
    return go;
}

hki_go hki_step_try(hki_run *r, const hki_step *s, uint32_t chunk)
{
    const hki_ready *y = &r->program->steps[s - r->program->plan->steps];
    HKI_DEBUG_ASSERT(chunk < r->program->chunks);
    if (HKI_LIKELY(y->elems)) return try_single(r, s, y, chunk);
    if (y->encoded) return hki_step_encoded(r, s, chunk);
    if (s->kind >= HKI_STEP_POST) return chunk == 0 ? try_token(r, s, y) : HKI_GO;
    return try_pieces(r, s, chunk);
}
