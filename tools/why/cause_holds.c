/* SPDX-License-Identifier: Apache-2.0
 * Explains that a call holds back another of its rank. The wait-for graph cannot show that, since
 * a call that is held back counts as made. */
#include "why/cause.h"

#include "failure/text.h"

#include <string.h>

/* Returns NULL if the record no longer has the call. */
static const hk_flight_call *find_call(const hk_flight *f, uint32_t short_number)
{
    for (uint32_t age = 0; age < f->ncalls; age++)
        if (HK_FLIGHT_HOLD_NUMBER(f->header.now.calls - age) == short_number)
            return &f->calls[f->ncalls - 1 - age];
    return NULL;
}

/* Returns the longest wait with a hold, and sets its rank. `of_messages`: by a send or receive. */
static const hk_flight_comm *longest_hold(const flight_job *job, bool of_messages,
                                          const flight_rank **rank)
{
    const hk_flight_comm *longest = NULL;
    uint64_t longest_ns = 0;
    for (const flight_rank *r = job->ranks; r < job->ranks + job->n; r++)
        for (uint32_t k = 0; r->record && k < r->record->ncomms; k++) {
            const hk_flight_comm *wait = &r->record->comms[k];
            const uint64_t ns = flight_waited_ns(r, wait);
            if (!wait->hold.reason || wait->hold.reason >= HK_FLIGHT_HOLD_REASONS ||
                ns <= longest_ns)
                continue;
            const hk_flight_call *earlier = find_call(r->record, wait->hold.earlier);
            if (of_messages && earlier && hki_op_is_collective(earlier->signature.op)) continue;
            longest = wait;
            longest_ns = ns;
            *rank = r;
        }
    return longest;
}

void cause_from_holds(cause *c)
{
    if (c->finding != FOUND_SLOW_CALL && c->finding != FOUND_UNEXPLAINED) return;
    const flight_rank *r = NULL;
    const hk_flight_comm *wait = longest_hold(c->job, true, &r);
    if (!wait || !flight_is_awaited(r, wait) || flight_waited_ns(r, wait) < CAUSE_HANG_NS) return;
    memset(c->is_culprit, 0, c->job->n);
    c->calls[0] = wait->call;
    c->ns = flight_waited_ns(r, wait);
    cause_blame(c, FOUND_HELD_BACK, r);
}

void cause_say_hold(cause *c)
{
    const bool is_hang = c->kind >= CAUSE_LATE || c->finding == FOUND_SLOW_CALL;
    const flight_rank *r = NULL;
    const hk_flight_comm *wait = longest_hold(c->job, c->finding == FOUND_HELD_BACK, &r);
    if (!is_hang || !wait) return;
    char earlier[HK_TOOL_TEXT] = "an earlier call", later[HK_TOOL_TEXT] = "a later call";
    char text[CAUSE_TEXT];
    const hk_flight_call *call = find_call(r->record, wait->hold.earlier);
    if (call) flight_call_text(c->job, r, call, earlier);
    call = find_call(r->record, wait->hold.later);
    if (call) flight_call_text(c->job, r, call, later);
    hki_hold_text(&(hki_writer){text, sizeof text, 0}, wait->hold.reason, r->rank, earlier, later);
    cause_say(c->advice, "%s.%s", text, c->finding == FOUND_HELD_BACK ? "" : " ");
}
