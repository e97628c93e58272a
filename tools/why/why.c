/* SPDX-License-Identifier: Apache-2.0
 * hocket why: names the cause of a hang or a failure, from the ranks' flight records. */
#include "why/view.h"

#include "common/output.h"
#include "why/job_events.h"
#include "why/lines.h"
#include "why/selection.h"

#include <stdlib.h>
#include <string.h>
#include <time.h>

#define QUERY_TIMEOUT_US 1500000 /* long enough to tell a busy rank from a stopped one */
#define RECENT_S 600
#define SHOWN_RANKS 16
#define SHOWN_CALLS 5
#define SHOWN_STARTING 4

static struct {
    flight_selection selection;
    bool json, list, verbose;
    int calls;
} given = {.calls = -1};

static void take_argument(struct argp_state *state, char *text)
{
    flight_selection_add(&given.selection, state, text);
}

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

/* Returns whether the sentence says what the first error does. */
static bool explains_error(const cause *c)
{
    if (c->interrupt_ns) /* ranks end on the signal one after another */
        return c->failure->status == HK_PEER_LEFT || c->failure->status == HK_PEER_LOST;
    if (c->finding == FOUND_UNKNOWN_DIFFERENCE) return false;
    if (c->kind == CAUSE_DIFFERENT_CALL || c->kind == CAUSE_MISSING_CALL) return true;
    const flight_rank *r = flight_job_find(c->job, c->failure->culprit.token);
    return r && c->is_culprit[r - c->job->ranks] &&
           (c->kind == CAUSE_DIED || c->kind == CAUSE_STOPPED || c->kind == CAUSE_LATE);
}

static void print_error(const cause *c)
{
    const hk_flight_failure *f = c->failure;
    putchar('\n');
    if (f->comm == (uint32_t)(c->job->header->job >> 32) || flight_group_name(c->job, f->comm))
        output_line(stdout, "First error%s: %s", c->interrupt_ns ? ", after the signal" : "",
                    f->text);
    else
        output_line(stdout, "First error, with the ranks of communicator %08x: %s", f->comm,
                    f->text);
}

static void print_details(const cause *c, bool is_named)
{
    const flight_job *job = c->job;
    const bool all = given.verbose;
    if (job->is_finished) return job_events_print(c, 1, stdout);
    if (*c->advice) output_line(stdout, "%s", c->advice);
    if (all ? *c->partial != 0 : c->is_partial)
        output_line(stdout, "This answer is partial: %s.", c->partial);
    view_startup(c, all ? SIZE_MAX : SHOWN_STARTING, stdout);
    lines_print(c, all, stdout);
    if (c->failure && (all || !explains_error(c))) print_error(c);
    lines_print_stacks(c, all, stdout);
    job_events_print(c, all ? 1 : 2, stdout);
    putchar('\n');
    if (all || !is_named) output_line(stdout, "%s", view_title(job, (char[2 * HK_TOOL_TEXT]){0}));
    view_ranks(c, &(view_table){.rows = all || given.calls >= 0 ? SIZE_MAX : SHOWN_RANKS}, stdout);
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
    if (given.selection.job) return flight_job_matches(job, given.selection.job);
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
        if (order == EARLIER && !given.selection.job && given.calls < 0)
            printf("`hocket why %s` has the details of this earlier job.\n", c->job->name);
        else
            print_details(c, is_named);
    }
}

static int run(int argc, char **argv)
{
    tool_syntax syntax = {.options = options,
                          .argument = take_argument,
                          .args_doc = "[JOB|DIR...]",
                          .doc = doc};
    tool_parse_syntax(&syntax, argc, argv, 0);
    static flight_jobs jobs;
    flight_jobs_load(&jobs, given.selection.folders, given.selection.nfolders, true);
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
        flight_job_query(&jobs.at[i], HK_FLIGHT_CALLS, QUERY_TIMEOUT_US);
        cause_find(&causes[n], &jobs.at[i]);
        if (!given.list) loader_workers_advise(&causes[n]);
        found_cause |= causes[n].kind != CAUSE_NONE;
        if (jobs.at[i].is_helper && causes[n].kind == CAUSE_NONE && !given.list &&
            !given.selection.job)
            cause_free(&causes[n]);
        else
            n++;
    }
    if (!n) flight_selection_fail(&given.selection, &jobs);
    if (given.json) fputs("{\"jobs\": [", stdout);
    size_t printed = 0;
    for (int order = 0; order < ORDERS; order++)
        for (c = causes; c < causes + n; c++)
            if (order_of(c, causes, n) == order)
                print_cause(c, order, !printed++, n,
                            given.selection.job ? jobs.n - finished : n + omitted);
    if (given.json) puts("]}");
    if (!given.json && !given.selection.job && omitted)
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
    free(given.selection.folders);
    return TOOL_OK;
}

const tool_command tool_command_why = {"why", "names the cause of a hang or a failure", run};
