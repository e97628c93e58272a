/* SPDX-License-Identifier: Apache-2.0
 *
 * Finds when communication blocks a rank's program.
 *
 * Calls of the program's threads are exposed. Calls of *completion threads* are not: these threads,
 * such as the ones that complete PyTorch's futures, wait for operations while the program computes.
 * The program then waits for the futures outside hocket, so that wait must be inferred. DDP issues
 * the same sequence of buckets in every step, and blocks from the issue of the last bucket until
 * all are complete. Steps are therefore found as the period of the operations' sizes. */
#include "trace_analysis.h"

#include <stdlib.h>
#include <string.h>

enum {
    THREAD_IDS = 1 << 22, /* Linux's PID_MAX_LIMIT */
    MAX_BUCKETS = 1024,   /* in a step */
    SAMPLED_STEPS = 32,
};
enum { UNSEEN, PROGRAM, COMPLETION };

/* An operation that the program issued and a completion thread waited for. */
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

/* A completion thread waits before it issues anything. It may issue later, from callbacks. */
static uint8_t *thread_roles(const trace_use *events, size_t n, uint32_t main_thread)
{
    uint8_t *roles = tool_alloc(THREAD_IDS);
    roles[main_thread % THREAD_IDS] = PROGRAM;
    for (size_t i = 0; i < n; i++) {
        const hk_tool_event *e = events[i].event;
        uint8_t *role = &roles[e->thread % THREAD_IDS];
        if (*role == UNSEEN && is_call(e)) *role = is_wait(e) ? COMPLETION : PROGRAM;
    }
    return roles;
}

static int by_request(const void *a, const void *b)
{
    const trace_use *x = a, *y = b;
    if (x->file != y->file) return x->file < y->file ? -1 : 1;
    return x->event->seq < y->event->seq ? -1 : x->event->seq > y->event->seq;
}

static size_t find_buckets(const trace_use *events, size_t n, const uint8_t *roles,
                           trace_bucket *buckets)
{
    trace_use *awaited = tool_alloc(n * sizeof *awaited);
    size_t nawaited = 0, count = 0;
    for (size_t i = 0; i < n; i++)
        if (roles[events[i].event->thread % THREAD_IDS] == COMPLETION && is_wait(events[i].event))
            awaited[nawaited++] = events[i];
    qsort(awaited, nawaited, sizeof *awaited, by_request);
    uint64_t done_ns = 0;
    for (size_t i = 0; nawaited && i < n; i++) {
        const hk_tool_event *e = events[i].event;
        hk_tool_op op;
        if (e->kind != HK_EVENT_OPERATION || !hk_tool_op_at(e->op, &op) || !op.collective) continue;
        if (roles[e->thread % THREAD_IDS] != COMPLETION) {
            if (!bsearch(&events[i], awaited, nawaited, sizeof *awaited, by_request)) continue;
            buckets[count++] = (trace_bucket){.bytes = e->bytes, .issued_ns = e->begin_ns};
        }
        if (e->end_ns > done_ns) done_ns = e->end_ns;
        if (count) buckets[count - 1].done_ns = done_ns;
    }
    free(awaited);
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
        const size_t length = step_length(buckets + at, explained, period);
        explained -= explained % length;
        for (size_t i = at + length - 1; i < at + explained; i += length) {
            /* A program that issues the next one earlier has not waited. */
            if (i + 1 < n && buckets[i + 1].issued_ns < buckets[i].done_ns) continue;
            trace_intervals_append(&rank->exposed, (trace_interval){.from = buckets[i].issued_ns,
                                                                    .to = buckets[i].done_ns});
            rank->figures.steps++;
        }
    }
}

void trace_find_exposed(const trace_use *events, size_t n, uint32_t main_thread, trace_rank *rank)
{
    uint8_t *roles = thread_roles(events, n, main_thread);
    for (size_t i = 0; i < n; i++) {
        const hk_tool_event *e = events[i].event;
        if (is_call(e) && roles[e->thread % THREAD_IDS] == PROGRAM)
            trace_intervals_append(&rank->exposed,
                                   (trace_interval){.from = e->begin_ns, .to = e->end_ns});
    }
    const uint64_t in_calls_ns = trace_intervals_flatten(&rank->exposed);
    trace_bucket *buckets = tool_alloc(n * sizeof *buckets);
    infer_waits(buckets, find_buckets(events, n, roles, buckets), rank);
    rank->figures.exposed_ns = trace_intervals_flatten(&rank->exposed);
    rank->figures.inferred_ns = rank->figures.exposed_ns - in_calls_ns;
    free(buckets);
    free(roles);
}
