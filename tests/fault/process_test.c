/* SPDX-License-Identifier: Apache-2.0
 *
 * Ranks as processes: what the others say of a rank that leaves, never comes or comes wrongly;
 * fork; exit without destroy. */
#include "plans/choice.h"
#include "collectives.h"
#include "os/os.h"
#include "processes.h"

#include <errno.h>
#include <sched.h>
#include <sys/mman.h>
#include <sys/socket.h>
#include <netinet/in.h>

/* All ranks do that and end well, over each transport there is. */
static void all_fine(int ranks, body run) { expect_survivors(ranks, run, -1, NULL); }

/* ---- Bodies */

static bool shared_buffers; /* that peers see */

static int never_comes(int rank, int ranks, int out)
{
    if (rank == 2) return FINE;
    return hk_comm_destroy(join(out)) ? FAILED : FINE;
}

static void missing(void **state)
{
    world w;
    setenv("HOCKET_INIT_TIMEOUT", "2", 1);
    run_world(&w, 4, never_comes);
    unsetenv("HOCKET_INIT_TIMEOUT");
    expect_others(&w, 2, FAILED, "did not arrive in time: rank 2");
}

static int told_wrongly(int rank, int ranks, int out)
{
    if (rank == 1) setenv("HOCKET_RANKS", "5", 1);
    return hk_comm_destroy(join(out)) ? FAILED : FINE;
}

static void wrong_number(void **state)
{
    world w;
    setenv("HOCKET_INIT_TIMEOUT", "2", 1);
    run_world(&w, 3, told_wrongly);
    unsetenv("HOCKET_INIT_TIMEOUT");
    expect_all(&w, FAILED, "rank 1 was started as one of 5 ranks");
}

static int told_twice(int rank, int ranks, int out)
{
    if (rank == 2) setenv("HOCKET_RANK", "1", 1);
    return hk_comm_destroy(join(out)) ? FAILED : FINE;
}

static void same_number(void **state)
{
    world w;
    setenv("HOCKET_INIT_TIMEOUT", "2", 1);
    run_world(&w, 3, told_twice);
    unsetenv("HOCKET_INIT_TIMEOUT");
    expect_all(&w, FAILED, "rank 1 has already arrived: two processes have the same rank");
    expect(&w, 0, FAILED, "did not arrive in time: rank 2");
}

static int other_algorithm(int rank, int ranks, int out)
{
    setenv("HOCKET_ALGO", rank == 1 ? "all_reduce:circulant" : "all_reduce:ring", 1);
    return hk_comm_destroy(join(out)) ? FAILED : FINE;
}

static int other_version(int rank, int ranks, int out)
{
    if (rank == 1) setenv("HOCKET_WIRE_VERSION", "6", 1);
    return hk_comm_destroy(join(out)) ? FAILED : FINE;
}

static void settings_differ(void **state)
{
    expect_job(3, other_algorithm, FAILED, "HOCKET_ALGO differs: 'all_reduce:ring' on rank 0");
    expect_job(2, other_version, FAILED, "(wire 6) on rank 1");
}

/* Ranks with other CPUs, kernels and executors than the rest choose the same algorithms. */
static int on_another_machine(int rank, int ranks, int out)
{
    enum { MOST = 1 << 20 };
    if (rank == 1) {
        cpu_set_t one;
        CPU_ZERO(&one);
        CPU_SET(sched_getcpu(), &one);
        sched_setaffinity(0, sizeof one, &one);
        setenv("HOCKET_ISA", "ref", 1);
        setenv("HOCKET_EXECUTOR", "event", 1);
    }
    hk_comm *comm = join(out);
    int32_t *x = malloc((MOST + 1) * sizeof *x), *y = malloc((MOST + 1) * sizeof *y);
    for (int i = 0; i <= MOST; i++)
        x[i] = i * (rank + 1);
    for (int n = 1; n <= MOST; n *= 4)
        for (int k = n > 2 ? -1 : 0; k <= 1; k++) {
            const int last = n + k - 1;
            if (hk_all_reduce(x, y, (size_t)last + 1, HK_I32, HK_SUM, comm, NULL, NULL) ||
                y[last] != last * ranks * (ranks + 1) / 2) {
                say(out, "%d elements: %s", n + k, hk_last_error(comm));
                return FAILED;
            }
        }
    return hk_comm_destroy(comm) ? FAILED : FINE;
}

static void machines_differ(void **state) { all_fine(4, on_another_machine); }

/* ---- Calls that agree but for what only their two ends, or only their makers, can know */

static void subtract(void *acc, const void *src, size_t count, hk_dtype dtype, void *arg)
{
    for (size_t i = 0; i < count; i++)
        ((float *)acc)[i] -= ((const float *)src)[i];
}

static int ends_in_mismatch(hk_comm *comm, hk_status status, int out)
{
    say(out, "%s", hk_last_error(comm));
    const bool told = hk_comm_destroy(comm) == HK_MISMATCH && *hk_last_error(NULL);
    return told && (status == HK_MISMATCH || !status) ? FINE : FAILED;
}

static int other_function(int rank, int ranks, int out)
{
    hk_comm *comm = join(out);
    hk_redop op[2];
    float x = (float)rank, y;
    if (hk_op_create(add_floats, NULL, 1, &op[0]) || hk_op_create(subtract, NULL, 1, &op[1]))
        return FAILED;
    return ends_in_mismatch(comm, hk_all_reduce(&x, &y, 1, HK_F32, op[rank == 1], comm, NULL, NULL),
                            out);
}

static size_t block; /* elements from each rank to each; rank 2 sends one more to rank 0 */

static int one_too_many(int rank, int ranks, int out)
{
    hk_comm *comm = join(out);
    size_t sends[MAX], receives[MAX];
    float *x = calloc((block + 1) * (size_t)ranks, sizeof *x),
          *y = calloc((block + 1) * (size_t)ranks, sizeof *y);
    for (int r = 0; r < ranks; r++)
        sends[r] = receives[r] = block;
    if (rank == 2) sends[0]++;
    return ends_in_mismatch(
        comm, hk_all_to_all_v(x, sends, NULL, y, receives, NULL, HK_F32, comm, NULL, NULL), out);
}

static void disagreed(void **state)
{
    static const size_t blocks[] = {0, 1, 12, 256, 16384, 32768, 262144};
    char text[120];
    expect_survivors(3, other_function, -1, "user op 0x2");
    for (size_t n = 0; n < sizeof blocks / sizeof *blocks; n++) {
        block = blocks[n];
        snprintf(text, sizeof text, "rank 2 sends %zu elements to rank 0, which expects %zu.",
                 block + 1, block);
        expect_survivors(3, one_too_many, 1, text); /* rank 1 may have finished before */
    }
}

/* ---- A rank is late, not lost */

static int warnings[2]; /* a pipe: what the waiting ranks print */

static bool names_rank_2(const char *text)
{
    const char *at = strstr(text, "all_reduce #7 i32[1] sum has waited ");
    return at && strstr(at, " s for rank 2 (host ");
}

/* Rank 2 comes to the seventh call when another rank has said that it waits for it. */
static int waited_for(int rank, int ranks, int out)
{
    char text[8192] = "";
    size_t n = 0;
    int32_t x = 0;
    hk_comm *comm = join(out);
    if (rank != 2) dup2(warnings[1], STDERR_FILENO);
    close(warnings[1]);
    for (int k = 1; k <= 8; k++) {
        while (rank == 2 && k == 7 && !names_rank_2(text)) {
            const ssize_t got = read(warnings[0], text + n, sizeof text - 1 - n);
            if (got <= 0) return FAILED;
            n += (size_t)got;
        }
        x = k;
        if (hk_all_reduce(&x, &x, 1, HK_I32, HK_SUM, comm, NULL, NULL) || x != k * ranks)
            return FAILED;
    }
    return hk_comm_destroy(comm) ? FAILED : FINE;
}

static void late(void **state)
{
    world w;
    setenv("HOCKET_STALL", "100ms", 1);
    setenv("HOCKET_DEBUG", "WARN", 1);
    for (int k = 0; k < 2; k++) {
        setenv("HOCKET_TRANSPORT", k ? "tcp" : "auto", 1);
        assert_int_equal(pipe(warnings), 0);
        start(&w, 4, waited_for);
        close(warnings[1]);
        finish(&w);
        close(warnings[0]);
        expect_all(&w, FINE, NULL);
    }
    setenv("HOCKET_DEBUG", "VERSION", 1);
    unsetenv("HOCKET_TRANSPORT");
    unsetenv("HOCKET_STALL");
}

/* ---- A rank gives a communicator up while a slower one still reads what it sent */

static int given_up[2]; /* a pipe: rank 1 writes to it when its communicator is destroyed */

/* On rank 0 src is what rank 1 sent, where it lies. */
static void add_late(void *acc, const void *src, size_t count, hk_dtype dtype, void *arg)
{
    char byte;
    int *waits = arg;
    if (*waits && read(given_up[0], &byte, 1) == 1) *waits = 0;
    add_floats(acc, src, count, dtype, NULL);
}

static int leaves_early(int rank, int ranks, int out)
{
    enum { N = 8000 }; /* one message */
    hk_options o = HK_OPTIONS_INIT;
    hk_comm *parent = join(out), *comm;
    float *x = malloc(N * sizeof *x), *y = malloc(N * sizeof *y);
    int waits = rank == 0, wrong = 0;
    hk_redop op;
    void *shared = NULL;
    if (hk_comm_dup(parent, &comm) ||
        (shared_buffers && hk_mem_alloc(parent, N * sizeof *x, &shared)))
        return FAILED;
    if (shared) x = shared; /* rank 0 reads it where it is */
    for (int i = 0; i < N; i++)
        x[i] = (float)(i % 1000 + 1 + rank);
    if (hk_op_create(add_late, &waits, 1, &op)) return FAILED;
    o.algorithm = "one_shot";   /* rank 1 needs nothing that rank 0 computes */
    hk_request *request = NULL; /* what is lent is not finished before it was read */
    hk_status status = hk_all_reduce(x, y, N, HK_F32, op, comm, &o,
                                     rank == 1 && shared ? &request : NULL);
    if (rank == 1) hk_comm_abort(comm);
    if (request) status = hk_wait(&request);
    for (int i = 0; i < N; i++)
        wrong += y[i] != (float)(2 * (i % 1000 + 1) + 1);
    hk_comm_destroy(comm);
    if (rank == 1) memset(x, 0, N * sizeof *x); /* it is the program's again */
    if (rank == 1 && write(given_up[1], "", 1) != 1) return FAILED;
    say(out, "%s, %d of %d wrong", hk_status_name(status), wrong, N);
    hk_comm_destroy(parent);
    return status == HK_ABORTED || !wrong ? FINE : FAILED;
}

/* Rank 0 gives up an operation that it has begun; rank 1 calls it afterwards, as its first. */
static int comes_late(int rank, int ranks, int out)
{
    hk_comm *comm = join(out);
    hk_request *request = NULL;
    float x[10] = {(float)rank};
    char byte;
    if (rank == 1 && read(given_up[0], &byte, 1) != 1) return FAILED;
    hk_status status = hk_all_reduce(x, x, 10, HK_F32, HK_SUM, comm, NULL,
                                     rank == 0 ? &request : NULL);
    if (rank == 0) hk_comm_abort(comm);
    if (request) status = hk_wait(&request);
    say(out, "%s", hk_status_name(status));
    hk_comm_destroy(comm);
    if (rank == 0 && write(given_up[1], "", 1) != 1) return FAILED;
    return status == HK_ABORTED ? FINE : FAILED;
}

static void early_destroy(void **state)
{
    assert_int_equal(pipe(given_up), 0);
    for (int k = 0; k < 2; k++) {
        shared_buffers = k;
        expect_job(2, leaves_early, FINE, NULL);
    }
    shared_buffers = false;
    close_pair(given_up); /* there may be a byte that nobody has read */
    assert_int_equal(pipe(given_up), 0);
    expect_job(2, comes_late, FINE, "HK_ABORTED");
    close_pair(given_up);
}

/* A forked child lacks the progress thread. So LeakSanitizer takes what only that thread points to,
 * such as its OpenSSL error queue, for a leak. The ranks themselves are still checked. */
static bool is_forked_child;
__attribute__((visibility("default"))) int __lsan_is_turned_off(void);
int __lsan_is_turned_off(void) { return is_forked_child; }

static int forks(int rank, int ranks, int out)
{
    hk_comm *comm = join(out);
    int32_t x = 1, y;
    for (int k = 0; k < 3; k++) {
        hk_request *under_way = NULL; /* and with it a progress thread, which the child has not */
        y = 1;
        if (hk_all_reduce(&y, &y, 1, HK_I32, HK_SUM, comm, NULL, &under_way)) return FAILED;
        const pid_t child = fork();
        if (child == 0) {
            is_forked_child = true;
            hk_request *copy = under_way;
            if (hk_wait(&copy) != HK_FORKED) _exit(2);
            if (k == 0)
                _exit(hk_all_reduce(&x, &x, 1, HK_I32, HK_SUM, comm, NULL, NULL) == HK_FORKED &&
                              strstr(hk_last_error(comm), "fork")
                          ? 0
                          : 1);
            if (k == 1) exit(0);
            execl("/bin/true", "true", (char *)NULL);
            _exit(1);
        }
        if (exit_code(child) || hk_wait(&under_way) || y != ranks) return FAILED;
        for (int i = 0; i < 100; i++) {
            x = 1;
            if (hk_all_reduce(&x, &x, 1, HK_I32, HK_SUM, comm, NULL, NULL) || x != ranks)
                return FAILED;
        }
    }
    return hk_comm_destroy(comm) ? FAILED : FINE;
}

static void forked(void **state) { all_fine(3, forks); }

/* Sends and leaves at once, without waiting for its request: destroy sees to it that what was sent
 * arrives, however late it is taken. */
static int sends_and_leaves(int rank, int ranks, int out)
{
    hk_comm *comm = join(out);
    static float v[70000];
    for (int k = 0; k < 2; k++) {
        const size_t n = k ? 70000 : 16;
        hk_request *request = NULL;
        if (rank == 0) {
            for (size_t i = 0; i < n; i++)
                v[i] = (float)(i % 1000) + (float)k;
            if (hk_send(v, n, HK_F32, 1, comm, NULL, &request)) return FAILED;
            if (k)
                hk_request_free(&request);
            else if (hk_wait(&request))
                return FAILED;
        } else {
            usleep(k * 300000); /* a rank that computes meanwhile */
            if (hk_recv(v, n, HK_F32, 0, comm, NULL, NULL)) return FAILED;
            for (size_t i = 0; i < n; i++)
                if (v[i] != (float)(i % 1000) + (float)k) return FAILED;
        }
    }
    return hk_comm_destroy(comm) ? FAILED : FINE;
}

static void send_then_leave(void **state) { all_fine(2, sends_and_leaves); }

static int just_exits(int rank, int ranks, int out)
{
    hk_comm *comm = join(out);
    int32_t x = 1;
    if (hk_all_reduce(&x, &x, 1, HK_I32, HK_SUM, comm, NULL, NULL) || x != ranks) return FAILED;
    hk_request *never = NULL; /* the progress thread waits for it when the process ends */
    static int32_t y;
    if (hk_recv(&y, 1, HK_I32, (rank + 1) % ranks, comm, NULL, &never)) return FAILED;
    exit(rank);
}

static void no_destroy(void **state)
{
    world w;
    run_world(&w, 4, just_exits);
    for (int r = 0; r < 4; r++)
        expect(&w, r, r, NULL);
}

static int again_and_again(int rank, int ranks, int out)
{
    uint32_t chance = (uint32_t)rank * 2654435761u + 1;
    for (int k = 0; k < (full_tier() ? 100 : 25); k++) {
        chance = chance * 1664525u + 1013904223u;
        if (chance >> 30 == 0) usleep(chance >> 18 & 8191); /* ranks that come at different times */
        hk_comm *comm = join(out);
        int64_t x = k + rank, y;
        if (hk_all_reduce(&x, &y, 1, HK_I64, HK_SUM, comm, NULL, NULL) ||
            y != (int64_t)k * ranks + ranks * (ranks - 1) / 2)
            return FAILED;
        if (hk_comm_destroy(comm)) return FAILED;
    }
    return FINE;
}

static void init_again(void **state) { all_fine(3, again_and_again); }

/* How long this thread has waited for a CPU, or 0 if the kernel does not say. */
static double run_queue_seconds(void)
{
    double ns = 0;
    hki_file_scan("/proc/thread-self/schedstat", "%*f %lf", &ns);
    return ns / 1e9;
}

/* The time since `begin`, less what all ranks have waited for a CPU since then. */
static double unqueued_seconds(hk_comm *comm, double begin, double queued_before)
{
    const double took = now() - begin;
    double queued = run_queue_seconds() - queued_before;
    MUST(hk_all_reduce(&queued, &queued, 1, HK_F64, HK_SUM, comm, NULL, NULL) == HK_OK);
    return took - queued;
}

/* The ranks destroy pairs of communicators, and every other one begins with the other. To wait for
 * half a second each time would take 75 s. */
static int destroys_in_another_order(int rank, int ranks, int out)
{
    hk_comm *comm = join(out), *pair[2];
    hk_status status = HK_OK;
    const double queued_before = run_queue_seconds(), begin = now();
    for (int n = 0; n < 150 && !status; n++) {
        for (int k = 0; k < 2 && !status; k++) {
            status = hk_comm_dup(comm, &pair[k]);
            if (!status) status = hk_barrier(pair[k], NULL, NULL);
        }
        for (int k = 0; k < 2 && !status; k++)
            status = hk_comm_destroy(pair[(k + rank) % 2]);
    }
    if (status || !(unqueued_seconds(comm, begin, queued_before) <= 30)) return FAILED;
    return hk_comm_destroy(comm) ? FAILED : FINE;
}

static void another_order(void **state) { expect_job(2, destroys_in_another_order, FINE, NULL); }

/* One rank makes another call, for which the others wait that have issued hundreds more. */
static int issues_far_ahead(int rank, int ranks, int out)
{
    enum { ROUNDS_HERE = 6, CALLS = 300 };
    static float v[CALLS][64], all[CALLS][64];
    hk_comm *comm = join(out), *c;
    for (int round = 0; round < ROUNDS_HERE; round++) {
        hk_request *request[CALLS] = {NULL};
        hk_status status = hk_comm_dup(comm, &c);
        for (int i = 0; i < CALLS && !status; i++) {
            const size_t n = (size_t)(1 + (i * 7 + round) % 64);
            if (i == 100 + round && rank == round % ranks) status = hk_barrier(c, NULL, NULL);
            if (i % 5 == 3)
                status = hk_all_gather(v[i], all[i], n / 3, HK_F32, c, NULL, &request[i]);
            else
                status = hk_all_reduce(v[i], v[i], n, HK_F32, HK_SUM, c, NULL, &request[i]);
        }
        for (int i = 0; i < CALLS; i++)
            if (request[i]) hk_wait(&request[i]);
        status = hk_comm_destroy(c);
        if (status != HK_MISMATCH) say(out, "round %d: %s", round, hk_status_name(status));
        if (status != HK_MISMATCH) return FAILED;
    }
    return hk_comm_destroy(comm) ? FAILED : FINE;
}

static void far_ahead(void **state)
{
    setenv("HOCKET_TIMEOUT", "20", 1);
    all_fine(3, issues_far_ahead);
    unsetenv("HOCKET_TIMEOUT");
}

/* Ids go through a pipe here, as through any other means. */
static int id_pipe[2];

static int by_id(int rank, int ranks, int out)
{
    hk_id id;
    hk_comm *comm;
    memset(&id, 0, sizeof id);
    if (hk_comm_create(&comm, ranks, rank, &id, NULL) != HK_INVALID ||
        hk_comm_create(&comm, 2, 2, &id, NULL) != HK_INVALID)
        return FAILED;
    if (rank == 1) { /* any rank may make it */
        if (hk_id_create(&id)) return FAILED;
        for (int r = 1; r < ranks; r++)
            if (write(id_pipe[1], &id, sizeof id) != sizeof id) return FAILED;
    } else if (read(id_pipe[0], &id, sizeof id) != sizeof id) {
        return FAILED;
    }
    if (hk_comm_create(&comm, ranks, rank, &id, NULL)) return say_error(out, NULL);
    int32_t x = 1;
    if (hk_all_reduce(&x, &x, 1, HK_I32, HK_SUM, comm, NULL, NULL) || x != ranks) return FAILED;
    return hk_comm_destroy(comm) ? FAILED : FINE;
}

static void ids(void **state)
{
    assert_int_equal(pipe2(id_pipe, O_CLOEXEC), 0);
    expect_job(4, by_id, FINE, NULL);
    close_pair(id_pipe);
}

static int busy_port;

/* The others may know the host of rank 0 by another name. Only a name makes rank 0 open the port.
 */
static void meet_at_port(int rank)
{
    unsetenv("HOCKET_JOB");
    setenv("MASTER_ADDR", rank == 1 ? "127.0.0.1" : "localhost", 1);
    set("MASTER_PORT", busy_port);
}

static int at_port(int rank, int ranks, int out)
{
    meet_at_port(rank);
    return hk_comm_destroy(join(out)) ? FAILED : FINE;
}

static int again_at_port(int rank, int ranks, int out)
{
    meet_at_port(rank);
    return again_and_again(rank, ranks, out);
}

static void ports(void **state)
{
    world w;
    struct sockaddr_in a = {.sin_family = AF_INET, .sin_addr.s_addr = htonl(INADDR_LOOPBACK)};
    socklen_t n = sizeof a;
    const int s = socket(AF_INET, SOCK_STREAM | SOCK_CLOEXEC, 0);
    assert_int_equal(bind(s, (struct sockaddr *)&a, sizeof a), 0);
    assert_int_equal(listen(s, 8), 0);
    getsockname(s, (struct sockaddr *)&a, &n);
    busy_port = ntohs(a.sin_port);
    setenv("HOCKET_INIT_TIMEOUT", "1", 1);
    run_world(&w, 2, at_port);
    expect(&w, 0, FAILED, "is in use");
    expect(&w, 1, FAILED, NULL);
    unsetenv("HOCKET_INIT_TIMEOUT");
    close(s);
    for (int k = 0; k < 3; k++) /* the port of a job that has just ended */
        expect_job(3, k < 2 ? at_port : again_at_port, FINE, NULL);
}

/* Every all_reduce that knows hosts. */
static bool reduces_by_hosts(hk_comm *comm)
{
    enum { N = 70000 };
    static int32_t x[N], y[N];
    const int rank = hk_comm_rank(comm), ranks = hk_comm_ranks(comm);
    for (int i = 0; i < N; i++)
        x[i] = rank * 3 + i;
    for (const hki_algo *const *a = hki_algos; *a; a++) {
        if (!((*a)->traits & HKI_BY_HOST) || !((*a)->ops & HKI_OP_BIT(HKI_ALL_REDUCE))) continue;
        hk_options o = HK_OPTIONS_INIT;
        o.algorithm = (*a)->name;
        for (int n = 1; n <= N; n *= 41) {
            if (hk_all_reduce(x, y, (size_t)n, HK_I32, HK_SUM, comm, &o, NULL)) return false;
            for (int i = 0; i < n; i++)
                if (y[i] != 3 * ranks * (ranks - 1) / 2 + ranks * i) return false;
        }
    }
    return true;
}

/* On hosts with equally many ranks, reduce_scatter then all_gather gives all_reduce's very bits. */
static bool halves_give_its_bits(hk_comm *comm)
{
    enum { N = 5000, MOST = 7 };
    static float x[MOST * N], whole[MOST * N], half[N], both[MOST * N];
    const int rank = hk_comm_rank(comm), ranks = hk_comm_ranks(comm);
    for (int i = 0; i < ranks * N; i++)
        x[i] = (float)((i * 7919 + rank * 104729) % 100003) * 1.2345e-3f;
    hk_options o = HK_OPTIONS_INIT;
    o.algorithm = "hierarchical_ring";
    const size_t all = (size_t)ranks * N;
    return !hk_all_reduce(x, whole, all, HK_F32, HK_SUM, comm, &o, NULL) &&
           !hk_reduce_scatter(x, half, N, HK_F32, HK_SUM, comm, &o, NULL) &&
           !hk_all_gather(half, both, N, HK_F32, comm, &o, NULL) &&
           !memcmp(whole, both, all * sizeof *whole);
}

/* reduce_scatter and all_gather by their default algorithms, which know hosts. */
static bool by_hosts(hk_comm *comm)
{
    enum { N = 5000, MOST = 7 };
    static int32_t x[MOST * N], y[MOST * N];
    const int rank = hk_comm_rank(comm), ranks = hk_comm_ranks(comm);
    const char *name = hki_choice_of(comm, HKI_ALL_REDUCE, 20 * N, HK_I32, HK_SUM, NULL).algo->name;
    if (!strncmp(name, "hierarchical", 12) != (ranks > 2) || !reduces_by_hosts(comm)) return false;
    if (ranks % 2 == 0 && !halves_give_its_bits(comm)) return false;
    for (int n = 1; n <= N; n *= 17) {
        for (int i = 0; i < ranks * n; i++)
            x[i] = rank * 3 + i;
        if (hk_reduce_scatter(x, y, (size_t)n, HK_I32, HK_SUM, comm, NULL, NULL)) return false;
        for (int i = 0; i < n; i++)
            if (y[i] != 3 * ranks * (ranks - 1) / 2 + ranks * (rank * n + i)) return false;
        if (hk_all_gather(x, y, (size_t)n, HK_I32, comm, NULL, NULL)) return false;
        for (int i = 0; i < ranks * n; i++)
            if (y[i] != i / n * 3 + i % n) return false;
    }
    return true;
}

/* Two pretended hosts: memory inside, TCP between; every algorithm's messages cross both. */
static int mixed(int rank, int ranks, int out)
{
    set("HOCKET_HOST_KEY", rank / 2);
    hk_comm *comm = join(out);
    enum { N = 100000 };
    static int32_t x[N], y[N];
    for (int i = 0; i < N; i++)
        x[i] = rank * 3 + i;
    for (int n = 1; n <= N; n *= 10) {
        if (hk_all_reduce(x, y, (size_t)n, HK_I32, HK_SUM, comm, NULL, NULL)) return FAILED;
        for (int i = 0; i < n; i++)
            if (y[i] != 3 * ranks * (ranks - 1) / 2 + ranks * i) return FAILED;
    }
    hk_stats_t s = {.size = sizeof s};
    hk_stats(comm, &s);
    hk_comm *cyclic,
        *odd; /* ranks go to the hosts in turn; in no order, where there are enough for one */
    if (hk_comm_split(comm, 0, rank % 2, &cyclic) ||
        hk_comm_split(comm, 0, rank == 1 ? ranks : rank, &odd))
        return FAILED;
    if (!by_hosts(comm) || !by_hosts(cyclic) || !by_hosts(odd)) return FAILED;
    if (hk_comm_destroy(cyclic) || hk_comm_destroy(odd)) return FAILED;
    const bool mate = rank % 2 || rank + 1 < ranks;
    if ((ranks > 2 && !s.links[1].bytes_sent) || (mate && !s.links[0].bytes_sent)) return FAILED;
    hk_status status = hk_send(x, N, HK_I32, (rank + 1) % ranks, comm, NULL, &(hk_request *){NULL});
    if (!status) status = hk_recv(y, N, HK_I32, (rank + ranks - 1) % ranks, comm, NULL, NULL);
    if (status || y[7] != (rank + ranks - 1) % ranks * 3 + 7) return FAILED;
    return hk_comm_destroy(comm) ? FAILED : FINE;
}

static void mixed_job(void **state)
{
    for (int ranks = 2; ranks <= 7; ranks++)
        expect_job(ranks, mixed, FINE, NULL);
}

/* ---- Sleepers */

/* One-way messages to ranks that sleep, also to such as the sender never hears from. A message
 * without a call to wake up is found by the sleeper's own look every 50 ms: 60 of those would take
 * 3 s. Time in which a rank waited for a CPU does not count. */
static int sleeps(int rank, int ranks, int out)
{
    hk_comm *comm = join(out);
    const double queued_before = run_queue_seconds(), begin = now();
    for (int k = 0; k < 60; k++) {
        int x = k;
        if (rank == ranks - 1)
            usleep(2000); /* until the others sleep: what is tested, not how it is kept in step */
        if (hk_broadcast(&x, &x, 1, HK_I32, ranks - 1, comm, NULL, NULL) || x != k) return FAILED;
        if (hk_barrier(comm, NULL, NULL))
            return FAILED; /* takes the other channel: on that of the broadcast nothing ever comes
                              back */
    }
    const double took = unqueued_seconds(comm, begin, queued_before);
    say(out, "%.2f s", took);
    return hk_comm_destroy(comm) || !(took <= 1.5) ? FAILED : FINE;
}

static void woken(void **state)
{
    static const char *const transports[] = {"shm", "tcp"};
    for (int t = 0; t < 2; t++) {
        setenv("HOCKET_TRANSPORT", transports[t], 1);
        for (int ranks = 2; ranks <= 5; ranks++)
            expect_job(ranks, sleeps, FINE, NULL);
        unsetenv("HOCKET_TRANSPORT");
    }
}

/* ---- Memory that the program has, seen by peers */

enum { FLOATS = 1 << 18, BYTES = FLOATS * 4 };

static float *pages(void *at)
{
    float *p = mmap(at, BYTES, PROT_READ | PROT_WRITE,
                    MAP_PRIVATE | MAP_ANONYMOUS | (at ? MAP_FIXED : 0), -1, 0);
    return p == MAP_FAILED ? NULL : p;
}

/* All-reduces x into y and looks at the values. lent: bytes that this rank lent or put; < 0: wrong.
 */
static long checked(hk_comm *comm, float *x, float *y, float salt)
{
    hk_stats_t before = {.size = sizeof before}, after = before;
    const int rank = hk_comm_rank(comm), ranks = hk_comm_ranks(comm);
    for (int i = 0; i < FLOATS; i++)
        x[i] = (float)(rank + 1) * (float)(i % 1000) + salt;
    hk_stats(comm, &before);
    if (hk_all_reduce(x, y, FLOATS, HK_F32, HK_SUM, comm, NULL, NULL)) return -1;
    hk_stats(comm, &after);
    for (int i = 0; i < FLOATS; i++)
        if (y[i] != (float)(ranks * (ranks + 1) / 2) * (float)(i % 1000) + (float)ranks * salt)
            return -2;
    return (long)(after.zero_copy_bytes - before.zero_copy_bytes);
}

static int registers(int rank, int ranks, int out)
{
    hk_comm *comm = join(out);
    char small[64], *odd = malloc(BYTES);
    float *x = pages(NULL), *y = pages(NULL), *z = malloc(BYTES);
    REQUIRE(x && y && z && odd);
    REQUIRE(hk_mem_register(comm, small, sizeof small) == HK_UNSUPPORTED &&
            strstr(hk_last_error(comm), "no whole page"));
    float *file = mmap(NULL, BYTES, PROT_READ, MAP_PRIVATE, open("/proc/self/exe", O_RDONLY), 0);
    REQUIRE(file != MAP_FAILED && hk_mem_register(comm, file, 65536) == HK_UNSUPPORTED &&
            strstr(hk_last_error(comm), "not plain memory"));
    REQUIRE(hk_mem_deregister(comm, small) == HK_INVALID);
    REQUIRE(checked(comm, x, y, 1) == 0);
    for (int i = 0; i < FLOATS; i++)
        y[i] = (float)i;
    REQUIRE(hk_mem_register(comm, x, BYTES) == HK_OK && hk_mem_register(comm, y, BYTES) == HK_OK &&
            hk_mem_register(comm, odd, BYTES) == HK_OK);
    REQUIRE(hk_mem_register(comm, x, 8192) == HK_UNSUPPORTED &&
            strstr(hk_last_error(comm), "already"));
    for (int i = 0; i < FLOATS; i++)
        REQUIRE(y[i] == (float)i);
    REQUIRE(checked(comm, x, y, 2) > 0);
    REQUIRE(checked(comm, x, z, 3) > 0 && checked(comm, z, y, 4) > 0);
    float *inner = (float *)(void *)
        odd; /* from malloc: its first and last page are not whole, the rest lends all the same */
    REQUIRE(checked(comm, inner, y, 5) > 0 && checked(comm, x, inner, 6) > 0);
    /* Freed, and something else at the same address: the same call, the pages that peers knew are
     * no longer meant. */
    const int stale = rank != 1; /* not on all ranks */
    if (stale) REQUIRE(munmap(x, BYTES) == 0 && pages(x) == x);
    const long lent = checked(comm, x, z, 7);
    REQUIRE(stale ? lent == 0 : lent > 0);
    if (stale)
        REQUIRE(hk_mem_deregister(comm, x) == HK_INVALID &&
                hk_mem_register(comm, x, BYTES) == HK_OK);
    REQUIRE(checked(comm, x, z, 8) > 0);
    /* Moved elsewhere, as realloc does: it keeps its contents whatever happens to its old address.
     */
    float *moved = mremap(y, BYTES, BYTES, MREMAP_MAYMOVE | MREMAP_FIXED, pages(NULL));
    REQUIRE(moved != MAP_FAILED && pages(y) == y);
    for (int i = 0; i < FLOATS; i++)
        moved[i] = (float)(2 * i);
    REQUIRE(checked(comm, x, y, 9) >= 0 && checked(comm, y, z, 10) == 0);
    REQUIRE(hk_mem_register(comm, y, BYTES) == HK_OK && checked(comm, y, z, 11) > 0);
    for (int i = 0; i < FLOATS; i++)
        REQUIRE(moved[i] == (float)(2 * i));
    REQUIRE(hk_mem_deregister(comm, y) == HK_OK && hk_mem_deregister(comm, y) == HK_INVALID);
    for (int i = 0; i < FLOATS; i++)
        REQUIRE(y[i] == (float)(rank + 1) * (float)(i % 1000) + 11);
    REQUIRE(checked(comm, y, z, 12) == 0);
    /* While an operation is under way its memory stays where it is; other memory may come and go.
     */
    hk_request *request;
    REQUIRE(hk_recv(z, FLOATS, HK_F32, (rank + ranks - 1) % ranks, comm, NULL, &request) == HK_OK);
    REQUIRE(hk_mem_register(comm, z, BYTES) == HK_INVALID &&
            strstr(hk_last_error(comm), "under way"));
    REQUIRE(hk_mem_register(comm, y, BYTES) == HK_OK && hk_mem_deregister(comm, y) == HK_OK);
    REQUIRE(hk_send(x, FLOATS, HK_F32, (rank + 1) % ranks, comm, NULL, NULL) == HK_OK &&
            hk_wait(&request) == HK_OK);
    for (int i = 0; i < FLOATS; i++)
        REQUIRE(z[i] == (float)((rank + ranks - 1) % ranks + 1) * (float)(i % 1000) + 9);
    free(odd);
    free(z);
    return hk_comm_destroy(comm) ? FAILED : FINE;
}

static void registered(void **state)
{
    for (int ranks = 2; ranks <= 4; ranks++)
        expect_job(ranks, registers, FINE, NULL);
}

int main(int argc, char **argv)
{
    if (argc > 1) cmocka_set_test_filter(argv[1]);
    setenv("HOCKET_DEBUG", "VERSION", 1);
    signal(SIGPIPE, SIG_IGN);
    const struct CMUnitTest tests[] = {cmocka_unit_test(missing),
                                       cmocka_unit_test(wrong_number),
                                       cmocka_unit_test(same_number),
                                       cmocka_unit_test(settings_differ),
                                       cmocka_unit_test(machines_differ),
                                       cmocka_unit_test(late),
                                       cmocka_unit_test(disagreed),
                                       cmocka_unit_test(early_destroy),
                                       cmocka_unit_test(forked),
                                       cmocka_unit_test(send_then_leave),
                                       cmocka_unit_test(no_destroy),
                                       cmocka_unit_test(init_again),
                                       cmocka_unit_test(another_order),
                                       cmocka_unit_test(far_ahead),
                                       cmocka_unit_test(ids),
                                       cmocka_unit_test(ports),
                                       cmocka_unit_test(mixed_job),
                                       cmocka_unit_test(registered),
                                       cmocka_unit_test(woken)};
    return cmocka_run_group_tests(tests, NULL, NULL);
}
