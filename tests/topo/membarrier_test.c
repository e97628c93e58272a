/* SPDX-License-Identifier: Apache-2.0
 * Only small single-host jobs call membarrier when they sleep. Runs on the mock host. */
#include "comm/comm.h"
#include "processes.h"

static _Atomic int membarriers;

void __real_hki_fence_all(void);
void __wrap_hki_fence_all(void);
void __wrap_hki_fence_all(void)
{
    membarriers++;
    __real_hki_fence_all();
}

static uint64_t sleeps_of(hki_engine *e)
{
    hki_lock_take(&e->lock);
    const uint64_t sleeps = e->sleeps;
    hki_lock_give(&e->lock);
    return sleeps;
}

/* Rank 0 sleeps in a barrier, which rank 1 enters late. Returns false after an error. */
static bool say_fence(int out, hk_comm *comm)
{
    const int rank = hk_comm_rank(comm);
    hk_request *request;
    membarriers = 0;
    const uint64_t sleeps = sleeps_of(comm->engine);
    if (rank == 1 && hk_recv(NULL, 0, HK_U8, 0, comm, NULL, NULL)) return false;
    if (hk_barrier(comm, NULL, &request)) return false;
    while (rank == 0 && sleeps_of(comm->engine) < sleeps + 3)
        if (hk_wait_for(&request, 3000) != HK_WAIT_EXPIRED) return false;
    if (rank == 0 && hk_send(NULL, 0, HK_U8, 1, comm, NULL, NULL)) return false;
    say(out, membarriers ? "membarrier " : "fence ");
    return !hk_wait(&request);
}

static int one_communicator(int rank, int ranks, int out)
{
    hk_comm *comm = join(out);
    return say_fence(out, comm) && !hk_comm_destroy(comm) ? FINE : FAILED;
}

static bool has_launcher;
static int id_pipes[2][2];

static hk_status create(hk_comm **comm, int ranks, int rank, const int id_pipe[2])
{
    hk_id id;
    if (rank ? read(id_pipe[0], &id, sizeof id) != sizeof id : hk_id_create(&id) != HK_OK)
        return HK_BOOT;
    for (int r = 1; rank == 0 && r < ranks; r++)
        if (write(id_pipe[1], &id, sizeof id) != sizeof id) return HK_BOOT;
    return hk_comm_create(comm, ranks, rank, &id, NULL);
}

static int a_pair_and_then_all(int rank, int ranks, int out)
{
    hk_comm *pair = NULL, *all = NULL;
    if (!has_launcher) unsetenv("HOCKET_RANKS");
    if (rank < 2 && (create(&pair, 2, rank, id_pipes[0]) || !say_fence(out, pair)))
        return say_error(out, pair);
    if (create(&all, ranks, rank, id_pipes[1]) || !say_fence(out, all)) return say_error(out, all);
    if (pair && !say_fence(out, pair)) return say_error(out, pair);
    return hk_comm_destroy(pair) || hk_comm_destroy(all) ? FAILED : FINE;
}

static void expect_fences(int ranks, body run, const char *expected)
{
    world w;
    run_world(&w, ranks, run);
    expect_all(&w, FINE, NULL);
    assert_string_equal(w.said[0], expected);
}

static void large_jobs_and_sockets_use_fences(void **state)
{
    expect_fences(5, one_communicator, "fence ");
    setenv("HOCKET_TRANSPORT", "tcp", 1);
    expect_fences(2, one_communicator, "fence ");
    unsetenv("HOCKET_TRANSPORT");
    has_launcher = true;
    expect_fences(5, a_pair_and_then_all, "fence fence fence ");
}

static void small_jobs_use_membarrier_until_they_grow(void **state)
{
    SKIP_IF(!hki_fence_join(), "no membarrier");
    expect_fences(2, one_communicator, "membarrier ");
    has_launcher = false;
    expect_fences(5, a_pair_and_then_all, "membarrier fence fence ");
}

int main(void)
{
    const struct CMUnitTest tests[] = {cmocka_unit_test(large_jobs_and_sockets_use_fences),
                                       cmocka_unit_test(small_jobs_use_membarrier_until_they_grow)};
    if (pipe(id_pipes[0]) || pipe(id_pipes[1])) return 1;
    return cmocka_run_group_tests(tests, NULL, NULL);
}
