/* SPDX-License-Identifier: Apache-2.0
 *
 * Training steps to trace: a forward pass, and a backward pass that issues four all_reduces and
 * then waits for them. Computing is sleeping. One rank's forward pass takes longer.
 *
 *     trace_steps_rank STEPS FLOATS LAYER_US LATE_RANK DELAY_US */
#include <hocket/hocket.h>

#include <stdio.h>
#include <stdlib.h>
#include <unistd.h>

enum { BUCKETS = 4 };

static hk_comm *comm;

static void check(hk_status status)
{
    if (!status) return;
    fprintf(stderr, "%s\n", hk_last_error(comm));
    exit(1);
}

static void compute(size_t us)
{
    if (us) usleep((useconds_t)us);
}

int main(int argc, char **argv)
{
    enum { STEPS = 1, FLOATS, LAYER_US, LATE_RANK, DELAY_US, ARGUMENTS };
    size_t given[ARGUMENTS];
    if (argc != ARGUMENTS) return 2;
    for (int i = 1; i < ARGUMENTS; i++)
        given[i] = strtoul(argv[i], NULL, 10);
    check(hk_comm_create_env(&comm, NULL));
    const size_t delay_us = (size_t)hk_comm_rank(comm) == given[LATE_RANK] ? given[DELAY_US] : 0;
    float *gradients = calloc(BUCKETS * given[FLOATS], sizeof *gradients);
    check(hk_barrier(comm, NULL, NULL));
    for (size_t step = 0; step < given[STEPS]; step++) {
        hk_request *requests[BUCKETS];
        check(hk_span_begin(comm, "forward"));
        compute(2 * given[LAYER_US] + delay_us);
        check(hk_span_end(comm));
        check(hk_span_begin(comm, "backward"));
        for (size_t i = 0; i < BUCKETS; i++) {
            float *bucket = gradients + i * given[FLOATS];
            compute(given[LAYER_US]);
            check(hk_all_reduce(bucket, bucket, given[FLOATS], HK_F32, HK_SUM, comm, NULL,
                                &requests[i]));
        }
        check(hk_span_end(comm));
        check(hk_wait_all(requests, BUCKETS));
    }
    hk_comm_destroy(comm);
    free(gradients);
    return 0;
}
