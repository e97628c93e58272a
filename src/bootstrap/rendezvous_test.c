/* SPDX-License-Identifier: Apache-2.0
 * The host's end of a rendezvous. The other ranks are sockets that the test writes to. */
#include "bootstrap/stream.h"

#include "bootstrap/handshake.h"
#include "os/os.h"
#include "test.h"

#include <signal.h>

#include <sys/resource.h>

enum { RANKS = 3, LIMIT_US = 20000000, IN_A_ROW = 64 /* accepted at once */ };

static int answered = -1;    /* the socket of the rank that is answered first */
static bool works_meanwhile; /* does the host work for others, too, once that has its answer? */

static bool work(void *arg)
{
    works_meanwhile = answered >= 0 && hki_poll_fd(answered, false, 0);
    return false;
}

static const hki_idle idle = {.call = work};

static hki_rendezvous_address address;
static hki_rendezvous *host;

static int start_with(hki_proof *proof, hki_idle meanwhile)
{
    int listening[2];
    if (hki_rendezvous_listen_new(&address, false, listening)) return 1;
    address.proof = proof;
    host = hki_rendezvous_host(listening, &address, RANKS, 0, meanwhile);
    return !host;
}

static int start(void **state) { return start_with(NULL, idle); }

/* Who comes by TCP must say something first, but needs no proof. */
static hki_proof no_secret = {.security = HKI_SECURITY_OFF};
static int start_for_others(void **state) { return start_with(&no_secret, idle); }

static int end(void **state)
{
    hki_rendezvous_close(host);
    return 0;
}

/* Sends the head of a rank and that much of its blob, which has one byte. */
static void say(int fd, uint32_t rank, uint32_t ranks, size_t bytes)
{
    const hki_handshake_head head = {.version = HKI_HANDSHAKE_VERSION,
                                     .kind = HKI_JOIN,
                                     .job = address.job,
                                     .rank = rank,
                                     .ranks = ranks,
                                     .bytes = 1};
    uint8_t frame[HKI_HANDSHAKE_HEAD + 1] = {0};
    hki_handshake_pack_head(&head, frame);
    assert_int_equal(hki_write_full(fd, frame, HKI_HANDSHAKE_HEAD + bytes, hki_now_us() + LIMIT_US),
                     0);
}

static int reach(uint32_t rank)
{
    char text[HKI_RENDEZVOUS_TEXT];
    const uint64_t until = hki_now_us() + LIMIT_US;
    hki_stream stream;
    assert_int_equal(hki_rendezvous_connect(&address, rank, idle, until, &stream, text), 0);
    return stream.fd;
}

static int come_with(uint32_t rank, size_t bytes)
{
    const int fd = reach(rank);
    say(fd, rank, RANKS, bytes);
    return fd;
}

static int come(uint32_t rank) { return come_with(rank, 1); }

static hk_status meet(char text[HKI_RENDEZVOUS_TEXT])
{
    uint8_t mine = 7, all[RANKS];
    return hki_rendezvous_all_gather(host, &mine, all, 1, hki_now_us() + LIMIT_US, text);
}

static void expect_round(hk_status status, const char *reason)
{
    char text[HKI_RENDEZVOUS_TEXT] = "";
    assert_int_equal(meet(text), status);
    assert_non_null(strstr(text, reason));
}

static void a_rank_that_goes_is_named_before_all_have_come(void **state)
{
    hki_close(come(2)); /* and rank 1 never comes */
    expect_round(HK_BOOT, "rank 2 left while the ranks were meeting");
}

static void who_goes_between_two_rounds_is_missed(void **state)
{
    const int first = come(1), second = come(2);
    expect_round(HK_OK, "");
    assert_false(hki_rendezvous_interrupted(host));
    hki_close(first);
    assert_true(hki_rendezvous_interrupted(host));
    expect_round(HK_BOOT, "rank 1 left while the ranks were meeting");
    hki_close(second);
}

static void who_goes_before_its_answer_is_missed_later(void **state)
{
    const int first = come(1);
    hki_close(come(2));
    expect_round(HK_OK, ""); /* rank 1 has its answer */
    expect_round(HK_BOOT, "rank 2 left while the ranks were meeting");
    hki_close(first);
}

/* Rank 1 may be silent only because it waits for rank 2. */
static void the_one_that_is_stopped_is_named(void **state)
{
    char text[HKI_RENDEZVOUS_TEXT];
    uint8_t mine = 7, all[RANKS];
    int how;
    const pid_t child = fork();
    if (!child) {
        come_with(2, 0);
        raise(SIGSTOP);
        _exit(0);
    }
    assert_int_equal(waitpid(child, &how, WUNTRACED), child);
    const int first = come_with(1, 0);
    assert_int_equal(hki_rendezvous_all_gather(host, &mine, all, 1, 0, text), HK_BOOT);
    assert_non_null(strstr(text, "does not respond (stopped?): rank 2 ("));
    hki_close(first);
    kill(child, SIGKILL);
    waitpid(child, NULL, 0);
}

/* A rank that has its answer goes on, and may soon ask whether the host is alive. On a busy machine
 * the host needs seconds for the answers to many ranks. */
static void the_host_works_between_answers(void **state)
{
    answered = come(1);
    const int second = come(2);
    expect_round(HK_OK, "");
    assert_true(works_meanwhile);
    hki_close(answered);
    hki_close(second);
    answered = -1;
}

static void nobody_listens_once_all_are_here(void **state)
{
    char text[HKI_RENDEZVOUS_TEXT];
    hki_stream stream;
    const int first = come(1), second = come(2);
    expect_round(HK_OK, "");
    assert_true(hki_rendezvous_connect(&address, 1, idle, hki_now_us(), &stream, text) < 0);
    hki_close(first);
    hki_close(second);
}

static int come_by_tcp(void)
{
    const int fd = hki_tcp_dial("127.0.0.1", address.port);
    assert_true(fd >= 0 && hki_poll_fd(fd, true, hki_now_us() + LIMIT_US));
    assert_int_equal(hki_tcp_connected(fd), 0);
    return fd;
}

/* It never says who it is. Without its first byte the kernel would hold it back. */
static int come_as_a_stranger(void)
{
    const int fd = come_by_tcp();
    assert_int_equal(hki_write_full(fd, "", 1, hki_now_us() + LIMIT_US), 0);
    return fd;
}

/* Rank 2 is behind as many strangers as are accepted at once. */
static void a_late_rank_hears_why_beside_strangers(void **state)
{
    int stranger[IN_A_ROW];
    const int wrong = reach(1);
    say(wrong, 1, 99, 1);
    for (int k = 0; k < IN_A_ROW; k++)
        stranger[k] = come_as_a_stranger();
    const int late = come_by_tcp();
    say(late, 2, RANKS, 1);
    expect_round(HK_BOOT, "one of 99 ranks");
    uint8_t answer[HKI_HANDSHAKE_HEAD];
    assert_int_equal(hki_read_full(late, answer, sizeof answer, hki_now_us()), 0);
    for (int k = 0; k < IN_A_ROW; k++)
        hki_close(stranger[k]);
    hki_close(wrong);
    hki_close(late);
}

static int ranks[RANKS]; /* their sockets, once they have come */
static struct rlimit usual;
static int all_accepted; /* the next descriptor, once the strangers have been accepted */

static int next_descriptor(void)
{
    const int fd = dup(STDERR_FILENO);
    hki_close(fd);
    return fd;
}

/* Once the strangers have been accepted, the ranks come, and no descriptor is left. */
static bool use_up_descriptors(void *arg)
{
    if (ranks[1] || next_descriptor() < all_accepted) return false;
    for (uint32_t r = 1; r < RANKS; r++)
        ranks[r] = come(r);
    const struct rlimit none = {.rlim_cur = (rlim_t)next_descriptor(), .rlim_max = usual.rlim_max};
    assert_int_equal(setrlimit(RLIMIT_NOFILE, &none), 0);
    return false;
}

static int start_short_of_descriptors(void **state)
{
    return getrlimit(RLIMIT_NOFILE, &usual) ||
           start_with(&no_secret, (hki_idle){.call = use_up_descriptors});
}

static void strangers_keep_no_descriptor_from_a_rank(void **state)
{
    char text[HKI_RENDEZVOUS_TEXT];
    int stranger[RANKS];
    for (int k = 0; k < RANKS; k++)
        stranger[k] = come_as_a_stranger();
    all_accepted = next_descriptor() + RANKS;
    const hk_status status = meet(text);
    setrlimit(RLIMIT_NOFILE, &usual);
    if (status) fail_msg("%s", text);
    for (int k = 0; k < RANKS; k++)
        hki_close(stranger[k]);
    for (uint32_t r = 1; r < RANKS; r++)
        hki_close(ranks[r]);
}

enum { ADMITTED = RANKS + 64, EXCESS = 3 };
static int unidentified[ADMITTED + EXCESS];
static int closed_by_root;

/* The ranks connect once the root has closed enough of the other connections. */
static bool await_evictions(void *arg)
{
    if (closed_by_root || !hki_poll_fd(unidentified[EXCESS - 1], false, 0)) return false;
    for (size_t k = 0; k < HKI_COUNT(unidentified); k++)
        closed_by_root += hki_poll_fd(unidentified[k], false, 0);
    for (uint32_t r = 1; r < RANKS; r++)
        ranks[r] = come(r);
    return false;
}

static int start_for_evictions(void **state)
{
    return start_with(&no_secret, (hki_idle){.call = await_evictions});
}

static void unidentified_connections_are_limited(void **state)
{
    for (size_t k = 0; k < HKI_COUNT(unidentified); k++)
        unidentified[k] = come_as_a_stranger();
    expect_round(HK_OK, "");
    assert_int_equal(closed_by_root, EXCESS);
    for (size_t k = 0; k < HKI_COUNT(unidentified); k++)
        hki_close(unidentified[k]);
    for (uint32_t r = 1; r < RANKS; r++)
        hki_close(ranks[r]);
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test_setup_teardown(a_rank_that_goes_is_named_before_all_have_come, start, end),
        cmocka_unit_test_setup_teardown(who_goes_between_two_rounds_is_missed, start, end),
        cmocka_unit_test_setup_teardown(who_goes_before_its_answer_is_missed_later, start, end),
        cmocka_unit_test_setup_teardown(the_one_that_is_stopped_is_named, start, end),
        cmocka_unit_test_setup_teardown(the_host_works_between_answers, start, end),
        cmocka_unit_test_setup_teardown(nobody_listens_once_all_are_here, start, end),
        cmocka_unit_test_setup_teardown(a_late_rank_hears_why_beside_strangers, start_for_others,
                                        end),
        cmocka_unit_test_setup_teardown(strangers_keep_no_descriptor_from_a_rank,
                                        start_short_of_descriptors, end),
        cmocka_unit_test_setup_teardown(unidentified_connections_are_limited, start_for_evictions,
                                        end),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
