/* SPDX-License-Identifier: Apache-2.0
 *
 * Linear regression that continues when ranks die, and admits their replacements. On SIGTERM, a
 * rank leaves after its step. Each step uses the same global batch whatever the number of ranks, so
 * failures do not change the result.
 *
 *     hocket run -n 4 --min-ranks 2 --respawn -- fault_tolerant --kill 2@100
 *
 * --kill RANK@STEP makes the process that started as RANK kill itself, and may be repeated.
 * --steps N and --step-ms MS set the length of the training. */
#include <hocket/hocket.h>
#include <math.h>
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <time.h>

enum { FEATURES = 32, BATCH = 96 };

typedef struct model {
    uint64_t step; /* completed */
    int max_ranks; /* the job's first size */
    double weights[FEATURES];
} model;

static long steps = 300, step_ms = 2, kill_step = -1;
static int finished; /* all ranks have the final model */
static volatile sig_atomic_t has_notice;

static void on_notice(int number) { has_notice = 1; }

/* Adds the gradient of one sample, which is a function of its number. Returns its loss. */
static double add_gradient(const model *m, uint64_t sample, double *gradient)
{
    double x[FEATURES], error = 0;
    for (int k = 0; k < FEATURES; k++) {
        x[k] = sin((double)(sample * sample % 9973 + 1) * (k + 1));
        error += (m->weights[k] - cos(k)) * x[k];
    }
    for (int k = 0; k < FEATURES; k++)
        gradient[k] += error * x[k];
    return error * error;
}

/* Computes a rank's share of the next batch. Returns its part of the loss. */
static double backward(const model *m, int rank, int ranks, double *gradient)
{
    double loss = 0;
    memset(gradient, 0, FEATURES * sizeof *gradient);
    for (int i = rank; i < BATCH; i += ranks)
        loss += add_gradient(m, m->step * BATCH + (uint64_t)i, gradient);
    return loss / BATCH;
}

static void update(model *m, const double *gradient)
{
    for (int k = 0; k < FEATURES; k++)
        m->weights[k] -= 6.0 / (double)steps * gradient[k] / BATCH;
    m->step++;
}

static hk_status train_step(model *m, hk_comm *comm)
{
    double gradient[FEATURES], sum[FEATURES];
    if ((long)m->step == kill_step) raise(SIGKILL);
    nanosleep(&(struct timespec){step_ms / 1000, step_ms % 1000 * 1000000}, NULL);
    backward(m, hk_comm_rank(comm), hk_comm_ranks(comm), gradient);
    const hk_status status = hk_all_reduce(gradient, sum, FEATURES, HK_F64, HK_SUM, comm, NULL,
                                           NULL);
    if (!status) update(m, sum);
    return status;
}

/* Gives all ranks the newest model: a survivor may be a step behind, and a replacement has none.
 * The model stays intact if this fails. */
static hk_status synchronize(model *m, hk_comm *comm)
{
    const uint64_t ranks = (uint64_t)hk_comm_ranks(comm);
    uint64_t mine = m->step * ranks + (uint64_t)hk_comm_rank(comm), newest;
    model copy;
    hk_status status = hk_all_reduce(&mine, &newest, 1, HK_U64, HK_MAX, comm, NULL, NULL);
    if (status) return status;
    status = hk_broadcast(m, &copy, sizeof copy, HK_U8, (int)(newest % ranks), comm, NULL, NULL);
    if (!status) *m = copy;
    return status;
}

/* Trains until the end, a notice, a failure, or a join, which sets *next. */
static hk_status train(model *m, hk_comm *comm, hk_comm **next)
{
    hk_status status = synchronize(m, comm);
    while (!status && !*next && m->step < (uint64_t)steps) {
        if (has_notice) return HK_OK;
        status = train_step(m, comm);
        if (!status) status = hk_comm_admit(comm, m->max_ranks, next);
    }
    if (status || *next || (status = hk_barrier(comm, NULL, NULL))) return status;
    finished = 1;
    return hk_barrier(comm, NULL, NULL); /* no rank leaves before all have finished */
}

/* Compares the loss with that of one process that trains alone. */
static int check(const model *m, const hk_comm *comm)
{
    double gradient[FEATURES];
    model alone = {0};
    while (alone.step < (uint64_t)steps) {
        backward(&alone, 0, 1, gradient);
        update(&alone, gradient);
    }
    const double loss = backward(m, 0, 1, gradient), expected = backward(&alone, 0, 1, gradient);
    printf("rank %d of %d: loss %.9f after %ld steps, undisturbed %.9f\n", hk_comm_rank(comm),
           hk_comm_ranks(comm), loss, (long)m->step, expected);
    return !(fabs(loss - expected) <= 1e-9 * expected);
}

/* Returns whether the arguments are valid. `rank` is -1 for a replacement. */
static int parse(int argc, char **argv, int rank)
{
    for (int i = 1; i < argc; i += 2) {
        char *end = NULL;
        const long n = i + 1 < argc ? strtol(argv[i + 1], &end, 10) : -1;
        if (n > 0 && !*end && strcmp(argv[i], "--steps") == 0)
            steps = n;
        else if (n >= 0 && !*end && strcmp(argv[i], "--step-ms") == 0)
            step_ms = n;
        else if (n < 0 || *end != '@' || strcmp(argv[i], "--kill") != 0)
            return 0;
        else if (n == rank)
            kill_step = strtol(end + 1, NULL, 10);
    }
    return 1;
}

static int failed(const hk_comm *comm)
{
    fprintf(stderr, "%s\n", hk_last_error(comm));
    return 3;
}

int main(int argc, char **argv)
{
    hk_comm *comm;
    if (hk_comm_create_env(&comm, NULL)) return failed(NULL);
    model m = {.max_ranks = hk_comm_ranks(comm)};
    if (!parse(argc, argv, getenv("HOCKET_JOIN") ? -1 : hk_comm_rank(comm))) {
        fputs("usage: fault_tolerant [--steps N] [--step-ms MS] [--kill RANK@STEP]...\n", stderr);
        return 2;
    }
    signal(SIGTERM, on_notice);
    for (;;) {
        hk_comm *next = NULL;
        const hk_status status = train(&m, comm, &next);
        if (!next && (!status || has_notice)) break;
        if (status && (status == HK_MISMATCH || !hk_breaks(status))) return failed(comm);
        if (status && hk_comm_shrink(comm, m.step, &next, NULL)) {
            if (finished) break; /* the others have passed the last barrier */
            return failed(NULL);
        }
        hk_comm_destroy(comm);
        comm = next;
    }
    const int code = finished ? check(&m, comm) : 128 + SIGTERM;
    fflush(stdout); /* once a rank has exited with an error, the launcher ends the others */
    hk_comm_destroy(comm);
    return code;
}
