/* SPDX-License-Identifier: Apache-2.0
 * Processes that each have several ranks of one communicator, as under JAX. */
#include "processes.h"

enum { PROCESSES = 3, THREADS = 2, RANKS = PROCESSES * THREADS, MAX_COUNT = 1 << 18 };

static hk_id id;

static bool sums_and_shifts(hk_comm *comm, int *in, int *out, size_t count)
{
    const int rank = hk_comm_rank(comm), left = (rank + RANKS - 1) % RANKS;
    for (size_t i = 0; i < count; i++)
        in[i] = rank + (int)i;
    bool ok = !hk_all_reduce(in, out, count, HK_I32, HK_SUM, comm, NULL, NULL);
    for (size_t i = 0; i < count; i++)
        ok &= out[i] == RANKS * (RANKS - 1) / 2 + RANKS * (int)i;
    hk_group_start(comm);
    hk_send(in, count, HK_I32, (rank + 1) % RANKS, comm, NULL, NULL);
    hk_recv(out, count, HK_I32, left, comm, NULL, NULL);
    ok &= !hk_group_end(comm, NULL);
    for (size_t i = 0; i < count; i++)
        ok &= out[i] == left + (int)i;
    return ok;
}

/* Returns its argument on success. */
static void *run_rank(void *rank)
{
    hk_comm *comm;
    hk_stats_t stats = {.size = sizeof stats};
    if (hk_comm_create(&comm, RANKS, *(int *)rank, &id, NULL)) return NULL;
    int *buffers = calloc(MAX_COUNT, 2 * sizeof *buffers);
    bool ok = true;
    for (int round = 0; round < 28; round++)
        ok &= sums_and_shifts(comm, buffers, buffers + MAX_COUNT, MAX_COUNT >> 3 * (round % 7));
    free(buffers);
    ok &= !hk_stats(comm, &stats) && stats.links[0].bytes_sent && !stats.links[1].bytes_sent;
    return !hk_comm_destroy(comm) && ok ? rank : NULL;
}

static int run_process(int process, int processes, int out)
{
    pthread_t threads[THREADS];
    int ranks[THREADS], passed = 0;
    hk_comm *first = join(out);
    if (!first || (!process && hk_id_create(&id)) ||
        hk_broadcast(&id, &id, sizeof id, HK_U8, 0, first, NULL, NULL) || hk_comm_destroy(first))
        return 1;
    for (int t = 0; t < THREADS; t++) {
        ranks[t] = process * THREADS + t;
        pthread_create(&threads[t], NULL, run_rank, &ranks[t]);
    }
    for (int t = 0; t < THREADS; t++) {
        void *result;
        pthread_join(threads[t], &result);
        passed += result != NULL;
    }
    say(out, "%d passed", passed);
    return 0;
}

static void they_use_shared_memory(void **state)
{
    expect_job(PROCESSES, run_process, 0, "2 passed");
}

int main(void)
{
    const struct CMUnitTest tests[] = {cmocka_unit_test(they_use_shared_memory)};
    return cmocka_run_group_tests(tests, NULL, NULL);
}
