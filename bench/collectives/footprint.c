/* SPDX-License-Identifier: Apache-2.0
 * Prints the kernel's memory counters and the open descriptors of rank 0 after some all_reduces. */
#include <hocket/hocket.h>

#include <glob.h>
#include <stdio.h>

int main(void)
{
    enum { COUNT = 16384, CALLS = 100 };
    static float vector[COUNT];
    hk_comm *comm;
    if (hk_comm_create_env(&comm, NULL)) return 1;
    for (int i = 0; i < CALLS; i++)
        if (hk_all_reduce(vector, vector, COUNT, HK_F32, HK_SUM, comm, NULL, NULL)) return 1;
    if (hk_comm_rank(comm) == 0) {
        glob_t fds;
        if (glob("/proc/self/fd/*", 0, NULL, &fds)) return 1;
        printf("Descriptors: %zu\n", fds.gl_pathc - 1); /* without glob's own */
        if (!freopen("/proc/self/status", "r", stdin)) return 1;
        for (int c; (c = getchar()) != EOF;)
            putchar(c);
    }
    return hk_barrier(comm, NULL, NULL) || hk_comm_destroy(comm);
}
