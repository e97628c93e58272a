/* SPDX-License-Identifier: Apache-2.0
 * The training run whose state write.c stores and train_state_test.c resumes, on 2 ranks. All
 * products are exact, so the result does not depend on fused multiply-add. */
#ifndef TEST_SCENARIO_H
#define TEST_SCENARIO_H

#include <hocket/train.h>

enum { SCENARIO_GRADIENTS = 1024, SCENARIO_WEIGHTS = 5, SCENARIO_STEPS = 5 };

typedef struct scenario {
    int rank;
    hk_buckets *buckets;
    hk_local_sgd *outer;
    float weights[SCENARIO_WEIGHTS];
} scenario;

static inline hk_status scenario_create(scenario *s, hk_comm *comm)
{
    const hk_param gradient = {SCENARIO_GRADIENTS, HK_F32, "g"};
    const hk_param weight = {SCENARIO_WEIGHTS, HK_F32, "w"};
    void *const values = s->weights;
    hk_buckets_config buckets = HK_BUCKETS_INIT;
    hk_local_sgd_config outer = HK_DILOCO_INIT;
    buckets.wire = "bf16";
    outer.every = 3;
    outer.lr = outer.momentum = 0.5;
    *s = (scenario){.rank = hk_comm_rank(comm)};
    const hk_status status = hk_buckets_create(comm, &gradient, 1, &buckets, &s->buckets);
    return status ? status : hk_local_sgd_create(comm, &weight, &values, 1, &outer, &s->outer);
}

static inline hk_status scenario_train(scenario *s)
{
    hk_status status = HK_OK;
    float *gradient = hk_buckets_gradient(s->buckets, 0);
    for (int step = 0; !status && step < SCENARIO_STEPS; step++) {
        for (int i = 0; i < SCENARIO_GRADIENTS; i++)
            gradient[i] = (float)(i * (37 + s->rank) + step);
        for (int i = 0; i < SCENARIO_WEIGHTS; i++)
            s->weights[i] += (float)(i + s->rank);
        status = hk_buckets_ready(s->buckets, 0);
        if (!status) status = hk_buckets_finish(s->buckets);
        if (!status) status = hk_local_sgd_step(s->outer, NULL);
    }
    return status;
}

static inline void scenario_free(scenario *s)
{
    hk_buckets_free(s->buckets);
    hk_local_sgd_free(s->outer);
}

#endif
