/* SPDX-License-Identifier: Apache-2.0
 *
 * Finds who waited for whom. A rank waits from its entry into an operation until the entry of the
 * last rank, or of the other side of a send or receive. Only exposed time counts, and each moment
 * only once, however many operations are in flight.
 *
 * Traces hold no tags, so the k-th send between two ranks is matched with the k-th receive if
 * their sizes agree. A rank that receives from HK_ANY_SOURCE has none of its receives on that
 * communicator matched. */
#include "trace_analysis.h"

#include <stdlib.h>
#include <string.h>

typedef struct wait_finder {
    const trace_job *job;
    trace_analysis *analysis;
    uint64_t **late_ns; /* by file and event: until its last rank entered */
} wait_finder;

static void add_wait(const wait_finder *finder, const trace_use *waiting, const trace_use *late,
                     bool startup)
{
    const uint32_t owner = finder->job->files[waiting->file].owner;
    const uint32_t peer = finder->job->files[late->file].owner;
    const trace_clock *ours = &finder->job->clocks[finder->job->owners[owner].clock_at];
    const trace_clock *theirs = &finder->job->clocks[finder->job->owners[peer].clock_at];
    const uint64_t entry_ns = late->event->begin_ns;
    if (owner == peer || !trace_late(waiting, entry_ns)) return;
    if (ours != theirs && !(ours->tied && theirs->tied)) return;
    const ptrdiff_t event = waiting->event - finder->job->files[waiting->file].events;
    finder->late_ns[waiting->file][event] = trace_late(waiting, entry_ns);
    const trace_training *t = &finder->analysis->ranks[owner].training;
    startup |= t->steps && (waiting->event->begin_ns < t->from_ns || entry_ns > t->to_ns);
    trace_intervals_append(&finder->analysis->ranks[owner].waits,
                           (trace_interval){waiting->event->begin_ns, entry_ns, peer, startup});
}

/* ---- Sends and receives */

typedef struct trace_message {
    uint64_t communicator;
    int64_t receiver, sender; /* HK_ANY_SOURCE is negative, so it sorts first */
    bool is_receive;
    trace_use use;
} trace_message;

static int by_pair(const void *a, const void *b)
{
    const trace_message *x = a, *y = b;
    if (x->communicator != y->communicator) return COMPARE(x->communicator, y->communicator);
    if (x->receiver != y->receiver) return COMPARE(x->receiver, y->receiver);
    return COMPARE(x->sender, y->sender);
}

static int by_pair_and_order(const void *a, const void *b)
{
    const trace_message *x = a, *y = b;
    const int order = by_pair(a, b);
    if (order) return order;
    if (x->is_receive != y->is_receive) return x->is_receive ? 1 : -1;
    return COMPARE(x->use.event->seq, y->use.event->seq);
}

/* Appends the completed sends and receives, and returns their number. */
static size_t list_messages(const trace_job *job, trace_message **messages)
{
    size_t n = 0;
    for (uint32_t file = 0; file < job->nfiles; file++) {
        const hk_tool_trace *head = &job->files[file].head;
        for (size_t i = 0; i < head->events; i++) {
            const hk_tool_event *e = &job->files[file].events[i];
            if (e->kind != HK_EVENT_OPERATION || e->status || trace_is_collective(e)) continue;
            const bool is_receive = !strcmp(hki_op_name(e->op), "recv");
            const int64_t rank = head->rank, peer = e->root;
            *messages = tool_grow(*messages, n, sizeof **messages);
            (*messages)[n++] = (trace_message){head->uid,
                                               is_receive ? rank : peer,
                                               is_receive ? peer : rank,
                                               is_receive,
                                               {file, e}};
        }
    }
    return n;
}

/* A live trace begins in the middle of a pair's messages. Returns by how many the sends are ahead:
 * the most with which no message is received before it is sent. */
static ptrdiff_t sends_ahead(const trace_job *job, const trace_message *pair, size_t sends,
                             size_t n)
{
    ptrdiff_t ahead = (ptrdiff_t)sends;
    for (size_t k = 0, begun = 0; sends + k < n; k++) {
        const uint64_t end_ns = pair[sends + k].use.event->end_ns + job->doubt_ns;
        while (begun < sends && pair[begun].use.event->begin_ns <= end_ns)
            begun++;
        const ptrdiff_t most = (ptrdiff_t)begun - 1 - (ptrdiff_t)k;
        if (begun < sends && most < ahead) ahead = most;
    }
    return ahead;
}

/* Traces hold no tags, so the k-th send of a pair goes with its k-th receive, if their sizes agree.
 * Returns how many messages were matched. */
static size_t match_pair(const wait_finder *finder, const trace_message *pair, size_t n)
{
    size_t sends = 0, matched = 0;
    while (sends < n && !pair[sends].is_receive)
        sends++;
    const ptrdiff_t ahead = finder->job->is_live ? sends_ahead(finder->job, pair, sends, n) : 0;
    for (size_t k = ahead < 0 ? (size_t)-ahead : 0; k + (size_t)ahead < sends && sends + k < n;
         k++) {
        const trace_use *send = &pair[k + (size_t)ahead].use, *receive = &pair[sends + k].use;
        if (send->event->bytes != receive->event->bytes) continue;
        add_wait(finder, send, receive, k == 0 && !finder->job->is_live);
        add_wait(finder, receive, send, k == 0 && !finder->job->is_live);
        matched += 2;
    }
    return matched;
}

static void find_message_waits(const wait_finder *finder)
{
    trace_message *messages = NULL;
    const size_t n = list_messages(finder->job, &messages);
    if (!n) return;
    qsort(messages, n, sizeof *messages, by_pair_and_order);
    finder->analysis->unmatched = n;
    const trace_message *wildcard = NULL; /* its receiver may have taken anyone's message */
    for (size_t at = 0, end; at < n; at = end) {
        const trace_message *first = &messages[at];
        for (end = at + 1; end < n && !by_pair(first, &messages[end]);)
            end++;
        if (first->sender < 0) wildcard = first;
        if (!wildcard || wildcard->communicator != first->communicator ||
            wildcard->receiver != first->receiver)
            finder->analysis->unmatched -= match_pair(finder, first, end - at);
    }
    free(messages);
}

/* ---- The matrix */

static void sum_waits(trace_analysis *analysis, size_t owner)
{
    trace_rank *rank = &analysis->ranks[owner];
    trace_intervals all = rank->waits;
    trace_intervals_flatten(&all);
    rank->waits = trace_intervals_intersect(&all, &rank->exposed);
    free(all.at);
    for (size_t i = 0; i < rank->waits.n; i++) {
        const trace_interval *wait = &rank->waits.at[i];
        const uint64_t ns = wait->to - wait->from;
        if (wait->startup) {
            rank->figures.startup_ns += ns;
            continue;
        }
        rank->figures.wait_ns += ns;
        analysis->ranks[wait->peer].figures.caused_ns += ns;
        analysis->wait_ns[owner * analysis->nranks + wait->peer] += ns;
    }
}

static void sum_transfers(const wait_finder *finder, size_t owner)
{
    trace_intervals all = {0};
    for (size_t k = 0; k < finder->job->nfiles; k++) {
        const trace_file *file = &finder->job->files[k];
        for (size_t i = 0; file->owner == owner && i < file->head.events; i++) {
            const hk_tool_event *e = &file->events[i];
            const uint64_t from_ns = e->begin_ns + finder->late_ns[k][i];
            if (e->kind == HK_EVENT_OPERATION)
                trace_intervals_append(&all, (trace_interval){.from = from_ns, .to = e->end_ns});
        }
    }
    finder->analysis->ranks[owner].figures.transfer_ns = trace_intervals_flatten(&all);
    free(all.at);
}

void trace_find_waits(const trace_job *job, trace_analysis *analysis)
{
    const wait_finder finder = {job, analysis, tool_alloc(job->nfiles * sizeof(uint64_t *))};
    for (size_t k = 0; k < job->nfiles; k++)
        finder.late_ns[k] = tool_alloc(job->files[k].head.events * sizeof(uint64_t));
    for (size_t at = 0, n; (n = trace_instance(job, at)); at += n) {
        const trace_use *last = &job->uses[trace_last(job, at, n)];
        if (n < job->files[last->file].head.ranks) continue; /* a missing rank may have been last */
        const trace_rank *late = &analysis->ranks[job->files[last->file].owner];
        for (size_t i = at; i < at + n; i++)
            add_wait(&finder, &job->uses[i], last,
                     last->event->begin_ns == late->started_ns && !job->is_live);
    }
    find_message_waits(&finder);
    analysis->wait_ns = tool_alloc(job->nowners * job->nowners * sizeof *analysis->wait_ns);
    for (size_t owner = 0; owner < job->nowners; owner++) {
        sum_waits(analysis, owner);
        sum_transfers(&finder, owner);
    }
    for (size_t k = 0; k < job->nfiles; k++)
        free(finder.late_ns[k]);
    free(finder.late_ns);
}
