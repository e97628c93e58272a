/* SPDX-License-Identifier: Apache-2.0
 * Weighs the network faults in a job's records against a finding that blames ranks. */
#include "why/cause.h"

#include "diag/path_verdict.h"

#include <stdlib.h>
#include <string.h>
#include <sys/param.h>

/* Returns the record's time before the end of the job, which breaks connections too. */
static uint64_t judged_ns(const cause *c, const flight_rank *r)
{
    const hk_flight *f = r->record;
    if (flight_rank_failure(r)) return f->header.failure.at_ns;
    if (c->interrupt_ns && f->history.interrupt_ns) return f->history.interrupt_ns;
    return f->now_ns;
}

static void find_fault(cause *c)
{
    const flight_job *job = c->latest;
    const hk_flight_path **faulty = (const hk_flight_path **)tool_alloc(job->n * HK_FLIGHT_PATHS *
                                                                        sizeof(void *));
    size_t n = 0;
    for (const flight_rank *r = job->ranks; r < job->ranks + job->n; r++) {
        if (!r->record || (job->running && !c->failure && !flight_rank_lives(r))) continue;
        for (size_t i = 0; i < HK_FLIGHT_PATHS; i++)
            if (hk_flight_path_is_faulty(&r->record->history.paths[i], judged_ns(c, r)))
                faulty[n++] = &r->record->history.paths[i];
    }
    if (n) hki_path_verdict_of(faulty, n, !job->running || c->failure, &c->network);
    free((void *)faulty);
}

static bool is_on(const flight_rank *r, const hk_path_end *end)
{
    if (r->record) return r->record->header.machine == end->machine;
    return strncmp(r->host, end->host, sizeof end->host - 1) == 0;
}

/* Ranks are unreachable if their own host is silent. With two hosts, that cannot be known. */
static bool are_culprits_cut_off(const cause *c)
{
    const hk_path_end *ends = c->network.ends;
    for (size_t i = 0; i < c->job->n; i++) {
        const flight_rank *r = &c->job->ranks[i];
        if (!ends[1].machine && c->is_culprit[i] && !is_on(r, ends)) return false;
        for (size_t k = 0; ends[1].machine && r->record && k < HK_FLIGHT_OWN_PATHS; k++) {
            const uint64_t other = r->record->history.paths[k].to.machine;
            if (other && other != ends[0].machine && other != ends[1].machine) return false;
        }
    }
    return c->network.fault == HK_PATH_SILENT && !c->network.sites;
}

/* The network can cost at most the time in which even the straggler is blocked. */
static bool straggler_costs_more(const flight_job *job)
{
    double lead;
    const flight_rank *straggler = flight_job_straggler(job, &lead);
    return straggler && lead > 1 - flight_rank_rates(straggler).computing;
}

/* Returns whether the fault can have caused what the finding describes. */
static bool explains_finding(const cause *c)
{
    const bool is_blocked = c->network.fault >= HK_PATH_MTU;
    bool is_stopped = false, is_idle = false;
    uint64_t waited_ns = 0;
    for (size_t i = 0; i < c->job->n; i++) {
        const flight_rank *r = &c->job->ranks[i];
        if (flight_rank_wait(r))
            waited_ns = MAX(waited_ns, flight_waited_ns(r, flight_rank_wait(r)));
        if (!c->is_culprit[i] || !r->record) continue;
        is_stopped |= r->record->state == HK_FLIGHT_STOPPED;
        is_idle |= flight_rank_idle_ns(r) >= CAUSE_HANG_NS;
    }
    switch (c->finding) {
    case FOUND_NOTHING:
        return is_blocked || !straggler_costs_more(c->job);
    case FOUND_IDLE:
    case FOUND_SLOW_CALL:
    case FOUND_STARTING:
    case FOUND_INTERRUPTED:
    case FOUND_TERMINATED:
    case FOUND_TIMEOUT:
    case FOUND_UNEXPLAINED:
        return true;
    case FOUND_UNREACHABLE:
        return !are_culprits_cut_off(c);
    case FOUND_LATE:
        return is_blocked || !is_idle;
    case FOUND_STOPPED:
    case FOUND_CYCLE:
    case FOUND_NO_SENDER:
        return !is_stopped && (is_blocked || waited_ns < LOSSY_WAIT_NS);
    default: /* a job that hangs is ended sooner or later */
        return is_blocked && !(c->failure && c->failure->status == HK_MISMATCH);
    }
}

/* Behind a slow link, a rank can be many broadcasts behind their root, and still be blocked most of
 * the time. */
static bool is_catching_up(const cause *c, const flight_rank *r)
{
    const hk_flight_call *last = flight_rank_last_call(r);
    const double computing = flight_rank_rates(r).computing;
    return last && last->comm == c->calls[0].comm && last->seq < c->calls[0].seq &&
           hki_op_is_collective(last->signature.op) && r->record->header.waiting &&
           computing >= 0 && computing < 0.5 && !flight_rank_waits_for_gpu(r);
}

/* One lost packet fails a query, and the samples take a moment to tell which host is silent. A rank
 * that has just finished a long transfer is not late by its own fault. */
static bool is_too_early(const cause *c)
{
    if (!c->job->running || c->failure) return false;
    bool all_catch_up = c->finding == FOUND_LATE;
    for (size_t i = 0; i < c->job->n; i++)
        all_catch_up = all_catch_up && (!c->is_culprit[i] || is_catching_up(c, &c->job->ranks[i]));
    if (all_catch_up || c->ns >= LOSSY_WAIT_NS) return all_catch_up;
    for (size_t i = 0; c->finding == FOUND_LATE && i < c->job->n; i++) {
        const flight_rank *r = &c->job->ranks[i];
        if (c->is_culprit[i] && r->record->header.now.sent_bytes &&
            flight_rank_idle_ns(r) < BLOCKED_NS && flight_rank_rates(r).computing < 0.5)
            return true;
    }
    return c->finding == FOUND_UNREACHABLE && c->ns < HK_FLIGHT_FAULT_NS;
}

void cause_from_network(cause *c)
{
    find_fault(c);
    if (c->network.fault ? !explains_finding(c) : !is_too_early(c)) return;
    for (size_t i = 0; i < c->job->n; i++)
        if (c->is_waiter[i]) c->ranks[0] = c->job->ranks[i].rank;
    memset(c->is_culprit, 0, c->job->n);
    c->finding = c->network.fault ? FOUND_NETWORK : FOUND_SLOW_CALL;
}
