/* SPDX-License-Identifier: Apache-2.0 */
#include "why/job_events.h"

#include "diag/job_log.h"
#include "why/lines.h"

#include <signal.h>
#include <stdlib.h>
#include <string.h>
#include <time.h>

const char *const job_state_names[JOB_STATES] = {"starting", "running",     "stalled",
                                                 "failed",   "interrupted", "finished"};
static const char *const kind_names[] = {"",     "start", "stall", "failure", "recovery",
                                         "join", "stop",  "leave", "end"};

/* Returns whether a late rank is at work, as on a checkpoint or an evaluation. */
static bool is_working(const cause *c)
{
    for (const flight_rank *r = c->job->ranks; r < c->job->ranks + c->job->n; r++) {
        if (!r->record || !c->is_culprit[r - c->job->ranks]) continue;
        const char *activity = lines_place(c->job, r).activity;
        if (flight_rank_rates(r).cpus >= WORKING_CPUS || strstr(activity, "ing a file") ||
            strstr(activity, "child process") ||
            r->record->now_ns < r->record->context.log.io_ns + WORKING_IO_NS)
            return true;
    }
    return false;
}

job_state job_state_of(const cause *c)
{
    if (c->finding == FOUND_FINISHED) return JOB_FINISHED;
    if (c->finding == FOUND_STILL_RUNNING) return JOB_RUNNING;
    if (c->finding == FOUND_INTERRUPTED ||
        (c->finding == FOUND_LATE_EXIT_CODE && c->number == TOOL_SIGNAL + SIGTERM))
        return JOB_INTERRUPTED;
    if (!c->latest->running || c->failure || c->kind == CAUSE_DIED) return JOB_FAILED;
    if (!c->job->header->now.calls && flight_starting_ns(c->job->ranks->record))
        return JOB_STARTING;
    const bool advances = c->kind == CAUSE_NONE ||
                          (c->kind == CAUSE_NETWORK && c->network.fault < HK_PATH_MTU) ||
                          (c->kind == CAUSE_LATE && is_working(c));
    return advances ? JOB_RUNNING : JOB_STALLED;
}

static int by_time(const void *a, const void *b)
{
    return COMPARE(((const hk_flight_event *)a)->unix_ns, ((const hk_flight_event *)b)->unix_ns);
}

/* Takes each event from the lowest rank that has it. The caller frees the result. */
static hk_flight_event *merge_events(const cause *c, size_t *n)
{
    const flight_job *job = c->latest;
    hk_flight_event *all = tool_alloc((job->n * HK_FLIGHT_EVENTS + 1) * sizeof *all);
    *n = 0;
    for (const flight_rank *r = job->ranks; r < job->ranks + job->n; r++)
        for (size_t i = 0; r->record && i < HK_FLIGHT_EVENTS; i++) {
            const hk_flight_event *e = &r->record->context.log.events.at[i];
            size_t k = 0;
            while (k < *n && !hki_job_log_is_event(&all[k], e->kind, e->key))
                k++;
            if (e->kind && k == *n) all[(*n)++] = *e;
        }
    qsort(all, *n, sizeof *all, by_time);
    if (!*n || job->has_processes) return all;
    all[*n] = (hk_flight_event){hki_max(job->updated_unix_ns, all[*n - 1].unix_ns), HK_FLIGHT_END,
                                0, ""};
    snprintf(all[(*n)++].text, sizeof all->text, "%s", job_state_names[job_state_of(c)]);
    return all;
}

void job_events_print(const cause *c, size_t least, FILE *to)
{
    size_t n;
    hk_flight_event *events = merge_events(c, &n);
    if (n && n >= least) fputs("\nHistory:\n", to);
    for (const hk_flight_event *e = events; n >= least && e < events + n; e++) {
        char date[48] = "?";
        struct tm local;
        if (localtime_r(&(time_t){(time_t)(e->unix_ns / 1000000000)}, &local))
            strftime(date, sizeof date, "%F %T %Z", &local);
        output_line(to, "  %s  %-8s  %s", date, kind_names[e->kind], e->text);
    }
    free(events);
}

void job_events_json(const cause *c, json_writer *json)
{
    size_t n;
    hk_flight_event *events = merge_events(c, &n);
    json_write(json, "history:[");
    for (const hk_flight_event *e = events; e < events + n; e++)
        json_write(json, "{time:%.3f event:%s text:%s}", (double)e->unix_ns / 1e9,
                   kind_names[e->kind], e->text);
    json_write(json, "]");
    free(events);
}
