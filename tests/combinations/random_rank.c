/* SPDX-License-Identifier: Apache-2.0
 *
 * Starts the ranks of a random program, and checks every byte and status that they get.
 *
 *   random_rank SEED [SETTING=VALUE...]
 *
 * tests/support/configurations.py has the settings, and the variables that belong to them. */
#include "random_program.h"

#include <hocket/hocket.h>

#include <fcntl.h>
#include <math.h>
#include <pthread.h>
#include <sched.h>
#include <signal.h>
#include <stdatomic.h>
#include <stdio.h>
#include <string.h>
#include <sys/mman.h>
#include <sys/prctl.h>
#include <sys/wait.h>
#include <unistd.h>

enum { HANG_SECONDS = 45, UNUSED_TAG = 1000 };

/* Shared by all ranks. */
typedef struct program_results {
    atomic_int ready, finished;
    _Atomic uint64_t digest; /* of all outputs */
    struct {
        bool awaited;
        hk_status status;
    } of[OPERATIONS][MAX_RANKS];
} program_results;

typedef struct pending_op {
    float *in, *out;
    hk_request *request;
    hk_status status;
    size_t bytes;
    int source;
} pending_op;

typedef struct random_rank {
    int rank;
    hk_comm *comms[2];
    pending_op ops[OPERATIONS];
} random_rank;

static random_program program;
static random_rank ranks[MAX_RANKS];
static program_results *results;
static char **settings;
static bool is_lossy, is_fp8;
static float scale = 1; /* with `sums=inexact`, their order shows in the digest */

#define CHECK(condition, ...)                                                                      \
    ((condition)                                                                                   \
         ? (void)0                                                                                 \
         : ((void)fprintf(stderr, "WRONG: " __VA_ARGS__), (void)fputc('\n', stderr), _exit(1)))
#define MUST(call, comm) CHECK(!(call), "%s: %s", #call, hk_last_error(comm))

static bool has(const char *setting)
{
    for (char **word = settings; *word; word++)
        if (!strcmp(*word, setting)) return true;
    return false;
}

static int rank_in(int comm, int rank)
{
    for (int i = 0; i < program.ranks[comm]; i++)
        if (program.member[comm][i] == rank) return i;
    return -1;
}

static size_t blocks(const random_op *op, bool input)
{
    const bool scatters = op->kind == SCATTER || op->kind == REDUCE_SCATTER;
    const bool gathers = op->kind == GATHER || op->kind == GATHER_V || op->kind == ALL_GATHER;
    const bool all = op->kind == ALL_TO_ALL || (input ? scatters : gathers);
    return all ? (size_t)program.ranks[op->comm] : 1;
}

/* Sums of these are exact. A lossy codec would spread a NaN, and lose the sign of a zero. */
static float input(int k, int rank, size_t i)
{
    const uint32_t hash = (uint32_t)(i + 1000003 * (size_t)(k * MAX_RANKS + rank)) * 2654435761U;
    if (!is_lossy && hash % 101 == 0) return NAN;
    if (!is_lossy && i % 53 == 7) return -0.0F;
    return i / 5000 % 7 == 3 ? 0 : scale * (float)(1 + (hash >> 22));
}

static bool matches(float value, float wanted, bool rounds)
{
    const union {
        float values[2];
        uint32_t bits[2];
    } both = {{value, wanted}};
    const float bound = is_fp8 ? wanted / 8 : 80; /* E4M3 rounds twice, by at most 1/17 */
    return rounds ? fabsf(value - wanted) <= bound : both.bits[0] == both.bits[1];
}

static float expected(int k, size_t own, size_t block, size_t i)
{
    const random_op *op = &program.ops[k];
    const int *member = program.member[op->comm];
    const size_t at = (blocks(op, true) > 1 ? own * op->count : 0) + i;
    if (op->kind >= GATHER) return input(k, member[block], at);
    if (op->kind == MESSAGE || op->kind >= BROADCAST) return input(k, op->root, at);
    float sum = -0.0F;
    for (int r = 0; r < program.ranks[op->comm]; r++)
        sum += input(k, member[r], at);
    return sum;
}

static void check_output(const random_rank *me, int k)
{
    const random_op *op = &program.ops[k];
    const pending_op *p = &me->ops[k];
    const bool on_root = op->kind == REDUCE || op->kind == GATHER || op->kind == GATHER_V;
    if (op->kind == BARRIER || (me->rank == op->root ? op->kind == MESSAGE : on_root)) return;
    CHECK(!op->recv_max || p->bytes == 4 * op->count, "operation %d has another length", k);
    CHECK(!op->any_source || p->source == rank_in(op->comm, op->root), "source of %d", k);
    const bool rounds = op->kind != MESSAGE && op->kind < BROADCAST && is_lossy;
    const size_t own = (size_t)rank_in(op->comm, me->rank);
    for (size_t b = 0; b < blocks(op, false); b++)
        for (size_t i = 0; i < op->count; i++)
            CHECK(matches(p->out[b * op->count + i], expected(k, own, b, i), rounds),
                  "rank %d: operation %d of kind %d has a wrong element %zu", me->rank, k, op->kind,
                  i);
    uint64_t digest = (uint64_t)k;
    for (size_t i = 0; scale != 1 && i < 4 * op->count * blocks(op, false); i++)
        digest = 1000003 * digest + ((const uint8_t *)p->out)[i];
    results->digest += digest;
}

static hk_status call(const random_op *op, pending_op *p, hk_comm *comm, hk_request **request)
{
    const size_t n = op->count;
    const size_t counts[MAX_RANKS] = {n, n, n, n, n};
    const int root = rank_in(op->comm, op->root);
    const int from = op->any_source ? HK_ANY_SOURCE : root;
    hk_options o = HK_OPTIONS_INIT;
    o.tag = op->tag;
    o.source = op->any_source ? &p->source : NULL;
    switch (op->kind) {
    case MESSAGE:
        if (hk_comm_rank(comm) == root)
            return hk_send(p->in, n, HK_F32, rank_in(op->comm, op->to), comm, &o, request);
        if (op->recv_max)
            return hk_recv_max(p->out, n + n % 2, HK_F32, from, &p->bytes, comm, &o, request);
        return hk_recv(p->out, n, HK_F32, from, comm, &o, request);
    case ALL_REDUCE:
        return hk_all_reduce(p->in, p->out, n, HK_F32, HK_SUM, comm, NULL, request);
    case REDUCE:
        return hk_reduce(p->in, p->out, n, HK_F32, HK_SUM, root, comm, NULL, request);
    case REDUCE_SCATTER:
        return hk_reduce_scatter(p->in, p->out, n, HK_F32, HK_SUM, comm, NULL, request);
    case BROADCAST:
        return hk_broadcast(p->in, p->out, n, HK_F32, root, comm, NULL, request);
    case SCATTER:
        return hk_scatter(p->in, p->out, n, HK_F32, root, comm, NULL, request);
    case GATHER:
        return hk_gather(p->in, p->out, n, HK_F32, root, comm, NULL, request);
    case GATHER_V:
        return hk_gather_v(p->in, n, p->out, counts, NULL, HK_F32, root, comm, NULL, request);
    case ALL_GATHER:
        return hk_all_gather(p->in, p->out, n, HK_F32, comm, NULL, request);
    case ALL_TO_ALL:
        return hk_all_to_all(p->in, p->out, n, HK_F32, comm, NULL, request);
    default:
        return hk_barrier(comm, NULL, request);
    }
}

/* The buffer is the caller's again, so no peer may read it any more. */
static void overwrite_input(const random_rank *me, int k)
{
    const random_op *op = &program.ops[k];
    if (me->ops[k].in) memset(me->ops[k].in, 0xff, 4 * op->count * blocks(op, true));
}

static void await(random_rank *me, int k)
{
    pending_op *p = &me->ops[k];
    for (int done = k % 5; p->request && !done; usleep(100))
        p->status = hk_test(&p->request, &done);
    if (p->request) p->status = hk_wait(&p->request);
    const bool is_loss = p->status == HK_PEER_LOST || p->status == HK_PEER_LEFT ||
                         (p->status == HK_TIMEOUT && has("ending=timeout")) ||
                         (p->status == HK_ABORTED && has("ending=abort"));
    CHECK(!p->status || (program.victims && is_loss), "rank %d: operation %d: %s: %s", me->rank, k,
          hk_status_name(p->status), hk_last_error(me->comms[program.ops[k].comm]));
    results->of[k][me->rank].status = p->status;
    results->of[k][me->rank].awaited = true;
    overwrite_input(me, k);
    if (!p->status) check_output(me, k);
}

static void barrier(atomic_int *arrived, int n)
{
    for (++*arrived; *arrived < n;)
        usleep(500);
}

static float *allocate(hk_comm *comm, size_t count)
{
    void *memory = NULL;
    if (has("buffers=registered"))
        MUST(hk_mem_alloc(comm, 4 * (count + 1), &memory), comm);
    else
        memory = calloc(count + 1, 4);
    CHECK(memory, "out of memory");
    return memory;
}

static void set_up(random_rank *me)
{
    hk_comm *world = me->comms[0];
    if (has("scope=peer")) MUST(hk_comm_set_failure_scope(world, HK_SCOPE_PEER), world);
#ifdef HK_SYNC_ROOTED /* so that earlier releases can be tested too */
    if (has("flags=gloo")) MUST(hk_comm_set_flags(world, HK_SYNC_ROOTED | HK_NO_SELF_SENDS), world);
#endif
    if (has("subgroups=on") && rank_in(1, me->rank) >= 0)
        MUST(hk_comm_create_group(world, program.member[1], program.ranks[1], 0, &me->comms[1]),
             world);
    for (int k = 0; k < OPERATIONS; k++) {
        const random_op *op = &program.ops[k];
        if (op->start[me->rank] == NEVER) continue;
        const size_t count = op->count * blocks(op, true);
        me->ops[k].in = allocate(world, count);
        me->ops[k].out = allocate(world, op->count * blocks(op, false));
        for (size_t i = 0; i < count; i++)
            me->ops[k].in[i] = input(k, me->rank, i);
    }
    barrier(&results->ready, program.ranks[0]);
}

static hk_status receive_nothing(hk_comm *comm, uint64_t timeout_us)
{
    hk_options o = HK_OPTIONS_INIT;
    o.tag = UNUSED_TAG;
    o.timeout_us = timeout_us;
    return hk_recv(&(float){0}, 1, HK_F32, HK_ANY_SOURCE, comm, &o, NULL);
}

static void end_early(random_rank *me)
{
    results->finished++;
    if (has("ending=kill")) (void)raise(SIGKILL);
    if (has("ending=exit")) exit(0);
    if (has("ending=fail")) hk_fail("a test");
    if (has("ending=timeout")) CHECK(receive_nothing(me->comms[0], 1000), "a stray message");
    for (int c = 0; c < 2 && me->comms[c] && !has("ending=fail"); c++)
        (has("ending=abort") ? hk_comm_abort : hk_comm_leave)(me->comms[c]);
    for (int k = 0; k < OPERATIONS; k++) {
        hk_wait(&me->ops[k].request);
        overwrite_input(me, k);
    }
    if (has("ending=fail")) exit(0);
}

static void shrink(random_rank *me)
{
    const int survivors = program.ranks[0] - program.victims;
    hk_comm *next;
    int32_t sum = 1;
    barrier(&results->finished, program.ranks[0]); /* or it would abort a slow victim's calls */
    MUST(hk_comm_shrink(me->comms[0], 0, &next, NULL), NULL);
    hk_comm_destroy(me->comms[0]);
    me->comms[0] = next;
    MUST(hk_reduce(&sum, &sum, 1, HK_I32, HK_SUM, 0, next, NULL, NULL), next);
    MUST(hk_broadcast(&sum, &sum, 1, HK_I32, 0, next, NULL, NULL), next);
    CHECK(sum == survivors, "%d ranks remain, not %d", sum, survivors);
}

static void *run_rank(void *arg)
{
    random_rank *me = arg;
    const int r = me->rank;
    set_up(me);
    for (int tick = 0; tick < program.end[r]; tick++) {
        if (program.pause_us[r][tick]) usleep(program.pause_us[r][tick]);
        for (int k = 0; k < OPERATIONS; k++) {
            const random_op *op = &program.ops[k];
            pending_op *p = &me->ops[k];
            if (op->start[r] == tick)
                p->status = call(op, p, me->comms[op->comm],
                                 op->wait[r] > tick ? &p->request : NULL);
            if (op->wait[r] == tick) await(me, k);
        }
    }
    if (program.end[r] != NEVER) end_early(me);
    CHECK(!hk_comm_destroy(me->comms[1]) || program.victims, "%s", hk_last_error(NULL));
    if (program.end[r] == NEVER && has("recovery=shrink")) shrink(me);
    /* With threads, only the flag rules out a send to self. */
    const bool listens = program.victims && (has("flags=gloo") || !has("ranks=threads"));
    if (listens && r == program.last_rank) CHECK(receive_nothing(me->comms[0], 0), "a message");
    CHECK(!hk_comm_destroy(me->comms[0]) || program.victims, "%s", hk_last_error(NULL));
    return NULL;
}

static void set_number(const char *name, int value)
{
    char text[16];
    (void)snprintf(text, sizeof text, "%d", value);
    setenv(name, text, 1);
}

/* As enter() in tests/support/testbed.py. */
static void enter_host(int host)
{
    char path[32];
    (void)snprintf(path, sizeof path, "/run/netns/host%d", host);
    const char *name = strrchr(path, '/') + 1;
    CHECK(!setns(open(path, O_RDONLY | O_CLOEXEC), CLONE_NEWNET) && !unshare(CLONE_NEWUTS) &&
              !sethostname(name, strlen(name)),
          "cannot enter %s", name);
}

/* Draws the site of a host. The variables of the configuration say how it is given. */
static void set_site(uint64_t seed, int host)
{
    const uint64_t draw = (seed + 1) * 0x9e3779b97f4a7c15U >> (8 * host + 16);
    const int site = (int)(draw % (2 + seed % 2));
    char text[32];
    (void)snprintf(text, sizeof text, "rack%d.node%d", site, host);
    if (getenv("SLURM_TOPOLOGY_ADDR")) setenv("SLURM_TOPOLOGY_ADDR", text, 1);
    if (has("sites=named")) set_number("HOCKET_SITE", has("names=other") ? 20 - site : 10 + site);
}

static void run_processes(uint64_t seed)
{
    set_number("HOCKET_JOB", getpid());
    set_number("HOCKET_RANKS", program.ranks[0]);
    for (int r = 0; r < program.ranks[0]; r++) {
        if (fork()) continue;
        prctl(PR_SET_PDEATHSIG, SIGKILL);
        set_number("HOCKET_RANK", ranks[r].rank = r);
        const int host = has("transport=hosts") ? r % (has("hosts=3") ? 3 : 2) : r;
        if (has("transport=hosts")) set_number("HOCKET_HOST_KEY", host);
        if (has("testbed=on")) enter_host(host);
        set_site(seed, has("transport=hosts") || has("transport=tcp") ? host : 0);
        MUST(hk_comm_create_env(&ranks[r].comms[0], NULL), NULL);
        run_rank(&ranks[r]);
        exit(0);
    }
    for (int status; wait(&status) > 0;)
        CHECK(!status || (status == SIGKILL && has("ending=kill")), "a rank has status %d", status);
}

static void run_threads(void)
{
    const int n = program.ranks[0];
    hk_comm *comms[MAX_RANKS];
    pthread_t threads[MAX_RANKS];
    MUST(hk_comm_create_local(comms, n), NULL);
    for (int r = 0; r < n; r++) {
        ranks[r].rank = r;
        ranks[r].comms[0] = comms[r];
        CHECK(!pthread_create(&threads[r], NULL, run_rank, &ranks[r]), "no thread");
    }
    for (int r = 0; r < n; r++)
        pthread_join(threads[r], NULL);
}

/* Under HK_SCOPE_PEER, only the end of its own sender or receiver may fail a message. */
static void check_messages(void)
{
    int outlived = 0;
    for (int k = 0; k < OPERATIONS; k++) {
        const random_op *op = &program.ops[k];
        if (op->kind != MESSAGE || !results->of[k][op->root].awaited) continue;
        const hk_status sent = results->of[k][op->root].status;
        CHECK(!results->of[k][op->to].status, "message %d from %d to %d is lost; its send: %s", k,
              op->root, op->to, hk_status_name(sent));
        CHECK(!sent || program.end[op->to] != NEVER, "send %d to survivor %d failed", k, op->to);
        outlived += results->of[k][op->to].awaited && op->wait[op->to] >= program.end[op->root];
    }
    printf("%d messages outlived their senders\n", outlived);
}

static void on_alarm(int number)
{
    (void)!write(STDERR_FILENO, "WRONG: it hangs\n", 16);
    _exit(1);
}

int main(int argc, char **argv)
{
    CHECK(argc > 1, "usage: random_rank SEED [SETTING=VALUE...]");
    settings = argv + 2;
    const char *wire = getenv("HOCKET_WIRE");
    if (has("sums=inexact")) scale = 0.7F;
    is_lossy = wire || scale != 1;
    is_fp8 = wire && !strcmp(wire, "fp8");
    const char *eager = getenv("HOCKET_EAGER_LIMIT");
    const program_limits limits = {.eager_bytes = eager ? strtoul(eager, NULL, 10) : 0,
                                   .has_fewest_ranks = has("size=least"),
                                   .has_large_vectors = has("vectors=large"),
                                   .has_large_sum = has("sums=inexact"),
                                   .has_subgroup = has("subgroups=on"),
                                   .has_victims = !has("ending=none"),
                                   .keeps_majority = has("recovery=shrink")};
    const uint64_t seed = strtoull(argv[1], NULL, 10);
    draw_program(&program, seed, &limits);
    results = mmap(NULL, sizeof *results, PROT_READ | PROT_WRITE, MAP_SHARED | MAP_ANONYMOUS, -1,
                   0);
    CHECK(results != MAP_FAILED, "out of memory");
    (void)signal(SIGALRM, on_alarm);
    alarm(HANG_SECONDS * (has("testbed=on") ? 4 : 1));
    has("ranks=threads") ? run_threads() : run_processes(seed);
    /* See "Failure scope" in docs/reference/failures.md. */
    const bool fails_all = has("transport=ib") || has("ending=abort");
    if (has("scope=peer") && !fails_all) check_messages();
    if (scale != 1) printf("digest %llu\n", (unsigned long long)results->digest);
    return 0;
}
