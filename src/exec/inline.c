/* SPDX-License-Identifier: Apache-2.0
 * Runs steps in list order. This file also has what both executors need to begin and to end. */
#include "exec/operands.h"
#include "exec/step.h"

#include <string.h>

void hki_run_start(hki_run *r, const hki_program *g, hki_port *port, const void *in, void *out,
                   void *temp, void *done, uint64_t fingerprint)
{
    const uint32_t n = g->plan->nsteps;
    HKI_DEBUG_ASSERT(g->plan->call.ranks == port->ranks && g->plan->call.rank == port->rank);
    HKI_DEBUG_ASSERT((uintptr_t)done % sizeof(uint64_t) == 0);
    r->program = g;
    r->port = port;
    r->base[HKI_IN] = (uint8_t *)(uintptr_t)in;
    r->base[HKI_OUT] = out;
    r->base[HKI_TEMP] = temp;
    r->fingerprint = fingerprint;
    r->chunk = r->step = r->steps_done = 0;
    r->streams_from = UINT32_MAX;
    r->event = false;
    r->fast_path = g->fast_path;
    r->lends = 0;
    r->last_lent = 0;
    r->lent = done;
    r->done = (uint32_t *)(r->lent + (size_t)g->pipeline.depth * n);
    r->waiting_for = UINT32_MAX;
    r->waits_to_send = false;
    r->status = HK_OK;
    r->sent = r->expected = 0;
    r->origin = r->racing_origin = 0;
}

void hki_run_lend(hki_run *r, size_t in_bytes, size_t out_bytes, bool fetched)
{
    const hki_port_ops *ops = r->port->ops;
    HKI_DEBUG_ASSERT(!r->chunk && !r->step && !r->event);
    if (!ops->lendable) return;
    const bool in = in_bytes && ops->lendable(r->port, r->base[HKI_IN], in_bytes, fetched),
               out = out_bytes && ops->lendable(r->port, r->base[HKI_OUT], out_bytes, fetched);
    r->fetched = fetched;
    r->lends = (uint8_t)(in << HKI_IN | out << HKI_OUT);
    if (r->lends) r->fast_path = false;
    const hki_program *g = r->program;
    const size_t marks = hki_min(g->chunks, g->pipeline.depth) * g->plan->nsteps;
    if (r->lends) memset(r->lent, 0, marks * sizeof *r->lent);
}

hki_run_state hki_run_end(hki_run *r)
{
    /* No step was skipped or done twice. */
    HKI_DEBUG_ASSERT(r->steps_done == r->program->chunks * r->program->plan->nsteps);
    if (HKI_UNLIKELY(r->last_lent && !r->port->ops->settled(r->port, r->last_lent, true))) {
        r->waiting_for = r->port->holder;
        r->waits_to_send = true;
        return HKI_RUN_BLOCKED;
    }
    r->waiting_for = UINT32_MAX;
    return HKI_RUN_DONE;
}

hki_run_state hki_run_inline(hki_run *r)
{
    const hki_plan *p = r->program->plan;
    HKI_DEBUG_ASSERT(!r->event);
    if (HKI_LIKELY(r->fast_path)) {
        const hki_go go = hki_steps_fast_path(r);
        if (HKI_LIKELY(go == HKI_GO)) return HKI_RUN_DONE;
        return go == HKI_NOT_YET ? HKI_RUN_BLOCKED : HKI_RUN_FAILED;
    }
    if (r->program->pipeline.lag) {
        hki_run_hand_over(r);
        return hki_run_event(r);
    }
    while (r->chunk < r->program->chunks) {
        for (; r->step < p->nsteps; r->step++) {
            const hki_go go = hki_step_try(r, &p->steps[r->step], r->chunk);
            if (go != HKI_GO) return go == HKI_NOT_YET ? HKI_RUN_BLOCKED : HKI_RUN_FAILED;
            r->steps_done++;
        }
        r->chunk++;
        r->step = 0;
        if (r->lends && r->chunk < r->program->chunks)
            memset(marks_of(r, r->chunk), 0, p->nsteps * sizeof *r->lent);
    }
    return hki_run_end(r);
}

hki_run_state hki_run_send_first(hki_run *r)
{
    const hki_program *g = r->program;
    HKI_DEBUG_ASSERT(!r->event && !r->lends && !r->chunk);
    while (r->steps_done < hki_min(g->chunks, g->first_chunks) * g->first_sends) {
        const hki_go go = hki_step_try(r, &g->plan->steps[r->steps_done % g->first_sends],
                                       r->steps_done / g->first_sends);
        if (go != HKI_GO) return go == HKI_NOT_YET ? HKI_RUN_BLOCKED : HKI_RUN_FAILED;
        r->steps_done++;
        r->step += !g->pipeline.lag;
    }
    return HKI_RUN_DONE;
}

uint32_t hki_step_chunks_done(const hki_run *r, uint32_t step)
{
    const uint32_t first = r->program->first_sends;
    if (r->event) return r->done[step];
    if (!r->program->pipeline.lag) return r->chunk + (step < r->step);
    return step < first ? (r->steps_done + first - 1 - step) / first : 0; /* it has only sent */
}

bool hki_run_sent(const hki_run *r)
{
    const hki_program *g = r->program;
    for (uint32_t i = 0; g->unordered && i < g->last_send; i++)
        if (g->plan->steps[i].nto && hki_step_chunks_done(r, i) < g->chunks) return false;
    return !g->last_send || hki_step_chunks_done(r, g->last_send - 1) >= g->chunks;
}

hki_run_state hki_run_await(hki_run *r, uint32_t looks)
{
    const hki_go go = hki_step_await(r, looks);
    if (HKI_LIKELY(go == HKI_GO))
        return r->chunk && r->fast_path ? HKI_RUN_DONE : hki_run_inline(r);
    return go == HKI_NOT_YET ? HKI_RUN_BLOCKED : HKI_RUN_FAILED;
}
