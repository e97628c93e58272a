/* SPDX-License-Identifier: Apache-2.0
 * hocket tune: reads the command line, and starts a job for each number of ranks. */
#include "run/launch.h"
#include "common/output.h"
#include "tune.h"

#include <inttypes.h>
#include <string.h>

enum { USUAL_S = 48, MORE_S = 12 /* to start and to end, before something must be wrong */ };
enum { OPT_FILE = 256, OPT_JOINED, OPT_OVERSUBSCRIBED };

static const struct argp_option options[] = {
    {"ranks", 'n', "N,...", 0,
     "numbers of ranks that your jobs have (2, 4, 8 and so on, up to the number of CPUs)", 1},
    {"file", OPT_FILE, "FILE", 0,
     "where to save the choices (that of HOCKET_TUNE, or hocket/tune in your cache folder)", 1},
    {"time", 't', "S", 0, "measure for so long at most (seconds, or 300ms, 5min; 48)", 1},
    {"joined", OPT_JOINED, NULL, OPTION_HIDDEN, NULL, 1},
    {"oversubscribed", OPT_OVERSUBSCRIBED, NULL, OPTION_HIDDEN, NULL, 1},
    {0},
};

static void add_count(struct argp_state *state, tune_options *o, int ranks)
{
    if (o->counts == TUNE_COUNTS) argp_error(state, "-n: %d numbers are the most", TUNE_COUNTS);
    o->ranks[o->counts++] = ranks;
}

static error_t take(int key, char *text, struct argp_state *state)
{
    static char usual[4096];
    tune_options *o = state->input;
    switch (key) {
    case 'n':
        for (char *one; (one = strsep(&text, ","));)
            add_count(state, o, (int)tool_number(state, "-n", one, 2, 4096));
        break;
    case OPT_FILE:
        o->file = text;
        break;
    case 't':
        if (hk_tool_time(text, &o->time_us) && o->time_us <= 3600000000u) break;
        argp_error(state, "--time %s: give a time up to an hour, such as 30, 300ms or 5min", text);
        break;
    case OPT_JOINED:
        o->joined = true;
        break;
    case OPT_OVERSUBSCRIBED:
        o->oversubscribed = true;
        break;
    case ARGP_KEY_END:
        if (!o->file && !hk_tool_tuned_file(usual))
            argp_error(state, "HOCKET_TUNE is off, or HOME is not set: give --file");
        if (!o->file) o->file = usual;
        if (o->counts) break;
        for (int n = 2; n == 2 || (n <= hk_tool_cpus() && n <= 64); n *= 2)
            add_count(state, o, n);
        break;
    default:
        return ARGP_ERR_UNKNOWN;
    }
    return 0;
}

static const char doc[] =
    "Measures which algorithms are the fastest on this machine, and saves the choices that are "
    "clearly faster than the built-in ones. Jobs with as many ranks, all on this machine, use them "
    "from then on."
    "\vThis takes up to a minute, during which the machine should do nothing else. `hocket info "
    "tune` lists what is saved. HOCKET_TUNE=off ignores it.\n\nExample:\n  hocket tune -n 2,4";

/* Runs itself as the ranks of a job. */
static int start_ranks(const tune_options *o, int ranks, uint64_t limit_us)
{
    char self[4096], time[24];
    if (!launch_self("hocket tune", self)) return TOOL_COMMUNICATOR;
    snprintf(time, sizeof time, "%" PRIu64 "us", o->time_us / (unsigned)o->counts);
    char *argv[] = {self,
                    (char *)"tune",
                    (char *)"--file",
                    (char *)o->file,
                    (char *)"--time",
                    time,
                    (char *)"--joined",
                    ranks > hk_tool_cpus() ? (char *)"--oversubscribed" : NULL,
                    NULL};
    return launch(&(launch_options){.name = "hocket tune",
                                    .ranks = ranks,
                                    .nodes = 1,
                                    .timeout_us = limit_us,
                                    .argv = argv});
}

static int run(int argc, char **argv)
{
    static const struct argp argp = {.options = options, .parser = take, .doc = doc};
    tune_options o = {.time_us = USUAL_S * 1000000};
    char error[HK_TOOL_TEXT];
    tool_parse(&argp, argc, argv, 0, &o);
    if (o.joined) return tune_rank(&o);
    const uint64_t end_us = tool_now_ns() / 1000 + o.time_us + MORE_S * 1000000;
    if (!hk_tool_tuned_write(o.file, 0, NULL, 0, error)) { /* better now than after a minute */
        fprintf(stderr, "hocket tune: %s\n", error);
        return TOOL_USAGE;
    }
    tune_print_head();
    for (int i = 0; i < o.counts; i++) {
        const uint64_t now_us = tool_now_ns() / 1000;
        const int code = start_ranks(&o, o.ranks[i], end_us > now_us ? end_us - now_us : 1);
        if (code) return code;
    }
    output_line(stdout, "saved in %s", o.file);
    return TOOL_OK;
}

const tool_command tool_command_tune = {
    "tune", "finds the fastest algorithms for this machine, and saves them", run};
