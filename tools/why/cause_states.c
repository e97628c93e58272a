/* SPDX-License-Identifier: Apache-2.0
 * Explains a job that has neither a recorded failure nor a long wait. */
#include "why/cause.h"

/* Only its kernel's word counts here, because a busy rank may miss a query. */
static bool blame_state(cause *c, hk_flight_state state, cause_finding finding)
{
    for (flight_rank *r = c->job->ranks; r < c->job->ranks + c->job->n; r++)
        if (r->record && r->record->state == state && !r->record->header.copied_unix_ns &&
            r->record->header.exited != HK_FLIGHT_CLOSED_CLEANLY)
            cause_blame(c, finding, r);
    return c->finding == finding;
}

static void explain_healthy(cause *c)
{
    const flight_rank *latest = NULL;
    for (flight_rank *r = c->job->ranks; r < c->job->ranks + c->job->n; r++) {
        if (r->record && (!latest || flight_rank_idle_ns(r) < flight_rank_idle_ns(latest)))
            latest = r;
        const hk_flight_comm *wait = flight_rank_wait(r);
        const uint64_t ns = wait && wait->awaited ? flight_waited_ns(r, wait) : 0;
        if (ns < CAUSE_HANG_NS || ns < c->ns) continue;
        c->finding = FOUND_SLOW_CALL;
        c->ranks[0] = r->rank;
        c->calls[0] = wait->call;
        c->ns = ns;
    }
    if (c->finding || !latest || (c->ns = flight_rank_idle_ns(latest)) < CAUSE_HANG_NS) return;
    c->finding = FOUND_IDLE;
    c->text = flight_rank_idle_bound(latest);
}

/* For a long wait whose peer has no record here. */
static bool explain_remote_wait(cause *c)
{
    for (const flight_rank *r = c->job->ranks; r < c->job->ranks + c->job->n; r++) {
        const hk_flight_comm *wait = flight_rank_wait(r);
        const flight_rank *peer = wait ? flight_job_find(c->job, wait->peer.token) : NULL;
        if (!peer || peer->record || !wait->awaited || flight_waited_ns(r, wait) < CAUSE_HANG_NS)
            continue;
        c->calls[0] = wait->call;
        c->ranks[1] = peer->rank;
        return true;
    }
    return false;
}

void cause_from_states(cause *c)
{
    bool all_killed = c->job->size > 1;
    for (flight_rank *r = c->job->ranks; r < c->job->ranks + c->job->n; r++)
        all_killed &= !r->record || r->record->state == HK_FLIGHT_DEAD;
    if (all_killed && explain_remote_wait(c)) return cause_blame(c, FOUND_UNEXPLAINED, NULL);
    if (!c->job->running && cause_from_termination(c)) return;
    if (all_killed) return cause_blame(c, FOUND_TERMINATED, NULL);
    if (blame_state(c, HK_FLIGHT_STOPPED, FOUND_STOPPED)) return;
    if (blame_state(c, HK_FLIGHT_DEAD, FOUND_DEATH)) return;
    if (!c->job->running && blame_state(c, HK_FLIGHT_EXITED, FOUND_UNCLEAN_EXIT)) return;
    for (const flight_rank *r = c->job->ranks; r < c->job->ranks + c->job->n; r++)
        if (!c->job->running && r->record && r->record->outlives_job) {
            c->first = r;
            return cause_blame(c, FOUND_STILL_RUNNING, NULL);
        }
    if (!cause_from_bootstrap(c)) explain_healthy(c);
}
