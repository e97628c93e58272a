/* SPDX-License-Identifier: Apache-2.0
 *
 * Every rank contributes a vector, and every rank gets the sum.
 *
 *     hocket run -n 4 -- all_reduce */
#include <hocket/hocket.h>
#include <stdio.h>

static int failed(const hk_comm *comm)
{
    fprintf(stderr, "%s\n", hk_last_error(comm));
    return 3;
}

int main(void)
{
    hk_comm *comm;
    if (hk_comm_create_env(&comm, NULL)) return failed(NULL);
    const int rank = hk_comm_rank(comm), ranks = hk_comm_ranks(comm);
    float x[1000];
    for (int i = 0; i < 1000; i++)
        x[i] = (float)(rank + 1);

    if (hk_all_reduce(x, x, 1000, HK_F32, HK_SUM, comm, NULL, NULL)) return failed(comm);

    int wrong = 0;
    for (int i = 0; i < 1000; i++)
        wrong += x[i] != (float)(ranks * (ranks + 1) / 2);
    printf("rank %d of %d: sum %g, %d wrong\n", rank, ranks, x[0], wrong);
    fflush(stdout); /* once a rank has exited with an error, the launcher ends the others */
    hk_comm_destroy(comm);
    return wrong > 0;
}
