/* SPDX-License-Identifier: Apache-2.0
 *
 * Makes the inputs of the sweep's commands, and measures these.
 *
 * usage: sweep_command train STEPS         a rank of a job that ends well
 *        sweep_command crash STEPS         or whose rank 1 exits after its steps
 *        sweep_command measure COMMAND...  prints its exit code, CPU microseconds and peak KiB */
#include <sys/resource.h>
#include <sys/time.h>
#include <sys/wait.h>
#include <unistd.h>

#include "collectives/pattern_calls.h"

enum { BUCKETS = 4, MAX_CPU_SECONDS = 20 };

static int train(long steps, bool crashes)
{
    float in[BUCKETS] = {0}, out[BUCKETS];
    request requests[BUCKETS];
    init();
    while (steps--) {
        succeed(hk_span_begin(comm, "backward"));
        for (int i = 0; i < BUCKETS; i++)
            sum_f32(&in[i], &out[i], 1, &requests[i]);
        wait_all(requests, BUCKETS);
        succeed(hk_span_end(comm));
    }
    barrier();
    if (crashes && rank == 1) _exit(1);
    barrier();
    return finalize();
}

/* A child of Python would inherit its parent's peak memory. */
static int measure(char **command)
{
    struct rusage usage;
    int status;
    const pid_t child = fork();
    if (!child) {
        setrlimit(RLIMIT_CPU, &(struct rlimit){MAX_CPU_SECONDS, MAX_CPU_SECONDS});
        dup2(STDERR_FILENO, STDOUT_FILENO);
        execv(command[0], command);
        _exit(127);
    }
    if (wait4(child, &status, 0, &usage) < 0) return 1;
    timeradd(&usage.ru_utime, &usage.ru_stime, &usage.ru_utime);
    printf("%d %ld %ld\n", WIFEXITED(status) ? WEXITSTATUS(status) : -WTERMSIG(status),
           usage.ru_utime.tv_sec * 1000000 + usage.ru_utime.tv_usec, usage.ru_maxrss);
    return 0;
}

int main(int argc, char **argv)
{
    require(argc >= 3, "usage: sweep_command train STEPS | crash STEPS | measure COMMAND...");
    if (!strcmp(argv[1], "measure")) return measure(argv + 2);
    return train(atol(argv[2]), !strcmp(argv[1], "crash"));
}
