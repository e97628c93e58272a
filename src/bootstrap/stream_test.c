/* SPDX-License-Identifier: Apache-2.0
 * Strangers at the port where ranks meet. This process is rank 0. A child does to its port what it
 * likes, and then comes as rank 1: the ranks meet all the same. */
#include "bootstrap/stream.h"

#include "base/wire.h"
#include "bootstrap/handshake.h"
#include "os/os.h"
#include "test.h"

#include <errno.h>
#include <sys/socket.h>

enum { LIMIT_US = 20000000, JOB = 0x5eed };

static bool no_work(void *arg) { return false; }

static const hki_idle idle = {.call = no_work};
static hki_rendezvous_address place;
static int listening[2];

/* Listens at a port that was free a moment ago, at all addresses. */
static int open_place(void **state)
{
    char text[HKI_RENDEZVOUS_TEXT];
    int r;
    do {
        if (hki_rendezvous_listen_new(&place, false, listening)) return 1;
        close_pair(listening);
        hki_rendezvous_at(&place, JOB, "localhost", place.port);
        r = hki_rendezvous_listen(&place, listening, text);
    } while (r == -EADDRINUSE);
    return r;
}

static uint64_t soon(void) { return hki_now_us() + LIMIT_US; }

static int dial(void)
{
    const int fd = hki_tcp_dial("127.0.0.1", place.port);
    MUST(fd >= 0 && hki_poll_fd(fd, true, soon()) && !hki_tcp_connected(fd));
    return fd;
}

/* As a rank of another host, where the local socket is not. */
static void come_as_rank_1(hki_proof *proof)
{
    char text[HKI_RENDEZVOUS_TEXT];
    const uint8_t mine = 1;
    uint8_t all[2] = {0};
    int error;
    *place.local = 0;
    place.proof = proof;
    hki_rendezvous *rdzv = hki_rendezvous_join(&place, 2, 1, idle, soon(), &error, text);
    MUST(rdzv && !hki_rendezvous_all_gather(rdzv, &mine, all, 1, soon(), text) && all[0] == 7);
}

/* secret: rank 0 and rank 1 have a secret file. */
static void meet_in_spite_of(void (*attack)(void), bool secret)
{
    hki_proof proof = {.security = secret ? HKI_DEFAULT : HKI_SECURITY_OFF,
                       .has_crypto = hki_crypto_load(),
                       .file = secret ? HKI_USER_SECRET : HKI_NO_SECRET,
                       .known = true,
                       .key = {secret}};
    char text[HKI_RENDEZVOUS_TEXT] = "";
    const uint8_t mine = 7;
    uint8_t all[2];
    SKIP_IF(secret && !hki_crypto_load(), "needs libcrypto");
    const pid_t child = fork();
    if (child == 0) {
        attack();
        come_as_rank_1(&proof);
        _exit(0);
    }
    place.proof = &proof;
    hki_rendezvous *rdzv = hki_rendezvous_host(listening, &place, 2, 0, idle);
    if (hki_rendezvous_all_gather(rdzv, &mine, all, 1, soon(), text)) fail_msg("%s", text);
    hki_rendezvous_close(rdzv);
    assert_int_equal(exit_code(child), 0);
    assert_int_equal(all[1], 1);
}

/* ---- The attacks */

/* Says that there are other ranks than rank 0 believes. The answer, if there is one, does not give
 * away what the job is called. */
static void claim_99_ranks(void)
{
    const hki_handshake_head join = {HKI_HANDSHAKE_VERSION, HKI_JOIN, JOB, 1, 99, 1, 0};
    uint8_t head[HKI_HANDSHAKE_HEAD];
    const int fd = dial();
    hki_handshake_pack_head(&join, head);
    MUST(!hki_write_full(fd, head, sizeof head, soon()));
    MUST(hki_read_full(fd, head, sizeof head, soon()) || hki_get64(head + 8) == 0);
    hki_close(fd);
}

/* More than may wait, each in the middle of its first word. They stay until the ranks have met. */
static void hold_many(void)
{
    for (int i = 0; i < 400; i++)
        MUST(!hki_write_full(dial(), "HBOT\2", 5, soon()));
}

/* The same, and each that is closed comes again, for as long as there is a port. */
static void hold_and_come_again(void)
{
    int fd[200];
    char byte;
    const pid_t rank = getpid();
    if (fork()) return;
    for (size_t i = 0; i < HKI_COUNT(fd); i++)
        fd[i] = -1;
    for (size_t i = 0; getppid() == rank; i = (i + 1) % HKI_COUNT(fd)) {
        if (fd[i] >= 0 && hki_sock_read(fd[i], &byte, 1) == 0) continue;
        hki_close(fd[i]);
        fd[i] = dial();
        hki_write_full(fd[i], "HBOT\2", 5, soon());
    }
    _exit(0);
}

static void talk_nonsense(void)
{
    static const char http[] = "GET / HTTP/1.1\r\nHost: localhost\r\n\r\n";
    uint8_t junk[4096];
    hki_handshake_head huge = {HKI_HANDSHAKE_VERSION, HKI_JOIN, JOB, 1, 2, UINT32_MAX, 0};
    for (int i = 0; i < 100; i++) {
        const int fd = dial();
        hki_random(junk, sizeof junk);
        if (i % 4 == 1) hki_handshake_pack_head(&huge, junk);
        if (i % 4 == 2) memcpy(junk, http, sizeof http);
        if (i % 4 == 3) hki_put32(junk, 0x544f4248);
        hki_write_full(fd, junk, sizeof junk, soon());
        hki_close(fd);
    }
}

/* Comes as rank 1 with another secret, and with none. */
static void guess(void)
{
    const uint8_t hello[HKI_NOISE_HELLO] = {'H', 'B',      'O', 'T', HKI_HANDSHAKE_VERSION,
                                            0,   HKI_PROVE};
    for (uint8_t k = 0; k < 20; k++) {
        const uint8_t key[HKI_KEY] = {k == 1 ? 77 : k}, secret[HKI_KEY] = {9};
        uint8_t one[HKI_NOISE_1], byte;
        hki_noise noise;
        const int fd = dial();
        hki_noise_dial(&noise, key, secret, hello, one);
        hki_noise_end(&noise);
        MUST(!hki_write_full(fd, one, sizeof one, soon()));
        MUST(hki_read_full(fd, &byte, 1, soon())); /* no answer */
        hki_close(fd);
    }
}

/* Only a rank that asks for it gets a refusal. */
static void guess_and_ask(void)
{
    hki_proof wrong = {.has_crypto = hki_crypto_load(),
                       .file = HKI_USER_SECRET,
                       .known = true,
                       .key = {77}};
    hki_dialer d = {.connect_us = LIMIT_US};
    hki_stream stream;
    MUST(hki_stream_dial(&stream, &d, hki_dialer_adopt(&d, dial()), &wrong, idle, soon(),
                         (char[HKI_RENDEZVOUS_TEXT]){0}) == -EKEYREJECTED);
}

/* ---- What somebody on the way can do to a proof */

enum { ONE = HKI_NOISE_1, TWO = HKI_NOISE_2, SENT = ONE + TWO + HKI_NOISE_3 };

typedef struct passage {
    uint8_t wire[SENT]; /* all that passes, in both directions */
    size_t change;      /* this byte is another one; SENT: none */
    size_t most;        /* then the connection is cut */
} passage;

typedef struct root_end {
    hki_acceptor *acceptor;
    hki_stream stream;
} root_end;

static void keep_socket(hki_pending *p, bool keeps_fd) {}

static root_end open_root(int fd)
{
    const root_end root = {hki_acceptor_new(1, keep_socket, NULL), {.fd = fd}};
    hki_acceptor_add(root.acceptor, fd);
    return root;
}

static void close_root(root_end *root, int fd[2])
{
    hki_acceptor_free(root->acceptor);
    hki_stream_close(&root->stream);
    hki_close(fd[0]);
}

static hki_reading let_in(root_end *root, hki_proof *proof)
{
    char refusal[HKI_RENDEZVOUS_TEXT];
    return hki_stream_accept(&root->stream, root->acceptor->pending, proof, refusal);
}

/* Carries bytes from..to of it to the host, as far as they come. */
static hki_reading carry(const passage *a, int fd, root_end *host, hki_proof *proof, size_t from,
                         size_t to)
{
    to = hki_min(to, a->most);
    if (from < to) assert_int_equal(hki_sock_write(fd, a->wire + from, to - from), to - from);
    if (to == a->most) shutdown(fd, SHUT_WR);
    return let_in(host, proof);
}

/* A rank proves itself to the host; true: it is let in. */
static bool prove(passage *a)
{
    hki_proof proof = {.has_crypto = hki_crypto_load(),
                       .file = HKI_USER_SECRET,
                       .known = true,
                       .key = {1}};
    const hki_handshake_head head = {.version = HKI_HANDSHAKE_VERSION, .kind = HKI_PROVE};
    uint8_t hello[HKI_NOISE_HELLO] = {0}, secret[HKI_KEY], answer[HKI_NOISE_ANSWER];
    hki_noise noise;
    hki_noise_keys keys;
    int fd[2];
    assert_int_equal(socketpair(AF_UNIX, SOCK_STREAM | SOCK_CLOEXEC | SOCK_NONBLOCK, 0, fd), 0);
    root_end host = open_root(fd[1]);
    hki_handshake_pack_head(&head, hello);
    hello[HKI_HANDSHAKE_HEAD] = true;
    hki_random(secret, sizeof secret);
    hki_noise_dial(&noise, proof.key, secret, hello, a->wire);
    if (a->change < ONE) a->wire[a->change] ^= 1;
    hki_reading r = carry(a, fd[0], &host, &proof, 0, ONE);
    bool in = r == HKI_READ_MORE && hki_sock_read(fd[0], a->wire + ONE, TWO) == TWO;
    if (a->change >= ONE && a->change < ONE + TWO) a->wire[a->change] ^= 1;
    in = in && hki_noise_finish(&noise, a->wire + ONE, answer, a->wire + ONE + TWO, &keys);
    hki_noise_end(&noise);
    if (a->change >= ONE + TWO && a->change < SENT) a->wire[a->change] ^= 1;
    if (in) r = carry(a, fd[0], &host, &proof, ONE + TWO, SENT);
    close_root(&host, fd);
    return in && r == HKI_READ_ALL;
}

static void each_byte_counts(void **state)
{
    passage a = {.change = SENT, .most = SENT};
    SKIP_IF(!hki_crypto_load(), "needs libcrypto");
    assert_true(prove(&a));
    for (a.change = 0; a.change < SENT; a.change++)
        assert_false(prove(&a));
    for (a.most = 0; a.most < SENT; a.most++)
        assert_false(prove(&a));
}

/* He sends again what a rank has sent, or what the host has answered. */
static void a_repetition_stays_out(void **state)
{
    hki_proof proof = {.has_crypto = hki_crypto_load(),
                       .file = HKI_USER_SECRET,
                       .known = true,
                       .key = {1}};
    passage a = {.change = SENT, .most = SENT};
    SKIP_IF(!proof.has_crypto, "needs libcrypto");
    assert_true(prove(&a));
    for (int reflect = 0; reflect < 2; reflect++) {
        int fd[2];
        uint8_t two[TWO];
        assert_int_equal(socketpair(AF_UNIX, SOCK_STREAM | SOCK_CLOEXEC | SOCK_NONBLOCK, 0, fd), 0);
        root_end host = open_root(fd[1]);
        assert_int_equal(carry(&a, fd[0], &host, &proof, 0, ONE), HKI_READ_MORE);
        assert_int_equal(hki_sock_read(fd[0], two, TWO), TWO);
        if (reflect) memcpy(a.wire + ONE + TWO, two + TWO - HKI_NOISE_3, HKI_NOISE_3);
        assert_int_equal(carry(&a, fd[0], &host, &proof, ONE + TWO, SENT), HKI_READ_GONE);
        close_root(&host, fd);
    }
}

/* This host has no libcrypto, and says so. Somebody who goes on to prove things for as long as he
 * is answered would keep it from everything else. */
static void who_does_not_listen_is_sent_away(void **state)
{
    hki_proof proof = {.security = HKI_SECURITY_OFF};
    const hki_handshake_head head = {.version = HKI_HANDSHAKE_VERSION, .kind = HKI_PROVE};
    uint8_t one[ONE] = {[HKI_HANDSHAKE_HEAD + 2] = HKI_SECURITY_OFF}, answer[HKI_HANDSHAKE_HEAD];
    int fd[2];
    assert_int_equal(socketpair(AF_UNIX, SOCK_STREAM | SOCK_CLOEXEC | SOCK_NONBLOCK, 0, fd), 0);
    root_end host = open_root(fd[1]);
    hki_handshake_pack_head(&head, one);
    assert_int_equal(hki_sock_write(fd[0], one, sizeof one), sizeof one);
    assert_int_equal(let_in(&host, &proof), HKI_READ_MORE);
    assert_int_equal(hki_sock_read(fd[0], answer, sizeof answer), sizeof answer);
    assert_int_equal(hki_sock_write(fd[0], one, sizeof one), sizeof one);
    assert_int_equal(let_in(&host, &proof), HKI_READ_GONE);
    close_root(&host, fd);
}

/* ---- The tests */

static void a_frame_may_exceed_the_socket_buffer(void **state)
{
    static uint8_t body[1 << 20], received[HKI_HANDSHAKE_HEAD + sizeof body];
    const hki_handshake_head head = {.bytes = sizeof body};
    const hki_noise_keys keys = {{1}, {1}};
    int fd[2];
    SKIP_IF(!hki_crypto_load(), "needs libcrypto");
    hki_random(body, sizeof body);
    assert_int_equal(socketpair(AF_UNIX, SOCK_STREAM | SOCK_CLOEXEC | SOCK_NONBLOCK, 0, fd), 0);
    const pid_t child = fork();
    hki_stream stream = {.fd = fd[!child], .seal = hki_seal_new_small(&keys)};
    if (!child) _exit(hki_stream_send(&stream, &head, body, idle, soon()) != 0);
    hki_close(fd[1]);
    assert_int_equal(hki_stream_read_full(&stream, received, sizeof received, idle, soon()), 0);
    assert_memory_equal(received + HKI_HANDSHAKE_HEAD, body, sizeof body);
    assert_int_equal(exit_code(child), 0);
    hki_stream_close(&stream);
}

static void a_wrong_key_is_refused(void **state) { meet_in_spite_of(guess_and_ask, true); }
static void a_wrong_number_of_ranks(void **state) { meet_in_spite_of(claim_99_ranks, false); }
static void many_slow_connections(void **state) { meet_in_spite_of(hold_many, true); }
static void many_without_a_secret(void **state) { meet_in_spite_of(hold_many, false); }
static void many_that_come_again(void **state) { meet_in_spite_of(hold_and_come_again, true); }
static void nonsense(void **state) { meet_in_spite_of(talk_nonsense, true); }
static void nonsense_without_a_secret(void **state) { meet_in_spite_of(talk_nonsense, false); }
static void other_secrets(void **state) { meet_in_spite_of(guess, true); }

#define TEST(f) cmocka_unit_test_setup(f, open_place)

int main(void)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(each_byte_counts),
        cmocka_unit_test(a_repetition_stays_out),
        cmocka_unit_test(who_does_not_listen_is_sent_away),
        cmocka_unit_test(a_frame_may_exceed_the_socket_buffer),
        TEST(a_wrong_key_is_refused),
        TEST(a_wrong_number_of_ranks),
        TEST(many_slow_connections),
        TEST(many_without_a_secret),
        TEST(many_that_come_again),
        TEST(nonsense),
        TEST(nonsense_without_a_secret),
        TEST(other_secrets),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
