/* SPDX-License-Identifier: Apache-2.0
 * Weighs the evidence: failures that ranks have recorded, their waits, and their states. */
#include "why/cause.h"

#include <stdlib.h>
#include <string.h>

#define SHORT_HANG_NS 100000000U /* a wait that a rank was last seen in before a timeout */

/* ---- What ranks have seen of their peers */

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

/* ---- Failures */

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

static const hk_flight_failure *first_failure(const flight_job *job)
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
static bool explain_first_end(cause *c, bool only_killed)
{
    const flight_rank *first = NULL;
    for (flight_rank *r = c->job->ranks; r < c->job->ranks + c->job->n; r++) {
        if (!r->record || r->record->header.end == 0 || flight_rank_failure(r)) continue;
        if (only_killed && r->record->header.exited) continue;
        if (!first || r->record->header.now.at_ns < first->record->header.now.at_ns) first = r;
    }
    return explain_end(c, first);
}

static void explain_loss(cause *c)
{
    const hk_flight_failure *f = c->failure;
    const flight_rank *culprit = flight_job_find(c->job, f->culprit.token);
    char call[HK_TOOL_TEXT] = "a call";
    if (f->seq) flight_call_text(c->job, f->comm, &f->call, f->seq, call);
    const bool ended = f->culprit.state == HK_FLIGHT_DEAD || f->culprit.state == HK_FLIGHT_EXITED;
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
        cause_begin(c, CAUSE_MISSING_CALL, "is missing a call", "");
        cause_say(c->advice,
                  "See its output for an error. Without one, look for a number of batches "
                  "or a condition that differs between ranks.");
        if (f->status == HK_ABORTED)
            cause_say(c->sentence, ": it exited with %s pending", call);
        else
            cause_say(c->sentence, ": it %s while rank %u still needed it in %s",
                      f->status == HK_PEER_LEFT ? "destroyed its communicator" : "exited",
                      f->reporter.rank, call);
    } else if (f->culprit.state == HK_FLIGHT_STOPPED) {
        cause_begin(c, CAUSE_STOPPED, "was stopped", "");
    } else if (f->culprit.state == HK_FLIGHT_UNREACHABLE) {
        cause_begin(c, CAUSE_UNREACHABLE, "was unreachable", "");
        cause_say(c->sentence, " from rank %u", f->reporter.rank);
    } else if (f->status == HK_TIMEOUT && f->culprit.token != f->reporter.token) {
        cause_begin(c, CAUSE_LATE, "was late", "");
        cause_say(c->sentence, ": rank %u waited for it in %s until the timeout", f->reporter.rank,
                  call);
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

/* Returns whether the failure may be only the end of a hang: Ctrl-C, a watchdog's abort, or a
 * scheduler that kills the ranks one after another. */
static bool may_end_a_hang(const cause *c)
{
    const hk_flight_failure *f = c->failure;
    if (f->status == HK_ABORTED) return f->culprit.state != HK_FLIGHT_EXITED;
    if (strstr(f->reason, "KeyboardInterrupt")) return true;
    const flight_rank *culprit = flight_job_find(c->job, f->culprit.token);
    bool all_killed = culprit && flight_rank_wait(culprit) && !culprit->record->header.end;
    for (flight_rank *r = c->job->ranks; r < c->job->ranks + c->job->n; r++)
        all_killed &= !r->record || r->record->state == HK_FLIGHT_DEAD;
    return all_killed;
}

static void explain_failure(cause *c)
{
    const hk_flight_failure *f = c->failure;
    if (f->status == HK_MISMATCH) return explain_mismatch(c);
    if (f->status == HK_TIMEOUT && cause_from_waits(c, SHORT_HANG_NS, true)) return;
    if (may_end_a_hang(c) && cause_from_waits(c, CAUSE_HANG_NS, false)) return;
    explain_loss(c);
}

/* ---- Without a failure or a hang */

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

static bool explain_bootstrap(cause *c)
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
    cause_say(c->sentence, "Rank %u is late: rank %u has waited %s for it to join %s of %u ranks.",
              h->missing_rank, waiter->rank, time,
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

static void explain_states(cause *c)
{
    if (blame_state(c, HK_FLIGHT_STOPPED)) {
        cause_begin(c, CAUSE_STOPPED, "is stopped.", "are stopped.");
    } else if (blame_state(c, HK_FLIGHT_DEAD)) {
        if (!c->job->running) return explain_killed(c);
        cause_begin(c, CAUSE_DIED, "died.", "died.");
    } else if (!c->job->running && blame_state(c, HK_FLIGHT_EXITED)) {
        cause_begin(c, CAUSE_OTHER, "exited", "exited");
        cause_say(c->sentence, " with a call pending, or after an earlier failure.");
    } else if (!explain_bootstrap(c)) {
        explain_healthy(c);
    }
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

void cause_find(cause *c, flight_job *job)
{
    *c = (cause){.job = job, .is_culprit = tool_alloc(job->n), .missing_rank = HK_STATUS_NO_RANK};
    apply_views(job);
    c->failure = first_failure(job);
    if (c->failure)
        explain_failure(c);
    else if (!explain_first_end(c, true) && !cause_from_waits(c, CAUSE_HANG_NS, false) &&
             !explain_first_end(c, false))
        explain_states(c);
    cause_advise(c);
    note_gaps(c);
}

void cause_free(cause *c) { free(c->is_culprit); }
