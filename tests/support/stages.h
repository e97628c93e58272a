/* SPDX-License-Identifier: Apache-2.0
 *
 * For ranks as processes that send and receive: placements on hosts, numbered messages, and state
 * that the ranks and the test share outside the library. */
#ifndef TEST_STAGES_H
#define TEST_STAGES_H

#include "processes.h"

#include <stdatomic.h>

/* MIXED has three ranks or more, of which rank 2 is on another host. */
typedef enum placement { OVER_SHM, OVER_TCP, MIXED, PLACEMENTS } placement;

static placement placed;
static struct shared_state {
    atomic_int stage;
    atomic_long sent;
} * shared;

static inline void await_stage(int stage)
{
    while (atomic_load(&shared->stage) < stage)
        usleep(200);
}

static inline void next_stage(void) { atomic_fetch_add(&shared->stage, 1); }

static inline void start_placed(world *w, placement where, int ranks, body run)
{
    if (!shared) shared = map_shared(sizeof *shared);
    memset(shared, 0, sizeof *shared);
    placed = where;
    start(w, where == MIXED && ranks < 3 ? 3 : ranks, run);
}

/* The timeout only guards against hangs. */
static inline hk_comm *join_placed(int rank, size_t eager_limit, int out)
{
    hk_comm *comm;
    hk_config config = HK_CONFIG_INIT;
    config.timeout_us = 60000000;
    config.transport = placed == OVER_TCP ? test_network() : "auto";
    config.eager_limit = eager_limit;
    if (placed == MIXED) set("HOCKET_HOST_KEY", rank == 2);
    TRY(NULL, hk_comm_create_env(&comm, &config));
    return comm;
}

static inline int destroy(hk_comm *comm, int out)
{
    return hk_comm_destroy(comm) ? say_error(out, NULL) : FINE;
}

/* Waits until the rank has ended (WEXITED) or stopped (WSTOPPED), and leaves it to finish(). */
static inline void await_process(const world *w, int rank, int how)
{
    siginfo_t info;
    assert_int_equal(waitid(P_PID, (id_t)w->pid[rank], &info, how | WEXITED | WNOWAIT), 0);
}

static inline void expect_placed(world *w, int except, const char *text)
{
    static const char *const names[] = {"shared memory", "TCP", "mixed hosts"};
    finish(w);
    for (int r = 0; r < w->ranks; r++)
        if (r != except && (w->code[r] != FINE || (text && !strstr(w->said[r], text))))
            print_error("%s: rank %d: %s\n", names[placed], r, w->said[r]);
    expect_others(w, except, FINE, text);
}

static inline void expect_everywhere(int ranks, body run, const char *text)
{
    for (placement where = OVER_SHM; where < PLACEMENTS; where++) {
        world w;
        start_placed(&w, where, ranks, run);
        expect_placed(&w, -1, text);
    }
}

static inline void fill_message(int32_t *data, size_t count, long number)
{
    for (size_t i = 0; i < count; i++)
        data[i] = (int32_t)(number * 31 + (long)i);
}

static inline bool is_message(const int32_t *data, size_t count, long number)
{
    for (size_t i = 0; i < count; i++)
        if (data[i] != (int32_t)(number * 31 + (long)i)) return false;
    return true;
}

#endif
