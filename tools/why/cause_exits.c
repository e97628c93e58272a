/* SPDX-License-Identifier: Apache-2.0
 * Explains how and in which order the processes of a job have ended. After a crash, a launcher ends
 * the other ranks, often before any of their calls has failed. */
#include "why/cause.h"

#include <signal.h>
#include <string.h>

static bool blame_end(cause *c, const flight_rank *r, int32_t end)
{
    const int killed_by = flight_end_signal(end), code = flight_end_code(end);
    if (!killed_by && !code) return false;
    c->number = killed_by ? killed_by : code;
    const char *exception = flight_rank_exception(r);
    c->text = exception ? exception : "";
    cause_blame(c, killed_by ? FOUND_SIGNAL : *c->text ? FOUND_EXCEPTION : FOUND_EXIT_CODE, r);
    return true;
}

bool cause_from_end(cause *c, const flight_rank *r)
{
    return r && r->record && blame_end(c, r, r->record->header.end);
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
    if (!r || !r->record || r->record->state != HK_FLIGHT_DEAD ||
        r->record->header.copied_unix_ns || flight_rank_failure(r) ||
        flight_job_find(job, r->record->header.first_exit.token))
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

/* A SystemExit says no more than the exit code, and is recorded only on ranks that make a call. */
static const char *exit_reason(const hk_flight *f)
{
    return f->header.end && f->exception == HK_FLIGHT_SYSTEM_EXIT ? "" : f->header.exception;
}

static bool have_all_exited_like(const flight_job *job, const hk_flight *f)
{
    uint32_t alike = 0;
    for (const flight_rank *r = job->ranks; r < job->ranks + job->n; r++)
        alike += r->record && r->record->header.exited && r->record->header.end == f->header.end &&
                 strcmp(exit_reason(r->record), exit_reason(f)) == 0;
    return alike > 1 && alike == job->size;
}

/* A forked worker ends with os._exit, so its exception is all that its record says of its end. */
static bool has_raised(const flight_rank *r)
{
    return r->state == HK_FLIGHT_DEAD && r->record->history.is_spawned &&
           flight_rank_exception(r) && r->record->exception == HK_FLIGHT_OWN_ERROR;
}

/* A rank that has seen another one end came later, whatever the time of its last update. */
static bool has_ended_before(const hk_flight_header *a, const hk_flight_header *b)
{
    if (!a->first_exit.token != !b->first_exit.token) return !a->first_exit.token;
    return a->now.at_ns < b->now.at_ns;
}

/* `hocket run` marks only the ranks that died first. Several ranks may exit with an error. One that
 * has destroyed its communicators in `finally` has its exception, but no exit code. */
bool cause_from_first_end(cause *c, bool only_killed)
{
    const flight_rank *first = NULL;
    for (flight_rank *r = c->job->ranks; r < c->job->ranks + c->job->n; r++) {
        const hk_flight_header *h = r->record ? &r->record->header : NULL;
        if (!h || flight_rank_failure(r)) continue;
        if (!h->end && !has_raised(r) &&
            (r->state != HK_FLIGHT_EXITED || !flight_rank_exception(r)))
            continue;
        const flight_rank *earlier = flight_job_find(c->job, h->first_exit.token);
        if ((h->exited || !h->end) && (only_killed || first_exit_of(c->job, earlier).token))
            continue;
        if (!first || has_ended_before(h, &first->record->header)) first = r;
    }
    if (!first) return false;
    const hk_flight_header *h = &first->record->header;
    const bool is_common = have_all_exited_like(c->job, first->record);
    if (h->end && !is_common) return cause_from_end(c, first);
    c->text = h->exception;
    c->number = h->end;
    c->first = first;
    cause_blame(c, is_common ? FOUND_COMMON_EXIT : FOUND_EXCEPTION, is_common ? NULL : first);
    return true;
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

static bool is_termination(int32_t end)
{
    const int32_t number = flight_end_signal(end) + flight_end_handled_signal(end);
    return number == SIGTERM || number == SIGINT || number == SIGHUP;
}

/* SIGKILL or an exit code may also be how all ranks were ended, one after another. But
 * torch.multiprocessing begins with SIGTERM, and sends that before any rank has outlived a crash.
 */
static bool is_crash(const flight_rank *r, hk_flight_exit seen)
{
    const int32_t end = seen.end;
    return end == SIGSEGV || end == SIGABRT || end == SIGBUS || end == SIGFPE || end == SIGILL ||
           (end == SIGKILL && r->record->history.is_spawned) || has_raised(r) ||
           (end && seen.outlived && !is_termination(end));
}

bool cause_got_sigterm(const flight_job *job, const flight_rank *r)
{
    return got_sigterm(r) || first_exit_of(job, r).end == SIGTERM;
}

static bool has_exited_by_itself(const flight_rank *r)
{
    const hk_flight *f = r->record;
    return f && f->header.exited && f->context.nsites && f->history.parent_pid &&
           f->history.error != HK_FLIGHT_RAISED &&
           (!flight_rank_exception(r) || f->exception == HK_FLIGHT_SYSTEM_EXIT);
}

/* Lightning's rank 0 kills the others on Ctrl-C. */
static bool was_killed_by(const flight_job *job, const flight_rank *r, const flight_rank *parent)
{
    const int32_t end = first_exit_of(job, r).end;
    return are_local(r, parent) && r->record->history.parent_pid == parent->pid &&
           !r->record->header.end && (!end || end == SIGKILL) && parent->record->header.end &&
           (r->record->state == HK_FLIGHT_DEAD || has_exited_by_itself(r));
}

bool cause_is_shutdown(const cause *c)
{
    const flight_rank *const end = c->job->ranks + c->job->n, *first = c->job->ranks;
    while (!first->record)
        first++;
    if (c->job->running || !has_exited_by_itself(first)) return false;
    const int32_t code = first->record->header.end;
    bool has_evidence = c->failure && code; /* with code 0, a call may just never be waited for */
    for (const flight_rank *r = c->job->ranks; r < end; r++) {
        const bool was_killed = was_killed_by(c->job, r, first);
        const bool is_alike = r->record ? has_exited_by_itself(r) && r->record->header.end == code
                                        : !code && c->failure &&
                                              c->failure->culprit.state == HK_FLIGHT_EXITED;
        if (!was_killed && !is_alike) return false;
        has_evidence |= was_killed || (r->record && r->record->history.error == HK_FLIGHT_DROPPED);
    }
    return has_evidence;
}

static void name_first(cause *c, const flight_rank *r)
{
    c->finding = FOUND_FIRST_EXIT;
    c->first = r;
    c->number = first_exit_of(c->job, r).end;
}

/* The one rank that was not killed has exited with a code, although neither an error nor SIGTERM
 * had reached its program. So it may have killed the others, as Lightning does on Ctrl-C. */
static bool explain_unprompted_exit(cause *c)
{
    const flight_rank *survivor = NULL;
    for (const flight_rank *r = c->job->ranks; r < c->job->ranks + c->job->n; r++) {
        if (!r->record || (r->state != HK_FLIGHT_DEAD && survivor)) return false;
        if (r->state != HK_FLIGHT_DEAD) survivor = r;
    }
    const hk_flight *f = survivor ? survivor->record : NULL;
    if (!f || !has_exited_by_itself(survivor) || !f->header.end || is_termination(f->header.end) ||
        f->history.interrupt_ns || f->history.is_spawned ||
        (f->header.failure.status && !f->header.failure.exiting))
        return false;
    const hk_flight_exit seen = f->header.first_exit;
    const flight_rank *killed = flight_job_find(c->job, seen.token);
    if (!killed || killed->record->header.end || seen.end != SIGKILL) return false;
    if (seen.outlived && f->history.exit_ns > f->history.first_exit_ns) return false;
    name_first(c, killed);
    return true;
}

bool cause_from_exit_order(cause *c)
{
    if (explain_by_sigterm(c) || explain_unprompted_exit(c)) return true;
    const flight_job *job = c->job;
    const hk_flight_failure *f = c->failure;
    const flight_rank *lost = f ? flight_job_find(job, f->culprit.token) : NULL;
    if (f && (!lost || !lost->record || f->status == HK_TIMEOUT || f->status == HK_MISMATCH))
        return false;
    const flight_rank *first = NULL;
    for (const flight_rank *r = job->ranks; r < job->ranks + job->n; r++) {
        const hk_flight_exit seen = first_exit_of(job, r);
        if (!seen.token || (lost && r != lost && lost->record->header.first_exit.token != r->token))
            continue;
        /* A rank that handles SIGTERM lives long enough to notice one that does not. */
        if (lost && r == lost &&
            (job->running || !is_termination(seen.end) || lost->record->header.end))
            return false;
        if (cause_from_end(c, r) || (is_crash(r, seen) && blame_end(c, r, seen.end))) return true;
        first = r;
    }
    if (!f || !first) return false;
    if (!cause_from_waits(c, CAUSE_HANG_NS, false)) name_first(c, first);
    return true;
}

const char *cause_of_restart(const flight_job *job)
{
    const hk_flight_event *events = job->log->events.at, *last = events;
    const char *failure = "";
    for (const hk_flight_event *e = events; e < events + HK_FLIGHT_EVENTS && e->kind; e++) {
        if (last->kind == HK_FLIGHT_STOP) failure = "";
        if ((e->kind == HK_FLIGHT_FAILURE || e->kind == HK_FLIGHT_LEAVE) && !*failure)
            failure = e->text;
        last = e;
    }
    return job->running || last->kind != HK_FLIGHT_STOP ? NULL : failure;
}

bool cause_from_termination(cause *c)
{
    for (const flight_rank *r = c->job->ranks; r < c->job->ranks + c->job->n; r++) {
        const hk_flight_exit seen = first_exit_of(c->job, r);
        if (seen.token && !c->finding) c->finding = FOUND_TERMINATED;
        if (seen.token && !is_termination(seen.end) && (seen.end || !c->first)) name_first(c, r);
    }
    return c->finding;
}
