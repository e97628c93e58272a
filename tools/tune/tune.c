/* SPDX-License-Identifier: Apache-2.0
 * hocket tune: reads the command line, and starts a job for each number of ranks. */
#include "run/launch.h"
#include "comm/tuned.h"
#include "common/output.h"
#include "os/text_file.h"
#include "tune.h"

#include <inttypes.h>
#include <string.h>
#include <sys/stat.h>

enum { USUAL_S = 48, MORE_S = 12 /* to start and to end, before something must be wrong */ };

static tune_options given = {.time_us = USUAL_S * 1000000};

static void add_count(struct argp_state *state, tune_options *o, int ranks)
{
    if (o->counts == TUNE_COUNTS) argp_error(state, "-n: %d numbers are the most", TUNE_COUNTS);
    o->ranks[o->counts++] = ranks;
}

static void take_ranks(struct argp_state *state, char *text)
{
    for (char *one; (one = strsep(&text, ","));)
        add_count(state, &given, (int)tool_number(state, "-n", one, 2, 4096));
}

static void take_time(struct argp_state *state, char *text)
{
    if (!hki_parse_time(text, &given.time_us) || given.time_us > 3600000000u)
        argp_error(state, "--time %s: give a time up to an hour, such as 30, 300ms or 5min", text);
}

static void check(struct argp_state *state)
{
    static char usual[4096];
    if (!given.file && !hki_tuned_path(usual))
        argp_error(state, "HOCKET_TUNE is off, or HOME is not set: give --file");
    if (!given.file) given.file = usual;
    if (given.counts) return;
    for (int n = 2; n == 2 || (n <= (int)hki_cpus() && n <= 64); n *= 2)
        add_count(state, &given, n);
}

static const tool_option options[] = {
    {"ranks", "N,...", 1,
     "numbers of ranks that your jobs have (2, 4, 8 and so on, up to the number of CPUs)", 'n',
     .parse = take_ranks},
    {"file", "FILE", 1,
     "where to save the choices (that of HOCKET_TUNE, or hocket/tune in your cache folder)",
     .text = &given.file},
    {"time", "S", 1, "measure for so long at most (seconds, or 300ms, 5min; 48)", 't',
     .parse = take_time},
    {"joined", .group = 1, .flags = OPTION_HIDDEN, .flag = &given.joined},
    {"oversubscribed", .group = 1, .flags = OPTION_HIDDEN, .flag = &given.oversubscribed},
    {0},
};

static const char doc[] =
    "Measures which algorithms are the fastest on this machine, and saves the choices that are "
    "clearly faster than the built-in ones. Jobs with as many ranks, all on this machine, use them "
    "from then on."
    "\vThis takes up to a minute, during which the machine should do nothing else. `hocket info "
    "tune` lists what is saved. HOCKET_TUNE=off ignores it.\n\nExample:\n  hocket tune -n 2,4";

static void make_folders_of(const char *path)
{
    char folder[4096];
    for (const char *end = path; *end && (end = strchr(end + 1, '/'));) {
        snprintf(folder, sizeof folder, "%.*s", (int)(end - path), path);
        mkdir(folder, 0700); /* if it fails, so does the file */
    }
}

static int merge_choices(const char *old, void *arg, char **text)
{
    const hki_tuned_update *update = arg;
    if (hki_tuned_is_foreign(old)) return -EILSEQ;
    if (!update->measured) return 0;
    *text = hki_tuned_merge_choices(old, update);
    if (!*text) return -ENOMEM;
    for (hki_tuned_reader r = {.next = *text, .machine = update->machine}; hki_tuned_next(&r);)
        if (r.choices > HKI_TUNED_CHOICES) return -E2BIG;
    return 0;
}

bool tune_save(const char *path, const hk_tool_tuned *measured, size_t n_measured,
               const hk_tool_tuned *choices, size_t n, char error[HK_TOOL_TEXT])
{
    hki_tuned_update update = {hki_this_machine(), measured, choices, n_measured, n};
    make_folders_of(path);
    const int status = hki_text_file_update(path, merge_choices, &update);
    if (status == -E2BIG)
        snprintf(error, HK_TOOL_TEXT,
                 "%.150s has no room for more choices: remove it, or name another file", path);
    else if (status == -EILSEQ || status == -EFBIG)
        snprintf(error, HK_TOOL_TEXT, "%.150s is %s: name another file", path,
                 status == -EFBIG ? "too large for a tune file (the limit is 1 MiB)"
                                  : "not a tune file in UTF-8");
    else if (status)
        snprintf(error, HK_TOOL_TEXT, "cannot write %.150s: %s", path, hki_text_file_error(status));
    else if (!measured)
        hki_free(hki_tuned_text(path, true));
    return !status;
}

/* Runs itself as the ranks of a job. */
static int start_ranks(const tune_options *o, int ranks, uint64_t limit_us)
{
    char time[24];
    snprintf(time, sizeof time, "%" PRIu64 "us", o->time_us / (unsigned)o->counts);
    char *argv[] = {launch_self(),
                    (char *)"tune",
                    (char *)"--file",
                    (char *)o->file,
                    (char *)"--time",
                    time,
                    (char *)"--joined",
                    ranks > (int)hki_cpus() ? (char *)"--oversubscribed" : NULL,
                    NULL};
    return launch(&(launch_options){.name = "hocket tune",
                                    .ranks = ranks,
                                    .nodes = 1,
                                    .timeout_us = limit_us,
                                    .argv = argv});
}

static int run(int argc, char **argv)
{
    tool_syntax syntax = {.options = options, .check = check, .doc = doc};
    char error[HK_TOOL_TEXT];
    tool_parse_syntax(&syntax, argc, argv, 0);
    if (given.joined) return tune_rank(&given);
    const uint64_t end_us = hki_now_ns() / 1000 + given.time_us + MORE_S * 1000000;
    if (!tune_save(given.file, NULL, 0, NULL, 0, error)) /* better now than after a minute */
        tool_fail(TOOL_USAGE, "%s", error);
    tune_print_head();
    for (int i = 0; i < given.counts; i++) {
        const uint64_t now_us = hki_now_ns() / 1000;
        const int code = start_ranks(&given, given.ranks[i], end_us > now_us ? end_us - now_us : 1);
        if (code) return code;
    }
    output_line(stdout, "saved in %s", given.file);
    return TOOL_OK;
}

const tool_command tool_command_tune = {
    "tune", "finds the fastest algorithms for this machine, and saves them", run};
