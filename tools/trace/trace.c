/* SPDX-License-Identifier: Apache-2.0
 * hocket trace: reports what the ranks did when, from the files that HOCKET_TRACE has written. */
#include "trace_analysis.h"

#include <errno.h>
#include <string.h>

static trace_options given;

static void take_link(struct argp_state *state, char *text)
{
    if (!hk_tool_rate(text, &given.link))
        argp_error(state, "--link %s: give a rate such as 10gbit, 100mbit or 125M", text);
}

static void take_folder(struct argp_state *state, char *text)
{
    if (given.folder) argp_error(state, "only one folder is possible: remove '%s'", text);
    given.folder = text;
}

static void check(struct argp_state *state)
{
    if (!given.folder) argp_error(state, "no folder: give the one that HOCKET_TRACE named");
}

static const tool_option options[] = {
    {"output", "FILE", 1,
     "write the timeline there as JSON: open it in ui.perfetto.dev or chrome://tracing", 'o',
     .text = &given.json},
    {"link", "RATE", 1,
     "rate of each rank's link (10gbit, or bytes a second): bandwidth is also given in percent of "
     "it",
     .parse = take_link},
    {"job", "K", 1, "choose a job, if the folder has files of several", .integer = &given.job,
     .low = 1, .high = 1000000},
    {"partial", NULL, 1, "read files without an end, or with a damaged one, as far as possible",
     .flag = &given.partial},
    {0},
};

static const char doc[] =
    "Reports what a run did and where its time went. It reads the files that the ranks wrote to "
    "the folder in HOCKET_TRACE."
    "\vThe report shows for each rank the time in operations and inside hocket, the overlap and "
    "the bandwidth. For each operation it shows the duration, divided into waiting for the last "
    "rank and transfer. Then it lists which rank was last how often, sizes and spans. "
    "docs/troubleshooting.md explains each figure.\n\n"
    "Example:\n"
    "  HOCKET_TRACE=t hocket run -n 4 -- ./train\n"
    "  hocket trace t -o t.json";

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
    trace_align(&job);
    trace_analyze(&job, &analysis);
    trace_report(&job, &analysis, &given, stdout);
    if (given.json && !trace_write_json(&job, given.json)) {
        fprintf(stderr, "hocket trace: cannot write '%s': %s\n", given.json, strerror(errno));
        code = TOOL_USAGE;
    }
    trace_analysis_free(&analysis);
    trace_free(&job);
    return code;
}

const tool_command tool_command_trace = {
    "trace", "shows what the ranks did when, and who waited for whom", run};
