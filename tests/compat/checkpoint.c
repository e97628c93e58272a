/* SPDX-License-Identifier: Apache-2.0
 * Runs 10 steps of gradient buckets and local SGD, both with error feedback, and prints checksums.
 * "save" stores the states of step 5, and "load" resumes from there. */
#include "require.h"

#include <hocket/train.h>
#include <string.h>

enum { COUNT = 1024 };

/* The file holds no lengths, as train.h suggests: the reader asks its own library for them. */
static void checkpoint(hk_buckets *buckets, hk_local_sgd *sgd, int rank, int load)
{
    const size_t first = hk_buckets_state_bytes(buckets), second = hk_local_sgd_state_bytes(sgd);
    char *state = malloc(first + second);
    FILE *file = fopen(rank ? "state1" : "state0", load ? "rbe" : "wbe");
    REQUIRE(state && file && first > COUNT * sizeof(float));
    if (load) {
        REQUIRE(fread(state, first + second, 1, file) == 1);
        OK(hk_buckets_load(buckets, state, first));
        OK(hk_local_sgd_load(sgd, state + first, second));
    } else {
        OK(hk_buckets_save(buckets, state, first));
        OK(hk_local_sgd_save(sgd, state + first, second));
        REQUIRE(fwrite(state, first + second, 1, file) == 1);
    }
    REQUIRE(fclose(file) == 0);
    free(state);
}

static double checksum(const float *values)
{
    double sum = 0;
    for (int i = 0; i < COUNT; i++)
        sum += (i + 1.0) * values[i];
    return sum;
}

int main(int argc, char **argv)
{
    static float weights[COUNT];
    const hk_param param = {COUNT, HK_F32, "weights"};
    hk_buckets_config buckets_config = HK_BUCKETS_INIT;
    hk_local_sgd_config sgd_config = HK_DILOCO_INIT;
    hk_comm *comm;
    hk_buckets *buckets;
    hk_local_sgd *sgd;
    buckets_config.wire = sgd_config.wire = "int4";
    sgd_config.every = 3;
    REQUIRE(argc == 2);
    OK(hk_comm_create_env(&comm, NULL));
    OK(hk_buckets_create(comm, &param, 1, &buckets_config, &buckets));
    OK(hk_local_sgd_create(comm, &param, (void *[]){weights}, 1, &sgd_config, &sgd));
    const int rank = hk_comm_rank(comm), load = strcmp(argv[1], "load") == 0;
    float *gradient = hk_buckets_gradient(buckets, 0);
    for (int step = load ? 5 : 0; step < 10; step++) {
        if (step == 5) checkpoint(buckets, sgd, rank, load);
        for (int i = 0; i < COUNT; i++) {
            gradient[i] = (float)((i * (step + 1) + rank) % 23 - 11) / 7;
            weights[i] += gradient[i];
        }
        OK(hk_buckets_ready(buckets, 0));
        OK(hk_buckets_finish(buckets));
        OK(hk_local_sgd_step(sgd, NULL));
    }
    if (rank == 0) printf("%a %a\n", checksum(gradient), checksum(weights));
    OK(hk_local_sgd_free(sgd));
    OK(hk_buckets_free(buckets));
    OK(hk_comm_destroy(comm));
    return 0;
}
