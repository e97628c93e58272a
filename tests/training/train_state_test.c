/* SPDX-License-Identifier: Apache-2.0
 * Training state that outlives a step: error feedback after skipped steps and for unused
 * parameters, local SGD with replaced weights, and stored states of other versions. */
#include "members.h"
#include "train_state_0.2/scenario.h"

#include <math.h>

enum { COUNT = 1500, PARAMS = 6, EVERY = 4 };

static const hk_param params[PARAMS] = {{COUNT, HK_F32, "a"}, {COUNT, HK_F32, "b"},
                                        {3, HK_F32, "bias"},  {70, HK_F64, "f64"},
                                        {5, HK_F16, "f16"},   {128, HK_BF16, "bf16"}};

static float value(int seed, int i) { return (float)((i * 7919 + seed * 613) % 1009) / 500 - 1; }

static void fill(float *to, int seed, float scale)
{
    for (int i = 0; i < COUNT; i++)
        to[i] = scale * value(seed, i);
}

static bool near(const float *x, int seed, float scale, float tolerance)
{
    for (int i = 0; i < COUNT; i++)
        if (!(fabsf(x[i] - scale * value(seed, i)) <= tolerance)) return false;
    return true;
}

/* One step, in which the last element of parameter `bad` is a NaN on rank 1. */
static hk_status reduce(member *s, hk_buckets *b, float scale, size_t bad)
{
    hk_buckets_zero(b);
    for (size_t i = 0; i < PARAMS; i++) {
        void *gradient = hk_buckets_gradient(b, i);
        const size_t size = hk_dtype_size(params[i].dtype);
        if (i < 2) fill(gradient, s->rank, scale);
        if (i == bad && s->rank == 1)
            memset((char *)gradient + (params[i].count - 1) * size, 0xff, size);
        hk_buckets_ready(b, i);
    }
    return hk_buckets_finish(b);
}

static void skipped_step(member *s)
{
    hk_buckets *b;
    hk_buckets_config config = HK_BUCKETS_INIT;
    config.wire = "int4";
    config.bucket_bytes = 4096;
    OK(s, hk_buckets_create(s->comm, params, PARAMS, &config, &b));
    for (size_t bad = 0; bad <= PARAMS; bad++) {
        OK(s, reduce(s, b, 1e6F, bad));
        if (bad == PARAMS) OK(s, hk_buckets_reset_feedback(b));
        OK(s, reduce(s, b, 0, PARAMS));
        CHECK(s, near(hk_buckets_gradient(b, 0), 0, 0, 0));
        CHECK(s, near(hk_buckets_gradient(b, 1), 0, 0, 0));
    }
    OK(s, hk_buckets_ready(b, 0));
    REFUSED(s, hk_buckets_reset_feedback(b), "in the middle of a step");
    REFUSED(s, hk_buckets_reset_feedback(NULL), "b is NULL");
    OK(s, hk_buckets_free(b));
}

CASE(skipped_step_leaves_no_residual, skipped_step, 3)

/* Parameter 0 is used by all ranks, by none, by rank 1, and by none, in turn. */
static void unused_parameter(member *s)
{
    enum { CYCLES = 10 };
    float applied[COUNT] = {0};
    hk_buckets *b;
    hk_buckets_config config = HK_BUCKETS_INIT;
    config.wire = "int4";
    config.allow_unused = 1;
    OK(s, hk_buckets_create(s->comm, params, 2, &config, &b));
    float *gradient = hk_buckets_gradient(b, 0);
    for (int step = 0; step < 4 * CYCLES; step++) {
        fill(gradient, 0, 1);
        fill(hk_buckets_gradient(b, 1), 1, 1);
        OK(s, hk_buckets_ready(b, 1));
        if (step % 4 == 0 || (step % 4 == 2 && s->rank == 1)) OK(s, hk_buckets_ready(b, 0));
        OK(s, hk_buckets_finish(b));
        if (step % 2) CHECK(s, near(gradient, 0, 0, 0));
        for (int i = 0; i < COUNT; i++)
            applied[i] += gradient[i];
    }
    CHECK(s, near(applied, 0, 1.5F * CYCLES, 0.15F));
    OK(s, hk_buckets_free(b));
}

CASE(unused_parameter_keeps_its_residual, unused_parameter, 2)

static hk_status create_diloco(member *s, void *weights, hk_local_sgd **outer)
{
    hk_local_sgd_config config = HK_DILOCO_INIT;
    config.every = EVERY;
    config.wire = "int4";
    fill(weights, 0, 1);
    return hk_local_sgd_create(s->comm, params, &weights, 1, &config, outer);
}

/* Gradient descent toward the weights of seed 1. */
static hk_status descend(hk_local_sgd *outer, float *weights, int steps)
{
    hk_status status = HK_OK;
    for (int step = 0; !status && step < steps; step++) {
        for (int i = 0; i < COUNT; i++)
            weights[i] -= 0.01F * (weights[i] - value(1, i));
        status = hk_local_sgd_step(outer, NULL);
    }
    return status;
}

static void replaced_weights(member *s)
{
    enum { ALL_RANKS, AFTER_NAN, BEFORE_FINISH, RESET, CASES };
    float weights[COUNT];
    for (int how = 0; how < CASES; how++)
        for (int before = 0; before <= 9; before += 3) {
            hk_local_sgd *outer;
            OK(s, create_diloco(s, weights, &outer));
            if (how == AFTER_NAN) weights[0] = NAN;
            OK(s, descend(outer, weights, before));
            if (how != RESET || s->rank == 0) fill(weights, 1, 1);
            if (how == RESET) OK(s, hk_local_sgd_reset(outer));
            if (how == BEFORE_FINISH) OK(s, hk_local_sgd_finish(outer));
            OK(s, descend(outer, weights, 2 * EVERY));
            CHECK(s, near(weights, 1, 1, 0));
            OK(s, hk_local_sgd_free(outer));
        }
    REFUSED(s, hk_local_sgd_reset(NULL), "l is NULL");
}

CASE(replaced_weights_are_no_outer_gradient, replaced_weights, 2)

static hk_status resume(hk_local_sgd *outer)
{
    const size_t bytes = hk_local_sgd_state_bytes(outer);
    void *saved = malloc(bytes);
    hk_status status = hk_local_sgd_save(outer, saved, bytes);
    if (!status) status = hk_local_sgd_load(outer, saved, bytes);
    free(saved);
    return status;
}

/* Each step scales the weights by 1 + 1e-6, and rank 1's load every other one by `factor`. */
static hk_status load_on_rank_1(member *s, hk_local_sgd *outer, float *weights, int before,
                                float factor, bool resumes)
{
    hk_status status = HK_OK;
    for (int step = 0; !status && step < before + (before ? EVERY : 2 * EVERY); step++) {
        for (int i = 0; i < COUNT; i++)
            weights[i] *= s->rank == 1 && step == before ? (i % 2 ? factor : 1.005F) : 1.000001F;
        status = hk_local_sgd_step(outer, NULL);
        if (!status && resumes && step == before) status = resume(outer);
    }
    return status;
}

static void replaced_on_one_rank(member *s)
{
    const char *const message = "replaced on rank 1 but not on rank 0";
    float weights[COUNT];
    hk_local_sgd *outer;
    hk_local_sgd_config config = HK_LOCAL_SGD_INIT;
    config.every = 2 * EVERY;
    fill(weights, 0, 1);
    OK(s, hk_local_sgd_create(s->comm, params, &(void *){weights}, 1, &config, &outer));
    REFUSED(s, load_on_rank_1(s, outer, weights, 0, 1.005F, false), message);
    OK(s, hk_local_sgd_free(outer));
    OK(s, create_diloco(s, weights, &outer));
    for (int before = 0; before <= EVERY + 1; before++) {
        REFUSED(s, load_on_rank_1(s, outer, weights, before, -1, before % 2), message);
        OK(s, hk_local_sgd_reset(outer));
    }
    REFUSED(s, load_on_rank_1(s, outer, weights, 2 * EVERY + 1, 1.5F, false), message);
    fill(weights, 0, 1);
    OK(s, hk_local_sgd_reset(outer));
    if (s->rank == 1) fill(weights, 0, 1.00001F); /* no step follows */
    REFUSED(s, hk_local_sgd_finish(outer), message);
    OK(s, hk_local_sgd_free(outer));
}

CASE(weights_replaced_on_one_rank_are_refused, replaced_on_one_rank, 2, 3)

/* Rank 1 has one bad batch among steady steps. It does not ruin the weights. */
static void loss_spike(member *s)
{
    static const float spikes[] = {30, 100, 500, 3000};
    float weights[COUNT];
    for (int trial = 4; trial < 4 * 3 * EVERY; trial++) {
        hk_local_sgd *outer;
        OK(s, create_diloco(s, weights, &outer));
        for (int step = 0; step < 4 * EVERY; step++) {
            const float scale = s->rank == 1 && step == trial / 4 ? spikes[trial % 4] : 1;
            for (int i = 0; i < COUNT; i++)
                weights[i] += 1e-5F * scale * value(2, i * 3 + step);
            OK(s, hk_local_sgd_step(outer, NULL));
        }
        OK(s, hk_local_sgd_finish(outer));
        OK(s, hk_local_sgd_free(outer));
    }
}

CASE(loss_spike_is_no_load, loss_spike, 2)

static void foreign_states(member *s)
{
    float weights[COUNT];
    hk_local_sgd *outer;
    OK(s, create_diloco(s, weights, &outer));
    const size_t bytes = hk_local_sgd_state_bytes(outer);
    void *saved = malloc(bytes);
    OK(s, hk_local_sgd_save(outer, saved, bytes));
    fill(weights, 0, 2);
    OK(s, hk_local_sgd_reset(outer));
    if (s->rank == 1) OK(s, hk_local_sgd_load(outer, saved, bytes));
    free(saved);
    REFUSED(s, hk_local_sgd_finish(outer), "rank 1 goes on from other weights than rank 0");
    OK(s, hk_local_sgd_reset(outer));
    OK(s, descend(outer, weights, 1));
    OK(s, resume(outer)); /* as if all had loaded rank 0's */
    weights[0] += 0.01F * (float)s->rank;
    REFUSED(s, descend(outer, weights, EVERY), "all ranks loaded the same state");
    OK(s, hk_local_sgd_free(outer));
}

CASE(states_of_other_ranks_or_runs_are_refused, foreign_states, 2)

static void detection_switch(member *s)
{
    float weights[COUNT];
    for (int on = 0; on < 2; on++) {
        hk_local_sgd *outer;
        OK(s, create_diloco(s, weights, &outer));
        OK(s, hk_local_sgd_detect_replacement(outer, on));
        OK(s, descend(outer, weights, EVERY - 1));
        fill(weights, 0, 2);
        OK(s, hk_local_sgd_step(outer, NULL));
        CHECK(s, near(weights, 0, on ? 2 : 1 + 0.7F * 1.9F, 1e-5F));
        OK(s, hk_local_sgd_free(outer));
    }
    REFUSED(s, hk_local_sgd_detect_replacement(NULL, 0), "l is NULL");
}

CASE(detection_can_be_turned_off, detection_switch, 1)

static void accumulation(member *s)
{
    float weights[COUNT];
    hk_local_sgd *outer;
    OK(s, create_diloco(s, weights, &outer));
    for (int step = 1; step <= EVERY; step++) {
        if (step == EVERY) fill(weights, 0, 2);
        OK(s, hk_local_sgd_step(outer, NULL));
    }
    CHECK(s, near(weights, 0, 1 + 0.7F * 1.9F, 1e-5F));
    OK(s, hk_local_sgd_free(outer));
}

CASE(accumulated_step_is_an_outer_gradient, accumulation, 1)

/* Every other weight starts at zero, like a bias. The learning rate rises in the last step. */
static void warmup(member *s)
{
    float weights[COUNT];
    hk_local_sgd *outer;
    OK(s, create_diloco(s, weights, &outer));
    for (int i = 0; i < COUNT; i++)
        weights[i] = (float)(i % 2);
    OK(s, hk_local_sgd_reset(outer));
    for (int step = 1; step <= EVERY; step++) {
        for (int i = 0; i < COUNT; i++)
            weights[i] += step < EVERY ? 1e-6F : 1e-2F;
        OK(s, hk_local_sgd_step(outer, NULL));
    }
    CHECK(s, fabsf(weights[0] - 0.7F * 1.9F * 1e-2F) < 1e-4F);
    OK(s, hk_local_sgd_free(outer));
}

CASE(warmup_step_is_an_outer_gradient, warmup, 1)

typedef struct stored_state {
    size_t bytes;
    char data[8192];
} stored_state;

static stored_state read_state(const char *name, int rank)
{
    stored_state stored = {0};
    char path[4096];
    snprintf(path, sizeof path, SOURCE_DIR "/tests/training/train_state_0.2/%s%d.bin", name, rank);
    FILE *file = fopen(path, "rb");
    if (!file) return stored;
    stored.bytes = fread(stored.data, 1, sizeof stored.data, file);
    fclose(file);
    return stored;
}

static void stored_states(member *s)
{
    stored_state buckets = read_state("buckets", s->rank), outer = read_state("outer", s->rank);
    scenario whole, resumed;
    OK(s, scenario_create(&whole, s->comm));
    OK(s, scenario_create(&resumed, s->comm));
    OK(s, scenario_train(&whole));
    OK(s, hk_buckets_load(resumed.buckets, buckets.data, buckets.bytes));
    OK(s, hk_local_sgd_load(resumed.outer, outer.data, outer.bytes));

    buckets.data[6] = outer.data[7] = '2';
    REFUSED(s, hk_buckets_load(resumed.buckets, buckets.data, 100), "has format version 2");
    REFUSED(s, hk_local_sgd_load(resumed.outer, outer.data, outer.bytes), "has format version 2");

    OK(s, scenario_train(&whole));
    OK(s, scenario_train(&resumed));
    for (int i = 0; i < SCENARIO_WEIGHTS; i++)
        CHECK(s, whole.weights[i] == resumed.weights[i]);
    CHECK(s, !memcmp(hk_buckets_gradient(whole.buckets, 0), hk_buckets_gradient(resumed.buckets, 0),
                     SCENARIO_GRADIENTS * sizeof(float)));
    scenario_free(&whole);
    scenario_free(&resumed);
}

CASE(older_states_load_and_newer_are_refused, stored_states, 2)

int main(void)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(skipped_step_leaves_no_residual),
        cmocka_unit_test(unused_parameter_keeps_its_residual),
        cmocka_unit_test(replaced_weights_are_no_outer_gradient),
        cmocka_unit_test(weights_replaced_on_one_rank_are_refused),
        cmocka_unit_test(loss_spike_is_no_load),
        cmocka_unit_test(states_of_other_ranks_or_runs_are_refused),
        cmocka_unit_test(detection_can_be_turned_off),
        cmocka_unit_test(accumulated_step_is_an_outer_gradient),
        cmocka_unit_test(warmup_step_is_an_outer_gradient),
        cmocka_unit_test(older_states_load_and_newer_are_refused),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
