/* SPDX-License-Identifier: Apache-2.0
 * Who gets a flight record from a control port. The test holds the asking end. */
#include "control/query.h"

#include "control/control.h"
#include "comm/records/flight.h"
#include "net/tcp/tcp_door.h"
#include "test.h"

#include "os/os.h"

enum { TOKEN = 1000, LIMIT_US = 20000000, CALLS = 1500 };

static struct {
    int epoll;
    hki_end *end;
    hki_job *job;
    hki_recorder recorder;
    uint8_t reply[2 * sizeof(hki_flight_record)];
    hki_noise noise;
    uint64_t trace_request;
} w;

static int open_with(bool has_key)
{
    char error[160];
    w.trace_request = 0;
    w.epoll = hki_epoll();
    w.end = hki_control_plane.open(w.epoll, TOKEN, 0, true, error);
    w.job = hki_job_new((uint8_t[HKI_KEY]){7}, true);
    if (!w.end || !w.job || !hki_recorder_open(&w.recorder, 0)) return 1;
    if (has_key) hki_job_secure(w.job, HKI_NO_CIPHER);
    w.end->jobs = w.job;
    w.end->recorder = &w.recorder;
    w.recorder.record->header.token = TOKEN;
    hki_recorder_add_comm(&w.recorder, 5, 0, 2);
    for (uint64_t seq = 1; seq <= CALLS; seq++)
        hki_recorder_append(&w.recorder, 5, seq, &(hk_flight_signature){.count = seq}, 4);
    return 0;
}

static int open_with_key(void **state) { return open_with(hki_crypto_load()); }
static int open_without_key(void **state) { return open_with(false); }

static int close_all(void **state)
{
    w.end->ops->close(w.end);
    hki_job_free(w.job);
    hki_recorder_close(&w.recorder);
    hki_close(w.epoll);
    return 0;
}

/* Sends a hello, within message 1 if there is a key. Returns the bytes that arrive before the port
 * closes the connection or ignores it. */
static size_t ask(uint32_t channel, uint32_t calls, uint64_t token, const uint8_t *key)
{
    const uint64_t deadline_us = hki_now_us() + LIMIT_US;
    uint8_t hello[HKI_HELLO], one[HKI_NOISE_1];
    hki_hello_pack(&(hki_hello){.token = token,
                                .channel = channel,
                                .index = calls,
                                .uid = w.trace_request,
                                .key = key ? w.job->name : 0},
                   hello);
    hki_noise_end(&w.noise);
    if (key) hki_noise_dial(&w.noise, key, (uint8_t[HKI_KEY]){9}, hello, one);
    const int fd = hki_tcp_dial("127.0.0.1", w.end->port);
    assert_int_equal(
        hki_write_full(fd, key ? one : hello, key ? sizeof one : sizeof hello, deadline_us), 0);
    size_t received = 0;
    for (ssize_t n; (n = hki_sock_read(fd, w.reply + received, sizeof w.reply - received)) >= 0;) {
        received += (size_t)n;
        if (((hki_tcp *)w.end)->door->pending[0].is_ignored) break;
        w.end->ops->progress(w.end);
        assert_true(hki_now_us() < deadline_us);
    }
    hki_close(fd);
    assert_null(((hki_tcp *)w.end)->links);
    return received;
}

static size_t decrypt(size_t received)
{
    uint8_t version[HKI_NOISE_ANSWER], three[HKI_NOISE_3];
    hki_noise_keys keys;
    assert_true(hki_noise_finish(&w.noise, w.reply, version, three, &keys));
    int fd[2];
    assert_int_equal(socketpair(AF_UNIX, SOCK_STREAM | SOCK_CLOEXEC | SOCK_NONBLOCK, 0, fd), 0);
    hki_seal *seal = hki_seal_new_small(&keys);
    uint8_t *text = w.reply + HKI_NOISE_2; /* overwrites only what has been sent */
    size_t sent = HKI_NOISE_2, len = 0;
    for (ssize_t n = 0; n > 0 || (!n && sent < received); len += n > 0 ? (size_t)n : 0) {
        if (sent < received) sent += (size_t)hki_sock_write(fd[0], w.reply + sent, received - sent);
        n = hki_seal_read(seal, fd[1], text + len, HKI_SMALL_RECORD);
    }
    hki_seal_free(seal);
    close_pair(fd);
    return len;
}

static void expect_calls(const uint8_t *bytes, size_t len, uint32_t calls)
{
    char error[HK_TOOL_TEXT];
    hk_flight *f = hki_flight_parse(bytes, len, error);
    assert_non_null(f);
    assert_false(f->truncated);
    assert_int_equal(f->ncomms, 1);
    assert_int_equal(f->ncalls, calls);
    for (uint32_t i = 0; i < calls; i++)
        assert_int_equal(f->calls[i].seq, CALLS - calls + 1 + i);
    hki_free(f);
}

static void the_query_key_gets_an_encrypted_record(void **state)
{
    static const uint32_t wanted[] = {0, 1, 64, HK_FLIGHT_CALLS, UINT32_MAX};
    SKIP_IF(!w.job->name, "needs libcrypto");
    for (size_t i = 0; i < HKI_COUNT(wanted); i++) {
        const size_t received = ask(HKI_QUERY_CHANNEL, wanted[i], TOKEN, w.job->query_key);
        assert_null(memmem(w.reply, received, HK_FLIGHT_MAGIC, 8));
        expect_calls(w.reply + HKI_NOISE_2, decrypt(received), hki_min(wanted[i], HK_FLIGHT_CALLS));
    }
}

static void a_changed_reply_ends_before_the_change(void **state)
{
    SKIP_IF(!w.job->name, "needs libcrypto");
    const size_t received = ask(HKI_QUERY_CHANNEL, HK_FLIGHT_CALLS, TOKEN, w.job->query_key);
    w.reply[HKI_NOISE_2 + 2 * (4 + HKI_SMALL_RECORD + HKI_TAG) + 5] ^= 1;
    assert_int_equal(decrypt(received), 2 * HKI_SMALL_RECORD);
}

static void other_keys_get_nothing(void **state)
{
    SKIP_IF(!w.job->name, "needs libcrypto");
    assert_int_equal(ask(HKI_QUERY_CHANNEL, 1, TOKEN, (uint8_t[HKI_KEY]){1}), 0);
    assert_int_equal(ask(HKI_QUERY_CHANNEL, 1, TOKEN + 1, w.job->query_key), 0);
    assert_int_equal(ask(HKI_QUERY_CHANNEL, 1, TOKEN, NULL), 0);
}

static void the_query_key_opens_no_connection_of_the_job(void **state)
{
    SKIP_IF(!w.job->name, "needs libcrypto");
    assert_int_equal(ask(0, 0, TOKEN, w.job->query_key), 0);
}

static void without_libcrypto_the_token_is_needed(void **state)
{
    assert_int_equal(ask(HKI_QUERY_CHANNEL, 8, TOKEN + 1, NULL), 0);
    expect_calls(w.reply, ask(HKI_QUERY_CHANNEL, 8, TOKEN, NULL), 8);
}

static void a_rank_without_a_recorder_sends_nothing(void **state)
{
    setenv("HOCKET_FLIGHT_RECORDER", "off", 1);
    assert_int_equal(ask(HKI_QUERY_CHANNEL, 8, TOKEN, NULL), 0);
    unsetenv("HOCKET_FLIGHT_RECORDER");
}

#define TEST(name, setup) cmocka_unit_test_setup_teardown(name, setup, close_all)

static void only_a_new_request_with_the_key_starts_a_trace(void **state)
{
    const uint64_t first = HKI_LIVE_REQUEST(UINT64_C(0), 500),
                   second = HKI_LIVE_REQUEST(first, 100);
    w.trace_request = first;
    ask(HKI_QUERY_CHANNEL, 0, TOKEN, (uint8_t[HKI_KEY]){1});
    assert_int_equal(hki_recorder_trace_request(&w.recorder), 0);
    const uint64_t requests[] = {first, second, first}, expected[] = {first, second, second};
    for (size_t i = 0; i < HKI_COUNT(requests); i++) {
        w.trace_request = requests[i];
        assert_int_equal(decrypt(ask(HKI_QUERY_CHANNEL, 0, TOKEN, w.job->query_key)), 1);
        assert_int_equal(hki_recorder_trace_request(&w.recorder), expected[i]);
    }
    w.trace_request = HKI_LIVE_REQUEST(second, 100);
    ask(HKI_QUERY_CHANNEL, 0, TOKEN, NULL);
    assert_int_equal(hki_recorder_trace_request(&w.recorder), second);
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        TEST(the_query_key_gets_an_encrypted_record, open_with_key),
        TEST(a_changed_reply_ends_before_the_change, open_with_key),
        TEST(other_keys_get_nothing, open_with_key),
        TEST(only_a_new_request_with_the_key_starts_a_trace, open_with_key),
        TEST(the_query_key_opens_no_connection_of_the_job, open_with_key),
        TEST(without_libcrypto_the_token_is_needed, open_without_key),
        TEST(a_rank_without_a_recorder_sends_nothing, open_without_key),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
