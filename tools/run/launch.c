/* SPDX-License-Identifier: Apache-2.0
 * The life of a job: one loop over signals, output and time limits. */
#include "launch.h"

#include "common/output.h"

#include <errno.h>
#include <fcntl.h>
#include <netinet/in.h>
#include <signal.h>
#include <stdlib.h>
#include <string.h>
#include <sys/random.h>
#include <sys/signalfd.h>
#include <sys/socket.h>
#include <sys/wait.h>
#include <unistd.h>

#define JOIN_POLL_US 1000000

static void signal_groups(const launch_job *j, int sig)
{
    for (int i = 0; i < j->o->ranks; i++)
        if (j->ranks[i].pid > 0 && !j->ranks[i].ended) kill(-j->ranks[i].pid, sig);
}

static void kill_all(launch_job *j)
{
    j->killed = true;
    j->kill_us = UINT64_MAX;
    signal_groups(j, SIGKILL);
}

/* Asks all ranks to end; the first reason gives the exit code. Stopped ranks are woken so that they
 * hear it. */
static void end_job(launch_job *j, int code, int sig)
{
    if (j->code < 0) j->code = code;
    if (j->ending) return;
    j->ending = true;
    j->asked = sig;
    /* A preemption notice. A rank needs time to finish its step, and its data loaders too. */
    const bool is_notice = j->o->min_ranks && code == TOOL_SIGNAL + SIGTERM && j->broken_off;
    j->grace_us = is_notice ? LAUNCH_NOTICE_US : LAUNCH_GRACE_US;
    j->kill_us = launch_clock_us() + j->grace_us;
    for (int i = 0; i < j->o->ranks; i++)
        if (j->ranks[i].pid > 0 && !j->ranks[i].ended)
            kill(j->ranks[i].pid * (is_notice && launch_status_is_direct(j, i) ? 1 : -1), sig);
    signal_groups(j, SIGCONT);
}

static void on_stop_signal(launch_job *j, int sig)
{
    /* Slurm and timeout(1) send SIGTERM twice at once, and systemd may add SIGHUP. */
    const uint64_t now_us = launch_clock_us();
    j->signaled_us = hki_min(j->signaled_us, now_us);
    const bool insists = sig == SIGINT || now_us >= j->signaled_us + LAUNCH_REPEAT_US;
    j->broken_off = true;
    /* A scheduler signals all processes, and a rank may have got it first. */
    if (!j->ending || j->code == TOOL_SIGNAL + sig) launch_flight_note_interrupt(j);
    if (j->ending && insists) kill_all(j);
    if (j->ending) return;
    fprintf(stderr, "%s: signal %d: %s (once more kills them)\n", j->o->name, sig,
            sig == SIGTERM && j->o->min_ranks ? "the ranks have 2 minutes to leave the job"
                                              : "ending the ranks");
    end_job(j, TOOL_SIGNAL + sig, sig);
}

/* Ctrl-Z: the ranks are in other process groups, so the terminal does not stop them. */
static void on_pause(const launch_job *j)
{
    signal_groups(j, SIGSTOP);
    raise(SIGSTOP);
    signal_groups(j, SIGCONT);
}

/* ---- Ends of ranks */

static hki_launcher_record *activity_of(const launch_job *j, int i)
{
    return &j->activity[j->ranks[i].slot];
}

static int rank_of(const launch_job *j, pid_t pid)
{
    for (int i = 0; i < j->o->ranks; i++)
        if (j->ranks[i].pid == pid) return i;
    return -1;
}

/* Names the rank because of which rank i failed, if that one ended as if all were well. */
static bool report_leaver(const launch_job *j, int i)
{
    const int leaver = j->activity ? rank_of(j, (pid_t)activity_of(j, i)->suffers) : -1;
    if (leaver < 0 || !j->ranks[leaver].ended || j->ranks[leaver].code) return false;
    fprintf(stderr, "%s: rank %d (pid %d) exited with code 0, but other ranks still needed it\n",
            j->o->name, j->first_rank + leaver, (int)j->ranks[leaver].pid);
    return true;
}

/* One line that names the rank, and ends with `sequel`. Returns the job's exit code. */
static int report_end(launch_job *j, int i, const char *sequel)
{
    launch_rank *r = &j->ranks[i];
    r->named = true;
    const int sig = r->signal;
    int error;
    if (read(j->exec_error[0], &error, sizeof error) == (ssize_t)sizeof error) {
        output_line(stderr, "%s: cannot run '%s': %s", j->o->name, j->o->argv[0], strerror(error));
        return error == ENOENT ? TOOL_NOT_FOUND : TOOL_CANNOT_RUN;
    }
    if (r->ended && !r->tolerated && report_leaver(j, i)) return r->code;
    if (r->ended && !j->broken_off) launch_flight_note_end(j, i);
    fprintf(stderr, "%s: rank %d (pid %d) ", j->o->name, j->first_rank + i, (int)r->pid);
    if (sig)
        fprintf(stderr, "killed by signal %d (%s)%s\n", sig,
                sig == SIGKILL ? "out of memory?" : strsignal(sig), sequel);
    else if (j->activity && activity_of(j, i)->reason[0])
        output_line(stderr, "ended with %.*s%s", (int)sizeof j->activity->reason,
                    activity_of(j, i)->reason, sequel);
    else
        fprintf(stderr, "exited with code %d%s\n", r->code, sequel);
    return r->ended ? r->code : 1;
}

/* Takes one ended process, a rank or another; false: there is none. */
static bool reap_one(launch_job *j)
{
    siginfo_t info = {0};
    if (waitid(P_ALL, 0, &info, WEXITED | WNOHANG | WNOWAIT) || !info.si_pid) return false;
    const int i = rank_of(j, info.si_pid);
    /* What it left in its group ends now: until the leader is reaped the group's number cannot be
     * another's. */
    if (i >= 0) {
        kill(-info.si_pid, SIGKILL);
        j->groups[i] = 0;
    }
    waitpid(info.si_pid, NULL, 0);
    if (info.si_pid == j->relay) j->relay = 0;
    if (i < 0) return true;
    j->ranks[i].ended = true;
    const bool exited = info.si_code == CLD_EXITED;
    j->ranks[i].code = exited ? info.si_status : TOOL_SIGNAL + info.si_status;
    j->ranks[i].signal = exited ? 0 : info.si_status;
    if (j->activity) activity_of(j, i)->end = exited ? -1 - info.si_status : info.si_status;
    j->alive--;
    launch_output_drain(j, i, true);
    return true;
}

/* How likely a rank is the first cause: one that failed because of another rank is not. */
enum { NO_CAUSE, SUFFERS, ENDS_SOON, EXITED, KILLED };

static int cause_of_end(const launch_job *j, int i)
{
    const launch_rank *r = &j->ranks[i];
    const hki_launcher_record *a = j->activity ? activity_of(j, i) : &(hki_launcher_record){0};
    if (r->ended && (r->code == 0 || r->tolerated)) return NO_CAUSE;
    if (a->suffers) return r->ended ? SUFFERS : NO_CAUSE;
    if (!r->ended) return a->reason[0] ? ENDS_SOON : NO_CAUSE;
    return r->signal ? KILLED : EXITED;
}

/* Of ranks that die together each is named, but not those that end as they were asked to. */
static void name_killed(launch_job *j)
{
    for (int i = 0; i < j->o->ranks && !j->killed; i++)
        if (!j->ranks[i].named && cause_of_end(j, i) == KILLED &&
            j->ranks[i].code != TOOL_SIGNAL + j->asked)
            report_end(j, i, "");
}

/* Names the rank that is the first cause, and ends the others. That one gets a moment to end itself
 * if others, which suffer from it, end before. */
static void blame(launch_job *j)
{
    int first = 0;
    for (int i = 1; i < j->o->ranks; i++)
        if (cause_of_end(j, i) > cause_of_end(j, first)) first = i;
    const int cause = cause_of_end(j, first);
    if (cause > NO_CAUSE && !j->ending) {
        if (cause < EXITED && j->alive && launch_clock_us() < j->blame_us) {
            if (j->blame_us == UINT64_MAX) j->blame_us = launch_clock_us() + LAUNCH_BLAME_US;
            return;
        }
        const int code = report_end(j, first, "");
        end_job(j, cause == SUFFERS && j->tolerated_code ? j->tolerated_code : code, SIGTERM);
    }
    j->blame_us = UINT64_MAX;
    name_killed(j);
}

/* ---- --min-ranks and --respawn */

static bool is_member(const launch_job *j, int i)
{
    return !launch_is_replacement(j, i) || launch_status_has_joined(j, i);
}

static bool is_running_member(const launch_job *j, int i)
{
    return !j->ranks[i].ended && !j->ranks[i].code && is_member(j, i);
}

/* Counts the members that are running, and those that have finished. */
static void count_members(const launch_job *j, int *running, int *finished)
{
    *running = *finished = 0;
    for (int i = 0; i < j->o->ranks; i++)
        if (!j->ranks[i].code && is_member(j, i)) ++*(j->ranks[i].ended ? finished : running);
}

/* Returns how many ranks may yet join the job through its members on other hosts. */
static int count_joining(const launch_job *j, int finished)
{
    int waiting = 0, failed = 0;
    for (int i = 0; j->relay && !finished && i < j->o->ranks; i++) {
        waiting += !j->ranks[i].ended && !is_member(j, i);
        failed += j->ranks[i].code && !j->ranks[i].tolerated;
    }
    const int respawns = j->o->max_respawns - j->respawns;
    return waiting + (failed < respawns ? failed : respawns);
}

static void respawn(launch_job *j, int i)
{
    const launch_rank failed = j->ranks[i];
    j->ranks[i] = (launch_rank){.slot = j->o->ranks + j->respawns++,
                                .out = {{.fd = -1}, {.fd = -1}}};
    if (launch_start(j, i)) return;
    fprintf(stderr, "%s: cannot start a replacement for rank %d: %s\n", j->o->name,
            j->first_rank + i, strerror(errno));
    launch_output_drain(j, i, true);
    j->ranks[i] = failed;
}

static void tolerate(launch_job *j, int i, int remaining, bool continues)
{
    const bool replace = continues && j->respawns < j->o->max_respawns;
    char sequel[96];
    snprintf(sequel, sizeof sequel, "; %d of %d ranks remain%s", remaining, j->o->ranks,
             replace                           ? ", starting a replacement"
             : continues && j->o->max_respawns ? ", --max-respawns is reached"
                                               : "");
    if (cause_of_end(j, i) > SUFFERS && is_member(j, i)) j->tolerated_code = j->ranks[i].code;
    launch_rank *r = &j->ranks[i];
    r->tolerated = true;
    j->failures[j->nfailures++] = (launch_failure){j->first_rank + i, r->slot, r->code, r->pid};
    report_end(j, i, sequel);
    if (replace) respawn(j, i);
}

/* A replacement counts during its join, so a failed join can leave too few ranks without a new
 * failure for blame(). */
static void end_without_enough_ranks(launch_job *j)
{
    for (int i = 0; i < j->o->ranks; i++)
        if (j->ranks[i].code && !j->ranks[i].tolerated) return;
    fprintf(stderr, "%s: fewer than %d ranks remain\n", j->o->name, j->o->min_ranks);
    end_job(j, j->tolerated_code ? j->tolerated_code : TOOL_COMMUNICATOR, SIGTERM);
}

/* Until the others have ended, such a rank may resume and join again. It gets no SIGTERM, because a
 * handler could write a checkpoint of its outdated state. */
static void kill_stopped_ranks(launch_job *j)
{
    for (int i = 0; i < j->o->ranks; i++)
        if (is_running_member(j, i) &&
            !(activity_of(j, i)->excluded && launch_status_is_stopped(j, i)))
            return;
    for (int i = 0; i < j->o->ranks; i++) {
        launch_rank *r = &j->ranks[i];
        if (!is_running_member(j, i)) continue;
        fprintf(stderr, "%s: rank %d (pid %d) is stopped, and a shrink has excluded it: killed\n",
                j->o->name, j->first_rank + i, (int)r->pid);
        r->named = r->tolerated = true;
        r->code = TOOL_SIGNAL + SIGKILL;
        kill(-r->pid, SIGKILL);
    }
}

/* Takes the failures that the job can survive, and leaves the others to blame(). Without the rank,
 * the others could never create their first communicator. */
static void tolerate_failures(launch_job *j)
{
    if (!j->o->min_ranks || j->ending) return;
    int running, finished;
    kill_stopped_ranks(j);
    count_members(j, &running, &finished);
    const int joining = count_joining(j, finished);
    if (running + finished + joining < j->o->min_ranks) return end_without_enough_ranks(j);
    for (int i = 0; i < j->o->ranks; i++)
        if (j->ranks[i].code && !launch_is_replacement(j, i) && !launch_status_has_joined(j, i))
            return;
    for (int i = 0; i < j->o->ranks; i++)
        if (j->ranks[i].code && !j->ranks[i].tolerated)
            tolerate(j, i, running + finished, running || joining);
    if (!running && !joining && j->alive) end_job(j, TOOL_OK, SIGTERM); /* nobody can admit them */
}

static void update_relay(const launch_job *j)
{
    bool has_member = false;
    for (int i = 0; j->relay && i < j->o->ranks; i++)
        has_member |= is_running_member(j, i) && !activity_of(j, i)->excluded;
    if (j->relay) *j->has_member = has_member;
}

/* No signal tells that a replacement's join has failed after the last member has ended, or that an
 * excluded rank has stopped behind a wrapper. */
static bool needs_polling(const launch_job *j)
{
    return j->o->min_ranks && (j->respawns || j->o->joins || j->alive < j->o->ranks);
}

/* ---- The loop */

static void on_signals(launch_job *j)
{
    struct signalfd_siginfo s;
    while (read(j->signals, &s, sizeof s) == (ssize_t)sizeof s) {
        switch (s.ssi_signo) {
        case SIGCHLD:
            while (reap_one(j)) {
            }
            tolerate_failures(j);
            blame(j);
            break;
        case SIGQUIT:
            launch_status_print(j, stderr);
            break;
        case SIGTSTP:
            on_pause(j);
            break;
        default:
            on_stop_signal(j, (int)s.ssi_signo);
            break;
        }
    }
}

static void on_time(launch_job *j)
{
    const uint64_t now = launch_clock_us();
    if (now >= j->limit_us) {
        j->limit_us = UINT64_MAX;
        j->broken_off = true;
        fprintf(stderr, "%s: time limit of %g s passed\n", j->o->name,
                (double)j->o->timeout_us / 1e6);
        launch_status_print(j, stderr);
        launch_flight_note_interrupt(j);
        end_job(j, TOOL_TIME_LIMIT, SIGTERM);
    }
    if (now >= j->blame_us) blame(j);
    if (needs_polling(j)) tolerate_failures(j);
    if (now >= j->kill_us) {
        fprintf(stderr, "%s: %d of %d ranks did not end within %u s: killed\n", j->o->name,
                j->alive, j->o->ranks, (unsigned)(j->grace_us / 1000000U));
        kill_all(j);
    }
}

static int poll_ms(const launch_job *j)
{
    const uint64_t now = launch_clock_us();
    uint64_t next = hki_min(hki_min(j->limit_us, j->kill_us), j->blame_us);
    if (needs_polling(j) && now + JOIN_POLL_US < next) next = now + JOIN_POLL_US;
    if (next == UINT64_MAX) return -1;
    return next <= now ? 0 : next - now > 3600000000u ? 3600000 : (int)((next - now) / 1000 + 1);
}

static void watch(launch_job *j)
{
    const int n = j->o->ranks;
    while (j->alive) {
        j->polls[0] = (struct pollfd){.fd = j->signals, .events = POLLIN};
        for (int k = 0; k < 2 * n; k++)
            j->polls[1 + k] = (struct pollfd){.fd = j->ranks[k / 2].out[k % 2].fd,
                                              .events = POLLIN};
        if (launch_clock_poll(j->polls, (nfds_t)(j->o->prefix ? 1 + 2 * n : 1), poll_ms(j)) < 0 &&
            errno != EINTR)
            break;
        for (int i = 0; j->o->prefix && i < n; i++)
            launch_output_drain(j, i, false);
        on_signals(j);
        on_time(j);
        update_relay(j);
    }
}

/* ---- Begin and end */

/* From here on signals are read, not delivered; ranks get the old mask back. Those a shell made us
 * ignore in the background are still ours to forward; an ignored hangup (nohup) stays ignored. */
static void take_signals(launch_job *j, sigset_t *old)
{
    static const int taken[] = {SIGCHLD, SIGINT, SIGTERM, SIGQUIT, SIGTSTP, SIGHUP};
    sigset_t set;
    sigemptyset(&set);
    for (unsigned i = 0; i < sizeof taken / sizeof *taken; i++) {
        struct sigaction now;
        sigaction(taken[i], NULL, &now);
        if (taken[i] == SIGHUP && now.sa_handler == SIG_IGN) continue;
        signal(taken[i], SIG_DFL);
        sigaddset(&set, taken[i]);
    }
    sigprocmask(SIG_BLOCK, &set, old);
    j->signals = signalfd(-1, &set, SFD_CLOEXEC | SFD_NONBLOCK);
}

static void name_job(launch_job *j)
{
    unsigned char random[16];
    if (getrandom(random, sizeof random, 0) != (ssize_t)sizeof random)
        memcpy(random, &(uint64_t[2]){hki_now_ns(), (uint64_t)getpid()}, sizeof random);
    for (int i = 0; i < 16; i++)
        snprintf(j->id + 2 * i, 3, "%02x", random[i]);
}

/* Where torch.distributed and others that read MASTER_ADDR meet: next to hocket's own port, or on a
 * port free now. */
static int find_master_port(const launch_options *o)
{
    if (o->addr) {
        const long port = strtol(o->port, NULL, 10);
        return port > 0 && port < 65535 ? (int)port + 1 : 0;
    }
    struct sockaddr_in a = {.sin_family = AF_INET, .sin_addr.s_addr = htonl(INADDR_LOOPBACK)};
    socklen_t n = sizeof a;
    const int s = socket(AF_INET, SOCK_STREAM | SOCK_CLOEXEC, 0);
    const bool found = s >= 0 && !bind(s, (struct sockaddr *)&a, n) &&
                       !getsockname(s, (struct sockaddr *)&a, &n);
    if (s >= 0) close(s);
    return found ? ntohs(a.sin_port) : 0;
}

static void say_settings(const launch_job *j)
{
    const launch_options *o = j->o;
    if (!o->verbose && !o->prefix) return;
    if (!getenv("OMP_NUM_THREADS"))
        fprintf(stderr, "%s: OMP_NUM_THREADS=%d for each rank (unset before)\n", o->name,
                launch_cpus_threads(j->cpus));
    if (!o->verbose) return;
    const int first = j->first_rank, last = first + o->ranks - 1, all = launch_job_ranks(o);
    fprintf(stderr, "%s: ranks %d to %d of %d, %s %s\n", o->name, first, last, all,
            o->addr ? "meeting at" : "job", o->addr ? o->addr : j->id);
}

char *launch_self(void)
{
    static char self[4096];
    if (readlink("/proc/self/exe", self, sizeof self - 1) <= 0)
        tool_fail(TOOL_COMMUNICATOR, "/proc/self/exe: %s", strerror(errno));
    return self;
}

int launch(const launch_options *o)
{
    sigset_t old;
    launch_job j = {.o = o,
                    .first_rank = o->node * o->ranks,
                    .code = -1,
                    .started_ns = hki_now_ns(),
                    .limit_us = UINT64_MAX,
                    .blame_us = UINT64_MAX,
                    .kill_us = UINT64_MAX,
                    .signaled_us = UINT64_MAX};
    j.ranks = tool_alloc((size_t)o->ranks * sizeof *j.ranks);
    j.failures = tool_alloc((size_t)(o->ranks + o->max_respawns) * sizeof *j.failures);
    j.polls = tool_alloc((size_t)(1 + 2 * o->ranks) * sizeof *j.polls);
    for (int i = 0; i < o->ranks; i++)
        j.ranks[i] = (launch_rank){.slot = i, .out = {{.fd = -1}, {.fd = -1}}};
    j.cpus = launch_cpus_new(o->ranks, !o->unbound);
    name_job(&j);
    j.master_port = find_master_port(o);
    launch_activity_open(&j);
    if (o->min_ranks && !j.activity)
        tool_fail(TOOL_COMMUNICATOR, "--min-ranks needs a memfd: raise `ulimit -f`");
    say_settings(&j);
    take_signals(&j, &old);
    if (!launch_join_dir_create(&j)) return TOOL_COMMUNICATOR;
    launch_clock_start();
    if (j.signals < 0 || !launch_relay_start(&j) || pipe2(j.exec_error, O_CLOEXEC | O_NONBLOCK) ||
        !launch_keep(&j)) {
        fprintf(stderr, "%s: %s\n", o->name, strerror(errno));
        launch_join_dir_remove(&j);
        return TOOL_COMMUNICATOR;
    }
    fflush(NULL);
    for (int i = 0; i < o->ranks && j.code < 0; i++) {
        if (launch_start(&j, i)) continue;
        fprintf(stderr, "%s: cannot start rank %d: %s\n", o->name, j.first_rank + i,
                strerror(errno));
        end_job(&j, TOOL_COMMUNICATOR, SIGTERM);
    }
    if (o->timeout_us) j.limit_us = launch_clock_us() + o->timeout_us;
    watch(&j);
    if (j.relay && !kill(j.relay, SIGKILL)) waitpid(j.relay, NULL, 0);
    launch_keep_end(&j);
    sigprocmask(SIG_SETMASK, &old, NULL);
    if (j.code <= TOOL_OK) j.code = launch_check_failures(&j);
    free(j.failures);
    free(j.ranks);
    free(j.polls);
    free(j.cpus);
    return j.code;
}

int launch_command(int ranks, const char *option, int argc, char **argv)
{
    char **args = tool_alloc((size_t)(argc + 3) * sizeof *args);
    args[0] = launch_self();
    args[1] = argv[0] + strlen("hocket ");
    args[2] = (char *)option;
    memcpy(args + 3, argv + 1, (size_t)(argc - 1) * sizeof *args);
    const int code = launch(
        &(launch_options){.name = argv[0], .ranks = ranks, .nodes = 1, .argv = args});
    free(args);
    return code;
}
