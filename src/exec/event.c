/* SPDX-License-Identifier: Apache-2.0
 *
 * The event-driven executor. Each call goes through the iterations (plan/pipeline.h) in flight, the
 * oldest first, and through their steps in list order. It runs every step for which this holds:
 *   - It is done for all earlier chunks.
 *   - Its hazards in the same chunk are done. Different chunks do not conflict: they contain
 *     different elements, and each has its own temporary blocks.
 *   - If it sends, all earlier sends are done, because sends share one ring of slots.
 *   - If it receives from a rank, all earlier receives from that rank are done, because a lane is
 *     first in, first out.
 * While it goes through the steps, it remembers only which sends and receives it has passed over.
 * This is enough to keep the order. */
#include "exec/operands.h"
#include "exec/step.h"

#include <string.h>

#define NO_ITERATION UINT32_MAX

void hki_run_hand_over(hki_run *r)
{
    const uint32_t k = r->chunk % r->program->pipeline.depth;
    if (r->event) return;
    for (uint32_t i = 0; i < r->program->plan->nsteps; i++)
        r->done[i] = hki_step_chunks_done(r, i);
    r->event = true;
    r->fast_path = false;
    if (r->chunk >= r->program->chunks) return; /* only lent memory is waited for */
    /* An inline run keeps its temporary blocks in place 0; they move along with a half-done
     * chunk. */
    const size_t temp = r->program->temp_bytes;
    if (k != 0 && r->step != 0 && temp)
        memcpy(r->base[HKI_TEMP] + k * temp, r->base[HKI_TEMP], temp);
}

void hki_run_switch(hki_run *r, const hki_program *g)
{
    HKI_DEBUG_ASSERT(!r->steps_done && !g->temp_bytes);
    r->program = g;
    r->done = (uint32_t *)(r->lent + (size_t)g->pipeline.depth * g->plan->nsteps);
    r->event = false;
    memset(r->lent, 0, hki_program_done_bytes(g));
    hki_run_hand_over(r);
}

static bool hazards_done(const hki_run *r, uint32_t chunk, uint32_t i)
{
    const hki_hazards *h = &r->program->plan->hazards;
    for (uint32_t j = h->at[i]; j < h->at[i + 1]; j++)
        if (r->done[h->pred[j]] <= chunk) return false;
    return true;
}

/* Lanes that the scan has passed over with a receive undone carry the scan's number in run->marks;
 * the entry past the last rank holds the number itself. */
typedef struct passed {
    uint32_t *marks, now;
    bool sends;
} passed;

static passed new_scan(const hki_run *r)
{
    uint32_t *number = &r->marks[r->port->ranks];
    if (++*number == 0) { /* wrapped: old marks could be taken for new ones */
        memset(r->marks, 0, r->port->ranks * sizeof *r->marks);
        *number = 1;
    }
    return (passed){.marks = r->marks, .now = *number};
}

static bool lane_free(passed *p, uint32_t peer, bool mark)
{
    const bool is_free = p->marks[peer] != p->now;
    if (mark) p->marks[peer] = p->now;
    return is_free;
}

static bool lanes_free(passed *p, const hki_plan *plan, const hki_step *s, bool mark)
{
    if (s->kind == HKI_STEP_RECV || s->kind == HKI_STEP_AWAIT) return lane_free(p, s->peer, mark);
    bool all = true;
    for (uint32_t k = 0; s->kind == HKI_STEP_REDUCE && k < s->nsrc; k++) {
        const hki_slice src = plan->srcs[s->src + k];
        if (src.buf == HKI_MSG && !lane_free(p, src.first, mark)) all = false;
    }
    return all;
}

static hki_go try_in_order(hki_run *r, uint32_t i, passed *p)
{
    const hki_plan *plan = r->program->plan;
    const hki_step *s = &plan->steps[i];
    const uint32_t chunk = r->done[i], waited = r->waiting_for;
    const bool to_send = r->waits_to_send;
    if (chunk >= hki_program_window_end(r->program, r->chunk) || (s->nto && p->sends) ||
        !hazards_done(r, chunk, i) || !lanes_free(p, plan, s, false))
        return HKI_NOT_YET;
    if (r->lends) marks_of(r, chunk)[i] = 0;
    const hki_go go = hki_step_try(r, s, chunk);
    if (go == HKI_NOT_YET && waited != UINT32_MAX) {
        r->waiting_for = waited;
        r->waits_to_send = to_send;
    } /* report the first */
    return go;
}

static uint32_t iteration_of(const hki_run *r, uint32_t i)
{
    const hki_program *g = r->program;
    if (r->done[i] >= g->chunks) return NO_ITERATION;
    return r->done[i] + g->plan->steps[i].stage * g->pipeline.lag;
}

/* Tries the steps that are due in `*iteration`, and advances it to the next in which any is.
 * Returns false if the run has failed. */
static bool scan(hki_run *r, uint32_t *iteration, passed *p)
{
    const hki_plan *plan = r->program->plan;
    uint32_t next = NO_ITERATION, oldest = r->program->chunks;
    for (uint32_t i = 0; i < plan->nsteps; i++) {
        if (iteration_of(r, i) == *iteration) {
            const hki_go go = try_in_order(r, i, p);
            if (go == HKI_BROKEN) return false;
            if (go == HKI_GO) {
                r->done[i]++;
                r->steps_done++;
            } else {
                p->sends |= plan->steps[i].nto && !r->program->unordered;
                lanes_free(p, plan, &plan->steps[i], true);
            }
        }
        if (iteration_of(r, i) > *iteration) next = (uint32_t)hki_min(next, iteration_of(r, i));
        oldest = (uint32_t)hki_min(oldest, r->done[i]);
    }
    r->chunk = oldest;
    *iteration = next;
    return true;
}

static hki_run_state run_until(hki_run *r, uint32_t end_iteration)
{
    const uint32_t chunks = r->program->chunks;
    uint32_t before;
    HKI_DEBUG_ASSERT(r->event);
    do {
        before = r->steps_done;
        r->waiting_for = UINT32_MAX;
        passed p = new_scan(r);
        for (uint32_t iteration = r->chunk; iteration < end_iteration;)
            if (!scan(r, &iteration, &p)) return HKI_RUN_FAILED;
    } while (r->steps_done != before && r->chunk < chunks);
    return r->chunk >= chunks ? hki_run_end(r) : HKI_RUN_BLOCKED;
}

hki_run_state hki_run_event(hki_run *r) { return run_until(r, NO_ITERATION); }

hki_run_state hki_run_event_bounded(hki_run *r, uint32_t chunks)
{
    return run_until(r, r->chunk + r->program->pipeline.depth + chunks);
}
