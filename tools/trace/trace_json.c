/* SPDX-License-Identifier: Apache-2.0
 *
 * Chrome's trace_event form. A process is a rank; its tracks are, for each of its threads, the
 * user's spans and under them the calls and waits inside hocket, and the operations, on as many
 * tracks as are in flight at once. An arrow leads from the last rank that entered an operation to
 * the others, which waited for it. Times are microseconds. */
#include "trace.h"

#include "common/output.h"

#include <stdlib.h>
#include <string.h>

enum {
    OPERATIONS = 1,
    LANES = 64
}; /* tracks 1 .. LANES: operations; a thread's are its number and, for spans, that and SPANS */
#define SPANS 0x40000000u

/* Perfetto needs a tid that fits 31 bits. Linux thread ids have at most 22. */
static uint32_t track_of(uint32_t thread) { return thread % (SPANS / 2) + LANES + 1; }

typedef struct json_writer {
    FILE *f;
    bool comma;
} json_writer;

static void begin(json_writer *w, const char *phase, uint32_t pid, uint64_t tid, const char *name)
{
    fprintf(w->f, "%s{\"ph\":\"%s\",\"pid\":%u,\"tid\":%llu,\"name\":", w->comma ? ",\n" : "",
            phase, pid, (unsigned long long)tid);
    output_json(w->f, name);
    w->comma = true;
}

static void stamp(json_writer *w, const char *key, uint64_t ns)
{
    fprintf(w->f, ",\"%s\":%llu.%03u", key, (unsigned long long)(ns / 1000), (unsigned)(ns % 1000));
}

/* Track 0 stands for the process. */
static void name_track(json_writer *w, uint32_t pid, uint64_t tid, const char *name, uint64_t order)
{
    begin(w, "M", pid, tid, tid ? "thread_name" : "process_name");
    fputs(",\"args\":{\"name\":", w->f);
    output_json(w->f, name);
    fputs("}}", w->f);
    begin(w, "M", pid, tid, tid ? "thread_sort_index" : "process_sort_index");
    fprintf(w->f, ",\"args\":{\"sort_index\":%llu}}", (unsigned long long)order);
}

/* ---- Operations */

static void write_operation(json_writer *w, uint32_t pid, uint64_t lane, const hk_tool_event *e,
                            const hk_tool_trace *head)
{
    begin(w, "X", pid, lane, hki_op_name(e->op));
    stamp(w, "ts", e->begin_ns);
    stamp(w, "dur", e->end_ns - e->begin_ns);
    fprintf(w->f,
            ",\"cat\":\"operation\",\"args\":{\"seq\":%llu,\"bytes\":%llu,\"dtype\":\"%s\","
            "\"algorithm\":",
            (unsigned long long)e->seq, (unsigned long long)e->bytes,
            hk_dtype_name((hk_dtype)e->dtype));
    output_json(w->f, e->name);
    fprintf(w->f,
            ",\"root\":%d,\"communicator\":\"%016llx\",\"rank\":%u,\"ranks\":%u,\"status\":\"%s\"",
            e->root, (unsigned long long)head->uid, head->rank, head->ranks,
            hk_status_name((hk_status)e->status));
    stamp(w, "queued_us", e->started_ns - e->begin_ns);
    fputs("}}", w->f);
}

/* Each on the first track that is free; what is beyond the last track shares it. lanes: of each
 * operation in the order of files. */
static void write_operations(json_writer *w, const trace_job *j, uint32_t pid)
{
    uint64_t until[LANES] = {0};
    unsigned used = 0;
    size_t n;
    trace_use *all = trace_events(j, pid, HK_EVENT_OPERATION, HK_EVENT_OPERATION, &n);
    for (size_t i = 0; i < n; i++) {
        unsigned lane = 0;
        while (lane + 1 < LANES && until[lane] > all[i].event->begin_ns)
            lane++;
        if (all[i].event->end_ns > until[lane]) until[lane] = all[i].event->end_ns;
        if (lane >= used) used = lane + 1;
        write_operation(w, pid, OPERATIONS + lane, all[i].event, &j->files[all[i].file].head);
    }
    for (unsigned lane = 0; lane < used; lane++)
        name_track(w, pid, OPERATIONS + lane, "operations", 1000000 + lane);
    free(all);
}

/* ---- Threads */

static void write_timed(json_writer *w, uint32_t pid, const hk_tool_event *e)
{
    static const char *const kinds[] = {[HK_EVENT_SPAN] = "span",
                                        [HK_EVENT_CALL] = "call",
                                        [HK_EVENT_ISSUE] = "issue",
                                        [HK_EVENT_WAIT] = "wait"};
    const bool span = e->kind == HK_EVENT_SPAN;
    begin(w, "X", pid, track_of(e->thread) + (span ? SPANS : 0),
          e->kind == HK_EVENT_WAIT ? "waits" : e->name);
    stamp(w, "ts", e->begin_ns);
    stamp(w, "dur", e->end_ns - e->begin_ns);
    fprintf(w->f, ",\"cat\":\"%s\"", kinds[e->kind]);
    if (e->seq) fprintf(w->f, ",\"args\":{\"seq\":%llu}", (unsigned long long)e->seq);
    fputs("}", w->f);
}

static int by_number(const void *a, const void *b)
{
    return COMPARE(*(const uint32_t *)a, *(const uint32_t *)b);
}

static void write_threads(json_writer *w, const trace_job *j, uint32_t pid)
{
    size_t n;
    trace_use *all = trace_events(j, pid, HK_EVENT_SPAN, HK_EVENT_WAIT, &n);
    uint32_t *threads = tool_alloc(n * sizeof *threads);
    for (size_t i = 0; i < n; i++) {
        threads[i] = all[i].event->thread;
        write_timed(w, pid, all[i].event);
    }
    qsort(threads, n, sizeof *threads, by_number);
    for (size_t i = 0, order = 1; i < n; i++) {
        char name[64];
        if (i && threads[i] == threads[i - 1]) continue;
        snprintf(name, sizeof name, "thread %u: spans", threads[i]);
        name_track(w, pid, track_of(threads[i]) + SPANS, name, order++);
        snprintf(name, sizeof name, "thread %u: calls and waits", threads[i]);
        name_track(w, pid, track_of(threads[i]), name, order++);
    }
    free(threads);
    free(all);
}

static void write_phases(json_writer *w, const trace_job *j, uint32_t pid)
{
    size_t n;
    trace_use *all = trace_events(j, pid, HK_EVENT_PHASE, HK_EVENT_PHASE, &n);
    if (n) name_track(w, pid, SPANS, "training steps", 0);
    for (size_t i = 0; i < n; i++) {
        const hk_tool_event *e = all[i].event;
        begin(w, "X", pid, SPANS, e->name);
        stamp(w, "ts", e->begin_ns);
        stamp(w, "dur", e->end_ns - e->begin_ns);
        fprintf(w->f, ",\"cat\":\"phase\",\"args\":{\"page_faults\":%llu}}",
                (unsigned long long)e->seq);
    }
    free(all);
}

/* ---- Arrows */

static void write_arrow(json_writer *w, const trace_job *j, const trace_use *u, const char *phase,
                        uint64_t ns, size_t id)
{
    const trace_file *f = &j->files[u->file];
    begin(w, phase, f->owner, track_of(u->event->thread), hki_op_name(u->event->op));
    stamp(w, "ts", ns);
    fprintf(w->f, ",\"cat\":\"last\",\"id\":%zu%s}", id, *phase == 'f' ? ",\"bp\":\"e\"" : "");
}

static void write_arrows(json_writer *w, const trace_job *j)
{
    size_t id = 0;
    for (size_t at = 0, n; (n = trace_instance(j, at)); at += n) {
        const size_t last = trace_last(j, at, n);
        for (size_t i = at; i < at + n; i++) {
            if (i == last || !trace_late(&j->uses[i], j->uses[last].event->begin_ns)) continue;
            write_arrow(w, j, &j->uses[last], "s", j->uses[last].event->begin_ns, ++id);
            write_arrow(w, j, &j->uses[i], "f", j->uses[i].event->end_ns, id);
        }
    }
}

bool trace_write_json(const trace_job *j, const char *path)
{
    json_writer w = {.f = fopen(path, "w")};
    if (!w.f) return false;
    fputs("{\"displayTimeUnit\":\"ms\",\"traceEvents\":[\n", w.f);
    for (uint32_t k = 0; k < j->nowners; k++) {
        const trace_owner *o = &j->owners[k];
        char name[128];
        snprintf(name, sizeof name, "rank %u (host %s, pid %d)", o->rank, o->host, o->pid);
        name_track(&w, k, 0, name, k);
        write_phases(&w, j, k);
        write_threads(&w, j, k);
        write_operations(&w, j, k);
    }
    write_arrows(&w, j);
    fputs("\n]}\n", w.f);
    const bool bad = ferror(w.f) != 0;
    return !fclose(w.f) && !bad;
}
