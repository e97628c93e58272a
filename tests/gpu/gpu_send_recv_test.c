/* SPDX-License-Identifier: Apache-2.0
 * hk_send and hk_recv on device memory. */
#include "gpu_operation.h"

enum { BUFFERS = 8 }; /* of the pool, per direction */

static int next_rank(const gpu_rank *r) { return (r->rank + 1) % r->ranks; }
static int previous_rank(const gpu_rank *r) { return (r->rank + r->ranks - 1) % r->ranks; }

static hk_status send_bytes(gpu_rank *r, const void *buffer, size_t bytes, int peer, int tag,
                            hk_request **request)
{
    r->options.tag = tag;
    return hk_send(buffer, bytes, HK_U8, peer, r->comm, &r->options, request);
}

static hk_status recv_bytes(gpu_rank *r, void *buffer, size_t bytes, int peer, int tag,
                            hk_request **request)
{
    r->options.tag = tag;
    return hk_recv(buffer, bytes, HK_U8, peer, r->comm, &r->options, request);
}

/* Passes a message to the next rank, which is this one if it is alone. */
static void shift(gpu_rank *r, size_t bytes, bool from_host, bool to_host, int round)
{
    const int sent = round * 8 + r->rank, received = round * 8 + previous_rank(r);
    uint8_t *out = gpu_outgoing(r, bytes, sent), *in = gpu_incoming(r, bytes, received);
    hk_request *requests[2];
    snprintf(r->context, sizeof r->context, "%zu bytes from %s to %s", bytes,
             from_host ? "host" : "device", to_host ? "host" : "device");
    uint8_t *host = calloc(2, bytes + 1);
    GPU_CHECK(r, host);
    gpu_fill_message(host + bytes, bytes, sent);
    gpu_upload(r, r->stream);
    GPU_OK(r, send_bytes(r, from_host ? host + bytes : out, bytes, next_rank(r), 0, &requests[0]));
    GPU_OK(r, recv_bytes(r, to_host ? host : in, bytes, previous_rank(r), 0, &requests[1]));
    GPU_OK(r, hk_wait(&requests[1]));
    if (to_host) {
        GPU_CHECK(r, !memcmp(host, gpu_expected(r, in), bytes));
        memcpy(gpu_expected(r, in), gpu_initial(r, in), bytes);
    } else {
        gpu_verify_range(r, in, bytes);
    }
    GPU_OK(r, hk_wait(&requests[0]));
    gpu_verify(r);
    free(host);
}

static void shift_once_each_way(gpu_rank *r)
{
    for (int kind = 0; kind < 3; kind++) {
        shift(r, 100, kind == 1, kind == 2, kind);
        shift(r, (2 * BUFFERS + 1) * gpu_p2p_buffer_bytes(r), kind == 1, kind == 2, kind + 3);
    }
}

static void test_waits_for_streams(void **state)
{
    for (int ranks = 1; ranks <= 2; ranks++)
        gpu_run_with_late_streams((gpu_job){shift_once_each_way, .ranks = ranks}, LONG_DELAY_US);
    gpu_run_with_late_streams(
        (gpu_job){shift_once_each_way, .ranks = 2, .config.eager_limit = 4096}, LONG_DELAY_US);
}

static void shift_all_sizes(gpu_rank *r)
{
    const size_t b = gpu_p2p_buffer_bytes(r), all = BUFFERS * b;
    const size_t sizes[] = {0, 1, 57, b - 1, b, b + 1, 2 * b, all - 1, all, all + 1, 3 * all + 5};
    for (int i = 0; i < 3 * (int)HKI_COUNT(sizes); i++)
        shift(r, sizes[i / 3], i % 3 == 1, i % 3 == 2, i);
}

static void test_sizes(void **state)
{
    const int step = gpu_all_combinations() ? 1 : 2;
    for (int ranks = 1; ranks <= GPU_RANKS_MAX; ranks += step)
        gpu_run_on_transports((gpu_job){shift_all_sizes, .ranks = ranks, .processes = ranks > 3});
    gpu_run_with_late_streams((gpu_job){shift_all_sizes, .ranks = 2}, SHORT_DELAY_US);
}

/* Here a buffer is larger than a transport's message, and host memory may be read in place. */
static void test_larger_pool(void **state)
{
    const size_t pool_bytes = gpu_all_combinations() ? 20000000 : 1000000;
    gpu_run_on_transports((gpu_job){shift_all_sizes, .ranks = 2, .processes = true,
                                    .pool_bytes = pool_bytes, .arena_bytes = pool_bytes});
}

/* ---- Many unfinished messages, which together are far larger than the pool */

enum { MESSAGES = INSTRUMENTED ? 12 : 24 };

static size_t message_bytes(const gpu_rank *r, int tag)
{
    return gpu_p2p_buffer_bytes(r) * (size_t)(tag % 4 * 3) + (size_t)tag + 1;
}

static int message_number(int from, int to, int tag) { return (tag * 8 + from) * 8 + to; }

/* Each rank starts all its sends, and then receives one message at a time, the last one first. */
static void receive_in_reverse(gpu_rank *r)
{
    void *out[MESSAGES][GPU_RANKS_MAX], *in[MESSAGES][GPU_RANKS_MAX];
    hk_request *sends[MESSAGES * GPU_RANKS_MAX];
    const int n = MESSAGES * r->ranks;
    for (int i = 0; i < n; i++) {
        const int tag = i / r->ranks, peer = i % r->ranks;
        out[tag][peer] = gpu_outgoing(r, message_bytes(r, tag), message_number(r->rank, peer, tag));
        in[tag][peer] = gpu_incoming(r, message_bytes(r, tag), message_number(peer, r->rank, tag));
    }
    gpu_upload(r, r->stream);
    for (int i = 0; i < n; i++) {
        const int tag = i / r->ranks, peer = i % r->ranks;
        GPU_OK(r, send_bytes(r, out[tag][peer], message_bytes(r, tag), peer, tag, &sends[i]));
    }
    for (int i = n - 1; i >= 0; i--) {
        const int tag = i / r->ranks, peer = i % r->ranks;
        GPU_OK(r, recv_bytes(r, in[tag][peer], message_bytes(r, tag), peer, tag, NULL));
        gpu_verify_range(r, in[tag][peer], message_bytes(r, tag));
    }
    GPU_OK(r, hk_wait_all(sends, (size_t)n));
    gpu_verify(r);
}

/* Each rank starts all its receives and runs a collective. Then it sends, the last one first. */
static void send_in_reverse(gpu_rank *r)
{
    void *out[MESSAGES], *in[MESSAGES];
    hk_request *receives[MESSAGES];
    gpu_operation collective;
    for (int tag = 0; tag < MESSAGES; tag++) {
        out[tag] = gpu_outgoing(r, message_bytes(r, tag), message_number(r->rank, 0, tag));
        in[tag] = gpu_incoming(r, message_bytes(r, tag), message_number(previous_rank(r), 0, tag));
    }
    gpu_prepare(r, gpu_simple_case(HKI_ALL_REDUCE, 10000, 0), &collective);
    gpu_upload(r, r->stream);
    for (int tag = 0; tag < MESSAGES; tag++)
        GPU_OK(r, recv_bytes(r, in[tag], message_bytes(r, tag), previous_rank(r), tag,
                             &receives[tag]));
    GPU_OK(r, gpu_start(&collective, r->comm, &r->options, NULL));
    for (int tag = MESSAGES - 1; tag >= 0; tag--)
        GPU_OK(r, send_bytes(r, out[tag], message_bytes(r, tag), next_rank(r), tag, NULL));
    GPU_OK(r, hk_wait_all(receives, MESSAGES));
    gpu_verify(r);
}

/* All messages have one tag, so they must arrive in order. All start together, in a group. */
static void exchange_in_group(gpu_rank *r)
{
    void *out[MESSAGES], *in[MESSAGES];
    for (int i = 0; i < MESSAGES; i++) {
        out[i] = gpu_outgoing(r, message_bytes(r, i), message_number(r->rank, 0, i));
        in[i] = gpu_incoming(r, message_bytes(r, i), message_number(previous_rank(r), 0, i));
    }
    gpu_upload(r, r->stream);
    GPU_OK(r, hk_group_start(r->comm));
    for (int i = 0; i < MESSAGES; i++)
        GPU_OK(r, send_bytes(r, out[i], message_bytes(r, i), next_rank(r), 7, NULL));
    for (int i = 0; i < MESSAGES; i++)
        GPU_OK(r, recv_bytes(r, in[i], message_bytes(r, i), previous_rank(r), 7, NULL));
    GPU_OK(r, hk_group_end(r->comm, NULL));
    gpu_verify(r);
}

static void adverse_orders(gpu_rank *r)
{
    receive_in_reverse(r);
    send_in_reverse(r);
    exchange_in_group(r);
}

static void test_adverse_orders(void **state)
{
    for (int ranks = 1; ranks <= (gpu_all_combinations() ? GPU_RANKS_MAX : 3); ranks++)
        gpu_run_on_transports((gpu_job){adverse_orders, .ranks = ranks, .processes = ranks == 2});
    gpu_run_with_late_streams((gpu_job){adverse_orders, .ranks = 3}, SHORT_DELAY_US);
    gpu_run_on_transports((gpu_job){adverse_orders, .ranks = 2, .config.eager_limit = 4096,
                                    .library_delay_us = SHORT_DELAY_US});
}

/* A send that waits for its stream keeps its place before a later one from host memory. */
static void device_send_then_host_send(gpu_rank *r)
{
    enum { BYTES = 500 };
    uint8_t host[BYTES];
    hk_request *request;
    if (r->rank == 0) {
        void *first = gpu_outgoing(r, BYTES, 1);
        gpu_fill_message(host, BYTES, 2);
        gpu_upload(r, r->stream);
        GPU_OK(r, send_bytes(r, first, BYTES, 1, 0, &request));
        GPU_OK(r, send_bytes(r, host, BYTES, 1, 0, NULL));
    } else {
        void *first = gpu_incoming(r, BYTES, 1);
        uint8_t second[BYTES];
        gpu_fill_message(second, BYTES, 2);
        gpu_upload(r, r->stream);
        GPU_OK(r, recv_bytes(r, first, BYTES, 0, 0, &request));
        GPU_OK(r, recv_bytes(r, host, BYTES, 0, 0, NULL));
        GPU_CHECK(r, !memcmp(host, second, BYTES));
    }
    GPU_OK(r, hk_wait(&request));
    gpu_verify(r);
}

static void test_order_across_kinds_of_memory(void **state)
{
    for (size_t eager_limit = 0; eager_limit <= 4096; eager_limit += 4096)
        gpu_run_with_late_streams(
            (gpu_job){device_send_then_host_send, .ranks = 2, .config.eager_limit = eager_limit},
            LONG_DELAY_US);
}

enum { SMALL = 16, BEFORE_HANG = 1, AFTER_HANG };

typedef struct other_thread {
    gpu_rank *r;
    CUcontext context;
    void *buffer;
} other_thread;

static void *send_on_own_stream(void *arg)
{
    const other_thread *t = arg;
    GPU_CUDA(t->r, cuda.cuCtxSetCurrent(t->context));
    gpu_delay(t->r, CU_STREAM_PER_THREAD);
    GPU_OK(t->r, send_bytes(t->r, t->buffer, SMALL, 1, BEFORE_HANG, NULL));
    return NULL;
}

/* Rank 0 has a send behind a hung kernel, and needs another send to finish before it releases it.
 * That one uses another thread's per-thread stream, or was called before the kernel and first
 * waits for a receive into its buffer. */
static void send_beside_hung_stream(gpu_rank *r)
{
    const bool per_thread = *(const bool *)r->job->arg;
    other_thread t = {.r = r, .buffer = gpu_allocate(r, SMALL, 0)};
    hk_request *requests[3] = {0};
    uint8_t host[SMALL] = {0};
    pthread_t thread;
    if (r->rank == 1) {
        gpu_barrier(r);
        if (!per_thread) GPU_OK(r, send_bytes(r, host, SMALL, 0, 0, NULL));
        GPU_OK(r, recv_bytes(r, host, SMALL, 0, BEFORE_HANG, NULL));
        GPU_OK(r, recv_bytes(r, host, SMALL, 0, AFTER_HANG, NULL));
        return;
    }
    if (per_thread) {
        r->options.stream = CU_STREAM_PER_THREAD;
    } else {
        GPU_OK(r, recv_bytes(r, t.buffer, SMALL, 1, 0, &requests[0]));
        gpu_delay(r, r->stream);
        GPU_OK(r, send_bytes(r, t.buffer, SMALL, 1, BEFORE_HANG, &requests[1]));
    }
    GPU_CUDA(r, cuda.mock_cuda_hang(r->options.stream));
    GPU_OK(r, send_bytes(r, gpu_allocate(r, SMALL, 0), SMALL, 1, AFTER_HANG, &requests[2]));
    gpu_barrier(r);
    if (per_thread) {
        GPU_CUDA(r, cuda.cuCtxGetCurrent(&t.context));
        GPU_CHECK(r, !pthread_create(&thread, NULL, send_on_own_stream, &t));
        GPU_CHECK(r, !pthread_join(thread, NULL));
    }
    GPU_OK(r, hk_wait_all(requests, 2));
    GPU_CUDA(r, cuda.mock_cuda_release(r->options.stream));
    GPU_OK(r, hk_wait(&requests[2]));
}

static void test_late_stream_delays_only_later_calls_on_it(void **state)
{
    GPU_NEEDS_MOCK("a stream that hangs");
    for (int i = 0; i < 2; i++)
        gpu_run((gpu_job){send_beside_hung_stream, &(bool){i}, .ranks = 2,
                          .caller_delay_us = 10 * LONG_DELAY_US});
}

static void receive_from_any(gpu_rank *r)
{
    const size_t bytes = 10 * gpu_p2p_buffer_bytes(r);
    void *in[GPU_RANKS_MAX] = {0};
    hk_request *requests[GPU_RANKS_MAX] = {0};
    int sources[GPU_RANKS_MAX] = {0};
    unsigned seen = 0;
    void *out = gpu_outgoing(r, bytes, r->rank);
    for (int i = 1; i < r->ranks; i++)
        in[i] = gpu_allocate(r, bytes, 0);
    gpu_upload(r, r->stream);
    if (r->rank) {
        GPU_OK(r, send_bytes(r, out, bytes, 0, 3, NULL));
        return;
    }
    for (int i = 1; i < r->ranks; i++) {
        r->options.source = &sources[i];
        GPU_OK(r, recv_bytes(r, in[i], bytes, HK_ANY_SOURCE, 3, &requests[i]));
    }
    GPU_OK(r, hk_wait_all(requests, (size_t)r->ranks));
    for (int i = 1; i < r->ranks; i++) {
        gpu_fill_message(gpu_expected(r, in[i]), bytes, sources[i]);
        seen |= 1U << sources[i];
    }
    GPU_CHECK(r, seen == (1U << r->ranks) - 2);
    gpu_verify(r);
}

static void test_any_source(void **state)
{
    gpu_run_with_late_streams((gpu_job){receive_from_any, .ranks = 4}, SHORT_DELAY_US);
}

/* Every rank sends before it receives, and overwrites its buffer as soon as the send returns. */
static void send_eagerly(gpu_rank *r)
{
    const size_t limit = r->job->config.eager_limit, sizes[] = {1, 1025, limit - 1, limit};
    for (int i = 0; i < (int)HKI_COUNT(sizes); i++) {
        void *out = gpu_outgoing(r, sizes[i], i * 8 + r->rank);
        void *in = gpu_incoming(r, sizes[i], i * 8 + previous_rank(r));
        gpu_upload(r, r->stream);
        GPU_OK(r, send_bytes(r, out, sizes[i], next_rank(r), 0, NULL));
        GPU_CUDA(r, cuda.cuMemsetD8Async((uintptr_t)out, 0, sizes[i], r->stream));
        memset(gpu_expected(r, out), 0, sizes[i]);
        gpu_barrier(r);
        GPU_OK(r, recv_bytes(r, in, sizes[i], previous_rank(r), 0, NULL));
        gpu_verify(r);
    }
}

/* The limit is larger than all buffers of the pool. */
static void test_eager_limit(void **state)
{
    const gpu_job job = {send_eagerly, .ranks = 3, .config.eager_limit = 20000};
    gpu_run_on_transports(job);
    gpu_run_with_late_streams(job, SHORT_DELAY_US);
}

int main(int argc, char **argv)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(test_waits_for_streams),
        cmocka_unit_test(test_sizes),
        cmocka_unit_test(test_larger_pool),
        cmocka_unit_test(test_adverse_orders),
        cmocka_unit_test(test_order_across_kinds_of_memory),
        cmocka_unit_test(test_late_stream_delays_only_later_calls_on_it),
        cmocka_unit_test(test_any_source),
        cmocka_unit_test(test_eager_limit),
    };
    if (argc > 1) cmocka_set_test_filter(argv[1]);
    return cmocka_run_group_tests(tests, NULL, NULL);
}
