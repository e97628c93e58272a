/* SPDX-License-Identifier: Apache-2.0
 *
 * Wire formats in real calls. Most ranks are threads that reach each other over TCP: each counts as
 * a host, so all messages are encoded. */
#include "codec/codec.h"
#include "processes.h"

#include <math.h>

#if defined __SANITIZE_THREAD__
enum { LONG = 10007, MANY = 50 };
#else
enum { LONG = 1000003, MANY = 1000 };
#endif
enum { MOST = 8 };

typedef struct rank {
    hk_comm *comm;
    int ranks, rank;
    const char *wire;
    size_t count;
    int steps;
    void (*run)(struct rank *);
    char wrong[300]; /* the first complaint */
} rank;

static void complain(rank *r, const char *format, ...) __attribute__((format(printf, 2, 3)));
static void complain(rank *r, const char *format, ...)
{
    va_list values;
    if (*r->wrong) return;
    const int n = snprintf(r->wrong, sizeof r->wrong, "rank %d of %d, %s, %zu elements: ", r->rank,
                           r->ranks, r->wire ? r->wire : "off", r->count);
    va_start(values, format);
    vsnprintf(r->wrong + n, sizeof r->wrong - (size_t)n, format, values);
    va_end(values);
}

static void *rank_thread(void *arg)
{
    rank *r = arg;
    r->run(r);
    return NULL;
}

/* Every rank is a thread. */
static void run_as(int ranks, const hk_config *config, const char *wire, void (*run)(rank *))
{
    hk_comm *comms[MOST];
    rank each[MOST];
    hk_config c = config ? *config : (hk_config)HK_CONFIG_INIT;
    c.transport = test_network();
    if (hk_comm_create_local_config(comms, ranks, &c)) fail_msg("%s", hk_last_error(NULL));
    for (int r = 0; r < ranks; r++)
        each[r] = (rank){.comm = comms[r], .ranks = ranks, .rank = r, .wire = wire, .run = run};
    run_in_threads(rank_thread, each, sizeof *each, ranks);
    for (int r = 0; r < ranks; r++)
        if (*each[r].wrong) fail_msg("%s", each[r].wrong);
}

static void leave(rank *r)
{
    if (hk_comm_destroy(r->comm)) complain(r, "destroy: %s", hk_last_error(NULL));
}

/* A gradient that differs by rank, position and step, with a constant part that a rounding which
 * forgets would lose for ever. */
static float gradient(int who, size_t i, int step)
{
    const uint32_t h = (uint32_t)(i * 2654435761u) ^ (uint32_t)(who * 40503 + step * 9176);
    return 0.001f * (float)(i % 7) + 0.1f * ((float)(h >> 8 & 0xffff) / 32768.0f - 1);
}

/* ---- Error feedback */

/* The sum of what was applied differs from the true one by what the residuals hold, and no more. */
static void follow(rank *r)
{
    const size_t n = r->count;
    float *v = malloc(n * sizeof *v), *residual = calloc(n, sizeof *residual),
          *lost = malloc(n * sizeof *lost);
    double *applied = calloc(n, sizeof *applied), *exact = calloc(n, sizeof *exact);
    hk_options o = HK_OPTIONS_INIT;
    o.wire = r->wire;
    o.residual = residual;
    for (int step = 0; step < r->steps; step++) {
        for (size_t i = 0; i < n; i++) {
            v[i] = gradient(r->rank, i, step);
            for (int k = 0; k < r->ranks; k++)
                exact[i] += gradient(k, i, step);
        }
        if (hk_all_reduce(v, v, n, HK_F32, HK_SUM, r->comm, &o, NULL)) {
            complain(r, "%s", hk_last_error(r->comm));
            break;
        }
        for (size_t i = 0; i < n; i++)
            applied[i] += v[i];
    }
    /* Exactly: all ranks' residuals together are what is missing. */
    if (hk_all_reduce(residual, lost, n, HK_F32, HK_SUM, r->comm, NULL, NULL))
        complain(r, "%s", hk_last_error(r->comm));
    for (size_t i = 0; i < n; i++)
        if (!(fabs(applied[i] + lost[i] - exact[i]) <= 1e-5 * r->steps)) {
            complain(r, "element %zu: %g was applied and %g is left of %g", i, applied[i],
                     (double)lost[i], exact[i]);
            break;
        }
    free(v);
    free(residual);
    free(lost);
    free(applied);
    free(exact);
}

static void follow_all(rank *r)
{
    static const size_t counts[] = {1, 7, 8, 9, 63, 64, 65, 127, 129, LONG};
    static const char *const formats[] = {"int4", "onebit"};
    for (size_t f = 0; f < HKI_COUNT(formats); f++)
        for (size_t c = 0; c < HKI_COUNT(counts); c++) {
            /* The sample has each count in one format, and the longest with few ranks only. */
            if (!in_sample(f + c, 2, 0) || (!full_tier() && counts[c] == LONG && r->ranks > 3))
                continue;
            r->wire = formats[f];
            r->count = counts[c];
            r->steps = counts[c] == LONG ? 5 : counts[c] == 129 && full_tier() ? MANY : 50;
            follow(r);
        }
    leave(r);
}

static void nothing_is_lost_over_many_steps(void **state)
{
    run_as(3, NULL, NULL, follow_all);
    run_as(5, NULL, NULL, follow_all);
}

/* Shared memory inside, where nothing is encoded, and TCP between. */
static int on_two_hosts(int me, int ranks, int out)
{
    set("HOCKET_HOST_KEY", me % 2);
    rank r = {.comm = join(out), .ranks = ranks, .rank = me};
    follow_all(&r);
    say(out, "%s", r.wrong);
    return *r.wrong ? FAILED : FINE;
}

static void nothing_is_lost_between_two_hosts(void **state)
{
    for (int ranks = 3; ranks <= 5; ranks += 2)
        expect_job(ranks, on_two_hosts, FINE, NULL);
}

/* A residual that is saved and loaded in the middle changes no bit; zeros stay zeros. */
static void resume(rank *r)
{
    enum { N = 1000, STEPS = 20 };
    static _Thread_local float once[N], twice[N], residual[N], saved[N], zeros[N];
    hk_options o = HK_OPTIONS_INIT;
    o.wire = r->wire;
    r->count = N;
    for (int run = 0; run < 2; run++) {
        float *v = run ? twice : once;
        memset(residual, 0, sizeof residual);
        o.residual = residual;
        for (int step = 0; step < STEPS; step++) {
            for (size_t i = 0; i < N; i++)
                v[i] = gradient(r->rank, i, step);
            if (run && step == STEPS / 2) {
                memcpy(saved, residual, sizeof saved);
                o.residual = saved;
            }
            if (hk_all_reduce(v, v, N, HK_F32, HK_AVG, r->comm, &o, NULL))
                complain(r, "%s", hk_last_error(r->comm));
        }
    }
    if (memcmp(once, twice, sizeof once)) complain(r, "a residual that was loaded changes bits");
    memset(residual, 0, sizeof residual);
    o.residual = residual;
    for (int step = 0; step < 3; step++)
        if (hk_all_reduce(zeros, zeros, N, HK_F32, HK_SUM, r->comm, &o, NULL))
            complain(r, "%s", hk_last_error(r->comm));
    for (size_t i = 0; i < N; i++)
        if (zeros[i] != 0 || residual[i] != 0) complain(r, "zero %zu became %g", i, zeros[i]);
    leave(r);
}

static void a_residual_can_be_saved(void **state)
{
    for (const hki_codec *const *c = hki_codecs; *c; c++)
        run_as(3, NULL, (*c)->name, resume);
}

/* ---- Single values */

static void known(rank *r)
{
    hk_options o = HK_OPTIONS_INIT;
    float v = 10000, w = r->rank ? 1 : 256;
    r->count = 1;
    o.wire = "f16";
    if (hk_all_reduce(&v, &v, 1, HK_F32, HK_AVG, r->comm, &o, NULL) || v != 10000)
        complain(r, "f16: the average of 10000 is %g", v);
    o.wire = "bf16";
    if (r->ranks == 5 && (hk_all_reduce(&w, &w, 1, HK_F32, HK_SUM, r->comm, &o, NULL) || w != 260))
        complain(r, "bf16: 256 and 4 are %g", w);
    /* An average is taken of decoded values, not of codes. */
    const float exact = (float)(99 + r->ranks) / (float)r->ranks, quantum = 100.0f / 127;
    float mean = r->rank ? 1 : 100;
    o.wire = "int8";
    if (hk_all_reduce(&mean, &mean, 1, HK_F32, HK_AVG, r->comm, &o, NULL) ||
        !(fabsf(mean - exact) <= quantum))
        complain(r, "int8: the average is %g, not %g", mean, exact);
    leave(r);
}

/* What has no gradient gets no noise. */
static void stay_zero(rank *r)
{
    float v[65], residual[65] = {0};
    hk_options o = HK_OPTIONS_INIT;
    r->count = 65;
    o.wire = r->wire = "onebit";
    o.residual = residual;
    for (int step = 0; step < 10; step++) {
        memset(v, 0, sizeof v);
        if (hk_all_reduce(v, v, 65, HK_F32, HK_SUM, r->comm, &o, NULL))
            complain(r, "%s", hk_last_error(r->comm));
        for (int i = 0; i < 65; i++)
            if (v[i] != 0 || residual[i] != 0) complain(r, "step %d: %g instead of 0", step, v[i]);
    }
    leave(r);
}

static void zeros_stay_zeros(void **state) { run_as(3, NULL, NULL, stay_zero); }

static void sums_are_rounded_once(void **state)
{
    run_as(8, NULL, NULL, known);
    run_as(5, NULL, NULL, known);
}

/* ---- Settings */

static void refuse(rank *r)
{
    double d[4] = {1, 2, 3, 4};
    float f[4] = {1, 2, 3, 4}, residual[4] = {0};
    const struct {
        const char *wire, *algorithm;
        float *residual;
        hk_redop op;
        bool is_f64;
        hk_status status;
        const char *says;
    } tried[] = {
        {"int7", NULL, NULL, HK_SUM, false, HK_INVALID, "no wire format 'int7'"},
        {"int8", "ring", NULL, HK_SUM, false, HK_UNSUPPORTED, "rounded each time"},
        {"int8", NULL, NULL, HK_MAX, false, HK_UNSUPPORTED, "only sums and averages"},
        {"int8", NULL, NULL, HK_SUM, true, HK_UNSUPPORTED, "only f32, f16 and bf16"},
        {"off", "ring", residual, HK_SUM, false, HK_OK, NULL},
        {"auto", "ring", NULL, HK_SUM, true, HK_OK, NULL},
    };
    for (size_t i = 0; i < HKI_COUNT(tried); i++) {
        hk_options o = HK_OPTIONS_INIT;
        o.wire = tried[i].wire;
        o.algorithm = tried[i].algorithm;
        o.residual = tried[i].residual;
        const hk_status status = hk_all_reduce(
            tried[i].is_f64 ? (void *)d : f, tried[i].is_f64 ? (void *)d : f, 4,
            tried[i].is_f64 ? HK_F64 : HK_F32, tried[i].op, r->comm, &o, NULL);
        const char *text = status ? hk_last_error(r->comm) : "";
        if (status != tried[i].status || (tried[i].says && !strstr(text, tried[i].says)))
            complain(r, "case %zu: %s: %s", i, hk_status_string(status), text);
    }
    leave(r);
}

static void what_cannot_be_encoded_is_refused(void **state) { run_as(3, NULL, NULL, refuse); }

static void differ(rank *r)
{
    float v[300] = {0};
    hk_options o = HK_OPTIONS_INIT;
    o.wire = r->rank == 1 ? "int8" : "bf16";
    const hk_status status = hk_all_reduce(v, v, 300, HK_F32, HK_SUM, r->comm, &o, NULL);
    if (status != HK_MISMATCH ||
        !strstr(hk_last_error(r->comm), "sum as int8. They differ in wire format"))
        complain(r, "%s: %s", hk_status_string(status), hk_last_error(r->comm));
    hk_comm_destroy(r->comm);
}

static void ranks_that_use_different_formats_find_out(void **state)
{
    run_as(3, NULL, NULL, differ);
}

/* A request of an earlier call, whose residual is gone, serves this one. */
static void reuse(rank *r)
{
    enum { N = 50000 };
    static _Thread_local float first[N], v[N];
    float *residual = calloc(N, sizeof *residual), *old = malloc(N * sizeof *old);
    hk_options o = HK_OPTIONS_INIT;
    o.residual = residual;
    for (int call = 0; call < 3; call++) {
        for (size_t i = 0; i < N; i++)
            v[i] = gradient(r->rank, i, 0);
        if (hk_all_reduce(v, v, N, HK_F32, HK_SUM, r->comm, call == 1 ? &o : NULL, NULL))
            complain(r, "%s", hk_last_error(r->comm));
        if (call == 0) memcpy(first, v, sizeof v);
        if (call == 1) memcpy(old, residual, N * sizeof *old);
    }
    if (memcmp(first, v, sizeof v) || memcmp(old, residual, N * sizeof *old))
        complain(r, "a call without a residual has that of an earlier one");
    free(old);
    free(residual);
    leave(r);
}

static void a_residual_belongs_to_one_call(void **state)
{
    hk_config c = HK_CONFIG_INIT;
    c.wire = "int8";
    run_as(3, &c, "int8", reuse);
}

/* The communicator's format is for long sums of numbers that can be rounded, and its figures are
 * true. */
static void look(rank *r)
{
    enum { N = 100000 };
    static _Thread_local float v[N];
    static _Thread_local int32_t n[N];
    hk_stats_t before = {.size = sizeof before}, after = before;
    float small = 0.1f + (float)r->rank;
    r->count = N;
    for (size_t i = 0; i < N; i++) {
        v[i] = gradient(r->rank, i, 0);
        n[i] = (int32_t)i;
    }
    if (hk_all_reduce(n, n, N, HK_I32, HK_SUM, r->comm, NULL, NULL) || n[777] != 777 * r->ranks)
        complain(r, "the sum of integers is not exact");
    if (hk_all_reduce(&small, &small, 1, HK_F32, HK_MIN, r->comm, NULL, NULL) || small != 0.1f)
        complain(r, "a small operation is not exact");
    hk_stats(r->comm, &before);
    if (before.plain_bytes) complain(r, "something was encoded that should not be");
    if (hk_all_reduce(v, v, N, HK_F32, HK_SUM, r->comm, NULL, NULL))
        complain(r, "%s", hk_last_error(r->comm));
    hk_stats(r->comm, &after);
    const double sent = (double)(after.links[1].bytes_sent - before.links[1].bytes_sent),
                 plain = 2.0 * (r->ranks - 1) / r->ranks * sizeof v;
    if (sent > 0.27 * plain || sent < 0.25 * plain)
        complain(r, "%g bytes were sent instead of %g", sent, plain);
    /* What goes to all others is encoded once. */
    if (fabs((double)after.plain_bytes - (double)sizeof v) > 64 ||
        after.encoded_bytes * 4 < after.plain_bytes || after.encoded_bytes * 3 > after.plain_bytes)
        complain(r, "%llu bytes became %llu", (unsigned long long)after.plain_bytes,
                 (unsigned long long)after.encoded_bytes);
    if (!after.encoding_ns || after.encoding_error < 0.002 || after.encoding_error > 0.02)
        complain(r, "%llu ns, relative error %g", (unsigned long long)after.encoding_ns,
                 after.encoding_error);
    leave(r);
}

static void a_communicators_format_is_for_long_sums(void **state)
{
    hk_config c = HK_CONFIG_INIT;
    c.wire = "int8";
    run_as(4, &c, "int8", look);
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(nothing_is_lost_over_many_steps),
        cmocka_unit_test(nothing_is_lost_between_two_hosts),
        cmocka_unit_test(a_residual_can_be_saved),
        cmocka_unit_test(sums_are_rounded_once),
        cmocka_unit_test(zeros_stay_zeros),
        cmocka_unit_test(what_cannot_be_encoded_is_refused),
        cmocka_unit_test(ranks_that_use_different_formats_find_out),
        cmocka_unit_test(a_residual_belongs_to_one_call),
        cmocka_unit_test(a_communicators_format_is_for_long_sums),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
