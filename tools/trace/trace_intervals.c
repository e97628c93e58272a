/* SPDX-License-Identifier: Apache-2.0
 * Sets of time intervals. */
#include "trace_analysis.h"

#include <stdlib.h>

void trace_intervals_append(trace_intervals *set, trace_interval interval)
{
    if (interval.to <= interval.from) return;
    set->at = tool_grow(set->at, set->n, sizeof *set->at);
    set->at[set->n++] = interval;
}

static int by_start(const void *a, const void *b)
{
    const trace_interval *x = a, *y = b;
    if (x->from != y->from) return COMPARE(x->from, y->from);
    return COMPARE(x->to, y->to);
}

uint64_t trace_intervals_flatten(trace_intervals *set)
{
    size_t sorted = 1, kept = 0;
    uint64_t covered = 0, sum = 0;
    while (sorted < set->n && by_start(&set->at[sorted - 1], &set->at[sorted]) <= 0)
        sorted++;
    if (sorted < set->n) qsort(set->at, set->n, sizeof *set->at, by_start);
    for (size_t i = 0; i < set->n; i++) {
        trace_interval interval = set->at[i];
        if (interval.to <= covered) continue;
        if (interval.from < covered) interval.from = covered;
        covered = interval.to;
        sum += interval.to - interval.from;
        set->at[kept++] = interval;
    }
    set->n = kept;
    return sum;
}

trace_intervals trace_intervals_intersect(const trace_intervals *a, const trace_intervals *b)
{
    trace_intervals common = {0};
    for (size_t i = 0, k = 0; i < a->n && k < b->n;) {
        trace_interval part = a->at[i];
        if (b->at[k].from > part.from) part.from = b->at[k].from;
        if (b->at[k].to < part.to)
            part.to = b->at[k++].to;
        else
            i++;
        trace_intervals_append(&common, part);
    }
    return common;
}
