/* SPDX-License-Identifier: Apache-2.0
 * Finds the training steps of a trace in the collectives of its busiest communicator.
 *
 * Steps are found among the *markers*: the large reductions of floats, or all collectives if there
 * are too few of those. The markers are split at each occurrence of one signature. If most pieces
 * are equal, that piece is the cycle; start-up, logging and evaluation do not match it. A step ends
 * where the cycle has its longest pause. */
#include "doctor/trace_checks.h"

#include <math.h>
#include <stdlib.h>
#include <string.h>

enum {
    MARKER_BYTES = 1024,
    MUCH_SMALLER = 8,
    SAMPLED_STEPS = 200,
    SAMPLED_COLLECTIVES = 50000,
    MAX_CYCLES_PER_STEP = 1024,
    TIMED_CYCLES = 16384,
};
#define HASH_BASE UINT64_C(0x9e3779b97f4a7c15)

typedef struct trace_marker {
    uint64_t signature;
    size_t at;
} trace_marker;

typedef struct trace_cycles {
    size_t *start; /* indexes of markers */
    size_t n, length;
} trace_cycles;

typedef struct trace_search {
    trace_steps *steps;
    const trace_rank *rank; /* the first of the communicator */
    size_t *collective;     /* of each marker */
    size_t n;
    uint64_t *prefix, *power; /* of a polynomial hash of the signatures */
} trace_search;

double trace_resume_ns(const trace_collective *c, double entry_ns)
{
    if (!c->waits) return entry_ns;
    return c->end_ns > entry_ns + c->slack_ns ? c->end_ns : entry_ns + c->slack_ns;
}

/* ---- The collectives */

static const hk_tool_trace *head_at(const trace_job *job, size_t use)
{
    return &job->files[job->uses[use].file].head;
}

/* Finds the uses of the communicator whose complete collectives move the most bytes. */
static void busiest_communicator(const trace_job *job, size_t *from, size_t *to)
{
    double most = 0;
    *from = *to = 0;
    for (size_t begin = 0, at = 0; begin < job->nuses; begin = at) {
        const hk_tool_trace *head = head_at(job, begin);
        double bytes = 0;
        for (size_t n; (n = trace_instance(job, at)) && head_at(job, at)->uid == head->uid; at += n)
            if (n > 1 && n == head->ranks) bytes += 1 + (double)job->uses[at].event->bytes;
        if (bytes <= most) continue;
        most = bytes;
        *from = begin;
        *to = at;
    }
}

static void list_collectives(const trace_job *job, trace_steps *s)
{
    size_t from, to;
    busiest_communicator(job, &from, &to);
    if (from == to) return;
    s->ranks = head_at(job, from)->ranks;
    s->collectives = tool_alloc((to - from) / s->ranks * sizeof *s->collectives);
    double busy_ns = 0;
    for (size_t at = from, n; at < to; at += n) {
        n = trace_instance(job, at);
        if (n != s->ranks) continue;
        trace_collective *c = &s->collectives[s->ncollectives++];
        c->uses = &job->uses[at];
        c->entry_ns = (double)job->uses[trace_last(job, at, n)].event->begin_ns;
        for (size_t rank = 0; rank < n; rank++)
            c->end_ns += (double)c->uses[rank].event->end_ns / (double)n;
        if (c->entry_ns > busy_ns) busy_ns = c->entry_ns;
        if (c->end_ns <= busy_ns) continue;
        c->transfer_ns = c->end_ns - busy_ns;
        busy_ns = c->end_ns;
    }
}

static bool reduces_floats(const trace_collective *c)
{
    const hk_tool_event *e = c->uses->event;
    return hki_op_is_collective(e->op) && hki_ops[e->op].reduces == HKI_ALL_RANKS &&
           !hki_op_rooted(e->op) && hki_dtype_is_float(e->dtype);
}

static bool is_large_reduction(const trace_collective *c)
{
    return c->uses->event->bytes >= MARKER_BYTES && reduces_floats(c);
}

/* Ignores much smaller collectives, such as DDP's map of the used parameters. It follows the last
 * bucket at once, and the program then waits for both. */
static bool overlaps_next(const trace_steps *s, const trace_collective *c)
{
    const hk_tool_event *e = c->uses->event;
    while (++c < s->collectives + s->ncollectives && c->uses->event->begin_ns < e->end_ns)
        if (is_large_reduction(c) || c->uses->event->bytes >= e->bytes / MUCH_SMALLER) return true;
    return false;
}

/* A program waits for a collective that ends in its exposed time, before the next is issued. */
static void find_waits(trace_steps *s, const trace_intervals *exposed)
{
    const trace_interval *in = exposed->at;
    for (size_t i = 0, k = 0; i < s->ncollectives; i++) {
        trace_collective *c = &s->collectives[i];
        const hk_tool_event *e = c->uses->event;
        if (overlaps_next(s, c)) continue;
        while (k < exposed->n && in[k].to < e->begin_ns)
            k++;
        uint64_t blocked_ns = 0;
        for (size_t m = k; m < exposed->n && in[m].from <= e->end_ns; m++) {
            const uint64_t from = in[m].from > e->begin_ns ? in[m].from : e->begin_ns;
            /* It may end between two waits of one hk_wait_all. */
            c->waits = in[m].to + (e->end_ns - e->begin_ns) / 50 >= e->end_ns;
            blocked_ns += (in[m].to < e->end_ns ? in[m].to : e->end_ns) - from;
        }
        c->slack_ns = (double)(e->end_ns - e->begin_ns) - (double)blocked_ns;
    }
}

/* ---- The cycle */

static int by_signature(const void *a, const void *b)
{
    const trace_marker *x = a, *y = b;
    if (x->signature != y->signature) return COMPARE(x->signature, y->signature);
    return COMPARE(x->at, y->at);
}

/* Returns the markers sorted by signature, and fills the hashes. The caller frees them. */
static trace_marker *hash_markers(trace_search *search, bool with_sizes)
{
    trace_marker *markers = tool_alloc(search->n * sizeof *markers);
    search->power[0] = 1;
    for (size_t i = 0; i < search->n; i++) {
        const hk_tool_event *e = search->steps->collectives[search->collective[i]].uses->event;
        uint64_t signature = ((with_sizes ? e->bytes << 16 : 0) + (e->op << 8) + e->dtype + 1);
        signature *= HASH_BASE;
        markers[i] = (trace_marker){signature ^ signature >> 32, i};
        search->prefix[i + 1] = search->prefix[i] * HASH_BASE + markers[i].signature;
        search->power[i + 1] = search->power[i] * HASH_BASE;
    }
    qsort(markers, search->n, sizeof *markers, by_signature);
    return markers;
}

static uint64_t piece_hash(const trace_search *search, const trace_marker *m)
{
    return search->prefix[m[1].at] - search->prefix[m->at] * search->power[m[1].at - m->at];
}

/* Collects the most common of the pieces between n equal markers, by Boyer and Moore's vote. */
static void common_piece(const trace_search *search, const trace_marker *equal, size_t n,
                         trace_cycles *cycles)
{
    uint64_t winner = 0;
    for (size_t i = 0, lead = 0; i + 1 < n; i++) {
        if (!lead) winner = piece_hash(search, &equal[i]);
        lead = winner == piece_hash(search, &equal[i]) ? lead + 1 : lead - 1;
    }
    cycles->n = 0;
    for (size_t i = 0; i + 1 < n; i++) {
        const size_t length = equal[i + 1].at - equal[i].at;
        if (piece_hash(search, &equal[i]) != winner || (cycles->n && length != cycles->length))
            continue;
        cycles->start[cycles->n++] = equal[i].at;
        cycles->length = length;
    }
}

/* Takes the longest cycle that covers at least half of the markers: a shorter one is a layer. */
static bool find_cycles(trace_search *search, bool with_sizes, trace_cycles *best)
{
    trace_marker *markers = hash_markers(search, with_sizes);
    trace_cycles found = {.start = tool_alloc(search->n * sizeof *found.start)};
    for (size_t from = 0, to = 0; from < search->n; from = to) {
        while (to < search->n && markers[to].signature == markers[from].signature)
            to++;
        common_piece(search, markers + from, to - from, &found);
        if (found.n < 2 || 2 * found.n * found.length < search->n || found.length <= best->length)
            continue;
        memcpy(best->start, found.start, found.n * sizeof *found.start);
        best->n = found.n;
        best->length = found.length;
    }
    free(found.start);
    free(markers);
    return best->n;
}

/* ---- The end of a step */

static trace_collective *marked(const trace_search *search, size_t marker)
{
    return &search->steps->collectives[search->collective[marker]];
}

/* A step rarely ends at a collective that the program does not wait for. */
static double pause_after(const trace_search *search, size_t marker)
{
    const trace_collective *c = marked(search, marker);
    const double pause_ns = marked(search, marker + 1)->entry_ns - c->entry_ns;
    return c->waits ? pause_ns - c->transfer_ns : pause_ns / 4;
}

/* Returns the offset in a step of `period` cycles with the most time in pauses, apart from its
 * longest one. */
static size_t longest_pause(const trace_search *search, const trace_cycles *cycles, size_t period)
{
    double most_ns = 0;
    size_t best = 0;
    for (size_t offset = 0; offset < period * cycles->length; offset++) {
        double sum_ns = 0, longest_ns = 0;
        for (size_t i = offset / cycles->length; i < cycles->n; i += period) {
            const double pause_ns = pause_after(search, cycles->start[i] + offset % cycles->length);
            sum_ns += pause_ns;
            longest_ns = fmax(longest_ns, pause_ns);
        }
        if (sum_ns - longest_ns <= most_ns) continue;
        most_ns = sum_ns - longest_ns;
        best = offset;
    }
    return best;
}

/* Returns the smallest period and its phase at which most pauses are long, and few others. */
static size_t period_of(const bool *is_long, size_t n, size_t *phase)
{
    size_t total = 0;
    for (size_t i = 0; i < n; i++)
        total += is_long[i];
    for (size_t period = 2; period <= MAX_CYCLES_PER_STEP && 3 * period <= n; period++)
        for (*phase = 0; *phase < period; ++*phase) {
            size_t hits = 0, tries = 0;
            for (size_t i = *phase; i < n; i += period, tries++)
                hits += is_long[i];
            if (5 * hits >= 4 * tries && 3 * (total - hits) < n - tries) return period;
        }
    *phase = 0;
    return 1;
}

/* A model of equal layers repeats the cycle within a step, so only timing tells the steps apart. */
static size_t cycles_per_step(const trace_search *search, const trace_cycles *cycles, size_t offset,
                              size_t *phase)
{
    const size_t n = cycles->n < TIMED_CYCLES ? cycles->n : TIMED_CYCLES;
    double *pauses = tool_alloc(n * sizeof *pauses);
    bool *is_long = tool_alloc(n * sizeof *is_long);
    for (size_t i = 0; i < n; i++)
        pauses[i] = pause_after(search, cycles->start[i] + offset);
    qsort(pauses, n, sizeof *pauses, tool_ascending);
    double mean_ns = 0; /* without the longest, which may be evaluations or checkpoints */
    for (size_t i = 0; i < n - n / 50; i++)
        mean_ns += pauses[i] / (double)n;
    const double long_ns = fmax(3 * pauses[n / 4], mean_ns);
    for (size_t i = 0; i < n; i++)
        is_long[i] = pause_after(search, cycles->start[i] + offset) > long_ns;
    const size_t period = period_of(is_long, n, phase);
    free(is_long);
    free(pauses);
    return period;
}

/* ---- The steps */

static void mark_gradients(trace_collective *first, trace_collective *last, bool is_final)
{
    bool begun = false;
    for (trace_collective *c = first; c <= last; c++) {
        begun |= is_large_reduction(c);
        c->gradient = begun && reduces_floats(c);
    }
    /* The optimizer needs the result, even if it has arrived before the program asks for it. */
    last->waits |= !is_final && last[1].uses->event->begin_ns >= last->uses->event->end_ns;
}

static void keep_sample(trace_steps *s)
{
    const trace_step *first = s->sample, *last = &s->sample[s->regular - 1];
    size_t n = SAMPLED_COLLECTIVES / first->n;
    s->step_ns = (last->first[last->n - 1].end_ns - first->first[-1].end_ns) / (double)s->regular;
    if (n > SAMPLED_STEPS) n = SAMPLED_STEPS;
    if (n < TRACE_MIN_STEPS) n = TRACE_MIN_STEPS;
    s->nsample = n < s->regular ? n : s->regular;
    for (size_t i = 0; i < s->nsample; i++) {
        /* A fixed stride could always meet the same one of several ranks that take turns. */
        const size_t jitter = (size_t)(i * HASH_BASE >> 32) % (s->regular / s->nsample);
        s->sample[i] = s->sample[i * s->regular / s->nsample + jitter];
        if (s->sample[i].n > s->longest) s->longest = s->sample[i].n;
    }
}

static void list_steps(const trace_search *search, const trace_cycles *cycles)
{
    trace_steps *s = search->steps;
    uint64_t bytes = 0;
    for (size_t i = 0; i < cycles->length; i++)
        bytes += marked(search, cycles->start[0] + i)->uses->event->bytes;
    if (!cycles->length) return;
    size_t period = trace_ddp_repeats(search->rank, bytes);
    const size_t pause = longest_pause(search, cycles, period ? period : 1);
    size_t phase = pause / cycles->length, offset = pause % cycles->length;
    if (!period) period = cycles_per_step(search, cycles, offset, &phase);
    s->sample = tool_alloc(cycles->n * sizeof *s->sample);
    for (size_t i = phase; i + period < cycles->n; i += period) {
        const size_t before = cycles->start[i] + offset, end = cycles->start[i + period] + offset;
        if (end - before != period * cycles->length) continue;
        trace_collective *first = marked(search, before) + 1, *last = marked(search, end);
        mark_gradients(first, last, last + 1 == s->collectives + s->ncollectives);
        s->sample[s->regular++] = (trace_step){first, (size_t)(last - first) + 1};
    }
    if (s->regular >= TRACE_MIN_STEPS) keep_sample(s);
}

/* Low-rank factors have no cycle: their sizes vary, and the two rounds of the buckets interleave.
 * So the optimizer marks the steps. They are dropped unless they are small, and encoded. */
static void list_factored_steps(const trace_job *job, const trace_rank *rank, trace_steps *s)
{
    size_t n;
    trace_use *events = trace_events(job, job->files[s->collectives->uses->file].owner,
                                     HK_EVENT_COUNTER, HK_EVENT_COUNTER, &n);
    trace_collective *c = s->collectives, *before = NULL, *last = NULL;
    double bytes = 0;
    bool is_encoded = false;
    s->sample = tool_alloc(n * sizeof *s->sample);
    for (size_t i = 0; i < n; i++, before = last) {
        if (strcmp(events[i].event->name, "step") != 0) continue;
        for (; c < s->collectives + s->ncollectives &&
               c->uses->event->begin_ns < events[i].event->begin_ns;
             c++) {
            if (!is_large_reduction(c)) continue;
            last = c;
            is_encoded |= trace_codec(c->uses->event) != NULL;
            bytes += before ? (double)c->uses->event->bytes : 0;
        }
        if (before && last > before)
            s->sample[s->regular++] = (trace_step){before + 1, (size_t)(last - before)};
    }
    free(events);
    const double whole = (double)(s->regular * rank->training.counters[COUNTER_PARAMETER_BYTES]);
    s->is_factored = is_encoded && s->regular >= TRACE_MIN_STEPS &&
                     (job->is_low_rank || 2 * bytes < whole);
    if (!s->is_factored) {
        free(s->sample);
        s->sample = NULL;
        s->regular = 0;
        return;
    }
    for (const trace_step *step = s->sample; step < s->sample + s->regular; step++) {
        const size_t end = (size_t)(step->first - s->collectives) + step->n;
        mark_gradients(&s->collectives[end - step->n], &s->collectives[end - 1],
                       end == s->ncollectives);
    }
    keep_sample(s);
}

static void choose_markers(trace_search *search)
{
    const trace_steps *s = search->steps;
    for (size_t i = 0; i < s->ncollectives; i++)
        if (is_large_reduction(&s->collectives[i])) search->collective[search->n++] = i;
    if (search->n >= TRACE_MIN_STEPS) return;
    for (search->n = 0; search->n < s->ncollectives; search->n++)
        search->collective[search->n] = search->n;
}

const char *trace_steps_find(const trace_job *job, const trace_analysis *analysis, trace_steps *s)
{
    *s = (trace_steps){0};
    list_collectives(job, s);
    if (!s->ncollectives)
        return analysis->missing_files ? "the trace is partial: the files of some ranks are missing"
                                       : "the trace has no collectives of several ranks";
    const trace_rank *rank = &analysis->ranks[job->files[s->collectives->uses->file].owner];
    find_waits(s, &rank->exposed);
    if (trace_is_ddp(&rank->training, rank) ||
        (job->is_low_rank && rank->training.phases[PHASE_FSDP_REDUCE].operation_bytes <= 0))
        list_factored_steps(job, rank, s);
    if (s->is_factored) return s->step_ns > 0 ? NULL : "the steps take no time";
    const size_t capacity = s->ncollectives + 1;
    trace_search search = {.steps = s,
                           .rank = rank,
                           .collective = tool_alloc(capacity * sizeof *search.collective),
                           .prefix = tool_alloc(capacity * sizeof *search.prefix),
                           .power = tool_alloc(capacity * sizeof *search.power)};
    trace_cycles cycles = {.start = tool_alloc(capacity * sizeof *cycles.start)};
    choose_markers(&search);
    if (find_cycles(&search, true, &cycles) || find_cycles(&search, false, &cycles))
        list_steps(&search, &cycles);
    free(cycles.start);
    free(search.power);
    free(search.prefix);
    free(search.collective);
    if (s->nsample && s->step_ns > 0) return NULL;
    return analysis->partial ? "the trace is partial, and too few steps are left in it"
                             : "too few steps repeat the same collectives: trace at least 10";
}
