/* SPDX-License-Identifier: Apache-2.0 */
#include "why/cause_watch.h"

#include "watch/watch.h"

#include <stdlib.h>

/* Calls that must agree have equal keys. */
typedef struct keyed_call {
    uint64_t key[3];
    const hk_flight_call *call;
    const flight_rank *rank;
} keyed_call;

static int by_key(const void *a, const void *b)
{
    const keyed_call *x = a, *y = b;
    for (int i = 0; i < 3; i++)
        if (x->key[i] != y->key[i]) return COMPARE(x->key[i], y->key[i]);
    return COMPARE(x->rank->rank, y->rank->rank);
}

static size_t add_calls(const flight_rank *r, keyed_call *out)
{
    size_t n = 0;
    for (uint32_t i = 0; r->record && i < r->record->ncalls; i++) {
        const hk_flight_call *call = &r->record->calls[i];
        const hk_flight_signature *s = &call->signature;
        const hk_flight_comm *comm = flight_rank_comm(r, call->comm);
        if (s->algorithm != HK_FLIGHT_WATCHED || call->status == HK_INVALID || !comm) continue;
        const uint64_t own = comm->status.rank, peer = (uint32_t)s->peer;
        const uint64_t pair = s->op == HKI_SEND ? own << 32 | peer : peer << 32 | own;
        const uint64_t comm_and_tag = (uint64_t)call->comm << 32 | (uint32_t)s->tag;
        if (hki_op_is_collective(s->op))
            out[n++] = (keyed_call){{0, comm_and_tag, call->seq}, call, r};
        else if (HK_FLIGHT_ORDINAL(s))
            out[n++] = (keyed_call){{pair + 1, comm_and_tag, HK_FLIGHT_ORDINAL(s)}, call, r};
    }
    return n;
}

static bool conflict(const keyed_call *a, const keyed_call *b)
{
    hki_signature x, y;
    memcpy(&x, &a->call->signature, sizeof x);
    memcpy(&y, &b->call->signature, sizeof y);
    return hki_watch_sizes_conflict(&a->call->signature, &b->call->signature) ||
           (!a->key[0] && hki_signature_fingerprint(0, &x) != hki_signature_fingerprint(0, &y));
}

static uint32_t count_alike(const keyed_call *calls, size_t n, const keyed_call *like)
{
    uint32_t count = 0;
    for (size_t i = 0; i < n; i++)
        count += !conflict(&calls[i], like);
    return count;
}

static hk_flight_peer peer_of(const flight_rank *r)
{
    return (hk_flight_peer){r->token, r->rank, r->pid, HK_FLIGHT_RUNNING, ""};
}

static void add_failure(const keyed_call *calls, size_t n, const keyed_call *other)
{
    const bool swaps = count_alike(calls, n, other) > count_alike(calls, n, calls);
    const keyed_call *usual = swaps ? other : calls, *odd = swaps ? calls : other;
    for (size_t i = 0; i < n; i++) {
        hk_flight_header *h = &calls[i].rank->record->header;
        h->failure = (hk_flight_failure){.status = HK_MISMATCH,
                                         .comm = usual->call->comm,
                                         .at_ns = h->now.at_ns,
                                         .calls = h->now.calls,
                                         .culprit = peer_of(odd->rank),
                                         .reporter = peer_of(usual->rank),
                                         .seq = usual->call->seq,
                                         .their_seq = odd->call->seq,
                                         .call = usual->call->signature,
                                         .theirs = odd->call->signature,
                                         .callers = count_alike(calls, n, usual),
                                         .their_callers = count_alike(calls, n, odd)};
    }
}

/* Gloo aborts its process on a message that is too long. A healthy rank's ring is not compared,
 * because it may change while it is read. */
void cause_add_watched_mismatch(flight_job *job)
{
    size_t n = 0;
    bool has_ended = false;
    for (const flight_rank *r = job->ranks; r < job->ranks + job->n; r++) {
        if (r->record && r->record->header.failure.status == HK_MISMATCH) return;
        has_ended |= !flight_rank_lives(r) || flight_rank_failure(r);
        n += r->record ? r->record->ncalls : 0;
    }
    if (!has_ended) return;
    keyed_call *calls = tool_alloc(n * sizeof *calls), *end = calls;
    for (const flight_rank *r = job->ranks; r < job->ranks + job->n; r++)
        end += add_calls(r, end);
    qsort(calls, (size_t)(end - calls), sizeof *calls, by_key);
    const keyed_call *other = NULL;
    for (const keyed_call *first = calls, *next = calls; !other && first < end; first = next) {
        for (; next < end && !memcmp(next->key, first->key, sizeof next->key); next++)
            if (!other && conflict(first, next)) other = next;
        if (other) add_failure(first, (size_t)(next - first), other);
    }
    free(calls);
}

static bool has_counterpart(const hk_flight_call *own, uint32_t rank, const flight_rank *to,
                            const hk_flight_comm *theirs)
{
    const hk_flight *f = to->record;
    for (uint32_t i = f->ncalls; i-- > 0;) {
        const hk_flight_call *its = &f->calls[i];
        const hk_flight_signature *s = &its->signature;
        if (its->comm != own->comm || hki_op_is_collective(s->op) || s->op == own->signature.op ||
            its->status == HK_INVALID || s->tag != own->signature.tag ||
            (s->peer >= 0 && (uint32_t)s->peer != rank))
            continue;
        const bool is_behind = flight_is_behind(to, theirs) && its->status == HK_FLIGHT_PENDING;
        if (HK_FLIGHT_ORDINAL(s) > HK_FLIGHT_ORDINAL(&own->signature)) continue;
        return !HK_FLIGHT_ORDINAL(s) ||
               (HK_FLIGHT_ORDINAL(s) == HK_FLIGHT_ORDINAL(&own->signature) && !is_behind);
    }
    return f->header.now.calls > f->ncalls; /* the ring may have lost it */
}

bool cause_lacks_counterpart(const flight_rank *from, const hk_flight_comm *wait,
                             const flight_rank *to, const hk_flight_comm *theirs)
{
    const hk_flight *f = from->record;
    const bool on_stream = wait->call.signature.codec & HK_FLIGHT_ON_GPU;
    for (const hk_flight_call *call = f->calls; on_stream && call < f->calls + f->ncalls; call++)
        if (call->comm == wait->call.comm && call->status == HK_FLIGHT_PENDING &&
            call->seq <= wait->call.seq && HK_FLIGHT_ORDINAL(&call->signature) &&
            (uint32_t)call->signature.peer == theirs->status.rank &&
            !has_counterpart(call, wait->status.rank, to, theirs))
            return true;
    return false;
}

static bool has_all_records(const flight_job *job)
{
    size_t records = 0;
    for (const flight_rank *r = job->ranks; r < job->ranks + job->n; r++)
        records += r->record != NULL;
    return records >= job->size;
}

/* No rank is missing from a call here, or another finding would name it. */
void cause_from_backend(cause *c)
{
    const flight_job *job = c->job;
    if (c->finding == FOUND_EXCEPTION && strstr(c->text, HKI_WATCH_REASON) == c->text) {
        c->first = c->failure ? flight_job_find(job, c->failure->culprit.token) : NULL;
        memset(c->is_culprit, 0, job->n);
        c->finding = FOUND_REMOTE_DIFFERENCE;
    }
    if (c->finding == FOUND_TIMEOUT || c->finding == FOUND_UNEXPLAINED) {
        const hk_flight_failure *f = c->failure;
        const flight_rank *waiter = f ? flight_job_find(job, f->reporter.token) : NULL;
        const hk_flight_comm *wait = waiter ? flight_rank_comm(waiter, f->comm) : NULL;
        if (!wait || f->status != HK_TIMEOUT || !HK_FLIGHT_IS_WATCHED(&f->call) ||
            !has_all_records(job) || wait->peer_entered < f->seq)
            return;
        memset(c->is_culprit, 0, job->n);
        c->ns = flight_waited_ns(waiter, wait);
        c->finding = FOUND_BACKEND;
    }
    if (c->finding == FOUND_SLOW_CALL && HK_FLIGHT_IS_WATCHED(&c->calls->signature) &&
        c->ns >= BACKEND_NS && has_all_records(job))
        c->finding = FOUND_BACKEND;
    const bool seems_healthy = c->finding == FOUND_NOTHING || c->finding == FOUND_IDLE;
    for (const flight_rank *r = job->ranks; seems_healthy && r < job->ranks + job->n; r++)
        for (uint32_t k = 0; r->record && k < r->record->ncomms; k++) {
            const hk_flight_comm *wait = &r->record->comms[k];
            if (!flight_is_behind(r, wait) || flight_waited_ns(r, wait) < BACKEND_NS) continue;
            c->calls[0] = wait->call;
            c->ns = flight_waited_ns(r, wait);
            cause_blame(c, FOUND_STREAM, r);
        }
}
