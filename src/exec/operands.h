/* SPDX-License-Identifier: Apache-2.0
 * How a step finds its operands: messages, room for messages, and pieces of buffers. These
 * functions are in a header because small steps cannot afford to call them. */
#ifndef HKI_OPERANDS_H
#define HKI_OPERANDS_H

#include "exec/exec.h"

/* The message lacks the expected length or fingerprint. Returns HKI_GO if only its origin differs,
 * and the two do not race. */
hki_go hki_step_mismatch(hki_run *, uint32_t peer, const hki_msg *, size_t bytes,
                         uint64_t fingerprint);

/* ---- Why a step cannot go on */

static inline hki_go lacking(hki_run *r, uint32_t peer, bool to_send)
{
    r->waiting_for = peer;
    r->waits_to_send = to_send;
    return HKI_NOT_YET;
}

static inline hki_go broken(hki_run *r, hk_status status, uint32_t culprit)
{
    HKI_DEBUG_ASSERT(status && culprit < r->port->ranks);
    r->status = status;
    r->culprit = culprit;
    return HKI_BROKEN;
}

/* ---- Messages */

/* The fingerprint of a step's message. */
static inline uint64_t fingerprint_of(const hki_run *r, const hki_ready *y, uint32_t chunk)
{
    return chunk ? r->fingerprint : r->fingerprint + y->counts;
}

/* The message a step reads from peer, checked: it must be of this very call and of the length this
 * rank expects. */
static inline hki_go incoming(hki_run *r, uint32_t peer, size_t bytes, uint64_t fingerprint,
                              const void **data, bool *placed)
{
    hki_msg m;
    const hki_go go = r->port->ops->peek(r->port, peer, &m);
    if (HKI_LIKELY(go == HKI_GO)) {
        if (HKI_UNLIKELY(((m.fingerprint ^ fingerprint) & m.mask) || m.bytes != bytes) &&
            hki_step_mismatch(r, peer, &m, bytes, fingerprint) != HKI_GO)
            return HKI_BROKEN;
        if (HKI_UNLIKELY(m.placed && !placed))
            return broken(r, HK_CORRUPT, peer); /* no place was posted there */
        if (placed) *placed = m.placed;
        *data = m.data;
        return HKI_GO;
    }
    return go == HKI_NOT_YET ? lacking(r, peer, false)
                             : broken(r, r->port->status, r->port->culprit);
}

static inline hki_go outgoing(hki_run *r, const hki_outgoing *o, hki_places *places)
{
    places->at = r->places;
    const hki_go go = r->port->ops->reserve(r->port, o, places);
    HKI_DEBUG_ASSERT(go != HKI_GO || (places->n <= o->n && places->cached <= places->n));
    if (HKI_LIKELY(go == HKI_GO)) return go;
    return go == HKI_NOT_YET ? lacking(r, r->port->holder, true)
                             : broken(r, r->port->status, r->port->culprit);
}

/* Field by field: a structure built whole and copied stalls on its own stores. */
static inline void address(const hki_run *r, const hki_step *s, size_t bytes, uint64_t fingerprint,
                           hki_outgoing *o)
{
    o->peers = r->program->plan->peers + s->to;
    o->n = s->nto;
    o->bytes = bytes;
    o->fingerprint = fingerprint;
    o->lent = o->posted = NULL;
    o->ordinal = NULL;
    o->stored = o->marked = false;
}

/* Returns the marks of a chunk's zero-copy sends, by step. */
static inline uint64_t *marks_of(const hki_run *r, uint32_t chunk)
{
    return r->lent + (size_t)(chunk % r->program->pipeline.depth) * r->program->plan->nsteps;
}

/* Lets go of what was read and sends what was written. */
static inline hki_go let_go(hki_run *r, const hki_step *s, const hki_outgoing *o, uint32_t chunk)
{
    const hki_plan *p = r->program->plan;
    if (s->kind == HKI_STEP_RECV) r->port->ops->release(r->port, s->peer);
    for (uint32_t k = 0; k < s->nsrc; k++)
        if (p->srcs[s->src + k].buf == HKI_MSG)
            r->port->ops->release(r->port, p->srcs[s->src + k].first);
    if (HKI_UNLIKELY(r->port->status)) return broken(r, r->port->status, r->port->culprit);
    if (!s->nto) return HKI_GO;
    const uint64_t mark = r->port->ops->commit(r->port, o);
    HKI_DEBUG_ASSERT(!mark || r->lends); /* else there is no room for the mark */
    if (HKI_UNLIKELY(mark != 0)) marks_of(r, chunk)[s - p->steps] = r->last_lent = mark;
    return HKI_GO;
}

/* ---- Buffers */

static inline uint8_t *here(const hki_run *r, uint8_t buf, size_t at, uint32_t chunk)
{
    const hki_program *g = r->program;
    if (r->fast_path) return r->base[buf] + at;
    if (buf == HKI_TEMP)
        return r->base[buf] + (r->event ? chunk % g->pipeline.depth * g->temp_bytes : 0) + at;
    return r->base[buf] + at + chunk * g->w * g->elem_bytes;
}

static inline size_t elems_of(const hki_program *g, size_t elems, uint32_t chunk)
{
    if (g->one_piece) return elems;
    const size_t from = chunk * g->w;
    return elems <= from ? 0 : hki_min(elems - from, g->w);
}

/* Elements of block b of a buffer that fall in chunk c. */
static inline size_t piece_elems(const hki_program *g, uint8_t buf, uint32_t b, uint32_t c)
{
    return elems_of(g, g->plan->blocks[buf].len[b], c);
}

static inline uint8_t *piece(const hki_run *r, uint8_t buf, uint32_t b, uint32_t c)
{
    return here(r, buf, r->program->plan->blocks[buf].off[b] * r->program->elem_bytes, c);
}

/* What an earlier step lent of the memory that this one writes must have been read. */
static inline hki_go reclaimed(hki_run *r, uint32_t i, uint32_t chunk)
{
    const hki_hazards *h = &r->program->plan->hazards;
    const uint64_t *lent = marks_of(r, chunk);
    HKI_DEBUG_ASSERT(r->lends);
    for (uint32_t j = h->at[i]; j < h->at[i + 1]; j++)
        if (lent[h->pred[j]] && !r->port->ops->settled(r->port, lent[h->pred[j]], false))
            return lacking(r, r->port->holder, true);
    return HKI_GO;
}

#endif
