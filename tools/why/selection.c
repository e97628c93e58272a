/* SPDX-License-Identifier: Apache-2.0 */
#include "why/selection.h"

#include "common/output.h"

#include <string.h>
#include <sys/stat.h>

#define QUERY_TIMEOUT_US 1500000 /* long enough to tell a busy rank from a stopped one */

static struct {
    const char *job;
    char **folders;
    size_t nfolders;
} given;

static void take_argument(struct argp_state *state, char *text)
{
    struct stat s;
    const bool exists = !stat(text, &s);
    if (exists && S_ISDIR(s.st_mode)) {
        given.folders = tool_grow(given.folders, given.nfolders, sizeof *given.folders);
        given.folders[given.nfolders++] = text;
        return;
    }
    if (exists && strchr(text, '.'))
        argp_error(state, "'%s' is a file: give the folder that has the records",
                   output_escaped(text));
    if (given.job) argp_error(state, "only one job is possible: remove '%s'", output_escaped(text));
    given.job = text;
}

const char *flight_selection_parse(const tool_option *options, const char *doc, int argc,
                                   char **argv)
{
    tool_syntax syntax = {options, "[JOB|DIR...]", doc, .argument = take_argument};
    tool_parse_syntax(&syntax, argc, argv, 0);
    return given.job;
}

void flight_selection_load(flight_jobs *jobs)
{
    flight_jobs_load(jobs, given.folders, given.nfolders, true);
}

void flight_selection_query(flight_job *job)
{
    flight_job_query(job, HK_FLIGHT_CALLS, QUERY_TIMEOUT_US);
}

void flight_selection_fail(const flight_jobs *jobs)
{
    if (given.job)
        tool_fail(TOOL_USAGE,
                  "no job has the name or pid %s, and it is no folder: see `hocket why --list`",
                  given.job);
    if (jobs->unreadable) tool_fail(TOOL_USAGE, "%s", jobs->problem);
    if (given.nfolders)
        tool_fail(TOOL_USAGE,
                  "%s: no flight records (*.hkflight): ranks keep them in /dev/shm, "
                  "unless HOCKET_FLIGHT_RECORDER names a folder",
                  given.folders[0]);
    tool_fail(
        TOOL_USAGE,
        "no job of this user has a flight record here. Run it as the job's user on one of its "
        "hosts, in the same container and with the same HOCKET_FLIGHT_RECORDER, which must "
        "not be off. A rank has no record before it starts to create a communicator. "
        "If torchrun still waits for other nodes, check that no firewall blocks "
        "the master port. A program on Gloo has no record: restart it with HOCKET_REPLACE=gloo");
}
