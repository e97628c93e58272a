/* SPDX-License-Identifier: Apache-2.0
 * Eager messages that pass between the fast path and the general one. One thread plays both
 * ranks, so it decides which call comes first. */
#include "test.h"

#include "comm/comm.h"
#include "task/p2p/p2p.h"

enum { LIMIT = 64 << 10, BATCH = 5, TAGS = 2, GUARD = 0xee };

static const size_t sizes[] = {0,    1,    32,    33,    64,    2032, 2033,
                               2048, 4096, 16384, 16385, 40001, LIMIT};
static hk_comm *comms[2];
static uint8_t source[LIMIT + 256];
static uint8_t buffers[BATCH][LIMIT + 2];
static uint64_t seed;
static size_t eager_limit = LIMIT;

#define OK(call) assert_int_equal(call, HK_OK)

static size_t pick(size_t n) { return (seed = hki_mix(seed, 1)) % n; }

static int open_comms(void **state)
{
    hk_config config = HK_CONFIG_INIT;
    config.eager_limit = eager_limit;
    config.timeout_us = 60000000;
    for (size_t i = 0; i < sizeof source; i++)
        source[i] = (uint8_t)hki_mix(i, 2);
    return hk_comm_create_local_config(comms, 2, &config);
}

static int open_synchronous(void **state)
{
    eager_limit = 0;
    return open_comms(state);
}

static void *destroy(void *comm)
{
    hk_comm_destroy(*(hk_comm **)comm);
    return NULL;
}

static int close_comms(void **state)
{
    run_in_threads(destroy, comms, sizeof(hk_comm *), 2);
    eager_limit = LIMIT;
    return 0;
}

/* Both ranks post, send and wait, as the stages of a pipeline do. */
static void exchange(size_t bytes)
{
    hk_request *requests[2][2];
    const uint8_t *data = source + pick(255);
    for (int r = 0; r < 2; r++)
        OK(hk_recv(buffers[r], bytes, HK_U8, !r, comms[r], NULL, &requests[r][0]));
    for (int r = 0; r < 2; r++)
        OK(hk_send(data + r, bytes, HK_U8, !r, comms[r], NULL, &requests[r][1]));
    for (int r = 0; r < 2 && !eager_limit; r++)
        OK(hk_wait(&requests[r][0]));
    for (int r = 0; r < 2; r++) {
        OK(hk_wait_all(requests[r], 2));
        assert_true(!requests[r][0] && !requests[r][1] && !memcmp(buffers[r], data + !r, bytes));
    }
}

static void warm_up(void)
{
    for (int i = 0; i < 200; i++)
        exchange(8);
}

static void buffered_sends_need_no_task(void **state)
{
    const hk_options defaults = HK_OPTIONS_INIT;
    warm_up();
    const uint64_t submitted = comms[0]->tasks.dependencies.submitted;
    for (size_t k = 0; sizes[k] <= HKI_P2P_PIECE_BYTES; k++) {
        OK(hk_send(source + k, sizes[k], HK_U8, 1, comms[0], k % 2 ? &defaults : NULL, NULL));
        OK(hk_recv(buffers[0], sizes[k], HK_U8, 0, comms[1], NULL, NULL));
        assert_memory_equal(buffers[0], source + k, sizes[k]);
    }
    assert_int_equal(comms[0]->tasks.dependencies.submitted, submitted);
}

static void a_receive_without_a_task_completes_a_synchronous_send(void **state)
{
    warm_up();
    const uint64_t submitted = comms[1]->tasks.dependencies.submitted;
    size_t k = 0;
    for (; sizes[k] < HKI_P2P_PIECE_BYTES; k++) {
        hk_request *send;
        int done;
        OK(hk_send(source + k, sizes[k], HK_U8, 1, comms[0], NULL, &send));
        OK(hk_test(&send, &done));
        assert_false(done);
        OK(hk_recv(buffers[0], sizes[k], HK_U8, 0, comms[1], NULL, NULL));
        OK(hk_wait(&send));
        assert_memory_equal(buffers[0], source + k, sizes[k]);
    }
    /* Some need one, such as the first to read a page of the ring. */
    assert_true(comms[1]->tasks.dependencies.submitted - submitted < k);
}

/* Rank 1's message carries an advance grant, but for another tag than rank 0 has sent. */
static void an_exchange_completes_only_the_matched_send(void **state)
{
    hk_options other = HK_OPTIONS_INIT;
    other.tag = 1;
    hk_request *requests[5];
    int done;
    warm_up();
    for (int r = 0; r < 2; r++)
        OK(hk_recv(buffers[r], 8, HK_U8, !r, comms[r], NULL, &requests[r]));
    for (int r = 0; r < 2; r++)
        OK(hk_send(source + r, 8, HK_U8, !r, comms[r], r ? NULL : &other, &requests[2 + r]));
    OK(hk_wait(&requests[0]));
    OK(hk_wait(&requests[3]));
    OK(hk_test(&requests[2], &done));
    assert_false(done);
    OK(hk_send(source + 2, 8, HK_U8, 1, comms[0], NULL, &requests[4]));
    OK(hk_recv(buffers[2], 8, HK_U8, 0, comms[1], &other, NULL));
    OK(hk_wait_all(requests, 5));
    for (int k = 0; k < 3; k++)
        assert_memory_equal(buffers[k], source + (k + 1) % 3, 8);
}

typedef struct message {
    const uint8_t *data;
    size_t bytes, received;
    int tag, source;
    bool posted;
    hk_request *request, *send;
} message;

/* Posts the receive of a message whose tag has no earlier one left. */
static void post_one(message *m, size_t n, size_t sent)
{
    size_t i = pick(n);
    while (m[i].posted)
        i = (i + 1) % n;
    for (size_t k = 0; k < i; k++)
        if (!m[k].posted && m[k].tag == m[i].tag) i = k;
    hk_options o = HK_OPTIONS_INIT;
    o.tag = m[i].tag;
    o.source = &m[i].source;
    m[i].posted = true;
    buffers[i][m[i].bytes] = GUARD;
    OK(hk_recv_max(buffers[i], m[i].bytes + !pick(8), HK_U8, pick(8) ? 0 : HK_ANY_SOURCE,
                   &m[i].received, comms[1], &o, i < sent && pick(2) ? NULL : &m[i].request));
}

static void run_batch(size_t n)
{
    message m[BATCH];
    const size_t usual = sizes[pick(HKI_COUNT(sizes))]; /* equal sizes could be mixed up */
    for (size_t i = 0; i < n; i++)
        m[i] = (message){.data = source + pick(256),
                         .bytes = pick(4) && i < 3 ? usual : pick(5000),
                         .tag = (int)pick(TAGS),
                         .source = -1};
    for (size_t sent = 0, posted = 0; sent < n || posted < n;) {
        if (sent == n || (posted < n && pick(2))) {
            post_one(m, n, sent);
            posted++;
            continue;
        }
        hk_options o = HK_OPTIONS_INIT;
        o.tag = m[sent].tag;
        OK(hk_send(m[sent].data, m[sent].bytes, HK_U8, 1, comms[0], &o,
                   eager_limit ? NULL : &m[sent].send));
        sent++;
    }
    for (size_t k = 0, i = pick(n); k < n; k++, i = (i + 1) % n) {
        OK(hk_wait(&m[i].request));
        assert_true(m[i].source == 0 && m[i].received == m[i].bytes);
        assert_true(!memcmp(buffers[i], m[i].data, m[i].bytes) && buffers[i][m[i].bytes] == GUARD);
    }
    for (size_t i = 0; i < n; i++)
        OK(hk_wait(&m[i].send));
}

static void messages_match_in_order_on_every_path(void **state)
{
    for (int round = 0; round < (INSTRUMENTED || !eager_limit ? 500 : 5000); round++) {
        run_batch(1 + pick(BATCH));
        exchange(sizes[pick(HKI_COUNT(sizes))]);
    }
}

/* The send reads what the first receive writes, and the second receive overwrites it. */
static void calls_on_one_buffer_keep_their_order(void **state)
{
    const int values[] = {1, 2};
    int relayed = 0;
    int returned = 0;
    hk_request *requests[3];
    warm_up();
    OK(hk_recv(&relayed, 1, HK_I32, 0, comms[1], NULL, &requests[0]));
    OK(hk_send(&relayed, 1, HK_I32, 0, comms[1], NULL, &requests[1]));
    OK(hk_recv(&relayed, 1, HK_I32, 0, comms[1], NULL, &requests[2]));
    for (int k = 0; k < 2; k++)
        OK(hk_send(&values[k], 1, HK_I32, 1, comms[0], NULL, NULL));
    OK(hk_wait_all(requests, 3));
    OK(hk_recv(&returned, 1, HK_I32, 1, comms[0], NULL, NULL));
    assert_true(returned == 1 && relayed == 2);
}

static void another_type_of_equal_size_is_a_mismatch(void **state)
{
    int32_t value = 0;
    hk_request *request = NULL;
    warm_up();
    OK(hk_recv(&value, 1, HK_I32, 0, comms[1], NULL, &request));
    OK(hk_send(source, sizeof value, HK_U8, 1, comms[0], NULL, NULL));
    assert_int_equal(hk_wait(&request), HK_MISMATCH);
    assert_int_equal(value, 0);
}

static void a_mismatch_fails_a_synchronous_send_too(void **state)
{
    int32_t value = 0;
    hk_request *send;
    warm_up();
    OK(hk_send(source, sizeof value, HK_U8, 1, comms[0], NULL, &send));
    assert_int_equal(hk_recv(&value, 1, HK_I32, 0, comms[1], NULL, NULL), HK_MISMATCH);
    assert_int_equal(hk_wait(&send), HK_MISMATCH);
    assert_int_equal(value, 0);
}

static void streamed_messages_stay_within_their_lines(void **state)
{
    static _Alignas(HKI_LINE) uint8_t lines[8 * HKI_LINE];
    for (size_t bytes = HKI_LINE; bytes <= sizeof lines / 2; bytes++) {
        const size_t header = HKI_RECORD_BYTES * (1 + bytes % 3);
        memset(lines, GUARD, sizeof lines);
        hki_copy_streaming_message(lines, source, header, source + bytes, bytes);
        assert_memory_equal(lines, source, header);
        assert_memory_equal(lines + header, source + bytes, bytes);
        assert_int_equal(lines[hki_round_up(header + bytes, HKI_LINE)], GUARD);
    }
}

#define WITH_COMMS(test) cmocka_unit_test_setup_teardown(test, open_comms, close_comms)
#define SYNCHRONOUS(test) cmocka_unit_test_setup_teardown(test, open_synchronous, close_comms)

int main(void)
{
    const struct CMUnitTest tests[] = {
        WITH_COMMS(buffered_sends_need_no_task),
        WITH_COMMS(messages_match_in_order_on_every_path),
        WITH_COMMS(calls_on_one_buffer_keep_their_order),
        WITH_COMMS(another_type_of_equal_size_is_a_mismatch),
        WITH_COMMS(streamed_messages_stay_within_their_lines),
        SYNCHRONOUS(a_receive_without_a_task_completes_a_synchronous_send),
        SYNCHRONOUS(an_exchange_completes_only_the_matched_send),
        SYNCHRONOUS(messages_match_in_order_on_every_path),
        SYNCHRONOUS(a_mismatch_fails_a_synchronous_send_too),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
