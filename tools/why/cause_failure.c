/* SPDX-License-Identifier: Apache-2.0
 * Explains the failures that ranks have recorded, and the ends of their processes. */
#include "why/cause.h"

#include <string.h>

#define SHORT_HANG_NS 100000000U /* a wait that a rank was last seen in before a timeout */

/* A failure spreads: ranks that see it exit or destroy their communicators, and others report that.
 * So the kind decides which one came first, and clocks only break ties. */
static int precedence(const flight_job *job, const hk_flight_failure *f)
{
    if (f->status == HK_TIMEOUT) return 0;
    if (f->status == HK_MISMATCH) return 1;
    const flight_rank *culprit = flight_job_find(job, f->culprit.token);
    const hk_flight_failure *its = culprit ? flight_rank_failure(culprit) : NULL;
    if (its && its->culprit.token != f->culprit.token) return 4;
    return f->status == HK_PEER_LEFT ? 3 : 2;
}

const hk_flight_failure *cause_first_failure(const flight_job *job)
{
    const hk_flight_failure *first = NULL;
    uint64_t first_ns = 0;
    for (flight_rank *r = job->ranks; r < job->ranks + job->n; r++) {
        const hk_flight_failure *f = flight_rank_failure(r);
        if (!f) continue;
        const hk_flight_header *h = &r->record->header;
        const uint64_t ns = h->created_unix_ns + (f->at_ns - h->created_ns);
        const int order = first ? precedence(job, f) - precedence(job, first) : -1;
        if (order > 0 || (order == 0 && ns >= first_ns)) continue;
        first = f;
        first_ns = ns;
    }
    return first;
}

static void blame_peer(cause *c, const hk_flight_peer *peer)
{
    const flight_rank *r = flight_job_find(c->job, peer->token);
    if (r) cause_blame(c, r);
}

static void blame_callers(cause *c, const hk_flight_signature *call, const hk_flight_peer *one)
{
    blame_peer(c, one);
    for (flight_rank *r = c->job->ranks; r < c->job->ranks + c->job->n; r++) {
        const hk_flight_call *its = flight_rank_collective(r, c->failure->comm, c->failure->seq);
        if (its && flight_same_call(&its->signature, call)) cause_blame(c, r);
    }
}

/* For calls that differ without a majority or a precedent to say which one is right. */
static void explain_disagreement(cause *c)
{
    const hk_flight_failure *f = c->failure;
    char mine[HK_TOOL_TEXT], theirs[HK_TOOL_TEXT];
    blame_peer(c, &f->reporter);
    blame_peer(c, &f->culprit);
    cause_begin(c, CAUSE_DIFFERENT_CALL, "made a different call", "made different calls");
    flight_call_text(c->job, f->comm, &f->call, f->seq, mine);
    flight_call_text(c->job, f->comm, &f->theirs, f->their_seq, theirs);
    if (!f->their_seq || strcmp(mine, theirs) == 0)
        cause_say(c->sentence, " in %s.", mine);
    else
        cause_say(c->sentence, ": rank %u called %s, and rank %u %s.", f->reporter.rank, mine,
                  f->culprit.rank, theirs);
}

static void explain_mismatch(cause *c)
{
    const hk_flight_failure *f = c->failure;
    if (!f->their_seq || !flight_op(&f->call).collective) return explain_disagreement(c);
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
    blame_callers(c, wrong, swap ? &f->reporter : &f->culprit);
    char right_text[HK_TOOL_TEXT], wrong_text[HK_TOOL_TEXT];
    flight_call_text(c->job, f->comm, right, f->seq, right_text);
    hk_tool_flight_call_text(wrong, 0, wrong_text);
    if (predicted && flight_same_call(wrong, &usual[1])) {
        cause_begin(c, CAUSE_MISSING_CALL, "is missing a call: it", "are missing a call: they");
        cause_say(c->sentence, " skipped %s and went on to %s.", right_text, wrong_text);
    } else {
        cause_begin(c, CAUSE_DIFFERENT_CALL, "made a different call", "made a different call");
        cause_say(c->sentence, ": %s instead of %s.", wrong_text, right_text);
    }
}

static void say_last_call(cause *c, const flight_rank *r)
{
    const hk_flight_call *last = r ? flight_rank_last_call(r) : NULL;
    char text[HK_TOOL_TEXT];
    if (last)
        cause_say(c->sentence, " %s %s", last->status == HK_OK ? "after" : "in",
                  flight_call_text(c->job, last->comm, &last->signature, last->seq, text));
}

/* Explains a rank whose own record says that it ended with a signal or an error. */
static bool explain_end(cause *c, const flight_rank *r)
{
    const int32_t end = r && r->record ? r->record->header.end : 0;
    if (end == 0 || end == -1) return false;
    cause_blame(c, r);
    cause_begin(c, CAUSE_DIED, "died", "");
    say_last_call(c, r);
    cause_say(c->sentence, end > 0 ? ": it was killed by signal %d." : ": it exited with code %d.",
              end > 0 ? end : -1 - end);
    return true;
}

/* `hocket run` marks only the ranks that died first. Several ranks may exit with an error. */
bool cause_from_first_end(cause *c, bool only_killed)
{
    const flight_rank *first = NULL;
    for (flight_rank *r = c->job->ranks; r < c->job->ranks + c->job->n; r++) {
        if (!r->record || r->record->header.end == 0 || flight_rank_failure(r)) continue;
        if (only_killed && r->record->header.exited) continue;
        if (!first || r->record->header.now.at_ns < first->record->header.now.at_ns) first = r;
    }
    return explain_end(c, first);
}

static void explain_early_end(cause *c, const char *call)
{
    const hk_flight_failure *f = c->failure;
    const bool collective = f->status == HK_PEER_LEFT && flight_op(&f->call).collective;
    for (flight_rank *r = c->job->ranks; collective && r < c->job->ranks + c->job->n; r++) {
        const hk_flight_call *its = flight_rank_collective(r, f->comm, f->seq);
        const hk_flight_failure *own = flight_rank_failure(r);
        if (its && flight_is_destroy(&its->signature) && own && own->comm == f->comm)
            cause_blame(c, r);
    }
    cause_begin(c, CAUSE_MISSING_CALL, "is missing a call: it", "are missing a call: they");
    if (f->status == HK_ABORTED)
        cause_say(c->sentence, " exited with %s pending", call);
    else
        cause_say(c->sentence, " %s while rank %u was still in %s",
                  f->status == HK_PEER_LEFT ? "destroyed the communicator" : "exited",
                  f->reporter.rank, call);
    cause_say(c->advice, "Look for an error in the output, or for a number of batches or a "
                         "condition that differs between ranks.");
}

static void explain_loss(cause *c)
{
    const hk_flight_failure *f = c->failure;
    const flight_rank *culprit = flight_job_find(c->job, f->culprit.token);
    char call[HK_TOOL_TEXT] = "a call";
    if (f->seq) flight_call_text(c->job, f->comm, &f->call, f->seq, call);
    const bool ended = f->culprit.state == HK_FLIGHT_DEAD || f->culprit.state == HK_FLIGHT_EXITED;
    const char *exception = culprit ? flight_rank_exception(culprit) : NULL;
    if (exception && (ended || f->status == HK_ABORTED)) {
        cause_blame(c, culprit);
        cause_begin(c, CAUSE_DIED, "died", "");
        say_last_call(c, culprit);
        return cause_say(c->sentence, ": it ended with %s.", exception);
    }
    /* Its exit code may only follow from the error that it got. */
    const hk_flight_failure *own = culprit ? flight_rank_failure(culprit) : NULL;
    if (ended && !strstr(f->reason, "ended with") && (!own || own->exiting) &&
        explain_end(c, culprit))
        return;
    blame_peer(c, &f->culprit);
    if (f->culprit.state == HK_FLIGHT_DEAD) {
        cause_begin(c, CAUSE_DIED, "died", "");
        say_last_call(c, culprit);
        if (*f->reason) cause_say(c->sentence, ": it %s", f->reason);
    } else if (f->culprit.state == HK_FLIGHT_EXITED) {
        explain_early_end(c, call);
    } else if (f->culprit.state == HK_FLIGHT_STOPPED) {
        cause_begin(c, CAUSE_STOPPED, "was stopped", "");
    } else if (f->culprit.state == HK_FLIGHT_UNREACHABLE) {
        cause_begin(c, CAUSE_UNREACHABLE, "was unreachable", "");
        cause_say(c->sentence, " from rank %u", f->reporter.rank);
    } else if (f->status == HK_TIMEOUT && f->culprit.token != f->reporter.token) {
        cause_begin(c, CAUSE_LATE, "was late", "");
        cause_say(c->sentence, ": rank %u waited for it in %s until the timeout", f->reporter.rank,
                  call);
    } else if (f->status == HK_TIMEOUT && culprit && flight_rank_waits_for_gpu(culprit)) {
        cause_begin(c, CAUSE_LATE, "was late", "");
        cause_say(c->sentence, ": it waited for its GPU in %s until the timeout", call);
    } else {
        cause_begin(c, CAUSE_OTHER,
                    f->status == HK_ABORTED   ? "aborted its communicator"
                    : f->status == HK_CORRUPT ? "sent invalid data"
                                              : "failed",
                    "failed");
        cause_say(c->sentence, " (%s)", hk_status_name((hk_status)f->status));
    }
    cause_say(c->sentence, ".");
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
    bool all_killed = culprit && flight_rank_wait(culprit) && !culprit->record->header.end;
    for (flight_rank *r = c->job->ranks; r < c->job->ranks + c->job->n; r++)
        all_killed &= !r->record || r->record->state == HK_FLIGHT_DEAD;
    return all_killed;
}

void cause_from_failure(cause *c)
{
    const hk_flight_failure *f = c->failure;
    if (f->status == HK_MISMATCH) return explain_mismatch(c);
    if (f->status == HK_TIMEOUT && cause_from_waits(c, SHORT_HANG_NS, true)) return;
    if (may_end_a_hang(c) && cause_from_waits(c, CAUSE_HANG_NS, false)) return;
    explain_loss(c);
}
