/* SPDX-License-Identifier: Apache-2.0
 * Reads trace files and joins them to a job: checks each file, groups files by owner and
 * communicator, and matches the operations of all ranks. */
#include "trace.h"

#include "common/output.h"
#include "diag/trace_form.h"

#include <dirent.h>
#include <errno.h>
#include <fcntl.h>
#include <fnmatch.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <sys/stat.h>
#include <unistd.h>

/* ---- One file */

/* Maps a file, so that no more of it is read than is valid. Returns why it is no trace, or NULL. */
static const char *map_file(const char *path, void **bytes, size_t *len)
{
    struct stat s;
    *bytes = NULL;
    *len = 0;
    if (stat(path, &s)) return strerror(errno);
    if (!S_ISREG(s.st_mode)) return "it is not a regular file";
    if ((uint64_t)s.st_size > HK_TRACE_MAX_BYTES)
        return "it is larger than a trace's limit of 64 GiB";
    if (!(*len = (size_t)s.st_size)) return NULL;
    const int fd = open(path, O_RDONLY | O_CLOEXEC);
    if (fd < 0 || (*bytes = mmap(NULL, *len, PROT_READ, MAP_PRIVATE, fd, 0)) == MAP_FAILED)
        tool_fail(TOOL_USAGE, "%s: %s", path, strerror(errno));
    close(fd);
    return NULL;
}

static void read_events(trace_file *file, const void *bytes, size_t len)
{
    hk_tool_trace *h = &file->head;
    file->events = tool_alloc(h->events * sizeof *file->events);
    for (size_t i = 0; i < h->events; i++) {
        hki_trace_event(bytes, len, i, &file->events[i]);
        if (!h->whole && file->events[i].end_ns > h->to_ns) h->to_ns = file->events[i].end_ns;
    }
    if (h->to_ns < h->from_ns) h->to_ns = h->from_ns;
}

/* Returns false, with a warning, for a file without a valid header. */
static bool read_file(trace_file *file, bool partial)
{
    char error[HK_TOOL_TEXT];
    size_t len;
    void *bytes;
    const char *foreign = map_file(file->path, &bytes, &len);
    hk_tool_trace *h = &file->head;
    if (foreign || !hki_trace_read(bytes, len, partial, h, error)) {
        char worse[HK_TOOL_TEXT];
        if (hki_trace_read(bytes, len, 1, h, worse))
            tool_fail(TOOL_USAGE, "%s: %s; --partial takes what is there", file->path, error);
        output_line(stderr, "%s: skipped %s: %s", tool_name(), file->path,
                    foreign ? foreign : error);
        if (bytes) munmap(bytes, len);
        return false;
    }
    read_events(file, bytes, len);
    munmap(bytes, len);
    return true;
}

void trace_add_live(trace_job *j, const void *bytes, size_t len, uint32_t key, uint32_t job_rank)
{
    trace_file file = {.path = "a live trace", .job_rank = job_rank};
    if (!hki_trace_read(bytes, len, true, &file.head, (char[HK_TOOL_TEXT]){0})) return;
    file.head.owner = key;
    read_events(&file, bytes, len);
    j->files = tool_grow(j->files, j->nfiles, sizeof file);
    j->files[j->nfiles++] = file;
    j->is_live = true;
}

static int is_trace(const struct dirent *e) { return !fnmatch("*.hktrace", e->d_name, 0); }

static void read_folder(trace_job *j, const trace_options *o)
{
    struct dirent **names;
    const int n = scandir(o->folder, &names, is_trace, alphasort);
    if (n < 0 && errno == ENOTDIR && !access(o->folder, F_OK))
        tool_fail(TOOL_USAGE, "'%s' is a file: give the folder that has the traces", o->folder);
    if (n < 0) tool_fail(TOOL_USAGE, "%s: %s", o->folder, strerror(errno));
    j->files = tool_alloc((size_t)n * sizeof *j->files);
    for (int i = 0; i < n; i++) {
        trace_file *f = &j->files[j->nfiles];
        const int length = snprintf(f->path, sizeof f->path, "%s/%s", o->folder, names[i]->d_name);
        if (length >= (int)sizeof f->path)
            tool_fail(TOOL_USAGE, "%s: its name is too long", o->folder);
        free(names[i]);
        j->nfiles += read_file(f, o->partial);
    }
    free(names);
    if (!j->nfiles)
        tool_fail(TOOL_USAGE,
                  "%s: no trace files (*.hktrace): to write some, run a job with HOCKET_TRACE=%s",
                  o->folder, o->folder);
}

/* ---- Owners and jobs */

static void join_owners(trace_job *j)
{
    j->owners = tool_alloc(j->nfiles * sizeof *j->owners);
    for (size_t i = 0; i < j->nfiles; i++) {
        const hk_tool_trace *h = &j->files[i].head;
        size_t k = 0;
        while (k < j->nowners && (j->owners[k].key != h->owner || j->owners[k].clock != h->clock))
            k++;
        trace_owner *w = &j->owners[k];
        if (k == j->nowners) {
            *w = (trace_owner){.key = h->owner,
                               .clock = h->clock,
                               .pid = h->pid,
                               .job = j->is_live ? 0 : (uint32_t)k,
                               .from = h->from_ns,
                               .to = h->to_ns};
            memcpy(w->host, h->host, sizeof w->host);
            j->nowners++;
        }
        if (h->ranks > w->ranks) {
            w->ranks = h->ranks;
            w->rank = j->is_live ? j->files[i].job_rank : h->rank;
        }
        if (h->from_ns < w->from) w->from = h->from_ns;
        if (h->to_ns > w->to) w->to = h->to_ns;
        j->files[i].owner = (uint32_t)k;
    }
}

/* Files are sorted by path, which begins with the communicator: those of one stand together unless
 * somebody renamed them. Joins until nothing changes, so that names do not matter. */
static void join_jobs(trace_job *j)
{
    for (bool changed = true; changed;) {
        changed = false;
        for (size_t a = 0; a < j->nfiles; a++)
            for (size_t b = a + 1; b < j->nfiles; b++) {
                uint32_t *x = &j->owners[j->files[a].owner].job,
                         *y = &j->owners[j->files[b].owner].job;
                if (j->files[a].head.uid != j->files[b].head.uid || *x == *y) continue;
                *x = *y = *x < *y ? *x : *y;
                changed = true;
            }
    }
}

static void check_rank(const trace_job *j, size_t i)
{
    const hk_tool_trace *h = &j->files[i].head;
    for (size_t k = 0; k < i; k++) {
        const hk_tool_trace *g = &j->files[k].head;
        if (g->uid != h->uid) continue;
        if (g->ranks != h->ranks)
            tool_fail(TOOL_USAGE, "%s: it has %u ranks, but %s of the same communicator has %u",
                      j->files[i].path, h->ranks, j->files[k].path, g->ranks);
        if (g->rank == h->rank)
            tool_fail(TOOL_USAGE, "%s: another file is of the same rank of the same communicator",
                      j->files[i].path);
    }
}

static void list_jobs(const trace_job *j, const trace_options *o, long njobs)
{
    fprintf(stderr,
            "%s: %s: files of %ld jobs; choose one with --job, or give each run a folder of its "
            "own\n",
            tool_name(), output_escaped(o->folder), njobs);
    long n = 0;
    for (uint32_t id = 0; id < j->nowners; id++) {
        size_t owners = 0;
        for (size_t k = 0; k < j->nowners; k++)
            owners += j->owners[k].job == id;
        const trace_owner *w = &j->owners[id];
        if (owners)
            fprintf(stderr, "  --job %ld: %zu ranks, one of them pid %d on %s, %.3f s\n", ++n,
                    owners, w->pid, w->host, (double)(w->to - w->from) / 1e9);
    }
    exit(TOOL_USAGE);
}

/* Which job's files are to stay; the number of the job as it is in owners. */
static uint32_t choose_job(const trace_job *j, const trace_options *o)
{
    long njobs = 0;
    uint32_t chosen = UINT32_MAX;
    for (uint32_t id = 0; id < j->nowners; id++)
        if (j->owners[id].job == id && (++njobs == o->job || !o->job)) chosen = id;
    if (!o->job && njobs > 1) list_jobs(j, o, njobs);
    if (chosen == UINT32_MAX)
        tool_fail(TOOL_USAGE, "%s: there is no job %d: it has %ld", o->folder, o->job, njobs);
    return chosen;
}

static int by_rank(const void *a, const void *b)
{
    const trace_owner *x = a, *y = b;
    if (x->rank != y->rank) return COMPARE(x->rank, y->rank);
    return COMPARE(x->key, y->key);
}

/* Returns a sentence if the file's trace has stopped early, or else NULL. */
static const char *why_stopped(const trace_file *f)
{
    const hk_tool_event *last = f->head.events ? &f->events[f->head.events - 1] : NULL;
    if (!last || last->kind != HK_EVENT_COUNTER) return NULL;
    if (!strcmp(last->name, HK_COUNTER_STOPPED_AT_LIMIT))
        return "The trace stopped at its size limit (HOCKET_TRACE_BYTES or ulimit -f), so later "
               "events are lost";
    if (!strcmp(last->name, HK_COUNTER_STOPPED_FOR_DISK))
        return "The trace stopped to leave room on its disk, so later events are lost";
    return NULL;
}

static void keep_job(trace_job *j, uint32_t id)
{
    size_t n = 0;
    for (size_t i = 0; i < j->nfiles; i++) {
        if (j->owners[j->files[i].owner].job == id)
            j->files[n++] = j->files[i];
        else
            free(j->files[i].events);
    }
    j->nfiles = n;
    n = 0;
    for (size_t k = 0; k < j->nowners; k++)
        if (j->owners[k].job == id) j->owners[n++] = j->owners[k];
    j->nowners = n;
    qsort(j->owners, n, sizeof *j->owners, by_rank);
    for (size_t i = 0; i < j->nfiles; i++) {
        trace_file *f = &j->files[i];
        for (size_t k = 0; k < n; k++)
            if (j->owners[k].key == f->head.owner && j->owners[k].clock == f->head.clock)
                f->owner = (uint32_t)k;
        j->dropped += f->head.dropped;
        j->partial += !f->head.whole;
        if (!f->head.whole || why_stopped(f)) j->owners[f->owner].is_cut = true;
        if (!j->stopped) j->stopped = why_stopped(f);
    }
}

/* ---- Operations */

static int by_instance(const void *a, const void *b, void *files)
{
    const trace_file *all = files;
    const trace_use *x = a, *y = b;
    const hk_tool_trace *f = &all[x->file].head, *g = &all[y->file].head;
    if (f->uid != g->uid) return COMPARE(f->uid, g->uid);
    if (x->event->seq != y->event->seq) return COMPARE(x->event->seq, y->event->seq);
    return COMPARE(f->rank, g->rank);
}

static void match(trace_job *j)
{
    for (size_t i = 0; i < j->nfiles; i++)
        for (size_t k = 0; k < j->files[i].head.events; k++) {
            if (j->files[i].events[k].status || !trace_is_collective(&j->files[i].events[k]))
                continue;
            j->uses = tool_grow(j->uses, j->nuses, sizeof *j->uses);
            j->uses[j->nuses++] = (trace_use){(uint32_t)i, &j->files[i].events[k]};
        }
    if (j->nuses) qsort_r(j->uses, j->nuses, sizeof *j->uses, by_instance, j->files);
}

static int by_begin(const void *a, const void *b)
{
    const hk_tool_event *x = ((const trace_use *)a)->event, *y = ((const trace_use *)b)->event;
    if (x->begin_ns != y->begin_ns) return COMPARE(x->begin_ns, y->begin_ns);
    return COMPARE(y->end_ns, x->end_ns);
}

trace_use *trace_events(const trace_job *j, uint32_t owner, int first, int last, size_t *n)
{
    size_t room = 0;
    for (size_t i = 0; i < j->nfiles; i++)
        room += j->files[i].owner == owner ? j->files[i].head.events : 0;
    trace_use *all = tool_alloc(room * sizeof *all);
    *n = 0;
    for (uint32_t i = 0; i < j->nfiles; i++)
        for (size_t k = 0; j->files[i].owner == owner && k < j->files[i].head.events; k++) {
            const hk_tool_event *e = &j->files[i].events[k];
            if ((int)e->kind >= first && (int)e->kind <= last) all[(*n)++] = (trace_use){i, e};
        }
    qsort(all, *n, sizeof *all, by_begin);
    return all;
}

size_t trace_instance(const trace_job *j, size_t at)
{
    size_t n = 0;
    for (; at + n < j->nuses; n++)
        if (j->files[j->uses[at + n].file].head.uid != j->files[j->uses[at].file].head.uid ||
            j->uses[at + n].event->seq != j->uses[at].event->seq)
            break;
    return n;
}

size_t trace_last(const trace_job *j, size_t at, size_t n)
{
    size_t last = at;
    for (size_t i = at; i < at + n; i++)
        if (j->uses[i].event->begin_ns > j->uses[last].event->begin_ns) last = i;
    return last;
}

/* A rank that was done before the last came did not wait for it: a root that only sends. */
uint64_t trace_late(const trace_use *u, uint64_t last_entry)
{
    const hk_tool_event *e = u->event;
    return last_entry > e->begin_ns && last_entry < e->end_ns ? last_entry - e->begin_ns : 0;
}

/* ---- All of it */

void trace_load(trace_job *j, const trace_options *o)
{
    read_folder(j, o);
    trace_join(j, o);
}

void trace_join(trace_job *j, const trace_options *o)
{
    for (size_t i = 0; i < j->nfiles; i++)
        check_rank(j, i);
    join_owners(j);
    join_jobs(j);
    keep_job(j, choose_job(j, o));
    match(j);
    trace_align(j);
}

void trace_free(trace_job *j)
{
    for (size_t i = 0; i < j->nfiles; i++)
        free(j->files[i].events);
    free(j->files);
    free(j->owners);
    free(j->uses);
    free(j->clocks);
}
