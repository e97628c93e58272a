/* SPDX-License-Identifier: Apache-2.0
 * The launcher's use of its ranks' flight records. */
#include "launch.h"

#include "common/output.h"
#include "os/os.h"
#include "os/process.h"
#include "why/cause.h"

#include <fcntl.h>
#include <glob.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

#define QUERY_TIMEOUT_US 750000
#define RECORD_BYTES (256 << 10)

/* Each rank leads a process group, which also holds the processes of a wrapper script. */
static bool belongs_to(const launch_job *j, int i, const flight_rank *r)
{
    return r->path && r->record->same_pids && r->record->header.created_ns >= j->started_ns &&
           r->record->header.process_group == j->ranks[i].pid;
}

static bool has_launched(const launch_job *j, const flight_job *job)
{
    for (const flight_rank *r = job->ranks; r < job->ranks + job->n; r++)
        for (int i = 0; i < j->o->ranks; i++)
            if (belongs_to(j, i, r)) return true;
    return false;
}

/* Returns the running rank that has started the process, or -1. */
static int rank_of_process(const launch_job *j, int pid)
{
    const hki_process_facts facts = hki_process_facts_of(pid);
    for (int i = 0; facts.group && i < j->o->ranks; i++)
        if (j->ranks[i].pid == facts.group && !j->ranks[i].ended) return i;
    return facts.parent ? rank_of_process(j, facts.parent) : -1;
}

/* A process keeps its record open, which also leads to a memfd or to a folder of its own. */
flight_job launch_flight_read(const launch_job *j)
{
    flight_job job = {0};
    glob_t processes = {0};
    char *bytes = tool_alloc(RECORD_BYTES), text[HK_TOOL_TEXT];
    glob("/proc/[0-9]*", 0, NULL, &processes);
    for (size_t p = 0; p < processes.gl_pathc; p++) {
        const int pid = (int)strtol(processes.gl_pathv[p] + strlen("/proc/"), NULL, 10);
        const int rank = rank_of_process(j, pid);
        glob_t files = {0};
        snprintf(text, sizeof text, "/proc/%d/fd/*", pid);
        if (rank < 0 || glob(text, GLOB_NOSORT, NULL, &files)) continue;
        for (char **path = files.gl_pathv; *path; path++) {
            ssize_t n = readlink(*path, bytes, PATH_MAX);
            if (n < 0 || !memmem(bytes, (size_t)n, ".hkflight", strlen(".hkflight"))) continue;
            n = hki_file_read(*path, bytes, RECORD_BYTES, &(hki_file_facts){0});
            hk_flight *f = n > 0 ? hki_flight_parse(bytes, (size_t)n, text) : NULL;
            if (!f) continue;
            f->state = hki_process_stopped(pid) ? HK_FLIGHT_STOPPED : HK_FLIGHT_RUNNING;
            flight_job_add(&job, f, NULL)->rank = (uint32_t)rank;
        }
        globfree(&files);
    }
    globfree(&processes);
    free(bytes);
    return job;
}

bool launch_status_is_stopped(const launch_job *j, int i)
{
    flight_job job = launch_flight_read(j);
    bool stopped = false;
    for (size_t k = 0; k < job.n; k++)
        stopped |= job.ranks[k].rank == (uint32_t)i && job.ranks[k].state == HK_FLIGHT_STOPPED;
    flight_job_free(&job);
    return stopped;
}

bool launch_status_is_direct(const launch_job *j, int i)
{
    flight_job job = launch_flight_read(j);
    bool is_direct = false;
    for (size_t k = 0; k < job.n; k++)
        is_direct |= (pid_t)job.ranks[k].record->header.pid == j->ranks[i].pid;
    flight_job_free(&job);
    return is_direct;
}

void launch_flight_print_cause(const launch_job *j, FILE *to)
{
    flight_jobs jobs;
    flight_jobs_load(&jobs, NULL, 0, false);
    for (flight_job *job = jobs.at; job < jobs.at + jobs.n; job++) {
        if (!job->running || !has_launched(j, job)) continue;
        cause c;
        flight_job_query(job, HK_FLIGHT_CALLS, QUERY_TIMEOUT_US);
        cause_find(&c, job);
        if (c.kind != CAUSE_NONE) output_line(to, "%s: %s", j->o->name, c.sentence);
        cause_free(&c);
    }
    flight_jobs_free(&jobs);
}

/* Writes a field of the header, if rank i has died. -1 stands for all ranks, dead or not. Returns
 * whether the rank has a record with a communicator. Value 0 is not written. */
static bool mark(const launch_job *j, int i, off_t offset, int32_t value)
{
    bool found = false;
    flight_jobs jobs;
    flight_jobs_load(&jobs, NULL, 0, false);
    for (const flight_job *job = jobs.at; job < jobs.at + jobs.n; job++)
        for (size_t k = has_launched(j, job) ? job->n : 0; k-- > 0;) {
            const flight_rank *r = &job->ranks[k];
            if (i < 0 ? !r->path : !belongs_to(j, i, r)) continue;
            found |= r->record->ncomms > 0;
            if (!value || (i >= 0 && r->state != HK_FLIGHT_DEAD)) continue;
            const int fd = open(r->path, O_WRONLY | O_CLOEXEC | O_NOFOLLOW);
            (void)!pwrite(fd, &value, sizeof value, offset);
            if (fd >= 0) close(fd);
        }
    flight_jobs_free(&jobs);
    return found;
}

void launch_flight_note_end(const launch_job *j, int i)
{
    const launch_rank *r = &j->ranks[i];
    mark(j, i, offsetof(hk_flight_header, end), r->signal ? r->signal : -1 - r->code);
}

bool launch_status_has_joined(const launch_job *j, int i)
{
    return j->activity[j->ranks[i].slot].uid ||
           (!launch_is_replacement(j, i) && (j->ranks[i].tolerated || mark(j, i, 0, 0)));
}

void launch_flight_note_interrupt(const launch_job *j)
{
    mark(j, -1, offsetof(hk_flight_header, interrupted), 1);
}
