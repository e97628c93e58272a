/* SPDX-License-Identifier: Apache-2.0
 * hocket doctor: reads the command line, starts or joins the ranks, and prints the checklist. */
#include "doctor.h"

#include "bootstrap/launchers/launch.h"
#include "common/output.h"
#include "doctor/trace_checks.h"
#include "run/launch.h"

#include <errno.h>
#include <fcntl.h>
#include <limits.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

enum { DOCTOR_PROBLEMS = 1 }; /* the exit code */

static struct {
    trace_options trace; /* its link rates are also for a job */
    int ranks;
    int verdict_fd; /* of ranks that -n has started; -1 otherwise */
    bool json;
} given = {.verdict_fd = -1};

static void take_folder(struct argp_state *state, char *text)
{
    if (given.trace.folder)
        argp_error(state, "only one folder is possible: remove '%s'", output_escaped(text));
    given.trace.folder = text;
}

static void check(struct argp_state *state)
{
    if (given.trace.folder && given.ranks)
        argp_error(state, "-n starts a job, and '%s' is a trace: remove one",
                   output_escaped(given.trace.folder));
    if (!given.trace.folder && (given.trace.job || given.trace.partial))
        argp_error(state, "%s is for a trace: give its folder",
                   given.trace.job ? "--job" : "--partial");
}

static const tool_option options[] = {
    {"ranks", "N", 1,
     "start N ranks. Without -n, doctor is a rank of the job that started it, or checks this "
     "process alone",
     'n', .integer = &given.ranks, .low = 1, .high = 4096},
    {"link-rate", "RATE", 1, "nominal rate of each host's link, such as 10gbit",
     .bytes_per_s = &given.trace.host_link},
    {"link", "RATE", 1, "older form of --link-rate; per rank if a trace is given",
     .bytes_per_s = &given.trace.link},
    {"json", NULL, 1, "print JSON instead of text", .flag = &given.json},
    {"job", "K", 2, "choose a job, if the folder has files of several", .integer = &given.trace.job,
     .low = 1, .high = 1000000},
    {"partial", NULL, 2, "read files without an end, or with a damaged one, as far as possible",
     .flag = &given.trace.partial},
    {"verdict-fd", "FD", .flags = OPTION_HIDDEN, .integer = &given.verdict_fd, .high = INT_MAX},
    {0},
};

static const char doc[] =
    "Answers a tuning checklist, with the measured value and a remedy for each item. Start it in "
    "place of your program to check hosts, limits, network and the uplinks of sites, or give it "
    "the folder of a trace."
    "\vThe exit code is 1 if it finds a problem. HOCKET_INIT_TIMEOUT bounds the wait for other "
    "ranks. docs/troubleshooting/doctor.md lists the checks.\n\n"
    "Examples:\n"
    "  hocket doctor -n 2\n"
    "  torchrun --nproc-per-node 2 --no-python hocket doctor --json\n"
    "  hocket doctor t --link-rate 1gbit";

static void print(const checklist *list)
{
    size_t problems = checklist_problems(list), checked = 0;
    for (size_t i = 0; i < list->n; i++) {
        checked += list->items[i].verdict != CHECKLIST_SKIPPED;
        problems -= !strcmp(list->items[i].name, "combined"); /* it sums up the others */
    }
    if (given.json) {
        json_writer json = {.to = stdout};
        json_write(&json, "{problems:%zu checked:%zu", problems, checked);
        checklist_json(list, &json);
        json_write(&json, "}\n");
    } else if (!checked) {
        checklist_print(list, stdout);
        printf("no verdict: %s\n", list->items->measured);
    } else {
        checklist_print(list, stdout);
        printf("%zu problem%s\n", problems, problems == 1 ? "" : "s");
    }
    fflush(stdout);
}

static int check_trace(void)
{
    static checklist list;
    trace_job job = {0};
    trace_load(&job, &given.trace);
    trace_analysis analysis;
    trace_analyze(&job, &analysis);
    trace_checklist(&job, &analysis, &given.trace, &list);
    if (analysis.training.steps && !given.json) checklist_sort(&list);
    trace_analysis_free(&analysis);
    if (job.stopped) fprintf(given.json ? stderr : stdout, "%s.\n", job.stopped);
    print(&list);
    trace_free(&job);
    return checklist_problems(&list) ? DOCTOR_PROBLEMS : TOOL_OK;
}

/* ---- Before a job */

/* The ranks report problems through a pipe: to the launcher, exit code 1 would be a failed rank. */
static int start_ranks(int argc, char **argv)
{
    char option[32], byte;
    int verdict[2];
    if (pipe2(verdict, O_NONBLOCK)) tool_fail(TOOL_COMMUNICATOR, "pipe: %s", strerror(errno));
    snprintf(option, sizeof option, "--verdict-fd=%d", verdict[1]);
    const int code = launch_command(given.ranks, option, argc, argv);
    return !code && read(verdict[0], &byte, 1) == 1 ? DOCTOR_PROBLEMS : code;
}

/* Fills the job as far as the ranks get. Facts are exchanged only within one release. */
static void examine(doctor_job *job, const doctor_version *version)
{
    const size_t ranks = job->self.ranks;
    doctor_version *versions = tool_alloc(ranks * sizeof *versions);
    if (!doctor_all_gather(job, version, versions, sizeof *versions)) {
        free(versions);
        return;
    }
    job->versions = versions;
    doctor_accept_versions(job);
    if (doctor_other_version(job)) return;
    doctor_facts facts = {.process = job->self, .given_link = given.trace.link};
    if (given.trace.host_link) facts.given_link = given.trace.host_link;
    doctor_read_facts(&facts);
    doctor_measure_load(job, &facts);
    job->facts = tool_alloc(ranks * sizeof *job->facts);
    job->results = tool_alloc(ranks * sizeof *job->results);
    job->hosts = tool_alloc(ranks * sizeof *job->hosts);
    job->sites = tool_alloc(ranks * sizeof *job->sites);
    if (!doctor_all_gather(job, &facts, job->facts, sizeof facts)) return;
    doctor_accept_facts(job);
    doctor_probe(job);
}

static int check_job(void)
{
    static doctor_job job; /* its tables live until the process ends */
    static checklist list;
    doctor_version version;
    unsetenv("HOCKET_TRACE"); /* the probes are not the user's job, and may fail harmlessly */
    unsetenv("HOCKET_STATS");
    setenv("HOCKET_FLIGHT_RECORDER", "off", 1);
    doctor_connect(&job);
    doctor_read_version(&version);
    if (job.is_connected) examine(&job, &version);
    if (*job.error) {
        char error[sizeof job.error];
        memcpy(error, job.error, sizeof error);
        snprintf(job.error, sizeof job.error, "rank %u (host %s): %.400s", job.self.rank,
                 version.host, error);
    }
    doctor_checklist(&job, &list);
    /* Ranks that time out after they have joined only repeat what rank 0 has told them. */
    if (!job.self.rank)
        print(&list);
    else if (*job.error && !strstr(job.error, "did not arrive"))
        output_line(stderr, "hocket doctor: bootstrap failed at %s", job.error);
    if (job.self.ranks == 1 && isatty(STDERR_FILENO))
        fputs("This checked the host, not a job. To check a training loop, run it with "
              "HOCKET_TRACE=DIR,\nand then `hocket doctor DIR`.\n",
              stderr);
    /* A launcher ends the job when a rank fails, so none may exit before rank 0 has printed. */
    if (!doctor_barrier(&job) && job.self.rank) usleep(500000);
    doctor_disconnect(&job);
    if (!checklist_problems(&list)) return TOOL_OK;
    if (given.verdict_fd < 0) return DOCTOR_PROBLEMS;
    return write(given.verdict_fd, "", 1) == 1 ? TOOL_OK : DOCTOR_PROBLEMS;
}

static int run(int argc, char **argv)
{
    tool_syntax syntax = {.options = options,
                          .argument = take_folder,
                          .check = check,
                          .args_doc = "[FOLDER]",
                          .doc = doc};
    tool_parse_syntax(&syntax, argc, argv, 0);
    if (given.trace.folder) return check_trace();
    if (given.ranks && given.verdict_fd < 0) return start_ranks(argc, argv);
    if (!hki_launch_in_job()) {
        setenv("HOCKET_RANK", "0", 1);
        setenv("HOCKET_RANKS", "1", 1);
    }
    return check_job();
}

const tool_command tool_command_doctor = {
    "doctor", "checks hosts and network before a job, or a trace after it", run};
