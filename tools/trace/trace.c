/* SPDX-License-Identifier: Apache-2.0
 * hocket trace: reports what the ranks did when, from the files that HOCKET_TRACE has written. */
#include "trace_analysis.h"

#include "common/output.h"

#include <errno.h>
#include <limits.h>
#include <string.h>

static trace_options given;
static bool wants_page;
static const char *page_path; /* NULL: in the folder */

static void take_folder(struct argp_state *state, char *text)
{
    if (given.folder)
        argp_error(state, "only one folder is possible: remove '%s'%s", output_escaped(text),
                   wants_page ? ", or name the page as in --html=FILE" : "");
    given.folder = text;
}

static void check(struct argp_state *state)
{
    if (!given.folder)
        argp_error(state, "no folder: give the one that HOCKET_TRACE named, or trace a running job "
                          "with `hocket report`");
}

static const tool_option options[] = {
    {"html", "FILE", 1,
     "also write a self-contained page for a browser (default: FOLDER/trace.html)",
     .flags = OPTION_ARG_OPTIONAL, .flag = &wants_page, .text = &page_path},
    {"output", "FILE", 1,
     "write the timeline there as JSON: open it in ui.perfetto.dev or chrome://tracing", 'o',
     .text = &given.json},
    {"link-rate", "RATE", 1,
     "rate of each host's link, such as 10gbit: each rank's bandwidth is also given in percent of "
     "it",
     .bytes_per_s = &given.link},
    {"link", .flags = OPTION_ALIAS},
    {"job", "K", 1, "choose a job, if the folder has files of several", .integer = &given.job,
     .low = 1, .high = 1000000},
    {"partial", NULL, 1, "read files without an end, or with a damaged one, as far as possible",
     .flag = &given.partial},
    {0},
};

static const char doc[] =
    "Reports what a run did and where its time went. It reads the files that the ranks wrote to "
    "the folder in HOCKET_TRACE."
    "\vThe report opens with the share of communication and the straggler, if there is one. It "
    "shows for each rank the time in flight and exposed, the overlap and the bandwidth. For each "
    "operation it shows the duration, divided into waiting for the last rank and transfer. Then it "
    "lists which rank was last how often, sizes and spans. docs/reference/metrics.md explains each "
    "figure.\n\n"
    "Example:\n"
    "  HOCKET_TRACE=t hocket run -n 4 -- ./train\n"
    "  hocket trace t --html";

/* The page is written first, so that it does not depend on someone reading the whole report. */
static int report_with_page(const trace_job *job, const trace_analysis *analysis)
{
    char in_folder[PATH_MAX];
    snprintf(in_folder, sizeof in_folder, "%s/trace.html", given.folder);
    const char *path = page_path ? page_path : in_folder;
    const int error = trace_save_page(job, analysis, &given, path, page_path);
    trace_report(job, analysis, &given, stdout);
    fflush(stdout);
    if (error)
        fprintf(stderr, "hocket trace: cannot write '%s': %s; name another file with --html=FILE\n",
                output_escaped(path), strerror(error));
    else
        fprintf(stderr, "hocket trace: wrote %s\n", output_escaped(path));
    return error ? TOOL_USAGE : TOOL_OK;
}

static int run(int argc, char **argv)
{
    tool_syntax syntax = {.options = options,
                          .argument = take_folder,
                          .check = check,
                          .args_doc = "FOLDER",
                          .doc = doc};
    trace_job job = {0};
    trace_analysis analysis;
    int code = TOOL_OK;
    tool_parse_syntax(&syntax, argc, argv, 0);
    trace_load(&job, &given);
    trace_analyze(&job, &analysis);
    if (wants_page)
        code = report_with_page(&job, &analysis);
    else
        trace_report(&job, &analysis, &given, stdout);
    if (given.json && !trace_write_json(&job, given.json)) {
        fprintf(stderr, "hocket trace: cannot write '%s': %s\n", output_escaped(given.json),
                strerror(errno));
        code = TOOL_USAGE;
    }
    trace_analysis_free(&analysis);
    trace_free(&job);
    return code;
}

const tool_command tool_command_trace = {
    "trace", "shows what the ranks did when, and who waited for whom", run};
