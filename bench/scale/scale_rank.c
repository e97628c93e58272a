/* SPDX-License-Identifier: Apache-2.0
 * A rank of bench/scale/run. Prints an empty line, starts when its standard input ends, and prints
 * its measurements as "name value" lines. With an argument it measures only the start-up. */
#include "frame_count.h"

#include <hocket/hocket.h>

#include <glob.h>
#include <stdbool.h>
#include <stdio.h>
#include <stdlib.h>
#include <unistd.h>

typedef enum workload {
    IDLE,         /* no rank makes a call */
    LOOP,         /* small all_reduces, back to back */
    STRAGGLER,    /* all ranks wait in an all_reduce for rank 1 */
    EX_STRAGGLER, /* they wait for rank 2; run it after STRAGGLER, whose connections remain */
    ONE_WAITS,    /* rank 0 waits for a message from rank 1, and the others make no call */
    WORKLOADS
} workload;

/* Runs a workload on all ranks. Returns this rank's control frames per second, or -1 on failure. */
static double heartbeat_rate(hk_comm *comm, workload w)
{
    const int rank = hk_comm_rank(comm);
    uint64_t now_us = clock_us(CLOCK_MONOTONIC);
    if (hk_all_reduce(&now_us, &now_us, 1, HK_U64, HK_MAX, comm, NULL, NULL)) return -1;
    control_frames = 0;
    /* The first straggler makes all ranks connect to it, which takes seconds on shared CPUs. */
    window_begin_us = now_us + (w == STRAGGLER ? 4 : 1) * (uint64_t)WARM_UP_US;
    const uint64_t end_us = window_begin_us + WINDOW_US;
    const bool sleeps = w == IDLE || (w == STRAGGLER && rank == 1) ||
                        (w == EX_STRAGGLER && rank == 2) || (w == ONE_WAITS && rank != 0);
    while (sleeps && clock_us(CLOCK_MONOTONIC) < end_us)
        usleep(100000);
    if (w == ONE_WAITS && rank == 0 && hk_recv(&now_us, 1, HK_U64, 1, comm, NULL, NULL)) return -1;
    if (w == ONE_WAITS && rank == 1 && hk_send(&now_us, 1, HK_U64, 0, comm, NULL, NULL)) return -1;
    do {
        now_us = clock_us(CLOCK_MONOTONIC);
        if (hk_all_reduce(&now_us, &now_us, 1, HK_U64, HK_MAX, comm, NULL, NULL)) return -1;
    } while (now_us < end_us);
    return (double)control_frames * 1e6 / WINDOW_US;
}

static bool print_footprint(const char *when)
{
    glob_t fds;
    char line[256];
    unsigned sockets = 0;
    if (glob("/proc/self/fd/*", 0, NULL, &fds)) return false;
    for (size_t i = 0; i < fds.gl_pathc; i++)
        sockets += readlink(fds.gl_pathv[i], line, 7) == 7 && !memcmp(line, "socket:", 7);
    globfree(&fds);
    printf("%s_sockets %u\n", when, sockets);
    FILE *status = fopen("/proc/self/status", "r");
    while (status && fgets(line, sizeof line, status))
        if (!strncmp(line, "RssAnon:", 8)) printf("%s_kib %ld\n", when, strtol(line + 8, NULL, 10));
    return status && !fclose(status);
}

static bool measure_steady_state(hk_comm *comm)
{
    static const char *const names[WORKLOADS] = {"idle", "loop", "straggler", "ex_straggler",
                                                 "one_waits"};
    for (workload w = 0; w < WORKLOADS; w++) {
        const double rate = heartbeat_rate(comm, w);
        if (rate < 0 || !print_footprint(names[w])) return false;
        printf("%s_frames %g\n", names[w], rate);
    }
    return true;
}

int main(int argc, char **argv)
{
    hk_comm *comm = NULL;
    if (puts("") < 0 || fflush(stdout) || getchar() != EOF) return 1;
    const uint64_t begin_us = clock_us(CLOCK_MONOTONIC);
    const uint64_t cpu_us = clock_us(CLOCK_PROCESS_CPUTIME_ID);
    bool ok = !hk_comm_create_env(&comm, NULL);
    printf("wall_ms %g\n", (double)(clock_us(CLOCK_MONOTONIC) - begin_us) / 1e3);
    printf("cpu_ms %g\n", (double)(clock_us(CLOCK_PROCESS_CPUTIME_ID) - cpu_us) / 1e3);
    printf("sent_kib %g\n", (double)sent_bytes / 1024);
    ok = ok && (argc > 1 || measure_steady_state(comm));
    if (!ok) fprintf(stderr, "%s\n", hk_last_error(comm));
    return !ok || hk_comm_destroy(comm);
}
