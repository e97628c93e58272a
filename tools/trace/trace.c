/* SPDX-License-Identifier: Apache-2.0
 * hocket trace: reports what the ranks did when, from the files that HOCKET_TRACE has written. */
#include "trace.h"

#include <errno.h>
#include <string.h>

enum { OPT_LINK = 256, OPT_JOB, OPT_PARTIAL };

static const struct argp_option options[] = {
    {"output", 'o', "FILE", 0,
     "write the picture there as JSON: open it in ui.perfetto.dev or chrome://tracing", 1},
    {"link", OPT_LINK, "RATE", 0,
     "rate of each rank's link (10gbit, or bytes a second): bandwidth is also given in percent of "
     "it",
     1},
    {"job", OPT_JOB, "K", 0, "choose a job, if the folder has files of several", 1},
    {"partial", OPT_PARTIAL, NULL, 0,
     "read files without an end, or with a damaged one, as far as possible", 1},
    {0},
};

static error_t take(int key, char *text, struct argp_state *state)
{
    trace_options *o = state->input;
    switch (key) {
    case 'o':
        o->json = text;
        break;
    case OPT_LINK:
        if (!hk_tool_rate(text, &o->link))
            argp_error(state, "--link %s: give a rate such as 10gbit, 100mbit or 125M", text);
        break;
    case OPT_JOB:
        o->job = tool_number(state, "--job", text, 1, 1000000);
        break;
    case OPT_PARTIAL:
        o->partial = true;
        break;
    case ARGP_KEY_ARG:
        if (o->folder) argp_error(state, "only one folder is possible: remove '%s'", text);
        o->folder = text;
        break;
    case ARGP_KEY_END:
        if (!o->folder) argp_error(state, "no folder: give the one that HOCKET_TRACE named");
        break;
    default:
        return ARGP_ERR_UNKNOWN;
    }
    return 0;
}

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
    static const struct argp argp = {.options = options,
                                     .parser = take,
                                     .args_doc = "FOLDER",
                                     .doc = doc};
    trace_options o = {0};
    trace_job job = {0};
    int code = TOOL_OK;
    tool_parse(&argp, argc, argv, 0, &o);
    trace_load(&job, &o);
    trace_align(&job);
    trace_report(&job, &o, stdout);
    if (o.json && !trace_write_json(&job, o.json)) {
        fprintf(stderr, "hocket trace: cannot write '%s': %s\n", o.json, strerror(errno));
        code = TOOL_USAGE;
    }
    trace_free(&job);
    return code;
}

const tool_command tool_command_trace = {
    "trace", "shows what the ranks did when, and who waited for whom", run};
