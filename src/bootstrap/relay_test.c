/* SPDX-License-Identifier: Apache-2.0
 * The relay tree, with one process per rank on the loopback interface. */
#include "bootstrap/relay.h"
#include "bootstrap/stream.h"
#include "os/os.h"
#include "test.h"

#include <errno.h>
#include <sys/socket.h>
#include <sys/syscall.h>

enum { RANKS = 42, ROOT = 30, BLOB = 1000, ROUNDS = 2, TIMEOUT_US = 120000000 };
/* RELAY's parent is a relay too, and must not be blamed. CHILD is one of RELAY's children. */
enum { RELAY = ROOT + 9, CHILD = (ROOT + 9 * HKI_RELAY_FANOUT + 1) % RANKS };
typedef enum { NONE, CANNOT_LISTEN, UNREACHABLE, DIES_BEFORE_ACCEPTING, DIES_WITH_TABLE } fault;

typedef struct job {
    uint32_t ranks;
    bool local;  /* ranks connect over Unix sockets */
    fault fault; /* of RELAY */
} job;

/* Shared with the ranks. */
static struct result {
    hk_status status;
    bool relayed, tables_right, listens;
    size_t sent;
    char text[HKI_RENDEZVOUS_TEXT];
} * results;

static job current;
static uint32_t own_rank;
static bool joined_star;

static bool has_fault(fault f) { return own_rank == RELAY && current.fault == f; }

/* ---- These replace libc's functions, to count bytes, force TCP and inject the faults. */

ssize_t send(int fd, const void *buf, size_t n, int flags)
{
    if (has_fault(DIES_WITH_TABLE) && n > (size_t)2 * BLOB) _exit(0);
    const ssize_t sent = sendto(fd, buf, n, flags, NULL, 0);
    if (sent > 0) results[own_rank].sent += (size_t)sent;
    return sent;
}

int connect(int fd, __CONST_SOCKADDR_ARG addr, socklen_t len)
{
    int domain = 0;
    getsockopt(fd, SOL_SOCKET, SO_DOMAIN, &domain, &(socklen_t){sizeof domain});
    const bool refused = current.fault == UNREACHABLE && own_rank == CHILD && joined_star;
    errno = refused ? ECONNREFUSED : ENETDOWN;
    if (refused || (domain == AF_UNIX && !current.local)) return -1;
    return (int)syscall(SYS_connect, fd, addr, len);
}

int listen(int fd, int n)
{
    errno = EADDRNOTAVAIL;
    if (has_fault(CANNOT_LISTEN)) return -1;
    return (int)syscall(SYS_listen, fd, n);
}

int accept4(int fd, __SOCKADDR_ARG addr, socklen_t *len, int flags)
{
    if (has_fault(DIES_BEFORE_ACCEPTING)) _exit(0);
    return (int)syscall(SYS_accept4, fd, addr, len, flags);
}

static bool on_idle(void *unused) { return false; }

/* ---- The job */

static bool has_listener(void)
{
    int listens = 0;
    for (int fd = 3; fd < 256 && !listens; fd++)
        getsockopt(fd, SOL_SOCKET, SO_ACCEPTCONN, &listens, &(socklen_t){sizeof listens});
    return listens;
}

static uint8_t byte_at(size_t offset, int round)
{
    return (uint8_t)hki_mix(offset, (uint64_t)round);
}

static void run_rank(hki_rendezvous_address *address, const int listening[2], struct result *r)
{
    static uint8_t mine[BLOB], all[RANKS * BLOB];
    const hki_idle idle = {.call = on_idle};
    const uint64_t deadline_us = hki_now_us() + TIMEOUT_US;
    const uint32_t ranks = current.ranks;
    hki_proof proof = {0};
    hki_relay *relay;
    int error;
    MUST(!hki_proof_read(&proof, address, HKI_DEFAULT, r->text));
    address->proof = &proof;
    if (own_rank != ROOT) close_pair(listening);
    hki_rendezvous *star = own_rank == ROOT
                               ? hki_rendezvous_host(listening, address, ranks, ROOT, idle)
                               : hki_rendezvous_join(address, ranks, own_rank, idle, deadline_us,
                                                     &error, r->text);
    MUST(star);
    joined_star = true;
    r->status = hki_relay_open(&relay, star, ranks, own_rank, HKI_DEFAULT, idle, deadline_us,
                               r->text);
    r->relayed = relay;
    r->listens = has_listener();
    r->tables_right = true;
    for (int round = 0; round < ROUNDS && !r->status; round++) {
        for (size_t i = 0; i < BLOB; i++)
            mine[i] = byte_at((size_t)own_rank * BLOB + i, round);
        r->status = relay ? hki_relay_all_gather(relay, mine, all, BLOB, deadline_us, r->text)
                          : hki_rendezvous_all_gather(star, mine, all, BLOB, deadline_us, r->text);
        for (size_t i = 0; i < (size_t)ranks * BLOB; i++)
            r->tables_right &= all[i] == byte_at(i, round);
    }
    MUST(hki_now_us() < deadline_us);
    hki_relay_close(relay);
    hki_rendezvous_close(star);
}

static void run_job(job j)
{
    hki_rendezvous_address address;
    int listening[2];
    pid_t pids[RANKS];
    current = j;
    memset(results, 0, RANKS * sizeof *results);
    assert_int_equal(hki_rendezvous_listen_new(&address, false, listening), 0);
    for (uint32_t rank = 0; rank < j.ranks; rank++) {
        if ((pids[rank] = fork())) continue;
        own_rank = rank;
        run_rank(&address, listening, &results[rank]);
        _exit(0);
    }
    close_pair(listening);
    for (uint32_t rank = 0; rank < j.ranks; rank++)
        assert_int_equal(exit_code(pids[rank]), 0);
}

static void expect_tables(job j, bool relayed)
{
    run_job(j);
    for (uint32_t rank = 0; rank < j.ranks; rank++) {
        const struct result *r = &results[rank];
        if (r->status) fail_msg("rank %u: %s", rank, r->text);
        assert_true(r->tables_right);
        assert_int_equal(r->relayed, relayed);
        assert_false(r->listens && j.ranks > HKI_RELAY_ABOVE);
        /* One more table's worth covers the headers, ids and tags. */
        if (relayed) assert_in_range(r->sent, 1, ROUNDS * (HKI_RELAY_FANOUT + 1) * j.ranks * BLOB);
    }
    if (!relayed) assert_true(results[ROOT].sent > (size_t)ROUNDS * (j.ranks - 1) * j.ranks * BLOB);
}

static void expect_failure(fault f, const char *suffix)
{
    char expected[80];
    snprintf(expected, sizeof expected, "rank %d%s", RELAY, suffix);
    run_job((job){.ranks = RANKS, .fault = f});
    for (uint32_t rank = 0; rank < RANKS; rank++) {
        const struct result *r = &results[rank];
        if (rank == RELAY) continue;
        assert_int_equal(r->status, HK_BOOT);
        if (!strstr(r->text, expected)) fail_msg("rank %u: %s", rank, r->text);
    }
}

/* ---- Cases */

static void bytes_sent_are_linear(void **state) { expect_tables((job){.ranks = RANKS}, true); }

static void bytes_sent_are_linear_with_a_secret_file(void **state)
{
    char path[] = "/tmp/hocket-relay-XXXXXX";
    SKIP_IF(!hki_sodium_get(), "needs libsodium");
    const int fd = mkstemp(path);
    assert_true(dprintf(fd, "%s\n", "9f2c41d07be35a68c1f4029d7e6b53a8d40c17f9") > 0);
    close(fd);
    setenv("HOCKET_SECRET_FILE", path, 1);
    expect_tables((job){.ranks = HKI_RELAY_ABOVE + 1}, true);
    setenv("HOCKET_SECRET_FILE", "off", 1);
    unlink(path);
}

static void small_and_local_jobs_use_the_star(void **state)
{
    expect_tables((job){.ranks = HKI_RELAY_ABOVE}, false);
    expect_tables((job){.ranks = RANKS, .local = true}, false);
}

static void a_relay_that_cannot_listen_selects_the_star(void **state)
{
    expect_tables((job){.ranks = RANKS, .fault = CANNOT_LISTEN}, false);
}

static void all_ranks_name_a_dead_relay(void **state)
{
    expect_failure(DIES_BEFORE_ACCEPTING, " left");
    expect_failure(DIES_WITH_TABLE, " left");
}

static void an_unreachable_relay_selects_the_star(void **state)
{
    expect_tables((job){.ranks = RANKS, .fault = UNREACHABLE}, false);
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(bytes_sent_are_linear),
        cmocka_unit_test(bytes_sent_are_linear_with_a_secret_file),
        cmocka_unit_test(small_and_local_jobs_use_the_star),
        cmocka_unit_test(a_relay_that_cannot_listen_selects_the_star),
        cmocka_unit_test(all_ranks_name_a_dead_relay),
        cmocka_unit_test(an_unreachable_relay_selects_the_star),
    };
    results = map_shared(RANKS * sizeof *results);
    setenv("HOCKET_SOCKET_IFNAME", "lo", 1);
    setenv("HOCKET_SECRET_FILE", "off", 1);
    return cmocka_run_group_tests(tests, NULL, NULL);
}
