/* SPDX-License-Identifier: Apache-2.0
 * hocket report: writes one page about a job, with a live trace if it is running.
 *
 * Limits: a rank stops tracing after about 40,000 events. DDP's copies count as the backward pass.
 * Ranks that `why` cannot ask, as behind a firewall, are missing, and the page says so. */
#include "common/output.h"
#include "report/live.h"
#include "trace/trace_analysis.h"
#include "why/job_events.h"
#include "why/selection.h"
#include "why/view.h"

#include <errno.h>
#include <stdlib.h>
#include <string.h>

#define SHOWN_RANKS 64
#define LEAST_EXCESS 0.05 /* of its time, that a straggler spends at a line beyond other ranks */

static struct {
    const char *output;
    uint64_t link;
    double duration_us;
} given = {.duration_us = 10e6};

static void take_duration(struct argp_state *state, char *text)
{
    given.duration_us = tool_interval_us(state, "--duration", text, HKI_LIVE_MAX_MS / 60000);
}

static const tool_option options[] = {
    {"output", "FILE", 1, "write the page there (default: hocket-JOB.html)", 'o',
     .text = &given.output},
    {"duration", "TIME", 1, "trace a running job for so long (default 10s)",
     .parse = take_duration},
    {"link-rate", "RATE", 1, "nominal rate of each host's link, such as 10gbit",
     .bytes_per_s = &given.link},
    {0},
};

static const char doc[] =
    "Writes one page to send to a colleague: the verdict of `hocket why`, the job's history, "
    "versions, settings and sites. It traces a running job on all its hosts, without a restart, "
    "and adds the timeline and the advice of `hocket doctor`."
    "\vRun it as the job's user on one of its hosts. It selects the largest running job, or else "
    "the one that ended last. JOB and DIR are as for `hocket why`. docs/guides/monitoring.md has "
    "more.\n\n"
    "Example:\n"
    "  hocket report --duration 30s -o slow.html";

/* Returns NULL if there is none. */
static flight_job *find_job(flight_jobs *jobs, const char *word)
{
    flight_selection_load(jobs);
    flight_job *found = NULL;
    for (flight_job *job = jobs->at; job < jobs->at + jobs->n; job++) {
        if (word && !flight_job_matches(job, word)) continue;
        /* A process that is about to join is a job of one rank. */
        if (!found || (!job->is_helper &&
                       (found->has_processes ? job->running && job->size > found->size
                                             : job->updated_unix_ns > found->updated_unix_ns)))
            found = job;
    }
    if (found) flight_selection_query(found);
    return found;
}

static double share_at(const hki_live_data *data, const hki_live_place *place)
{
    for (const hki_live_place *p = data->places; p < data->places + HKI_LIVE_PLACES; p++)
        if (p->samples && !strcmp(p->line, place->line) && !strcmp(p->activity, place->activity))
            return p->samples / (double)hki_max(data->samples, p->samples);
    return 0;
}

/* The others wait while the straggler does what they have done before. So its cause is the line at
 * which its time exceeds theirs most. */
static void say_line(char *text, const flight_job *job, const live_rank *live, size_t straggler)
{
    const hki_live_data *own = live[straggler].data;
    double most = LEAST_EXCESS;
    for (const hki_live_place *p = own->places; p < own->places + HKI_LIVE_PLACES; p++) {
        double others = 0, n = 0;
        for (size_t i = 0; i < job->n; i++) {
            if (i == straggler || !live[i].data) continue;
            others += share_at(live[i].data, p);
            n++;
        }
        if (!n || share_at(own, p) - others / n <= most) continue;
        most = share_at(own, p) - others / n;
        snprintf(text, CAUSE_TEXT,
                 "Rank %u (host %s) spent %.0f %% of the time %s%sat %s, and the others %.0f %%.",
                 job->ranks[straggler].rank, job->ranks[straggler].host, 100 * share_at(own, p),
                 p->activity, *p->activity ? " " : "", p->line, 100 * others / n);
    }
}

/* Leaves `trace` empty if no rank has recorded anything. */
static void record_trace(const flight_job *job, trace_job *trace, trace_analysis *a, char *line)
{
    fprintf(stderr, "hocket report: tracing job %s for %.3g s\n", job->name,
            given.duration_us / 1e6);
    live_rank *live = live_record(job, (uint32_t)(given.duration_us / 1000));
    uint8_t *bytes = tool_alloc(sizeof(hki_live_data));
    for (size_t i = 0; i < job->n; i++)
        for (uint32_t k = 0; live[i].data && k < live[i].data->ncomms; k++)
            trace_add_live(trace, bytes, hki_live_data_extract(live[i].data, k, bytes), (uint32_t)i,
                           job->ranks[i].rank);
    if (!trace->nfiles) {
        cause_say(line, "No rank has returned a trace. The job hangs or has ended, another report "
                        "has begun, or there is no room beside the flight records.");
    } else {
        trace_join(trace, &(trace_options){.folder = job->name, .job = 1});
        trace->is_low_rank = strcasestr(job->log->settings, "HOCKET_GRADIENT_WIRE=lowrank");
        trace_analyze(trace, a);
        if (a->straggler != TRACE_NO_PEER)
            say_line(line, job, live, trace->owners[a->straggler].key);
    }
    for (size_t i = 0; i < job->n; i++)
        free(live[i].data);
    free(live);
    free(bytes);
}

static bool has_same_setup(const flight_rank *a, const flight_rank *b)
{
    if (!b->record || !flight_same_host(a, b)) return false;
    const hk_flight_log *x = &a->record->context.log, *y = &b->record->context.log;
    return !strcmp(x->versions, y->versions) && !strcmp(x->settings, y->settings);
}

static void print_setups(const flight_job *job, FILE *to)
{
    for (const flight_rank *r = job->ranks; r < job->ranks + job->n; r++) {
        if (!r->record || !*r->record->context.log.versions) continue;
        const flight_rank *first = job->ranks;
        while (!has_same_setup(r, first))
            first++;
        const hk_flight_log *log = &r->record->context.log;
        if (first < r) continue;
        fputc('\n', to);
        output_line(to, "Host %s%s%s, from rank %u: %s", r->host, *log->site ? " in site " : "",
                    log->site, r->rank, log->versions);
        output_line(to, "  Settings: %s", *log->settings ? log->settings : "the defaults");
    }
}

/* Returns the text of the page's first section. The caller frees it. */
static char *describe(const cause *c, const char *line, bool has_trace)
{
    char *text = NULL;
    size_t bytes;
    FILE *to = open_memstream(&text, &bytes);
    if (!to) tool_fail(TOOL_USAGE, "out of memory");
    if (*line) output_line(to, "%s", line);
    if (has_trace) output_line(to, "%s", c->sentence);
    view_details(c, VIEW_PAGE, true, SHOWN_RANKS, to);
    print_setups(c->job, to);
    fclose(to);
    return text;
}

static int write_page(const cause *c, const trace_job *trace, const trace_analysis *a,
                      const char *line)
{
    char path[64], headline[CAUSE_TEXT + 1];
    snprintf(path, sizeof path, "hocket-%s.html", c->job->name);
    const bool has_trace = trace->nuses || (trace->nfiles && a->total.in_flight_ns);
    const bool leads = has_trace && (job_state_of(c) == JOB_RUNNING ||
                                     (*line && !c->failure && c->kind == CAUSE_LATE));
    snprintf(headline, sizeof headline, "%s%s", leads ? a->finding : c->sentence, leads ? "." : "");
    char *text = describe(c, line, leads);
    const trace_options page = {.folder = c->job->name,
                                .host_link = given.link,
                                .headline = headline,
                                .text = text};
    const char *file = given.output ? given.output : path;
    const int error = trace_save_page(has_trace ? trace : NULL, a, &page, file, given.output);
    free(text);
    if (error)
        tool_fail(TOOL_USAGE, "cannot write '%s': %s; name another file with -o",
                  output_escaped(file), strerror(error));
    output_line(stdout, "%s%s%s", headline, *line ? " " : "", line);
    output_line(stdout, "Wrote %s%s.", file, has_trace ? "" : ", without a timeline");
    return TOOL_OK;
}

static int run(int argc, char **argv)
{
    const char *word = flight_selection_parse(options, doc, argc, argv);
    static flight_jobs before, after;
    static trace_job trace;
    static trace_analysis analysis;
    static cause c;
    char line[CAUSE_TEXT] = "";
    flight_job *job = find_job(&before, word);
    if (!job) flight_selection_fail(&before);
    if (job->running && *job->log->versions) {
        record_trace(job, &trace, &analysis, line);
        job = find_job(&after, job->name) ?: job;
    }
    cause_find(&c, job);
    loader_workers_advise(&c);
    return write_page(&c, &trace, &analysis, line);
}

const tool_command tool_command_report = {
    "report", "traces a running job, and writes one page about it to send", run};
