/* SPDX-License-Identifier: Apache-2.0
 * Makes a plan right for messages that are encoded between hosts. */
#include "plan/plan.h"

/* Moves the peers of other hosts to the front, and returns how many there are. */
static uint32_t part_peers(hki_plan *p, const hki_step *s)
{
    uint32_t *peer = p->peers + s->to, far = 0;
    for (uint32_t i = 0; i < s->nto; i++)
        if (hki_call_encodes(&p->call, peer[i])) {
            const uint32_t to = peer[i];
            for (uint32_t k = i; k > far; k--) /* they keep their order */
                peer[k] = peer[k - 1];
            peer[far++] = to;
        }
    return far;
}

static bool is_mixed(const hki_plan *p, const hki_step *s)
{
    uint32_t far = 0;
    for (uint32_t i = 0; i < s->nto; i++)
        far += hki_call_encodes(&p->call, p->peers[s->to + i]);
    return far && far < s->nto && s->kind < HKI_STEP_POST;
}

/* Other hosts come first, so that this one gets the value as they do. */
static void part_steps(hki_plan *p)
{
    uint32_t more = 0;
    for (uint32_t i = 0; i < p->nsteps; i++)
        more += is_mixed(p, &p->steps[i]);
    if (!more) return;
    const uint32_t all = p->nsteps + more;
    if (!HKI_RESERVE(p->steps, p->nsteps, more, p->steps_room)) {
        hki_plan_no_memory(p);
        return;
    }
    for (uint32_t i = p->nsteps, at = all; i-- > 0;) {
        hki_step s = p->steps[i];
        if (is_mixed(p, &s)) {
            const uint32_t far = part_peers(p, &s);
            p->steps[--at] = (hki_step){.kind = HKI_STEP_SEND,
                                        .stage = s.stage,
                                        .slice = s.slice,
                                        .src = s.src,
                                        .to = s.to + far,
                                        .nto = s.nto - far};
            s.nto = far;
        }
        p->steps[--at] = s;
    }
    p->nsteps = all;
}

/* A part of the output that is sent and not written any more is a result: the copy onto itself
 * leaves here what the others decode. */
static void round_results(hki_plan *p)
{
    const uint32_t n = p->blocks[HKI_OUT].n;
    if (!hki_has_out(&p->call)) return;
    bool *later = hki_alloc(n * sizeof *later); /* is the block written by a later step? */
    if (!later || !HKI_RESERVE(p->srcs, p->nsrcs, p->nsteps, p->srcs_room)) hki_plan_no_memory(p);
    for (uint32_t i = p->nsteps; i-- > 0 && !p->status;) {
        hki_step *s = &p->steps[i];
        if (s->kind >= HKI_STEP_POST || s->slice.buf != HKI_OUT) continue;
        bool last = false;
        for (uint32_t k = 0; k < s->slice.n; k++)
            last = last || !later[hki_slice_block(p, s->slice, k)];
        if (s->kind == HKI_STEP_SEND && last && hki_step_encodes(p, s)) {
            s->kind = HKI_STEP_COPY;
            s->src = p->nsrcs;
            s->nsrc = 1;
            p->srcs[p->nsrcs++] = s->slice;
        }
        for (uint32_t k = 0; k < s->slice.n && s->kind != HKI_STEP_SEND; k++)
            later[hki_slice_block(p, s->slice, k)] = true;
    }
    hki_free(later);
}

hk_status hki_plan_encode(hki_plan *p)
{
    if (p->status || !p->call.codec) return p->status;
    HKI_ASSERT(!p->hazards.ready);
    part_steps(p);
    if (!p->status) round_results(p);
    return p->status;
}
