/* SPDX-License-Identifier: Apache-2.0
 *
 * Explains a job by its state before its clean-up. It rewinds copies of the records to a long wait,
 * and analyzes them as those of a running job. All times here are Unix times. */
#include "why/cause.h"

#include <signal.h>
#include <stdlib.h>
#include <string.h>
#include <sys/param.h>

typedef struct time_span {
    uint64_t begin_ns, end_ns;
} time_span;

uint64_t cause_ending_ns(const flight_job *job)
{
    uint64_t ns = job->updated_unix_ns;
    for (const flight_rank *r = job->ranks; r < job->ranks + job->n; r++) {
        const hk_flight *f = r->record;
        if (flight_rank_failure(r)) ns = MIN(ns, flight_unix_ns(f, f->header.failure.at_ns));
        if (f && f->history.first_exit_ns && flight_job_find(job, f->header.first_exit.token))
            ns = MIN(ns, flight_unix_ns(f, f->history.first_exit_ns));
    }
    return ns;
}

/* A launcher also sends SIGTERM after a crash, and a scheduler may preempt only some ranks. */
static bool has_terminated_job(const cause *c, uint64_t sigterm_ns)
{
    const bool is_loss = c->failure && c->failure->status != HK_MISMATCH;
    for (const flight_rank *r = c->job->ranks; r < c->job->ranks + c->job->n; r++) {
        const hk_flight *f = r->record;
        if (!f) continue;
        if (is_loss && f->history.error == HK_FLIGHT_RAISED && !f->history.interrupt_ns)
            return false;
        if (flight_job_find(c->job, f->header.first_exit.token) &&
            flight_unix_ns(f, f->history.first_exit_ns) <
                sigterm_ns + HK_FLIGHT_OUTLIVED_US * 1000ULL)
            return false;
    }
    return !is_loss || sigterm_ns < flight_unix_ns(c->failed, c->failure->at_ns);
}

/* A rank may notice Ctrl-C only after a peer has exited on it. An error of the program follows from
 * a signal only if it comes just after it. */
uint64_t cause_interrupt_ns(const cause *c)
{
    const hk_flight_failure *f = c->failure;
    if (c->job->running && !f) return 0;
    const bool is_error = f && (f->status == HK_MISMATCH || f->status == HK_TIMEOUT ||
                                cause_exception(c, NULL) == HK_FLIGHT_OWN_ERROR);
    const uint64_t end_ns = cause_ending_ns(c->job);
    uint64_t first_ns = 0;
    for (const flight_rank *r = c->job->ranks; r < c->job->ranks + c->job->n; r++) {
        const hk_flight *its = r->record;
        if (!its || !its->history.interrupt_ns) continue;
        const uint64_t ns = flight_unix_ns(its, its->history.interrupt_ns);
        const uint64_t calls = its->header.now.calls - its->history.interrupt_calls;
        const bool is_old = end_ns > flight_unix_ns(its, its->history.interrupt_seen_ns) +
                                         HK_FLIGHT_CLEAN_UP_NS;
        const bool has_continued = is_old ? is_error || calls > SOON_CALLS
                                          : is_error && calls > HK_FLIGHT_CLEAN_UP_CALLS;
        if (its->history.interrupt_signal == SIGTERM && !has_terminated_job(c, ns)) continue;
        if (has_continued || ns > end_ns + (is_error ? SLACK_NS / 2 : 2 * SLACK_NS)) continue;
        if (!first_ns || ns < first_ns) first_ns = ns;
    }
    return first_ns;
}

static time_span span_of(const hk_flight *f, const hk_flight_comm *wait)
{
    if (wait->status.state != HK_STATUS_WAITING) return (time_span){0};
    return (time_span){flight_unix_ns(f, wait->call.begin_ns), flight_unix_ns(f, wait->checked_ns)};
}

/* Returns whether the job had resumed after a wait when the signal came. Times are too coarse for
 * that, so this counts calls. All ranks that have noticed the signal must agree, since one may
 * notice it only after another's clean-up has begun. */
static bool had_resumed(const flight_job *job, time_span wait)
{
    bool has_evidence = false;
    for (const flight_rank *r = job->ranks; r < job->ranks + job->n; r++) {
        const hk_flight *f = r->record;
        for (size_t i = 0; f && f->history.interrupt_ns && i < HK_FLIGHT_SAMPLES; i++) {
            const hk_flight_sample *s = &f->history.samples[i];
            if (!s->last_ns || flight_unix_ns(f, s->last_ns) < wait.begin_ns ||
                flight_unix_ns(f, s->first_ns) > wait.end_ns)
                continue;
            if (f->history.calls_before_interrupt <= s->calls + SOON_CALLS) return false;
            has_evidence = true;
        }
    }
    return has_evidence;
}

/* A copy can be seconds old. Its wait went on if the awaited rank made no call until the signal. */
static bool outlasts_copy(const flight_job *job, const flight_rank *r, const hk_flight_comm *wait)
{
    const hk_flight_header *h = &r->record->header;
    const flight_rank *peer = flight_job_find(job, wait->peer.token);
    const hk_flight *f = peer ? peer->record : NULL;
    if (!h->copied_unix_ns || wait->checked_ns + SLACK_NS < h->now.at_ns) return false;
    for (size_t i = 0; f && f->history.interrupt_ns && i < HK_FLIGHT_SAMPLES; i++) {
        const hk_flight_sample *s = &f->history.samples[i];
        if (s->last_ns && flight_unix_ns(f, s->first_ns) < h->copied_unix_ns &&
            s->calls == f->history.calls_before_interrupt)
            return true;
    }
    return false;
}

/* Finds a long wait that a signal has ended, or after which the job has done little. */
static time_span find_hang(const cause *c, bool takes_latest)
{
    time_span best = {0};
    for (const flight_rank *r = c->job->ranks; r < c->job->ranks + c->job->n; r++)
        for (size_t i = 0; r->record && i < HK_FLIGHT_WAITS; i++) {
            const hk_flight_comm *wait = &r->record->history.waits[i];
            time_span s = span_of(r->record, wait);
            if (c->interrupt_ns) s.end_ns = MIN(s.end_ns, c->interrupt_ns);
            if (s.end_ns < s.begin_ns + CAUSE_HANG_NS) continue;
            const uint64_t ns = s.end_ns - s.begin_ns;
            const bool has_continued = r->record->header.now.calls > wait->calls + SOON_CALLS;
            if (has_continued && (!c->interrupt_ns || had_resumed(c->job, s))) continue;
            const bool is_recent = takes_latest || s.end_ns + SOON_NS >= c->job->updated_unix_ns;
            const bool is_last = c->interrupt_ns ? s.end_ns + SLACK_NS >= c->interrupt_ns ||
                                                       outlasts_copy(c->job, r, wait)
                                                 : is_recent;
            const bool is_later = takes_latest && s.end_ns > best.end_ns + SLACK_NS,
                       is_earlier = takes_latest && best.end_ns > s.end_ns + SLACK_NS;
            if (is_last && !is_earlier && (is_later || ns > best.end_ns - best.begin_ns)) best = s;
        }
    return best;
}

/* Selects the sample that covers most of a span, of those since call number `calls`. */
static void select_sample(hk_flight *f, time_span span, uint64_t calls)
{
    int64_t most = INT64_MIN;
    for (uint32_t i = 0; i < HK_FLIGHT_SAMPLES; i++) {
        hk_flight_sample *s = &f->history.samples[i];
        const uint64_t first_ns = flight_unix_ns(f, s->first_ns);
        if (s->last_ns && first_ns >= span.end_ns) *s->line = 0;
        const int64_t ns = (int64_t)(MIN(flight_unix_ns(f, s->last_ns), span.end_ns) -
                                     MAX(first_ns, span.begin_ns));
        const uint32_t thread = f->context.threads.samples[i];
        if (thread && thread != f->context.threads.worker) continue;
        if (!*s->line || s->calls < calls || ns <= most) continue;
        most = ns;
        f->sample = i;
    }
}

/* Small calls have no time, so a sample tells best how many had been made. */
static void drop_later_calls(hk_flight *f, uint64_t at_ns)
{
    uint64_t later = f->ncalls;
    for (const hk_flight_call *call = f->calls; later; call++, later--)
        if (call->begin_ns && flight_unix_ns(f, call->begin_ns) > at_ns) break;
    for (const hk_flight_sample *s = f->history.samples; s < f->history.samples + HK_FLIGHT_SAMPLES;
         s++)
        if (s->last_ns && flight_unix_ns(f, s->last_ns) >= at_ns && s->calls <= f->header.now.calls)
            later = MAX(later, f->header.now.calls - s->calls);
    f->header.now.calls -= later;
    for (; later && f->ncalls; later--) {
        const hk_flight_call *call = &f->calls[--f->ncalls];
        for (hk_flight_comm *comm = f->comms; comm < f->comms + f->ncomms; comm++)
            if (flight_comm_id(comm) == call->comm && hki_op_is_collective(call->signature.op))
                comm->entered = call->seq - 1;
    }
}

static bool contains(time_span span, uint64_t ns)
{
    return span.begin_ns < ns && ns <= span.end_ns;
}

static hk_flight *rewind_record(const cause *c, const hk_flight *latest, time_span hang)
{
    const size_t comms_bytes = latest->ncomms * sizeof *latest->comms;
    hk_flight *f = memcpy(tool_alloc(sizeof *f + comms_bytes), latest, sizeof *f);
    f->comms = memcpy(f + 1, latest->comms, comms_bytes);
    f->header.failure.status = HK_OK;
    if (f->exception != HK_FLIGHT_OWN_ERROR || !f->header.exception_ns ||
        flight_unix_ns(f, f->header.exception_ns) > hang.end_ns - SLACK_NS)
        *f->header.exception = 0;
    f->now_ns = MIN(f->now_ns, hang.end_ns - flight_unix_ns(f, 0));
    if (f->header.copied_unix_ns && f->header.copied_unix_ns < hang.end_ns) return f;
    const uint64_t at_ns = hang.end_ns - SLACK_NS;
    drop_later_calls(f, at_ns);
    /* The clean-up may have recorded the same exception again. */
    if (f->header.exception_calls >= f->header.now.calls)
        f->header.exception_calls = f->header.now.calls - 1;
    for (hk_flight_comm *comm = f->comms; comm < f->comms + f->ncomms; comm++) {
        const bool is_created_later = flight_is_creation(&comm->call.signature) &&
                                      flight_unix_ns(f, comm->call.begin_ns) > at_ns;
        const uint64_t entered = is_created_later ? 0 : comm->entered;
        for (const hk_flight_comm *w = f->history.waits; w < f->history.waits + HK_FLIGHT_WAITS;
             w++)
            if (w->status.uid == comm->status.uid && contains(span_of(f, w), at_ns)) *comm = *w;
        if (!contains(span_of(f, comm), at_ns)) comm->status.state = HK_STATUS_IDLE;
        comm->entered = entered;
        comm->checked_ns = MIN(comm->checked_ns, f->now_ns);
        comm->failed = 0;
    }
    /* The end of the wait has no clean-up if that is known to have begun later. */
    if ((c->interrupt_ns && f->history.interrupt_ns) ||
        (c->failure && c->failure->status == HK_TIMEOUT))
        hang.begin_ns = MAX(hang.begin_ns, hang.end_ns - CAUSE_HANG_NS);
    select_sample(f, hang, f->header.now.calls);
    return f;
}

/* A waiter knows how far its peer was, even if the peer's ring has lost those calls. */
static void apply_peer_counts(const flight_job *job)
{
    for (const flight_rank *r = job->ranks; r < job->ranks + job->n; r++) {
        const hk_flight_comm *wait = flight_rank_wait(r);
        const flight_rank *peer = wait ? flight_job_find(job, wait->peer.token) : NULL;
        for (uint32_t k = 0; peer && peer->record && k < peer->record->ncomms; k++) {
            hk_flight_comm *its = &peer->record->comms[k];
            if (its->status.uid == wait->status.uid && its->status.state != HK_STATUS_WAITING)
                its->entered = MIN(its->entered, wait->peer_entered);
        }
    }
}

bool cause_from_history(cause *c, bool takes_latest)
{
    const time_span hang = find_hang(c, takes_latest);
    if (!hang.end_ns) return false;
    const flight_job *latest = c->job;
    const size_t ranks_bytes = latest->n * sizeof *latest->ranks;
    flight_job *job = memcpy(tool_alloc(sizeof *job + ranks_bytes), latest, sizeof *job);
    job->ranks = memcpy(job + 1, latest->ranks, ranks_bytes);
    for (flight_rank *r = job->ranks; r < job->ranks + job->n; r++) {
        if (r->record) r->record = rewind_record(c, r->record, hang);
        if (!flight_rank_lives(r)) r->state = HK_FLIGHT_RUNNING;
    }
    apply_peer_counts(job);
    c->job = c->rewound = job;
    cause_from_waits(c, CAUSE_HANG_NS, false);
    for (size_t i = 0; i < job->n; i++)
        job->ranks[i].state = latest->ranks[i].state;
    return c->finding;
}

bool cause_is_exit_delay(const cause *c)
{
    const bool *is_waiter = memchr(c->is_waiter, true, c->job->n);
    if (c->finding != FOUND_LATE || !is_waiter || c->ns > EXIT_NS) return false;
    const flight_rank *waiter = &c->job->ranks[is_waiter - c->is_waiter];
    const hk_flight_comm *wait = flight_rank_comm(waiter, c->calls[0].comm);
    const uint64_t hang_ns = wait ? span_of(waiter->record, wait).end_ns - c->ns + CAUSE_HANG_NS
                                  : 0;
    for (size_t i = 0; i < c->job->n; i++) {
        const hk_flight *f = c->job->ranks[i].record;
        if (c->is_culprit[i] &&
            !(f && f->history.exit_ns && flight_unix_ns(f, f->history.exit_ns) < hang_ns))
            return false;
    }
    return true;
}
