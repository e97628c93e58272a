/* SPDX-License-Identifier: Apache-2.0
 * Under HK_SCOPE_PEER, a rank that ends fails only the operations that need it. */
#include "os/os.h"
#include "processes.h"

#include "sample.h"

#include <errno.h>
#include <poll.h>
#include <pthread.h>
#include <sys/syscall.h>

#define LARGE ((size_t)3 << 20)

typedef enum ending { KILLED, EXITS, FAILS, LEAVES, ENDINGS } ending;

static ending how;
static hk_status own_failure;
static bool shared_buffers;
static const size_t sizes[] = {8, 3000, 70000, LARGE};

static hk_comm *join_with_scope(int out)
{
    hk_comm *comm = join(out);
    REQUIRE(!hk_comm_set_failure_scope(comm, HK_SCOPE_PEER) && !hk_barrier(comm, NULL, NULL));
    await_all_ranks(hk_comm_ranks(comm));
    return comm;
}

static uint8_t *allocate(hk_comm *comm, int out)
{
    void *memory = NULL;
    REQUIRE(shared_buffers ? !hk_mem_alloc(comm, LARGE, &memory) : !!(memory = calloc(LARGE, 1)));
    return memory;
}

static bool is_loss(hk_status status) { return status == HK_PEER_LOST || status == HK_PEER_LEFT; }

static bool names(const hk_comm *comm, int rank)
{
    char text[32];
    snprintf(text, sizeof text, "rank %d (host", rank);
    return strstr(hk_last_error(comm), text);
}

static void end(hk_comm *comm, uint8_t *sent)
{
    if (how == KILLED) raise(SIGKILL);
    if (how == EXITS) hk_announce_exit();
    if (how == FAILS) hk_fail("a bad batch");
    if (how == LEAVES) hk_comm_leave(comm);
    if (how >= FAILS) memset(sent, 0xee, LARGE); /* the buffer is the caller's again */
    if (how == LEAVES) hk_comm_destroy(comm);
    if (how == LEAVES) usleep(1500000);
    _exit(FINE);
}

/* Exchanges a message with `peer`. With `ends`, this rank ends while both are in flight. */
static hk_status exchange(hk_comm *comm, int peer, unsigned round, uint8_t *const buffers[2],
                          bool ends, int out)
{
    const size_t bytes = sizes[round % HKI_COUNT(sizes)];
    const uint8_t value = (uint8_t)(round % 200 + 1);
    hk_request *requests[2] = {NULL, NULL};
    memset(buffers[0], value, bytes);
    hk_status status = hk_recv(buffers[1], bytes, HK_U8, peer, comm, NULL, &requests[1]);
    if (!status) status = hk_send(buffers[0], bytes, HK_U8, peer, comm, NULL, &requests[0]);
    if (ends) {
        hk_wait_for(&requests[0], 300);
        end(comm, buffers[0]);
    }
    const hk_status received = hk_wait(&requests[1]);
    const hk_status sent = hk_wait(&requests[0]);
    for (size_t i = 0; !received && i < bytes; i += 1 + i / 64)
        REQUIRE(buffers[1][i] == value);
    return status ? status : received ? received : sent;
}

/* Ranks 2 and 3 end at different times, while they exchange messages with ranks 0 and 1. */
static int two_clients_end(int rank, int ranks, int out)
{
    hk_comm *comm = join_with_scope(out);
    uint8_t *const buffers[] = {allocate(comm, out), allocate(comm, out)};
    const unsigned last_round = rank == 2 ? 3 : 10;
    for (unsigned round = 0; rank >= 2 && round <= last_round; round++)
        REQUIRE(!exchange(comm, rank - 2, round, buffers, round == last_round, out));
    int32_t token = -1;
    int source = -1;
    hk_options tagged = HK_OPTIONS_INIT;
    tagged.tag = 9;
    tagged.source = &source;
    hk_request *standing = NULL;
    hk_request *collective = NULL;
    uint8_t *const summed = allocate(comm, out);
    REQUIRE(!hk_recv(&token, 1, HK_I32, HK_ANY_SOURCE, comm, &tagged, &standing));
    REQUIRE(!hk_all_reduce(summed, summed, LARGE, HK_U8, HK_SUM, comm, NULL, &collective));
    hk_status status = HK_OK;
    for (unsigned round = 0; round < 16; round++) {
        if (!status) status = exchange(comm, rank + 2, round, buffers, false, out);
        REQUIRE(!status ? round < 12 : is_loss(status));
        REQUIRE(!exchange(comm, !rank, round, buffers, false, out));
    }
    REQUIRE(is_loss(hk_wait(&collective)) && is_loss(hk_barrier(comm, NULL, NULL)));
    for (int gone = 2; gone < ranks; gone++) {
        REQUIRE(is_loss(hk_recv(buffers[1], 1, HK_U64, gone, comm, &tagged, NULL)));
        REQUIRE(names(comm, gone));
        REQUIRE(is_loss(hk_send(buffers[0], 1, HK_U8, gone, comm, NULL, NULL)));
        REQUIRE(names(comm, gone));
    }
    const int32_t own = rank;
    REQUIRE(!hk_send(&own, 1, HK_I32, !rank, comm, &tagged, NULL) && !hk_wait(&standing));
    REQUIRE(token == !rank && source == !rank);
    if (rank == 0) REQUIRE(is_loss(hk_recv(&token, 1, HK_I32, HK_ANY_SOURCE, comm, NULL, NULL)));
    hk_comm_destroy(comm);
    return FINE;
}

static void run_on(const char *transport, body run, int ranks, int survivors)
{
    world w;
    setenv("HOCKET_TRANSPORT", transport, 1);
    run_world(&w, ranks, run);
    unsetenv("HOCKET_TRANSPORT");
    for (int r = 0; r < ranks; r++)
        expect(&w, r, r >= survivors && how == KILLED ? -SIGKILL : FINE, NULL);
}

static void survivors_go_on(void **state)
{
    for (unsigned k = 0; k < 3 * ENDINGS; k++) {
        how = (ending)(k % ENDINGS);
        shared_buffers = k / ENDINGS == 1;
        if (in_sample(k / ENDINGS, 3, how))
            run_on(k / ENDINGS == 2 ? "tcp" : "shm", two_clients_end, 4, 2);
    }
    shared_buffers = false;
}

/* Rank 2 ends before any rank has mapped its FIFOs or dialed it for a send. */
static int ends_before_first_use(int rank, int ranks, int out)
{
    hk_comm *comm = join_with_scope(out);
    uint8_t *const buffers[] = {allocate(comm, out), allocate(comm, out)};
    if (rank == 2) end(comm, buffers[0]);
    usleep(300000);
    for (unsigned round = 0; round < 4; round++) {
        REQUIRE(is_loss(exchange(comm, 2, round, buffers, false, out)));
        REQUIRE(!exchange(comm, !rank, round, buffers, false, out));
    }
    hk_comm_destroy(comm);
    return FINE;
}

static void a_peer_that_was_never_used(void **state)
{
    for (unsigned k = 0; k < 2 * ENDINGS; k++) {
        how = (ending)(k / 2);
        if (in_sample(k, 4, 7)) run_on(k % 2 ? "tcp" : "shm", ends_before_first_use, 3, 2);
    }
}

/* A send of a failed collective's output must not deliver what the buffer happens to hold. */
static int sends_a_failed_result(int rank, int ranks, int out)
{
    hk_comm *comm = join_with_scope(out);
    int32_t x = 1;
    hk_request *requests[2];
    if (rank == 2) {
        usleep(300000);
        raise(SIGKILL);
    }
    if (rank == 1) {
        REQUIRE(is_loss(hk_recv(&x, 1, HK_I32, 0, comm, NULL, NULL)));
    } else if (!hk_all_reduce(&x, &x, 1, HK_I32, HK_SUM, comm, NULL, &requests[0])) {
        REQUIRE(hk_send(&x, 1, HK_I32, 1, comm, NULL, &requests[1]) || hk_wait(&requests[1]));
    }
    hk_comm_destroy(comm);
    return FINE;
}

static void a_failed_result_is_not_sent(void **state)
{
    how = KILLED;
    run_on("shm", sends_a_failed_result, 3, 2);
}

/* Rank 0 leaves with a posted receive, after a broadcast that rank 1 calls late. */
static int leaves_after_a_broadcast(int rank, int ranks, int out)
{
    hk_comm *comm = join_with_scope(out);
    int32_t x = rank ? 0 : 42;
    int32_t never;
    hk_request *standing = NULL;
    if (rank == 1) usleep(700000);
    if (rank == 0) REQUIRE(!hk_recv(&never, 1, HK_I32, 1, comm, NULL, &standing));
    REQUIRE(!hk_broadcast(&x, &x, 1, HK_I32, 0, comm, NULL, NULL) && x == 42);
    if (rank == 0) REQUIRE(!hk_comm_leave(comm) && hk_wait(&standing) == HK_ABORTED);
    if (rank == 1) REQUIRE(hk_barrier(comm, NULL, NULL) == HK_PEER_LEFT && names(comm, 0));
    hk_comm_destroy(comm);
    return FINE;
}

static void leaving_delivers_finished_collectives(void **state)
{
    expect_survivors(2, leaves_after_a_broadcast, -1, NULL);
}

static bool await_end(int pid)
{
    const int fd = (int)syscall(SYS_pidfd_open, pid, 0);
    if (fd < 0) return errno == ESRCH; /* its parent has reaped it */
    const bool ended = poll(&(struct pollfd){.fd = fd, .events = POLLIN}, 1, 30000) == 1;
    close(fd);
    return ended;
}

/* Rank 0 fails after a broadcast, which rank 1 calls only after it has read the report. */
static int fails_after_a_broadcast(int rank, int ranks, int out)
{
    hk_comm *comm = join_with_scope(out);
    int32_t x = getpid();
    int32_t never;
    hk_request *standing = NULL;
    REQUIRE(!hk_broadcast(&x, &x, 1, HK_I32, 0, comm, NULL, NULL));
    if (rank == 1) {
        REQUIRE(await_end(x) && !hk_recv(&never, 1, HK_I32, 0, comm, NULL, &standing));
        usleep(50000); /* until hk_test is due to check its peers */
        hk_test(&standing, &(int){0});
    }
    x = rank ? 0 : 42;
    REQUIRE(!hk_broadcast(&x, &x, 1, HK_I32, 0, comm, NULL, NULL) && x == 42);
    if (rank == 0) end(comm, allocate(comm, out));
    REQUIRE(hk_barrier(comm, NULL, NULL) == HK_PEER_LOST && names(comm, 0));
    REQUIRE(strstr(hk_last_error(comm), "a bad batch") && hk_wait(&standing) == HK_PEER_LOST);
    hk_comm_destroy(comm);
    return FINE;
}

static void a_report_spares_finished_collectives(void **state)
{
    how = FAILS;
    run_on("shm", fails_after_a_broadcast, 2, 2);
    run_on("tcp", fails_after_a_broadcast, 2, 2);
}

/* Rank 1 dies after a large send that has not finished, and a buffered one that has. */
static int receives_after_the_death(int rank, int ranks, int out)
{
    hk_comm *comm = join_with_scope(out);
    uint8_t *buffer = allocate(comm, out);
    hk_request *requests[3];
    size_t bytes = 0;
    if (rank == 1) {
        REQUIRE(!hk_send(buffer, LARGE, HK_U8, 0, comm, NULL, &requests[0]));
        REQUIRE(!hk_send("end", 4, HK_U8, 0, comm, NULL, NULL));
        raise(SIGKILL);
    }
    hk_options other = HK_OPTIONS_INIT;
    other.tag = 1;
    REQUIRE(is_loss(hk_recv(buffer, 1, HK_U8, 1, comm, &other, NULL)));
    for (int k = 0; k < 3; k++) /* each waits for the buffer of the one before */
        REQUIRE(!hk_recv_max(buffer, LARGE, HK_U8, 1, &bytes, comm, NULL, &requests[k]));
    REQUIRE(is_loss(hk_wait(&requests[0])) && !hk_wait(&requests[1]));
    REQUIRE(is_loss(hk_wait(&requests[2])) && bytes == 4 && !memcmp(buffer, "end", 4));
    hk_comm_destroy(comm);
    return FINE;
}

static void a_lost_message_keeps_its_place(void **state)
{
    setenv("HOCKET_EAGER_LIMIT", "1K", 1);
    expect_survivors(2, receives_after_the_death, 1, NULL);
    unsetenv("HOCKET_EAGER_LIMIT");
}

static void *send_to_self(void *comm)
{
    usleep(400000);
    REQUIRE(!hk_send(&(int32_t){42}, 1, HK_I32, 0, comm, NULL, &(hk_request *){NULL}));
    return NULL;
}

static int outlasts_its_peer(int rank, int ranks, int out)
{
    hk_comm *comm = join_with_scope(out);
    int32_t x = getpid();
    hk_request *request;
    pthread_t thread;
    REQUIRE(!hk_broadcast(&x, &x, 1, HK_I32, 1, comm, NULL, NULL));
    if (rank == 1) return hk_comm_destroy(comm) ? FAILED : FINE;
    REQUIRE(await_end(x) && !hk_recv(&x, 1, HK_I32, HK_ANY_SOURCE, comm, NULL, &request));
    REQUIRE(hk_wait_for(&request, 400000) == HK_WAIT_EXPIRED);
    REQUIRE(!pthread_create(&thread, NULL, send_to_self, comm) && !hk_wait(&request) && x == 42);
    pthread_join(thread, NULL);
    REQUIRE(hk_recv(&x, 1, HK_I32, HK_ANY_SOURCE, comm, NULL, NULL) == HK_PEER_LEFT);
    return FINE;
}

static void any_source_waits_only_while_a_send_to_self_can_come(void **state)
{
    expect_survivors(2, outlasts_its_peer, -1, NULL);
}

/* Rank 0 expects a message more than the others send before they leave. */
static int waits_for_any_in_vain(int rank, int ranks, int out)
{
    hk_comm *comm = join(out);
    int32_t x[3] = {rank};
    hk_request *requests[3];
    size_t index;
    if (rank) return hk_send(x, 1, HK_I32, 0, comm, NULL, NULL) || hk_comm_destroy(comm);
    for (int k = 0; k < 3; k++)
        REQUIRE(!hk_recv(&x[k], 1, HK_I32, HK_ANY_SOURCE, comm, NULL, &requests[k]));
    REQUIRE(!hk_wait_any(requests, 3, &index) && !hk_wait_any(requests, 3, &index));
    REQUIRE(x[0] + x[1] == 3 && hk_wait_any(requests, 3, &index) == HK_PEER_LEFT);
    REQUIRE(strstr(hk_last_error(comm), "ranks 1, 2 have left"));
    REQUIRE(strstr(hk_last_error(comm), "recv #3 i32[1] from any rank"));
    hk_comm_destroy(comm);
    return FINE;
}

static void wait_any_fails_once_no_peer_can_send(void **state)
{
    expect_survivors(3, waits_for_any_in_vain, -1, NULL);
}

static int sets_other_flags(int rank, int ranks, int out)
{
    hk_comm *comm = join(out);
    int32_t x = 0;
    REQUIRE(hk_comm_set_flags(comm, 4) == HK_INVALID);
    REQUIRE(!hk_broadcast(&x, &x, 1, HK_I32, 0, comm, NULL, NULL));
    REQUIRE(!hk_comm_set_flags(comm, rank ? 0 : HK_SYNC_ROOTED));
    return say_status(comm, hk_broadcast(&x, &x, 1, HK_I32, 0, comm, NULL, NULL), out);
}

static void different_flags_are_a_mismatch(void **state)
{
    expect_survivors(2, sets_other_flags, -1, "HK_SYNC_ROOTED");
}

static unsigned sender_case;

static hk_status call_as_sender(hk_comm *comm)
{
    static const size_t counts[] = {0, 1, 0};
    int32_t x = 1;
    switch (sender_case) {
    case 0:
        return hk_broadcast(&x, &x, 1, HK_I32, 0, comm, NULL, NULL);
    case 1:
        return hk_reduce(&x, NULL, 1, HK_I32, HK_SUM, 1, comm, NULL, NULL);
    case 2:
        return hk_reduce_scatter_v(&x, NULL, counts, NULL, HK_I32, HK_SUM, comm, NULL, NULL);
    case 3:
        return hk_all_gather_v(&x, &x, counts + 1, NULL, HK_I32, comm, NULL, NULL);
    default:
        return hk_scan(&x, &x, 1, HK_I32, HK_SUM, comm, NULL, NULL);
    }
}

static int only_sends(int rank, int ranks, int out)
{
    hk_comm *comm = join_with_scope(out);
    int32_t pid = getpid();
    REQUIRE(!hk_broadcast(&pid, &pid, 1, HK_I32, 1, comm, NULL, NULL));
    if (rank == 1) end(comm, allocate(comm, out));
    REQUIRE(await_end(pid));
    REQUIRE(is_loss(call_as_sender(comm)));
    REQUIRE(names(comm, 1));
    hk_comm_destroy(comm);
    return FINE;
}

static void a_collective_that_only_sends_fails_too(void **state)
{
    for (unsigned k = 0; k < 20; k++) {
        how = k / 2 % 2 ? EXITS : KILLED;
        sender_case = k / 4;
        /* Every sample has a kill over TCP, which at first looks like a proxy's reset. */
        if (k != 1 && !in_sample(k, 4, sender_case)) continue;
        run_on(k % 2 ? "tcp" : "shm", only_sends, 2, 1);
    }
}

/* Rank 2 times out in a receive, or gets a message that is too long, and its process lives on. */
static int fails_by_itself(int rank, int ranks, int out)
{
    hk_comm *comm = join_with_scope(out);
    uint8_t *const buffers[] = {allocate(comm, out), allocate(comm, out)};
    hk_options brief = HK_OPTIONS_INIT;
    brief.timeout_us = own_failure == HK_TIMEOUT ? 100000 : 0;
    if (rank == 2) {
        REQUIRE(hk_recv(buffers[1], 1, HK_U8, 0, comm, &brief, NULL) == own_failure);
    } else if (rank == 0 && own_failure == HK_MISMATCH) {
        REQUIRE(hk_send(buffers[0], 2, HK_U8, 2, comm, NULL, NULL) == HK_MISMATCH);
    } else {
        REQUIRE(hk_recv(buffers[1], 1, HK_U8, 2, comm, NULL, NULL) == own_failure);
    }
    for (unsigned round = 0; rank < 2 && round < 4; round++)
        REQUIRE(!exchange(comm, !rank, round, buffers, false, out));
    hk_comm_destroy(comm);
    return FINE;
}

static void a_timeout_or_mismatch_ends_one_rank(void **state)
{
    for (int k = 0; k < 2; k++) {
        own_failure = k ? HK_MISMATCH : HK_TIMEOUT;
        expect_survivors(3, fails_by_itself, -1, NULL);
    }
}

/* Rank 1 has reported the death of rank 2 when it aborts, and its process lives on. */
static int aborts_after_a_death(int rank, int ranks, int out)
{
    hk_comm *comm = join_with_scope(out);
    uint8_t byte = 0;
    char name[64]; /* of a socket, by which rank 0 lets rank 1 go */
    snprintf(name, sizeof name, "hocket-scope-test-%d", (int)getppid());
    if (rank == 2) raise(SIGKILL);
    REQUIRE(hk_barrier(comm, NULL, NULL) == HK_PEER_LOST);
    if (rank == 1) {
        const int listener = hki_unix_listen(name, 1);
        REQUIRE(!hk_send(&byte, 1, HK_U8, 0, comm, NULL, NULL));
        REQUIRE(!hk_recv(&byte, 1, HK_U8, 0, comm, NULL, NULL));
        hk_comm_abort(comm);
        REQUIRE(hki_poll_fd(listener, false, hki_now_us() + 20000000));
    } else {
        REQUIRE(!hk_recv(&byte, 1, HK_U8, 1, comm, NULL, NULL));
        REQUIRE(!hk_send(&byte, 1, HK_U8, 1, comm, NULL, NULL));
        REQUIRE(hk_recv(&byte, 1, HK_U8, 1, comm, NULL, NULL) == HK_PEER_LEFT);
        REQUIRE(hki_unix_connect(name) >= 0);
    }
    hk_comm_destroy(comm);
    return FINE;
}

static void an_abort_after_a_death_ends_a_receive(void **state)
{
    expect_survivors(3, aborts_after_a_death, 2, NULL);
}

static int shrinks(int rank, int ranks, int out)
{
    hk_comm *comm = join_with_scope(out);
    hk_comm *next;
    int32_t x = 1;
    if (rank == 2) raise(SIGKILL);
    REQUIRE(hk_barrier(comm, NULL, NULL) == HK_PEER_LOST && !hk_comm_shrink(comm, 0, &next, NULL));
    REQUIRE(!hk_all_reduce(&x, &x, 1, HK_I32, HK_SUM, next, NULL, NULL) && x == 2);
    REQUIRE(hk_comm_destroy(comm) == HK_PEER_LOST);
    return hk_comm_destroy(next) ? FAILED : FINE;
}

static void it_can_still_shrink(void **state) { expect_survivors(3, shrinks, 2, NULL); }

static void an_unknown_scope_is_refused(void **state)
{
    hk_comm *comm;
    assert_int_equal(hk_comm_create_local(&comm, 1), HK_OK);
    assert_int_equal(hk_comm_set_failure_scope(comm, (hk_failure_scope)7), HK_INVALID);
    assert_non_null(strstr(hk_last_error(comm), "HK_SCOPE_PEER"));
    assert_int_equal(hk_comm_destroy(comm), HK_OK);
}

int main(int argc, char **argv)
{
    if (argc > 1) cmocka_set_test_filter(argv[1]);
    setenv("HOCKET_DEBUG", "VERSION", 0);
    setenv("HOCKET_TIMEOUT", "30", 1);
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(survivors_go_on),
        cmocka_unit_test(a_peer_that_was_never_used),
        cmocka_unit_test(a_failed_result_is_not_sent),
        cmocka_unit_test(leaving_delivers_finished_collectives),
        cmocka_unit_test(a_report_spares_finished_collectives),
        cmocka_unit_test(a_collective_that_only_sends_fails_too),
        cmocka_unit_test(a_timeout_or_mismatch_ends_one_rank),
        cmocka_unit_test(a_lost_message_keeps_its_place),
        cmocka_unit_test(any_source_waits_only_while_a_send_to_self_can_come),
        cmocka_unit_test(wait_any_fails_once_no_peer_can_send),
        cmocka_unit_test(different_flags_are_a_mismatch),
        cmocka_unit_test(an_abort_after_a_death_ends_a_receive),
        cmocka_unit_test(it_can_still_shrink),
        cmocka_unit_test(an_unknown_scope_is_refused)};
    return cmocka_run_group_tests(tests, NULL, NULL);
}
