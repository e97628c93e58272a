/* SPDX-License-Identifier: Apache-2.0
 * The ranks of hocket tune. All do the same, and decide by times on which they have agreed. */
#include "tune.h"

#include "common/output.h"
#include "plans/choice.h"
#include "perf/perf.h"

#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

enum {
    ALGOS = 16, /* of an operation */
    SMALLEST = 64,
    STEP = 4,
    SIZES = 10, /* up to 16 MiB */
    FINALISTS = 3,
    ROUNDS = 21,
    WARM_UP = 16,  /* the first calls find cold memory, and try ways to copy */
    BATCH_US = 200 /* calls that take so long are timed together */
};
/* An algorithm must be faster so many times. Each time ends after this part of the whole. */
static const double ends[] = {0.6, 0.8, 1};
enum { TIMES = sizeof ends / sizeof *ends };

/* ---- Operations: f32, and rank 0 is the root */

static const hki_op ops[] = {HKI_ALL_REDUCE, HKI_ALL_GATHER, HKI_REDUCE_SCATTER, HKI_BROADCAST,
                             HKI_REDUCE,     HKI_ALL_TO_ALL, HKI_SCAN,           HKI_EXSCAN};
enum { OPS = sizeof ops / sizeof *ops, CASES = OPS * SIZES };

/* ---- A job */

/* One operation at one size. */
typedef struct tune_case {
    size_t op, bytes;   /* bytes: of the full vector */
    size_t before, now; /* numbers of algorithms: the built-in choice, and the new one */
    double before_us, now_us;
} tune_case;

typedef struct tune_job {
    const tune_options *o;
    uint64_t begin_ns;
    int rank, ranks;
    hk_comm *comm; /* chooses by itself */
    const char *algo[OPS][ALGOS];
    size_t algos[OPS];
    hk_comm *by[ALGOS]; /* does each operation by its algorithm of that number */
    float *send, *recv;
    tune_case cases[CASES];
    size_t n;
} tune_job;

static void tune_must(const hk_comm *comm, hk_status status)
{
    if (status) tool_fail(TOOL_COMMUNICATOR, "%s: %s", hk_status_name(status), hk_last_error(comm));
}

static void agree(const tune_job *j, double *most, size_t n)
{
    tune_must(j->comm, hk_all_reduce(most, most, n, HK_F64, HK_MAX, j->comm, NULL, NULL));
}

static bool time_is_up(const tune_job *j, double part)
{
    double us = (double)(hki_now_ns() - j->begin_ns) / 1e3;
    agree(j, &us, 1);
    return us > part * (double)j->o->time_us;
}

/* On a terminal; gone when all is done. */
static void draw_progress(const tune_job *j, int done)
{
    static const char full[] = "##############################";
    const int width = (int)(sizeof full - 1);
    if (j->rank || !isatty(STDERR_FILENO)) return;
    if (done < CASES)
        dprintf(STDERR_FILENO, "\r%d ranks [%-*.*s] ", j->ranks, width, done * width / CASES,
                full);
    else
        dprintf(STDERR_FILENO, "\r%*s\r", width + 16, "");
}

/* `algorithms` is as HOCKET_ALGO, or NULL. */
static hk_comm *tune_connect(const char *algorithms)
{
    hk_comm *comm;
    hk_config config = HK_CONFIG_INIT;
    config.algorithm = algorithms;
    config.transport = "shm";
    config.determinism = "run";
    config.wire = "off";
    tune_must(NULL, hk_comm_create_env(&comm, &config));
    return comm;
}

/* k: each operation is done by its algorithm of that number, if it has one. */
static hk_comm *meet(const tune_job *j, size_t k)
{
    char forced[512] = "";
    size_t n = 0;
    for (size_t op = 0; op < OPS; op++)
        if (k < j->algos[op])
            n += (size_t)snprintf(forced + n, sizeof forced - n, "%s%s:%s", n ? ";" : "",
                                  hki_op_name(ops[op]), j->algo[op][k]);
    return tune_connect(n ? forced : NULL);
}

/* ---- Measuring */

/* As the call has it. */
static size_t count_of(const tune_job *j, const tune_case *c)
{
    return c->bytes / sizeof(float) /
           (hki_ops[ops[c->op]].in.is == HKI_VECTOR ? 1 : (size_t)j->ranks);
}

/* Times the algorithms which[0..n) in turn. us[]: the median of a call, on the slowest rank. Each
 * round begins with another one: if something else takes the CPU regularly, it hits all alike. */
static void time_in_turn(const tune_job *j, const tune_case *c, const size_t *which, size_t n,
                         size_t rounds, size_t calls, double *us)
{
    double times[ALGOS][ROUNDS];
    const hki_op op = ops[c->op];
    /* Without barriers some ranks would be many calls ahead, and what they do would not count. */
    const bool barrier = hki_op_rooted(op) || hki_op_scans(op);
    perf_run run = {.o = &(perf_options){.dtype = HK_F32, .redop = HK_SUM}};
    perf_case args = {.run = &run, .count = count_of(j, c), .send = j->send, .recv = j->recv};
    for (size_t k = 0; k < rounds; k++)
        for (size_t i = 0; i < n; i++) {
            const size_t a = (i + k) % n;
            hk_comm *comm = run.comm = j->by[which[a]];
            tune_must(comm, hk_barrier(comm, NULL, NULL));
            const uint64_t begin = hki_now_ns();
            for (size_t call = 0; call < calls; call++) {
                tune_must(comm, perf_calls[op](&args));
                if (barrier) tune_must(comm, hk_barrier(comm, NULL, NULL));
            }
            times[a][k] = (double)(hki_now_ns() - begin) / 1e3 / (double)calls;
        }
    for (size_t a = 0; a < n; a++) {
        qsort(times[a], rounds, sizeof **times, tool_ascending);
        us[a] = times[a][rounds / 2];
    }
    agree(j, us, n);
}

static size_t calls_in(double batch_us, double us)
{
    const double calls = batch_us / us;
    return calls > 1000 ? 1000 : calls < 1 ? 1 : (size_t)calls;
}

/* Fills which[] with the built-in choice and those that may be faster. Returns how many. */
static size_t choose_finalists(const tune_job *j, const tune_case *c, size_t which[FINALISTS],
                               double us[FINALISTS])
{
    const size_t all = j->algos[c->op];
    size_t every[ALGOS], n = 1;
    double first[ALGOS];
    for (size_t a = 0; a < all; a++)
        every[a] = a;
    time_in_turn(j, c, every, all, 1, 1, first); /* makes the plans */
    time_in_turn(j, c, every, all, 1, 1, first);
    time_in_turn(j, c, every, all, 3, calls_in(BATCH_US / 4.0, first[c->before]), first);
    which[0] = c->before;
    us[0] = first[c->before];
    for (first[c->before] = 1e300; n < FINALISTS; n++) {
        size_t best = 0;
        for (size_t a = 1; a < all; a++)
            if (first[a] < first[best]) best = a;
        if (first[best] > us[0] * 1.1) break;
        which[n] = best;
        us[n] = first[best];
        first[best] = 1e300;
    }
    return n;
}

/* Sets c->now to the fastest algorithm, if it is clearly faster than the built-in choice. */
static void compare(const tune_job *j, tune_case *c)
{
    size_t which[FINALISTS], best = 0;
    double us[FINALISTS];
    const size_t n = choose_finalists(j, c, which, us), calls = calls_in(BATCH_US, us[0]);
    if (n == 1) return;
    time_in_turn(j, c, which, n, WARM_UP, calls, us);
    time_in_turn(j, c, which, n, ROUNDS, calls, us);
    for (size_t a = 1; a < n; a++)
        if (us[a] < us[best]) best = a;
    if (us[best] < us[0] * TUNE_CLEARLY_LESS) c->now = which[best];
}

/* Measures a gain again, and drops it if it is none now. */
static void confirm(const tune_job *j, tune_case *c)
{
    const size_t which[2] = {c->before, c->now};
    double us[2];
    time_in_turn(j, c, which, 2, WARM_UP, 1, us);
    time_in_turn(j, c, which, 2, ROUNDS, calls_in(BATCH_US, us[0]), us);
    if (us[1] >= us[0] * TUNE_CLEARLY_LESS) c->now = c->before;
    c->before_us = us[0];
    c->now_us = us[1];
}

/* The number of the built-in choice. */
static size_t usual_of(const tune_job *j, const tune_case *c)
{
    const char *name =
        hki_choice_of(j->comm, ops[c->op], count_of(j, c), HK_F32, HK_SUM, NULL).algo->name;
    size_t k = 0;
    while (k < j->algos[c->op] && strcmp(j->algo[c->op][k], name))
        k++;
    return k;
}

/* From short vectors to long ones, so that the time is up for the longest first. */
static void compare_all(tune_job *j, size_t most_bytes)
{
    int done = 0;
    for (size_t bytes = SMALLEST; bytes <= most_bytes; bytes *= STEP)
        for (size_t op = 0; op < OPS; op++) {
            tune_case c = {.op = op, .bytes = bytes};
            draw_progress(j, done++);
            if (!count_of(j, &c) || time_is_up(j, ends[0])) continue;
            c.before = c.now = usual_of(j, &c);
            if (c.before == j->algos[op]) continue; /* it is for several hosts */
            compare(j, &c);
            j->cases[j->n++] = c;
        }
}

static void confirm_all(tune_job *j, double end)
{
    for (size_t i = 0; i < j->n; i++) {
        tune_case *c = &j->cases[i];
        if (c->now == c->before) continue;
        if (time_is_up(j, end))
            c->now = c->before;
        else
            confirm(j, c);
    }
}

/* Each time with new communicators: where their memory is, and how their first calls have decided
 * to copy, makes a difference too. */
static void measure(tune_job *j, size_t most_bytes)
{
    size_t algos = 0;
    for (size_t op = 0; op < OPS; op++)
        if (j->algos[op] > algos) algos = j->algos[op];
    for (int time = 0; time < TIMES; time++) {
        for (size_t k = 0; k < algos; k++)
            j->by[k] = meet(j, k);
        if (time)
            confirm_all(j, ends[time]);
        else
            compare_all(j, most_bytes);
        for (size_t k = 0; k < algos; k++)
            tune_must(NULL, hk_comm_destroy(j->by[k]));
    }
    draw_progress(j, CASES);
}

/* ---- What comes of it */

void tune_print_head(void)
{
    printf("ranks  %-14s %5s  %-18s %9s  %-18s %9s\n", "operation", "bytes", "built in", "us",
           "now", "us");
}

/* A size stands for those around it. Adds to choices[0..n), and returns how many there are. */
static size_t add_choice(const tune_job *j, const tune_case *c, hk_tool_tuned *choices, size_t n)
{
    hk_tool_tuned new = {.ranks = (uint32_t)j->ranks,
                         .oversubscribed = j->o->oversubscribed,
                         .from = c->bytes > SMALLEST ? c->bytes / 2 + 1 : 0,
                         .to = c->bytes * 2};
    hk_tool_tuned *last = n ? &choices[n - 1] : &new;
    snprintf(new.op, sizeof new.op, "%s", hki_op_name(ops[c->op]));
    snprintf(new.algorithm, sizeof new.algorithm, "%s", j->algo[c->op][c->now]);
    if (last->to + 1 == new.from && !strcmp(last->op, new.op) &&
        !strcmp(last->algorithm, new.algorithm)) {
        last->to = new.to;
        return n;
    }
    choices[n] = new;
    return n + 1;
}

/* Prints and saves what is faster now. false: it cannot be saved. */
static bool report(const tune_job *j)
{
    hk_tool_tuned choices[CASES], measured[CASES];
    size_t n = 0, gains = 0;
    char size[32], error[HK_TOOL_TEXT];
    for (size_t op = 0; op < OPS; op++)
        for (size_t i = 0; i < j->n; i++) {
            const tune_case *c = &j->cases[i];
            if (c->op != op || c->now == c->before) continue;
            printf("%5d  %-14s %5s  %-18s %9.2f  %-18s %9.2f\n", j->ranks, hki_op_name(ops[op]),
                   tool_size_text(c->bytes, size), j->algo[op][c->before], c->before_us,
                   j->algo[op][c->now], c->now_us);
            n = add_choice(j, c, choices, n);
            gains++;
        }
    printf("%5d  %zu of %zu cases are faster now%s\n", j->ranks, gains, j->n,
           j->n < CASES ? "; others were not measured" : "");
    for (size_t i = 0; i < j->n; i++)
        add_choice(j, &j->cases[i], &measured[i], 0);
    if (tune_save(j->o->file, measured, j->n, choices, n, error)) return true;
    fprintf(stderr, "hocket tune: %s\n", output_escaped(error));
    return false;
}

/* ---- A rank */

/* All ranks together use an eighth of the memory. */
static size_t most_bytes_of(int ranks)
{
    const double room = (double)sysconf(_SC_PHYS_PAGES) * (double)sysconf(_SC_PAGESIZE) / 8;
    size_t bytes = SMALLEST;
    for (int i = 1; i < SIZES && (double)bytes * STEP * 2 * ranks <= room; i++)
        bytes *= STEP;
    return bytes;
}

int tune_rank(const tune_options *o)
{
    static tune_job j;
    j.o = o;
    j.begin_ns = hki_now_ns();
    setenv("HOCKET_TUNE", "off", 1);
    setenv("HOCKET_LOSSLESS", "off", 1); /* the data is artificial */
    unsetenv("HOCKET_ALGO");
    j.comm = meet(&j, 0);
    j.rank = hk_comm_rank(j.comm);
    j.ranks = hk_comm_ranks(j.comm);
    /* Without NUMA nodes or L3 groups, hierarchical algorithms repeat the flat ones. */
    const hki_algo *large =
        hki_choice_of(j.comm, HKI_ALL_REDUCE, 1 << 24, HK_F32, HK_SUM, NULL).algo;
    const bool grouped = large && strstr(large->name, "hierarchical");
    for (size_t op = 0; op < OPS; op++)
        HKI_EACH_ALGO (a, ops[op])
            if ((grouped || !(a->traits & HKI_BY_HOST)) && j.algos[op] < ALGOS)
                j.algo[op][j.algos[op]++] = a->name;
    const size_t most = most_bytes_of(j.ranks);
    j.send = tool_alloc(most);
    j.recv = tool_alloc(most);
    for (size_t i = 0; i < most / sizeof(float); i++)
        j.send[i] = 1;
    measure(&j, most);
    const bool saved = j.rank > 0 || report(&j);
    tune_must(NULL, hk_comm_destroy(j.comm));
    free(j.send);
    free(j.recv);
    return saved ? TOOL_OK : TOOL_COMMUNICATOR;
}
