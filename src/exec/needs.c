/* SPDX-License-Identifier: Apache-2.0
 * Finds out whether a blocked run still depends on a given peer. */
#include "exec/operands.h"
#include "exec/step.h"

/* Steps on blocks that ended in an earlier chunk send and receive nothing. */
static bool transfers(const hki_program *g, const hki_step *s, uint32_t chunk)
{
    const size_t elems = g->steps[s - g->plan->steps].elems;
    if (s->kind >= HKI_STEP_POST) return chunk == 0;
    if (elems) return elems_of(g, elems, chunk);
    for (uint32_t k = 0; k < s->slice.n; k++)
        if (piece_elems(g, s->slice.buf, hki_slice_block(g->plan, s->slice, k), chunk)) return true;
    return false;
}

static bool sends_to(const hki_plan *plan, const hki_step *s, uint32_t peer)
{
    for (uint32_t k = 0; k < s->nto; k++)
        if (plan->peers[s->to + k] == peer) return true;
    return false;
}

bool hki_run_needs(const hki_run *r, uint32_t peer)
{
    const hki_program *g = r->program;
    bool receives = false;
    for (uint32_t i = 0; i < g->plan->nsteps; i++) {
        const hki_step *s = &g->plan->steps[i];
        const uint32_t c = hki_step_chunks_done(r, i);
        if (c >= hki_program_window_end(g, r->chunk) || !transfers(g, s, c)) continue;
        if (sends_to(g->plan, s, peer)) return true;
        receives |= hki_step_receives_from(g->plan, s, peer);
    }
    hki_msg message;
    return receives && r->port->ops->peek(r->port, peer, &message) != HKI_GO;
}
