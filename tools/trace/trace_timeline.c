/* SPDX-License-Identifier: Apache-2.0
 *
 * Writes the timeline of the page. A row has four nested sets of time: in flight or exposed,
 * exposed, waiting, and start-up. In a small trace a set is an array of (gap, length, late owner).
 * In a large one it is a string with one digit per time bin, for the share that the set covers.
 * Operations and spans are listed apart: all of them, or the longest. */
#include "trace_analysis.h"

#include "common/output.h"

#include <inttypes.h>
#include <stdlib.h>
#include <string.h>

/* These keep the page below about 4 MB. */
enum { MAX_INTERVALS = 100000, MAX_DIGITS = 2000000, MAX_BINS = 32768, MAX_EVENTS = 20000 };
enum { BUSY, EXPOSED, WAITING, STARTUP, SETS };

static const char digits[] = "0123456789ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz";

/* The caller frees `at`. */
static trace_intervals copy_set(const trace_rank *rank, int which)
{
    const trace_intervals *source = which >= WAITING ? &rank->waits : &rank->exposed;
    trace_intervals set = {0};
    for (size_t i = 0; i < source->n; i++)
        if (which != STARTUP || source->at[i].startup) trace_intervals_append(&set, source->at[i]);
    for (size_t i = 0; which == BUSY && i < rank->in_flight.n; i++)
        trace_intervals_append(&set, rank->in_flight.at[i]);
    trace_intervals_flatten(&set);
    return set;
}

static void write_intervals(const trace_rank *rank, int which, json_writer *json)
{
    const trace_intervals set = copy_set(rank, which);
    json_write(json, "[");
    for (size_t i = 0; i < set.n; i++)
        json_write(json, "%" PRIu64 " %" PRIu64 " %u", set.at[i].from - (i ? set.at[i - 1].to : 0),
                   set.at[i].to - set.at[i].from, set.at[i].peer);
    json_write(json, "]");
    free(set.at);
}

static void write_bins(const trace_rank *ranks, size_t nranks, int which, size_t bins,
                       uint64_t bin_ns, json_writer *json)
{
    uint64_t *covered_ns = tool_alloc(bins * sizeof *covered_ns);
    for (size_t k = 0; k < nranks; k++) {
        const trace_intervals set = copy_set(&ranks[k], which);
        for (const trace_interval *i = set.at; i && i < set.at + set.n; i++)
            for (uint64_t bin = i->from / bin_ns; bin < bins && bin * bin_ns < i->to; bin++) {
                const uint64_t low = bin * bin_ns, high = low + bin_ns;
                covered_ns[bin] += (i->to < high ? i->to : high) - (i->from > low ? i->from : low);
            }
        free(set.at);
    }
    char text[MAX_BINS + 1] = "";
    for (size_t bin = 0; bin < bins; bin++) {
        const double share = (double)covered_ns[bin] / (double)bin_ns / (double)nranks;
        text[bin] = digits[((size_t)(2 * share * (double)(strlen(digits) - 1)) + 1) / 2];
    }
    json_write(json, "%s", text);
    free(covered_ns);
}

static void write_rows(const trace_analysis *a, size_t group, json_writer *json)
{
    size_t intervals = 0, bins = MAX_DIGITS / SETS / ((a->nranks + group - 1) / group);
    for (const trace_rank *rank = a->ranks; rank < a->ranks + a->nranks; rank++)
        intervals += rank->in_flight.n + 2 * rank->exposed.n + rank->waits.n;
    if (bins > MAX_BINS) bins = MAX_BINS;
    const uint64_t bin_ns = group > 1 || intervals > MAX_INTERVALS ? a->end_ns / bins + 1 : 0;
    json_write(json, "bin_ns:%" PRIu64 " digits:%s rows:[", bin_ns, digits);
    for (size_t first = 0; first < a->nranks; first += group) {
        const size_t nranks = a->nranks - first < group ? a->nranks - first : group;
        json_write(json, "\n[");
        for (int which = 0; which < SETS; which++)
            if (bin_ns)
                write_bins(&a->ranks[first], nranks, which, bins, bin_ns, json);
            else
                write_intervals(&a->ranks[first], which, json);
        json_write(json, "]");
    }
    json_write(json, "]");
}

/* ---- Operations and spans */

static uint64_t duration_ns(const hk_tool_event *e) { return e->end_ns - e->begin_ns; }

static int longest_first(const void *a, const void *b)
{
    const uint64_t x = duration_ns(((const trace_use *)a)->event);
    const uint64_t y = duration_ns(((const trace_use *)b)->event);
    return COMPARE(y, x);
}

/* Keeps at most MAX_EVENTS: all that last at least `shortest_ns`, which it raises as needed. */
static void keep_longest(trace_use *events, size_t *n, uint64_t *shortest_ns)
{
    if (*n <= MAX_EVENTS) return;
    qsort(events, *n, sizeof *events, longest_first);
    *shortest_ns = duration_ns(events[MAX_EVENTS].event) + 1;
    while (*n && duration_ns(events[*n - 1].event) < *shortest_ns)
        --*n;
}

static trace_use *longest_events(const trace_job *job, size_t *n, uint64_t *shortest_ns)
{
    const size_t capacity = (size_t)2 * MAX_EVENTS;
    trace_use *events = tool_alloc(capacity * sizeof *events);
    for (uint32_t file = 0; file < job->nfiles; file++)
        for (size_t i = 0; i < job->files[file].head.events; i++) {
            const hk_tool_event *e = &job->files[file].events[i];
            if (e->kind != HK_EVENT_OPERATION && e->kind != HK_EVENT_SPAN) continue;
            if (duration_ns(e) >= *shortest_ns) events[(*n)++] = (trace_use){file, e};
            if (*n == capacity) keep_longest(events, n, shortest_ns);
        }
    keep_longest(events, n, shortest_ns);
    return events;
}

static int by_name(const void *a, const void *b)
{
    const hk_tool_event *x = ((const trace_use *)a)->event, *y = ((const trace_use *)b)->event;
    if (x->kind != y->kind) return COMPARE(x->kind, y->kind);
    if (x->op != y->op) return COMPARE(x->op, y->op);
    return strcmp(x->name, y->name);
}

/* Events with one name share an object, as (owner, begin, length, bytes, failed). */
static void write_events(const trace_job *job, size_t group, json_writer *json)
{
    size_t n = 0;
    uint64_t shortest_ns = 0;
    trace_use *events = group > 1 ? NULL : longest_events(job, &n, &shortest_ns);
    if (n) qsort(events, n, sizeof *events, by_name);
    json_write(json, "\nshortest_ns:%" PRIu64 " events:[", shortest_ns);
    for (size_t i = 0; i < n; i++) {
        const hk_tool_event *e = events[i].event;
        if (!i || by_name(&events[i - 1], &events[i]))
            json_write(json, "\n{op:%s name:%s list:[",
                       e->kind == HK_EVENT_SPAN ? "" : hki_op_name(e->op), e->name);
        json_write(json, "%u %" PRIu64 " %" PRIu64 " %" PRIu64 " %d",
                   job->files[events[i].file].owner, e->begin_ns, duration_ns(e), e->bytes,
                   e->status != 0);
        if (i + 1 == n || by_name(&events[i], &events[i + 1])) json_write(json, "]}");
    }
    json_write(json, "]");
    free(events);
}

void trace_write_timeline(const trace_job *job, const trace_analysis *a, size_t group,
                          json_writer *json)
{
    json_write(json, "\ntimeline:{");
    write_rows(a, group, json);
    write_events(job, group, json);
    json_write(json, "}");
}
