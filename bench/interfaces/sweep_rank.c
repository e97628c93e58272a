/* SPDX-License-Identifier: Apache-2.0
 *
 * The C workloads of the sweep, on hocket or, with -DUSE_MPI, on MPI: sweep_rank SOCKET
 *
 * Follows the protocol of rank_loop.py. A wrong result ends the program with exit code 1. */
#include <sys/socket.h>
#include <sys/un.h>

#include "collectives/pattern_calls.h"

#ifdef USE_MPI
#define EITHER(hocket, mpi) mpi
#define CALL(hocket, mpi) mpi /* whose default error handler aborts the job */
static MPI_Comm comm = MPI_COMM_WORLD;
#else
#define EITHER(hocket, mpi) hocket
#define CALL(hocket, mpi) succeed(hocket)
#endif

#define COUNT(array) (int)(sizeof(array) / sizeof *(array))
#define TYPES(X)                                                                                   \
    X(i8, int8_t, HK_I8, MPI_INT8_T)                                                               \
    X(u8, uint8_t, HK_U8, MPI_UINT8_T)                                                             \
    X(i16, int16_t, HK_I16, MPI_INT16_T)                                                           \
    X(i32, int32_t, HK_I32, MPI_INT32_T)                                                           \
    X(i64, int64_t, HK_I64, MPI_INT64_T)                                                           \
    X(u64, uint64_t, HK_U64, MPI_UINT64_T)                                                         \
    X(f32, float, HK_F32, MPI_FLOAT)                                                               \
    X(f64, double, HK_F64, MPI_DOUBLE)

enum { PERIOD = 1009, GAP = 3, MAX_IDLE = 10000 };
enum { SUM, PROD, MIN, MAX, AVG, BAND, BOR, BXOR, CUSTOM, ORDERED };
static const char *const op_names[] = {"sum",  "prod", "min",  "max",    "avg",
                                       "band", "bor",  "bxor", "custom", "ordered"};

typedef EITHER(hk_comm *, MPI_Comm) any_comm;

/* The current workload. */
static struct {
    char variant[16];
    size_t count, size, result_bytes;
    int op, idle;
    EITHER(hk_dtype, MPI_Datatype) dtype;
    EITHER(hk_redop, MPI_Op) redop;
    void (*put)(void *, int64_t), (*divide)(void *, size_t), (*call)(void);
    char *send, *recv, *want;
    float *residual;
    block_count counts[MAX_RANKS], at[MAX_RANKS], recv_counts[MAX_RANKS], recv_at[MAX_RANKS];
    request *requests;
    double tolerance; /* of the relative error of f32 results; 0: they are exact */
} w;

static bool is(const char *a, const char *b) { return !strcmp(a, b); }

/* ---- Values */

#define DEFINE(name, T, ...)                                                                       \
    static void put_##name(void *at, int64_t value) { *(T *)at = (T)value; }                       \
    static void divide_##name(void *at, size_t n)                                                  \
    {                                                                                              \
        const T divisor = (T)ranks;                                                                \
        for (T *x = at; n--; x++)                                                                  \
            *x = divisor == 2 ? *x / 2 : *x / divisor;                                             \
    }
TYPES(DEFINE)

/* Even, so that the average of two is whole. */
static int64_t value(int r, size_t i) { return 2 * (int64_t)(i % PERIOD * (r + 3) / 7 % 5 + 1); }

static int64_t combine(int64_t a, int64_t b)
{
    const int64_t least = a < b ? a : b, most = a + b - least;
    const int64_t results[] = {a + b, a * b, least, most,  a + b,
                               a & b, a | b, a ^ b, a + b, b > 4 ? b : a};
    return results[w.op];
}

/* Writes `n` elements from `to` on: the reduction over ranks [first, end) from index `from` on. */
static void fill(char *buffer, size_t to, size_t n, int first, int end, size_t from)
{
    char *const at = buffer + to * w.size;
    for (size_t i = 0; i < n && i < PERIOD; i++) {
        int64_t x = value(first, from + i);
        for (int r = first + 1; r < end; r++)
            x = combine(x, value(r, from + i));
        w.put(at + i * w.size, w.op == AVG ? x / (end - first) : x);
    }
    for (size_t i = PERIOD; i < n; i += PERIOD)
        memcpy(at + i * w.size, at, (n - i < PERIOD ? n - i : PERIOD) * w.size);
    if (buffer == w.want && (to + n) * w.size > w.result_bytes) w.result_bytes = (to + n) * w.size;
}

/* The user-defined reductions of f32: a sum, and the last value above 4, which does not commute. */
static void user_op(float *to, const float *low, const float *high, size_t n)
{
    if (w.op == CUSTOM)
        for (size_t i = 0; i < n; i++)
            to[i] = low[i] + high[i];
    else
        for (size_t i = 0; i < n; i++)
            to[i] = high[i] > 4 ? high[i] : low[i];
}

#ifdef USE_MPI
static void apply(void *low, void *high, int *n, MPI_Datatype *type)
{
    user_op(high, low, high, *n);
}
#else
static void apply(void *low, const void *high, size_t n, hk_dtype type, void *arg)
{
    user_op(low, low, high, n);
}
#endif

/* ---- Collectives */

#define BUFFERS w.send, w.recv
#define TAGGED(number) (&(hk_options){.size = sizeof(hk_options), .tag = (number)})

static void all_reduce(void)
{
    CALL(hk_all_reduce(BUFFERS, w.count, w.dtype, w.redop, WORLD),
         MPI_Allreduce(BUFFERS, w.count, w.dtype, w.redop, comm));
    if (EITHER(false, w.op == AVG)) w.divide(w.recv, w.count);
}

static void reduce(void)
{
    CALL(hk_reduce(BUFFERS, w.count, w.dtype, w.redop, 0, WORLD),
         MPI_Reduce(BUFFERS, w.count, w.dtype, w.redop, 0, comm));
}

static void scan(void)
{
    CALL(hk_scan(BUFFERS, w.count, w.dtype, w.redop, WORLD),
         MPI_Scan(BUFFERS, w.count, w.dtype, w.redop, comm));
}

static void exscan(void)
{
    CALL(hk_exscan(BUFFERS, w.count, w.dtype, w.redop, WORLD),
         MPI_Exscan(BUFFERS, w.count, w.dtype, w.redop, comm));
}

static void gather(void)
{
    CALL(hk_gather(BUFFERS, w.count, w.dtype, 0, WORLD),
         MPI_Gather(w.send, w.count, w.dtype, w.recv, w.count, w.dtype, 0, comm));
}

static void scatter(void)
{
    CALL(hk_scatter(BUFFERS, w.count, w.dtype, 0, WORLD),
         MPI_Scatter(w.send, w.count, w.dtype, w.recv, w.count, w.dtype, 0, comm));
}

static void gather_v(void)
{
    const block_count n = w.counts[rank];
    CALL(hk_gather_v(w.send, n, w.recv, w.counts, w.at, w.dtype, 0, WORLD),
         MPI_Gatherv(w.send, n, w.dtype, w.recv, w.counts, w.at, w.dtype, 0, comm));
}

static void scatter_v(void)
{
    const block_count n = w.counts[rank];
    CALL(hk_scatter_v(w.send, w.counts, w.at, w.recv, n, w.dtype, 0, WORLD),
         MPI_Scatterv(w.send, w.counts, w.at, w.dtype, w.recv, n, w.dtype, 0, comm));
}

static void all_gather_v(void)
{
    CALL(hk_all_gather_v(BUFFERS, w.counts, w.at, w.dtype, WORLD),
         MPI_Allgatherv(w.send, w.counts[rank], w.dtype, w.recv, w.counts, w.at, w.dtype, comm));
}

static void reduce_scatter_v(void)
{
    CALL(hk_reduce_scatter_v(BUFFERS, w.counts, NULL, w.dtype, w.redop, WORLD),
         MPI_Reduce_scatter(BUFFERS, w.counts, w.dtype, w.redop, comm));
}

static void exchange(void)
{
    all_to_all_v((float *)w.send, w.counts, w.at, (float *)w.recv, w.recv_counts, w.recv_at);
}

/* ---- Many requests, each for one element */

static void start_all_reduce(size_t i, size_t at, size_t n)
{
    char *const send = w.send + at * w.size, *const recv = w.recv + at * w.size;
    CALL(hk_all_reduce(send, recv, n, w.dtype, w.redop, comm, NULL, &w.requests[i]),
         MPI_Iallreduce(send, recv, n, w.dtype, w.redop, comm, &w.requests[i]));
}

static void pending(void)
{
    for (size_t i = 0; i < w.count; i++)
        start_all_reduce(i, i, 1);
    wait_all(w.requests, (int)w.count);
}

static void wait_any(void)
{
    block_count index;
    for (size_t i = 0; i < w.count; i++)
        start_all_reduce(i, i, 1);
    for (size_t i = 0; i < w.count; i++)
        CALL(hk_wait_any(w.requests, w.count, &index),
             MPI_Waitany(w.count, w.requests, &index, MPI_STATUS_IGNORE));
}

/* One request at a time, for 1, 2, 3... elements. */
static void growing(void)
{
    for (size_t at = 0, n = 1; at < w.count; at += n++) {
        start_all_reduce(0, at, n < w.count - at ? n : w.count - at);
        wait_all(w.requests, 1);
    }
}

/* ---- Messages */

static int next_rank(void) { return (rank + 1) % ranks; }
static int previous_rank(void) { return (rank + ranks - 1) % ranks; }

static void post_receive(void *to, int tag, request *r)
{
    CALL(hk_recv(to, 1, w.dtype, previous_rank(), comm, TAGGED(tag), r),
         MPI_Irecv(to, 1, w.dtype, previous_rank(), tag, comm, r));
}

/* The receives are posted in the opposite order of the sends. */
static void tags(void)
{
    for (int i = 0, k = (int)w.count - 1; k >= 0; i++, k--) {
        char *const send = w.send + i * w.size;
        request *const r = &w.requests[2 * i];
        post_receive(w.recv + k * w.size, k, r);
        CALL(hk_send(send, 1, w.dtype, next_rank(), comm, TAGGED(i), r + 1),
             MPI_Issend(send, 1, w.dtype, next_rank(), i, comm, r + 1));
    }
    wait_all(w.requests, 2 * (int)w.count);
}

/* These workloads use their data, since an untouched buffer stays in the receiver's cache. */
static void send_next(void)
{
    write_lines((float *)w.send, (int)w.count);
    send_to((float *)w.send, (int)w.count, next_rank(), false, NULL);
}

static void ping_pong(void)
{
    if (!rank) send_next();
    receive_from((float *)w.recv, (int)w.count, previous_rank(), NULL);
    read_lines((float *)w.recv, (int)w.count);
    if (rank) send_next();
}

static void shift(void)
{
    receive_from((float *)w.recv, (int)w.count, previous_rank(), w.requests);
    send_next();
    wait_all(w.requests, 1);
    read_lines((float *)w.recv, (int)w.count);
}

/* The receives stay posted until the job ends. */
static void post_receives(void)
{
    static float unused[MAX_IDLE];
    static request posted[MAX_IDLE];
    for (int i = 0; i < w.idle; i++)
        post_receive(&unused[i], i, &posted[i]);
}

/* ---- Communicators */

/* Returns a new communicator that has made one call. */
static any_comm used_group(void)
{
    any_comm parent = comm;
    CALL(hk_comm_split(parent, 0, rank, &comm), MPI_Comm_split(parent, 0, rank, &comm));
    all_reduce();
    any_comm group = comm;
    comm = parent;
    return group;
}

static void split(void)
{
    any_comm group = used_group();
    CALL(hk_comm_destroy(group), MPI_Comm_free(&group));
}

/* The groups stay until the job ends. */
static void create_groups(void)
{
    for (int i = 0; i < w.idle; i++)
        used_group();
}

/* ---- Compression */

#ifndef USE_MPI
static void wire(void)
{
    hk_options options = HK_OPTIONS_INIT;
    options.wire = w.variant;
    if (w.residual) options.residual = memset(w.residual, 0, w.count * w.size);
    succeed(hk_all_reduce(BUFFERS, w.count, w.dtype, w.redop, comm, &options, NULL));
}

/* Gives each rank the same roughly normal values. */
static void expect_rounded_sum(void)
{
    static const struct {
        const char *name;
        double tolerance;
        bool needs_residual;
    } codecs[] = {{"bf16", 0.005, false}, {"f16", 0.0006, false}, {"fp8", 0.07, false},
                  {"int8", 0.02, false},  {"int4", 0.27, false},  {"onebit", 0.9, true}};
    for (int i = 0; i < COUNT(codecs); i++) {
        if (!is(w.variant, codecs[i].name)) continue;
        w.tolerance = codecs[i].tolerance;
        if (codecs[i].needs_residual) w.residual = allocate(w.count * w.size, false);
    }
    srand48(1);
    for (size_t i = 0; i < w.count; i++) {
        const float normal = (float)(2 * (drand48() + drand48() + drand48()) - 3);
        ((float *)w.send)[i] = normal;
        ((float *)w.want)[i] = normal * (float)ranks;
    }
    w.result_bytes = w.count * w.size;
}
#endif

/* ---- Workloads */

/* Blocks of rank `r` differ in length, and have gaps unless they are `packed`. */
static void lay_out(block_count *counts, block_count *at, int r, bool packed)
{
    for (int q = 0, next = 0; q < ranks; next += (int)counts[q++] + (packed ? 0 : GAP)) {
        counts[q] = (block_count)(w.count * (size_t)(q + r + 1) / (size_t)(2 * ranks));
        at[q] = (block_count)next;
    }
}

static void expect_reduction(void)
{
    const int end = w.call == scan ? rank + 1 : w.call == exscan ? rank : ranks;
    if (end && (!rank || w.call != reduce)) fill(w.want, 0, w.count, 0, end, 0);
}

static void expect_message(void)
{
    fill(w.want, 0, w.count, previous_rank(), previous_rank() + 1, 0);
}

static void expect_blocks(void)
{
    void (*const call)(void) = w.call;
    lay_out(w.counts, w.at, 1, call == reduce_scatter_v);
    for (int r = 0; r < ranks && (call == gather || call == scatter); r++) {
        w.counts[r] = (block_count)w.count;
        w.at[r] = (block_count)(r * w.count);
    }
    if (call == scatter || call == scatter_v || call == reduce_scatter_v)
        fill(w.want, 0, w.counts[rank], 0, call == reduce_scatter_v ? ranks : 1, w.at[rank]);
    else if (!rank || call == all_gather_v)
        for (int r = 0; r < ranks; r++)
            fill(w.want, w.at[r], w.counts[r], r, r + 1, 0);
}

static void expect_exchange(void)
{
    lay_out(w.recv_counts, w.recv_at, rank, false);
    for (int r = 0; r < ranks; r++) {
        lay_out(w.counts, w.at, r, false);
        fill(w.want, w.recv_at[r], w.counts[rank], r, r + 1, w.at[rank]);
    }
    lay_out(w.counts, w.at, rank, false);
}

static const struct {
    const char *name;
    void (*call)(void), (*expect)(void), (*prepare)(void);
} workloads[] = {
    {"all_reduce", all_reduce, expect_reduction, NULL},
    {"reduce", reduce, expect_reduction, NULL},
    {"scan", scan, expect_reduction, NULL},
    {"exscan", exscan, expect_reduction, NULL},
    {"gather", gather, expect_blocks, NULL},
    {"scatter", scatter, expect_blocks, NULL},
    {"gather_v", gather_v, expect_blocks, NULL},
    {"scatter_v", scatter_v, expect_blocks, NULL},
    {"all_gather_v", all_gather_v, expect_blocks, NULL},
    {"reduce_scatter_v", reduce_scatter_v, expect_blocks, NULL},
    {"all_to_all_v", exchange, expect_exchange, NULL},
    {"pending", pending, expect_reduction, NULL},
    {"wait_any", wait_any, expect_reduction, NULL},
    {"growing", growing, expect_reduction, NULL},
    {"tags", tags, expect_message, NULL},
    {"ping_pong", ping_pong, expect_message, NULL},
    {"shift", shift, expect_message, NULL},
    {"beside_receives", barrier, NULL, post_receives},
    {"split", split, expect_reduction, NULL},
    {"beside_groups", all_reduce, expect_reduction, create_groups},
#ifndef USE_MPI
    {"wire", wire, expect_rounded_sum, NULL},
#endif
};

static void choose_reduction(void)
{
    for (int op = 0; op < COUNT(op_names); op++)
        if (is(w.variant, op_names[op])) w.op = op;
#ifdef USE_MPI
    const MPI_Op ops[] = {MPI_SUM, MPI_PROD, MPI_MIN, MPI_MAX,
                          MPI_SUM, MPI_BAND, MPI_BOR, MPI_BXOR};
#endif
    if (w.op < CUSTOM)
        w.redop = EITHER(HK_REDOP(w.op), ops[w.op]);
    else
        CALL(hk_op_create(apply, NULL, w.op == CUSTOM, &w.redop),
             MPI_Op_create(apply, w.op == CUSTOM, &w.redop));
}

/* `text` is "NAME TYPE VARIANT COUNT". VARIANT is a reduction, a codec, or a number of idle groups
 * or receives. */
static void load(const char *text)
{
    void *const buffers[] = {w.send, w.recv, w.want, w.residual, w.requests};
    for (int i = 0; i < COUNT(buffers); i++)
        free(buffers[i]);
    memset(&w, 0, sizeof w);
    char name[32], type[16];
    require(sscanf(text, "%31s %15s %15s %zu", name, type, w.variant, &w.count) == 4, text);
    int k = 0;
    while (k < COUNT(workloads) && !is(name, workloads[k].name))
        k++;
#define CHOOSE(label, T, hocket, mpi)                                                              \
    if (is(type, #label)) {                                                                        \
        w.size = sizeof(T);                                                                        \
        w.dtype = EITHER(hocket, mpi);                                                             \
        w.put = put_##label;                                                                       \
        w.divide = divide_##label;                                                                 \
    }
    TYPES(CHOOSE)
    w.idle = atoi(w.variant);
    require(k < COUNT(workloads) && w.size && w.idle <= MAX_IDLE, "no such workload");
    w.call = workloads[k].call;
    choose_reduction();
    const size_t capacity = (size_t)ranks * (w.count + GAP);
    w.send = calloc(capacity, w.size);
    w.recv = calloc(capacity, w.size);
    w.want = calloc(capacity, w.size);
    w.requests = calloc(2 * w.count, sizeof(request));
    require(w.send && w.recv && w.want && w.requests, "out of memory");
    fill(w.send, 0, capacity, rank, rank + 1, 0);
    if (workloads[k].expect) workloads[k].expect();
    if (workloads[k].prepare) workloads[k].prepare();
}

static bool is_right(void)
{
    if (!w.tolerance) return !memcmp(w.recv, w.want, w.result_bytes);
    double error = 0, norm = 0;
    for (size_t i = 0; i < w.count; i++) {
        const double want = ((float *)w.want)[i], difference = ((float *)w.recv)[i] - want;
        error += difference * difference;
        norm += want * want;
    }
    return error < w.tolerance * w.tolerance * norm;
}

/* ---- The rank's loop */

static double cpu_seconds(void)
{
    struct timespec t;
    clock_gettime(CLOCK_PROCESS_CPUTIME_ID, &t);
    return (double)t.tv_sec + (double)t.tv_nsec / 1e9;
}

static void time_calls(long calls, double *wall_s, double *cpu_s)
{
    memset(w.recv, 0, w.result_bytes);
    barrier();
    const double begin_cpu_s = cpu_seconds(), begin_us = now_us();
    while (calls--)
        w.call();
    *wall_s = (now_us() - begin_us) / 1e6;
    *cpu_s = cpu_seconds() - begin_cpu_s;
    barrier();
    require(is_right(), "wrong result");
}

int main(int argc, char **argv)
{
    require(argc == 2, "usage: sweep_rank SOCKET");
    struct sockaddr_un address = {.sun_family = AF_UNIX};
    snprintf(address.sun_path, sizeof address.sun_path, "%s", argv[1]);
    const int fd = socket(AF_UNIX, SOCK_STREAM | SOCK_CLOEXEC, 0);
    require(!connect(fd, (struct sockaddr *)&address, sizeof address), "cannot reach the driver");
    FILE *const in = fdopen(fd, "r");
    for (char line[200]; fgets(line, sizeof line, in);) {
        double wall_s = 0, cpu_s = 0;
        if (is(line, "start\n")) {
            init();
            barrier();
            cpu_s = cpu_seconds();
        } else if (!strncmp(line, "load ", strlen("load "))) {
            load(line + strlen("load "));
        } else if (w.call) {
            time_calls(atol(line + strlen("time ")), &wall_s, &cpu_s);
        }
        dprintf(fd, "%.9f %.9f\n", wall_s, cpu_s);
    }
    return finalize();
}
