/* SPDX-License-Identifier: Apache-2.0
 * Large sends within a host are read in the sender's buffer: registered memory always, and other
 * memory by CMA with HOCKET_SINGLE_COPY=on. A sender that fails never delivers wrong data. */
#include "collectives.h"
#include "stages.h"

enum { COUNT = 1 << 20, BYTES = COUNT * sizeof(int32_t) };

static bool registered; /* the sender's buffer is from hk_mem_alloc */
static bool single_copy;
static bool sender_dies;

static hk_comm *join_with_buffer(int rank, int32_t **data, int out)
{
    static int32_t unregistered[COUNT];
    if (single_copy) setenv("HOCKET_SINGLE_COPY", "on", 1);
    hk_comm *comm = join_placed(rank, 0, out);
    *data = unregistered;
    if (rank == 0 && registered) TRY(comm, hk_mem_alloc(comm, BYTES, (void **)data));
    return comm;
}

/* The send comes first in even rounds, and the receive in odd ones. */
static int transfer(int rank, int ranks, int out)
{
    int32_t *data;
    hk_comm *comm = join_with_buffer(rank, &data, out);
    for (int round = 0; round < 4 && rank < 2; round++) {
        hk_request *request;
        const uint64_t before = stats_of(comm).zero_copy_bytes;
        if (rank == 0) fill_message(data, COUNT, round);
        await_stage(2 * round + (rank != round % 2));
        TRY(comm, rank ? hk_recv(data, COUNT, HK_I32, 0, comm, NULL, &request)
                       : hk_send(data, COUNT, HK_I32, 1, comm, NULL, &request));
        next_stage();
        TRY(comm, hk_wait(&request));
        MUST(is_message(data, COUNT, round));
        MUST(rank || stats_of(comm).zero_copy_bytes - before == BYTES);
        memset(data, 0xff, BYTES);
    }
    TRY(comm, hk_barrier(comm, NULL, NULL));
    return destroy(comm, out);
}

/* The receiver grants in advance and stops. It resumes after the sender has offered its buffer and
 * has failed. */
static int fail_in_transfer(int rank, int ranks, int out)
{
    int32_t *data;
    hk_request *request;
    hk_comm *comm = join_with_buffer(rank, &data, out);
    TRY(comm, hk_barrier(comm, NULL, NULL));
    if (rank == 1) {
        TRY(comm, hk_recv(data, COUNT, HK_I32, 0, comm, NULL, &request));
        raise(SIGSTOP);
        const hk_status status = hk_wait(&request);
        /* Registered memory stays mapped, so a dead sender's message may still arrive. */
        if (sender_dies && registered && status == HK_OK && is_message(data, COUNT, 1)) return FINE;
        if (status != (sender_dies ? HK_PEER_LOST : HK_ABORTED)) return say_error(out, comm);
        return strstr(hk_last_error(comm), "rank 0 (host") ? FINE : say_error(out, comm);
    }
    int done = 0;
    fill_message(data, COUNT, 1);
    await_stage(1);
    TRY(comm, hk_send(data, COUNT, HK_I32, 1, comm, NULL, &request));
    while (!stats_of(comm).zero_copy_bytes)
        TRY(comm, hk_test(&request, &done));
    MUST(!done);
    if (sender_dies) raise(SIGKILL);
    hk_comm_abort(comm);
    MUST(hk_wait(&request) == HK_ABORTED);
    memset(data, 0xff, BYTES);
    next_stage();
    await_stage(3);
    return FINE;
}

static void check_sends(void)
{
    world w;
    for (placement where = OVER_SHM; where < PLACEMENTS; where += MIXED) {
        start_placed(&w, where, 2, transfer);
        expect_placed(&w, -1, NULL);
    }
    for (int dies = 0; dies < 2; dies++) {
        sender_dies = dies;
        start_placed(&w, OVER_SHM, 2, fail_in_transfer);
        await_process(&w, 1, WSTOPPED);
        next_stage();
        siginfo_t ended = {0};
        while (!ended.si_pid && atomic_load(&shared->stage) < 2 && !usleep(200))
            waitid(P_PID, (id_t)w.pid[0], &ended, WEXITED | WNOWAIT | WNOHANG);
        kill(w.pid[1], SIGCONT);
        await_process(&w, 1, WEXITED);
        next_stage();
        expect_placed(&w, 0, NULL);
        expect(&w, 0, dies ? -SIGKILL : FINE, NULL);
    }
}

static void registered_memory_is_read_in_place(void **state)
{
    registered = true;
    for (int on = 0; on < 2; on++) {
        single_copy = on;
        check_sends();
    }
}

static void other_memory_is_read_by_cma(void **state)
{
    skip_without_cma();
    registered = false;
    single_copy = true;
    check_sends();
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(registered_memory_is_read_in_place),
        cmocka_unit_test(other_memory_is_read_by_cma),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
