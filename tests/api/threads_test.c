/* SPDX-License-Identifier: Apache-2.0
 * HOCKET_THREADS: when workers exist, and calls that are split under shortages and failures. */
#include "bootstrap/handshake.h"
#include "comm/comm.h"
#include "processes.h"

#include <fenv.h>
#include <sched.h>
#include <sys/mman.h>
#include <sys/resource.h>

enum { COUNT = 60000, BYTES = 4 * COUNT };

/* Replaces the C library's, so that `auto` sees 16 CPUs. */
int sched_getaffinity(pid_t pid, size_t cpusetsize, cpu_set_t *cpuset)
{
    CPU_ZERO_S(cpusetsize, cpuset);
    for (size_t cpu = 0; cpu < 16; cpu++)
        CPU_SET_S(cpu, cpusetsize, cpuset);
    return 0;
}

static uint32_t workers(const hk_comm *comm) { return comm->engine->workers.started; }
static uint32_t parts(const hk_comm *comm) { return comm->tasks.parallel.used; }

/* Returns whether the result is right. */
static bool sums(hk_comm *comm, int count)
{
    static int32_t data[COUNT];
    const int ranks = hk_comm_ranks(comm);
    for (int i = 0; i < count; i++)
        data[i] = i + hk_comm_rank(comm);
    if (hk_all_reduce(data, data, (size_t)count, HK_I32, HK_SUM, comm, NULL, NULL)) return false;
    for (int i = 0; i < count; i++)
        if (data[i] != ranks * i + ranks * (ranks - 1) / 2) return false;
    return true;
}

/* The first calls do not wait long for their connections. */
static void sum_until_split(hk_comm *comm, uint32_t least)
{
    do
        REQUIRE(sums(comm, COUNT));
    while (parts(comm) < least);
}

static int finish_rank(hk_comm *comm) { return hk_comm_destroy(comm) ? FAILED : FINE; }

static int lifetime_body(int rank, int ranks, int out)
{
    set("HOCKET_THREADS", 1 << rank);
    hk_comm *comm = join(out), *second;
    REQUIRE(sums(comm, 1000) && !workers(comm) && !comm->routes.workers);
    sum_until_split(comm, 4);
    REQUIRE(!hk_comm_split(comm, 0, rank, &second));
    sum_until_split(second, 4);
    REQUIRE(workers(comm) + 1 == 1U << rank);
    while (comm->engine->workers.sleepers < workers(comm))
        usleep(1000);
    const uint64_t before = hki_alloc_count();
    REQUIRE(sums(comm, COUNT) && (comm->routes.remote || hki_alloc_count() == before));
    return finish_rank(second) | finish_rank(comm);
}

static void groups_share_the_workers_of_unequal_ranks(void **state)
{
    expect_survivors(3, lifetime_body, -1, NULL);
}

static int auto_body(int rank, int ranks, int out)
{
    unsetenv("HOCKET_THREADS");
    if (rank) setenv("HOCKET_SOCKET_IFNAME", "=lo,lo0,lo,lo", 1);
    hk_comm *comm = join(out);
    hk_request *request;
    REQUIRE(sums(comm, COUNT) && !workers(comm) && !comm->engine->thread.started);
    REQUIRE(!hk_barrier(comm, NULL, &request) && !hk_wait(&request));
    REQUIRE(sums(comm, COUNT));
    const uint32_t threads = comm->routes.peers[0]->threads.count; /* a quota may lower it */
    REQUIRE(workers(comm) + 1 == threads + 4 * (uint32_t)rank);
    return finish_rank(comm);
}

static void auto_needs_a_program_with_a_thread(void **state)
{
    expect_job(2, auto_body, FINE, NULL);
}

static void auto_follows_the_share_of_the_cpus(void **state)
{
    static const struct {
        uint64_t masks[2], second_machine;
        uint32_t quota, threads;
    } rows[] = {{{0xff, 0xff}, 0, 0, 2},     {{0x7f, 0x7f}, 0, 0, 1},
                {{0xff, 0xff00}, 0, 0, 4},   {{0xff, 0xff}, 1, 0, 4},
                {{0xffff, 0xffff}, 0, 7, 1}, {{0xffff, 0xffff}, 1, 7, 3},
                {{0xffffff, 0x1}, 0, 0, 4},  {{0x1, 0xffff}, 0, 0, 1}};
    for (size_t i = 0; i < HKI_COUNT(rows); i++) {
        const hki_handshake_hello hellos[] = {
            {.mask = {rows[i].masks[0]}, .quota_cpus = rows[i].quota},
            {.mask = {rows[i].masks[1]}, .machine = rows[i].second_machine}};
        const uint32_t cpus = hki_handshake_cpus(hellos, 2, 0);
        assert_int_equal(hki_threads_for((hki_threads){.is_auto = true}, cpus).count,
                         rows[i].threads);
        assert_int_equal(hki_threads_for((hki_threads){.count = 5}, cpus).count, 5);
    }
}

/* ---- Shortages */

static int no_thread_body(int rank, int ranks, int out)
{
    hk_comm *comm = join(out);
    pthread_attr_t huge;
    REQUIRE(!pthread_attr_init(&huge) && !pthread_attr_setstacksize(&huge, (size_t)1 << 60));
    REQUIRE(!rank || !pthread_setattr_default_np(&huge));
    sum_until_split(comm, 4);
    REQUIRE(workers(comm) == (rank ? 0 : 3));
    return finish_rank(comm);
}

static void runs_without_threads(void **state) { expect_survivors(2, no_thread_body, -1, NULL); }

/* Opens the usual connections and builds the plan, but splits nothing. */
static void warm_up(hk_comm *comm)
{
    hki_threads *own = &comm->routes.peers[hk_comm_rank(comm)]->threads;
    own->count = 1;
    REQUIRE(sums(comm, COUNT) && sums(comm, COUNT));
    own->count = 4;
}

static int no_socket_body(int rank, int ranks, int out)
{
    hk_comm *comm = join(out);
    warm_up(comm);
    const rlim_t most = (rlim_t)dup(out) + 4;
    REQUIRE(!rank || !setrlimit(RLIMIT_NOFILE, &(struct rlimit){most, most}));
    for (int i = 0; i < 3; i++)
        REQUIRE(sums(comm, COUNT) && (parts(comm) < 2 || !comm->routes.remote));
    return finish_rank(comm);
}

static void runs_without_sockets(void **state) { expect_survivors(2, no_socket_body, -1, NULL); }

static int no_memory_body(int rank, int ranks, int out)
{
    hk_comm *parent = join(out), *comm = parent;
    for (uint64_t n = 1; n < 110; n += n < 40 ? 1 : 3) {
        REQUIRE(!hk_comm_split(parent, 0, rank, &comm));
        warm_up(comm);
        hki_alloc_fail_at(rank ? n : 0);
        REQUIRE(sums(comm, COUNT) && sums(comm, COUNT));
        hki_alloc_fail_at(0);
        REQUIRE(!hk_comm_destroy(comm));
    }
    return finish_rank(parent);
}

static void runs_without_memory(void **state) { expect_survivors(2, no_memory_body, -1, NULL); }

/* ---- Failures */

static int mismatch_body(int rank, int ranks, int out)
{
    hk_comm *comm = join(out);
    sum_until_split(comm, 2);
    REQUIRE(!sums(comm, rank ? COUNT : 4));
    return say_status(comm, hk_barrier(comm, NULL, NULL), out);
}

static void a_large_call_meets_a_small_one(void **state)
{
    expect_survivors(3, mismatch_body, -1, "HK_MISMATCH");
}

/* Only rank 0 sends much, and only to rank 1. */
static hk_status exchange(hk_comm *comm, size_t sent, size_t expected)
{
    static int32_t in[COUNT + 2], got[COUNT + 2];
    const int rank = hk_comm_rank(comm);
    for (int i = 0; i < COUNT + 2; i++) {
        in[i] = i;
        got[i] = -1;
    }
    const size_t to[] = {1, rank == 0 ? sent : 1, 1}, from[] = {rank == 1 ? expected : 1, 1, 1};
    const hk_status status = hk_all_to_all_v(in, to, NULL, got, from, NULL, HK_I32, comm, NULL,
                                             NULL);
    for (size_t i = 0; !status && rank == 1 && i < expected; i++)
        REQUIRE(got[i] == (int32_t)i + 1);
    return status;
}

static int own_counts_body(int rank, int ranks, int out)
{
    hk_comm *comm = join(out);
    for (int i = 0; i < 100; i++)
        REQUIRE(!exchange(comm, 5, 5) && !workers(comm));
    for (int split = 0; split<8; split += parts(comm)> 1)
        REQUIRE(!exchange(comm, COUNT, COUNT));
    exchange(comm, COUNT, COUNT - 1);
    return say_status(comm, hk_barrier(comm, NULL, NULL), out);
}

static void ranks_with_their_own_counts(void **state)
{
    expect_survivors(3, own_counts_body, -1, "59999");
}

static void *abort_later(void *comm)
{
    usleep(20000);
    hk_comm_abort(comm);
    return NULL;
}

/* Each buffer becomes inaccessible as soon as its call has returned. */
static int abort_body(int rank, int ranks, int out)
{
    hk_comm *comm = join(out);
    pthread_t thread;
    hk_status status = HK_OK;
    sum_until_split(comm, 4);
    REQUIRE(rank || !pthread_create(&thread, NULL, abort_later, comm));
    while (!status) {
        void *data = mmap(NULL, 8 << 20, PROT_READ | PROT_WRITE, MAP_PRIVATE | MAP_ANON, -1, 0);
        status = hk_all_reduce(data, data, 2 << 20, HK_F32, HK_SUM, comm, NULL, NULL);
        REQUIRE(!mprotect(data, 8 << 20, PROT_NONE));
    }
    REQUIRE(rank || !pthread_join(thread, NULL));
    return say_status(comm, status, out);
}

static void abort_returns_the_buffers(void **state)
{
    expect_survivors(3, abort_body, -1, "HK_ABORTED");
}

/* ---- The host program */

static int fork_body(int rank, int ranks, int out)
{
    static int32_t data[1 << 20];
    hk_comm *comm = join(out);
    hk_request *request;
    sum_until_split(comm, 4);
    memset(data, 1, sizeof data);
    REQUIRE(!hk_all_reduce(data, data, HKI_COUNT(data), HK_I32, HK_SUM, comm, NULL, &request));
    const pid_t child = fork();
    if (!child) _exit(hk_barrier(comm, NULL, NULL) ? FINE : FAILED);
    REQUIRE(exit_code(child) == FINE && !hk_wait(&request));
    REQUIRE(*data == 0x02020202 && !memcmp(data, data + 1, sizeof data - sizeof *data));
    return finish_rank(comm);
}

static void forks_during_a_call(void **state) { expect_survivors(2, fork_body, -1, NULL); }

static int rounding_body(int rank, int ranks, int out)
{
    static float in[COUNT];
    static uint32_t results[2][COUNT];
    set("HOCKET_HOST_KEY", rank);
    setenv("HOCKET_WIRE", "int8", 1);
    hk_comm *comm = join(out);
    for (int i = 0; i < COUNT; i++)
        in[i] = (float)(i % 977) / 7;
    for (int k = 0; k < 2; k++) {
        REQUIRE(!hk_all_reduce(in, results[k], COUNT, HK_F32, HK_SUM, comm, NULL, NULL));
        fesetround(FE_UPWARD);
    }
    REQUIRE(!memcmp(results[0], results[1], BYTES));
    return finish_rank(comm);
}

static void codecs_ignore_the_rounding_mode_of_a_thread(void **state)
{
    expect_job(2, rounding_body, FINE, NULL);
}

int main(void)
{
    setenv("HOCKET_THREADS", "4", 1);
    setenv("HOCKET_THREAD_BYTES", "64K", 1);
    setenv("HOCKET_SLOT_BYTES", "12K", 1);
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(groups_share_the_workers_of_unequal_ranks),
        cmocka_unit_test(auto_needs_a_program_with_a_thread),
        cmocka_unit_test(auto_follows_the_share_of_the_cpus),
        cmocka_unit_test(runs_without_threads),
        cmocka_unit_test(runs_without_sockets),
        cmocka_unit_test(runs_without_memory),
        cmocka_unit_test(a_large_call_meets_a_small_one),
        cmocka_unit_test(ranks_with_their_own_counts),
        cmocka_unit_test(abort_returns_the_buffers),
        cmocka_unit_test(forks_during_a_call),
        cmocka_unit_test(codecs_ignore_the_rounding_mode_of_a_thread),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
