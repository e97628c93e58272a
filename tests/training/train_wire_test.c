/* SPDX-License-Identifier: Apache-2.0
 *
 * Gradient buckets whose values travel in a wire format. Over TCP each rank counts as a host, so
 * all that is large is encoded; over shared memory nothing is, and the same calls give exact
 * results. */
#include "members.h"

#include <math.h>

enum { N = 5, STEPS = 20, MOST = 5003, STATE_HEAD = 16 };

/* Small ones between large ones, and room behind most. */
static const hk_param params[N] = {{3001, HK_F32, "w1"},
                                   {10, HK_F32, "b1"},
                                   {MOST, HK_F32, "w2"},
                                   {65, HK_F32, "b2"},
                                   {2001, HK_F32, "w3"}};

static const struct {
    const char *name;
    double error; /* relative, of what STEPS steps apply */
} formats[] = {{"off", 1e-6},  {"f16", 3e-5},  {"bf16", 3e-4}, {"fp8", 4e-3},
               {"int8", 1e-3}, {"int4", 0.01}, {"onebit", 0.3}};

static float value(int rank, size_t i, size_t e, int step)
{
    const uint32_t h = (uint32_t)(e * 2654435761u) ^
                       (uint32_t)(rank * 40503 + step * 9176 + (int)i * 77);
    return 0.3f * (float)((e + i) % 7) - 1 + (float)(h >> 8 & 0xffff) / 32768.0f;
}

static double average(const member *s, size_t i, size_t e, int step)
{
    double sum = 0;
    for (int r = 0; r < s->ranks; r++)
        sum += value(r, i, e, step);
    return sum / s->ranks;
}

static hk_buckets *buckets_of(member *s, const char *wire)
{
    hk_buckets *b = NULL;
    hk_buckets_config c = HK_BUCKETS_INIT;
    c.bucket_bytes = 24000; /* w3 and w2 share a bucket */
    c.wire = wire;
    if (hk_buckets_create(s->comm, params, N, &c, &b) && !*s->failure)
        snprintf(s->failure, sizeof s->failure, "create: %s", hk_buckets_last_error());
    return b;
}

/* One step; `scale` 0: of zeros. */
static hk_status take(member *s, hk_buckets *b, int step, float scale)
{
    for (size_t i = N; i-- > 0;) {
        float *g = hk_buckets_gradient(b, i);
        for (size_t e = 0; e < params[i].count; e++)
            g[e] = scale * value(s->rank, i, e, step);
        const hk_status status = hk_buckets_ready(b, i);
        if (status) return status;
    }
    return hk_buckets_finish(b);
}

/* ---- What many steps apply */

static void follow(member *s)
{
    for (size_t f = 0; f < HKI_COUNT(formats); f++) {
        hk_buckets *b = buckets_of(s, formats[f].name);
        double *applied = calloc(N * MOST, sizeof *applied), off = 0, all = 0;
        if (!b) return;
        for (int step = 0; step < STEPS; step++) {
            OK(s, take(s, b, step, 1));
            OK(s, hk_buckets_check(b));
            for (size_t i = 0; i < N; i++) {
                const float *g = hk_buckets_gradient(b, i);
                for (size_t e = 0; e < params[i].count; e++) {
                    applied[i * MOST + e] += g[e];
                    CHECK(s, params[i].count > 1000 || fabs(g[e] - average(s, i, e, step)) < 1e-6);
                }
            }
        }
        for (size_t i = 0; i < N; i++)
            for (size_t e = 0; e < params[i].count; e++) {
                double exact = 0;
                for (int step = 0; step < STEPS; step++)
                    exact += average(s, i, e, step);
                all += exact * exact;
                off += (applied[i * MOST + e] - exact) * (applied[i * MOST + e] - exact);
            }
        free(applied);
        CHECK(s, sqrt(off / all) < formats[f].error);
        OK(s, hk_buckets_free(b));
    }
}

CASE(what_is_lost_comes_later, follow, 1, 3)

/* ---- Checkpoints */

static void resume(member *s)
{
    for (size_t f = 0; f < HKI_COUNT(formats); f++) {
        hk_buckets *whole = buckets_of(s, formats[f].name), *b = buckets_of(s, formats[f].name);
        if (!whole || !b) return;
        for (int step = 0; step < STEPS; step++)
            OK(s, take(s, whole, step, 1));
        for (int step = 0; step < STEPS / 2; step++)
            OK(s, take(s, b, step, 1));

        const size_t bytes = hk_buckets_state_bytes(b);
        uint8_t *saved = malloc(bytes), *fresh = malloc(bytes);
        OK(s, hk_buckets_save(b, saved, bytes));
        OK(s, hk_buckets_free(b));
        b = buckets_of(s, formats[f].name);
        if (!b) return;
        OK(s, hk_buckets_save(b, fresh, bytes));
        OK(s, hk_buckets_load(b, saved, bytes));
        for (int step = STEPS / 2; step < STEPS; step++)
            OK(s, take(s, b, step, 1));
        for (size_t i = 0; i < N; i++)
            CHECK(s, !memcmp(hk_buckets_gradient(b, i), hk_buckets_gradient(whole, i),
                             params[i].count * sizeof(float)));
        OK(s, hk_buckets_free(b));

        /* Other sizes would drop it. */
        b = buckets_of(s, formats[f].name);
        if (!b) return;
        OK(s, hk_buckets_load(b, saved, bytes));
        if (memcmp(saved, fresh, bytes) != 0)
            REFUSED(s, hk_buckets_set_bytes(b, 24000, 0), "would drop the state that was loaded");
        OK(s, hk_buckets_reset_feedback(b));
        OK(s, hk_buckets_set_bytes(b, 24000, 0));
        OK(s, hk_buckets_save(b, saved, bytes));
        CHECK(s, !memcmp(saved, fresh, bytes));

        REFUSED(s, hk_buckets_load(b, saved, bytes - 1), "see hk_buckets_state_bytes");
        saved[9] ^= 1;
        REFUSED(s, hk_buckets_load(b, saved, bytes), "no state of these buckets");
        OK(s, hk_buckets_ready(b, 0));
        REFUSED(s, hk_buckets_save(b, saved, bytes), "in the middle of a step");
        free(saved);
        free(fresh);
        OK(s, hk_buckets_free(b));
        OK(s, hk_buckets_free(whole));
    }
}

CASE(a_loaded_state_changes_no_bit, resume, 3)

/* ---- Values that formats do not keep */

static void odd_values(member *s)
{
    for (size_t f = 0; f < HKI_COUNT(formats); f++) {
        hk_buckets *b = buckets_of(s, formats[f].name);
        if (!b) return;
        for (int step = 0; step < 3; step++)
            OK(s, take(s, b, step, 0));
        for (size_t i = 0; i < N; i++)
            for (size_t e = 0; e < params[i].count; e++)
                CHECK(s, ((float *)hk_buckets_gradient(b, i))[e] == 0);
        OK(s, take(s, b, 3, s->rank ? 1 : INFINITY));
        CHECK(s, !isfinite(((float *)hk_buckets_gradient(b, 0))[3000]));
        for (int step = 4; step < 6; step++)
            OK(s, take(s, b, step, 1));
        for (size_t i = 0; i < N; i++)
            for (size_t e = 0; e < params[i].count; e++)
                CHECK(s, fabsf(((float *)hk_buckets_gradient(b, i))[e]) < 10);
        OK(s, hk_buckets_free(b));
    }
}

CASE(nothing_odd_stays, odd_values, 3)

/* A gradient that is missing on one rank is named on all, however large the others are. */
static void missing(member *s)
{
    static const hk_param all[] = {{30000, HK_F32, "w1"}, {30000, HK_F32, "w2"}, {3, HK_F32, "b"}};
    static const char *const wires[] = {NULL, "int8", "onebit"};
    for (size_t w = 0; w < HKI_COUNT(wires); w++)
        for (size_t n = 2; n <= 3; n++) { /* with a small parameter, and without */
            hk_buckets *b;
            hk_buckets_config c = HK_BUCKETS_INIT;
            c.wire = wires[w];
            OK(s, hk_buckets_create(s->comm, all, n, &c, &b));
            for (int step = 0; step < 3; step++) {
                for (size_t i = n; i-- > 0;) {
                    float *g = hk_buckets_gradient(b, i);
                    for (size_t e = 0; e < all[i].count; e++)
                        g[e] = 1e6f * value(s->rank, i, e, step);
                    if (step != 1 || s->rank != 1 || i != 1) OK(s, hk_buckets_ready(b, i));
                }
                if (step != 1)
                    OK(s, hk_buckets_finish(b));
                else
                    REFUSED(s, hk_buckets_finish(b), "'w2' (parameter 1) on rank 1.");
            }
            OK(s, hk_buckets_free(b));
        }
}

static void a_missing_gradient_is_noticed(void **state)
{
    with(3, missing);
    setenv("HOCKET_WIRE", "onebit", 1); /* also where the communicator chooses */
    with(3, missing);
    unsetenv("HOCKET_WIRE");
}

/* The only bucket, which is the last one: two steps, and rank 1 marks nothing in the second. */
static void lone_bucket(member *s, size_t count, int allow_unused)
{
    const hk_param lone = {count, HK_F32, "w"};
    hk_buckets *b;
    hk_buckets_config c = HK_BUCKETS_INIT;
    c.allow_unused = allow_unused;
    OK(s, hk_buckets_create(s->comm, &lone, 1, &c, &b));
    OK(s, hk_buckets_ready(b, 0));
    OK(s, hk_buckets_finish(b));
    CHECK(s, encodes(s));
    if (s->rank != 1) OK(s, hk_buckets_ready(b, 0));
    if (allow_unused)
        OK(s, hk_buckets_finish(b));
    else
        REFUSED(s, hk_buckets_finish(b), "'w' (parameter 0) on rank 1.");
    OK(s, hk_buckets_free(b));
}

static void large(member *s) { lone_bucket(s, 300000, 0); }
static void unasked(member *s) { lone_bucket(s, 30000, 1); }

static void the_format_of_the_communicator_counts(void **state)
{
    setenv("HOCKET_WIRE", "int8", 1);
    with(3, large);
    with(3, unasked);
    unsetenv("HOCKET_WIRE");
}

/* ---- Settings */

static void refuse(member *s)
{
    hk_buckets *b;
    hk_buckets_config c = HK_BUCKETS_INIT;
    c.wire = "int7";
    REFUSED(s, hk_buckets_create(s->comm, params, N, &c, &b), "no wire format 'int7'");
    CHECK(s, !b);
    c.wire = s->rank ? "int8" : "int4";
    REFUSED(s, hk_buckets_create(s->comm, params, N, &c, &b), "rank 1's settings");
    REFUSED(s, hk_buckets_save(NULL, &c, 1), "b is NULL");
    CHECK(s, hk_buckets_state_bytes(NULL) == 0);
    c.wire = "int4";
    c.no_feedback = 1;
    OK(s, hk_buckets_create(s->comm, params, N, &c, &b));
    CHECK(s, hk_buckets_state_bytes(b) == STATE_HEAD);
    OK(s, take(s, b, 0, 1));
    OK(s, hk_buckets_free(b));
}

CASE(wrong_settings_are_named, refuse, 2)

int main(void)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(what_is_lost_comes_later),
        cmocka_unit_test(a_loaded_state_changes_no_bit),
        cmocka_unit_test(nothing_odd_stays),
        cmocka_unit_test(a_missing_gradient_is_noticed),
        cmocka_unit_test(the_format_of_the_communicator_counts),
        cmocka_unit_test(wrong_settings_are_named),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
