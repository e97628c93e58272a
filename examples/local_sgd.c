/* SPDX-License-Identifier: Apache-2.0
 *
 * DiLoCo: ranks that communicate in one step of 50. Together they find the weights of a linear
 * function from samples. No rank could do it alone, because each sees some inputs always as zero.
 *
 *     hocket run -n 4 -- local_sgd
 *     hocket run -n 4 -- local_sgd int8     # between hosts in 8 bits */
#include <hocket/hocket.h>
#include <hocket/train.h>
#include <math.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>

enum { INPUTS = 32, EVERY = 50, STEPS = 5000 };

static hk_comm *comm;

static void check(hk_status status)
{
    if (!status) return;
    const char *message = hk_buckets_last_error(); /* empty if another call failed */
    fprintf(stderr, "local_sgd: %s\n", *message ? message : hk_last_error(comm));
    exit(3);
}

static double truth(int i) { return sin(i) + 2; }

/* Uniform in [-1, 1), by xorshift. */
static double chance(uint64_t *state)
{
    *state ^= *state << 13;
    *state ^= *state >> 7;
    *state ^= *state << 17;
    return (double)(*state >> 11) / (double)((uint64_t)1 << 52) - 1;
}

/* One step of SGD on a new sample. Of several ranks, rank r never sees input i if i % ranks is r.
 */
static void step(float *weights, int rank, int ranks, uint64_t *state)
{
    double x[INPUTS], error = 0, square = 0;
    for (int i = 0; i < INPUTS; i++) {
        x[i] = ranks > 1 && i % ranks == rank ? 0 : chance(state);
        error += x[i] * ((double)weights[i] - truth(i));
        square += x[i] * x[i];
    }
    for (int i = 0; i < INPUTS; i++)
        weights[i] -= (float)(x[i] * error / square);
}

/* The larger error. NaN counts as infinite: fmax would ignore it. */
static double larger_error(double a, double b) { return isnan(b) ? INFINITY : fmax(a, b); }

int main(int argc, char **argv)
{
    check(hk_comm_create_env(&comm, NULL));
    const int rank = hk_comm_rank(comm), ranks = hk_comm_ranks(comm);
    float weights[INPUTS] = {0};
    uint64_t state = 88172645463325252u + (uint64_t)rank;

    const hk_param param = {INPUTS, HK_F32, "weights"};
    void *const value = weights;
    hk_local_sgd_config config = HK_DILOCO_INIT;
    config.every = EVERY;
    config.wire = argc > 1 ? argv[1] : NULL;
    hk_local_sgd *outer;
    check(hk_local_sgd_create(comm, &param, &value, 1, &config, &outer));
    int meetings = 0;
    for (int i = 0; i < STEPS; i++) {
        int met;
        step(weights, rank, ranks, &state);
        check(hk_local_sgd_step(outer, &met));
        meetings += met;
    }
    check(hk_local_sgd_finish(outer));
    check(hk_local_sgd_free(outer));

    /* The furthest weight, and whether any differs between ranks. */
    double away = 0;
    float least[INPUTS], most[INPUTS];
    int differ = 0;
    check(hk_all_reduce(weights, least, INPUTS, HK_F32, HK_MIN, comm, NULL, NULL));
    check(hk_all_reduce(weights, most, INPUTS, HK_F32, HK_MAX, comm, NULL, NULL));
    for (int i = 0; i < INPUTS; i++) {
        away = larger_error(away, fabs((double)weights[i] - truth(i)));
        differ += least[i] != most[i];
    }
    if (rank == 0)
        printf("local_sgd: %d ranks met %d times in %d steps, %d weights differ between ranks, "
               "at most %.0e from the truth\n",
               ranks, meetings, STEPS, differ, away);
    fflush(stdout); /* once a rank has exited with an error, the launcher ends the others */
    hk_comm_destroy(comm);
    return differ || !(away < 1e-4);
}
