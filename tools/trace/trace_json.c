/* SPDX-License-Identifier: Apache-2.0
 *
 * Chrome's trace_event form. A process is a rank; its tracks are, for each of its threads, the
 * user's spans and under them the calls and waits inside hocket, and the operations, on as many
 * tracks as are in flight at once. An arrow leads from the last rank that entered an operation to
 * the others, which waited for it. Times are microseconds. */
#include "trace.h"

#include "common/output.h"

#include <inttypes.h>
#include <stdlib.h>
#include <string.h>

enum {
    OPERATIONS = 1,
    LANES = 64
}; /* tracks 1 .. LANES: operations; a thread's are its number and, for spans, that and SPANS */
#define SPANS 0x40000000u

/* Perfetto needs a tid that fits 31 bits. Linux thread ids have at most 22. */
static uint32_t track_of(uint32_t thread) { return thread % (SPANS / 2) + LANES + 1; }

static void begin(json_writer *w, const char *phase, uint32_t pid, uint64_t tid, const char *name)
{
    json_write(w, "\n{ph:%s pid:%u tid:%" PRIu64 " name:%s", phase, pid, tid, name);
}

#define US "%" PRIu64 ".%03" PRIu64
#define US_OF(ns) (ns) / 1000, (ns) % 1000

static void begin_timed(json_writer *w, uint32_t pid, uint64_t tid, const char *name,
                        const hk_tool_event *e, const char *category)
{
    begin(w, "X", pid, tid, name);
    json_write(w, "ts:" US " dur:" US " cat:%s", US_OF(e->begin_ns), US_OF(e->end_ns - e->begin_ns),
               category);
}

/* Track 0 stands for the process. */
static void name_track(json_writer *w, uint32_t pid, uint64_t tid, const char *name, uint64_t order)
{
    begin(w, "M", pid, tid, tid ? "thread_name" : "process_name");
    json_write(w, "args:{name:%s}}", name);
    begin(w, "M", pid, tid, tid ? "thread_sort_index" : "process_sort_index");
    json_write(w, "args:{sort_index:%" PRIu64 "}}", order);
}

/* ---- Operations */

static void write_operation(json_writer *w, uint32_t pid, uint64_t lane, const hk_tool_event *e,
                            const hk_tool_trace *head)
{
    begin_timed(w, pid, lane, hki_op_name(e->op), e, "operation");
    json_write(w, "args:{seq:%" PRIu64 " bytes:%" PRIu64 " dtype:%s algorithm:%s root:%d", e->seq,
               e->bytes, hk_dtype_name((hk_dtype)e->dtype), e->name, e->root);
    json_write(w, "communicator:\"%016" PRIx64 "\" rank:%u ranks:%u status:%s queued_us:" US "}}",
               head->uid, head->rank, head->ranks, hk_status_name((hk_status)e->status),
               US_OF(e->started_ns - e->begin_ns));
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
    begin_timed(w, pid, track_of(e->thread) + (span ? SPANS : 0),
                e->kind == HK_EVENT_WAIT ? "waits" : e->name, e, kinds[e->kind]);
    json_write(w, e->seq ? "args:{seq:%" PRIu64 "}}" : "}", e->seq);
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
        begin_timed(w, pid, SPANS, e->name, e, "phase");
        json_write(w, "args:{page_faults:%" PRIu64 "}}", e->seq);
    }
    free(all);
}

/* ---- Arrows */

static void write_arrow(json_writer *w, const trace_job *j, const trace_use *u, const char *phase,
                        uint64_t ns, size_t id)
{
    const trace_file *f = &j->files[u->file];
    begin(w, phase, f->owner, track_of(u->event->thread), hki_op_name(u->event->op));
    json_write(w, "ts:" US " cat:%s id:%zu", US_OF(ns), "last", id);
    json_write(w, *phase == 'f' ? "bp:%s}" : "}", "e");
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
    json_writer w = {.to = fopen(path, "w"), .is_compact = true};
    if (!w.to) return false;
    json_write(&w, "{displayTimeUnit:%s traceEvents:[", "ms");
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
    json_write(&w, "\n]}\n");
    const bool bad = ferror(w.to) != 0;
    return !fclose(w.to) && !bad;
}
