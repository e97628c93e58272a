/* SPDX-License-Identifier: Apache-2.0
 * Who is let in by the port of a process whose job has a key. The test holds the other ends. */
#include "control/control.h"
#include "net/tcp/tcp_door.h"
#include "net/tcp/tcp_reverse.h"
#include "test.h"

#include "os/os.h"

#include <fcntl.h>
#include <sys/socket.h>

enum { TOKEN = 1000, LIMIT_US = 20000000, SENT = HKI_NOISE_1 + HKI_NOISE_3 };

static struct {
    int epoll;
    hki_end *end;
    hki_tcp *tcp;
    hki_job *job;
} w;

static int open_end(void **state)
{
    const uint8_t key[HKI_KEY] = {7};
    char error[160];
    w.epoll = hki_epoll();
    w.end = hki_control_plane.open(w.epoll, TOKEN, 0, true, error);
    w.job = hki_job_new(key, true);
    if (hki_crypto_load()) hki_job_secure(w.job, HKI_NO_CIPHER);
    if (!w.end || !w.job) return 1;
    w.end->jobs = w.job;
    w.tcp = (hki_tcp *)w.end;
    return 0;
}

static int close_end(void **state)
{
    w.end->ops->close(w.end);
    hki_job_free(w.job);
    hki_close(w.epoll);
    return 0;
}

/* ---- Strangers */

static int dial(void)
{
    const int fd = hki_tcp_dial("127.0.0.1", w.end->port);
    assert_true(fd >= 0);
    return fd;
}

static void say(int fd, const void *bytes, size_t n)
{
    assert_int_equal(hki_write_full(fd, bytes, n, hki_now_us() + LIMIT_US), 0);
}

static int dial_with_hello(uint64_t token)
{
    uint8_t packed[HKI_HELLO];
    const int fd = dial();
    hki_hello_pack(&(hki_hello){.uid = 5, .token = token, .from = 1}, packed);
    say(fd, packed, sizeof packed);
    return fd;
}

/* Reads what the end answers: true if all of it comes before the end hangs up. */
static bool hear(int fd, void *bytes, size_t n)
{
    const uint64_t until = hki_now_us() + LIMIT_US;
    for (size_t got = 0; got < n;) {
        const ssize_t r = hki_sock_read(fd, (uint8_t *)bytes + got, n - got);
        if (r < 0) return false;
        got += (size_t)r;
        w.end->ops->progress(w.end);
        assert_true(hki_now_us() < until);
    }
    return true;
}

/* Moves the end until it has a link, or has sent away who waited at the door. */
static bool let_in(void)
{
    const uint64_t until = hki_now_us() + LIMIT_US;
    while (!w.tcp->links && w.tcp->door->n) {
        w.end->ops->progress(w.end);
        assert_true(hki_now_us() < until);
    }
    return w.tcp->links;
}

/* All that a rank sends to prove that it belongs to the job, and what somebody does to it. */
typedef struct greeting {
    uint8_t wire[SENT];
    size_t change; /* this byte is another one; SENT: none */
    size_t most;   /* he hangs up after so many */
    uint64_t token;
    uint32_t channel;
    bool job_ends; /* between messages 2 and 3 */
} greeting;

/* Somebody who has that key says hello as a rank does. true: let in. */
static bool try(greeting *a, const uint8_t key[HKI_KEY])
{
    const hki_hello hello = {.uid = 5,
                             .token = a->token,
                             .from = 1,
                             .channel = a->channel,
                             .key = w.job->name};
    uint8_t packed[HKI_HELLO], secret[HKI_KEY], two[HKI_NOISE_2], version[HKI_NOISE_ANSWER];
    hki_noise noise;
    hki_noise_keys keys;
    const int fd = dial();
    hki_hello_pack(&hello, packed);
    hki_random(secret, sizeof secret);
    hki_noise_dial(&noise, key, secret, packed, a->wire);
    if (a->change < HKI_NOISE_1) a->wire[a->change] ^= (uint8_t)(1 + a->change % 255);
    say(fd, a->wire, hki_min(a->most, HKI_NOISE_1));
    if (a->most <= HKI_NOISE_1) shutdown(fd, SHUT_WR);
    bool in = hear(fd, two, sizeof two) &&
              hki_noise_finish(&noise, two, version, a->wire + HKI_NOISE_1, &keys);
    hki_noise_end(&noise);
    if (a->job_ends) w.end->jobs = NULL;
    if (a->change >= HKI_NOISE_1 && a->change < SENT) a->wire[a->change] ^= 1;
    if (in && a->most > HKI_NOISE_1) say(fd, a->wire + HKI_NOISE_1, a->most - HKI_NOISE_1);
    if (a->most < SENT) shutdown(fd, SHUT_WR);
    in = in && let_in();
    hki_close(fd);
    return in;
}

static greeting whole(void) { return (greeting){.change = SENT, .most = SENT, .token = TOKEN}; }

static bool prove(const uint8_t key[HKI_KEY])
{
    greeting a = whole();
    return try(&a, key);
}

/* ---- The tests */

static void who_knows_the_key_comes_in(void **state)
{
    const uint8_t other[HKI_KEY] = {7, 1};
    SKIP_IF(!w.job->name, "needs libcrypto");
    assert_false(prove(other));
    assert_null(w.tcp->links);
    assert_true(prove(w.job->key));
    assert_int_equal(w.tcp->links->state, HKI_PARKED); /* its communicator may yet come to be */
}

static void a_reverse_connection_needs_the_key_and_a_known_peer(void **state)
{
    SKIP_IF(!w.job->name, "needs libcrypto");
    hki_peer peer = {.token = 5}, *peers[] = {&peer};
    hki_tcp_comm comm = {.shape.ranks = 1, .peers = peers, .job = w.job};
    greeting a = whole();
    a.channel = HKI_REVERSE_CHANNEL;
    try(&a, w.job->key);
    w.tcp->comms = &comm;
    try(&a, (uint8_t[HKI_KEY]){8});
    assert_false(hki_reverse_is_offered(w.tcp, peer.token));
    try(&a, w.job->key);
    assert_true(hki_reverse_is_offered(w.tcp, peer.token));
    w.tcp->comms = NULL;
    hki_reverse_prune(w.tcp);
}

static void each_byte_counts(void **state)
{
    SKIP_IF(!w.job->name, "needs libcrypto");
    for (size_t k = 0; k < SENT; k++) {
        greeting changed = whole(), cut = whole();
        changed.change = k;
        cut.most = k + 1;
        assert_false(try(&changed, w.job->key));
        if (k + 1 < SENT) assert_false(try(&cut, w.job->key));
        assert_null(w.tcp->links);
    }
}

/* Somebody has read all that a rank has sent, and sends it again; or he sends the answer back. */
static void a_repetition_stays_out(void **state)
{
    greeting a = whole();
    uint8_t two[HKI_NOISE_2];
    SKIP_IF(!w.job->name, "needs libcrypto");
    assert_true(try(&a, w.job->key));
    hki_link_free(w.tcp->links);
    for (int reflect = 0; reflect < 2; reflect++) {
        const int fd = dial();
        say(fd, a.wire, HKI_NOISE_1);
        assert_true(hear(fd, two, sizeof two));
        say(fd, reflect ? two + sizeof two - HKI_NOISE_3 : a.wire + HKI_NOISE_1, HKI_NOISE_3);
        assert_false(let_in());
        hki_close(fd);
    }
}

/* Somebody on the way leads a rank to this one instead: the hello says who is meant. */
static void who_means_another_rank_is_sent_away(void **state)
{
    greeting a = whole();
    SKIP_IF(!w.job->name, "needs libcrypto");
    a.token++;
    assert_false(try(&a, w.job->key)); /* although it knows the key */
    assert_null(w.tcp->links);
}

/* Its link would be unencrypted, and the dialer would take the reply for corrupt data. */
static void a_handshake_that_outlasts_its_job_is_refused(void **state)
{
    greeting a = whole();
    SKIP_IF(!w.job->name, "needs libcrypto");
    a.job_ends = true;
    assert_false(try(&a, w.job->key));
}

/* A hello without a proof, as ranks send it whose hosts have no libcrypto. */
static void who_proves_nothing_hears_nothing(void **state)
{
    uint8_t byte;
    SKIP_IF(!w.job->name, "needs libcrypto");
    const int fd = dial_with_hello(TOKEN);
    while (!w.tcp->door->pending[0].is_ignored)
        w.end->ops->progress(w.end);
    assert_int_equal(hki_sock_read(fd, &byte, 1), 0);
    hki_acceptor_expire(w.tcp->door, hki_now_us() + LIMIT_US);
    assert_false(hear(fd, &byte, 1));
    assert_null(w.tcp->links);
    hki_close(fd);
}

/* The job is over, and the process goes on with communicators that do not need this port. */
static void who_comes_after_the_job_is_not_let_in(void **state)
{
    w.end->jobs = NULL;
    const int fd = dial_with_hello(TOKEN);
    while (!w.tcp->links && !w.tcp->door->pending[0].is_ignored)
        w.end->ops->progress(w.end);
    assert_null(w.tcp->links);
    hki_close(fd);
}

/* Without libcrypto the number of this process is all that a rank can show. Nothing is allocated
 * for who does not know it. */
static void who_guesses_the_token_is_sent_away(void **state)
{
    w.job->name = 0;
    w.job->name = 0;
    for (uint64_t token = TOKEN - 1; token <= TOKEN; token++) {
        uint8_t byte;
        const int fd = dial_with_hello(token);
        while (!w.tcp->door->n && !w.tcp->links && hki_sock_read(fd, &byte, 1) == 0)
            w.end->ops->progress(w.end);
        assert_true(!w.tcp->links == (token != TOKEN));
        hki_close(fd);
    }
}

/* Each has said something, so the kernel has shown it. */
static void few_wait_at_the_door(void **state)
{
    int fd[3 * HKI_GUESTS];
    uint32_t most = 0;
    for (size_t i = 0; i < HKI_COUNT(fd); i++) {
        fd[i] = dial();
        say(fd[i], "x", 1);
        w.end->ops->progress(w.end);
        most = hki_max(most, w.tcp->door->n);
    }
    assert_int_equal(most, HKI_GUESTS);
    assert_null(w.tcp->links);
    if (w.job->name) assert_true(prove(w.job->key)); /* a rank comes in all the same */
    for (size_t i = 0; i < HKI_COUNT(fd); i++)
        hki_close(fd[i]);
}

/* A rank has shown that it knows the key, and its last word is on the way. Meanwhile many come who
 * do not know it. */
static void who_knows_the_key_keeps_its_place(void **state)
{
    int fd[2 * HKI_GUESTS];
    greeting a = whole();
    uint8_t two[HKI_NOISE_2];
    SKIP_IF(!w.job->name, "needs libcrypto");
    assert_true(try(&a, w.job->key));
    const int rank = dial();
    say(rank, a.wire, HKI_NOISE_1);
    assert_true(hear(rank, two, sizeof two));
    for (size_t i = 0; i < HKI_COUNT(fd); i++) {
        fd[i] = dial();
        say(fd[i], "x", 1);
        w.end->ops->progress(w.end);
    }
    uint32_t heard = 0;
    for (int i = 0; i < HKI_GUESTS; i++)
        heard += w.tcp->door->pending[i].is_credible;
    assert_int_equal(heard, 1);
    for (size_t i = 0; i < HKI_COUNT(fd); i++)
        hki_close(fd[i]);
    hki_close(rank);
}

/* Bytes of all kinds; nobody is answered, and nothing is allocated. */
static void nonsense_is_not_answered(void **state)
{
    static const char http[] = "GET / HTTP/1.1\r\nHost: localhost\r\n\r\n";
    for (int i = 0; i < 100; i++) {
        uint8_t junk[4096];
        const hki_hello welcome = {.uid = 5, .token = TOKEN, .from = 1, .welcome = 1};
        const hki_hello other = {.uid = 5, .token = TOKEN, .from = 1, .key = 77};
        hki_random(junk, sizeof junk);
        if (i % 4 == 1) memcpy(junk, http, sizeof http);
        if (i % 4 > 1) hki_hello_pack(i % 4 == 2 ? &welcome : &other, junk);
        const int fd = dial();
        say(fd, junk, sizeof junk);
        assert_false(hear(fd, junk, 1));
        assert_null(w.tcp->links);
        hki_close(fd);
    }
}

/* The keys of those who wait are not in a forked child. It closes what it has of them, and nothing
 * else. */
static void a_forked_child_closes_its_copies(void **state)
{
    const int fd = dial();
    say(fd, "x", 1);
    while (!w.tcp->door->n)
        w.end->ops->progress(w.end);
    const bool had_input = fcntl(STDIN_FILENO, F_GETFD) >= 0;
    const pid_t child = fork();
    if (child == 0) {
        w.end->ops->forked(w.end);
        const bool has_input = fcntl(STDIN_FILENO, F_GETFD) >= 0;
        _exit(has_input != had_input || fcntl(w.tcp->door->pending[0].fd, F_GETFD) >= 0);
    }
    assert_int_equal(exit_code(child), 0);
    hki_close(fd);
}

#define TEST(f) cmocka_unit_test_setup_teardown(f, open_end, close_end)

int main(void)
{
    const struct CMUnitTest tests[] = {
        TEST(who_knows_the_key_comes_in),
        TEST(a_reverse_connection_needs_the_key_and_a_known_peer),
        TEST(each_byte_counts),
        TEST(a_repetition_stays_out),
        TEST(who_means_another_rank_is_sent_away),
        TEST(who_proves_nothing_hears_nothing),
        TEST(who_comes_after_the_job_is_not_let_in),
        TEST(a_handshake_that_outlasts_its_job_is_refused),
        TEST(who_guesses_the_token_is_sent_away),
        TEST(few_wait_at_the_door),
        TEST(who_knows_the_key_keeps_its_place),
        TEST(nonsense_is_not_answered),
        TEST(a_forked_child_closes_its_copies),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
