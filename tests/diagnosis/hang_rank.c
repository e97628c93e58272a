/* SPDX-License-Identifier: Apache-2.0
 *
 * A training loop in which one rank misbehaves at step 20.
 *     hang_rank FAULT RANK
 * Every rank prints "ready RANK PID" just before that step. */
#include <hocket/hocket.h>

#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

#define FAULTY_STEP 20

static hk_comm *world, *copy;
static int rank, ranks;
static const char *fault = "";
static float data[1 << 18];

static void check(hk_status status)
{
    if (!status) return;
    fprintf(stderr, "%s\n", hk_last_error(world));
    hk_comm_destroy(copy);
    hk_comm_destroy(world);
    exit(3);
}

static int is(const char *name) { return strcmp(fault, name) == 0; }

static void exchange(void)
{
    const int next = (rank + 1) % ranks, previous = (rank + ranks - 1) % ranks;
    hk_options tagged = HK_OPTIONS_INIT;
    tagged.tag = is("tag") ? 7 : 0;
    if (rank) check(hk_recv(data, 4, HK_F32, previous, world, NULL, NULL));
    if (!is("no_send")) check(hk_send(data, 4, HK_F32, next, world, &tagged, NULL));
    if (!rank) check(hk_recv(data, 4, HK_F32, previous, world, NULL, NULL));
}

static void step(void)
{
    if (is("die")) raise(SIGKILL);
    if (is("stop")) raise(SIGSTOP);
    if (is("late")) pause();
    if (is("fail")) {
        hk_fail("bad batch");
        exit(1);
    }
    if (is("order")) check(hk_barrier(copy, NULL, NULL));
    check(hk_all_reduce(data, data, is("count") ? 99 : 100, HK_F32, HK_SUM, world, NULL, NULL));
    if (!is("skip")) check(hk_broadcast(data, data, 10, HK_F32, 0, world, NULL, NULL));
    check(hk_all_reduce(data, data, 1, HK_F32, HK_MAX, world, NULL, NULL));
    exchange();
    check(hk_barrier(world, NULL, NULL));
    check(hk_barrier(copy, NULL, NULL));
}

/* Rank r computes (r + 1) * 10 ms per step. */
static void run_for_ever(void)
{
    for (;;) {
        usleep((useconds_t)(rank + 1) * 10000);
        check(hk_all_reduce(data, data, sizeof data / sizeof *data, HK_F32, HK_SUM, world, NULL,
                            NULL));
    }
}

/* The odd ranks are late. Rank 2 needs rank 1, but not rank 3. */
static void wait_in_scan(void)
{
    if (rank % 2 == 0) check(hk_scan(data, data, 5, HK_F32, HK_SUM, world, NULL, NULL));
    pause();
}

int main(int argc, char **argv)
{
    if (argc != 3) return 2;
    check(hk_comm_create_env(&world, NULL));
    rank = hk_comm_rank(world);
    ranks = hk_comm_ranks(world);
    check(hk_comm_split(world, 0, rank, &copy));
    /* A receive that stays pending must not hide the call that blocks. */
    static float message;
    hk_request *early;
    hk_options tagged = HK_OPTIONS_INIT;
    tagged.tag = 99;
    check(hk_recv(&message, 1, HK_F32, (rank + ranks - 1) % ranks, world, &tagged, &early));
    for (int i = 0; i < FAULTY_STEP; i++)
        step();
    printf("ready %d %d\n", rank, (int)getpid());
    fflush(stdout);
    if (strcmp(argv[1], "loop") == 0) run_for_ever();
    if (strcmp(argv[1], "scan") == 0) wait_in_scan();
    if (rank == strtol(argv[2], NULL, 10)) fault = argv[1];
    if (is("exit") || is("error")) return is("error") ? 5 : 0;
    for (int i = 0; i < 100; i++)
        step();
    check(hk_send(data, 1, HK_F32, (rank + 1) % ranks, world, &tagged, NULL));
    check(hk_wait(&early));
    check(hk_comm_destroy(copy));
    return hk_comm_destroy(world) != HK_OK;
}
