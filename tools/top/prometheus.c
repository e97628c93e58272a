/* SPDX-License-Identifier: Apache-2.0 */
#include "top/top.h"

#include "why/job_events.h"

#include <string.h>

enum {
    UP,
    CALLS,
    BYTES,
    SENT,
    SAVED,
    BLOCKED,
    WAITED,
    PEER,
    LATENCY,
    COMPUTING,
    LINK,
    CPUS,
    STRAGGLER,
    METRICS
};

static const struct {
    const char *name, *help;
} metrics[METRICS] = {
    [UP] = {"up", "1 if the rank runs and is reachable."},
    [CALLS] = {"calls_total", "Collectives, sends and receives issued."},
    [BYTES] = {"call_bytes_total", "Size of those calls."},
    [SENT] = {"network_sent_bytes_total", "Bytes sent over TCP or RDMA."},
    [SAVED] = {"network_saved_bytes_total", "The part of them that lossless compression saved."},
    [BLOCKED] = {"blocked_seconds_total", "Time in which the program waited for communication."},
    [WAITED] = {"wait_seconds", "Duration of the current wait."},
    [PEER] = {"waits_for_rank", "The rank that it waits for."},
    [LATENCY] = {"latency_seconds", "Mean duration of recent calls."},
    [COMPUTING] = {"computing_ratio", "Recent share of time not spent waiting for communication."},
    [LINK] = {"link_utilization_ratio", "Recent share of its host's link that it used to send."},
    [CPUS] = {"cpus", "Recent CPU use of all its threads, in CPUs."},
    [STRAGGLER] = {"straggler", "1 if the other ranks have recently waited for this one."},
};

/* Returns a negative value if it is not known. */
static double value_of(int metric, const flight_rank *r, const view_row *row, bool is_straggler)
{
    if (metric == UP) return r->state == HK_FLIGHT_RUNNING;
    if (!r->record) return -1;
    const hk_flight_counters *total = &r->record->header.now;
    const double values[METRICS] = {
        [CALLS] = (double)total->calls,     [BYTES] = (double)total->bytes,
        [SENT] = (double)total->sent_bytes, [BLOCKED] = (double)total->blocked_ns / 1e9,
        [WAITED] = row->waited_s,           [PEER] = row->peer ? (double)row->peer->rank : -1,
        [LATENCY] = row->rates.latency_s,   [COMPUTING] = row->rates.computing,
        [LINK] = row->link_utilization,     [CPUS] = row->rates.cpus,
        [STRAGGLER] = is_straggler,         [SAVED] = (double)r->record->header.saved_bytes};
    return values[metric];
}

/* The text has no newline: the record's parser has escaped it. */
static void write_label(FILE *to, const char *name, const char *text)
{
    fprintf(to, ",%s=\"", name);
    for (; *text; text++) {
        if (*text == '"' || *text == '\\') fputc('\\', to);
        fputc(*text, to);
    }
    fputc('"', to);
}

/* Begins a sample, up to its own labels. Prometheus sets the label `job` itself. */
static void write_series(FILE *to, const char *family, const char *name, const flight_job *job,
                         const flight_rank *r)
{
    fprintf(to, "hocket_%s_%s{job_id=\"%s\"", family, name, job->name);
    write_label(to, "job_name", *job->header->name ? job->header->name : job->header->program);
    write_label(to, "host", r->host);
    write_label(to, "site", r->record ? r->record->context.log.site : "");
}

static void write_family(FILE *to, const char *family, const char *name, const char *help)
{
    fprintf(to, "# HELP hocket_%s_%s %s\n# TYPE hocket_%s_%s %s\n", family, name, help, family,
            name, strstr(name, "_total") ? "counter" : "gauge");
}

enum { INFO, STATE, START, EXPECTED, PRESENT, RECOVERIES, STEP, COMMUNICATION, FAULT, JOB_METRICS };

static const struct {
    const char *name, *help;
} job_metrics[JOB_METRICS] = {
    [INFO] = {"info", "A job, with the cause of its hang or failure, if any."},
    [STATE] = {"state", "1 for the state that the job is in."},
    [START] = {"start_time_seconds", "Unix time of its start."},
    [EXPECTED] = {"ranks_expected", "The most ranks that it has had."},
    [PRESENT] = {"ranks_present", "Its ranks now, less those that are known to be lost."},
    [RECOVERIES] = {"recoveries_total", "How often it has continued after a failure."},
    [STEP] = {"step", "The training steps that it has finished."},
    [COMMUNICATION] = {"communication_ratio", "Recent share of time spent waiting for it."},
    [FAULT] = {"link_fault", "1 while a network link has this fault."},
};

/* A rank that has exited before the others, or that misses a query, is not lost. */
static double job_value_of(int metric, const cause *c)
{
    const flight_job *job = c->job;
    double present = job->running ? job->size : 0, blocked = 0, measured = 0;
    for (const flight_rank *r = job->ranks; job->running && r < job->ranks + job->n; r++) {
        present -= r->state == HK_FLIGHT_UNREACHABLE ||
                   (c->is_culprit[r - job->ranks] && c->kind == CAUSE_DIED);
        const double computing = flight_rank_rates(r).computing;
        measured += computing >= 0;
        blocked += computing >= 0 ? 1 - computing : 0;
    }
    uint64_t step = 0;
    for (const flight_rank *r = job->ranks; r < job->ranks + job->n; r++)
        if (r->record) step = hki_max(step, r->record->history.step);
    const hk_flight_events *events = &job->log->events;
    const double values[JOB_METRICS] = {[INFO] = 1,
                                        [START] = (double)job->started_unix_ns / 1e9,
                                        [EXPECTED] = (double)hki_max(events->most_ranks, job->size),
                                        [PRESENT] = present,
                                        [RECOVERIES] = events->recoveries,
                                        [STEP] = step ? (double)step : -1,
                                        [COMMUNICATION] = measured ? blocked / measured : -1,
                                        [FAULT] = job->running && c->network.fault ? 1 : -1};
    return values[metric];
}

static void write_job(int metric, const cause *c, FILE *to)
{
    const flight_rank *here = c->job->ranks;
    while (!here->path && here + 1 < c->job->ranks + c->job->n)
        here++;
    const double value = job_value_of(metric, c);
    for (unsigned state = 0; value >= 0 && state < (metric == STATE ? JOB_STATES : 1); state++) {
        write_series(to, "job", job_metrics[metric].name, c->job, here);
        if (metric == STATE) write_label(to, "state", job_state_names[state]);
        if (metric == INFO) write_label(to, "program", c->job->header->program);
        if (metric == INFO) write_label(to, "cause", cause_name(c->kind));
        if (metric == FAULT) write_label(to, "fault", view_fault_names[c->network.fault]);
        if (metric == FAULT) write_label(to, "link_host", c->network.ends[0].host);
        fprintf(to, "} %.15g\n", metric == STATE ? state == job_state_of(c) : value);
    }
}

static void write_ranks(int metric, const flight_job *job, uint64_t link, FILE *to)
{
    const flight_rank *straggler = flight_job_straggler(job, &(double){0});
    for (const flight_rank *r = job->ranks; job->running && r < job->ranks + job->n; r++) {
        const view_row row = view_row_of(job, r, link);
        const double value = value_of(metric, r, &row, r == straggler);
        if (value < 0) continue;
        write_series(to, "rank", metrics[metric].name, job, r);
        fprintf(to, ",rank=\"%u\",pid=\"%d\"} %.15g\n", r->rank, r->pid, value);
    }
}

/* Two starts can have one name, and the collector refuses a series that appears twice. */
static bool is_repeated(const cause *jobs, const cause *c)
{
    while (jobs < c && strcmp(jobs->job->name, c->job->name) != 0)
        jobs++;
    return jobs < c;
}

void prometheus_write(const cause *jobs, size_t n, uint64_t link, FILE *to)
{
    for (int m = 0; m < JOB_METRICS; m++) {
        write_family(to, "job", job_metrics[m].name, job_metrics[m].help);
        for (const cause *c = jobs; c < jobs + n; c++)
            if (!is_repeated(jobs, c)) write_job(m, c, to);
    }
    for (int m = 0; m < METRICS; m++) {
        write_family(to, "rank", metrics[m].name, metrics[m].help);
        for (const cause *c = jobs; c < jobs + n; c++)
            if (!is_repeated(jobs, c)) write_ranks(m, c->job, link, to);
    }
}
