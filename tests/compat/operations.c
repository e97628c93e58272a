/* SPDX-License-Identifier: Apache-2.0
 * Calls every operation and reduction on two ranks. Rank 0 prints results and statistics, which are
 * the same with every release. */
#include "require.h"

#include <hocket/hocket.h>
#include <inttypes.h>

static hk_comm *comm;
static int in[2], out[2];

static void report(hk_status status)
{
    require(status == HK_OK, hk_last_error(comm), __LINE__);
    if (hk_comm_rank(comm) == 0) printf("%d %d\n", out[0], out[1]);
}

static void report_statistics(void)
{
    hk_stats_t stats[2] = {{.size = sizeof *stats}, {.size = 77}};
    OK(hk_stats(comm, stats));
    REQUIRE(stats[0].size == sizeof *stats && stats[1].size == 77);
    printf("%" PRIu64 " operations, %" PRIu64 " calls\n", stats->operations, stats->calls);
#if HK_VERSION >= 200
    for (int i = 0; i < 2; i++)
        printf("%" PRIu64 " messages, %" PRIu64 " bytes\n", stats->links[i].messages_sent,
               stats->links[i].bytes_received);
#endif
}

int main(void)
{
    const hk_redop ops[] = {HK_SUM, HK_PROD, HK_MIN, HK_MAX, HK_AVG, HK_BAND, HK_BOR, HK_BXOR};
    const size_t counts[] = {1, 1};
    OK(hk_comm_create_env(&comm, NULL));
    const int rank = hk_comm_rank(comm);
    in[0] = 6 + 4 * rank;
    in[1] = 3 + 2 * rank;
    for (int i = 0; i < 16; i++) /* the second call of each takes the fast path */
        report(hk_all_reduce(in, out, 2, HK_I32, ops[i / 2], comm, NULL, NULL));
    if (rank == 0) report_statistics();
    report(hk_all_gather(in, out, 1, HK_I32, comm, NULL, NULL));
    report(hk_reduce_scatter(in, out, 1, HK_I32, HK_AVG, comm, NULL, NULL));
    report(hk_broadcast(in, out, 2, HK_I32, 1, comm, NULL, NULL));
    report(hk_reduce(in, out, 2, HK_I32, HK_SUM, 0, comm, NULL, NULL));
    report(hk_gather(in, out, 1, HK_I32, 0, comm, NULL, NULL));
    report(hk_scatter(in, out, 1, HK_I32, 1, comm, NULL, NULL));
    report(hk_all_to_all(in, out, 1, HK_I32, comm, NULL, NULL));
    report(hk_all_gather_v(in, out, counts, NULL, HK_I32, comm, NULL, NULL));
    report(hk_reduce_scatter_v(in, out, counts, NULL, HK_I32, HK_PROD, comm, NULL, NULL));
    report(hk_all_to_all_v(in, counts, NULL, out, counts, NULL, HK_I32, comm, NULL, NULL));
    report(rank ? hk_send(in, 2, HK_I32, 0, comm, NULL, NULL)
                : hk_recv(out, 2, HK_I32, 1, comm, NULL, NULL));
#if HK_VERSION >= 200 /* 0.1 also wrote a sample of its trace with this program */
    report(hk_gather_v(in, 1, out, counts, NULL, HK_I32, 0, comm, NULL, NULL));
    report(hk_scatter_v(in, counts, NULL, out, 1, HK_I32, 1, comm, NULL, NULL));
#endif
    OK(hk_barrier(comm, NULL, NULL));
    OK(hk_comm_destroy(comm));
    return 0;
}
