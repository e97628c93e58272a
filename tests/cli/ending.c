/* SPDX-License-Identifier: Apache-2.0
 *
 * ending [REASON | --well]: a job that ends because of rank 1, which itself ends only when rank 0
 * is gone. It leaves while the others need it, and says why if there is a reason. --well: it ends
 * at once, as if all were well, and the others need it afterwards. */
#include <hocket/hocket.h>

#include <signal.h>
#include <stdbool.h>
#include <stdio.h>
#include <string.h>
#include <unistd.h>

int main(int argc, char **argv)
{
    hk_comm *comm;
    int pid = getpid(), pids[16];
    if (hk_comm_create_env(&comm, NULL) || hk_all_gather(&pid, pids, 1, HK_I32, comm, NULL, NULL)) {
        fprintf(stderr, "%s\n", hk_last_error(NULL));
        return 2;
    }
    const bool well = argc > 1 && !strcmp(argv[1], "--well");
    if (hk_comm_rank(comm) != 1) {
        while (well && !kill(pids[1], 0))
            usleep(1000);
        return hk_barrier(comm, NULL, NULL) ? 3 : 0;
    }
    if (well) return 0;
    if (argc > 1 && (hk_fail(argv[1]) || hk_fail(NULL) != HK_INVALID)) return 4;
    hk_comm_destroy(comm);
    while (!kill(pids[0], 0))
        usleep(1000);
    return 5;
}
