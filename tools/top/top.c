/* SPDX-License-Identifier: Apache-2.0
 * hocket top: shows what the ranks of the user's running jobs are doing. */
#include "common/output.h"
#include "top/top.h"

#include <errno.h>
#include <stdlib.h>
#include <string.h>
#include <sys/stat.h>
#include <unistd.h>

/* An idle rank answers within 200 ms. Two jobs with silent ranks still take under a second. */
#define QUERY_BUDGET_US 600000
#define LEAST_QUERY_US 300000
#define QUERIED_CALLS 64
#define ENDED_JOB_NS 900000000000ULL /* for which the metrics show one */
#define LINES_PER_JOB 7              /* beside its ranks */

static struct {
    const char *job, *textfile;
    bool once, json, prometheus;
    uint64_t link;
    double interval_us;
} given = {.interval_us = 1e6};

typedef struct top_snapshot {
    flight_jobs jobs;
    cause *causes; /* of the selected jobs */
    size_t n;
} top_snapshot;

static void take_interval(struct argp_state *state, char *text)
{
    given.interval_us = tool_interval_us(state, "--interval", text, 60);
}

static void take_job(struct argp_state *state, char *text)
{
    if (given.job) argp_error(state, "only one job is possible: remove '%s'", text);
    given.job = text;
}

static void check(struct argp_state *state)
{
    if (given.json && given.prometheus) argp_error(state, "give --json or --prometheus, not both");
    if (given.json && given.textfile) argp_error(state, "give --json or --textfile, not both");
    given.prometheus |= given.textfile != NULL;
}

static const tool_option options[] = {
    {"once", NULL, 1, "print one table; the default unless the output is a terminal",
     .flag = &given.once},
    {"json", NULL, 1, "print once, as JSON", .flag = &given.json},
    {"prometheus", NULL, 1, "print once, in the text format of Prometheus",
     .flag = &given.prometheus},
    {"textfile", "FILE", 1, "keep those metrics current in FILE, for node_exporter, until killed",
     .text = &given.textfile},
    {"interval", "TIME", 1, "between two refreshes (default 1s)", .parse = take_interval},
    {"link-rate", "RATE", 1, "rate of each host's link (default: as the job has measured it)",
     .bytes_per_s = &given.link},
    {"link", .flags = OPTION_ALIAS},
    {0},
};

static const char doc[] =
    "Shows each rank of your running jobs, on all their hosts: its call, the peer that it waits "
    "for, bandwidth, link utilization, latency, the share of time that it computes, and its CPU "
    "use. A * marks a straggler."
    "\vRun it on any host of the job. JOB is a job's name, or the pid of a rank. Rates cover the "
    "last 2 to 4 s. Press q to quit.\n\n"
    "Examples:\n"
    "  hocket top\n"
    "  hocket top --textfile /var/lib/prometheus/node-exporter/hocket.prom";

static bool is_selected(const flight_jobs *jobs, const flight_job *job)
{
    const bool is_hidden = job->is_helper && (jobs->at->running || !job->running);
    const bool is_recent = job->has_processes ||
                           hki_unix_ns() < job->updated_unix_ns + ENDED_JOB_NS;
    return (job->running || (given.prometheus && is_recent)) &&
           (given.job ? flight_job_matches(job, given.job) : !is_hidden);
}

static void take_snapshot(top_snapshot *s)
{
    const uint64_t deadline_us = hki_now_ns() / 1000 + QUERY_BUDGET_US;
    flight_jobs_load(&s->jobs, NULL, 0, given.prometheus);
    s->causes = tool_alloc(s->jobs.n * sizeof *s->causes);
    s->n = 0;
    for (flight_job *job = s->jobs.at; job < s->jobs.at + s->jobs.n; job++) {
        if (!is_selected(&s->jobs, job)) continue;
        const uint64_t now_us = hki_now_ns() / 1000;
        const uint64_t left_us = deadline_us > now_us ? deadline_us - now_us : 0;
        flight_job_query(job, QUERIED_CALLS, left_us > LEAST_QUERY_US ? left_us : LEAST_QUERY_US);
        cause_find(&s->causes[s->n++], job);
    }
}

static void free_snapshot(top_snapshot *s)
{
    for (size_t i = 0; i < s->n; i++)
        cause_free(&s->causes[i]);
    free(s->causes);
    flight_jobs_free(&s->jobs);
}

/* Breaks the text at spaces, unless `columns` is 0. */
static void print_wrapped(const char *text, int columns, FILE *to)
{
    while (columns && strlen(text) > (size_t)columns) {
        const char *space = memrchr(text, ' ', (size_t)columns + 1);
        if (!space) break;
        output_line(to, "%.*s", (int)(space - text), text);
        text = space + 1;
    }
    output_line(to, "%s", text);
}

static bool is_terminal(void)
{
    const char *name = getenv("TERM");
    return isatty(STDOUT_FILENO) && !(name && strcmp(name, "dumb") == 0);
}

static bool uses_color(void)
{
    const char *off = getenv("NO_COLOR");
    return is_terminal() && !(off && *off);
}

/* `rows` and `columns` are 0 without a limit. */
static void print_tables(const top_snapshot *s, int rows, int columns, FILE *to)
{
    if (!s->n)
        fputs("No job of this user is running on this host with hocket.\n"
              "If one has hung or failed, `hocket why` gives the cause.\n",
              to);
    for (size_t i = 0; i < s->n; i++) {
        const cause *c = &s->causes[i];
        const int share = rows / (int)s->n - LINES_PER_JOB;
        view_table table = {true, given.link, share > 2 ? (size_t)share : 2, columns, uses_color()};
        if (!rows) table.rows = SIZE_MAX;
        if (i) fputc('\n', to);
        char title[2 * HK_TOOL_TEXT];
        print_wrapped(view_title(c->job, title), columns, to);
        if (c->kind != CAUSE_NONE) print_wrapped(c->sentence, columns, to);
        if (c->job->lacks_libcrypto) print_wrapped(c->partial, columns, to);
        if (c->kind == CAUSE_NETWORK) print_wrapped(c->advice, columns, to);
        view_ranks(c, &table, to);
    }
}

static void refresh(void)
{
    terminal_open();
    do {
        top_snapshot s;
        take_snapshot(&s);
        int rows, columns;
        terminal_size(&rows, &columns);
        char *text = NULL;
        size_t bytes;
        FILE *screen = open_memstream(&text, &bytes);
        if (!screen) tool_fail(TOOL_USAGE, "out of memory");
        fprintf(screen, "hocket top: %zu running job%s; q quits\n", s.n, s.n == 1 ? "" : "s");
        print_tables(&s, rows, columns, screen);
        fclose(screen);
        terminal_draw(text);
        free(text);
        free_snapshot(&s);
    } while (terminal_wait((int)(given.interval_us / 1000)));
}

/* The collector reads only *.prom, and so never half a file. It runs as another user. */
static void write_textfile(void)
{
    char draft[PATH_MAX + 8];
    snprintf(draft, sizeof draft, "%s.XXXXXX", given.textfile);
    top_snapshot s;
    take_snapshot(&s);
    const int fd = mkstemp(draft);
    FILE *to = fd < 0 || fchmod(fd, 0644) ? NULL : fdopen(fd, "w");
    if (to) prometheus_write(s.causes, s.n, given.link, to);
    free_snapshot(&s);
    if (to && !fclose(to) && !rename(draft, given.textfile)) return;
    const int error = errno;
    if (fd >= 0) unlink(draft);
    tool_fail(TOOL_USAGE, "cannot write '%s': %s; give --textfile a file in a writable folder",
              output_escaped(given.textfile), strerror(error));
}

static int run(int argc, char **argv)
{
    tool_syntax syntax = {.options = options,
                          .argument = take_job,
                          .check = check,
                          .args_doc = "[JOB]",
                          .doc = doc};
    tool_parse_syntax(&syntax, argc, argv, 0);
    while (given.textfile) {
        write_textfile();
        if (given.once) return TOOL_OK;
        usleep((useconds_t)given.interval_us);
    }
    const bool once = given.once || given.json || given.prometheus || !is_terminal();
    static top_snapshot s;
    if (once || given.job) take_snapshot(&s);
    if (given.job && !s.n)
        tool_fail(TOOL_USAGE, "no running job has the name or pid %s: see `hocket why --list`",
                  given.job);
    if (given.json) {
        fputs("{\"jobs\": [", stdout);
        for (size_t i = 0; i < s.n; i++) {
            if (i) puts(",");
            view_json(&s.causes[i], given.link, 0, stdout);
        }
        puts("]}");
    } else if (given.prometheus) {
        prometheus_write(s.causes, s.n, given.link, stdout);
    } else if (once) {
        int rows, columns = 0;
        if (isatty(STDOUT_FILENO)) terminal_size(&rows, &columns);
        print_tables(&s, 0, columns, stdout);
    }
    free_snapshot(&s);
    if (!once) refresh();
    return TOOL_OK;
}

const tool_command tool_command_top = {"top", "shows what the ranks of running jobs are doing",
                                       run};
