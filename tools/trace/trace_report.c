/* SPDX-License-Identifier: Apache-2.0
 * Prints the report of hocket trace. docs/reference/metrics.md explains each figure. */
#include "trace_analysis.h"

#include "common/output.h"

#include <stdlib.h>
#include <string.h>

typedef struct samples {
    double *v;
    size_t n, sorted;
} samples; /* microseconds */

static void keep(samples *s, uint64_t ns)
{
    s->v = tool_grow(s->v, s->n, sizeof *s->v);
    s->v[s->n++] = (double)ns / 1e3;
}

/* Sorts; 0 of nothing. */
static double quantile(samples *s, double q)
{
    if (!s->n) return 0;
    if (s->sorted != s->n) qsort(s->v, s->n, sizeof *s->v, tool_ascending);
    s->sorted = s->n;
    const size_t i = (size_t)(q * (double)s->n);
    return s->v[i < s->n ? i : s->n - 1];
}

/* ---- Ranks */

static void ranks(const trace_job *j, const trace_analysis *a, const trace_options *o, FILE *to)
{
    fprintf(to, "\n%-6s %9s %9s %13s %10s %10s %11s %9s", "rank", "time(s)", "spans(%)",
            "operations(%)", "exposed(%)", "overlap(%)", "sent(MB)", "GB/s");
    fprintf(to, "%s  %s\n", o->link ? "  link(%)" : "", "host, pid");
    for (uint32_t k = 0; k < j->nowners; k++) {
        const trace_owner *w = &j->owners[k];
        const trace_figures *f = &a->ranks[k].figures;
        fprintf(to, "%-6u %9.3f %9.1f %13.1f %10.1f %10.1f", w->rank, (double)f->time_ns / 1e9,
                trace_percent(f->span_ns, f->time_ns), trace_percent(f->in_flight_ns, f->time_ns),
                trace_percent(f->exposed_ns, f->time_ns),
                trace_percent(f->hidden_ns, f->in_flight_ns));
        if (w->is_cut) {
            fprintf(to, " %11s %9s%s", "-", "-", o->link ? "        -" : "");
        } else {
            fprintf(to, " %11.2f %9.3f", (double)f->sent_bytes / 1e6, trace_rate(f) / 1e9);
            if (o->link) fprintf(to, "  %7.1f", 100 * trace_rate(f) / (double)o->link);
        }
        output_line(to, "  %s, %d", w->host, w->pid);
    }
}

/* ---- Training steps */

static void print_step(const char *rank, const trace_training *t, FILE *to)
{
    fprintf(to, "%-11s %8.1f", rank, t->step_ns / 1e6);
    for (int part = 0; part < STEP_PARTS; part++)
        fprintf(to, " %*.1f", part == PART_OPTIMIZER ? 9 : 8, t->part_ns[part] / 1e6);
    fprintf(to, " | %6.1f %6.1f\n", t->fault_ns / 1e6, t->gc_ns / 1e6);
}

static void steps(const trace_job *j, const trace_analysis *a, FILE *to)
{
    if (!a->training.steps) return;
    fprintf(to, "\n%-11s %8s", "ms per step", "total");
    for (int part = 0; part < STEP_PARTS; part++)
        fprintf(to, " %8s", step_part_names[part]);
    fprintf(to, " | %6s %6s\n", "faults", "gc");
    for (size_t k = 0; k < a->nranks; k++) {
        char rank[24];
        snprintf(rank, sizeof rank, "rank %u", j->owners[k].rank);
        if (a->ranks[k].training.steps) print_step(rank, &a->ranks[k].training, to);
    }
    print_step("mean", &a->training, to);
}

/* ---- Operations */

enum { OPS = 256 };
typedef struct kind {
    size_t count, failed;
    double bytes;
    samples duration, late, transfer, queued;
} kind;

static void keep_use(kind *k, const hk_tool_event *e, bool alone, uint64_t late)
{
    keep(&k->duration, e->end_ns - e->begin_ns);
    keep(&k->queued, e->started_ns - e->begin_ns);
    if (alone) return;
    keep(&k->late, late);
    keep(&k->transfer, e->end_ns - e->begin_ns - late);
}

static void count_kinds(const trace_job *j, kind *kinds)
{
    for (size_t at = 0, n; (n = trace_instance(j, at)); at += n) {
        kind *k = &kinds[j->uses[at].event->op % OPS];
        const uint64_t last = j->uses[trace_last(j, at, n)].event->begin_ns;
        k->count++;
        k->bytes += (double)j->uses[at].event->bytes;
        for (size_t i = at; i < at + n; i++)
            keep_use(&kinds[j->uses[i].event->op % OPS], j->uses[i].event, n == 1,
                     trace_late(&j->uses[i], last));
    }
    for (size_t i = 0; i < j->nfiles; i++)
        for (size_t e = 0; e < j->files[i].head.events;
             e++) { /* sends and receives have no others to compare with */
            const hk_tool_event *v = &j->files[i].events[e];
            if (v->kind != HK_EVENT_OPERATION) continue;
            kind *k = &kinds[v->op % OPS];
            k->failed += v->status != 0;
            if (trace_is_collective(v) || v->status) continue;
            k->count++;
            k->bytes += (double)v->bytes;
            keep_use(k, v, true, 0);
        }
}

static void operations(const trace_job *j, FILE *to)
{
    kind *kinds = tool_alloc(OPS * sizeof *kinds);
    count_kinds(j, kinds);
    fprintf(to, "\n%-16s %8s %12s %11s %11s %11s %11s %11s %11s %11s\n", "operation", "count", "MB",
            "p50(us)", "p99(us)", "wait p50", "wait p99", "transfer p50", "p99", "queue p50");
    for (uint32_t op = 0; op < OPS; op++) {
        kind *k = &kinds[op];
        if (!k->duration.n && !k->failed) continue;
        fprintf(to, "%-16s %8zu %12.3f %11.1f %11.1f", hki_op_name(op), k->count, k->bytes / 1e6,
                quantile(&k->duration, 0.5), quantile(&k->duration, 0.99));
        if (k->late.n)
            fprintf(to, " %11.1f %11.1f %12.1f %11.1f", quantile(&k->late, 0.5),
                    quantile(&k->late, 0.99), quantile(&k->transfer, 0.5),
                    quantile(&k->transfer, 0.99));
        else
            fprintf(to, " %11s %11s %12s %11s", "-", "-", "-", "-");
        fprintf(to, " %11.1f", quantile(&k->queued, 0.5));
        if (k->failed) fprintf(to, "  %zu failed", k->failed);
        fputs("\n", to);
        free(k->duration.v);
        free(k->late.v);
        free(k->transfer.v);
        free(k->queued.v);
    }
    free(kinds);
}

/* ---- Who came last */

typedef struct lateness {
    size_t times;
    samples waits;
    double total;
} lateness;

/* For each operation, what the others waited on average for the one that came last. */
static void last_arrivals(const trace_job *j, FILE *to)
{
    lateness *all = tool_alloc(j->nowners * sizeof *all);
    size_t operations = 0;
    for (size_t at = 0, n; (n = trace_instance(j, at)); at += n) {
        const size_t last = trace_last(j, at, n);
        lateness *l = &all[j->files[j->uses[last].file].owner];
        uint64_t sum = 0;
        if (n == 1) continue;
        for (size_t i = at; i < at + n; i++)
            sum += trace_late(&j->uses[i], j->uses[last].event->begin_ns);
        operations++;
        l->times++;
        l->total += (double)sum / 1e9;
        keep(&l->waits, sum / (n - 1));
    }
    if (operations)
        fprintf(to, "\n%-14s %8s %9s %22s %22s\n", "last to enter", "times", "of all(%)",
                "others waited p50(us)", "in all, summed(s)");
    for (size_t k = 0; k < j->nowners; k++) {
        lateness *l = &all[k];
        if (l->times)
            fprintf(to, "rank %-9u %8zu %9.1f %22.1f %22.3f\n", j->owners[k].rank, l->times,
                    trace_percent(l->times, operations), quantile(&l->waits, 0.5), l->total);
        free(l->waits.v);
    }
    free(all);
}

/* ---- Sizes and spans */

static void sizes(const trace_job *j, FILE *to)
{
    static const char *const units[] = {"B", "KiB", "MiB", "GiB", "TiB", "PiB"};
    size_t count[61] = {0}, most = 0;
    for (size_t at = 0, n; (n = trace_instance(j, at)); at += n) {
        const uint64_t bytes = j->uses[at].event->bytes;
        const unsigned bin = bytes ? 63u - (unsigned)__builtin_clzll(bytes) : 60;
        if (bytes && bin < 60 && ++count[bin] > most) most = count[bin];
    }
    if (most) fprintf(to, "\n%-20s %8s\n", "size of collectives", "count");
    for (unsigned bin = 0; bin < 60; bin++) {
        char low[24];
        if (!count[bin]) continue;
        snprintf(low, sizeof low, "%llu %s", 1ull << bin % 10, units[bin / 10]);
        fprintf(to, "%-12s or more %7zu  %.*s\n", low, count[bin],
                (int)(1 + 39 * count[bin] / most), "########################################");
    }
}

enum { SPANS = 30 }; /* names shown */
typedef struct named {
    const char *name;
    size_t count;
    double total;
} named;

static int by_name(const void *a, const void *b)
{
    return strcmp(((const named *)a)->name, ((const named *)b)->name);
}
static int by_total(const void *a, const void *b)
{
    const named *x = a, *y = b;
    return COMPARE(y->total, x->total);
}

/* Of each name the sum, the longest first. */
static named *span_totals(const trace_job *j, size_t *names)
{
    size_t n = 0, room = 0;
    for (size_t i = 0; i < j->nfiles; i++)
        room += j->files[i].head.events;
    named *all = tool_alloc(room * sizeof *all);
    for (size_t i = 0; i < j->nfiles; i++)
        for (size_t e = 0; e < j->files[i].head.events; e++) {
            const hk_tool_event *v = &j->files[i].events[e];
            if (v->kind == HK_EVENT_SPAN)
                all[n++] = (named){v->name, 1, (double)(v->end_ns - v->begin_ns) / 1e9};
        }
    qsort(all, n, sizeof *all, by_name);
    *names = 0;
    for (size_t i = 0; i < n; i++) {
        named *last = *names ? &all[*names - 1] : NULL;
        if (last && !strcmp(last->name, all[i].name)) {
            last->count++;
            last->total += all[i].total;
        } else
            all[(*names)++] = all[i];
    }
    qsort(all, *names, sizeof *all, by_total);
    return all;
}

static void spans(const trace_job *j, FILE *to)
{
    size_t names;
    named *all = span_totals(j, &names);
    if (names) fprintf(to, "\n%-40s%8s %12s %12s\n", "span", "count", "all ranks(s)", "mean(ms)");
    for (size_t i = 0; i < names && i < SPANS; i++) {
        const int width = output_text(to, all[i].name, HKI_TERMINAL);
        fprintf(to, "%*s%8zu %12.3f %12.3f\n", width < 40 ? 40 - width : 1, "", all[i].count,
                all[i].total, 1e3 * all[i].total / (double)all[i].count);
    }
    if (names > SPANS) fprintf(to, "(and %zu more names)\n", names - SPANS);
    free(all);
}

/* ---- All of it */

static void warn(const trace_job *j, size_t missing, FILE *to)
{
    if (missing)
        fprintf(to,
                "# files of %zu ranks are missing: waits are those for the ranks that are here\n",
                missing);
    if (j->partial)
        fprintf(to,
                "# %zu files have no end: what is missing there is not counted, their bytes sent "
                "are not known\n",
                j->partial);
    if (j->dropped)
        fprintf(to, "# %llu events could not be written and are missing\n",
                (unsigned long long)j->dropped);
    for (size_t c = 1; c < j->nclocks; c++) {
        if (j->clocks[c].tied)
            fprintf(to, "# clock %zu was estimated from common operations, within %.1f us\n", c,
                    (double)j->clocks[c].doubt / 1e3);
        else
            fprintf(to,
                    "# clock %zu could not be estimated: its ranks had no operation in common with "
                    "the others, so their times cannot be compared\n",
                    c);
    }
}

void trace_report(const trace_job *j, const trace_analysis *a, const trace_options *o, FILE *to)
{
    fprintf(to, "# %s.\n", a->finding);
    for (size_t i = 0; i < a->nnotes; i++)
        fprintf(to, "# %s.\n", a->notes[i]);
    output_line(to, "# %s: ranks %zu, communicators %zu, machines %zu, time %.3f s", o->folder,
                j->nowners, a->communicators, j->nclocks, (double)a->end_ns / 1e9);
    warn(j, a->missing_files, to);
    ranks(j, a, o, to);
    operations(j, to);
    last_arrivals(j, to);
    sizes(j, to);
    spans(j, to);
    steps(j, a, to);
}
