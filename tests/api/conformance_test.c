/* SPDX-License-Identifier: Apache-2.0
 *
 * Every operation by every registered algorithm, over every transport and executor: types,
 * reductions, counts round the edges, in and out of place, every root. Ranks are threads. Each
 * buffer stands between guard bytes; send buffers are compared afterwards. The sampled tier has
 * every number of ranks and every algorithm, with a part of the calls. */
#include "algo/algo.h"
#include "comm/comm.h"
#include "net/ib/ib_ports.h"
#include "net/transport.h"
#include "values.h"
#include "collectives.h"
#include "test.h"

#include <inttypes.h>

#define GUARD 64

static bool light = INSTRUMENTED; /* fewer combinations */

static hki_layout *topology; /* that the ranks are given, with a CPU each; NULL: the real one */

typedef struct job {
    int ranks, rank;
    hk_comm *comm;
    const char *transport, *executor;
    uint8_t *send, *recv, *want, *copy;
    int again;  /* only calls of several chunks, each so often: what depends on when messages
                   come */
    bool plain; /* only small calls that repeat the one before, without options: the shortest way
                   through the library */
    bool lends; /* buffers from hk_mem_alloc: of rank 0, 3, ... both, of 1, 4, ... recv, of 2, 5,
                   ... send */
    size_t capacity;
    long calls, wrong;
    hk_link_stats remote;
    char first[256];
} job;

typedef struct shot {
    const hki_algo *algo; /* NULL: the library's choice, and no options */
    hki_op op;
    hk_dtype dtype;
    hk_redop redop;
    size_t count;
    int root, salt;
    bool in_place;
    size_t counts[64], displs[64], counts2[64],
        displs2[64]; /* vector variants: blocks; all_to_all_v: what is sent, what is received */
} shot;

static void complain(job *j, const shot *s, const char *what)
{
    if (j->wrong++ == 0)
        snprintf(j->first, sizeof j->first,
                 "rank %d of %d %s/%s: %s by %s %s %s count %zu root %d%s: %s", j->rank, j->ranks,
                 j->transport, j->executor, hki_op_name(s->op), s->algo ? s->algo->name : "choice",
                 hk_dtype_name(s->dtype), hk_redop_name(s->redop), s->count, s->root,
                 s->in_place ? " in place" : "", what);
}

/* Number of elements that rank r gives to / gets from rank q in all_to_all_v. */
static size_t pair_count(const shot *s, int r, int q)
{
    return (size_t)((r * 5 + q * 3) % 4) * s->count;
}

static size_t block_count(const shot *s, int b)
{
    return hki_op_has_counts(s->op) ? s->counts[b] : s->count;
}

/* Fills blocks [from, to) of rank r's input at `at`, at the shot's offsets. */
static void fill(const shot *s, int r, int from, int to, uint8_t *at)
{
    const size_t e = hk_dtype_size(s->dtype);
    for (int b = from; b < to; b++) {
        const size_t off = to - from == 1             ? 0
                           : hki_op_has_counts(s->op) ? s->displs[b]
                                                      : (size_t)b * s->count;
        for (size_t i = 0; i < block_count(s, b); i++)
            store(at + (off + i) * e, s->dtype, given_at(r, b, i, s->salt, s->redop), 0);
    }
}

/* What must be in recv afterwards. */
static void expect(const job *j, const shot *s, uint8_t *want)
{
    const size_t e = hk_dtype_size(s->dtype);
    const int P = j->ranks, me = j->rank, divisor = s->redop == HK_AVG ? P : 0;
    for (int b = 0; b < P; b++) {
        const bool whole = hki_ops[s->op].out.is == HKI_VECTOR;
        const bool own = hki_ops[s->op].out.is == HKI_BLOCK;
        if ((whole && b) || (own && b != me)) continue;
        const size_t off = whole || own                ? 0
                           : s->op == HKI_ALL_TO_ALL_V ? s->displs2[b]
                           : hki_op_has_counts(s->op)  ? s->displs[b]
                                                       : (size_t)b * s->count;
        const size_t n = s->op == HKI_ALL_TO_ALL_V ? s->counts2[b] : block_count(s, b);
        for (size_t i = 0; i < n; i++) {
            const int64_t v = expected_at(s->op, P, me, s->root, b, i, s->salt, s->redop);
            store(want + (off + i) * e, s->dtype, v, hki_op_reduces(s->op) ? divisor : 0);
        }
    }
}

static hk_status call(const job *j, const shot *s, const void *in, void *out)
{
    /* Only the root needs all counts of gather_v and scatter_v. */
    const bool all = !hki_op_rooted(s->op) || j->rank == s->root;
    const size_t *counts = all ? s->counts : NULL, *displs = all ? s->displs : NULL;
    hk_options options = HK_OPTIONS_INIT, *o = s->algo ? &options : NULL;
    if (o) o->algorithm = s->algo->name;
    const hki_call c = {.op = s->op,
                        .root = (uint32_t)s->root,
                        .dtype = s->dtype,
                        .redop = s->redop,
                        .count = block_count(s, j->rank),
                        .in_counts = counts,
                        .in_displs = displs,
                        .out_counts = s->op == HKI_ALL_TO_ALL_V ? s->counts2 : counts,
                        .out_displs = s->op == HKI_ALL_TO_ALL_V ? s->displs2 : displs};
    return call_collective(&c, in, out, j->comm, o, NULL);
}

static void lay_out(const job *j, shot *s)
{
    size_t at = 0, at2 = 0;
    for (int b = 0; b < j->ranks; b++) {
        s->counts[b] = s->op == HKI_ALL_TO_ALL_V ? pair_count(s, j->rank, b)
                                                 : s->count * (size_t)((b * 7 + 2) % 4);
        s->counts2[b] = pair_count(s, b, j->rank);
        s->displs[b] = at + (size_t)(b % 2); /* with gaps */
        s->displs2[b] = at2 + (size_t)(b % 3);
        at = s->displs[b] + s->counts[b];
        at2 = s->displs2[b] + s->counts2[b];
    }
}

/* Where this rank's own block stands in the larger buffer when in place. */
static size_t own_offset(const job *j, const shot *s)
{
    if (hki_ops[s->op].in.is == hki_ops[s->op].out.is) return 0;
    return hki_op_has_counts(s->op) ? s->displs[j->rank] : (size_t)j->rank * s->count;
}

static bool guarded(const uint8_t *p, size_t bytes)
{
    for (size_t i = 0; i < GUARD; i++)
        if (p[-1 - (long)i] != 0xa5 || p[bytes + i] != 0xa5) return false;
    return true;
}

static void shoot(job *j, shot *s)
{
    const size_t e = hk_dtype_size(s->dtype),
                 blocks = (size_t)j->ranks * (hki_op_has_counts(s->op) ? 3 : 1);
    const size_t room = hki_round_up((s->count * blocks + 3 * (size_t)j->ranks + 2) * e, 8);
    j->capacity = room + 2 * GUARD;
    const bool root = !hki_op_rooted(s->op) || j->rank == s->root,
               many_in = hki_ops[s->op].in.is == HKI_BLOCKS;
    const bool has_in = root || !hki_ops[s->op].in.on_root,
               has_out = has_result(s->op, j->rank, s->root);
    if (s->in_place && hki_op_rooted(s->op) && s->op != HKI_BROADCAST && !root) s->in_place = false;
    if (hki_op_has_counts(s->op)) lay_out(j, s);
    memset(j->send, 0xa5, j->capacity);
    memset(j->recv, 0xa5, j->capacity);
    memset(j->want, 0xa5, j->capacity);
    uint8_t *in = j->send + GUARD + e, *out = j->recv + GUARD + e, *want = j->want + GUARD + e;
    const size_t own = own_offset(j, s) * e;
    if (s->in_place && many_in)
        out = in + own;
    else if (s->in_place)
        in = out + own;
    const int block = hki_ops[s->op].in.is == HKI_BLOCK ? j->rank : 0;
    if (has_in) fill(s, j->rank, block, many_in ? j->ranks : block + 1, in);
    memcpy(j->copy, j->send, j->capacity);
    if (s->in_place && !many_in) memcpy(j->want, j->recv, j->capacity); /* parts that stay */
    if (has_out) expect(j, s, want);
    const hk_status status = call(j, s, in, out);
    j->calls++;
    if (status) {
        complain(j, s, hk_last_error(j->comm));
        return;
    }
    if (s->in_place && many_in) { /* only the own block of send may have changed */
        const size_t n = block_count(s, j->rank) * e;
        if (memcmp(out, want, n)) complain(j, s, "wrong result");
        if (!guarded(j->send + GUARD, room)) complain(j, s, "guard bytes were written");
        return;
    }
    if (memcmp(j->recv, j->want, j->capacity))
        complain(j, s,
                 has_out ? "wrong result, or written where nothing belongs" : "recv was written");
    if (!s->in_place && memcmp(j->send, j->copy, j->capacity)) complain(j, s, "send was changed");
}

static bool right(const shot *s, int ranks)
{
    hki_call c = {.op = s->op,
                  .ranks = (uint32_t)ranks,
                  .dtype = s->dtype,
                  .redop = s->redop,
                  .red.commutes = true};
    if (s->redop == HK_AVG) c.red.scaling = HKI_SCALE_AVG;
    if (hki_op_reduces(s->op) && s->redop >= HK_BAND && hki_dtype_is_float(s->dtype)) return false;
    return !hki_algo_objection(s->algo, &c);
}

static void repeat(job *j, const hki_algo *a, hki_op op)
{
    shot s = {.algo = a, .op = op, .dtype = HK_F32, .redop = HK_SUM, .count = 65537};
    for (int k = 0; op != HKI_BARRIER && k < j->again && right(&s, j->ranks); k++)
        shoot(j, &s);
}

/* The same on all ranks of a job, so that they sample the same calls. */
static uint64_t stratum_of(const job *j, const hki_algo *a, hki_op op)
{
    uint64_t hash = (uint64_t)j->ranks << 16 | (uint64_t)op << 1 | j->lends;
    const char *const names[] = {j->transport, j->executor, a ? a->name : ""};
    for (size_t i = 0; i < HKI_COUNT(names); i++)
        hash = hki_hash_bytes(hash, names[i], strlen(names[i]));
    return hash;
}

/* The sample has one call in so many. Primes, so that it cycles through all inner loops. */
static unsigned period_of(const shot *s)
{
    if (s->op == HKI_BARRIER || (light && !INSTRUMENTED)) return 1;
    if (light) return hki_op_reduces(s->op) ? 37 : 17;
    return s->count > 1000 ? 43 : hki_op_reduces(s->op) ? 83 : 23;
}

static void sweep_algorithm(job *j, const hki_algo *a, hki_op op)
{
    const uint64_t stratum = stratum_of(j, a, op);
    uint64_t index = 0;
    static const size_t counts[] = {0, 1, 2, 7, 64, 1000, 65537};
    const int redops = hki_op_reduces(op) ? HK_REDOPS : 1, roots = hki_op_rooted(op) ? j->ranks : 1;
    const bool places = op != HKI_ALL_TO_ALL && op != HKI_ALL_TO_ALL_V && op != HKI_BARRIER;
    for (size_t n = 0; n < sizeof counts / sizeof *counts; n++)
        for (int t = 0; t < HK_DTYPES; t++)
            for (int r = 0; r < redops; r++)
                for (int in_place = 0; in_place <= places; in_place++)
                    for (int root = 0; root < roots; root++) {
                        shot s = {.algo = a,
                                  .op = op,
                                  .dtype = (hk_dtype)t,
                                  .redop = HK_REDOP(r),
                                  .count = counts[n],
                                  .root = root,
                                  .in_place = in_place};
                        if (counts[n] > 1000 &&
                            (t != HK_F32 || HK_REDOP(r) > HK_PROD || root > 1 || light))
                            continue;
                        if (counts[n] > 64 && (t != HK_F32 && t != HK_BF16 && t != HK_U8)) continue;
                        if (light && ((t + r + (int)n) % 5 || root > 1)) continue;
                        if (hki_op_has_counts(op) && root > 1) continue; /* as without counts */
                        if (op == HKI_BARRIER && (n || t)) continue;
                        if (right(&s, j->ranks) && in_sample(index++, period_of(&s), stratum))
                            shoot(j, &s);
                    }
}

/* Bytes of a message round the edges of what travels in one way or another. */
static void sweep_plain(job *j, hki_op op)
{
    static const size_t bytes[] = {4, 8, 44, 48, 52, 64, 128, 132, 1020, 1024, 1028, 2048};
    const bool places = op != HKI_ALL_TO_ALL;
    const uint64_t stratum = stratum_of(j, NULL, op);
    if (op == HKI_BARRIER || hki_op_has_counts(op)) return;
    for (size_t n = 0; n < sizeof bytes / sizeof *bytes; n++)
        for (int t = 0; t < 2; t++)
            for (int in_place = 0; in_place <= places; in_place++)
                for (int k = 0; k < (light ? 6 : 40); k++) { /* more than a lane has lines */
                    shot s = {.op = op,
                              .dtype = t ? HK_F32 : HK_U8,
                              .redop = HK_SUM,
                              .count = bytes[n] / (t ? 4 : 1),
                              .in_place = in_place,
                              .salt = k};
                    if (in_sample(4 * n + 2 * t + in_place, 5, stratum)) shoot(j, &s);
                }
}

enum { GROUPED_COUNT = 2500 }; /* two messages a block, where 64 ranks have a slot each */

/* One algorithm, or the library's choice, on `topology`. */
static void sweep_grouped(job *j, const hki_algo *a, hki_op op)
{
    static const size_t counts[] = {1, 100, 512, GROUPED_COUNT};
    /* Sums in bf16 are exact within a group, so they must not be rounded more than twice. */
    const bool narrow = !a && !hki_op_rooted(op) && !hki_op_scans(op);
    const uint64_t stratum = stratum_of(j, a, op);
    for (unsigned i = 0; i < 4 * HKI_COUNT(counts); i++) {
        shot s = {.algo = a,
                  .op = op,
                  .dtype = i & 1 && narrow ? HK_BF16 : HK_F32,
                  .redop = i & 1 || hki_op_scans(op) ? HK_SUM : HK_AVG,
                  .count = counts[i / 4],
                  .root = (int)i * 5 % j->ranks,
                  .in_place = i & 2 && hki_op_in_place(op)};
        if (j->ranks > 32 && s.count > 100 && hki_op_has_counts(op)) continue;
        if (hki_op_moves(op) && in_sample(i, j->ranks > 32 ? 29 : 7, stratum)) shoot(j, &s);
    }
}

static void sweep_operation(job *j, hki_op op)
{
    if (topology) sweep_grouped(j, NULL, op);
    for (const hki_algo *const *a = hki_algos; *a; a++) {
        if (!((*a)->ops & HKI_OP_BIT(op))) continue;
        if (!topology)
            (j->again ? repeat : sweep_algorithm)(j, *a, op);
        else if (((*a)->traits & HKI_BY_HOST) || (*a)->fan_in)
            sweep_grouped(j, *a, op);
    }
}

static uint8_t *buffer(job *j, bool lent)
{
    void *p = NULL;
    if (!lent) return malloc(j->capacity);
    if (hk_mem_alloc(j->comm, j->capacity, &p)) abort();
    return p;
}

static void *rank_body(void *arg)
{
    job *j = arg;
    j->capacity = (size_t)(topology ? GROUPED_COUNT : 65537) * 4 * (size_t)j->ranks * 3 + 4096;
    const bool lent_send = j->lends && j->rank % 3 != 1, lent_recv = j->lends && j->rank % 3 != 2;
    j->send = buffer(j, lent_send);
    j->recv = buffer(j, lent_recv);
    j->want = malloc(j->capacity);
    j->copy = malloc(j->capacity);
    HKI_EACH_COLLECTIVE (op)
        (j->plain ? sweep_plain : sweep_operation)(j, (hki_op)op);
    hk_stats_t stats = {.size = sizeof stats};
    if (!hk_stats(j->comm, &stats)) j->remote = stats.links[1];
    if (hk_comm_destroy(j->comm) && !j->wrong) {
        j->wrong = 1;
        snprintf(j->first, sizeof j->first, "destroy failed on rank %d", j->rank);
    }
    if (!lent_send) free(j->send);
    if (!lent_recv) free(j->recv);
    free(j->want);
    free(j->copy);
    return NULL;
}

static hk_link_stats remote; /* sent by all ranks of the last run */

static long run(int ranks, const char *transport, const char *executor, bool lends, int again,
                bool plain)
{
    hk_comm *comms[64];
    job jobs[64] = {0};
    hk_config config = HK_CONFIG_INIT;
    config.transport = transport;
    config.executor = executor;
    config.timeout_us = 60000000;
    assert_int_equal(hk_comm_create_local_config(comms, ranks, &config), HK_OK);
    for (int r = 0; r < ranks; r++) {
        jobs[r].lends = lends;
        jobs[r].again = again;
        jobs[r].plain = plain;
        jobs[r].ranks = ranks;
        jobs[r].rank = r;
        jobs[r].comm = comms[r];
        jobs[r].transport = transport;
        jobs[r].executor = executor;
        if (!topology) continue;
        hki_layout_set_locality(comms[r]->layout, topology->level[HKI_NUMA]->host,
                                topology->level[HKI_L3]->host);
        comms[r]->tasks.cache.where = HKI_LOCAL;
    }
    run_in_threads(rank_body, jobs, sizeof *jobs, ranks);
    long calls = 0;
    remote = (hk_link_stats){.transport = jobs[0].remote.transport};
    for (int r = 0; r < ranks; r++) {
        if (jobs[r].wrong) fail_msg("%ld wrong; first: %s", jobs[r].wrong, jobs[r].first);
        calls += jobs[r].calls;
        remote.messages_sent += jobs[r].remote.messages_sent;
        remote.bytes_sent += jobs[r].remote.bytes_sent;
    }
    return calls;
}

static void sweep(const char *transport, const char *executor, bool lends, const int *ranks)
{
    for (; *ranks; ranks++)
        print_message("%s/%s%s %d ranks: %ld calls\n", transport, executor, lends ? "/lending" : "",
                      *ranks, run(*ranks, transport, executor, lends, 0, false));
}

static void shm_auto(void **state)
{
    sweep("auto", "auto", false,
          light ? (int[]){1, 2, 3, 5, 0} : (int[]){1, 2, 3, 4, 5, 6, 7, 8, 9, 0});
}
static void shm_event(void **state)
{
    sweep("auto", "event", false, light ? (int[]){2, 4, 0} : (int[]){1, 2, 3, 5, 8, 0});
}
static void shm_inline(void **state)
{
    sweep("auto", "inline", false, light ? (int[]){3, 0} : (int[]){2, 5, 0});
}
static void lent_auto(void **state)
{
    sweep("auto", "auto", true, light ? (int[]){2, 3, 0} : (int[]){2, 3, 4, 5, 8, 0});
}
static void lent_event(void **state)
{
    sweep("auto", "event", true, light ? (int[]){4, 0} : (int[]){2, 3, 5, 0});
}

static int forget_topology(void **state)
{
    hki_free(topology);
    topology = NULL;
    return 0;
}

static void shm_grouped(void **state)
{
    static const char *const hosts[] = {"13 numa 9+4 l3 4+5+1+3",
                                        "16 numa 0 1 0 1 0 1 0 1 0 1 0 1 0 1 0 1 l3 8", "19",
                                        "64 numa 32 l3 8"};
    for (size_t i = 0; i < (light ? 1 : HKI_COUNT(hosts)); i++) {
        const char *error;
        assert_int_equal(hki_layout_read(hosts[i], strlen(hosts[i]), &topology, &error), HK_OK);
        const int ranks[] = {(int)topology->ranks, 0};
        sweep("auto", "auto", false, ranks);
        if (ranks[0] <= 32) sweep("auto", i % 2 ? "auto" : "event", true, ranks);
        forget_topology(state);
    }
}

/* Every transport between hosts that needs no device. */
static void sweep_networks(const char *executor, const int *ranks)
{
    for (const hki_transport *const *t = hki_transports; *t; t++)
        if ((*t)->reach == HKI_BETWEEN_HOSTS && (*t)->id != HKI_TRANSPORT_IB)
            sweep((*t)->name, executor, false, ranks);
}

static void network_auto(void **state)
{
    sweep_networks("auto", light ? (int[]){2, 3, 0} : (int[]){1, 2, 3, 4, 5, 9, 0});
}
static void network_event(void **state)
{
    sweep_networks("event", light ? (int[]){3, 0} : (int[]){2, 4, 0});
}

static void plain(void **state)
{
    for (int ranks = 2; ranks <= 5; ranks++)
        print_message("plain %d ranks: %ld calls\n", ranks,
                      run(ranks, "auto", "auto", ranks % 2, 0, true));
}

static void tcp_again(void **state)
{
    const int again = full_tier() ? (light ? 3 : 24) : 1;
    print_message("tcp/auto 5 ranks, again and again: %ld calls\n",
                  run(5, "tcp", "auto", false, again, false));
}

static void network_sockets(void **state)
{
    setenv("HOCKET_SOCKETS", "3", 1); /* as between hosts, where large messages go on several */
    sweep_networks("auto", light ? (int[]){2, 0} : (int[]){2, 4, 0});
    unsetenv("HOCKET_SOCKETS");
}

/* On the mock libibverbs in `make check`, and on a device in `make rdma-check`. */
static void sweep_rdma(int ranks, const char *executor, bool lends)
{
    size_t ports;
    char error[160];
    hki_free(hki_ib_list_ports(&ports, error));
    SKIP_IF(!ports, error);
    const long calls = run(ranks, "ib", executor, lends, 0, false);
    print_message("%d ranks: %ld calls, %" PRIu64 " messages and %" PRIu64 " bytes by %s\n", ranks,
                  calls, remote.messages_sent, remote.bytes_sent, remote.transport);
}

static void rdma_2(void **state) { sweep_rdma(2, "auto", true); }
static void rdma_3(void **state) { sweep_rdma(3, "auto", true); }
static void rdma_4(void **state) { sweep_rdma(4, "auto", true); }
static void rdma_5(void **state) { sweep_rdma(5, "auto", true); }

static void rdma_event(void **state)
{
    sweep_rdma(2, "event", false);
    sweep_rdma(3, "event", true);
}

/* An argument selects tests by name, with the wildcards * and ?. A second, --light, shortens them.
 */
int main(int argc, char **argv)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(shm_auto),        cmocka_unit_test(shm_event),
        cmocka_unit_test(shm_inline),      cmocka_unit_test(plain),
        cmocka_unit_test(lent_auto),       cmocka_unit_test(lent_event),
        cmocka_unit_test(network_auto),    cmocka_unit_test(network_event),
        cmocka_unit_test(network_sockets), cmocka_unit_test(tcp_again),
        cmocka_unit_test(rdma_2),          cmocka_unit_test(rdma_3),
        cmocka_unit_test(rdma_4),          cmocka_unit_test(rdma_5),
        cmocka_unit_test(rdma_event),      cmocka_unit_test_teardown(shm_grouped, forget_topology)};
    light |= argc > 2 && !strcmp(argv[2], "--light");
    if (argc > 1) cmocka_set_test_filter(argv[1]);
    return cmocka_run_group_tests(tests, NULL, NULL);
}
