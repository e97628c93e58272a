/* SPDX-License-Identifier: Apache-2.0
 * Computes the figures of each rank and of the job, and words the finding. */
#include "trace_analysis.h"

#include <assert.h>
#include <stdarg.h>
#include <stdlib.h>
#include <string.h>

/* A straggler causes at least this share of the exposed time, and half again as much as any other
 * rank. */
#define STRAGGLER_PERCENT 10

double trace_percent(uint64_t part, uint64_t whole)
{
    return whole ? 100 * (double)part / (double)whole : 0;
}

double trace_rate(const trace_figures *f)
{
    return f->transfer_ns ? 1e9 * (double)f->link_bytes / (double)f->transfer_ns : 0;
}

/* ---- Figures */

void trace_count_bytes(const trace_job *job, uint32_t owner, trace_figures *f)
{
    size_t n;
    trace_use *events = trace_events(job, owner, HK_EVENT_SENT, HK_EVENT_COUNTER, &n);
    f->sent_bytes = f->link_bytes = f->saved_bytes = 0;
    for (size_t i = 0; i < n; i++) {
        const hk_tool_event *e = events[i].event;
        if (e->kind == HK_EVENT_COUNTER && !strcmp(e->name, HK_COUNTER_SAVED_BYTES))
            f->saved_bytes += e->bytes;
        if (e->kind != HK_EVENT_SENT) continue;
        f->sent_bytes += e->bytes;
        if (!strcmp(e->name, "tcp") || !strcmp(e->name, "ib")) f->link_bytes += e->bytes;
    }
    if (f->saved_bytes >= f->link_bytes) f->saved_bytes = 0; /* an event was lost */
    f->link_bytes = f->link_bytes ? f->link_bytes - f->saved_bytes : f->sent_bytes;
    free(events);
}

static void analyze_rank(const trace_job *job, uint32_t owner, trace_rank *rank)
{
    trace_figures *f = &rank->figures;
    trace_intervals spans = {0};
    size_t n;
    trace_use *events = trace_events(job, owner, HK_EVENT_OPERATION, HK_EVENT_PHASE, &n);
    for (size_t i = 0; i < n; i++) {
        const hk_tool_event *e = events[i].event;
        const trace_interval interval = {.from = e->begin_ns, .to = e->end_ns};
        if (e->kind == HK_EVENT_OPERATION) trace_intervals_append(&rank->in_flight, interval);
        if (e->kind == HK_EVENT_SPAN) trace_intervals_append(&spans, interval);
    }
    trace_count_bytes(job, owner, f);
    f->time_ns = job->owners[owner].to - job->owners[owner].from;
    f->span_ns = trace_intervals_flatten(&spans);
    f->in_flight_ns = trace_intervals_flatten(&rank->in_flight);
    trace_training_find(job, owner, &rank->training);
    trace_find_exposed(events, n, (uint32_t)job->owners[owner].pid, rank);
    trace_intervals both = trace_intervals_intersect(&rank->in_flight, &rank->exposed);
    f->hidden_ns = f->in_flight_ns - trace_intervals_flatten(&both);
    free(both.at);
    free(spans.at);
    free(events);
}

static void add_figures(trace_figures *sum, const trace_figures *f)
{
    sum->time_ns += f->time_ns;
    sum->span_ns += f->span_ns;
    sum->in_flight_ns += f->in_flight_ns;
    sum->transfer_ns += f->transfer_ns;
    sum->exposed_ns += f->exposed_ns;
    sum->hidden_ns += f->hidden_ns;
    sum->inferred_ns += f->inferred_ns;
    sum->wait_ns += f->wait_ns;
    sum->startup_ns += f->startup_ns;
    sum->caused_ns += f->caused_ns;
    sum->steps += f->steps;
    sum->sent_bytes += f->sent_bytes;
    sum->link_bytes += f->link_bytes;
    sum->saved_bytes += f->saved_bytes;
}

static void count_communicators(const trace_job *job, trace_analysis *a)
{
    for (size_t i = 0; i < job->nfiles; i++) {
        size_t first = 0;
        while (job->files[first].head.uid != job->files[i].head.uid)
            first++;
        a->communicators += first == i;
        a->missing_files += first == i ? job->files[i].head.ranks : 0;
    }
    a->missing_files -= job->nfiles;
}

/* ---- The finding */

__attribute__((format(printf, 2, 3))) static void note(trace_analysis *a, const char *format, ...)
{
    assert(a->nnotes < TRACE_NOTES);
    va_list args;
    va_start(args, format);
    vsnprintf(a->notes[a->nnotes++], TRACE_SENTENCE, format, args);
    va_end(args);
}

/* Returns the owner that caused the most waiting, and sets `straggler` if it stands out. */
static uint32_t find_straggler(trace_analysis *a, uint64_t exposed_ns)
{
    uint32_t worst = 0;
    for (uint32_t k = 1; k < a->nranks; k++)
        if (a->ranks[k].figures.caused_ns > a->ranks[worst].figures.caused_ns) worst = k;
    const uint64_t most = a->ranks[worst].figures.caused_ns;
    bool stands_out = trace_percent(most, exposed_ns) >= STRAGGLER_PERCENT;
    for (uint32_t k = 0; k < a->nranks; k++)
        if (k != worst && 3 * a->ranks[k].figures.caused_ns > 2 * most) stands_out = false;
    a->straggler = stands_out ? worst : TRACE_NO_PEER;
    return worst;
}

/* Returns all of the exposed time for a rank without training steps. */
static uint64_t exposed_in_steps_ns(const trace_rank *rank)
{
    if (!rank->training.steps) return rank->figures.exposed_ns;
    trace_interval steps = {.from = rank->training.from_ns, .to = rank->training.to_ns};
    trace_intervals both = trace_intervals_intersect(&rank->exposed, &(trace_intervals){&steps, 1});
    const uint64_t ns = trace_intervals_flatten(&both);
    free(both.at);
    return ns;
}

static void word_finding(const trace_job *job, trace_analysis *a)
{
    uint64_t exposed_ns = 0;
    for (const trace_rank *r = a->ranks; r < a->ranks + a->nranks; r++)
        exposed_ns += exposed_in_steps_ns(r);
    const uint32_t worst = find_straggler(a, exposed_ns), rank = job->owners[worst].rank;
    const double waiting = trace_percent(a->total.wait_ns, exposed_ns);
    const double for_worst = trace_percent(a->ranks[worst].figures.caused_ns, exposed_ns);
    char cause[128] = "";
    if (a->straggler != TRACE_NO_PEER)
        snprintf(cause, sizeof cause, "; %.0f %% of that was waiting for rank %u", for_worst, rank);
    else if (waiting >= STRAGGLER_PERCENT && for_worst >= STRAGGLER_PERCENT)
        snprintf(cause, sizeof cause,
                 "; %.0f %% of that was waiting for several ranks, led by rank %u with %.0f %%",
                 waiting, rank, for_worst);
    else if (waiting >= 0.5)
        snprintf(cause, sizeof cause,
                 "; %.0f %% of that was waiting for other ranks, and none stands out", waiting);
    const trace_training *t = &a->training;
    snprintf(a->finding, sizeof a->finding, "%.0f %% of the time was communication%s",
             t->steps ? 100 * (t->part_ns[PART_TRANSFER] + t->part_ns[PART_WAIT]) / t->step_ns
                      : trace_percent(exposed_ns, a->total.time_ns),
             cause);
    if (!a->total.in_flight_ns && !exposed_ns)
        snprintf(a->finding, sizeof a->finding, "No finding: the trace has no completed operation");
}

/* One pause, as for loading data or a checkpoint, needs another remedy than a slow rank. */
static void note_single_delay(const trace_job *job, trace_analysis *a)
{
    uint64_t sum_ns = 0, entry_ns = 0, longest_of_all_ns = 0;
    for (const trace_rank *rank = a->ranks; rank < a->ranks + a->nranks; rank++)
        for (size_t i = 0; i < rank->waits.n; i++) {
            const trace_interval *w = &rank->waits.at[i];
            if (w->peer != a->straggler || w->startup || w->to - w->from <= longest_of_all_ns)
                continue;
            longest_of_all_ns = w->to - w->from;
            entry_ns = w->to;
        }
    for (const trace_rank *rank = a->ranks; rank < a->ranks + a->nranks; rank++)
        for (size_t i = 0; i < rank->waits.n; i++)
            if (rank->waits.at[i].to == entry_ns) sum_ns += entry_ns - rank->waits.at[i].from;
    const double share = trace_percent(sum_ns, a->ranks[a->straggler].figures.caused_ns);
    if (share > 50)
        note(a, "%.0f %% of the waiting for rank %u was a single delay, which ended at %.3f s",
             share, job->owners[a->straggler].rank, (double)entry_ns / 1e9);
}

/* Imports and data loading can take most of a short run, and hide what a long one would show. */
static void note_long_setup(const trace_job *job, trace_analysis *a)
{
    uint64_t setup_ns = 0, exposed_ns = 0;
    for (size_t k = 0; k < a->nranks; k++) {
        const trace_rank *rank = &a->ranks[k];
        if (rank->started_ns > job->owners[k].to || rank->started_ns < job->owners[k].from) return;
        setup_ns += rank->started_ns - job->owners[k].from;
        for (size_t i = 0; i < rank->exposed.n && rank->exposed.at[i].to < rank->started_ns; i++)
            exposed_ns += rank->exposed.at[i].to - rank->exposed.at[i].from;
    }
    const double share = trace_percent(setup_ns, a->total.time_ns);
    if (share >= 20 && trace_percent(exposed_ns, setup_ns) < 5)
        note(a,
             "%.0f %% of the time passed before the first collective; "
             "%.0f %% of the rest was communication",
             share, trace_percent(a->total.exposed_ns - exposed_ns, a->total.time_ns - setup_ns));
}

static void note_training(trace_analysis *a)
{
    const trace_training *t = &a->training;
    note(a, "This covers %zu training steps of %.1f ms, without start-up, warm-up and exit",
         t->steps, t->step_ns / 1e6);
    if (t->part_ns[PART_INPUT] <= 0)
        note(a, "Input, forward, backward and copies were not measured, and count as \"other\": "
                "they need the native PyTorch backend");
    else if (t->part_ns[PART_OTHER] >= 0.05 * t->step_ns)
        note(a,
             "%.0f %% of a step was not measured, and counts as \"other\": work after backward "
             "or without gradients, such as clipping or evaluation",
             100 * t->part_ns[PART_OTHER] / t->step_ns);
}

static void write_notes(const trace_job *job, trace_analysis *a)
{
    const double startup = trace_percent(a->total.startup_ns, a->total.exposed_ns);
    const double inferred = trace_percent(a->total.inferred_ns, a->total.exposed_ns);
    if (a->partial)
        note(a, "%s: the figures cover only what was recorded",
             job->stopped ? job->stopped : "The trace is partial");
    if (a->training.steps)
        note_training(a);
    else if (!job->is_live)
        note_long_setup(job, a);
    if (a->straggler != TRACE_NO_PEER) note_single_delay(job, a);
    if (startup >= 5 && !a->training.steps)
        note(a,
             "%.0f %% of the communication was start-up: waiting for a rank's first collective or "
             "message, which is not counted against that rank",
             startup);
    if (inferred >= 1 && a->training.part_ns[PART_COMPUTE] <= 0)
        note(a,
             "%.0f %% of the communication is an estimate: the program waited for futures outside "
             "hocket, as DDP does",
             inferred);
    if (a->total.saved_bytes)
        note(a, "Lossless compression saved %.1f MB, %.0f %% of the network traffic",
             (double)a->total.saved_bytes / 1e6,
             trace_percent(a->total.saved_bytes, a->total.saved_bytes + a->total.link_bytes));
    if (a->unmatched)
        note(a, "%zu sends and receives could not be matched, so their waits count as transfer",
             a->unmatched);
    if (job->has_untied_clock)
        note(a, "Some hosts' clocks could not be aligned, so waits between them count as transfer");
}

void trace_analyze(const trace_job *job, trace_analysis *a)
{
    *a = (trace_analysis){.nranks = job->nowners,
                          .ranks = tool_alloc(job->nowners * sizeof *a->ranks)};
    for (uint32_t owner = 0; owner < job->nowners; owner++) {
        analyze_rank(job, owner, &a->ranks[owner]);
        a->ranks[owner].started_ns = UINT64_MAX;
        if (job->owners[owner].to > a->end_ns) a->end_ns = job->owners[owner].to;
    }
    for (const trace_use *use = job->uses; use < job->uses + job->nuses; use++) {
        uint64_t *started_ns = &a->ranks[job->files[use->file].owner].started_ns;
        if (use->event->begin_ns < *started_ns) *started_ns = use->event->begin_ns;
    }
    trace_find_waits(job, a);
    trace_training_divide(job, a);
    for (size_t owner = 0; owner < a->nranks; owner++)
        add_figures(&a->total, &a->ranks[owner].figures);
    count_communicators(job, a);
    a->partial = a->missing_files || job->partial || job->dropped || job->stopped;
    word_finding(job, a);
    write_notes(job, a);
}

void trace_analysis_free(trace_analysis *a)
{
    for (size_t owner = 0; owner < a->nranks; owner++) {
        free(a->ranks[owner].in_flight.at);
        free(a->ranks[owner].exposed.at);
        free(a->ranks[owner].waits.at);
    }
    free(a->ranks);
    free(a->wait_ns);
}
