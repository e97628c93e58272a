/* SPDX-License-Identifier: Apache-2.0
 * Explains how and in which order the processes of a job have ended. After a crash, a launcher ends
 * the other ranks, often before any of their calls has failed. */
#include "why/cause.h"

#include <signal.h>

static bool blame_end(cause *c, const flight_rank *r, int32_t end)
{
    if (end == 0 || end == -1) return false;
    c->number = end > 0 ? end : -1 - end;
    const char *exception = flight_rank_exception(r);
    c->text = exception ? exception : "";
    cause_blame(c, end > 0 ? FOUND_SIGNAL : *c->text ? FOUND_EXCEPTION : FOUND_EXIT_CODE, r);
    return true;
}

bool cause_from_end(cause *c, const flight_rank *r)
{
    return r && r->record && blame_end(c, r, r->record->header.end);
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
    return cause_from_end(c, first);
}

static bool got_sigterm(const flight_rank *r)
{
    return r && r->record && r->record->context.got_sigterm;
}

static bool died_without_sigterm(const flight_rank *r)
{
    return r->state == HK_FLIGHT_DEAD && r->record && r->record->context.watches_sigterm &&
           !got_sigterm(r) && !r->record->header.copied_unix_ns && !flight_rank_failure(r);
}

/* Reads the marks of release 0.5. */
static bool explain_by_sigterm(cause *c)
{
    const flight_job *job = c->job;
    const hk_flight_failure *f = c->failure;
    if (f && (f->status != HK_PEER_LOST || !got_sigterm(flight_job_find(job, f->culprit.token))))
        return false;
    bool any = false;
    for (const flight_rank *r = job->ranks; r < job->ranks + job->n; r++)
        any |= got_sigterm(r);
    for (const flight_rank *r = job->ranks; any && r < job->ranks + job->n; r++)
        if (died_without_sigterm(r) && !cause_from_end(c, r)) cause_blame(c, FOUND_DEATH, r);
    return c->finding;
}

static bool are_local(const flight_rank *a, const flight_rank *b)
{
    return a->record && b->record && a->record->header.machine == b->record->header.machine &&
           a->record->header.pid_namespace == b->record->header.pid_namespace;
}

/* Returns what the other ranks of its host have seen, if `r` died before them and without a failure
 * of its own. `outlived` is set if it holds for all of them. */
static hk_flight_exit first_exit_of(const flight_job *job, const flight_rank *r)
{
    hk_flight_exit found = {.outlived = 1};
    if (!r->record || r->record->state != HK_FLIGHT_DEAD || r->record->header.copied_unix_ns ||
        flight_rank_failure(r) || flight_job_find(job, r->record->header.first_exit.token))
        return found;
    for (const flight_rank *peer = job->ranks; peer < job->ranks + job->n; peer++) {
        if (peer == r || !are_local(peer, r)) continue;
        const hk_flight_exit *seen = &peer->record->header.first_exit;
        found.outlived &= seen->token == r->token && seen->outlived;
        if (seen->token != r->token) continue;
        found.token = r->token;
        if (seen->end) found.end = seen->end;
    }
    return found;
}

static bool is_termination(int32_t end)
{
    const int32_t number = end > 0 ? end : -1 - end - TOOL_SIGNAL;
    return number == SIGTERM || number == SIGINT || number == SIGHUP;
}

/* SIGKILL or an exit code may also be how all ranks were ended, one after another. */
static bool is_crash(hk_flight_exit seen)
{
    const int32_t end = seen.end;
    return end == SIGSEGV || end == SIGABRT || end == SIGBUS || end == SIGFPE || end == SIGILL ||
           (end && seen.outlived && !is_termination(end));
}

bool cause_got_sigterm(const flight_job *job, const flight_rank *r)
{
    return r && (got_sigterm(r) || first_exit_of(job, r).end == SIGTERM);
}

bool cause_from_exit_order(cause *c)
{
    if (explain_by_sigterm(c)) return true;
    const flight_job *job = c->job;
    const hk_flight_failure *f = c->failure;
    const flight_rank *lost = f ? flight_job_find(job, f->culprit.token) : NULL;
    if (f && (f->status != HK_PEER_LOST || !lost || !lost->record ||
              lost->record->state != HK_FLIGHT_DEAD || first_exit_of(job, lost).token))
        return false;
    bool was_lost_later = false;
    for (const flight_rank *r = job->ranks; r < job->ranks + job->n; r++) {
        const hk_flight_exit seen = first_exit_of(job, r);
        if (!seen.token || (lost && !are_local(r, lost))) continue;
        if (cause_from_end(c, r) || (is_crash(seen) && blame_end(c, r, seen.end))) return true;
        was_lost_later = lost && lost->record->header.first_exit.token == r->token;
    }
    if (was_lost_later && !cause_from_waits(c, CAUSE_HANG_NS, false)) cause_from_termination(c);
    return was_lost_later;
}

void cause_from_termination(cause *c)
{
    c->finding = FOUND_TERMINATED;
    for (const flight_rank *r = c->job->ranks; r < c->job->ranks + c->job->n; r++) {
        const hk_flight_exit seen = first_exit_of(c->job, r);
        if (!seen.token || is_termination(seen.end)) continue;
        c->finding = FOUND_FIRST_EXIT;
        c->first = r;
        c->number = seen.end;
        if (seen.end) return;
    }
}
