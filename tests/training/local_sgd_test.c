/* SPDX-License-Identifier: Apache-2.0
 *
 * Local SGD and DiLoCo, against what can be calculated: on quadratic losses a step is linear, so
 * the parameters after any number of meetings have a formula. Also ranks with different numbers of
 * steps, 16-bit parameters, checkpoints, bad input, failures. */
#include "kern/elem.h"
#include "members.h"

#include <math.h>

/* ---- Quadratic losses: rank r has steep(r, i) / 2 * (x[i] - best(r, i))^2 */

enum { EVERY = 7, N64 = 50, N32 = 700 };
static const double rate = 0.1;

static double steep(int r, size_t i) { return 0.5 + (double)((i * 7 + (size_t)r * 3) % 8) / 4; }
static double best(int r, size_t i) { return (double)((i * 5 + (size_t)r * 11) % 13) - 6; }
static double step_from(double x, int r, size_t i)
{
    return x - rate * steep(r, i) * (x - best(r, i));
}

/* H local steps leave (1 - rate * steep)^H of the distance to the best point. So the average
 * difference is a * (x - goal). With momentum, the distance from the goal is a linear recurrence of
 * two terms, y[k+1] = t * y[k] - d * y[k-1], whose roots are complex here. */
static double after(int meetings, double x, int ranks, size_t i, const hk_local_sgd_config *c)
{
    double a = 0, b = 0;
    for (int r = 0; r < ranks; r++) {
        const double gone = 1 - pow(1 - rate * steep(r, i), (double)c->every);
        a += gone / ranks;
        b += gone * best(r, i) / ranks;
    }
    const double goal = b / a, y = x - goal, g = c->lr * a, m = c->momentum;
    if (!(m > 0)) return goal + y * pow(1 - g, meetings);
    const double t = c->nesterov ? (1 + m) * (1 - g) : 1 + m - g, d = c->nesterov ? m * (1 - g) : m;
    const double next = y * (c->nesterov ? 1 - g * (1 + m) : 1 - g), size = sqrt(d);
    const double angle = acos(t / 2 / size);
    return goal + pow(size, meetings) *
                      (y * cos(meetings * angle) +
                       (next / size - y * cos(angle)) / sin(angle) * sin(meetings * angle));
}

static void trajectory(member *s, const hk_local_sgd_config *c)
{
    double w[N64];
    float v[N32];
    const hk_param params[] = {{N64, HK_F64, "w"}, {0, HK_F32, "empty"}, {N32, HK_F32, "v"}};
    void *const values[] = {w, NULL, v};
    for (size_t i = 0; i < N64; i++)
        w[i] = s->rank ? 1e9 : 20 + (double)i; /* all get rank 0's */
    for (size_t i = 0; i < N32; i++)
        v[i] = s->rank ? -1 : (float)(i % 17);
    hk_local_sgd *l;
    OK(s, hk_local_sgd_create(s->comm, params, values, 3, c, &l));
    for (int k = 1; k <= 15; k++) {
        for (uint64_t h = 1; h <= c->every; h++) {
            int met = -1;
            for (size_t i = 0; i < N64; i++)
                w[i] = step_from(w[i], s->rank, i);
            for (size_t i = 0; i < N32; i++)
                v[i] = (float)step_from((double)v[i], s->rank, i);
            OK(s, hk_local_sgd_step(l, &met));
            CHECK(s, met == (h == c->every));
        }
        for (size_t i = 0; i < N64; i++)
            CHECK(s, fabs(w[i] - after(k, 20 + (double)i, s->ranks, i, c)) < 1e-10);
        for (size_t i = 0; i < N32; i++)
            CHECK(s, fabs((double)v[i] - after(k, (double)(i % 17), s->ranks, i, c)) < 2e-5);
    }
    OK(s, hk_local_sgd_free(l));
}

static void trajectories(member *s)
{
    hk_local_sgd_config plain = HK_LOCAL_SGD_INIT, diloco = HK_DILOCO_INIT, heavy = diloco;
    plain.every = diloco.every = EVERY;
    heavy.every = 1;
    heavy.nesterov = 0;
    trajectory(s, &plain);
    trajectory(s, &diloco);
    trajectory(s, &heavy);
}

CASE(test_trajectories, trajectories, 1, 2, 3, 4)

/* ---- The vectors that tests/python/quadratic.py reads too */

static char vector_line[200];

static void follow_vector(member *s)
{
    hk_local_sgd_config c = HK_LOCAL_SGD_INIT;
    int steps[3];
    double x = 20, want;
    CHECK(s, sscanf(vector_line, "%lu %lu %lf %lf %d %d %d %d %lf", &c.every, &c.warmup, &c.lr,
                    &c.momentum, &c.nesterov, &steps[0], &steps[1], &steps[2], &want) == 9);
    hk_local_sgd *l;
    OK(s, hk_local_sgd_create(s->comm, &(hk_param){1, HK_F64, "x"}, (void *[]){&x}, 1, &c, &l));
    for (int step = 0; step < steps[s->rank]; step++) {
        x -= (s->rank + 1) / 16.0 * (x - s->rank);
        OK(s, hk_local_sgd_step(l, NULL));
    }
    OK(s, hk_local_sgd_finish(l));
    OK(s, hk_local_sgd_free(l));
    CHECK(s, fabs(x - want) < 1e-12);
}

static void test_shared_vectors(void **state)
{
    int vectors = 0;
    FILE *file = fopen(SOURCE_DIR "/tests/training/local_sgd_vectors.txt", "r");
    assert_non_null(file);
    while (fgets(vector_line, sizeof vector_line, file)) {
        if (*vector_line == '#') continue;
        with(3, follow_vector);
        vectors++;
    }
    fclose(file);
    assert_true(vectors);
}

/* ---- Bits */

/* With H = 1 the parameters are those of averaged gradients. All numbers here are exact. */
static void synchronous(member *s)
{
    enum { N = 1000 };
    double local[N], together[N], gradient[N];
    const hk_param param = {N, HK_F64, "w"};
    void *const value = local;
    hk_local_sgd_config c = HK_LOCAL_SGD_INIT;
    c.every = 1;
    for (size_t i = 0; i < N; i++)
        local[i] = together[i] = (double)(i % 31);
    hk_local_sgd *l;
    OK(s, hk_local_sgd_create(s->comm, &param, &value, 1, &c, &l));
    for (int step = 0; step < 5; step++) {
        for (size_t i = 0; i < N; i++) {
            local[i] -= 0.125 * steep(s->rank, i) * (local[i] - best(s->rank, i));
            gradient[i] = steep(s->rank, i) * (together[i] - best(s->rank, i));
        }
        OK(s, hk_local_sgd_step(l, NULL));
        OK(s, hk_all_reduce(gradient, gradient, N, HK_F64, HK_AVG, s->comm, NULL, NULL));
        for (size_t i = 0; i < N; i++)
            together[i] -= 0.125 * gradient[i];
        CHECK(s, !memcmp(local, together, sizeof local));
    }
    OK(s, hk_local_sgd_free(l));
}

CASE(test_synchronous, synchronous, 1, 2, 4)

/* One of four ranks moves by the last place of a 16-bit number. A quarter of that is lost to 16
 * bits, but not to the f32 that the outer optimizer keeps. */
static void small_moves(member *s)
{
    uint16_t b = bf16_round(1.5f), h = f16_round(1.5f);
    const uint16_t b0 = b, h0 = h;
    const hk_param params[] = {{1, HK_BF16, "b"}, {1, HK_F16, "h"}};
    void *const values[] = {&b, &h};
    hk_local_sgd_config c = HK_LOCAL_SGD_INIT;
    c.every = 1;
    hk_local_sgd *l;
    OK(s, hk_local_sgd_create(s->comm, params, values, 2, &c, &l));
    for (int k = 1; k <= 40; k++) {
        if (s->rank == 2) {
            b--;
            h--;
        }
        OK(s, hk_local_sgd_step(l, NULL));
        if (k % 4 == 0) CHECK(s, b == b0 - k / 4 && h == h0 - k / 4);
        if (k % 4 == 1) CHECK(s, b == b0 - k / 4 && h == h0 - k / 4);
    }
    OK(s, hk_local_sgd_free(l));
}

CASE(test_small_moves, small_moves, 4)

/* ---- Numbers of steps */

/* Rank r makes 10 + 3r steps an epoch, each of r + 1. A meeting averages over those that moved. */
static void uneven(member *s)
{
    double x = 0, want = 0;
    const hk_param param = {1, HK_F64, "x"};
    void *const value = &x;
    hk_local_sgd_config c = HK_LOCAL_SGD_INIT;
    c.every = 4;
    hk_local_sgd *l;
    OK(s, hk_local_sgd_create(s->comm, &param, &value, 1, &c, &l));
    for (int epoch = 0; epoch < 3; epoch++) {
        for (int step = 0; step < 10 + 3 * s->rank; step++) {
            x += s->rank + 1;
            OK(s, hk_local_sgd_step(l, NULL));
        }
        OK(s, hk_local_sgd_finish(l));
        for (int begin = 0, active = 1; active; begin += 4) {
            double moved = 0;
            active = 0;
            for (int r = 0; r < s->ranks; r++) {
                const int left = 10 + 3 * r - begin, steps = left < 0 ? 0 : left > 4 ? 4 : left;
                moved += steps * (r + 1);
                active += steps > 0;
            }
            if (active) want += moved / active;
        }
        CHECK(s, fabs(x - want) < 1e-9);
    }
    OK(s, hk_local_sgd_finish(l)); /* nothing to do */
    CHECK(s, fabs(x - want) < 1e-9);
    OK(s, hk_local_sgd_free(l));
}

CASE(test_uneven, uneven, 1, 2, 3, 4)

/* Without hk_local_sgd_finish the others learn what is missing, and keep what they have. */
static void too_few(member *s)
{
    float x = 1;
    const hk_param param = {1, HK_F32, "x"};
    void *const value = &x;
    hk_local_sgd_config c = HK_LOCAL_SGD_INIT;
    c.every = 3;
    hk_local_sgd *l;
    OK(s, hk_local_sgd_create(s->comm, &param, &value, 1, &c, &l));
    for (int step = 0; step < 2; step++) {
        x += (float)(s->rank + 1);
        OK(s, hk_local_sgd_step(l, NULL));
    }
    if (s->rank != 1) {
        const hk_status status = hk_local_sgd_step(l, NULL);
        CHECK(s, status == HK_PEER_LEFT || status == HK_MISMATCH);
        CHECK(s, strstr(hk_buckets_last_error(), "the meeting after step 3"));
        CHECK(s, strstr(hk_buckets_last_error(), "call hk_local_sgd_finish on every rank"));
        CHECK(s, x == (float)(1 + 2 * (s->rank + 1)));
    }
    hk_local_sgd_free(l);
}

CASE(test_too_few, too_few, 2, 3)

/* The first steps are plain averages whatever the outer optimizer does later. */
static void warm_up(member *s)
{
    double x = 0, mean = 0;
    const hk_param param = {1, HK_F64, "x"};
    void *const value = &x;
    hk_local_sgd_config c = HK_DILOCO_INIT;
    c.every = 4;
    c.warmup = 3;
    hk_local_sgd *l;
    OK(s, hk_local_sgd_create(s->comm, &param, &value, 1, &c, &l));
    for (int step = 1; step <= 11; step++) {
        int met;
        x += s->rank;
        OK(s, hk_local_sgd_step(l, &met));
        CHECK(s, met == (step <= 3 || step == 7 || step == 11));
        mean += (double)(s->ranks - 1) / 2;
        if (step <= 3) CHECK(s, fabs(x - mean) < 1e-12);
        if (step == 7) /* the first step of SGD with Nesterov's momentum */
            CHECK(s, fabs(x - 3 * mean / 7 - 0.7 * 1.9 * 4 * mean / 7) < 1e-12);
    }
    OK(s, hk_local_sgd_free(l));
}

CASE(test_warm_up, warm_up, 2, 3)

/* ---- Checkpoints */

enum { MANY = 300 };
typedef struct model {
    double w[MANY];
    float v[MANY];
    uint16_t b[MANY];
} model;

static const hk_param model_params[] = {
    {MANY, HK_F64, "w"}, {MANY, HK_F32, "v"}, {MANY, HK_BF16, "b"}};

static hk_status train(member *s, hk_local_sgd *l, model *m, int steps)
{
    hk_status status = HK_OK;
    for (int step = 0; !status && step < steps; step++) {
        for (size_t i = 0; i < MANY; i++) {
            m->w[i] = step_from(m->w[i], s->rank, i);
            m->v[i] = (float)step_from((double)m->v[i], s->rank, i);
            m->b[i] = bf16_round((float)step_from((double)bf16_widen(m->b[i]), s->rank, i));
        }
        status = hk_local_sgd_step(l, NULL);
    }
    return status;
}

/* Saved in the middle between two meetings, and loaded by an object that knows nothing. */
static void resumed(member *s)
{
    model m, end;
    void *const values[] = {m.w, m.v, m.b};
    hk_local_sgd_config c = HK_DILOCO_INIT;
    c.every = 5;
    memset(&m, 0, sizeof m);
    hk_local_sgd *l;
    OK(s, hk_local_sgd_create(s->comm, model_params, values, 3, &c, &l));
    const size_t bytes = hk_local_sgd_state_bytes(l);
    uint8_t *saved = malloc(bytes);
    OK(s, train(s, l, &m, 13));
    OK(s, hk_local_sgd_save(l, saved, bytes));
    OK(s, train(s, l, &m, 17));
    end = m;
    OK(s, hk_local_sgd_free(l));

    memset(&m, 0, sizeof m);
    OK(s, hk_local_sgd_create(s->comm, model_params, values, 3, &c, &l));
    /* One rank has not loaded it: all say so, and can mend it. */
    if (s->rank != 1) OK(s, hk_local_sgd_load(l, saved, bytes));
    if (s->ranks > 1) {
        REFUSED(s, hk_local_sgd_finish(l), "rank 1 goes on from step 0, rank 0 from step 10: load");
        OK(s, hk_local_sgd_load(l, saved, bytes));
    }
    OK(s, train(s, l, &m, 17));
    CHECK(s, !memcmp(&m, &end, sizeof m));

    REFUSED(s, hk_local_sgd_load(l, saved, bytes - 1), "bytes is ");
    REFUSED(s, hk_local_sgd_save(l, saved, bytes + 1), "bytes is ");
    REFUSED(s, hk_local_sgd_load(l, NULL, bytes), "state is NULL");
    saved[8] ^= 1;
    REFUSED(s, hk_local_sgd_load(l, saved, bytes), "no state of these parameters");
    CHECK(s, !memcmp(&m, &end, sizeof m));
    OK(s, hk_local_sgd_free(l));
    free(saved);
}

CASE(test_resumed, resumed, 1, 2, 3, 4)

/* ---- In fewer bytes */

/* By the setting of the communicator, which also counts for the only bucket. */
static void encoded(member *s)
{
    enum { N = 30000 };
    float *x = calloc(N, sizeof *x);
    const hk_param param = {N, HK_F32, "x"};
    void *const value = x;
    hk_local_sgd_config c = HK_LOCAL_SGD_INIT;
    c.every = 1;
    hk_local_sgd *l;
    OK(s, hk_local_sgd_create(s->comm, &param, &value, 1, &c, &l));
    for (size_t i = 0; i < N; i++)
        x[i] = (float)((i + (size_t)s->rank) % 5);
    OK(s, hk_local_sgd_step(l, NULL));
    CHECK(s, encodes(s));
    for (size_t i = 0; i < N; i++) {
        float mean = 0;
        for (size_t r = 0; r < (size_t)s->ranks; r++)
            mean += (float)((i + r) % 5) / (float)s->ranks;
        CHECK(s, fabsf(x[i] - mean) < 0.1f);
    }
    OK(s, hk_local_sgd_free(l));
    free(x);
}

static void test_encoded(void **state)
{
    setenv("HOCKET_WIRE", "int8", 1);
    with(3, encoded);
    unsetenv("HOCKET_WIRE");
}

/* ---- Bad input and failures */

/* What rank 1 does wrong all learn, and the communicator still works. */
static void refused(member *s)
{
    float x[4] = {0};
    hk_param params[] = {{4, HK_F32, "w"}, {4, HK_F32, "v"}};
    void *values[] = {x, x};
    hk_local_sgd *l = (void *)x;
    hk_local_sgd_config good = HK_LOCAL_SGD_INIT, c;
    good.every = 3;
    const bool bad = s->rank == 1;
    const char *const others = "failed on rank 1 (HK_INVALID): see its own message";
#define BAD(field, value, text)                                                                    \
    do {                                                                                           \
        c = good;                                                                                  \
        if (bad) c.field = value;                                                                  \
        REFUSED(s, hk_local_sgd_create(s->comm, params, values, 2, &c, &l), bad ? text : others);  \
        CHECK(s, !l);                                                                              \
    } while (0)
    BAD(every, 0, "config.every is 0: set");
    BAD(lr, 0, "config.lr must be greater than 0");
    BAD(lr, NAN, "config.lr must be greater than 0");
    BAD(momentum, 1, "config.momentum must be");
    BAD(size, 3, "config.size is wrong: start from");
    c = good;
    c.wire = "int9";
    REFUSED(s, hk_local_sgd_create(s->comm, params, values, 2, &c, &l), "no wire format 'int9'");
    c.wire = bad ? "bf16" : NULL;
    REFUSED(s, hk_local_sgd_create(s->comm, params, values, 2, &c, &l),
            "config.wire differs between ranks");
    REFUSED(s, hk_local_sgd_create(s->comm, params, values, 2, bad ? NULL : &good, &l),
            bad ? "config is NULL" : others);
    REFUSED(s, hk_local_sgd_create(s->comm, params, bad ? NULL : values, 2, &good, &l),
            bad ? "values is NULL" : others);
    REFUSED(s, hk_local_sgd_create(s->comm, params, values, bad ? 0 : 2, &good, &l),
            bad ? "n is 0" : others);
    c = good;
    c.every += (uint64_t)bad;
    REFUSED(s, hk_local_sgd_create(s->comm, params, values, 2, &c, &l),
            "config.every is 3 on one rank and 4 on another");
    params[1].dtype = bad ? HK_I32 : HK_F32;
    REFUSED(s, hk_local_sgd_create(s->comm, params, values, 2, &good, &l),
            bad ? "parameter 1 'v' has no floating-point type: leave it out" : others);
    params[1] = (hk_param){bad ? 3 : 4, HK_F32, "v"};
    REFUSED(s, hk_local_sgd_create(s->comm, params, values, 2, &good, &l),
            "rank 1's parameter 1 differs from rank 0's");
    REFUSED(s, hk_local_sgd_create(NULL, params, values, 2, &good, &l), "comm is NULL");
    REFUSED(s, hk_local_sgd_step(NULL, NULL), "l is NULL");
    REFUSED(s, hk_local_sgd_finish(NULL), "l is NULL");
    CHECK(s, !hk_local_sgd_state_bytes(NULL));
    OK(s, hk_local_sgd_free(NULL));
    OK(s, hk_barrier(s->comm, NULL, NULL));
}

CASE(test_refused, refused, 2, 3)

/* Whichever allocation fails, nothing is lost, and a step can be called again. */
static void test_no_memory(void **state)
{
    hk_comm *comm;
    float x[3] = {0};
    const hk_param param = {3, HK_F32, "x"};
    void *const value = x;
    hk_local_sgd_config c = HK_DILOCO_INIT;
    c.every = 1;
    int refusals = 0;
    assert_int_equal(hk_comm_create_local(&comm, 1), HK_OK);
    for (uint64_t k = 1, all = 0; !all; k++) {
        hk_local_sgd *l = NULL;
        const uint64_t before = hki_alloc_count();
        hki_alloc_fail_at(k);
        const hk_status status = hk_local_sgd_create(comm, &param, &value, 1, &c, &l);
        all = hki_alloc_count() - before < k;
        hki_alloc_fail_at(0);
        if (status) {
            assert_int_equal(status, HK_NO_MEMORY);
            assert_null(l);
            refusals++;
            continue;
        }
        x[1] = 0;
        assert_int_equal(hk_local_sgd_finish(l), HK_OK);
        x[1] = 1;
        hki_alloc_fail_at(1 + k % 3);
        hk_status stepped = hk_local_sgd_step(l, NULL);
        hki_alloc_fail_at(0);
        if (stepped == HK_NO_MEMORY) stepped = hk_local_sgd_step(l, NULL);
        assert_int_equal(stepped, HK_OK);
        assert_true(x[0] == 0 && fabsf(x[1] - 0.7f * 1.9f) < 1e-6f);
        x[1] = 0;
        assert_int_equal(hk_local_sgd_free(l), HK_OK);
    }
    assert_true(refusals >= 5);
    assert_int_equal(hk_comm_destroy(comm), HK_OK);
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(test_trajectories),   cmocka_unit_test(test_synchronous),
        cmocka_unit_test(test_small_moves),    cmocka_unit_test(test_uneven),
        cmocka_unit_test(test_too_few),        cmocka_unit_test(test_warm_up),
        cmocka_unit_test(test_resumed),        cmocka_unit_test(test_encoded),
        cmocka_unit_test(test_refused),        cmocka_unit_test(test_no_memory),
        cmocka_unit_test(test_shared_vectors),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
