/* SPDX-License-Identifier: Apache-2.0
 * hocket why: names the cause of a hang or a failure, from the ranks' flight records. */
#include "why/view.h"

#include "common/output.h"
#include "why/job_events.h"
#include "why/selection.h"

#include <stdlib.h>
#include <string.h>
#include <time.h>

#define RECENT_S 600
#define SHOWN_RANKS 16
#define SHOWN_CALLS 5

static struct {
    const char *job; /* may be NULL */
    bool json, list, verbose;
    int calls;
} given = {.calls = -1};

static const tool_option options[] = {
    {"list", NULL, 1, "list the running and ended jobs that have records", .flag = &given.list},
    {"verbose", NULL, 1,
     "also show whole stacks, the first error, all ranks and the culprits' last calls",
     .flag = &given.verbose},
    {"calls", "N", 1, "show the last N calls of every rank, up to 1024", .integer = &given.calls,
     .low = 0, .high = HK_FLIGHT_CALLS},
    {"json", NULL, 1, "print JSON", .flag = &given.json},
    {0},
};

static const char doc[] =
    "Names the cause of a hang or a failure, and the rank: died, stopped, unreachable, late, "
    "different call, missing call or wait cycle. It also names a faulty link. "
    "It needs no setting, and works under any launcher."
    "\vWithout arguments it explains your running jobs, or else the one that ended last. JOB is "
    "a name from --list, a value of HOCKET_JOB, or the pid of a rank. Each DIR is a folder of "
    "flight records, such as "
    "copies from several hosts. docs/troubleshooting/hangs.md has more.\n\n"
    "Examples:\n"
    "  hocket why\n"
    "  hocket why 1a2b3c4d --calls 20";

/* Names the job, unless it is running and the only one. Returns whether it has. */
static bool print_sentence(const cause *c, size_t shown_jobs, size_t all_jobs)
{
    const flight_job *job = c->job;
    const bool is_named = !job->has_processes || all_jobs > 1;
    char name[CAUSE_TEXT] = "";
    cause_say(name, "%s (%s, ", job->name, job->header->program);
    if (job->has_processes)
        cause_say(name, "running)");
    else
        cause_say(name, "ended %s ago)", view_age(job, (char[24]){0}));
    if (shown_jobs > 1) output_line(stdout, "Job %s:", name);
    if (shown_jobs == 1 && is_named)
        output_line(stdout, "%s This is job %s.", c->sentence, name);
    else
        output_line(stdout, "%s", c->sentence);
    return is_named;
}

static void print_details(const cause *c, bool is_named)
{
    const flight_job *job = c->job;
    const bool all = given.verbose;
    if (job->is_finished) return job_events_print(c, 1, stdout);
    const size_t rows = all || given.calls >= 0 ? SIZE_MAX : SHOWN_RANKS;
    view_details(c, all ? VIEW_VERBOSE : VIEW_BRIEF, all || !is_named, rows, stdout);
    for (size_t i = 0, shown = 0; i < job->n; i++) {
        if (given.calls >= 0)
            view_calls(c->latest, &c->latest->ranks[i], (size_t)given.calls, stdout);
        else if (all && c->is_culprit[i] && shown++ < 2)
            view_calls(job, &job->ranks[i], SHOWN_CALLS, stdout);
    }
    if (!all && given.calls < 0 && job->header->now.calls && c->kind != CAUSE_NONE)
        puts("--verbose adds stacks, errors and the last calls.");
}

/* A job that has just failed is of more interest than one that runs well. */
static bool is_selected(const flight_jobs *jobs, size_t i, bool found_cause)
{
    const flight_job *job = &jobs->at[i];
    if (given.job) return flight_job_matches(job, given.job);
    if (job->is_finished && !given.list) /* if it is the last to end, of all jobs */
        return !job->is_helper &&
               (!i || (!jobs->at[i - 1].is_finished && !jobs->at->has_processes &&
                       job->updated_unix_ns > jobs->at->updated_unix_ns));
    if (job->is_helper && !given.list)
        return !found_cause && job->running && jobs->at->has_processes;
    if (given.list || job->has_processes || i == 0) return true;
    if (!jobs->at[i - 1].has_processes) return false;
    if (!jobs->at->running && job->updated_unix_ns > jobs->at->updated_unix_ns) return true;
    return !found_cause && (uint64_t)time(NULL) < job->updated_unix_ns / 1000000000 + RECENT_S;
}

enum { WITH_CAUSE, WITHOUT_CAUSE, EARLIER, ORDERS };

/* Jobs with a cause come first, unless they were over before another one began. */
static int order_of(const cause *c, const cause *all, size_t n)
{
    for (size_t i = 0; i < n && !c->job->running; i++)
        if (c->job->updated_unix_ns < all[i].job->header->created_unix_ns) return EARLIER;
    return c->kind == CAUSE_NONE ? WITHOUT_CAUSE : WITH_CAUSE;
}

static void print_cause(const cause *c, int order, bool is_first, size_t shown_jobs,
                        size_t all_jobs)
{
    if (given.json) {
        if (!is_first) puts(",");
        view_json(c, 0, given.calls < 0 ? 0 : (size_t)given.calls, stdout);
    } else if (given.list) {
        output_line(stdout, "%s", view_title(c->job, (char[2 * HK_TOOL_TEXT]){0}));
        output_line(stdout, "  %s", c->sentence);
    } else {
        if (!is_first) putchar('\n');
        const bool is_named = print_sentence(c, shown_jobs, all_jobs);
        if (order == EARLIER && !given.job && given.calls < 0)
            printf("`hocket why %s` has the details of this earlier job.\n", c->job->name);
        else
            print_details(c, is_named);
    }
}

static int run(int argc, char **argv)
{
    given.job = flight_selection_parse(options, doc, argc, argv);
    static flight_jobs jobs;
    flight_selection_load(&jobs);
    static cause *causes;
    causes = tool_alloc(jobs.n * sizeof *causes);
    cause *c;
    size_t n = 0, omitted = 0, finished = 0;
    bool found_cause = false;
    for (size_t i = 0; i < jobs.n; i++) {
        finished += jobs.at[i].is_finished;
        if (!is_selected(&jobs, i, found_cause)) {
            omitted += !jobs.at[i].is_helper && !jobs.at[i].is_finished;
            continue;
        }
        flight_selection_query(&jobs.at[i]);
        cause_find(&causes[n], &jobs.at[i]);
        if (!given.list) loader_workers_advise(&causes[n]);
        found_cause |= causes[n].kind != CAUSE_NONE;
        if (jobs.at[i].is_helper && causes[n].kind == CAUSE_NONE && !given.list && !given.job)
            cause_free(&causes[n]);
        else
            n++;
    }
    if (!n) flight_selection_fail(&jobs);
    if (given.json) fputs("{\"jobs\": [", stdout);
    size_t printed = 0;
    for (int order = 0; order < ORDERS; order++)
        for (c = causes; c < causes + n; c++)
            if (order_of(c, causes, n) == order)
                print_cause(c, order, !printed++, n, given.job ? jobs.n - finished : n + omitted);
    if (given.json) puts("]}");
    if (!given.json && !given.job && omitted)
        printf("\n`hocket why --list` shows %zu more job%s.\n", omitted,
               omitted == 1 ? " that has ended" : "s that have ended");
    fflush(stdout);
    if (jobs.unreadable)
        fprintf(stderr, "hocket why: ignored %zu unreadable file%s: %s\n", jobs.unreadable,
                jobs.unreadable == 1 ? "" : "s, among them", output_escaped(jobs.problem));
    for (c = causes; c < causes + n; c++)
        cause_free(c);
    free(causes);
    flight_jobs_free(&jobs);
    return TOOL_OK;
}

const tool_command tool_command_why = {"why", "names the cause of a hang or a failure", run};
