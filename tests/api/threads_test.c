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

/* Returns how many parts of the last call this rank has sent on worker channels. */
static uint32_t parts(const hk_comm *comm)
{
    const hki_split_call *call = comm->tasks.parallel.calls[comm->tasks.seq % HKI_CHANNELS];
    return call ? call->on_workers : 0;
}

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

/* No call waits for its worker channels. An odd number of calls takes both usual channels. */
static void sum_until_split(hk_comm *comm, uint32_t least)
{
    for (uint32_t fewest = 0; fewest < least;) {
        REQUIRE(sums(comm, COUNT));
        fewest = parts(comm);
        REQUIRE(sums(comm, COUNT));
        fewest = (uint32_t)hki_min(fewest, parts(comm));
        REQUIRE(!hk_all_reduce(&fewest, &fewest, 1, HK_U32, HK_MIN, comm, NULL, NULL));
    }
}

static int finish_rank(hk_comm *comm) { return hk_comm_destroy(comm) ? FAILED : FINE; }

static int lifetime_body(int rank, int ranks, int out)
{
    set("HOCKET_THREADS", 1 << rank);
    hk_comm *comm = join(out), *second;
    REQUIRE(sums(comm, 1000) && !workers(comm) && !comm->routes.port[comm->routes.shape.channels]);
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
    sum_until_split(comm, 2);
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

/* Only rank 1 has a second thread. */
static int cipher_body(int rank, int ranks, int out)
{
    enum { LENGTH = 1000003 };
    static int32_t sent[LENGTH], received[LENGTH];
    set("HOCKET_THREADS", 1 + rank);
    setenv("HOCKET_SECURITY", "private", 1);
    setenv("HOCKET_TRANSPORT", "tcp", 1);
    setenv("HOCKET_LOSSLESS", "off", 1);
    unsetenv("HOCKET_SLOT_BYTES");
    hk_comm *comm = join(out);
    for (int round = 0; round < 4; round++) {
        hk_request *request;
        for (int i = 0; i < LENGTH; i++)
            sent[i] = i + round + rank;
        REQUIRE(!hk_recv(received, LENGTH, HK_I32, !rank, comm, NULL, &request));
        REQUIRE(!hk_send(sent, LENGTH, HK_I32, !rank, comm, NULL, NULL) && !hk_wait(&request));
        for (int i = 0; i < LENGTH; i++)
            REQUIRE(received[i] == i + round + !rank);
    }
    REQUIRE(workers(comm) == (uint32_t)rank);
    return finish_rank(comm);
}

static void a_worker_encrypts_sends_and_receives(void **state)
{
    SKIP_IF(!hki_crypto_load(), "needs libcrypto");
    expect_job(2, cipher_body, FINE, NULL);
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

/* Opens the usual connections and allocates what is essential, but splits nothing. */
static void warm_up(hk_comm *comm)
{
    size_t *least = comm->tasks.cache.split_bytes;
    const size_t bytes = *least;
    *least = 0;
    REQUIRE(sums(comm, COUNT) && sums(comm, COUNT));
    *least = bytes;
    hki_lock_take(&comm->engine->lock);
    REQUIRE(hki_parallel_prepare(&comm->tasks));
    hki_lock_give(&comm->engine->lock);
}

static int no_socket_body(int rank, int ranks, int out)
{
    hk_comm *comm = join(out);
    warm_up(comm);
    const rlim_t most = (rlim_t)dup(out) + 4;
    REQUIRE(!rank || !setrlimit(RLIMIT_NOFILE, &(struct rlimit){most, most}));
    for (int i = 0; i < 3; i++)
        REQUIRE(sums(comm, COUNT - 16) && (!parts(comm) || !comm->routes.remote));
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
        REQUIRE(sums(comm, COUNT - 16) && sums(comm, COUNT - 16));
        hki_alloc_fail_at(0);
        REQUIRE(!hk_comm_destroy(comm));
    }
    return finish_rank(parent);
}

static void runs_without_memory(void **state) { expect_survivors(2, no_memory_body, -1, NULL); }

/* Any mix of short and long transfers, from ranks with and without worker channels. */
static int uneven_body(int rank, int ranks, int out)
{
    static int32_t in[4 * COUNT], got[4 * COUNT];
    unsigned seed = 55;
    if (rank == 1) setenv("HOCKET_PACE", "20gbit", 1);
    if (rank == 2) unsetenv("HOCKET_THREADS");
    hk_comm *comm = join(out);
    for (int call = 0; call < 40; call++) {
        size_t counts[4][4], from[4], at = 0;
        for (int i = 0; i < 16; i++)
            counts[i / 4][i % 4] = (size_t)(rand_r(&seed) % COUNT) >> rand_r(&seed) % 3 * 7;
        for (int peer = 0; peer < ranks; peer++) {
            from[peer] = counts[peer][rank];
            for (size_t i = 0; i < counts[rank][peer]; i++)
                in[at++] = (int32_t)i * 999 + call * 16 + rank * 4 + peer;
        }
        REQUIRE(
            !hk_all_to_all_v(in, counts[rank], NULL, got, from, NULL, HK_I32, comm, NULL, NULL));
        at = 0;
        for (int peer = 0; peer < ranks; peer++)
            for (size_t i = 0; i < from[peer]; i++)
                REQUIRE(got[at++] == (int32_t)i * 999 + call * 16 + peer * 4 + rank);
        REQUIRE(call % 3 || sums(comm, COUNT));
    }
    return finish_rank(comm);
}

static void each_rank_chooses_its_channels(void **state)
{
    expect_survivors(4, uneven_body, -1, NULL);
}

/* ---- Whom a call waits for */

static void pass_token(hk_comm *comm, int from, int to)
{
    char token = 0;
    REQUIRE(hk_comm_rank(comm) != from || !hk_send(&token, 1, HK_U8, to, comm, NULL, NULL));
    REQUIRE(hk_comm_rank(comm) != to || !hk_recv(&token, 1, HK_U8, from, comm, NULL, NULL));
}

/* Rank 2 enters neither call until rank 1 has finished both. The root is still in the first. */
static int late_rank_body(int rank, int ranks, int out)
{
    static int32_t gathered[3 * COUNT], scattered[3 * COUNT], own[2][COUNT];
    hk_comm *comm = join(out);
    REQUIRE(!hk_comm_set_flags(comm, HK_SYNC_ROOTED));
    for (size_t count = 1; count <= COUNT; count += COUNT - 1) {
        const size_t to_root[] = {1, 1, count}, from_root[] = {1, count, 1};
        hk_request *requests[2];
        if (rank == 2) pass_token(comm, 1, 2);
        REQUIRE(!hk_gather_v(own[0], to_root[rank], gathered, to_root, NULL, HK_I32, 0, comm, NULL,
                             &requests[0]));
        REQUIRE(!hk_scatter_v(scattered, from_root, NULL, own[1], from_root[rank], HK_I32, 0, comm,
                              NULL, &requests[1]));
        REQUIRE(!hk_wait(&requests[1]) && !hk_wait(&requests[0]));
        if (rank == 1) pass_token(comm, 1, 2);
    }
    return finish_rank(comm);
}

static void a_late_rank_delays_only_its_peers(void **state)
{
    expect_survivors(3, late_rank_body, -1, NULL);
}

/* In Gloo's tree, root 1 does not wait for rank 0. With one thread, its slots hold this call. */
static int late_receiver_body(int rank, int ranks, int out)
{
    static int32_t data[1 << 20];
    unsetenv("HOCKET_SLOT_BYTES");
    set("HOCKET_HOST_KEY", rank / 2);
    hk_comm *comm = join(out);
    REQUIRE(!hk_comm_set_flags(comm, HK_SYNC_ROOTED));
    if (rank == 0) pass_token(comm, 1, 0);
    REQUIRE(!hk_broadcast(data, data, HKI_COUNT(data), HK_I32, 1, comm, NULL, NULL));
    if (rank == 1) pass_token(comm, 1, 0);
    return finish_rank(comm);
}

static void a_split_broadcast_buffers_as_much(void **state)
{
    expect_job(4, late_receiver_body, FINE, NULL);
}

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
    for (uint32_t split = 0; split < 8;) {
        REQUIRE(!exchange(comm, COUNT, COUNT));
        split += parts(comm) > 1;
        REQUIRE(!hk_broadcast(&split, &split, 1, HK_U32, 0, comm, NULL, NULL));
    }
    REQUIRE(hk_comm_rank(comm) != 2 || !workers(comm));
    await_all_ranks(ranks);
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

static bool advance_slowly(void *arg, uint32_t item) { return !usleep(150000); }

/* Its region ends only if another thread asks for the lock. */
static void *run_endless_region(void *arg)
{
    hki_engine *e = arg;
    const hki_region region = {advance_slowly, NULL, 1, 1, UINT32_MAX, false, &e->lock};
    hki_lock_take(&e->lock);
    hki_workers_run(&e->workers, &region);
    hki_lock_give(&e->lock);
    return NULL;
}

static int fork_in_region_body(int rank, int ranks, int out)
{
    hk_comm *comm = join(out);
    const int listener = comm->engine->fd_listener;
    pthread_t thread;
    REQUIRE(listener >= 0 && !pthread_create(&thread, NULL, run_endless_region, comm->engine));
    REQUIRE(!pthread_detach(thread)); /* or ThreadSanitizer reports it as leaked by the child */
    while (!hki_workers_are_busy(&comm->engine->workers))
        sched_yield();
    const pid_t child = fork();
    if (!child) _exit(fcntl(listener, F_GETFD) < 0 ? FINE : FAILED);
    REQUIRE(exit_code(child) == FINE);
    return finish_rank(comm);
}

static void a_fork_stops_the_workers(void **state)
{
    expect_job(2, fork_in_region_body, FINE, NULL);
}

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
        cmocka_unit_test(a_worker_encrypts_sends_and_receives),
        cmocka_unit_test(runs_without_threads),
        cmocka_unit_test(runs_without_sockets),
        cmocka_unit_test(runs_without_memory),
        cmocka_unit_test(each_rank_chooses_its_channels),
        cmocka_unit_test(a_late_rank_delays_only_its_peers),
        cmocka_unit_test(a_split_broadcast_buffers_as_much),
        cmocka_unit_test(a_large_call_meets_a_small_one),
        cmocka_unit_test(ranks_with_their_own_counts),
        cmocka_unit_test(abort_returns_the_buffers),
        cmocka_unit_test(forks_during_a_call),
        cmocka_unit_test(a_fork_stops_the_workers),
        cmocka_unit_test(codecs_ignore_the_rounding_mode_of_a_thread),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
