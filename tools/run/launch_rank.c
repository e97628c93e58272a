/* SPDX-License-Identifier: Apache-2.0
 * What happens between fork and exec to make a process rank i of the job. */
#include "launch.h"

#include "comm/recovery/members.h"
#include "common/output.h"

#include <errno.h>
#include <fcntl.h>
#include <limits.h>
#include <signal.h>
#include <stdlib.h>
#include <string.h>
#include <sys/prctl.h>
#include <unistd.h>

static void set_number(const char *name, long v)
{
    char text[24];
    snprintf(text, sizeof text, "%ld", v);
    setenv(name, text, 1);
}

static void set_rendezvous_address(const launch_job *j)
{
    static const char *const others[] = {"HOCKET_ADDR",
                                         "HOCKET_PORT",
                                         "MASTER_ADDR",
                                         "MASTER_PORT",
                                         "TORCHELASTIC_USE_AGENT_STORE",
                                         "HOCKET_COMMAND"};
    for (unsigned i = 0; i < sizeof others / sizeof *others; i++)
        unsetenv(others[i]); /* an outer job's */
    if (j->o->addr) {
        setenv("HOCKET_ADDR", j->o->addr, 1);
        setenv("HOCKET_PORT", j->o->port, 1);
        setenv("HOCKET_COMMAND", j->o->fingerprint, 1);
    } else {
        const char *name = hki_env("HOCKET_JOB");
        char job[100];
        snprintf(job, sizeof job, "%s%.63s", j->id, name ? name : "");
        setenv("HOCKET_JOB", job, 1);
    }
    if (!j->master_port) return;
    setenv("MASTER_ADDR", j->o->addr ? j->o->addr : "127.0.0.1", 1);
    set_number("MASTER_PORT", j->master_port);
}

static void set_join_variables(const launch_job *j, int i)
{
    if (*j->join_dir)
        setenv("HOCKET_JOIN_DIR", j->join_dir, 1);
    else if (!launch_join_dir_given())
        unsetenv("HOCKET_JOIN_DIR");
    if (launch_is_replacement(j, i))
        setenv("HOCKET_JOIN", "1", 1);
    else
        unsetenv("HOCKET_JOIN");
}

static void set_environment(const launch_job *j, int i)
{
    /* The user's HOCKET_JOB holds across machines, but not one that an outer launcher generated. */
    const char *job = hki_env("HOCKET_JOB"), *outer = hki_env("HOCKET_LAUNCH");
    if (job && outer && strstr(job, outer) == job) unsetenv("HOCKET_JOB");
    set_join_variables(j, i);
    setenv("HOCKET_LAUNCH", j->id, 1);
    const launch_options *o = j->o;
    const int ranks = launch_job_ranks(o), rank = (j->first_rank + i) % ranks;
    set_number("HOCKET_RANK", rank);
    /* The real rank 0 is running, and a script may let it clear the output folder. */
    set_number("RANK", rank || !launch_is_replacement(j, i) ? rank : ranks > 1 ? ranks - 1 : 1);
    set_number("HOCKET_RANKS", ranks);
    set_number("WORLD_SIZE", ranks);
    if (o->min_ranks && !hki_env("HOCKET_HEARTBEAT_TIMEOUT"))
        set_number("HOCKET_HEARTBEAT_TIMEOUT", HKI_RECOVERY_HEARTBEAT_US / 1000000);
    set_number("LOCAL_RANK", i);
    set_number("LOCAL_WORLD_SIZE", o->ranks);
    set_rendezvous_address(j);
    if (!getenv("OMP_NUM_THREADS")) set_number("OMP_NUM_THREADS", launch_cpus_threads(j->cpus));
    if (o->transport) setenv("HOCKET_TRANSPORT", o->transport, 1);
    if (o->pace) setenv("HOCKET_PACE", o->pace, 1);
    if (o->hosts_of) {
        char key[48];
        snprintf(key, sizeof key, "fake-%d.%d", o->node, i / o->hosts_of);
        setenv("HOCKET_HOST_KEY", key, 1);
    }
    char status[40];
    snprintf(status, sizeof status, "%d:%d:%d", (int)getppid(), j->activity_fd, j->first_rank + i);
    setenv("HOCKET_STATUS_FILE", status, 1);
    if (j->activity) {
        set_number("HOCKET_ACTIVITY_FD", j->activity_fd);
        set_number("HOCKET_ACTIVITY_SLOT", j->ranks[i].slot);
        set_number("HOCKET_HEADS_FD", j->heads_fd);
    } else {
        unsetenv("HOCKET_ACTIVITY_FD");
        unsetenv("HOCKET_ACTIVITY_SLOT");
        unsetenv("HOCKET_HEADS_FD");
    }
}

/* The first rank reads our standard input, unless that is a terminal: a process group in the
 * background may not. */
static void set_streams(int i, const int out[2])
{
    if (i > 0 || isatty(STDIN_FILENO)) {
        const int null = open("/dev/null", O_RDONLY | O_CLOEXEC);
        if (null >= 0) dup2(null, STDIN_FILENO);
    }
    if (out[0] >= 0) dup2(out[0], STDOUT_FILENO);
    if (out[1] >= 0) dup2(out[1], STDERR_FILENO);
}

/* As execvp, but a Python file that is no program by itself gets an interpreter, as in torchrun. */
static void execute(char *const *argv)
{
    const char *chosen = hki_env("HOCKET_PYTHON"), *suffix = strrchr(argv[0], '.');
    char python[PATH_MAX];
    snprintf(python, sizeof python, "%s", chosen && *chosen ? chosen : "python3");
    unsetenv("HOCKET_PYTHON"); /* a rank may start the command of another environment */
    FILE *script = suffix && !strcmp(suffix, ".py") ? fopen(argv[0], "re") : NULL;
    /* execvp would pass an executable file without "#!" to the shell. */
    if (!script || !strchr(argv[0], '/') || (getc(script) == '#' && getc(script) == '!'))
        execvp(argv[0], argv);
    if (!script) return;
    size_t n = 0;
    while (argv[n])
        n++;
    char **words = tool_alloc((n + 3) * sizeof *words);
    words[0] = python;
    words[1] = (char[]){"-u"};
    memcpy(words + 2, argv, n * sizeof *words);
    execvp(python, words);
    dprintf(STDERR_FILENO, "hocket run: cannot start Python (%s): %s; set HOCKET_PYTHON\n",
            output_escaped(python), strerror(errno));
    _exit(TOOL_NOT_FOUND);
}

static _Noreturn void become(const launch_job *j, int i, pid_t launcher, const int out[2])
{
    sigset_t none;
    setpgid(0, 0);
    j->groups[i] = getpid();
    prctl(PR_SET_PDEATHSIG, SIGKILL);
    if (getppid() != launcher) _exit(TOOL_SIGNAL + SIGKILL); /* it ended before the line above */
    set_streams(i, out);
    set_environment(j, i);
    launch_cpus_bind(j->cpus, i);
    sigemptyset(&none);
    sigprocmask(SIG_SETMASK, &none, NULL);
    execute(j->o->argv);
    const int error = errno;
    if (write(j->exec_error[1], &error, sizeof error) < 0) _exit(TOOL_CANNOT_RUN);
    _exit(error == ENOENT ? TOOL_NOT_FOUND : TOOL_CANNOT_RUN);
}

bool launch_start(launch_job *j, int i)
{
    int out[2] = {-1, -1};
    const pid_t launcher = getpid();
    if (j->o->prefix) launch_output_open(&j->ranks[i], out);
    const pid_t pid = fork();
    if (pid == 0) become(j, i, launcher, out);
    const int error = errno;
    for (int k = 0; k < 2; k++)
        if (out[k] >= 0) close(out[k]);
    errno = error;
    if (pid < 0) return false;
    setpgid(pid, pid); /* the child does the same: whoever comes first */
    j->groups[i] = pid;
    j->ranks[i].pid = pid;
    if (j->activity) j->activity[j->ranks[i].slot].pid = pid;
    j->alive++;
    return true;
}
