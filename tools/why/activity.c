/* SPDX-License-Identifier: Apache-2.0 */
#include "why/activity.h"

#include <math.h>
#include <string.h>

bool flight_is_destroy(const hk_flight_signature *call)
{
    return call->count == 1 && call->op == HKI_BARRIER;
}

bool flight_same_call(const hk_flight_signature *a, const hk_flight_signature *b)
{
    /* A rank without data in a vector variant does not know where the others' buffers are. */
    hk_flight_signature anywhere = *a;
    anywhere.codec = (uint8_t)((a->codec & ~HK_FLIGHT_ON_GPU) | (b->codec & HK_FLIGHT_ON_GPU));
    if (HK_FLIGHT_IS_PAIRWISE(a)) { /* nor their type */
        anywhere.dtype = b->dtype;
        anywhere.tag = b->tag;
    }
    if (HK_FLIGHT_IS_WATCHED(a)) anywhere.reduction = b->reduction; /* an ordinal */
    return memcmp(&anywhere, b, sizeof *b) == 0;
}

/* Returns -1 if not known. Checkpoints end with a rank's calls, so the last one precedes a hang.
 * The CPU time in between is left out, as estimated from the window before. */
static double cpus_since(const hk_flight_header *h, size_t checkpoint, uint64_t now_ns)
{
    const uint64_t *cpu_ns = h->checkpoint_cpu_ns, from_ns = h->checkpoints[checkpoint].at_ns;
    if (!cpu_ns[checkpoint] || h->cpu_ns < cpu_ns[checkpoint] || now_ns <= from_ns) return -1;
    const double used_ns = (double)(h->cpu_ns - cpu_ns[checkpoint]);
    const uint64_t window_ns = from_ns - h->checkpoints[1].at_ns, hang_ns = now_ns - h->now.at_ns;
    if (!window_ns || hang_ns < HK_FLIGHT_WINDOW_NS) return used_ns / (double)(now_ns - from_ns);
    const double earlier_cpus = (double)(cpu_ns[0] - cpu_ns[1]) / (double)window_ns;
    const double earlier_ns = earlier_cpus * (double)(h->now.at_ns - from_ns);
    return used_ns > earlier_ns ? (used_ns - earlier_ns) / (double)hang_ns : 0;
}

flight_rates flight_rank_rates(const flight_rank *r)
{
    flight_rates rates = {-1, -1, -1, -1, -1, -1, 0};
    if (!r->record) return rates;
    const hk_flight_header *h = &r->record->header;
    const uint64_t now_ns = r->record->now_ns;
    const hk_flight_counters *to = &h->now, *from = &h->checkpoints[1];
    if (now_ns - h->checkpoints[0].at_ns >= HK_FLIGHT_WINDOW_NS) from = &h->checkpoints[0];
    rates.cpus = cpus_since(h, (size_t)(from - h->checkpoints), now_ns);
    if (now_ns - to->at_ns >= HK_FLIGHT_WINDOW_NS) from = to;
    if (now_ns <= from->at_ns) return rates;
    const double seconds = (double)(now_ns - from->at_ns) / 1e9;
    rates.calls_per_s = (double)(to->calls - from->updated_calls) / seconds;
    rates.bytes_per_s = (double)(to->bytes - from->bytes) / seconds;
    rates.sent_bytes_per_s = (double)(to->sent_bytes - from->sent_bytes) / seconds;
    const uint64_t saved = from == to ? h->saved_bytes
                                      : h->checkpoint_saved_bytes[from - h->checkpoints];
    rates.saved_bytes_per_s = (double)(h->saved_bytes - saved) / seconds;
    if (to->timed_calls > from->timed_calls)
        rates.latency_s = (double)(to->timed_ns - from->timed_ns) / 1e9 /
                          (double)(to->timed_calls - from->timed_calls);
    const uint64_t open_ns = h->waiting ? now_ns - to->at_ns : 0;
    const double blocked = (double)(to->blocked_ns - from->blocked_ns + open_ns) / 1e9 / seconds;
    if (r->state != HK_FLIGHT_STOPPED) rates.computing = blocked < 1 ? 1 - blocked : 0;
    for (const hk_flight_call *call = r->record->calls; call < r->record->calls + r->record->ncalls;
         call++) {
        if (!HK_FLIGHT_IS_WATCHED(&call->signature)) continue;
        if (!to->sent_bytes) rates.sent_bytes_per_s = -1; /* the backend's traffic is not seen */
        if (call->signature.codec & HK_FLIGHT_ON_GPU) rates.computing = rates.latency_s = -1;
    }
    return rates;
}

const flight_rank *flight_job_straggler(const flight_job *job, double *lead)
{
    const flight_rank *busiest = NULL;
    double most = 0, second = 0;
    if (!job->running || job->n < 2) return NULL;
    for (const flight_rank *r = job->ranks; r < job->ranks + job->n; r++) {
        const double share = flight_rank_rates(r).computing;
        if (share < 0) return NULL;
        second = fmax(second, fmin(share, most));
        if (share <= most) continue;
        most = share;
        busiest = r;
    }
    *lead = most - second;
    return *lead >= STRAGGLER_SHARE ? busiest : NULL;
}

/* Returns how many of the record's calls had been made when its call counter was `calls`. */
static uint32_t calls_until(const hk_flight *f, uint64_t calls)
{
    const uint64_t later = f->header.now.calls - calls;
    return later < f->ncalls ? f->ncalls - (uint32_t)later : 0;
}

const char *flight_rank_exception(const flight_rank *r)
{
    const hk_flight *f = r->record;
    if (!f || !*f->header.exception) return NULL;
    for (uint32_t i = calls_until(f, f->header.exception_calls); i < f->ncalls; i++)
        if (!flight_is_destroy(&f->calls[i].signature)) return NULL;
    return f->header.exception;
}

bool flight_rank_unwinds(const flight_rank *r)
{
    const hk_flight *f = r->record;
    if (!f || !*f->header.exception || !f->header.raised_first) return false;
    const hk_flight_call *next = f->calls + calls_until(f, f->header.exception_calls);
    return next == flight_rank_last_call(r) && (next->status != HK_OK || flight_rank_wait(r));
}

uint64_t flight_rank_idle_ns(const flight_rank *r)
{
    const hk_flight *f = r->record;
    if (!f || !f->ncalls || f->header.waiting || flight_rank_wait(r)) return 0;
    uint64_t last_ns = f->header.created_ns;
    for (const hk_flight_call *call = f->calls; call < f->calls + f->ncalls; call++) {
        if (call->begin_ns > last_ns) last_ns = call->begin_ns;
        if (call->end_ns > last_ns) last_ns = call->end_ns;
    }
    return f->now_ns > last_ns ? f->now_ns - last_ns : 0;
}

const char *flight_rank_idle_bound(const flight_rank *r)
{
    return r->record->calls[r->record->ncalls - 1].begin_ns ? "" : "at most ";
}

const hk_flight_failure *flight_rank_failure(const flight_rank *r)
{
    if (!r->record || !r->record->header.failure.status) return NULL;
    const hk_flight *f = r->record;
    uint32_t succeeded = 0;
    for (uint32_t i = calls_until(f, f->header.failure.calls); i < f->ncalls; i++)
        succeeded += f->calls[i].status == HK_OK && !flight_is_destroy(&f->calls[i].signature);
    return succeeded < HK_FLIGHT_FEW_CALLS ? &f->header.failure : NULL;
}

uint64_t flight_waited_ns(const flight_rank *r, const hk_flight_comm *comm)
{
    if (comm->status.state != HK_STATUS_WAITING || (comm->failed && !flight_rank_failure(r)))
        return 0;
    const bool continues = !comm->failed && r->record->state == HK_FLIGHT_RUNNING;
    const uint64_t until_ns = continues ? r->record->now_ns : comm->checked_ns;
    return until_ns > comm->call.begin_ns ? until_ns - comm->call.begin_ns : 0;
}

/* A program that keeps making calls only polls its receive, or leaves it to another thread. */
bool flight_is_awaited(const flight_rank *r, const hk_flight_comm *comm)
{
    if (!comm->awaited || !flight_waited_ns(r, comm)) return false;
    return hki_op_is_collective(comm->call.signature.op) || comm->failed ||
           r->record->header.now.calls <= comm->calls + HK_FLIGHT_FEW_CALLS ||
           flight_rank_rates(r).calls_per_s <= 0;
}

bool flight_rank_waits_for_gpu(const flight_rank *r)
{
    for (uint32_t k = 0; r->record && k < r->record->ncomms; k++)
        if (r->record->comms[k].waits_for_gpu && flight_waited_ns(r, &r->record->comms[k]))
            return true;
    return false;
}

bool flight_is_behind(const flight_rank *r, const hk_flight_comm *comm)
{
    return comm->waits_for_gpu && HK_FLIGHT_IS_WATCHED(&comm->call.signature) &&
           flight_waited_ns(r, comm);
}

bool flight_is_wait_of(const hk_flight_comm *wait, uint32_t thread)
{
    return thread ? thread == (wait->waiter ? wait->waiter : wait->caller) : !wait->side;
}

bool flight_is_member(const hk_flight_comm *wait, uint32_t rank)
{
    const hk_flight_signature *s = &wait->call.signature;
    if (s->peer < 0 || s->tag <= 0 || rank < (uint32_t)s->peer) return false;
    const uint32_t offset = rank - (uint32_t)s->peer, i = offset / (uint32_t)s->tag;
    return offset % (uint32_t)s->tag == 0 &&
           (s->reduction ? i < 64 && s->reduction >> i & 1 : i < wait->status.ranks);
}

const hk_flight_sample *flight_rank_sample(const flight_rank *r)
{
    static const hk_flight_sample none;
    const hk_flight *f = r->record;
    const uint32_t *threads = f->context.threads.samples;
    if (!r->thread) {
        const bool is_own = !threads[f->sample] || threads[f->sample] == f->context.threads.worker;
        return is_own ? &f->history.samples[f->sample] : &none;
    }
    const hk_flight_sample *latest = &none;
    for (size_t i = 0; i < HK_FLIGHT_SAMPLES; i++) {
        const hk_flight_sample *s = &f->history.samples[i];
        if (threads[i] == r->thread && *s->line && s->last_ns > latest->last_ns) latest = s;
    }
    return latest;
}

static int wait_priority(const flight_rank *r, const hk_flight_comm *comm)
{
    return 2 * flight_is_awaited(r, comm) + hki_op_is_collective(comm->call.signature.op);
}

const hk_flight_comm *flight_rank_wait(const flight_rank *r)
{
    const hk_flight_comm *best = NULL;
    for (uint32_t i = 0; r->record && i < r->record->ncomms; i++) {
        const hk_flight_comm *c = &r->record->comms[i];
        if (!flight_waited_ns(r, c) || !wait_priority(r, c) || !flight_is_wait_of(c, r->thread))
            continue;
        const int order = best ? wait_priority(r, c) - wait_priority(r, best) : 1;
        if (order > 0 || (!order && flight_waited_ns(r, c) > flight_waited_ns(r, best))) best = c;
    }
    return best;
}

static bool is_of_other_thread(const flight_rank *r, const hk_flight_call *call)
{
    const uint32_t worker = r->record->context.threads.worker, own = r->thread ? r->thread : worker;
    const hk_flight_comm *comm = worker ? flight_rank_comm(r, call->comm) : NULL;
    if (!comm) return false;
    if (comm->waiter && comm->call.seq == call->seq &&
        comm->call.signature.op == call->signature.op)
        return !flight_is_wait_of(comm, r->thread);
    return comm->caller && comm->caller != own;
}

const hk_flight_call *flight_rank_last_call(const flight_rank *r)
{
    if (!r->record) return NULL;
    uint32_t n = flight_rank_failure(r) ? calls_until(r->record, r->record->header.failure.calls)
                                        : r->record->ncalls;
    const bool has_runtime = r->record->context.nsites &&
                             (!flight_rank_lives(r) || r->record->header.exited);
    while ((r->record->header.end || *r->record->header.exception || has_runtime) && n &&
           flight_is_destroy(&r->record->calls[n - 1].signature))
        n--; /* the runtime's clean-up after an error */
    uint32_t own = n;
    while (own && is_of_other_thread(r, &r->record->calls[own - 1]))
        own--;
    if (own || (n && r->record->calls[n - 1].status == HK_FLIGHT_PENDING)) n = own;
    return n ? &r->record->calls[n - 1] : NULL;
}

static bool is_collective_of(const hk_flight_call *call, uint32_t comm)
{
    return call->comm == comm && hki_op_is_collective(call->signature.op);
}

uint64_t flight_rank_entered(const flight_rank *r, const hk_flight_comm *comm)
{
    const hk_flight *f = r->record;
    const hk_flight_call *last = f->context.nsites && !flight_rank_lives(r)
                                     ? flight_rank_collective(r, flight_comm_id(comm),
                                                              comm->entered)
                                     : NULL;
    const uint64_t entered = comm->entered - (last && flight_is_destroy(&last->signature));
    if (!f->header.failure.status || !flight_rank_failure(r)) return entered;
    for (uint32_t i = calls_until(f, f->header.failure.calls); i < f->ncalls; i++)
        if (is_collective_of(&f->calls[i], flight_comm_id(comm))) return f->calls[i].seq - 1;
    return entered;
}

const hk_flight_call *flight_rank_collective(const flight_rank *r, uint32_t comm, uint64_t seq)
{
    for (uint32_t i = r->record ? r->record->ncalls : 0; i-- > 0;)
        if (r->record->calls[i].seq == seq && is_collective_of(&r->record->calls[i], comm))
            return &r->record->calls[i];
    return NULL;
}

static bool same_entry(const hk_flight_call *a, const hk_flight_call *b)
{
    return a->comm == b->comm && flight_same_call(&a->signature, &b->signature);
}

/* Finds the earlier call that was preceded by the longest run of the calls that precede call `n`.
 * Returns the length of that run. */
static size_t find_precedent(const hk_flight_call *const *history, size_t n, size_t *precedent)
{
    size_t longest = 0;
    for (size_t at = n; at-- > longest + 1;) {
        size_t run = 0;
        while (run < at && same_entry(history[at - 1 - run], history[n - 1 - run]))
            run++;
        if (run <= longest) continue;
        *precedent = at;
        longest = run;
    }
    return longest;
}

bool flight_rank_predict(const flight_rank *r, uint32_t comm, uint64_t seq,
                         hk_flight_signature expected[2])
{
    const hk_flight_call *history[HK_FLIGHT_CALLS];
    size_t n = 0, at = 0;
    for (uint32_t i = 0; r->record && i < r->record->ncalls; i++) {
        const hk_flight_call *call = &r->record->calls[i];
        if (is_collective_of(call, comm) && call->seq < seq) history[n++] = call;
    }
    if (!n || history[n - 1]->seq + 1 != seq || !find_precedent(history, n, &at)) return false;
    expected[0] = history[at]->signature;
    expected[1] = history[at + 1 < n ? at + 1 : at]->signature;
    return true;
}

flight_deviation flight_rank_deviation(const flight_rank *r)
{
    const hk_flight_call *history[HK_FLIGHT_CALLS], *last = flight_rank_last_call(r);
    const size_t n = last ? (size_t)(last - r->record->calls) + 1 : 0;
    for (size_t i = 0; i < n; i++)
        history[i] = &r->record->calls[i];
    flight_deviation found = {0};
    for (size_t i = n > RECENT_CALLS ? n - RECENT_CALLS : 0; i < n; i++) {
        size_t at = 0;
        const size_t run = find_precedent(history, i, &at);
        if (run >= LEAST_EVIDENCE && run > found.evidence && !same_entry(history[at], history[i]))
            found = (flight_deviation){run, history[at], history[i]};
    }
    return found;
}
