/* SPDX-License-Identifier: Apache-2.0
 * The launcher's use of its ranks' flight records. */
#include "launch.h"

#include "common/output.h"
#include "why/cause.h"

#include <fcntl.h>
#include <unistd.h>

#define QUERY_TIMEOUT_US 750000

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

void launch_flight_print_cause(const launch_job *j, FILE *to)
{
    flight_jobs jobs;
    flight_jobs_load(&jobs, NULL, 0);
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

static bool write_field(const char *path, off_t offset, int32_t value)
{
    const int fd = open(path, O_WRONLY | O_CLOEXEC | O_NOFOLLOW);
    if (fd < 0) return false;
    const ssize_t n = pwrite(fd, &value, sizeof value, offset);
    close(fd);
    return n == sizeof value;
}

void launch_flight_note_end(const launch_job *j, int i)
{
    const int32_t end = j->ranks[i].signal ? j->ranks[i].signal : -1 - j->ranks[i].code;
    flight_jobs jobs;
    flight_jobs_load(&jobs, NULL, 0);
    for (const flight_job *job = jobs.at; job < jobs.at + jobs.n; job++)
        for (const flight_rank *r = job->ranks; r < job->ranks + job->n; r++)
            if (belongs_to(j, i, r) && r->state == HK_FLIGHT_DEAD)
                write_field(r->path, offsetof(hk_flight_header, end), end);
    flight_jobs_free(&jobs);
}

void launch_flight_note_interrupt(const launch_job *j)
{
    flight_jobs jobs;
    flight_jobs_load(&jobs, NULL, 0);
    for (const flight_job *job = jobs.at; job < jobs.at + jobs.n; job++)
        for (size_t k = has_launched(j, job) ? job->n : 0; k-- > 0;)
            if (job->ranks[k].path)
                write_field(job->ranks[k].path, offsetof(hk_flight_header, interrupted), 1);
    flight_jobs_free(&jobs);
}
