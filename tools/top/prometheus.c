/* SPDX-License-Identifier: Apache-2.0 */
#include "top/top.h"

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
};

/* Returns a negative value if it is not known. */
static double value_of(int metric, const flight_rank *r, const view_row *row)
{
    if (metric == UP) return r->state == HK_FLIGHT_RUNNING;
    if (!r->record) return -1;
    const hk_flight_counters *total = &r->record->header.now;
    const double values[METRICS] = {[CALLS] = (double)total->calls,
                                    [BYTES] = (double)total->bytes,
                                    [SENT] = (double)total->sent_bytes,
                                    [BLOCKED] = (double)total->blocked_ns / 1e9,
                                    [WAITED] = row->waited_s,
                                    [PEER] = row->peer ? (double)row->peer->rank : -1,
                                    [LATENCY] = row->rates.latency_s,
                                    [COMPUTING] = row->rates.computing,
                                    [LINK] = row->link_utilization,
                                    [CPUS] = row->rates.cpus,
                                    [SAVED] = (double)r->record->header.saved_bytes};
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

/* Prometheus sets the label `job` itself. */
void prometheus_write(const cause *jobs, size_t n, uint64_t link, FILE *to)
{
    fputs("# HELP hocket_job_info A running job, with the cause of its hang or failure, if any.\n"
          "# TYPE hocket_job_info gauge\n",
          to);
    for (const cause *c = jobs; c < jobs + n; c++) {
        fprintf(to, "hocket_job_info{job_id=\"%s\"", c->job->name);
        write_label(to, "program", c->job->header->program);
        fprintf(to, ",cause=\"%s\"} 1\n", cause_name(c->kind));
    }
    for (int m = 0; m < METRICS; m++) {
        const char *name = metrics[m].name;
        fprintf(to, "# HELP hocket_rank_%s %s\n# TYPE hocket_rank_%s %s\n", name, metrics[m].help,
                name, strstr(name, "_total") ? "counter" : "gauge");
        for (const cause *c = jobs; c < jobs + n; c++)
            for (const flight_rank *r = c->job->ranks; r < c->job->ranks + c->job->n; r++) {
                const view_row row = view_row_of(c->job, r, link);
                const double value = value_of(m, r, &row);
                if (value < 0) continue;
                fprintf(to, "hocket_rank_%s{job_id=\"%s\",rank=\"%u\",pid=\"%d\"", name,
                        c->job->name, r->rank, r->pid);
                write_label(to, "host", r->host);
                fprintf(to, "} %.15g\n", value);
            }
    }
}
