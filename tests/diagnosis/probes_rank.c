/* SPDX-License-Identifier: Apache-2.0
 *
 * probes_rank [--wait]: two ranks make one call of each kind that profilers must see, each kind in
 * a span. Rank 0 prints its pid first; with --wait it then waits for SIGUSR1. */
#include <hocket/hocket.h>

#include <pthread.h>
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <unistd.h>

#define EXPECT(status, call) expect(status, call, #call)
#define OK(call) EXPECT(HK_OK, call)

static hk_comm *comm;
static int rank;
static float in[1024], out[1024];

static void expect(hk_status wanted, hk_status got, const char *call)
{
    if (got == wanted) return;
    fprintf(stderr, "%s: %s, not %s\n", call, hk_status_name(got), hk_status_name(wanted));
    exit(1);
}

static void blocking(void)
{
    for (int i = 0; i < 3; i++) /* repeated calls take a shorter path */
        OK(hk_all_reduce(in, out, 2, HK_F32, HK_SUM, comm, NULL, NULL));
    OK(hk_span_begin(comm, "inner"));
    OK(hk_broadcast(in, in, 100, HK_F32, 1, comm, NULL, NULL));
    OK(hk_span_end(comm));
}

static hk_event *ready;
static hk_request *requests[2];

static void *complete(void *unused)
{
    OK(hk_event_record(ready));
    OK(hk_wait_all(requests, 2));
    return NULL;
}

/* Neither operation can start before the second thread does. */
static void nonblocking(void)
{
    OK(hk_event_create(&ready));
    const hk_options options = {.size = sizeof options, .after = &ready, .after_count = 1};
    OK(hk_all_reduce(in, in, 1024, HK_F32, HK_SUM, comm, &options, &requests[0]));
    OK(hk_all_reduce(out, out, 512, HK_F32, HK_SUM, comm, &options, &requests[1]));
    pthread_t thread;
    if (pthread_create(&thread, NULL, complete, NULL) || pthread_join(thread, NULL)) exit(1);
    hk_event_destroy(ready);
}

static void point_to_point(void)
{
    if (rank == 0) OK(hk_send(in, 3, HK_F32, 1, comm, NULL, NULL));
    OK(hk_recv(out, rank ? 3 : 4, HK_F32, !rank, comm, NULL, NULL));
    if (rank == 1) OK(hk_send(in, 4, HK_F32, 0, comm, NULL, NULL));
}

static void grouped(void)
{
    OK(hk_group_start(comm));
    for (size_t i = 0; i < 2; i++) {
        OK(hk_send(in, 5, HK_F32, !rank, comm, NULL, NULL));
        OK(hk_recv(out + 5 * i, 5, HK_F32, !rank, comm, NULL, NULL));
    }
    OK(hk_group_end(comm, NULL));
}

static hk_comm *second;

/* Rank 1 makes no call on the second communicator. */
static void failing(void)
{
    if (rank == 0) {
        const hk_options options = {.size = sizeof options, .timeout_us = 20000};
        EXPECT(HK_INVALID, hk_broadcast(in, in, 1, HK_F32, 2, second, NULL, NULL));
        OK(hk_recv(out, 6, HK_F32, 1, second, NULL, &requests[0]));
        EXPECT(HK_TIMEOUT, hk_all_reduce(in, in, 7, HK_F32, HK_SUM, second, &options, NULL));
        EXPECT(HK_TIMEOUT, hk_wait(&requests[0]));
    }
    OK(hk_barrier(comm, NULL, NULL));
}

static void in_span(const char *name, void (*calls)(void))
{
    OK(hk_span_begin(comm, name));
    calls();
    OK(hk_span_end(comm));
}

int main(int argc, char **argv)
{
    sigset_t resume;
    sigemptyset(&resume);
    sigaddset(&resume, SIGUSR1);
    sigprocmask(SIG_BLOCK, &resume, NULL);
    OK(hk_comm_create_env(&comm, NULL));
    OK(hk_comm_create_group(comm, (int[]){0, 1}, 2, 0, &second));
    rank = hk_comm_rank(comm);
    if (rank == 0) {
        int received;
        dprintf(STDOUT_FILENO, "pid %d\n", (int)getpid());
        if (argc > 1) sigwait(&resume, &received);
    }
    in_span("blocking", blocking);
    in_span("nonblocking", nonblocking);
    in_span("point-to-point", point_to_point);
    in_span("grouped", grouped);
    in_span("failing", failing);
    hk_span_end(comm); /* without a begin, which is an error only with statistics */
    hk_comm_destroy(second);
    OK(hk_comm_destroy(comm));
    return 0;
}
