/* SPDX-License-Identifier: Apache-2.0
 *
 * Times and checks the call patterns of applications: patterns [--latency] [PATTERN BYTES]...
 *
 * Like timing.c, it is built against hocket or MPI (docs/benchmarks.md#call-patterns). For each
 * case, rank 0 prints the pattern, the bytes and the mean time of a step in microseconds, then the
 * core-to-core latency before and after the batch (1 without --latency). A wrong result ends
 * the program with exit code 1. All ranks must be on one host. */
#include <unistd.h>

#include "core_latency.h"
#include "pattern_calls.h"
#include "plain_socket.h"

enum { WARM_UP_US = 4000, BATCH_US = 25000, SLOW_STEP_US = 100000, MIN_STEPS = 4 };
enum { DELAY_US = 200, DESCHEDULED_US = 50, BARRIER_DELAY_US = 10000 };
enum { MIN_BYTES = 8, MAX_BYTES = 1 << 20, CHECKED_STEPS = 2 };

typedef struct {
    const char *name;
    void (*step)(void);
    bool (*is_correct)(void); /* checks the last step; called by all ranks */
    enum { ONE_VECTOR, VECTOR_PER_REQUEST, VECTOR_PER_RANK } layout;
    bool bf16, eager;
} call_pattern;

static const call_pattern *pattern;
static int count; /* elements of a vector */
static float *in, *out;
static unsigned step_number, input_version; /* equal on all ranks; never reset */
static double work_us;                      /* this rank's busy work in the current batch */

/* ---- Inputs */

static uint32_t hash(uint32_t x)
{
    x *= 2654435761u;
    return (x ^ x >> 15) * 2246822519u;
}

/* Returns a positive integer, small enough that the sum over the ranks is exact in any order. */
static float input_of(int owner, int i)
{
    const uint32_t limit = pattern->bf16 ? 256 / ranks : 4096;
    const uint32_t random = hash((input_version * MAX_RANKS + owner) * 40503u + i) >> 16;
    return (float)(int)(1 + (random * limit >> 16));
}

static int elements(void)
{
    const int vectors = pattern->layout == VECTOR_PER_REQUEST ? MAX_REQUESTS
                        : pattern->layout == VECTOR_PER_RANK  ? ranks
                                                              : 1;
    return vectors * count;
}

/* Writes inputs that differ from the previous ones, and an output that no pattern produces. */
static void renew_buffers(void)
{
    const int n = elements();
    input_version++;
    if (pattern->bf16)
        for (int i = 0; i < n; i++)
            memcpy((uint16_t *)in + i, &(uint16_t){to_bf16(input_of(rank, i))}, sizeof(uint16_t));
    else
        for (int i = 0; i < n; i++)
            in[i] = input_of(rank, i);
    memset(out, 0xc1, (size_t)n * (pattern->bf16 ? sizeof(uint16_t) : sizeof *out));
}

/* Returns this step's count for a pair of ranks: in (count / 2, count], and equal on all ranks. */
static int varying_count(int from, int to)
{
    const uint64_t random = hash((step_number * MAX_RANKS + from) * MAX_RANKS + to);
    return count - (int)(random * (count / 2) >> 32);
}

/* ---- Steps */

static void all_reduce(void) { sum_f32(in, out, count, NULL); }
static void changing_sizes(void) { sum_f32(in, out, varying_count(0, 0), NULL); }
static void all_reduce_bf16(void) { sum_bf16(in, out, count); }
static void broadcast(void) { broadcast_from_0(rank == 0 ? in : out, count); }

/* Keeps the CPU busy for DELAY_US, and returns the exact time. Time spent descheduled is not work:
 * ranks that poll on this rank's CPU delay it, as they would delay a computation. */
static double busy_work(void)
{
    double worked_us = 0, before_us = now_us();
    while (worked_us < DELAY_US) {
        const double after_us = now_us();
        if (after_us - before_us < DESCHEDULED_US) worked_us += after_us - before_us;
        before_us = after_us;
    }
    return worked_us;
}

/* No rank leaves a step before its straggler arrives, so the delays never overlap, and a batch
 * takes longer than their sum. */
static void straggler(void)
{
    if ((int)(step_number % ranks) == rank) work_us += busy_work();
    all_reduce();
}

static void requests(int n)
{
    request r[MAX_REQUESTS];
    for (int k = 0; k < n; k++)
        sum_f32(in + k * count, out + k * count, count, &r[k]);
    wait_all(r, n);
}

static void one_request(void) { requests(1); }
static void eight_requests(void) { requests(MAX_REQUESTS); }

static void changing_all_to_all_v(void)
{
    block_count in_counts[MAX_RANKS], in_at[MAX_RANKS], out_counts[MAX_RANKS], out_at[MAX_RANKS];
    for (int r = 0; r < ranks; r++) {
        in_counts[r] = varying_count(rank, r);
        out_counts[r] = varying_count(r, rank);
        in_at[r] = r ? in_at[r - 1] + in_counts[r - 1] : 0;
        out_at[r] = r ? out_at[r - 1] + out_counts[r - 1] : 0;
    }
    all_to_all_v(in, in_counts, in_at, out, out_counts, out_at);
}

static int partner(void) { return rank ^ 1; }
static int previous_rank(void) { return (rank ? rank : ranks) - 1; }
static int next_rank(void) { return rank + 1 < ranks ? rank + 1 : 0; }

static void ping_pong(void)
{
    if (partner() == ranks) return; /* the last of an odd number of ranks */
    if (rank % 2) receive_from(out, count, partner(), NULL);
    send_to(in, count, partner(), pattern->eager, NULL);
    if (rank % 2 == 0) receive_from(out, count, partner(), NULL);
}

static void shift(void)
{
    request r[2];
    receive_from(out, count, previous_rank(), &r[0]);
    send_to(in, count, next_rank(), pattern->eager, &r[1]);
    wait_all(r, 2);
}

static void ping_pong_socket(void)
{
    const size_t bytes = sizeof *in * count;
    if (rank == 1) plain_socket_transfer(NULL, 0, out, bytes);
    plain_socket_transfer(in, bytes, NULL, 0);
    if (rank == 0) plain_socket_transfer(NULL, 0, out, bytes);
}

static void shift_socket(void)
{
    plain_socket_transfer(in, sizeof *in * count, out, sizeof *out * count);
}

/* ---- Checks */

static bool has_sums(int n)
{
    for (int i = 0; i < n; i++) {
        float sum = 0;
        for (int r = 0; r < ranks; r++)
            sum += input_of(r, i);
        if ((pattern->bf16 ? from_bf16(((uint16_t *)out)[i]) : out[i]) != sum) return false;
    }
    return true;
}

static bool has_copy(int out_at, int owner, int in_at, int n)
{
    for (int i = 0; i < n; i++)
        if (out[out_at + i] != input_of(owner, in_at + i)) return false;
    return true;
}

static bool check_sum(void) { return has_sums(count); }
static bool check_changing_sum(void) { return has_sums(varying_count(0, 0)); }
static bool check_eight_sums(void) { return has_sums(MAX_REQUESTS * count); }
static bool check_broadcast(void) { return rank == 0 || has_copy(0, 0, 0, count); }
static bool check_ping_pong(void) { return partner() == ranks || has_copy(0, partner(), 0, count); }
static bool check_shift(void) { return has_copy(0, previous_rank(), 0, count); }

static bool check_all_to_all_v(void)
{
    for (int from = 0, out_at = 0; from < ranks; from++) {
        int in_at = 0;
        for (int to = 0; to < rank; to++)
            in_at += varying_count(from, to);
        if (!has_copy(out_at, from, in_at, varying_count(from, rank))) return false;
        out_at += varying_count(from, rank);
    }
    return true;
}

/* A barrier has no output. Runs one with a straggler, and compares times on the host's clock. */
static bool check_barrier(void)
{
    if ((int)(step_number % ranks) == rank) usleep(BARRIER_DELAY_US);
    const double entered_us = now_us();
    barrier();
    const double left_us = now_us();
    return left_us >= max_of_ranks(entered_us);
}

static const call_pattern patterns[] = {
    {"all_reduce", all_reduce, check_sum, .layout = ONE_VECTOR},
    {"changing_sizes", changing_sizes, check_changing_sum, .layout = ONE_VECTOR},
    {"bf16", all_reduce_bf16, check_sum, .bf16 = true},
    {"straggler", straggler, check_sum, .layout = ONE_VECTOR},
    {"one_request", one_request, check_sum, .layout = ONE_VECTOR},
    {"eight_requests", eight_requests, check_eight_sums, .layout = VECTOR_PER_REQUEST},
    {"broadcast", broadcast, check_broadcast, .layout = ONE_VECTOR},
    {"all_to_all_v", changing_all_to_all_v, check_all_to_all_v, .layout = VECTOR_PER_RANK},
    {"barrier", barrier, check_barrier, .layout = ONE_VECTOR},
    {"ping_pong", ping_pong, check_ping_pong, .eager = false},
    {"ping_pong_eager", ping_pong, check_ping_pong, .eager = true},
    {"ping_pong_socket", ping_pong_socket, check_ping_pong, .layout = ONE_VECTOR},
    {"shift", shift, check_shift, .eager = false},
    {"shift_eager", shift, check_shift, .eager = true},
    {"shift_socket", shift_socket, check_shift, .layout = ONE_VECTOR},
};

/* ---- Measurement */

static void run_steps(int steps)
{
    const int floats = elements() / (pattern->bf16 ? 2 : 1);
    for (int i = 0; i < steps; i++) {
        step_number++;
        write_lines(in, floats);
        pattern->step();
        read_lines(out, floats);
    }
}

/* Returns the time of the batch on the slowest rank. */
static double batch_us(int steps)
{
    work_us = 0;
    max_of_ranks(0);
    const double begin_us = now_us();
    run_steps(steps);
    return max_of_ranks(now_us() - begin_us);
}

/* Warms up, and returns the steps of a batch. Sizes every batch by time, because a step can take
 * several time slices when polling ranks share a CPU. */
static int calibrate(void)
{
    int steps = 1;
    double us;
    run_steps(1);
    while ((us = batch_us(steps)) < WARM_UP_US)
        steps *= 2;
    if (us / steps > SLOW_STEP_US) return 1;
    return MIN_STEPS + (int)((double)steps * BATCH_US / batch_us(steps));
}

static double work_of_all_ranks_us(void)
{
    double total_us = 0;
    for (int r = 0; r < ranks; r++)
        total_us += max_of_ranks(r == rank ? work_us : 0);
    return total_us;
}

static int compare_doubles(const void *a, const void *b)
{
    const double x = *(const double *)a, y = *(const double *)b;
    return (x > y) - (x < y);
}

/* Returns the mean time of a step beyond its delay, as the median of short batches. A single long
 * batch is mostly delay, and the stalls of the machine during it would exceed the time sought. */
static double beyond_delay_us(int steps)
{
    enum { MAX_BATCHES = BATCH_US / DELAY_US / MIN_STEPS };
    double us[MAX_BATCHES];
    const int each = steps < MIN_STEPS ? steps : MIN_STEPS;
    const int batches = steps / each < MAX_BATCHES ? steps / each : MAX_BATCHES;
    for (int i = 0; i < batches; i++) {
        us[i] = batch_us(each);
        us[i] -= work_of_all_ranks_us();
    }
    qsort(us, batches, sizeof *us, compare_doubles);
    return us[batches / 2] / each;
}

static void check(int bytes)
{
    char message[80];
    snprintf(message, sizeof message, "wrong result of %s at %d bytes", pattern->name, bytes);
    require(pattern->is_correct(), message);
}

/* Returns the mean time of a step, without busy work. Checks the last timed step, and then steps
 * with new inputs, which expose stale data. */
static double measure(int bytes, double latency_us[2])
{
    count = bytes / (int)(pattern->bf16 ? sizeof(uint16_t) : sizeof *in);
    renew_buffers();
    latency_us[0] = core_latency_us();
    const int steps = calibrate();
    const double us = pattern->step == straggler ? beyond_delay_us(steps) : batch_us(steps) / steps;
    latency_us[1] = core_latency_us();
    check(bytes);
    for (int i = 0; i < CHECKED_STEPS; i++) {
        renew_buffers();
        run_steps(1);
        check(bytes);
    }
    return us;
}

static const call_pattern *find_pattern(const char *name)
{
    for (size_t i = 0; i < sizeof patterns / sizeof *patterns; i++)
        if (!strcmp(patterns[i].name, name)) return &patterns[i];
    return NULL;
}

int main(int argc, char **argv)
{
    const bool probes = argc > 1 && !strcmp(argv[1], "--latency");
    require((argc - probes) % 2, "usage: patterns [--latency] [PATTERN BYTES]...");
    init();
    if (probes) core_latency_open();
    require(ranks >= 2 && ranks <= MAX_RANKS, "the patterns need 2 to 256 ranks");
    const size_t capacity = (size_t)(ranks > MAX_REQUESTS ? ranks : MAX_REQUESTS) * MAX_BYTES;
    in = allocate(capacity, false);
    out = allocate(capacity, false);
    for (int i = 1 + probes; i < argc; i += 2) {
        const long bytes = strtol(argv[i + 1], NULL, 10);
        pattern = find_pattern(argv[i]);
        require(pattern, "unknown pattern");
        require(bytes >= MIN_BYTES && bytes <= MAX_BYTES, "sizes range from 8 B to 1 MiB");
        double latency_us[2];
        const double us = measure((int)bytes, latency_us);
        if (rank == 0)
            printf("result %s %ld %.4f %.4f %.4f\n", pattern->name, bytes, us, latency_us[0],
                   latency_us[1]);
    }
    max_of_ranks(0); /* every rank has passed its checks */
    return finalize();
}
