/* SPDX-License-Identifier: Apache-2.0
 * The RDMA transport on any device, real or mock. Work requests are counted by wrapping the
 * provider's post_send. */
#include "collectives.h"
#include "rdma_support.h"

#include "os/os.h"

#include <semaphore.h>

enum { MAX_RANKS = 5, SMALL_CALLS = 200 };
/* Three messages, of which the last is still long enough for zero-copy. */
#define BLOCK_BYTES (2 * HKI_IB_SLOT_BYTES + (32 << 10))

typedef struct counts {
    long requests, inlined;
    size_t from_ring, into_ring, direct; /* payload bytes of messages above 1 KiB */
} counts;

static struct {
    hki_ibv_context *context;
    const uint8_t *buffer;
    size_t buffer_bytes;
    counts counted;
    int (*post_send)(hki_ibv_qp *, hki_ibv_send_wr *, hki_ibv_send_wr **); /* the provider's */
} watched[MAX_RANKS];

static int rank_of(const hki_ibv_qp *qp)
{
    int rank = 0;
    while (watched[rank].context != qp->context)
        rank++;
    return rank;
}

/* The rank's engine lock is held. */
static int counting_post_send(hki_ibv_qp *qp, hki_ibv_send_wr *wr, hki_ibv_send_wr **bad)
{
    const int rank = rank_of(qp);
    counts *c = &watched[rank].counted;
    const hki_ib_immediate m = hki_ib_immediate_parse(wr->imm_data);
    c->requests++;
    c->inlined += (wr->send_flags & HKI_IBV_SEND_INLINE) != 0;
    if (wr->num_sge && m.value > 1024) {
        const uintptr_t offset = wr->sg_list[wr->num_sge - 1].addr -
                                 (uintptr_t)watched[rank].buffer;
        if (offset >= watched[rank].buffer_bytes) c->from_ring += m.value;
        *(m.kind == HKI_IB_DIRECT ? &c->direct : &c->into_ring) += m.value;
    }
    return watched[rank_of(qp)].post_send(qp, wr, bad);
}

static void wrap_post_send(member *s,
                           int (*wrapper)(hki_ibv_qp *, hki_ibv_send_wr *, hki_ibv_send_wr **))
{
    hki_ibv_context *context = watched[s->rank].context = transport_of(s->comm)->device->context;
    pthread_barrier_wait(s->barrier);
    hki_lock_take(&s->comm->engine->lock);
    watched[s->rank].post_send = context->ops.post_send;
    context->ops.post_send = wrapper;
    hki_lock_give(&s->comm->engine->lock);
}

/* Returns the counts since the last call. */
static counts take_counts(member *s)
{
    hki_lock_take(&s->comm->engine->lock);
    const counts c = watched[s->rank].counted;
    watched[s->rank].counted = (counts){0};
    hki_lock_give(&s->comm->engine->lock);
    return c;
}

static void small_messages_body(member *s)
{
    int32_t data[2];
    wrap_post_send(s, counting_post_send);
    take_counts(s);
    for (int i = 0; i < SMALL_CALLS; i++)
        CHECK(s, sums_correctly(s, data, 2, i));
    const counts c = take_counts(s);
    CHECK(s, !strcmp(stats_of(s->comm).links[1].transport, "ib"));
    CHECK(s, stats_of(s->comm).links[1].messages_sent == SMALL_CALLS);
    CHECK(s, c.requests == SMALL_CALLS && c.inlined == SMALL_CALLS);
    if (!s->rank) printf("count: %d small messages, %ld work requests\n", SMALL_CALLS, c.requests);
}

static void a_small_message_is_one_inline_work_request(void **state)
{
    with_transport(2, "ib", small_messages_body);
}

typedef enum operation { BROADCAST, ALL_GATHER, ALL_TO_ALL, SHIFT, ALL_REDUCE } operation;

static hk_status run_operation(member *s, operation op, uint8_t *in, uint8_t *out)
{
    hk_options options = HK_OPTIONS_INIT;
    hk_request *request;
    options.algorithm = op == BROADCAST ? "chain" : op == ALL_TO_ALL ? "pairwise" : "ring";
    if (op == BROADCAST)
        return hk_broadcast(in, out, BLOCK_BYTES, HK_U8, 0, s->comm, &options, NULL);
    if (op == ALL_GATHER)
        return hk_all_gather(in, out, BLOCK_BYTES, HK_U8, s->comm, &options, NULL);
    if (op == ALL_TO_ALL)
        return hk_all_to_all(in, out, BLOCK_BYTES, HK_U8, s->comm, &options, NULL);
    if (op == ALL_REDUCE)
        return hk_all_reduce(in, out, BLOCK_BYTES * (size_t)s->ranks, HK_U8, HK_MAX, s->comm,
                             &options, NULL);
    const int next = (s->rank + 1) % s->ranks, previous = (s->rank + s->ranks - 1) % s->ranks;
    hk_status status = hk_recv(out, BLOCK_BYTES, HK_U8, previous, s->comm, NULL, &request);
    if (!status) status = hk_send(in, BLOCK_BYTES, HK_U8, next, s->comm, NULL, NULL);
    return status ? status : hk_wait(&request);
}

/* Returns the rank whose input belongs in a block of the output, or -1. */
static int source_of(const member *s, operation op, int block)
{
    if (op == ALL_GATHER || op == ALL_TO_ALL) return block;
    if (op == ALL_REDUCE) return s->ranks - 1;
    return block ? -1 : op == BROADCAST ? 0 : (s->rank + s->ranks - 1) % s->ranks;
}

static uint8_t pattern(int rank, size_t i) { return (uint8_t)(1 + rank + i % BLOCK_BYTES % 241); }

static void zero_copy_body(member *s)
{
    const size_t bytes = BLOCK_BYTES * (size_t)s->ranks;
    uint8_t *in;
    OK(s, hk_mem_alloc(s->comm, 2 * bytes, (void **)&in));
    uint8_t *out = in + bytes;
    watched[s->rank].buffer = in;
    watched[s->rank].buffer_bytes = 2 * bytes;
    wrap_post_send(s, counting_post_send);
    for (size_t i = 0; i < bytes; i++)
        in[i] = pattern(s->rank, i);
    for (operation op = BROADCAST; op <= ALL_REDUCE; op++) {
        memset(out, 0, bytes);
        take_counts(s);
        const hk_stats_t before = stats_of(s->comm);
        OK(s, run_operation(s, op, in, out));
        const counts c = take_counts(s);
        for (size_t i = 0; i < bytes; i++) {
            const int source = source_of(s, op, (int)(i / BLOCK_BYTES));
            CHECK(s, out[i] == (source < 0 ? 0 : pattern(source, i)));
        }
        const size_t blocks = op == BROADCAST ? s->rank < s->ranks - 1
                              : op == SHIFT   ? 1
                                              : (size_t)s->ranks - 1;
        CHECK(s, c.direct == blocks * BLOCK_BYTES);
        CHECK(s, stats_of(s->comm).zero_copy_bytes - before.zero_copy_bytes == c.direct);
        /* Reductions read their operands in the ring, and write partial sums to it. */
        CHECK(s, c.into_ring == (op == ALL_REDUCE ? c.direct : 0));
        CHECK(s, c.from_ring == (op == ALL_REDUCE ? c.direct - BLOCK_BYTES : 0));
    }
}

static void large_messages_are_not_copied(void **state)
{
    for (int ranks = 2; ranks <= 4; ranks++)
        with_transport(ranks, "ib", zero_copy_body);
    printf("count: 0 payload bytes copied in 5 zero-copy operations on 2 to 4 ranks\n");
}

static void one_sided_body(member *s)
{
    enum { MESSAGES = 20 };
    const size_t bytes = MESSAGES * HKI_IB_SLOT_BYTES;
    uint8_t *data = s->rank ? malloc(bytes) : NULL;
    if (!s->rank) MUST(!hk_mem_alloc(s->comm, bytes, (void **)&data));
    memset(data, s->rank ? 0 : 7, bytes);
    wrap_post_send(s, counting_post_send);
    take_counts(s);
    const hk_status status = hk_broadcast(data, data, bytes, HK_U8, 0, s->comm, NULL, NULL);
    const bool correct = data[0] == 7 && !memcmp(data, data + 1, bytes - 1);
    if (s->rank) free(data);
    CHECK(s, !status && correct);
    CHECK(s, s->rank || take_counts(s).requests == MESSAGES + 1);
}

static void an_unregistered_receiver_is_asked_only_once(void **state)
{
    with_transport(2, "ib", one_sided_body);
}

static void reallocation_body(member *s)
{
    void *first = NULL;
    for (int round = 1; round <= 3; round++) {
        int32_t *data;
        OK(s, hk_mem_alloc(s->comm, 8 * BLOCK_BYTES, (void **)&data));
        if (!first) first = data;
        const uint64_t before = stats_of(s->comm).zero_copy_bytes;
        CHECK(s, data == first && sums_correctly(s, data, 2 * BLOCK_BYTES, round));
        CHECK(s, stats_of(s->comm).zero_copy_bytes > before);
        OK(s, hk_mem_free(s->comm, data));
        CHECK(s, !transport_of(s->comm)->device->registrations);
    }
}

/* The segment punches freed pages out. A stale registration would write into the old ones. */
static void freed_memory_is_registered_anew(void **state)
{
    with_transport(2, "ib", reallocation_body);
}

static sem_t write_is_due, buffer_is_back;
static bool delayed;

static int delaying_post_send(hki_ibv_qp *qp, hki_ibv_send_wr *wr, hki_ibv_send_wr **bad)
{
    if (hki_ib_immediate_parse(wr->imm_data).kind == HKI_IB_DIRECT && !delayed) {
        delayed = true;
        sem_post(&write_is_due);
        sem_wait(&buffer_is_back);
    }
    return watched[rank_of(qp)].post_send(qp, wr, bad);
}

static void revocation_body(member *s)
{
    uint8_t *data;
    hk_request *request;
    OK(s, hk_mem_alloc(s->comm, BLOCK_BYTES, (void **)&data));
    memset(data, s->rank ? 0 : 7, BLOCK_BYTES);
    wrap_post_send(s, delaying_post_send);
    OK(s, hk_broadcast(data, data, BLOCK_BYTES, HK_U8, 0, s->comm, NULL, &request));
    if (s->rank) {
        sem_wait(&write_is_due);
        hk_comm_abort(s->comm);
    }
    const hk_status status = hk_wait(&request);
    if (s->rank) sem_post(&buffer_is_back);
    pthread_barrier_wait(s->barrier);
    CHECK(s, !s->rank || (data[0] == 0 && !memcmp(data, data + 1, BLOCK_BYTES - 1)));
    CHECK(s, status == HK_ABORTED);
}

static void a_failed_call_revokes_its_window(void **state)
{
    sem_init(&write_is_due, 0, 0);
    sem_init(&buffer_is_back, 0, 0);
    with_transport(2, "ib", revocation_body);
}

static size_t pinned_by_kernel(void) { return (size_t)memory_kib("VmPin:") << 10; }

static void pinning_body(member *s)
{
    const size_t before = pinned_by_kernel();
    char token = 0;
    pthread_barrier_wait(s->barrier);
    if (s->rank == 0) OK(s, hk_send(&token, 1, HK_U8, 1, s->comm, NULL, NULL));
    if (s->rank == 1) OK(s, hk_recv(&token, 1, HK_U8, 0, s->comm, NULL, NULL));
    pthread_barrier_wait(s->barrier);
    const size_t by_kernel = (pinned_by_kernel() - before) / 2; /* the mock pins nothing */
    pthread_barrier_wait(s->barrier);
    const hki_ib_connection *k = transport_of(s->comm)->connections;
    CHECK(s, s->rank < 2 ? k && !k->next : !k);
    if (!k) return;
    const size_t registered = k->send_mr->length + k->receive_mr->length;
    CHECK(s, registered <= 1 << 20 && by_kernel <= 1 << 20);
    if (!s->rank)
        printf("count: per peer and channel in use, %zu KiB registered and %zu KiB of VmPin\n",
               registered >> 10, by_kernel >> 10);
}

static void only_connections_in_use_pin_memory(void **state)
{
    with_transport(4, "ib", pinning_body);
}

static void wakeup_body(member *s)
{
    hki_engine *e = s->comm->engine;
    hki_ib_device *device = transport_of(s->comm)->device;
    char token = 0;
    bool woken = true;
    for (int i = 0; i < 6; i++) {
        OK(s, hk_broadcast(&token, &token, 1, HK_U8, 0, s->comm, NULL, NULL));
        OK(s, hk_broadcast(&token, &token, 1, HK_U8, 0, s->comm, NULL, NULL));
        if (s->rank) {
            hki_lock_take(&e->lock);
            device->end.ops->prepare_to_sleep(&device->end);
        }
        pthread_barrier_wait(s->barrier);
        if (s->rank) {
            woken &= hki_poll_fd(device->events->fd, false, hki_now_us() + 20000000) == 1;
            hki_lock_give(&e->lock);
        }
    }
    CHECK(s, !hk_broadcast(&token, &token, 1, HK_U8, 0, s->comm, NULL, NULL) && woken);
}

/* Rank 0 sends its next broadcast while rank 1 does not poll. */
static void a_message_wakes_the_completion_channel(void **state)
{
    with_transport(2, "ib", wakeup_body);
}

static void unusable_settings_are_refused(void **state)
{
    expect_refusal("HOCKET_SECURITY", "private", " is not encrypted");
    expect_refusal("HOCKET_PACE", "1gbit", " has no rate limit: unset HOCKET_PACE");
    expect_refusal("HOCKET_IB_HCA", "absent", "HOCKET_IB_HCA=absent selects no port: name one of ");
    expect_refusal("HOCKET_IB_HCA", "a:b", "is invalid: write");
    expect_refusal("HOCKET_IB_PKEY", "65535", "is no partition key index");
    expect_refusal("HOCKET_IB_TIMEOUT", "32", "must be a number from 0 to 31");
}

static int require_port(void **state)
{
    size_t ports;
    char error[160];
    hki_free(hki_ib_list_ports(&ports, error));
    if (ports) return 0;
    print_error("%s; `make check` runs this test on a mock\n", error);
    return 1;
}

int main(int argc, char **argv)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(a_small_message_is_one_inline_work_request),
        cmocka_unit_test(large_messages_are_not_copied),
        cmocka_unit_test(an_unregistered_receiver_is_asked_only_once),
        cmocka_unit_test(freed_memory_is_registered_anew),
        cmocka_unit_test(a_failed_call_revokes_its_window),
        cmocka_unit_test(only_connections_in_use_pin_memory),
        cmocka_unit_test(a_message_wakes_the_completion_channel),
        cmocka_unit_test(unusable_settings_are_refused),
    };
    if (argc > 1) cmocka_set_test_filter(argv[1]);
    return cmocka_run_group_tests(tests, require_port, NULL);
}
