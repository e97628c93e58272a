/* SPDX-License-Identifier: Apache-2.0
 *
 * A rank that runs checked all_reduces of many sizes, in ordinary memory and in that of
 * hk_mem_alloc. Half-way, the last rank injects a fault. Prints one line: its traffic, or its
 * error.
 *
 * usage: rdma_rank STEPS [kill|pause|fork|fork-kill]
 *        rdma_rank STEPS run PROGRAM ARGUMENT...   afterwards, all ranks make new connections */
#include <hocket/hocket.h>
#include <inttypes.h>
#include <signal.h>
#include <stdbool.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/wait.h>
#include <unistd.h>

enum { MAX_COUNT = 200000, PAUSE_S = 5, ORPHAN_S = 60, ERROR_CODE = 3 };

static int32_t ordinary[MAX_COUNT];

static bool sum(hk_comm *comm, int32_t *data, size_t count, int step)
{
    const int rank = hk_comm_rank(comm), ranks = hk_comm_ranks(comm);
    for (size_t i = 0; i < count; i++)
        data[i] = (int32_t)i + step * rank;
    if (hk_all_reduce(data, data, count, HK_I32, HK_SUM, comm, NULL, NULL)) return false;
    for (size_t i = 0; i < count; i++)
        if (data[i] != (int32_t)i * ranks + step * ranks * (ranks - 1) / 2) {
            printf("rank %d: wrong element %zu in step %d\n", rank, i, step);
            exit(1);
        }
    return true;
}

/* The child lives until its parent closes the pipe, and keeps the device open meanwhile. */
static void fork_reader(const int32_t *shared, int gate[2])
{
    if (pipe(gate)) abort();
    if (fork()) return;
    close(gate[1]);
    const bool ended = read(gate[0], &(char){0}, 1) == 0;
    _exit(ended && *(const volatile int32_t *)&shared[MAX_COUNT - 1] ? 0 : 1);
}

static void inject(const char *fault, const int32_t *shared, int gate[2])
{
    if (!strcmp(fault, "fork")) fork_reader(shared, gate);
    if (!strcmp(fault, "pause")) {
        if (!fork()) {
            sleep(PAUSE_S);
            _exit(kill(getppid(), SIGCONT));
        }
        raise(SIGSTOP);
    }
    if (!strcmp(fault, "fork-kill") && !fork()) {
        close(STDOUT_FILENO);
        close(STDERR_FILENO);
        _exit((int)sleep(ORPHAN_S));
    }
    if (strstr(fault, "kill")) raise(SIGKILL);
}

/* Runs a command on the last rank, and continues on a duplicate that connects only afterwards. The
 * old communicator stays open and unused, since the command may break its connections. */
static bool run_and_reconnect(hk_comm **comm, char **command)
{
    hk_comm *copy;
    if (hk_comm_dup(*comm, &copy) || hk_barrier(*comm, NULL, NULL)) return false;
    *comm = copy;
    const int last = hk_comm_ranks(copy) - 1;
    int status = 1;
    if (hk_comm_rank(copy) == last) {
        if (!fork()) _exit(execvp(*command, command));
        wait(&status);
        if (status) exit(1);
    }
    return !hk_broadcast(&status, &status, 1, HK_I32, last, copy, NULL, NULL) &&
           sum(copy, ordinary, MAX_COUNT, 1);
}

static int report_error(hk_comm *comm)
{
    printf("%s\n", hk_last_error(comm));
    if (comm) hk_comm_destroy(comm);
    return ERROR_CODE;
}

int main(int argc, char **argv)
{
    static const size_t counts[] = {2, 1000, 20000, MAX_COUNT, 1};
    const int steps = argc > 1 ? (int)strtol(argv[1], NULL, 10) : 0;
    int gate[2] = {-1, -1}, child_status = 0;
    hk_comm *comm;
    int32_t *shared;
    if (hk_comm_create_env(&comm, NULL)) return report_error(NULL);
    if (hk_mem_alloc(comm, sizeof ordinary, (void **)&shared)) return report_error(comm);
    const int rank = hk_comm_rank(comm);
    for (int step = 0; step < steps; step++) {
        if (argc > 2 && step == steps / 2 && rank == hk_comm_ranks(comm) - 1)
            inject(argv[2], shared, gate);
        if (!sum(comm, step % 2 ? shared : ordinary, counts[step % 5], step))
            return report_error(comm);
    }
    if (argc > 3 && !run_and_reconnect(&comm, argv + 3)) return report_error(comm);
    if (gate[1] >= 0) close(gate[1]);
    wait(&child_status);
    hk_stats_t stats = {.size = sizeof stats};
    if ((steps && hk_barrier(comm, NULL, NULL)) || hk_stats(comm, &stats))
        return report_error(comm);
    printf("rank %d: correct; sent %" PRIu64 " by shm, %" PRIu64 " by %s\n", rank,
           stats.links[0].bytes_sent, stats.links[1].bytes_sent,
           stats.links[1].transport ? stats.links[1].transport : "nothing");
    return hk_comm_destroy(comm) ? report_error(NULL) : child_status != 0;
}
