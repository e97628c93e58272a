/* SPDX-License-Identifier: Apache-2.0
 *
 * Estimates the difference between the clocks of different machines. No rank can finish an
 * all_reduce before the last rank has entered it. So if a rank of machine A entered at time a (by
 * A's clock) and a rank of machine B finished at time b (by B's clock), then b + shift(B) >= a +
 * shift(A).
 *
 * Each operation gives such a limit in both directions, and all operations together give a range
 * for shift(B) - shift(A). The estimate is the middle of this range. Its error is at most half the
 * width, which is no more than the duration of the fastest operation. Machines without a common
 * operation are compared through others. */
#include "trace.h"

#include <stdlib.h>
#include <string.h>

#define NO_BOUND INT64_MIN
#define FARTHEST ((int64_t)1 << 61) /* a shift beyond comes of files that were made up */

/* Operations in which every rank's result needs every rank. The vector variants do not, where a
 * count is 0. */
static bool joins_all(const hk_tool_event *e)
{
    return hki_op_is_collective(e->op) && !hki_op_rooted(e->op) && !hki_op_has_counts(e->op) &&
           !hki_op_scans(e->op) && (e->bytes || !hki_op_moves(e->op));
}

/* least[a * n + b]: shift(b) - shift(a) is at least that. */
static void bound(const trace_job *j, int64_t *least, size_t at, size_t ranks)
{
    const size_t n = j->nclocks;
    int64_t *entry = tool_alloc(2 * n * sizeof *entry), *done = entry + n;
    for (size_t c = 0; c < n; c++) {
        entry[c] = NO_BOUND;
        done[c] = INT64_MAX;
    }
    for (size_t i = at; i < at + ranks; i++) {
        const hk_tool_event *e = j->uses[i].event;
        const size_t c = j->owners[j->files[j->uses[i].file].owner].clock_at;
        if ((int64_t)e->begin_ns > entry[c]) entry[c] = (int64_t)e->begin_ns;
        if ((int64_t)e->end_ns < done[c]) done[c] = (int64_t)e->end_ns;
    }
    for (size_t a = 0; a < n; a++)
        for (size_t b = 0; b < n; b++)
            if (a != b && entry[a] != NO_BOUND && entry[b] != NO_BOUND &&
                entry[a] - done[b] > least[a * n + b])
                least[a * n + b] = entry[a] - done[b];
    free(entry);
}

/* Ties clocks to the first one, the least doubtful next. */
static void tie(trace_job *j, const int64_t *least)
{
    const size_t n = j->nclocks;
    bool *used = tool_alloc(n * sizeof *used);
    for (size_t round = 0; round < n; round++) {
        size_t a = n;
        for (size_t c = 0; c < n; c++)
            if (j->clocks[c].tied && !used[c] &&
                (a == n || j->clocks[c].doubt < j->clocks[a].doubt))
                a = c;
        if (a == n) break;
        used[a] = true;
        for (size_t b = 0; b < n; b++) {
            const int64_t low = least[a * n + b], back = least[b * n + a];
            if (used[b] || low == NO_BOUND || back == NO_BOUND) continue;
            const int64_t high = -back, middle = low / 2 + high / 2;
            const uint64_t doubt = j->clocks[a].doubt + (uint64_t)llabs(high - low) / 2;
            const int64_t shift = j->clocks[a].shift + middle;
            if ((j->clocks[b].tied && j->clocks[b].doubt <= doubt) || llabs(shift) > FARTHEST)
                continue;
            j->clocks[b] = (trace_clock){j->clocks[b].key, shift, doubt, true};
        }
    }
    free(used);
}

static void find_shifts(trace_job *j)
{
    const size_t n = j->nclocks;
    j->clocks[0].tied = true;
    if (n == 1) return;
    int64_t *least = tool_alloc(n * n * sizeof *least);
    for (size_t i = 0; i < n * n; i++)
        least[i] = NO_BOUND;
    for (size_t at = 0, ranks; (ranks = trace_instance(j, at)); at += ranks)
        if (joins_all(j->uses[at].event)) bound(j, least, at, ranks);
    tie(j, least);
    free(least);
    for (const trace_clock *c = j->clocks; c < j->clocks + n; c++) {
        j->doubt_ns = hki_max(j->doubt_ns, c->doubt);
        j->has_untied_clock |= !c->tied;
    }
}

static void moved(uint64_t *ns, int64_t by)
{
    *ns = by < 0 && *ns < (uint64_t)-by ? 0 : *ns + (uint64_t)by;
}

/* To one clock, counted from the first event. */
static void shift(trace_job *j)
{
    int64_t first = INT64_MAX;
    int64_t *by = tool_alloc(j->nowners * sizeof *by);
    for (size_t k = 0; k < j->nowners; k++) {
        by[k] = j->clocks[j->owners[k].clock_at].shift;
        const int64_t from = (int64_t)(j->owners[k].from & INT64_MAX) + by[k];
        if (from < first) first = from;
    }
    for (size_t k = 0; k < j->nowners; k++) {
        moved(&j->owners[k].from, by[k] - first);
        moved(&j->owners[k].to, by[k] - first);
    }
    for (size_t i = 0; i < j->nfiles; i++)
        for (size_t e = 0; e < j->files[i].head.events; e++) {
            hk_tool_event *v = &j->files[i].events[e];
            const int64_t d = by[j->files[i].owner] - first;
            moved(&v->begin_ns, d);
            moved(&v->started_ns, d);
            moved(&v->end_ns, d);
        }
    free(by);
}

void trace_align(trace_job *j)
{
    j->clocks = tool_alloc(j->nowners * sizeof *j->clocks);
    for (size_t k = 0; k < j->nowners; k++) {
        uint32_t c = 0;
        while (c < j->nclocks && j->clocks[c].key != j->owners[k].clock)
            c++;
        j->owners[k].clock_at = c;
        if (c == j->nclocks) j->clocks[j->nclocks++] = (trace_clock){.key = j->owners[k].clock};
    }
    find_shifts(j);
    shift(j);
}
