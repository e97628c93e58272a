/* SPDX-License-Identifier: Apache-2.0
 *
 * Finds when communication blocks a rank's program.
 *
 * Calls of the program's threads are exposed. Calls of *completion threads* are not: these threads,
 * such as the ones that complete PyTorch's futures, finish operations while the program computes.
 * The program then waits for the futures outside hocket, so that wait must be inferred. DDP issues
 * the same sequence of buckets in every step, and blocks from the issue of the last bucket until
 * all are complete. Steps are therefore found as the period of the operations' sizes.
 *
 * In traced training steps, the wait begins where backward ends, and needs no inference. Limits:
 * the estimate is too high for a program that computes between its last issue and its wait for
 * the futures, or whose sizes do not repeat. It leaves out the work after the last operation,
 * such as copying or decompressing gradients. */
#include "trace_analysis.h"

#include <stdlib.h>
#include <string.h>

enum {
    THREAD_IDS = 1 << 22, /* Linux's PID_MAX_LIMIT */
    MAX_BUCKETS = 1024,   /* in a step */
    SAMPLED_STEPS = 32,
};

/* An operation that the program issued and left to a completion thread. */
typedef struct trace_bucket {
    uint64_t bytes, issued_ns;
    uint64_t done_ns; /* when it, all earlier ones, and what their callbacks issued are complete */
} trace_bucket;

static bool is_call(const hk_tool_event *e)
{
    return e->kind == HK_EVENT_CALL || e->kind == HK_EVENT_ISSUE;
}

static bool is_wait(const hk_tool_event *e)
{
    return e->kind == HK_EVENT_CALL && !strncmp(e->name, "wait", 4);
}

bool trace_is_collective(const hk_tool_event *e)
{
    return e->kind == HK_EVENT_OPERATION && hki_op_is_collective(e->op);
}

static bool same_number(const trace_use *a, const trace_use *b)
{
    return a->file == b->file && a->event->seq == b->event->seq;
}

/* Sends and receives are numbered apart from collectives, so a number can stand for two requests.
 * In this order each issue is followed by its operation and its waits. */
static int by_request(const void *a, const void *b, void *events)
{
    const size_t i = *(const size_t *)a, k = *(const size_t *)b;
    const trace_use *x = (const trace_use *)events + i, *y = (const trace_use *)events + k;
    if (x->file != y->file) return COMPARE(x->file, y->file);
    if (x->event->seq != y->event->seq) return COMPARE(x->event->seq, y->event->seq);
    return COMPARE(i, k);
}

/* Marks each completion thread in `completes`: one, other than the main thread, that waits for a
 * request which it did not issue. Marks in `left` each nonblocking collective that neither its own
 * nor the main thread waited for until its end. Returns whether there is a completion thread. */
static bool classify(const trace_use *events, size_t n, uint32_t main_thread, bool *completes,
                     bool *left)
{
    size_t *order = tool_alloc(n * sizeof *order), count = 0;
    bool several_threads = false, found = false;
    for (size_t i = 0; i < n; i++) {
        if (!is_call(events[i].event) && !trace_is_collective(events[i].event)) continue;
        order[count++] = i;
        several_threads |= events[i].event->thread != events[order[0]].event->thread;
    }
    if (!several_threads) count = 0;
    qsort_r(order, count, sizeof *order, by_request, (void *)events);
    const trace_use *issue = NULL;
    size_t operation = n;
    for (size_t k = 0; k < count; k++) {
        const trace_use *use = &events[order[k]];
        const hk_tool_event *e = use->event;
        if (issue && !same_number(issue, use)) issue = NULL;
        if (e->kind == HK_EVENT_OPERATION) {
            operation = order[k];
            left[operation] = issue && issue->event->kind == HK_EVENT_ISSUE;
        } else if (!is_wait(e)) {
            issue = use;
            operation = n;
        } else if (issue && e->thread != issue->event->thread && e->thread != main_thread) {
            found = completes[e->thread % THREAD_IDS] = true;
        } else if (issue && operation < n && e->end_ns >= events[operation].event->end_ns) {
            left[operation] = false;
        }
    }
    free(order);
    return found;
}

static size_t find_buckets(const trace_use *events, size_t n, const bool *completes,
                           const bool *left, trace_bucket *buckets)
{
    size_t count = 0;
    uint64_t done_ns = 0;
    for (size_t i = 0; i < n; i++) {
        const hk_tool_event *e = events[i].event;
        if (!trace_is_collective(e)) continue;
        if (!completes[e->thread % THREAD_IDS]) {
            if (!left[i]) continue;
            buckets[count++] = (trace_bucket){.bytes = e->bytes, .issued_ns = e->begin_ns};
        }
        if (e->end_ns > done_ns) done_ns = e->end_ns;
        if (count) buckets[count - 1].done_ns = done_ns;
    }
    return count;
}

/* Returns the period of the sizes that explains the most buckets from the first, and how many.
 * If nothing repeats, both are 1. */
static size_t size_period(const trace_bucket *buckets, size_t n, size_t *explained)
{
    size_t best = 1;
    *explained = 1;
    for (size_t period = 1; period <= MAX_BUCKETS && 2 * period <= n && *explained < n; period++) {
        size_t end = period;
        while (end < n && buckets[end].bytes == buckets[end - period].bytes)
            end++;
        if (end < 2 * period || end <= *explained) continue;
        best = period;
        *explained = end;
    }
    return best;
}

/* Pauses cannot tell a step's end from a periodic delay of the data loader. But DDP shows the size
 * of a step: after its first, it broadcasts the order of the buckets, or reduces the map of used
 * parameters, both as int32. With a static graph the map comes first, and two steps follow. */
static uint64_t ddp_step_bytes(const trace_use *events, size_t n)
{
    uint64_t bytes = 0, steps = 1;
    bool constructed = false; /* the constructor broadcasts the parameters' shapes as int64 */
    for (size_t i = 0; i < n; i++) {
        const hk_tool_event *e = events[i].event;
        if (!trace_is_collective(e)) continue;
        const bool broadcasts = !strcmp(hki_op_name(e->op), "broadcast");
        constructed |= broadcasts && e->dtype == HK_I64;
        if (!constructed) continue;
        if (e->dtype == HK_I32 && bytes) return bytes / (broadcasts ? steps : 1);
        if (e->dtype == HK_I32 && !broadcasts) steps = 2;
        if (e->dtype != HK_I32 && !strcmp(hki_op_name(e->op), "all_reduce")) bytes += e->bytes;
    }
    return 0;
}

size_t trace_ddp_repeats(const trace_rank *rank, uint64_t bytes)
{
    if (!rank->ddp_step_bytes || !bytes) return 0;
    const uint64_t repeats = (rank->ddp_step_bytes + bytes / 2) / bytes;
    return repeats > MAX_BUCKETS ? 0 : repeats + !repeats;
}

static uint64_t pause_after(const trace_bucket *bucket)
{
    return bucket[1].issued_ns > bucket->done_ns ? bucket[1].issued_ns - bucket->done_ns : 0;
}

/* Identical layers repeat sizes within a step, too. The step is then the smallest multiple of the
 * period that usually ends with a clearly longer pause: the optimizer and the forward pass. */
static size_t step_length(const trace_bucket *buckets, size_t n, size_t period)
{
    for (size_t length = 2 * period; length <= MAX_BUCKETS && 2 * length < n; length += period) {
        size_t steps = 0, fitting = 0;
        for (size_t at = 0; at + length < n && steps < SAMPLED_STEPS; at += length) {
            const uint64_t last = pause_after(&buckets[at + length - 1]);
            size_t i = period;
            while (i < length && 3 * pause_after(&buckets[at + i - 1]) < 2 * last)
                i += period;
            steps++;
            fitting += i == length;
        }
        if (3 * fitting >= 2 * steps) return length;
    }
    return period;
}

static void infer_waits(const trace_bucket *buckets, size_t n, trace_rank *rank)
{
    for (size_t at = 0, explained; at < n; at += explained) {
        const size_t period = size_period(buckets + at, n - at, &explained);
        uint64_t bytes = 0;
        for (size_t i = at; i < at + period; i++)
            bytes += buckets[i].bytes;
        size_t length = period * trace_ddp_repeats(rank, bytes);
        if (!length || length > explained) length = step_length(buckets + at, explained, period);
        explained -= explained % length; // NOLINT(clang-analyzer-core.DivideZero): period > 0
        for (size_t i = at + length - 1; i < at + explained; i += length) {
            /* A program that issues the next one earlier has not waited. */
            if (i + 1 < n && buckets[i + 1].issued_ns < buckets[i].done_ns) continue;
            trace_intervals_append(&rank->exposed, (trace_interval){.from = buckets[i].issued_ns,
                                                                    .to = buckets[i].done_ns});
            rank->figures.steps++;
        }
    }
}

/* Traced phases show where backward ends, so nothing needs to be inferred from the first of them
 * on. Returns the number of earlier buckets. */
static size_t add_traced_waits(const trace_use *events, size_t n, const trace_bucket *buckets,
                               size_t nbuckets, trace_rank *rank)
{
    trace_intervals after_backward = {0}, in_flight = {0};
    uint64_t from_ns = UINT64_MAX;
    for (size_t i = 0; i < n; i++) {
        const hk_tool_event *e = events[i].event;
        if (e->kind != HK_EVENT_PHASE) continue;
        const int phase = trace_phase_of(e);
        if (phase == PHASE_COMPUTE && e->begin_ns < from_ns) from_ns = e->begin_ns;
        if (phase == PHASE_OTHER || phase == PHASE_FROM_BUCKET || phase == PHASE_OPTIMIZER)
            trace_intervals_append(&after_backward,
                                   (trace_interval){.from = e->begin_ns, .to = e->end_ns});
    }
    for (; nbuckets && buckets[nbuckets - 1].issued_ns >= from_ns; nbuckets--) {
        const trace_bucket *b = &buckets[nbuckets - 1];
        trace_intervals_append(&in_flight,
                               (trace_interval){.from = b->issued_ns, .to = b->done_ns});
    }
    trace_intervals_flatten(&in_flight);
    trace_intervals_flatten(&after_backward);
    const trace_intervals waits = trace_intervals_intersect(&in_flight, &after_backward);
    for (size_t i = 0; i < waits.n; i++)
        trace_intervals_append(&rank->exposed, waits.at[i]);
    if (waits.n) rank->figures.steps += rank->training.steps;
    free(waits.at);
    free(in_flight.at);
    free(after_backward.at);
    return nbuckets;
}

void trace_find_exposed(const trace_use *events, size_t n, uint32_t main_thread, trace_rank *rank)
{
    bool *completes = tool_alloc(THREAD_IDS), *left = tool_alloc(n);
    const bool has_futures = classify(events, n, main_thread, completes, left);
    for (size_t i = 0; i < n; i++) {
        const hk_tool_event *e = events[i].event;
        if (is_call(e) && !completes[e->thread % THREAD_IDS])
            trace_intervals_append(&rank->exposed,
                                   (trace_interval){.from = e->begin_ns, .to = e->end_ns});
    }
    const uint64_t in_calls_ns = trace_intervals_flatten(&rank->exposed);
    trace_bucket *buckets = tool_alloc(n * sizeof *buckets);
    rank->ddp_step_bytes = ddp_step_bytes(events, n);
    const size_t nbuckets = has_futures ? find_buckets(events, n, completes, left, buckets) : 0;
    infer_waits(buckets, add_traced_waits(events, n, buckets, nbuckets, rank), rank);
    rank->figures.exposed_ns = trace_intervals_flatten(&rank->exposed);
    rank->figures.inferred_ns = rank->figures.exposed_ns - in_calls_ns;
    free(buckets);
    free(left);
    free(completes);
}
