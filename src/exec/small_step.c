/* SPDX-License-Identifier: Apache-2.0
 * Specialized steps for small calls. Any other step goes to hki_step_try. Each is a function of its
 * own, so that it has the registers to itself. */
#include "exec/step.h"

#include "exec/operands.h"

static inline unsigned small_kind(const hki_run *r, const hki_ready *y)
{
#ifdef HOCKET_FAULTS /* which are planted on the general way */
    return HKI_NOT_SMALL;
#else
    return y->bytes <= r->port->small_bytes ? y->small : HKI_NOT_SMALL;
#endif
}

static __attribute__((noinline)) hki_go small_send(hki_run *r, const hki_step *s,
                                                   const hki_ready *y)
{
    const hki_program *g = r->program;
    hki_port *port = r->port;
    uint8_t *mine = r->base[s->slice.buf] + y->at;
    const uint8_t *from = s->kind == HKI_STEP_COPY
                              ? r->base[g->plan->srcs[s->src].buf] + g->src_at[s->src]
                              : mine;
    const hki_go gone = port->ops->send(port, g->plan->peers + s->to, s->nto, from, y->bytes,
                                        r->fingerprint + y->counts);
    if (HKI_UNLIKELY(gone != HKI_GO))
        return gone == HKI_NOT_YET ? lacking(r, port->holder, true)
                                   : broken(r, port->status, port->culprit);
    if (from != mine) hki_copy_any(mine, from, y->bytes);
    return HKI_GO;
}

static inline hki_go small_copy(hki_run *r, const hki_step *s, const hki_ready *y)
{
    const hki_program *g = r->program;
    hki_copy_any(r->base[s->slice.buf] + y->at,
                 r->base[g->plan->srcs[s->src].buf] + g->src_at[s->src], y->bytes);
    return HKI_GO;
}

/* The payload of the message from peer, which is looked for up to `looks` times, or NULL. */
static inline const void *look(hki_run *r, uint32_t peer, const hki_ready *y, uint32_t looks)
{
    const void *data;
    while (!(data = r->port->ops->glance(r->port, peer, y->bytes, r->fingerprint + y->counts)))
        if (--looks == 0) return NULL;
    return data;
}

/* What can be known before the messages come is found out before. */
static inline __attribute__((always_inline)) hki_go reduce_when_there(hki_run *r, const hki_step *s,
                                                                      const hki_ready *y,
                                                                      uint32_t looks)
{
    const hki_program *g = r->program;
    const hki_slice *const src = g->plan->srcs + s->src;
    const size_t *at = g->src_at + s->src;
    const void **from = r->sources;
    const uint32_t n = s->nsrc;
    const bool few = y->elems <= HKI_FEW && g->fold.few && hki_fp_plain();
    void *dst = r->base[s->slice.buf] + y->at;
    for (uint32_t k = 0; k < n; k++) {
        from[k] = src[k].buf == HKI_MSG ? look(r, src[k].first, y, looks)
                                        : r->base[src[k].buf] + at[k];
        if (!from[k]) return hki_step_try(r, s, 0);
    }
    if (few)
        g->fold.few(dst, from, n, y->elems, &g->plan->call.red, s->scale);
    else
        hki_fold_by(g->fold, &dst, 1, from, n, y->elems, &g->plan->call.red, s->scale);
    for (uint32_t k = 0; k < n; k++)
        if (src[k].buf == HKI_MSG) r->port->ops->release(r->port, src[k].first);
    return HKI_GO;
}

static inline __attribute__((always_inline)) hki_go recv_when_there(hki_run *r, const hki_step *s,
                                                                    const hki_ready *y,
                                                                    uint32_t looks)
{
    const void *from = look(r, s->peer, y, looks);
    if (!from) return hki_step_try(r, s, 0);
    hki_copy_any(r->base[s->slice.buf] + y->at, from, y->bytes);
    r->port->ops->release(r->port, s->peer);
    return HKI_GO;
}

static __attribute__((noinline)) hki_go small_reduce(hki_run *r, const hki_step *s,
                                                     const hki_ready *y)
{
    return reduce_when_there(r, s, y, 1);
}
static __attribute__((noinline)) hki_go small_recv(hki_run *r, const hki_step *s,
                                                   const hki_ready *y)
{
    return recv_when_there(r, s, y, 1);
}

static hki_go end_fast_path(hki_run *r)
{
    r->chunk = 1;
    r->step = 0;
    r->steps_done = r->program->plan->nsteps;
    r->waiting_for = UINT32_MAX;
    return HKI_GO;
}

/* Copies of reduce and receive with their own branches, which always go the same way: a CPU forgets
 * what they did over an uncertain number of looks. */
static inline hki_go await_small(hki_run *r, uint32_t looks)
{
    const uint32_t i = r->step;
    const hki_step *s = r->program->plan->steps + i;
    const hki_ready *y = r->program->steps + i;
    const hki_go go = y->small == HKI_SMALL_REDUCE ? reduce_when_there(r, s, y, looks)
                                                   : recv_when_there(r, s, y, looks);
    if (HKI_UNLIKELY(go != HKI_GO)) return go;
    r->step = r->steps_done = i + 1;
    return HKI_LIKELY(i + 1 == r->program->plan->nsteps) ? end_fast_path(r) : HKI_GO;
}

hki_go hki_step_await(hki_run *r, uint32_t looks)
{
    HKI_DEBUG_ASSERT(looks && !r->event);
    const hki_ready *y = r->program->steps + r->step;
    if (HKI_LIKELY(r->fast_path && small_kind(r, y) >= HKI_SMALL_REDUCE))
        return await_small(r, looks);
    hki_msg m;
    for (; looks; looks--)
        if (r->waits_to_send || r->port->ops->peek(r->port, r->waiting_for, &m) != HKI_NOT_YET)
            return HKI_GO;
    return HKI_NOT_YET;
}

hki_go hki_steps_fast_path(hki_run *r)
{
    const hki_program *g = r->program;
    const hki_step *s = g->plan->steps;
    const hki_ready *y = g->steps;
    const uint32_t n = g->chunks ? g->plan->nsteps : 0;
    HKI_DEBUG_ASSERT(g->fast_path && !r->lends && !r->event && !r->chunk);
    for (uint32_t i = r->step; i < n; i++) {
        const unsigned small = small_kind(r, y + i);
        const hki_go go = small == HKI_SMALL_SEND     ? small_send(r, s + i, y + i)
                          : small == HKI_SMALL_REDUCE ? small_reduce(r, s + i, y + i)
                          : small == HKI_SMALL_RECV   ? small_recv(r, s + i, y + i)
                          : small == HKI_SMALL_COPY   ? small_copy(r, s + i, y + i)
                                                      : hki_step_try(r, s + i, 0);
        if (HKI_UNLIKELY(go != HKI_GO)) {
            r->step = r->steps_done = i;
            return go;
        }
    }
    return end_fast_path(r);
}
