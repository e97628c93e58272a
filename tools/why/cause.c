/* SPDX-License-Identifier: Apache-2.0
 * Weighs the evidence: failures that ranks have recorded, their waits, and their states. */
#include "why/cause.h"

#include <stdlib.h>
#include <string.h>

/* Calls `visit` for each peer that a rank's current waits or its failure name. */
static void visit_views(flight_job *job, void (*visit)(flight_rank *, hk_flight_state, void *),
                        void *arg)
{
    for (flight_rank *r = job->ranks; r < job->ranks + job->n; r++) {
        const hk_flight_failure *failure = flight_rank_failure(r);
        if (failure && failure->culprit.token)
            visit(flight_job_find(job, failure->culprit.token), failure->culprit.state, arg);
        for (uint32_t k = 0; r->record && k < r->record->ncomms; k++) {
            const hk_flight_comm *wait = &r->record->comms[k];
            if (wait->peer.token && flight_waited_ns(r, wait) && r->state != HK_FLIGHT_STOPPED)
                visit(flight_job_find(job, wait->peer.token), wait->peer.state, arg);
        }
    }
}

typedef struct peer_views {
    flight_job *job;
    size_t *unreachable; /* how many views say so, by index */
} peer_views;

static void take_view(flight_rank *peer, hk_flight_state seen, void *arg)
{
    const peer_views *views = arg;
    if (seen == HK_FLIGHT_UNREACHABLE) views->unreachable[peer - views->job->ranks]++;
    const bool ended_since = seen == HK_FLIGHT_STOPPED && !flight_rank_lives(peer);
    if (seen != HK_FLIGHT_UNREACHABLE && seen != HK_FLIGHT_RUNNING &&
        (peer->state == HK_FLIGHT_UNKNOWN || ended_since))
        peer->state = seen;
}

static bool on_one_machine(const flight_rank *a, const flight_rank *b)
{
    if (a->record && b->record) return a->record->header.machine == b->record->header.machine;
    return !a->record && !b->record && strcmp(a->host, b->host) == 0;
}

/* Both sides of a partition report the other. Blames the side that more ranks name, and rather one
 * that is not this machine. */
static void apply_views(flight_job *job)
{
    peer_views views = {job, tool_alloc(job->n * sizeof *views.unreachable)};
    visit_views(job, take_view, &views);
    const flight_rank *worst = NULL;
    size_t worst_score = 0;
    for (flight_rank *r = job->ranks; r < job->ranks + job->n; r++) {
        const size_t votes = views.unreachable[r - job->ranks];
        const size_t score = votes + (r->record && r->record->same_machine ? 0 : job->n * 2);
        if (!votes || score <= worst_score) continue;
        worst = r;
        worst_score = score;
    }
    for (flight_rank *r = job->ranks; r < job->ranks + job->n; r++) {
        if (worst && views.unreachable[r - job->ranks] && on_one_machine(r, worst))
            r->state = HK_FLIGHT_UNREACHABLE;
    }
    free(views.unreachable);
}

static void note_gaps(cause *c)
{
    const flight_job *job = c->job;
    bool *truncated = tool_alloc(job->n), any = false, omitted = false;
    size_t records = 0;
    for (flight_rank *r = job->ranks; r < job->ranks + job->n; r++) {
        records += r->record != NULL;
        any |= truncated[r - job->ranks] = r->record && r->record->truncated;
        omitted |= r->record && r->record->header.omitted_comms;
    }
    if (records < job->size)
        cause_say(c->partial, "there are records of only %zu of %u ranks (%s)", records, job->size,
                  job->running ? "the others do not answer, or have exited"
                               : "the others ran on other hosts, or exited cleanly");
    if (any) {
        cause_say(c->partial, "%sthe record is truncated or damaged for ", *c->partial ? "; " : "");
        cause_say_ranks(c->partial, job, truncated, false);
    }
    if (omitted)
        cause_say(c->partial, "%sa record holds only %d communicators", *c->partial ? "; " : "",
                  HK_FLIGHT_COMMS);
    free(truncated);
}

/* Returns whether Ctrl-C, or the timeout of `hocket run`, has ended the job. */
static bool was_interrupted(const cause *c)
{
    const hk_flight_failure *f = c->failure;
    if (f && (f->status == HK_TIMEOUT || f->status == HK_MISMATCH)) return false;
    const flight_rank *culprit = f ? flight_job_find(c->job, f->culprit.token) : NULL;
    const char *exception = culprit ? flight_rank_exception(culprit) : NULL;
    if (f && strstr(exception ? exception : f->reason, "KeyboardInterrupt")) return true;
    return c->job->header->interrupted && (!f || f->interrupted);
}

static void explain(cause *c)
{
    if (!c->job->header->now.calls && !c->job->running && cause_from_bootstrap(c)) return;
    if (was_interrupted(c)) {
        if (!cause_from_waits(c, CAUSE_HANG_NS, false))
            cause_say(c->sentence, "The job was interrupted while no rank was blocked.");
    } else if (c->failure) {
        cause_from_failure(c);
    } else if (!cause_from_first_end(c, true) && !cause_from_waits(c, CAUSE_HANG_NS, false) &&
               !cause_from_first_end(c, false)) {
        cause_from_states(c);
    }
}

/* Adds to the cause that a recovery from it has failed. */
static void explain_quorum(cause *c)
{
    const flight_rank *worst = NULL;
    for (const flight_rank *r = c->job->ranks; r < c->job->ranks + c->job->n; r++) {
        const uint32_t why = r->record ? r->record->header.no_quorum : HK_FLIGHT_HAS_QUORUM;
        if (why > (worst ? worst->record->header.no_quorum : 0) && why <= HK_FLIGHT_STATELESS)
            worst = r;
    }
    if (!worst) return;
    const hk_flight_header *h = &worst->record->header;
    c->no_quorum = true;
    if (c->kind == CAUSE_NONE) {
        c->kind = CAUSE_OTHER;
        *c->sentence = 0;
    }
    cause_say(c->sentence, "%sRank %u has no quorum: ", *c->sentence ? " " : "", worst->rank);
    if (h->no_quorum == HK_FLIGHT_MINORITY)
        cause_say(c->sentence,
                  "hk_comm_shrink reached only %u of %u ranks, and needs more than half, or half "
                  "with rank 0.",
                  h->quorum_reached, h->quorum_of);
    else if (h->no_quorum == HK_FLIGHT_STATELESS)
        cause_say(c->sentence, "only new ranks are left, and none has the state.");
    else
        cause_say(c->sentence, "other ranks have excluded it.");
    cause_say(c->advice, "%sUnless other ranks have continued, restart from a checkpoint.",
              *c->advice ? " " : "");
}

void cause_find(cause *c, flight_job *job)
{
    *c = (cause){.job = job, .is_culprit = tool_alloc(job->n), .missing_rank = HK_STATUS_NO_RANK};
    apply_views(job);
    c->failure = cause_first_failure(job);
    explain(c);
    cause_advise(c);
    const bool is_hang = c->kind != CAUSE_NONE && c->kind != CAUSE_DIED;
    if (is_hang && !c->failure && !job->running && !was_interrupted(c))
        cause_say(c->advice,
                  " The job was killed in that state. If its launcher says that one rank "
                  "died first, that is why it ended.");
    explain_quorum(c);
    note_gaps(c);
}

void cause_free(cause *c) { free(c->is_culprit); }
