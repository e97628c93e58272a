/* SPDX-License-Identifier: Apache-2.0
 * Explains the failures that ranks have recorded. */
#include "why/stacks.h"

#include <string.h>

/* A failure spreads: ranks that see it exit or destroy their communicators, and others report that.
 * So the kind decides which one came first, and clocks only break ties. */
static int precedence(const flight_job *job, const hk_flight *failed)
{
    const hk_flight_failure *f = &failed->header.failure;
    if (f->status == HK_TIMEOUT) return 0;
    if (f->status == HK_MISMATCH) return 1;
    const flight_rank *culprit = flight_job_find(job, f->culprit.token);
    const hk_flight_failure *its = culprit ? flight_rank_failure(culprit) : NULL;
    if (its ? its->culprit.token != f->culprit.token : failed->reason == HK_FLIGHT_SECONDARY_ERROR)
        return 4;
    return f->status == HK_PEER_LEFT ? 3 : 2;
}

/* A rank that destroys a group learns of the calls that wait in it, but not that they only listen.
 * The listeners' ranks record no failure then. */
static bool has_ended_listeners(const flight_job *job, const flight_rank *leaver)
{
    const hk_flight_failure *f = &leaver->record->header.failure;
    if (f->status != HK_PEER_LEFT || f->culprit.token != leaver->token) return false;
    for (const flight_rank *r = job->ranks; r < job->ranks + job->n; r++) {
        const hk_flight_comm *wait = flight_rank_comm(r, f->comm);
        if (wait && wait->failed && wait->side && r->record->header.failure.comm != f->comm)
            return true;
    }
    return false;
}

const hk_flight *cause_first_failed(const flight_job *job)
{
    const hk_flight *first = NULL;
    uint64_t first_ns = 0;
    for (flight_rank *r = job->ranks; r < job->ranks + job->n; r++) {
        const hk_flight *f = r->record;
        if (!flight_rank_failure(r) || has_ended_listeners(job, r)) continue;
        const uint64_t ns = flight_unix_ns(f, f->header.failure.at_ns);
        const int order = first ? precedence(job, f) - precedence(job, first) : -1;
        if (order > 0 || (order == 0 && ns >= first_ns)) continue;
        first = f;
        first_ns = ns;
    }
    return first;
}

hk_flight_exception cause_exception(const cause *c, const char **text)
{
    const hk_flight_failure *f = c->failure;
    const flight_rank *culprit = flight_job_find(c->job, f->culprit.token);
    const bool has_ended = f->culprit.state == HK_FLIGHT_DEAD ||
                           f->culprit.state == HK_FLIGHT_EXITED || f->status == HK_ABORTED;
    const char *own = culprit && has_ended ? flight_rank_exception(culprit) : NULL;
    if (text) *text = own ? own : f->reason + c->failed->reason_offset;
    return own ? culprit->record->exception : c->failed->reason;
}

/* For calls that differ without a majority or a precedent to say which one is right. */
static void explain_disagreement(cause *c)
{
    const hk_flight_failure *f = c->failure;
    char mine[HK_TOOL_TEXT], theirs[HK_TOOL_TEXT];
    hki_flight_call_text(&f->call, f->seq, NULL, mine);
    hki_flight_call_text(&f->theirs, f->their_seq, NULL, theirs);
    cause_blame(c, FOUND_DISAGREEMENT, flight_job_find(c->job, f->reporter.token));
    cause_blame(c, FOUND_DISAGREEMENT, flight_job_find(c->job, f->culprit.token));
    if (!f->their_seq || strcmp(mine, theirs) == 0) c->finding = FOUND_UNKNOWN_DIFFERENCE;
}

/* Returns whether each half of the ranks has called from another place, or one of two ranks another
 * operation. Earlier calls do not decide that: an evaluation on one rank looks like one more step.
 */
static bool is_split(const cause *c)
{
    const hk_flight_failure *f = c->failure;
    const flight_rank *a = flight_job_find(c->job, f->reporter.token),
                      *b = flight_job_find(c->job, f->culprit.token);
    if (!a || !b) return false;
    const hk_flight_comm *comm = flight_rank_comm(a->record ? a : b, f->comm);
    const bool lacks_site = !hki_flight_call_site(a->record, c->calls) !=
                            !hki_flight_call_site(b->record, c->calls);
    if (!comm || (!lacks_site && !stacks_differ_in_call(a, b, c->calls)))
        return c->job->size == 2 && f->call.op != f->theirs.op;
    return comm->status.ranks == 2 ||
           (f->callers == f->their_callers && 2 * f->callers == comm->status.ranks);
}

static void explain_mismatch(cause *c)
{
    const hk_flight_failure *f = c->failure;
    if (!f->their_seq || !hki_op_is_collective(f->call.op) || is_split(c))
        return explain_disagreement(c);
    hk_flight_signature usual[2];
    bool predicted = false;
    for (flight_rank *r = c->job->ranks; r < c->job->ranks + c->job->n; r++)
        predicted = predicted || flight_rank_predict(r, f->comm, f->seq, usual);
    const bool tie = f->callers <= f->their_callers;
    const bool swap = tie && predicted && flight_same_call(&f->theirs, usual);
    const hk_flight_signature *right = swap ? &f->theirs : &f->call,
                              *wrong = swap ? &f->call : &f->theirs;
    predicted = predicted && flight_same_call(right, usual);
    if ((tie && !predicted) || flight_same_call(right, wrong)) return explain_disagreement(c);
    c->calls[0].signature = *right;
    c->calls[1] = (hk_flight_call){.comm = f->comm, .signature = *wrong};
    cause_blame(c,
                predicted && flight_same_call(wrong, &usual[1]) ? FOUND_SKIPPED : FOUND_DIFFERENT,
                flight_job_find(c->job, swap ? f->reporter.token : f->culprit.token));
    for (size_t i = 0; i < c->job->n; i++) {
        const hk_flight_call *its = flight_rank_collective(&c->job->ranks[i], f->comm, f->seq);
        c->is_culprit[i] |= its && flight_same_call(&its->signature, wrong);
    }
}

static void explain_early_end(cause *c)
{
    const hk_flight_failure *f = c->failure;
    const bool collective = f->status == HK_PEER_LEFT && hki_op_is_collective(f->call.op);
    for (flight_rank *r = c->job->ranks; collective && r < c->job->ranks + c->job->n; r++) {
        const hk_flight_call *its = flight_rank_collective(r, f->comm, f->seq);
        const hk_flight_failure *own = flight_rank_failure(r);
        if (its && flight_is_destroy(&its->signature) && own && own->comm == f->comm)
            cause_blame(c, FOUND_LEFT, r);
    }
    c->finding = f->status == HK_ABORTED ? FOUND_EXIT_PENDING : FOUND_LEFT;
    c->text = f->status == HK_PEER_LEFT ? "destroyed the communicator" : "exited";
}

static void explain_loss(cause *c)
{
    const hk_flight_failure *f = c->failure;
    const flight_rank *culprit = flight_job_find(c->job, f->culprit.token);
    const bool ended = f->culprit.state == HK_FLIGHT_DEAD || f->culprit.state == HK_FLIGHT_EXITED;
    const hk_flight_exception exception = cause_exception(c, &c->text);
    if (exception == HK_FLIGHT_SECONDARY_ERROR) return cause_blame(c, FOUND_UNEXPLAINED, NULL);
    if (exception) return cause_blame(c, FOUND_EXCEPTION, culprit);
    /* Its exit code may only follow from the error that it got. */
    const hk_flight_failure *own = culprit ? flight_rank_failure(culprit) : NULL;
    if (ended && (!own || own->exiting) && cause_from_end(c, culprit)) return;
    c->text = f->reason;
    c->number = f->status;
    cause_blame(c, FOUND_ERROR, culprit);
    if (f->status == HK_TIMEOUT)
        c->finding = culprit && flight_rank_waits_for_gpu(culprit) ? FOUND_LATE : FOUND_TIMEOUT;
    if (f->culprit.state == HK_FLIGHT_DEAD) c->finding = FOUND_DEATH;
    if (f->culprit.state == HK_FLIGHT_STOPPED) c->finding = FOUND_STOPPED;
    if (f->culprit.state == HK_FLIGHT_UNREACHABLE) c->finding = FOUND_UNREACHABLE;
    if (f->culprit.state == HK_FLIGHT_EXITED && !cause_from_no_sender(c)) explain_early_end(c);
}

/* Returns whether the failure may be only the end of a hang: a watchdog's abort, or a scheduler
 * that kills the ranks one after another. */
static bool may_end_a_hang(const cause *c)
{
    const hk_flight_failure *f = c->failure;
    const flight_rank *culprit = flight_job_find(c->job, f->culprit.token);
    /* After an exception, a rank waits for its pending calls only to destroy the communicator. */
    if (culprit && flight_rank_exception(culprit)) return false;
    if (f->status == HK_ABORTED)
        return f->culprit.state != HK_FLIGHT_EXITED && (!culprit || flight_rank_wait(culprit));
    /* A program may swallow Ctrl-C, as mp.spawn does. Then a rank exits from within its wait. */
    const flight_rank *reporter = flight_job_find(c->job, f->reporter.token);
    const hk_flight_failure *its = reporter ? flight_rank_failure(reporter) : NULL;
    if (cause_got_sigterm(c->job, culprit) ||
        (its && its->exiting && reporter->record->context.nsites &&
         f->culprit.state == HK_FLIGHT_EXITED))
        return true;
    const bool is_copy = culprit && culprit->record && culprit->record->header.copied_unix_ns;
    /* The late rank has outlived a waiter, and is still in no call. */
    const hk_flight_comm *wait = is_copy && !c->failed->reason ? flight_rank_wait(culprit) : NULL;
    if (wait && !f->seq && wait->peer.token == f->reporter.token) return true;
    bool all_killed = is_copy ? !c->failed->reason
                              : culprit && culprit->record && flight_rank_wait(culprit) &&
                                    !culprit->record->header.end;
    for (flight_rank *r = c->job->ranks; r < c->job->ranks + c->job->n; r++)
        all_killed &= !r->record || r->record->state == HK_FLIGHT_DEAD;
    return all_killed;
}

/* A rank that is slow to exit looks late. But a late rank also exits after the others' timeout,
 * when a launcher ends it. Half of the wait separates the two, even if the clocks differ. */
static void prefer_slow_exit(cause *c)
{
    const flight_rank *const ranks = c->job->ranks, *const end = ranks + c->job->n;
    const uint64_t timeout_ns = flight_unix_ns(c->failed, c->failure->at_ns);
    for (const flight_rank *r = ranks; c->finding == FOUND_LATE && r < end; r++) {
        if (!c->is_culprit[r - ranks] || flight_rank_lives(r) || !r->record) continue;
        const char *exception = flight_rank_exception(r);
        if (!exception && !flight_end_code(r->record->header.end)) continue;
        const uint64_t exit_ns = exception ? r->record->header.exception_ns
                                           : r->record->history.exit_ns;
        if (!exit_ns || flight_unix_ns(r->record, exit_ns) + c->ns / 2 > timeout_ns) continue;
        memset(c->is_culprit, 0, c->job->n);
        if (!exception && cause_from_end(c, r)) return;
        c->text = exception;
        cause_blame(c, FOUND_SLOW_EXIT, r);
    }
}

void cause_from_failure(cause *c)
{
    const hk_flight_failure *f = c->failure;
    const flight_rank *reporter = flight_job_find(c->job, f->reporter.token),
                      *culprit = flight_job_find(c->job, f->culprit.token);
    c->ranks[0] = reporter ? reporter->rank : f->reporter.rank;
    c->ranks[1] = culprit ? culprit->rank : f->culprit.rank;
    c->calls[0] = (hk_flight_call){f->seq, f->seq ? f->comm : 0, .signature = f->call};
    c->calls[1] = (hk_flight_call){f->their_seq, f->comm, .signature = f->theirs};
    if (f->status == HK_MISMATCH) return explain_mismatch(c);
    if (f->status == HK_TIMEOUT && cause_from_waits(c, SHORT_HANG_NS, true))
        return prefer_slow_exit(c);
    if (flight_is_creation(&f->call) && cause_from_creation(c)) return;
    if (may_end_a_hang(c) && cause_from_waits(c, CAUSE_HANG_NS, false)) return;
    explain_loss(c);
}
