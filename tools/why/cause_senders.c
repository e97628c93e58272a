/* SPDX-License-Identifier: Apache-2.0
 * Explains a receive from any source that no rank will complete, as in a task farm. Any one peer
 * could end that wait, so it is part of no single wait cycle. */
#include "why/cause.h"

#include <stdlib.h>

#define MAX_ADDED_RANKS 8192

bool cause_is_any_source(const hk_flight_signature *call)
{
    return !hki_op_is_collective(call->op) && call->peer < 0;
}

uint64_t cause_ended_peers(const hk_flight_comm *wait)
{
    const bool is_known = cause_is_any_source(&wait->call.signature) &&
                          wait->peer_entered < wait->status.ranks;
    return is_known ? wait->peer_entered : 0;
}

bool cause_has_left(const flight_rank *r, uint32_t comm)
{
    const hk_flight_comm *its = flight_rank_comm(r, comm);
    return its && (!its->status.open || r->state == HK_FLIGHT_EXITED) &&
           !flight_waited_ns(r, its) && !flight_rank_failure(r) && !flight_rank_exception(r);
}

/* Returns whether the rank's failure is a receive on `comm` that has outlasted all peers. */
static bool has_failed_alone(const flight_rank *r, const hk_flight_comm *comm)
{
    const hk_flight_failure *f = flight_rank_failure(r);
    return f && f->comm == flight_comm_id(comm) && cause_is_any_source(&f->call) && !f->their_seq &&
           f->reporter.token == r->token && f->culprit.state != HK_FLIGHT_DEAD &&
           f->their_callers + 1 == comm->status.ranks;
}

/* Returns whether the job's ranks without a record are all members of the waiter's communicator,
 * and have ended by its count. */
static bool knows_the_rest(const flight_job *job, const flight_rank *waiter,
                           const hk_flight_comm *comm)
{
    const bool is_alone = has_failed_alone(waiter, comm);
    if (!is_alone && (!flight_waited_ns(waiter, comm) || !cause_ended_peers(comm))) return false;
    uint64_t outsiders = 0, present = 0;
    for (const flight_rank *r = job->ranks; r < job->ranks + job->n; r++) {
        const bool is_member = flight_rank_comm(r, flight_comm_id(comm));
        outsiders += r->record && !is_member;
        present += is_member && !cause_has_left(r, flight_comm_id(comm));
    }
    return outsiders + comm->status.ranks == job->size &&
           (is_alone || present + cause_ended_peers(comm) == comm->status.ranks);
}

void cause_add_ended_ranks(flight_job *job)
{
    bool have_ended = false;
    for (const flight_rank *r = job->ranks; r < job->ranks + job->n; r++)
        for (uint32_t k = 0; r->record && k < r->record->ncomms; k++)
            have_ended = have_ended || knows_the_rest(job, r, &r->record->comms[k]);
    if (!have_ended || job->size > MAX_ADDED_RANKS) return;
    for (uint32_t rank = 0, i = 0, known = (uint32_t)job->n; rank < job->size; rank++) {
        while (i < known && job->ranks[i].rank < rank)
            i++;
        if (i == known || job->ranks[i].rank != rank)
            *flight_job_append(job) = (flight_rank){~(uint64_t)rank, rank, .host = "?",
                                                    .state = HK_FLIGHT_EXITED};
    }
    flight_job_complete(job);
}

/* Returns whether `r` has received from the waiter twice, and sent it nothing in between. Only the
 * tag of its last receive counts, since others may carry settings, or the parts of a large task. */
static bool has_skipped_reply(const flight_rank *r, const hk_flight_comm *waiter)
{
    const hk_flight_signature *last = NULL;
    bool receives_next = false;
    for (uint32_t i = r->record ? r->record->ncalls : 0; i-- > 0;) {
        const hk_flight_call *call = &r->record->calls[i];
        const hk_flight_signature *s = &call->signature;
        if (call->comm != flight_comm_id(waiter) || hki_op_is_collective(s->op) ||
            (s->peer >= 0 && (uint32_t)s->peer != waiter->status.rank))
            continue;
        if (s->op == HKI_RECV && !last) last = s;
        if (s->op == HKI_RECV && s->tag != last->tag) continue;
        if (s->op == HKI_RECV && receives_next && call->status == HK_OK) return true;
        receives_next = s->op == HKI_RECV;
    }
    return false;
}

/* Selects the peers of `c->first` that have left, or else those that have skipped a reply. */
static size_t select_peers(const cause *c, bool have_left, bool *selected)
{
    const hk_flight_comm *comm = c->comm;
    const bool is_alone = has_failed_alone(c->first, comm);
    const bool includes_rest = knows_the_rest(c->job, c->first, comm);
    size_t n = 0;
    for (size_t i = 0; i < c->job->n; i++) {
        const flight_rank *r = &c->job->ranks[i];
        const bool has_left = !r->record ? includes_rest
                              : is_alone ? flight_rank_comm(r, flight_comm_id(comm)) != NULL
                                         : cause_ended_peers(comm) &&
                                               cause_has_left(r, flight_comm_id(comm));
        selected[i] = r != c->first &&
                      (have_left ? has_left : !has_left && has_skipped_reply(r, comm));
        n += selected[i];
    }
    return n;
}

void cause_blame_senders(cause *c, const flight_rank *waiter, const hk_flight_comm *comm)
{
    c->finding = FOUND_NO_SENDER;
    c->first = waiter;
    c->ranks[0] = waiter->rank;
    c->comm = comm;
    bool *left = tool_alloc(c->job->n);
    const size_t suspects = select_peers(c, false, c->is_culprit) + select_peers(c, true, left);
    for (size_t i = 0; i < c->job->n; i++)
        c->is_culprit[i] |= suspects
                                ? left[i]
                                : flight_rank_comm(&c->job->ranks[i], flight_comm_id(comm)) != NULL;
    free(left);
}

bool cause_from_no_sender(cause *c)
{
    const flight_rank *r = flight_job_find(c->job, c->failure->reporter.token);
    const hk_flight_comm *comm = r ? flight_rank_comm(r, c->failure->comm) : NULL;
    if (!comm || !has_failed_alone(r, comm)) return false;
    cause_blame_senders(c, r, comm);
    return true;
}

void cause_say_senders(cause *c)
{
    bool *selected = tool_alloc(c->job->n);
    for (int have_left = 0; have_left < 2; have_left++) {
        char ranks[CAUSE_TEXT] = "";
        const size_t n = select_peers(c, have_left, selected);
        const uint64_t ended = cause_ended_peers(c->comm);
        if (have_left && ended > n)
            cause_say(c->advice, "Ranks that have left without a record: %llu. ",
                      (unsigned long long)(ended - n));
        if (n) cause_say_ranks(ranks, c->job, selected, false);
        if (n && have_left) cause_say(c->advice, "%s %s left. ", ranks, n > 1 ? "have" : "has");
        if (n && !have_left)
            cause_say(c->advice, "%s received from rank %u twice without a reply in between. ",
                      ranks, c->ranks[0]);
    }
    free(selected);
}
