/* SPDX-License-Identifier: Apache-2.0
 *
 * For tests: ranks as processes. Each rank is a child of the test; it reports by its exit code, and
 * by a line that it sends through a pipe. */
#ifndef TEST_PROCESSES_H
#define TEST_PROCESSES_H

#include "algo/algo.h"
#include "launch_env.h"
#include "test.h"

#include <fcntl.h>
#include <hocket/hocket.h>
#include <signal.h>
#include <stdatomic.h>
#include <sys/uio.h>
#include <time.h>

#define MAX 16
enum { FINE = 0, FAILED = 9 };

typedef struct world {
    int ranks;
    pid_t pid[MAX];
    int code[MAX]; /* exit code, or -signal */
    char said[MAX][700];
    double seconds;
} world;

typedef int (*body)(int rank, int ranks, int out);

static inline double now(void)
{
    struct timespec t;
    clock_gettime(CLOCK_MONOTONIC, &t);
    return (double)t.tv_sec + (double)t.tv_nsec / 1e9;
}

static inline void say(int out, const char *format, ...)
{
    char line[700];
    va_list args;
    va_start(args, format);
    const int n = vsnprintf(line, sizeof line, format, args);
    va_end(args);
    if (write(out, line, (size_t)(n < (int)sizeof line ? n : (int)sizeof line - 1)) < 0) _exit(99);
}

static int pipes[MAX];
static atomic_int *arrivals; /* in await_all_ranks, of the latest job */

static inline void start(world *w, int ranks, body run)
{
    static int job;
    char name[64];
    memset(w, 0, sizeof *w);
    w->ranks = ranks;
    snprintf(name, sizeof name, "test-%d-%d", (int)getpid(), ++job);
    if (!arrivals) arrivals = map_shared(sizeof *arrivals);
    atomic_store(arrivals, 0);
    w->seconds = now();
    for (int r = 0; r < ranks; r++) {
        int p[2];
        assert_int_equal(pipe2(p, O_CLOEXEC), 0);
        pipes[r] = p[0];
        w->pid[r] = fork();
        if (w->pid[r] == 0) {
            alarm(180); /* a hang is a failure, not a hang of the tests */
            setenv("HOCKET_JOB", name, 1);
            set("HOCKET_RANK", r);
            set("HOCKET_RANKS", ranks);
            _exit(run(r, ranks, p[1]));
        }
        close(p[1]);
    }
}

/* A barrier that does not use hocket. Call it before a planned failure, which would also fail the
 * previous call on a rank that has yet to finish it. */
static inline void await_all_ranks(int ranks)
{
    const int complete = (atomic_fetch_add(arrivals, 1) / ranks + 1) * ranks;
    while (atomic_load(arrivals) < complete)
        usleep(200);
}

static inline void finish(world *w)
{
    for (int r = 0; r < w->ranks; r++) {
        w->code[r] = exit_code(w->pid[r]);
        for (ssize_t n, at = 0;
             (n = read(pipes[r], w->said[r] + at, sizeof w->said[r] - 1 - (size_t)at)) > 0;)
            at += n;
        close(pipes[r]);
    }
    w->seconds = now() - w->seconds;
}

static inline void hear(int rank, char *line, size_t n) /* the next thing rank says */
{
    const ssize_t got = read(pipes[rank], line, n - 1);
    line[got > 0 ? got : 0] = 0;
}

/* Starts a job, and returns when each rank has said its first line. */
static inline void start_and_hear(world *w, int ranks, body run)
{
    char line[64];
    start(w, ranks, run);
    for (int r = 0; r < ranks; r++)
        hear(r, line, sizeof line);
}

static inline void expect(const world *w, int rank, int code, const char *text)
{
    if (w->code[rank] != code || (text && !strstr(w->said[rank], text)))
        fail_msg("rank %d of %d ended with %d (wanted %d) and said '%s' (wanted '%s')", rank,
                 w->ranks, w->code[rank], code, w->said[rank], text ? text : "");
}

static inline void expect_others(const world *w, int except, int code, const char *text)
{
    for (int r = 0; r < w->ranks; r++)
        if (r != except) expect(w, r, code, text);
}

static inline void expect_all(const world *w, int code, const char *text)
{
    expect_others(w, -1, code, text);
}

static inline void run_world(world *w, int ranks, body run)
{
    start(w, ranks, run);
    finish(w);
}

/* Runs a job in which every rank must end with `code`, and say `text` unless that is NULL. */
static inline void expect_job(int ranks, body run, int code, const char *text)
{
    world w;
    run_world(&w, ranks, run);
    expect_all(&w, code, text);
}

/* Runs a job over shared memory, then over TCP. All ranks but `victim` (-1: none) must end with
 * FINE, and say `text` unless that is NULL. */
static inline void expect_survivors(int ranks, body run, int victim, const char *text)
{
    world w;
    for (int tcp = 0; tcp < 2; tcp++) {
        setenv("HOCKET_TRANSPORT", tcp ? test_network() : "auto", 1);
        run_world(&w, ranks, run);
        unsetenv("HOCKET_TRANSPORT");
        expect_others(&w, victim, FINE, text);
    }
}

/* Says the last error of `comm`, which may be NULL. Returns FAILED. */
static inline int say_error(int out, const hk_comm *comm)
{
    say(out, "%s", hk_last_error(comm));
    return FAILED;
}

/* Ends the rank with the communicator's last error unless the call succeeds. */
#define TRY(comm, call) ((call) == HK_OK ? (void)0 : _exit(say_error(out, comm)))

/* Ends the rank with the last error of the variable `comm` unless the condition holds. */
#define REQUIRE(x) ((x) ? (void)0 : fail_rank(comm, #x, __LINE__))
static inline _Noreturn void fail_rank(const hk_comm *comm, const char *what, int line)
{
    fprintf(stderr, "line %d: %s: %s\n", line, what, hk_last_error(comm));
    _exit(FAILED);
}

static inline hk_comm *join(int out)
{
    hk_comm *comm;
    TRY(NULL, hk_comm_create_env(&comm, NULL));
    return comm;
}

/* Tries CMA on the parent process: Yama restricts that as it does a read of another rank. */
static inline int read_parent(int rank, int ranks, int out)
{
    const struct iovec bytes = {pipes, sizeof *pipes};
    return process_vm_readv(getppid(), &bytes, 1, &bytes, 1, 0) < 0 ? FAILED : FINE;
}

static inline void skip_without_cma(void)
{
    world w;
    run_world(&w, 1, read_parent);
    SKIP_IF(w.code[0] == FAILED, "this machine denies process_vm_readv");
}

static inline int say_status(hk_comm *comm, hk_status status, int out)
{
    say(out, "%s %s", hk_status_name(status), hk_last_error(comm));
    hk_comm_destroy(comm);
    return FINE;
}

#endif
