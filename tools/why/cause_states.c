/* SPDX-License-Identifier: Apache-2.0
 * Explains a job that has neither a recorded failure nor a long wait. */
#include "why/cause.h"

#define MAX_MISSING_RANK 8192

/* Only its kernel's word counts here, because a busy rank may miss a query. */
static bool blame_state(cause *c, hk_flight_state state, cause_finding finding)
{
    for (flight_rank *r = c->job->ranks; r < c->job->ranks + c->job->n; r++)
        if (r->record && r->record->state == state && !r->record->header.copied_unix_ns &&
            r->record->header.exited != HK_FLIGHT_CLOSED_CLEANLY)
            cause_blame(c, finding, r);
    return c->finding == finding;
}

static uint64_t starting_ns(const flight_rank *r)
{
    const hk_flight_header *h = r->record ? &r->record->header : NULL;
    const uint64_t since_ns = !h ? 0 : h->bootstrap_ns ? h->bootstrap_ns : h->stage_ns;
    return since_ns && r->record->now_ns > since_ns ? r->record->now_ns - since_ns : 0;
}

/* Returns the rank that has been starting for long, and rather one that knows who is missing. */
static const flight_rank *starting_rank(const flight_job *job)
{
    const flight_rank *found = NULL;
    for (const flight_rank *r = job->ranks; r < job->ranks + job->n; r++)
        if (starting_ns(r) >= CAUSE_HANG_NS &&
            (!found || r->record->header.missing_rank != HK_STATUS_NO_RANK))
            found = r;
    return found;
}

/* A smaller communicator numbers its ranks differently from the job. */
static bool is_missed(const hk_flight *f, uint32_t rank, bool has_record)
{
    const hk_flight_header *h = &f->header;
    if (!has_record && !f->ncomms && rank - h->first_local_rank < h->local_ranks) return true;
    return h->bootstrap_ns && h->missing_rank == rank && h->bootstrap_ranks >= h->ranks;
}

void cause_add_missing_ranks(flight_job *job)
{
    const flight_rank *waiter = starting_rank(job);
    if (!waiter) return;
    const hk_flight *f = waiter->record;
    for (uint32_t rank = 0, i = 0, known = (uint32_t)job->n; rank < MAX_MISSING_RANK; rank++) {
        while (i < known && job->ranks[i].rank < rank)
            i++;
        if ((i == known || job->ranks[i].rank != rank) && is_missed(f, rank, false))
            *flight_job_append(job) = (flight_rank){~(uint64_t)rank, rank, .host = "?"};
    }
    flight_job_complete(job);
}

bool cause_from_bootstrap(cause *c)
{
    const flight_rank *waiter = starting_rank(c->job);
    if (!waiter) return false;
    const hk_flight_header *h = &waiter->record->header;
    c->finding = FOUND_STARTING;
    c->ranks[0] = waiter->rank;
    c->ns = starting_ns(waiter);
    c->number = (int)(h->bootstrap_ns ? h->bootstrap_ranks : h->ranks);
    c->text = h->stage_ns ? h->stage : "the bootstrap";
    /* A rank that has a record may only be waiting for one that has none. */
    for (int has_record = 0; has_record < 2 && c->finding == FOUND_STARTING; has_record++)
        for (const flight_rank *r = c->job->ranks; r < c->job->ranks + c->job->n; r++)
            if (has_record == !!r->record && is_missed(waiter->record, r->rank, has_record))
                cause_blame(c, FOUND_NOT_JOINED, r);
    for (size_t i = 0; i < c->job->n; i++) { /* it has tried, but with a wrong secret, say */
        const flight_rank *r = &c->job->ranks[i];
        if (!c->is_culprit[i] || flight_rank_lives(r) || !flight_rank_exception(r)) continue;
        c->finding = FOUND_EXCEPTION;
        c->text = flight_rank_exception(r);
    }
    return true;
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
