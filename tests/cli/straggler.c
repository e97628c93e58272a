/* SPDX-License-Identifier: Apache-2.0
 *
 * straggler [--die]: all ranks finish a barrier. Rank 1 then waits for SIGUSR1 before it joins the
 * others in an all-reduce. With --die it kills itself instead. */
#include <hocket/hocket.h>

#include <signal.h>
#include <stdio.h>

int main(int argc, char **argv)
{
    sigset_t resume;
    sigemptyset(&resume);
    sigaddset(&resume, SIGUSR1);
    sigprocmask(SIG_BLOCK, &resume, NULL);

    hk_comm *comm;
    if (hk_comm_create_env(&comm, NULL) || hk_barrier(comm, NULL, NULL)) {
        fprintf(stderr, "%s\n", hk_last_error(NULL));
        return 2;
    }
    if (hk_comm_rank(comm) == 1) {
        int received;
        if (argc > 1) raise(SIGKILL);
        sigwait(&resume, &received);
    }
    float values[7] = {0};
    if (hk_all_reduce(values, values, 7, HK_F32, HK_SUM, comm, NULL, NULL)) return 3;
    return hk_comm_destroy(comm) ? 3 : 0;
}
