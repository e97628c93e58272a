/* SPDX-License-Identifier: Apache-2.0
 * The keeper is a process that waits until the launcher has ended, and then ends the process groups
 * that are left. The kernel kills the ranks themselves (parent-death signal), but not the processes
 * that they have started. If the job was broken off, it ends those in sessions of their own too:
 * their environment shows whose they are. */
#include "launch.h"

#include <dirent.h>
#include <fcntl.h>
#include <signal.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <sys/prctl.h>
#include <sys/wait.h>
#include <unistd.h>

/* Was the process begun with this variable in its environment? */
static bool began_with(const char *pid, const char *variable)
{
    char path[64], *line = NULL;
    size_t room = 0;
    bool found = false;
    snprintf(path, sizeof path, "/proc/%.20s/environ", pid);
    FILE *f = fopen(path, "re");
    while (f && !found && getdelim(&line, &room, 0, f) > 0)
        found = !strcmp(line, variable);
    free(line);
    if (f) fclose(f);
    return found;
}

/* Ends all processes of the job, whatever session they are in; again if they started others
 * meanwhile. */
static void end_all(const launch_job *j)
{
    char variable[64];
    snprintf(variable, sizeof variable, "HOCKET_LAUNCH=%s", j->id);
    for (int round = 0, found = 1; found && round < 10; round++) {
        DIR *processes = opendir("/proc");
        found = 0;
        for (struct dirent *d; processes && (d = readdir(processes));) {
            const long pid = strtol(d->d_name, NULL, 10);
            if (pid > 0 && pid != getpid() && began_with(d->d_name, variable))
                found += !kill((pid_t)pid, SIGKILL);
        }
        if (processes) closedir(processes);
    }
}

static _Noreturn void keep(const launch_job *j, int pipe_end)
{
    char byte;
    bool ended_itself = false;
    sigset_t all;
    sigfillset(&all);
    sigprocmask(SIG_SETMASK, &all, NULL);
    setsid();
    prctl(PR_SET_NAME, "hocket-keeper");
    const int null = open("/dev/null", O_RDWR);
    for (int fd = 0; null >= 0 && fd < 3; fd++)
        dup2(null, fd); /* no reader waits for our copy of a pipe */
    while (read(pipe_end, &byte, 1) > 0)
        ended_itself = true;
    for (int i = 0; i < j->o->ranks; i++)
        if (j->groups[i] > 0) kill(-j->groups[i], SIGKILL);
    if (!ended_itself) end_all(j);
    launch_join_dir_remove(j);
    _exit(0);
}

bool launch_keep(launch_job *j)
{
    int ends[2];
    void *shared = mmap(NULL, (size_t)j->o->ranks * sizeof *j->groups, PROT_READ | PROT_WRITE,
                        MAP_SHARED | MAP_ANONYMOUS, -1, 0);
    if (shared == MAP_FAILED || pipe2(ends, O_CLOEXEC)) return false;
    j->groups = shared;
    j->keeper = fork();
    if (j->keeper == 0) {
        close(ends[1]);
        keep(j, ends[0]);
    }
    close(ends[0]);
    j->keeper_pipe = ends[1];
    return j->keeper > 0;
}

void launch_keep_end(launch_job *j)
{
    if (!j->broken_off && write(j->keeper_pipe, "", 1) < 0) perror(j->o->name);
    close(j->keeper_pipe);
    waitpid(j->keeper, NULL, 0);
}
