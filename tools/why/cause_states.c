/* SPDX-License-Identifier: Apache-2.0
 * Explains a job that has neither a recorded failure nor a long wait. */
#include "why/cause.h"

#include <string.h>

/* Only its kernel's word counts here, because a busy rank may miss a query. */
static bool blame_state(cause *c, hk_flight_state state)
{
    bool any = false;
    for (flight_rank *r = c->job->ranks; r < c->job->ranks + c->job->n; r++) {
        if (!r->record || r->record->state != state) continue;
        cause_blame(c, r);
        any = true;
    }
    return any;
}

bool cause_from_bootstrap(cause *c)
{
    const flight_rank *waiter = NULL;
    for (flight_rank *r = c->job->ranks; r < c->job->ranks + c->job->n; r++) {
        const hk_flight_header *h = r->record ? &r->record->header : NULL;
        if (!h || !h->bootstrap_ns || r->record->now_ns - h->bootstrap_ns < CAUSE_HANG_NS) continue;
        if (!waiter || h->missing_rank != HK_STATUS_NO_RANK) waiter = r;
    }
    if (!waiter) return false;
    const hk_flight_header *h = &waiter->record->header;
    char time[24];
    cause_duration((double)(waiter->record->now_ns - h->bootstrap_ns) / 1e9, time);
    if (h->missing_rank == HK_STATUS_NO_RANK) {
        cause_say(c->sentence, "Rank %u has been in bootstrap for %s.", waiter->rank, time);
        cause_say(c->advice, "Run `hocket why` on the host of rank 0, which knows who is missing.");
        return true;
    }
    c->kind = CAUSE_LATE;
    c->missing_rank = h->missing_rank;
    cause_say(c->sentence, "Rank %u %s late: rank %u %swaited %s for it to join %s of %u ranks.",
              h->missing_rank, c->job->running ? "is" : "was", waiter->rank,
              c->job->running ? "has " : "", time,
              waiter->record->ncomms ? "a new communicator" : "the bootstrap", h->bootstrap_ranks);
    cause_say(c->advice, "Check that it was started, and that it can reach %s.", waiter->host);
    return true;
}

static void explain_healthy(cause *c)
{
    const flight_rank *waiter = NULL;
    uint64_t longest_ns = CAUSE_HANG_NS;
    for (flight_rank *r = c->job->ranks; r < c->job->ranks + c->job->n; r++) {
        const hk_flight_comm *wait = flight_rank_wait(r);
        if (!wait || !wait->awaited || flight_waited_ns(r, wait) < longest_ns) continue;
        waiter = r;
        longest_ns = flight_waited_ns(r, wait);
    }
    cause_say(c->sentence, "No rank %s", waiter ? "is missing from a call" : "is blocked.");
    if (waiter) {
        const hk_flight_call *call = &flight_rank_wait(waiter)->call;
        char text[HK_TOOL_TEXT], time[24];
        cause_say(c->sentence, ", but rank %u has been in %s for %s.", waiter->rank,
                  flight_call_text(c->job, call->comm, &call->signature, call->seq, text),
                  cause_duration((double)longest_ns / 1e9, time));
    }
    cause_say(c->advice, "If the job is slow, see `hocket top` and `hocket doctor`.");
}

/* Returns the only rank that was not in a call, or else the only one that had not begun to wait. */
static const flight_rank *odd_rank(const flight_job *job)
{
    const flight_rank *outside = NULL, *brief = NULL;
    size_t outsiders = 0, briefs = 0;
    for (flight_rank *r = job->ranks; r < job->ranks + job->n; r++) {
        const hk_flight_call *last = flight_rank_last_call(r);
        const hk_flight_comm *wait = flight_rank_wait(r);
        if (wait) continue;
        if (last && last->status == HK_FLIGHT_PENDING) {
            brief = r;
            briefs++;
        } else {
            outside = r;
            outsiders++;
        }
    }
    if (job->n < 2) return NULL;
    return outsiders == 1 ? outside : !outsiders && briefs == 1 ? brief : NULL;
}

/* Launchers kill all ranks when one dies, often before any has noticed the death. */
static void explain_killed(cause *c)
{
    const flight_rank *first = odd_rank(c->job);
    if (first && first->state != HK_FLIGHT_EXITED) {
        memset(c->is_culprit, 0, c->job->n);
        cause_blame(c, first);
        cause_begin(c, CAUSE_DIED, "probably died first", "");
        cause_say(c->sentence, ": the job was killed while all other ranks waited for it.");
    } else {
        cause_begin(c, CAUSE_DIED, "died", "died");
        cause_say(c->sentence, ", and no rank had noticed a failure or waited long.");
    }
    cause_say(c->advice, "The launcher's output tells whether a rank ended first, or the job was "
                         "killed as a whole. Look for the OOM killer in `dmesg` too.");
}

void cause_from_states(cause *c)
{
    if (blame_state(c, HK_FLIGHT_STOPPED)) {
        cause_begin(c, CAUSE_STOPPED, "is stopped.", "are stopped.");
    } else if (blame_state(c, HK_FLIGHT_DEAD)) {
        if (!c->job->running) return explain_killed(c);
        cause_begin(c, CAUSE_DIED, "died.", "died.");
    } else if (!c->job->running && blame_state(c, HK_FLIGHT_EXITED)) {
        cause_begin(c, CAUSE_OTHER, "exited", "exited");
        cause_say(c->sentence, " with a call pending, or after an earlier failure.");
    } else if (!cause_from_bootstrap(c)) {
        explain_healthy(c);
    }
}
