/* SPDX-License-Identifier: Apache-2.0
 * Writes the page. Names from the trace appear only in its JSON, and the page's program inserts
 * them only as text.
 *
 * The page of a large trace averages the timeline, and lists only the 20,000 longest events, or
 * none beyond 128 ranks. */
#include "trace_analysis.h"

#include "common/output.h"
#include "doctor/trace_checks.h"

#include <errno.h>
#include <fcntl.h>
#include <inttypes.h>
#include <stdlib.h>
#include <string.h>

extern const tool_file trace_page, trace_style, trace_program;

/* Beyond this many ranks, neighbors share a row of the timeline and of the matrix. */
enum { MAX_ROWS = 128 };

/* Ends the object of a rank or of the job. */
static void write_figures(const trace_figures *f, const trace_training *t, json_writer *json)
{
    json_write(json,
               "time_ns:%" PRIu64 " in_flight_ns:%" PRIu64 " exposed_ns:%" PRIu64
               " hidden_ns:%" PRIu64 " wait_ns:%" PRIu64 " startup_ns:%" PRIu64
               " caused_ns:%" PRIu64 " sent_bytes:%" PRIu64 " rate:%.0f",
               f->time_ns, f->in_flight_ns, f->exposed_ns, f->hidden_ns, f->wait_ns, f->startup_ns,
               f->caused_ns, f->sent_bytes, trace_rate(f));
    if (!t->steps) return json_write(json, "}");
    json_write(json, "step:{ns:%.0f fault_ns:%.0f gc_ns:%.0f part_ns:[", t->step_ns, t->fault_ns,
               t->gc_ns);
    for (int part = 0; part < STEP_PARTS; part++)
        json_write(json, "%.0f", t->part_ns[part]);
    json_write(json, "]}}");
}

static void write_ranks(const trace_job *job, const trace_analysis *a, json_writer *json)
{
    json_write(json, "total:{");
    write_figures(&a->total, &a->training, json);
    json_write(json, "ranks:[");
    for (size_t k = 0; k < a->nranks; k++) {
        const trace_owner *owner = &job->owners[k];
        json_write(json, "\n{rank:%u pid:%d from_ns:%" PRIu64 " host:%s", owner->rank, owner->pid,
                   owner->from, owner->host);
        write_figures(&a->ranks[k].figures, &a->ranks[k].training, json);
    }
    json_write(json, "]");
}

static void write_matrix(const trace_analysis *a, size_t group, json_writer *json)
{
    const size_t rows = (a->nranks + group - 1) / group;
    uint64_t *wait_ns = tool_alloc(rows * rows * sizeof *wait_ns);
    for (size_t waiting = 0; waiting < a->nranks; waiting++)
        for (size_t late = 0; late < a->nranks; late++)
            wait_ns[waiting / group * rows + late / group] +=
                a->wait_ns[waiting * a->nranks + late];
    json_write(json, "\nwait_ns:[");
    for (size_t i = 0; i < rows * rows; i++)
        json_write(json, "%" PRIu64, wait_ns[i]);
    json_write(json, "]");
    free(wait_ns);
}

/* Sums the collectives by operation and power of two. A collective's transfer lasts from its start
 * on the last rank to its end on the last rank. Concurrent transfers of a communicator count
 * once. */
static void write_sizes(const trace_job *job, json_writer *json)
{
    enum { OPS = 32, POWERS = 64 };
    struct {
        uint64_t count, transfer_ns, communicator, covered_ns;
        double bytes;
    } *sums = tool_alloc((size_t)OPS * POWERS * sizeof *sums);
    for (size_t at = 0, n; (n = trace_instance(job, at)); at += n) {
        uint64_t started_ns = 0, end_ns = 0, bytes = 0;
        for (const trace_use *use = &job->uses[at]; use < &job->uses[at + n]; use++) {
            if (use->event->started_ns > started_ns) started_ns = use->event->started_ns;
            if (use->event->end_ns > end_ns) end_ns = use->event->end_ns;
            if (use->event->bytes > bytes) bytes = use->event->bytes;
        }
        if (!bytes || n == 1) continue;
        const size_t power = POWERS - 1 - (size_t)__builtin_clzll(bytes);
        const size_t i = (size_t)(job->uses[at].event->op % OPS) * POWERS + power;
        const uint64_t communicator = job->files[job->uses[at].file].head.uid;
        if (sums[i].communicator != communicator || sums[i].covered_ns < started_ns)
            sums[i].covered_ns = started_ns;
        if (end_ns > sums[i].covered_ns) {
            sums[i].transfer_ns += end_ns - sums[i].covered_ns;
            sums[i].covered_ns = end_ns;
        }
        sums[i].communicator = communicator;
        sums[i].count++;
        sums[i].bytes += (double)bytes;
    }
    json_write(json, "\nsizes:[");
    for (uint32_t i = 0; i < OPS * POWERS; i++)
        if (sums[i].count)
            json_write(json, "\n{op:%s count:%" PRIu64 " transfer_ns:%" PRIu64 " bytes:%.0f}",
                       hki_op_name(i / POWERS), sums[i].count, sums[i].transfer_ns, sums[i].bytes);
    json_write(json, "]");
    free(sums);
}

static void write_data(const trace_job *job, const trace_analysis *a, const trace_options *options,
                       FILE *to)
{
    const size_t group = (a->nranks - 1) / MAX_ROWS + 1;
    json_writer json = {.to = to, .is_compact = true};
    json_write(&json, "{folder:%s communicators:%zu clocks:%zu clock_error_ns:%" PRIu64,
               options->folder, a->communicators, job->nclocks, job->doubt_ns);
    json_write(&json, "end_ns:%" PRIu64 " link:%" PRIu64 " group:%zu straggler:%d", a->end_ns,
               options->link, group, a->straggler == TRACE_NO_PEER ? -1 : (int)a->straggler);
    json_write(&json, "missing_files:%zu unfinished_files:%zu dropped:%" PRIu64 "\nlive:%d",
               a->missing_files, job->partial, job->dropped, job->is_live);
    write_ranks(job, a, &json);
    write_matrix(a, group, &json);
    write_sizes(job, &json);
    checklist *checks = tool_alloc(sizeof *checks);
    trace_checklist(job, a, options, checks);
    checklist_json(checks, &json);
    free(checks);
    trace_write_timeline(job, a, group, &json);
    json_write(&json, "}");
}

static void write_page(const trace_job *job, const trace_analysis *a, const trace_options *options,
                       FILE *to)
{
    tool_file page = trace_page;
    tool_write_until(&page, "@style@", to);
    fwrite(trace_style.text, 1, trace_style.len, to);
    tool_write_until(&page, "@finding@", to);
    output_text(to, options->headline ? options->headline : a->finding, HKI_XML);
    if (!options->headline) fputc('.', to);
    tool_write_until(&page, "@text@", to);
    for (const char *line = options->text, *end; line && (end = strchr(line, '\n'));
         line = end + 1) {
        char *copy = strndup(line, (size_t)(end - line));
        if (copy) output_text(to, copy, HKI_XML);
        fputc('\n', to);
        free(copy);
    }
    tool_write_until(&page, "@trace@", to);
    if (!job) return;
    tool_write_until(&page, "@notes@", to);
    for (size_t i = 0; i < a->nnotes; i++) {
        fputs("<li>", to);
        output_text(to, a->notes[i], HKI_XML);
        fputs(".</li>", to);
    }
    tool_write_until(&page, "@data@", to);
    write_data(job, a, options, to);
    tool_write_until(&page, "@program@", to);
    fwrite(trace_program.text, 1, trace_program.len, to);
    tool_write_until(&page, NULL, to);
}

int trace_save_page(const trace_job *job, const trace_analysis *a, const trace_options *options,
                    const char *path, bool is_named)
{
    /* The folder may be someone else's, so a link in it must not redirect the write. */
    const int flags = O_WRONLY | O_CREAT | O_TRUNC | O_CLOEXEC | (is_named ? 0 : O_NOFOLLOW);
    const int fd = open(path, flags, 0666);
    FILE *file = fd < 0 ? NULL : fdopen(fd, "w");
    if (!file) return errno;
    write_page(job, a, options, file);
    if (!job) fputs("</main>\n</html>\n", file);
    const bool failed = ferror(file) != 0;
    return fclose(file) ? errno : failed ? EIO : 0;
}
