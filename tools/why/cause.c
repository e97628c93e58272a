/* SPDX-License-Identifier: Apache-2.0
 * Weighs the evidence: failures that ranks have recorded, their waits, and their states. */
#include "why/cause_watch.h"

#include <signal.h>
#include <stdlib.h>
#include <string.h>

/* Takes what a wait or a failure says of a peer. `unreachable` counts such views, by index. */
static void take_view(flight_job *job, const hk_flight_peer *view, size_t *unreachable)
{
    flight_rank *peer = flight_job_find(job, view->token);
    const hk_flight_state seen = view->state;
    if (!peer) return;
    unreachable[peer - job->ranks] += seen == HK_FLIGHT_UNREACHABLE;
    const bool ended_since = seen == HK_FLIGHT_STOPPED && !flight_rank_lives(peer);
    if (seen != HK_FLIGHT_UNREACHABLE && seen != HK_FLIGHT_RUNNING &&
        (peer->state == HK_FLIGHT_UNKNOWN || ended_since))
        peer->state = seen;
}

/* Both sides of a partition report the other. Blames the side that more ranks name, and rather one
 * that is not this machine. */
static void apply_views(flight_job *job)
{
    size_t *unreachable = tool_alloc(job->n * sizeof *unreachable);
    for (flight_rank *r = job->ranks; r < job->ranks + job->n; r++) {
        if (flight_rank_failure(r)) take_view(job, &r->record->header.failure.culprit, unreachable);
        for (uint32_t k = 0; r->record && k < r->record->ncomms; k++)
            if (flight_waited_ns(r, &r->record->comms[k]) && r->state != HK_FLIGHT_STOPPED)
                take_view(job, &r->record->comms[k].peer, unreachable);
    }
    const flight_rank *worst = NULL;
    size_t worst_score = 0;
    for (flight_rank *r = job->ranks; r < job->ranks + job->n; r++) {
        const size_t votes = unreachable[r - job->ranks];
        const size_t score = votes + (r->record && r->record->same_machine ? 0 : job->n * 2);
        if (!votes || score <= worst_score) continue;
        worst = r;
        worst_score = score;
    }
    for (flight_rank *r = job->ranks; r < job->ranks + job->n; r++) {
        if (worst && unreachable[r - job->ranks] && !r->record == !worst->record &&
            flight_same_host(r, worst))
            r->state = HK_FLIGHT_UNREACHABLE;
    }
    free(unreachable);
}

/* Returns whether Ctrl-C, SIGTERM or the timeout of `hocket run`, has ended the job. */
static bool was_interrupted(const cause *c)
{
    const hk_flight_failure *f = c->failure;
    if (c->interrupt_ns) return true;
    if (f && (f->status == HK_TIMEOUT || f->status == HK_MISMATCH)) return false;
    const flight_rank *culprit = f ? flight_job_find(c->job, f->culprit.token) : NULL;
    const hk_flight_exception exception = f ? cause_exception(c, NULL) : HK_FLIGHT_NO_EXCEPTION;
    if (exception == HK_FLIGHT_INTERRUPT) return true;
    const int32_t end = culprit && culprit->record ? culprit->record->header.end : 0;
    if ((!exception || exception == HK_FLIGHT_SYSTEM_EXIT) && cause_is_shutdown(c)) return true;
    size_t handled = 0; /* ranks that have exited as a handler of SIGTERM does */
    for (const flight_rank *r = c->job->ranks; r < c->job->ranks + c->job->n; r++) {
        if (!r->record) continue;
        handled += flight_end_handled_signal(r->record->header.end) == SIGTERM;
        if (!f && flight_rank_exception(r) && r->record->exception == HK_FLIGHT_INTERRUPT)
            return true;
    }
    if (handled == c->job->n) return true;
    return c->job->header->interrupted && (!f || f->interrupted || end == SIGTERM);
}

static void explain(cause *c)
{
    if (!c->job->header->now.calls && !c->job->running && cause_from_bootstrap(c)) return;
    if (cause_from_blocked_pair(c)) return;
    if (was_interrupted(c)) {
        if (!c->interrupt_ns && cause_from_waits(c, CAUSE_HANG_NS, false) &&
            !cause_is_exit_delay(c))
            return;
        memset(c->is_culprit, 0, c->job->n);
        c->finding = FOUND_INTERRUPTED;
    } else if (cause_from_exit_order(c)) {
        return;
    } else if (c->failure) {
        cause_from_failure(c);
    } else if (!cause_from_first_end(c, true) && !cause_from_waits(c, CAUSE_HANG_NS, false) &&
               !cause_from_first_end(c, false)) {
        cause_from_states(c);
    }
}

/* A barrier in `finally` meets the wrong call, or none. The exception that led there is the cause.
 */
static void prefer_exception(cause *c)
{
    const bool mismatch = !c->interrupt_ns && c->failure && c->failure->status == HK_MISMATCH;
    const bool deadlock = c->finding == FOUND_CYCLE || c->finding == FOUND_SKIPPED ||
                          c->finding == FOUND_NO_SENDER;
    for (size_t i = 0; i < c->job->n; i++) {
        const flight_rank *r = &c->job->ranks[i];
        if (!(mismatch || (deadlock && c->is_culprit[i])) || !flight_rank_unwinds(r)) continue;
        memset(c->is_culprit, 0, c->job->n);
        c->text = r->record->header.exception;
        return cause_blame(c, FOUND_EXCEPTION, r);
    }
}

/* If all ranks but one have finished, that one may have made a call too many. A Python rank can
 * take seconds to exit, and looks late meanwhile. */
static void consider_extra_call(cause *c)
{
    const flight_job *job = c->job;
    const bool has_left = c->finding == FOUND_LEFT;
    if (!has_left && c->finding != FOUND_EXIT &&
        (c->finding != FOUND_LATE || !job->running || c->failure))
        return;
    const flight_rank *caller = NULL;
    size_t finished = 0;
    for (const flight_rank *r = job->ranks; r < job->ranks + job->n; r++) {
        if (!c->is_culprit[r - job->ranks])
            caller = r;
        else
            finished += has_left ||
                        (r->record && r->record->header.exited && !flight_rank_exception(r));
    }
    if (!caller || finished + 1 != job->size) return;
    if (job->size == 2) {
        c->ranks[0] = caller->rank;
        c->ranks[1] = job->ranks[caller == job->ranks].rank;
        if (!has_left) c->text = "has finished";
        cause_blame(c, FOUND_EXTRA_OR_MISSING, caller);
    } else if (hki_flight_call_site(caller->record, c->calls)) {
        memset(c->is_culprit, 0, job->n);
        cause_blame(c, FOUND_EXTRA, caller);
    }
}

/* Only a rank's own record shows that it was late rather than blocked. */
static void require_evidence(cause *c)
{
    for (size_t i = 0; i < c->job->n; i++) {
        const flight_rank *r = &c->job->ranks[i];
        if (c->is_culprit[i]) c->ranks[1] = r->rank;
        c->is_culprit[i] &= r->record && (r->record->ncomms || !r->record->truncated) &&
                            (c->finding == FOUND_LATE || !flight_rank_wait(r));
    }
    if (!memchr(c->is_culprit, true, c->job->n)) c->finding = FOUND_UNEXPLAINED;
}

static cause new_cause(const flight_job *job)
{
    cause c = {.job = job, .latest = job, .is_culprit = tool_alloc(2 * job->n), .text = ""};
    c.is_waiter = c.is_culprit + job->n;
    c.failed = cause_first_failed(job);
    c.failure = c.failed ? &c.failed->header.failure : NULL;
    c.interrupt_ns = cause_interrupt_ns(&c);
    return c;
}

/* Returns whether the job has ended, but not by a fault of its own. */
static bool was_ended(const cause *c)
{
    if (c->finding == FOUND_FIRST_EXIT) return c->number == SIGTERM;
    if (c->finding == FOUND_COMMON_EXIT) return c->first->record->exception != HK_FLIGHT_OWN_ERROR;
    return c->finding == FOUND_INTERRUPTED || c->finding == FOUND_TERMINATED;
}

/* A clean-up may have finished the call of a hang, or have moved the late rank to another line. */
static void prefer_history(cause *c)
{
    const bool is_late = c->finding == FOUND_LATE && (c->failure || !c->job->running);
    if (!is_late && !was_ended(c)) return;
    cause hang = new_cause(c->job);
    const bool is_found = cause_from_history(&hang, is_late) && !cause_is_exit_delay(&hang) &&
                          (!is_late || memcmp(hang.is_culprit, c->is_culprit, c->job->n) == 0);
    cause_free(is_found ? c : &hang);
    if (is_found) *c = hang;
}

static void add_earlier_hang(cause *c)
{
    cause hang = new_cause(c->job);
    hang.interrupt_ns = cause_ending_ns(c->job); /* the wait must have lasted until then */
    if (!cause_from_history(&hang, false) && c->kind == CAUSE_DIED)
        cause_from_waits(&hang, CAUSE_HANG_NS, false);
    if (hang.finding == FOUND_LATE) require_evidence(&hang);
    const bool is_deadlock = hang.finding == FOUND_CYCLE ||
                             (hang.finding == FOUND_NO_SENDER && c->finding != FOUND_NO_SENDER);
    if (hang.finding == FOUND_LATE ? !cause_is_exit_delay(&hang) : is_deadlock)
        cause_add_earlier(c, &hang);
    cause_free(&hang);
}

void cause_find(cause *c, flight_job *job)
{
    const char *failure = cause_of_restart(job);
    if (failure) {
        *c = new_cause(job);
        c->text = failure;
        c->finding = FOUND_RESTART;
        return cause_describe(c);
    }
    if (job->is_finished) {
        *c = new_cause(job);
        c->number = flight_end_code(job->header->end);
        cause_blame(c, c->number ? FOUND_LATE_EXIT_CODE : FOUND_FINISHED,
                    c->number ? flight_job_find(job, job->header->token) : NULL);
        return cause_describe(c);
    }
    cause_add_watched_mismatch(job);
    cause_add_missing_ranks(job);
    cause_add_ended_ranks(job);
    apply_views(job);
    *c = new_cause(job);
    explain(c);
    prefer_exception(c);
    consider_extra_call(c);
    const bool was_killed = !c->failure && !job->has_processes && !was_interrupted(c) &&
                            !was_ended(c);
    prefer_history(c);
    if (c->rewound && c->finding != FOUND_LATE) prefer_exception(c);
    if (c->finding == FOUND_LATE || c->finding == FOUND_TIMEOUT) require_evidence(c);
    cause_from_backend(c);
    cause_from_network(c);
    cause_from_holds(c);
    c->was_killed = was_killed && job->header->now.calls;
    for (const flight_rank *r = job->ranks; r < job->ranks + job->n; r++) {
        const uint32_t why = r->record ? r->record->header.no_quorum : HK_FLIGHT_HAS_QUORUM;
        if (why > (c->no_quorum ? c->no_quorum->no_quorum : 0) && why <= HK_FLIGHT_STATELESS)
            c->no_quorum = &r->record->header;
    }
    cause_describe(c);
    const bool is_mismatch = c->failure && !c->rewound &&
                             (c->kind == CAUSE_DIFFERENT_CALL || c->kind == CAUSE_MISSING_CALL);
    if (is_mismatch || (c->kind == CAUSE_DIED && c->finding != FOUND_SLOW_EXIT && !c->rewound))
        add_earlier_hang(c);
}

void cause_free(cause *c)
{
    free(c->is_culprit);
    for (size_t i = 0; c->rewound && i < c->rewound->n; i++)
        free(c->rewound->ranks[i].record);
    free(c->rewound);
}
