/* SPDX-License-Identifier: Apache-2.0
 *
 * Ends a job whose watched calls differ. The control plane shows only that two histories differ,
 * perhaps thousands of calls ago. The ranks then find the first such call with collectives of
 * hocket's own, on a communicator that is made for this. */
#include "watch/watch.h"

#include "comm/lifecycle.h"
#include "diag/call_sites.h"
#include "comm/records/peer_records.h"

#include <hocket/unstable/call_site.h>

#include <unistd.h>

#define SEARCH_TIMEOUT_US 1500000

typedef struct call_line {
    char function[32], line[160];
} call_line;

typedef struct difference {
    uint64_t seq;             /* 0: there is none */
    hki_call_record *records; /* by rank; without a number if it has not made the call */
    call_line *lines;
} difference;

static const hki_watched_call *compared_call(const hki_watch *w, uint64_t seq)
{
    const hki_watched_call *call = hki_watched_call_at(w, seq);
    return call && call->signature.algorithm == HK_FLIGHT_WATCHED ? call : NULL;
}

/* `bounds` gets the maximum of each fingerprint and of its complement. The history needs no lock,
 * since a failed communicator records no calls. */
static hk_status find_seq(const hki_watch *w, hk_comm *search, uint64_t (*bounds)[2], uint64_t *seq)
{
    const hki_failure_detail known = hki_failure_detail_of(&w->comm->failure.report);
    const uint64_t own = known.their_seq ? known.seq : w->last_seq;
    uint64_t last;
    hk_status status = hki_comm_collective(search, HKI_ALL_REDUCE, &own, &last, 1, HK_U64, HK_MAX);
    if (status) return status;
    const uint64_t first = last - hki_min(last, HKI_WATCH_HISTORY) + 1, n = last + 1 - first;
    for (uint64_t i = 0; i < n; i++) {
        const hki_watched_call *call = compared_call(w, first + i);
        if (call) bounds[n + i][1] = ~(bounds[n + i][0] = call->fingerprint);
    }
    status = hki_comm_collective(search, HKI_ALL_REDUCE, bounds + n, bounds, 2 * n, HK_U64, HK_MAX);
    for (uint64_t i = n; i-- > 0;)
        if (bounds[i][0] && bounds[i][0] != ~bounds[i][1]) *seq = first + i;
    return status;
}

static hk_status gather_calls(const hki_watch *w, hk_comm *search, difference *d)
{
    const hki_watched_call *call = compared_call(w, d->seq);
    hki_call_record record = {0};
    call_line line = {0};
    if (call) {
        record = (hki_call_record){.seq = d->seq, .fingerprint = call->fingerprint};
        memcpy(record.body, &call->signature, sizeof call->signature);
        memcpy(line.function, call->site->function, sizeof line.function);
        memcpy(line.line, call->site->line, sizeof line.line);
    }
    const hk_status status = hki_comm_collective(search, HKI_ALL_GATHER, &record, d->records,
                                                 sizeof record, HK_U8, NULL);
    return status ? status
                  : hki_comm_collective(search, HKI_ALL_GATHER, &line, d->lines, sizeof line, HK_U8,
                                        NULL);
}

/* Returns false if some rank has not taken part. */
static bool find_difference(const hki_watch *w, difference *d)
{
    const uint32_t ranks = w->comm->routes.shape.ranks;
    hk_comm *search = hki_comm_create_private(w->comm, UINT64_MAX / 2, SEARCH_TIMEOUT_US);
    uint64_t(*bounds)[2] = hki_alloc(sizeof *bounds * 2 * HKI_WATCH_HISTORY);
    d->records = hki_alloc(ranks * sizeof *d->records);
    d->lines = hki_alloc(ranks * sizeof *d->lines);
    if (search) search->tasks.is_unobserved = true;
    const bool is_complete = search && bounds && d->records && d->lines &&
                             !find_seq(w, search, bounds, &d->seq) && !gather_calls(w, search, d);
    if (search) (is_complete ? (void)hki_comm_destroy(search) : hki_comm_discard(search));
    hki_free(bounds);
    return is_complete;
}

/* Replaces the details of the report, and writes the lines of the two ranks that it names. */
static void describe(hki_watch *w, const difference *d, char lines[HKI_TEXT])
{
    hk_comm *comm = w->comm;
    hki_failure_detail detail = {0};
    hki_failure_report *report = &comm->failure.report;
    w->gathered = d->records;
    hki_mismatch_describe(&comm->tasks, d->seq, &detail, &report->culprit);
    w->gathered = NULL;
    memcpy(report->body, &detail, sizeof detail);
    const hki_watched_call *own = compared_call(w, d->seq);
    const hki_flight_record *record = comm->engine->recorder.record;
    const uint64_t calls = record->header.now.calls;
    for (uint64_t n = calls - hki_min(calls, HK_FLIGHT_CALLS); own && n < calls; n++)
        if (hki_is_call(&record->ring[n % HK_FLIGHT_RING], (uint32_t)(comm->routes.shape.uid >> 32),
                        own->signature.op, d->seq))
            hki_watch_keep_site(comm, n, own->site);
    hki_writer out = {lines, HKI_TEXT, 0};
    for (int i = 0; i < 2; i++) {
        const uint32_t rank = i ? report->culprit : detail.reporter;
        const call_line *its = &d->lines[rank];
        if (*its->line)
            hki_append(
                &out, ". Rank %u called %.31s at %.159s", hki_routes_job_rank(&comm->routes, rank),
                *its->function ? its->function : hki_op_name(i ? detail.theirs.op : detail.mine.op),
                its->line);
    }
}

/* The farewell ends the ranks outside the group. */
static _Noreturn void end_process(hk_comm *comm, const char *lines)
{
    char reason[HKI_REASON], suffix[HKI_TEXT];
    snprintf(suffix, sizeof suffix, "%s. HOCKET_WATCH ends this process", lines);
    const hki_failure_report *report = &comm->failure.report;
    hki_lock_take(&comm->engine->lock);
    comm->engine->recorder.record->header.failure.status = HK_OK; /* such as a peer's exit */
    hki_failure_announce(&comm->failure, &comm->tasks, suffix);
    hki_lock_give(&comm->engine->lock);
    if (!hki_failure_reason(report, reason))
        snprintf(reason, sizeof reason, "ended with " HKI_WATCH_REASON " %u and %u",
                 hki_routes_job_rank(&comm->routes, hki_failure_reporter(report)),
                 hki_routes_job_rank(&comm->routes, report->culprit));
    hki_fail(reason + strlen("ended with "));
    hki_flight_files_exit(1);
    _exit(1);
}

static void explain_mismatch(hki_watch *w)
{
    hk_comm *comm = w->comm;
    const hki_failure_detail known = hki_failure_detail_of(&comm->failure.report);
    hk_flight_signature calls[2];
    memcpy(&calls[0], &known.mine, sizeof *calls);
    memcpy(&calls[1], &known.theirs, sizeof *calls);
    char lines[HKI_TEXT] = "";
    difference d = {0};
    if (hki_watch_sizes_conflict(&calls[0], &calls[1]) || !find_difference(w, &d))
        end_process(comm, hk_tool_mismatch_lines(comm));
    hki_lock_take(&comm->engine->lock);
    if (d.seq) describe(w, &d, lines);
    hki_lock_give(&comm->engine->lock);
    if (d.seq) end_process(comm, lines);
    hki_free(d.records);
    hki_free(d.lines);
    hki_failure_warn(&comm->routes, "a call that the backend has refused ends the watching");
}

void hki_watch_explain(hki_watch *w)
{
    const hki_failure_report *report = &w->comm->failure.report;
    hki_lock_take(&w->comm->engine->lock);
    const bool is_new = hki_has_failed(&w->comm->tasks) && !w->is_explained;
    hki_lock_give(&w->comm->engine->lock);
    if (!is_new || !hki_failure_ends_watched_job(report)) return;
    w->is_explained = true;
    if (report->status != HK_MISMATCH) end_process(w->comm, "");
    explain_mismatch(w);
}

/* Returns the peer's call that `t` cannot meet, or NULL. */
static const hk_flight_call *find_conflict(const hk_flight *peer, const hk_flight_comm *wait)
{
    const hk_flight_call *own = &wait->call;
    for (const hk_flight_call *its = peer->calls; its < peer->calls + peer->ncalls; its++) {
        const bool meets = own->signature.op == HKI_ALL_TO_ALL
                               ? its->seq == own->seq && its->signature.op == HKI_ALL_TO_ALL
                               : hki_watch_are_pair(&own->signature, wait->status.rank,
                                                    &its->signature, wait->status.waiting_for);
        if (meets && its->comm == own->comm && its->status != HK_INVALID &&
            its->signature.algorithm == HK_FLIGHT_WATCHED &&
            hki_watch_sizes_conflict(&own->signature, &its->signature))
            return its;
    }
    return NULL;
}

void hki_watch_compare_sizes(hki_watch *w)
{
    hki_tasks *tasks = &w->comm->tasks;
    hki_engine *e = tasks->engine;
    hki_lock_take(&e->lock);
    const hk_request *t = tasks->record.waiter;
    const hk_flight_comm wait = *tasks->record.entry;
    const uint32_t peer = wait.status.waiting_for;
    const uint64_t number = t ? t->record.number : 0, now_us = hki_now_us();
    const bool is_due = t && wait.awaited && !wait.side && e->recorder.file &&
                        (t->kind != HKI_TASK_COLLECTIVE || t->signature->op == HKI_ALL_TO_ALL) &&
                        t->signature->algorithm == HK_FLIGHT_WATCHED &&
                        peer < tasks->routes->shape.ranks && now_us >= w->compare_us &&
                        wait.checked_ns > wait.call.begin_ns + HK_FLIGHT_LONG_WAIT_NS;
    hki_lock_give(&e->lock);
    if (!is_due) return;
    w->compare_us = now_us + 2 * HK_FLIGHT_LONG_WAIT_NS / 1000;
    hk_flight *f = hki_peer_record(e->recorder.file->path, tasks->routes->peers[peer]->token,
                                   HK_FLIGHT_LONG_WAIT_NS);
    const hk_flight_call *its = f ? find_conflict(f, &wait) : NULL;
    hki_lock_take(&e->lock);
    if (its && !hki_stopped(tasks) && !t->finished && t->record.number == number) {
        tasks->fault = (hki_fault){HK_MISMATCH, peer, t, .their_seq = its->seq};
        memcpy(&tasks->fault.theirs, &its->signature, sizeof its->signature);
        hki_comm_handle_fault(w->comm);
    }
    hki_lock_give(&e->lock);
    hki_free(f);
}
