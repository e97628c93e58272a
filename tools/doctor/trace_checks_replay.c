/* SPDX-License-Identifier: Apache-2.0
 * Predicts what a change gains, by replaying the sampled steps with and without it.
 *
 * The replay has one program and one link. The program computes for the recorded time between two
 * collectives; the link transfers one collective at a time. The CPU time of a transfer is not
 * hidden by overlap. */
#include "doctor/trace_checks.h"

#include <math.h>
#include <stdlib.h>
#include <string.h>

/* Of a step's computation, where the trace does not show it. Backward is two thirds of the passes,
 * and the optimizer takes the rest. */
#define BACKWARD_SHARE 0.55
/* The optimizer and the copies to and from buckets, which accumulation also saves: per byte of the
 * gradients, and at most as a share of the computation. */
#define UPDATE_NS 0.5
#define UPDATE_SHARE 0.2
#define MAX_BUCKETS 1024
#define LOW_RANK_SHARE (1.0 / 16) /* of a matrix, in its factors. Larger ones have less */

typedef struct trace_transfer {
    const hk_tool_event *event;
    double bytes;
    double compute_ns; /* before it is issued */
    double slack_ns, ns, cpu_ns;
    bool waits, gradient;
} trace_transfer;

typedef struct trace_schedule {
    trace_transfer *at;
    size_t n, gradients; /* gradients: the index of the first, or n */
} trace_schedule;

static double entry_of(const trace_collective *c, uint32_t ranks, const bool *stragglers)
{
    if (!stragglers) return c->entry_ns;
    double entry_ns = 0;
    for (uint32_t rank = 0; rank < ranks; rank++)
        if (!stragglers[rank]) entry_ns = fmax(entry_ns, (double)c->uses[rank].event->begin_ns);
    return entry_ns;
}

static void record(const trace_step *step, uint32_t ranks, const bool *stragglers,
                   trace_schedule *s)
{
    const trace_collective *c = step->first;
    double resume_ns = trace_resume_ns(c - 1, entry_of(c - 1, ranks, stragglers));
    s->n = s->gradients = step->n;
    for (size_t i = 0; i < step->n; i++, c++) {
        const double entry_ns = entry_of(c, ranks, stragglers);
        s->at[i] = (trace_transfer){.event = c->uses->event,
                                    .bytes = (double)c->uses->event->bytes,
                                    .compute_ns = fmax(0, entry_ns - resume_ns),
                                    .slack_ns = c->waits ? c->slack_ns : 0,
                                    .waits = c->waits,
                                    .gradient = c->gradient};
        resume_ns = fmax(resume_ns, trace_resume_ns(c, entry_ns));
        if (c->gradient && i < s->gradients) s->gradients = i;
    }
}

/* Moves computation from before the first gradient to between the gradients, by their sizes. */
static void overlap(trace_schedule *s)
{
    trace_transfer *first = &s->at[s->gradients], *last = &s->at[s->n - 1];
    double between_ns = 0, bytes = first->bytes;
    for (trace_transfer *t = first + 1; t <= last; t++) {
        t->compute_ns += t[-1].slack_ns;
        t[-1].slack_ns = 0;
        t[-1].waits = false;
        between_ns += t->compute_ns;
        bytes += t->bytes;
    }
    const double backward_ns = BACKWARD_SHARE * (first->compute_ns + between_ns);
    if (between_ns > backward_ns / 4) return;
    for (trace_transfer *t = first + 1; t <= last; t++) {
        const double moved_ns = (backward_ns - between_ns) * t->bytes / bytes;
        first->compute_ns -= moved_ns;
        t->compute_ns += moved_ns;
    }
}

/* Returns how long before its issue the first gradient bucket began to fill. */
static double first_fill_ns(const trace_schedule *s)
{
    const trace_transfer *first = &s->at[s->gradients];
    double later_ns = 0, later_bytes = 0;
    for (const trace_transfer *t = first + 1; t < s->at + s->n; t++) {
        later_ns += t->compute_ns;
        later_bytes += t->bytes;
    }
    const double rest_ns = fmax(0, BACKWARD_SHARE * (first->compute_ns + later_ns) - later_ns);
    if (later_bytes < first->bytes / 4) return rest_ns;
    return fmin(later_ns * first->bytes / later_bytes, 2 * first->compute_ns / 3);
}

/* Refills the gradients into other buckets. Within a recorded one, they come at an even rate. */
static void rebucket(const trace_schedule *from, double bucket_bytes, trace_schedule *to)
{
    const trace_transfer *first = &from->at[from->gradients], *last = &from->at[from->n - 1];
    trace_transfer open = *first;
    double total = 0, blocking = 0;
    for (const trace_transfer *t = first; t <= last; t++) {
        total += t->bytes;
        blocking += t < last && t->waits ? t->bytes : 0;
        if (t->bytes > (double)open.event->bytes) open.event = t->event;
    }
    bucket_bytes = fmax(bucket_bytes, total / (MAX_BUCKETS - 1));
    memcpy(to->at, from->at, from->gradients * sizeof *to->at);
    to->n = to->gradients = from->gradients;
    open.waits = 2 * blocking > total - last->bytes;
    open.compute_ns = first->compute_ns - first_fill_ns(from);
    open.bytes = open.slack_ns = 0;
    for (const trace_transfer *t = first; t <= last; t++) {
        const double fill_ns = t == first ? first_fill_ns(from) : t->compute_ns + t[-1].slack_ns;
        if (t->bytes < 1) open.compute_ns += fill_ns;
        for (double left = t->bytes; left >= 1;) {
            if (open.bytes >= bucket_bytes - 1) {
                to->at[to->n++] = open;
                open.bytes = open.compute_ns = 0;
            }
            const double taken = fmin(left, bucket_bytes - open.bytes);
            open.bytes += taken;
            open.compute_ns += fill_ns * taken / t->bytes;
            left -= taken;
        }
    }
    open.waits = last->waits;
    open.slack_ns = last->slack_ns;
    to->at[to->n++] = open;
}

/* Sets the times from the model. Returns their sum. */
static double price(trace_schedule *s, trace_network *net, const trace_change *change)
{
    double sum_ns = 0;
    for (trace_transfer *t = s->at; t < s->at + s->n; t++) {
        hk_tool_event sized = *t->event;
        sized.bytes = (uint64_t)t->bytes;
        const trace_route *route = trace_network_route(net, &sized, change->choice,
                                                       t->gradient ? change->wire : NULL);
        const bool factored = t->gradient && change->low_rank_ns > 0;
        const double calls = factored ? 2 : 1;
        const double bytes = t->bytes * (factored ? LOW_RANK_SHARE : 1) / calls;
        if (factored)
            t->compute_ns += change->low_rank_ns * t->bytes / (double)hk_dtype_size(sized.dtype);
        t->ns = calls * trace_network_ns(net, route, bytes);
        t->cpu_ns = calls * trace_network_cpu_ns(net, route, bytes);
        sum_ns += t->ns;
    }
    return sum_ns;
}

/* Returns the duration of a step whose transfers take `scale` times the model's time, plus the CPU
 * time that they take from the computation. The recorded computation includes that of the recorded
 * transfers, so only differences between results are meaningful. */
static double play(const trace_schedule *s, double scale, bool with_gradients)
{
    double now_ns = 0, link_free_ns = 0, busy_ns = 0, blocked_ns = 0, cpu_ns = 0;
    for (const trace_transfer *t = s->at; t < s->at + s->n; t++) {
        now_ns += t->compute_ns;
        if (with_gradients || !t->gradient) {
            link_free_ns = fmax(now_ns, link_free_ns) + scale * t->ns;
            busy_ns += scale * t->ns;
            cpu_ns += fmin(scale, 1) * t->cpu_ns;
        }
        now_ns += t->slack_ns;
        if (!t->waits || link_free_ns <= now_ns) continue;
        blocked_ns += link_free_ns - now_ns;
        now_ns = link_free_ns;
    }
    return fmax(now_ns, busy_ns) + (busy_ns > 0 ? cpu_ns * (1 - blocked_ns / busy_ns) : 0);
}

/* Returns the time that the change saves in a step. `work` has two schedules. */
static double saving_ns(const trace_steps *steps, const trace_step *step, trace_network *net,
                        const trace_change *change, trace_schedule *work)
{
    trace_schedule *s = work;
    double measured_ns = 0;
    for (size_t i = 0; i < step->n; i++)
        measured_ns += step->first[i].transfer_ns;
    record(step, steps->ranks, NULL, s);
    const double modeled_ns = price(s, net, &(trace_change){0});
    const double scale = modeled_ns > 0 ? measured_ns / modeled_ns : 1;
    const double before_ns = play(s, scale, true);
    record(step, steps->ranks, change->stragglers, s);
    if (change->overlapped && s->gradients < s->n) overlap(s);
    if (change->bucket_bytes > 0 && s->gradients < s->n) {
        rebucket(work, change->bucket_bytes, ++s);
        for (size_t i = s->gradients; change->overlapped && i + 1 < s->n; i++)
            s->at[i].waits = false;
    }
    price(s, net, change);
    double after_ns = play(s, scale, true);
    if (change->micro_batches > 1) {
        double local_ns = play(s, scale, false), bytes = 0;
        for (size_t i = s->gradients; i < s->n; i++)
            bytes += s->at[i].gradient ? s->at[i].bytes : 0;
        local_ns -= fmin(UPDATE_NS * bytes, UPDATE_SHARE * local_ns);
        after_ns = local_ns + (after_ns - local_ns) / change->micro_batches;
    }
    return before_ns - after_ns;
}

static double speedup_of(const trace_steps *steps, double saved_ns)
{
    return steps->step_ns / fmax(steps->step_ns - saved_ns, steps->step_ns / 1000);
}

trace_gain trace_replay(const trace_steps *steps, trace_network *net, const trace_change *change)
{
    const size_t capacity = steps->longest + MAX_BUCKETS + 1;
    trace_schedule work[2] = {{.at = tool_alloc(capacity * sizeof *work->at)},
                              {.at = tool_alloc(capacity * sizeof *work->at)}};
    double *saved_ns = tool_alloc(steps->nsample * sizeof *saved_ns), sum_ns = 0;
    for (size_t i = 0; i < steps->nsample; i++) {
        saved_ns[i] = saving_ns(steps, &steps->sample[i], net, change, work);
        sum_ns += saved_ns[i];
    }
    qsort(saved_ns, steps->nsample, sizeof *saved_ns, tool_ascending);
    const trace_gain gain = {speedup_of(steps, sum_ns / (double)steps->nsample),
                             speedup_of(steps, saved_ns[steps->nsample / 4])};
    free(saved_ns);
    free(work[0].at);
    free(work[1].at);
    return gain;
}
