/* SPDX-License-Identifier: Apache-2.0
 * Eager and buffered sends (HOCKET_EAGER_LIMIT) between processes, over shared memory, TCP and
 * both. Mostly rank 0 sends to all others. */
#include "stages.h"

#include "task/p2p/p2p.h"

#include <sys/prctl.h>

enum { LIMIT = 64 << 10, LIMIT_COUNT = LIMIT / sizeof(int32_t), MAX_LIMIT = 1 << 20 };

static int32_t data[MAX_LIMIT / sizeof(int32_t)];

static void send_message(hk_comm *comm, int to, size_t count, long number, int out)
{
    fill_message(data, count, number);
    TRY(comm, hk_send(data, count, HK_I32, to, comm, NULL, NULL));
}

static void receive_message(hk_comm *comm, int from, size_t count, long number, int out)
{
    TRY(comm, hk_recv(data, count, HK_I32, from, comm, NULL, NULL));
    MUST(is_message(data, count, number));
}

/* Every rank sends to every other before it receives. */
static void exchange(hk_comm *comm, size_t count, int out)
{
    const int rank = hk_comm_rank(comm);
    const int ranks = hk_comm_ranks(comm);
    for (int k = 1; k < ranks; k++)
        send_message(comm, (rank + k) % ranks, count, rank, out);
    for (int k = 1; k < ranks; k++)
        receive_message(comm, (rank + k) % ranks, count, (rank + k) % ranks, out);
}

/* The total is many times the credit, so this also needs its return. */
static int head_to_head(int rank, int ranks, int out)
{
    static const size_t counts[] = {0, 1, 8, 9, 508, 509, 5000, LIMIT_COUNT, HKI_COUNT(data)};
    hk_comm *comm = join_placed(rank, MAX_LIMIT, out);
    for (int round = 0; round < 20; round++)
        for (size_t k = 0; k < HKI_COUNT(counts); k++)
            exchange(comm, counts[k], out);
    return destroy(comm, out);
}

static void ranks_may_all_send_before_they_receive(void **state)
{
    expect_everywhere(2, head_to_head, NULL);
}

/* ---- A receiver that comes late */

static long burst = 600; /* messages; this many take most of the credit */

static size_t burst_count(long number) { return number % 50 == 49 ? LIMIT_COUNT : 1000 - number; }

static void send_burst(hk_comm *comm, int out)
{
    for (long i = 0; i < burst; i++)
        for (int to = 1; to < hk_comm_ranks(comm); to++)
            send_message(comm, to, burst_count(i), i, out);
}

static void receive_burst(hk_comm *comm, int out)
{
    for (long i = 0; i < burst; i++)
        receive_message(comm, 0, burst_count(i), i, out);
}

static int receiver_computes(int rank, int ranks, int out)
{
    hk_comm *comm = join_placed(rank, LIMIT, out);
    if (rank == 0) {
        send_burst(comm, out);
        next_stage();
    } else {
        await_stage(1);
        receive_burst(comm, out);
    }
    return destroy(comm, out);
}

static int receiver_in_barrier(int rank, int ranks, int out)
{
    hk_comm *comm = join_placed(rank, LIMIT, out);
    if (rank == 0) send_burst(comm, out);
    TRY(comm, hk_barrier(comm, NULL, NULL));
    if (rank) receive_burst(comm, out);
    return destroy(comm, out);
}

static int receiver_polls(int rank, int ranks, int out)
{
    hk_request *request;
    hk_comm *comm = join_placed(rank, LIMIT, out);
    if (rank == 0) send_burst(comm, out);
    TRY(comm, hk_barrier(comm, NULL, &request));
    for (int done = 0; !done;)
        TRY(comm, hk_test(&request, &done));
    if (rank) receive_burst(comm, out);
    return destroy(comm, out);
}

static void sends_complete_while_the_receiver_polls(void **state)
{
    expect_everywhere(2, receiver_polls, NULL);
}

static void sends_complete_while_the_receiver_computes(void **state)
{
    expect_everywhere(2, receiver_computes, NULL);
}

static void sends_complete_while_the_receiver_is_in_a_barrier(void **state)
{
    expect_everywhere(2, receiver_in_barrier, NULL);
}

/* The receiver starts once the sender has used all its credit, and pauses now and then. Resident
 * memory also counts the allocator's overhead, which is largest for messages of this size. */
static int run_ahead(int rank, int ranks, int out)
{
    enum { COUNT = 8, WARM_UP = 100 };
    /* The sample is over three times what the credit allows. */
    const long messages = !full_tier() ? 40000 : INSTRUMENTED ? 100000 : 1000000;
    prctl(PR_SET_THP_DISABLE, 1, 0, 0, 0);
    const long fit = (long)(HKI_CREDIT_BYTES / hki_p2p_cost(COUNT * sizeof *data));
    hk_comm *comm = join_placed(rank, LIMIT, out);
    for (int i = 0; i < WARM_UP; i++)
        exchange(comm, COUNT, out);
    TRY(comm, hk_barrier(comm, NULL, NULL));
    const long before_kib = memory_kib("VmRSS:");
    while (rank && atomic_load(&shared->sent) < fit - WARM_UP)
        usleep(200);
    for (long i = 0; i < messages; i++) {
        if (rank == 0) {
            send_message(comm, 1, COUNT, i, out);
            atomic_store(&shared->sent, i + 1);
            continue;
        }
        if (i % 100000 == 0) usleep(30000);
        MUST(atomic_load(&shared->sent) - i <= fit);
        receive_message(comm, 0, COUNT, i, out);
    }
    const long grown_kib = memory_kib("VmHWM:") - before_kib;
    /* The next collective opens a connection, whose buffers must not count on a slower rank. */
    next_stage();
    await_stage(ranks);
    say(out, "%ld KiB", grown_kib);
    const long most_kib = (long)(rank ? HKI_CREDIT_BYTES * 17 / 16 : HKI_CREDIT_BYTES / 4) / 1024;
    return !INSTRUMENTED && grown_kib > most_kib ? FAILED : destroy(comm, out);
}

static void a_sender_cannot_get_a_million_messages_ahead(void **state)
{
    for (placement where = OVER_SHM; where <= OVER_TCP; where++) {
        world w;
        start_placed(&w, where, 2, run_ahead);
        expect_placed(&w, -1, NULL);
        print_message("%s: the sender grew by %s, the receiver by %s\n",
                      where == OVER_TCP ? "TCP" : "shared memory", w.said[0], w.said[1]);
    }
}

/* ---- Ranks that end */

static bool sender_destroys;

/* The receivers return credit to a rank that has gone. Their pauses let the progress thread and the
 * next call find that out. */
static int sender_ends_first(int rank, int ranks, int out)
{
    hk_comm *comm = join_placed(rank, LIMIT, out);
    if (rank == 0) {
        send_burst(comm, out);
        if (sender_destroys) return destroy(comm, out);
        hk_announce_exit();
        return FINE;
    }
    await_stage(1);
    for (long i = 0; i < burst; i++) {
        if (i % 250 == 0) usleep(60000);
        receive_message(comm, 0, burst_count(i), i, out);
    }
    return destroy(comm, out);
}

static void run_and_outlive_rank_0(body run, const char *text)
{
    for (placement where = OVER_SHM; where < PLACEMENTS; where++) {
        world w;
        start_placed(&w, where, 2, run);
        await_process(&w, 0, WEXITED);
        next_stage();
        expect_placed(&w, 0, text);
        expect(&w, 0, FINE, NULL);
    }
}

static void outlive_sender(bool destroys)
{
    sender_destroys = destroys;
    burst = 1;
    run_and_outlive_rank_0(sender_ends_first, NULL);
    burst = 600;
    run_and_outlive_rank_0(sender_ends_first, NULL);
}

static void messages_outlive_the_senders_communicator(void **state) { outlive_sender(true); }
static void messages_outlive_the_senders_process(void **state) { outlive_sender(false); }

/* Rank 1 returns credit and stops. Rank 0 then sends more and exits with the credit unread, which
 * resets a TCP connection while the last messages are still in rank 1's socket. */
static int exit_with_unread_credit(int rank, int ranks, int out)
{
    const long first = (long)(HKI_CREDIT_BATCH / hki_p2p_cost(LIMIT)) + 1;
    hk_comm *comm = join_placed(rank, LIMIT, out);
    for (long i = 0; i < first + 4; i++) {
        const size_t count = i < first ? LIMIT_COUNT : 100;
        if (i == first && rank == 0) await_stage(1);
        if (i == first && rank == 1) raise(SIGSTOP);
        (rank ? receive_message : send_message)(comm, !rank, count, i, out);
    }
    if (rank) return destroy(comm, out);
    hk_announce_exit();
    return FINE;
}

static void unread_credit_loses_no_message(void **state)
{
    for (int round = 0; round < rounds(6); round++) {
        world w;
        start_placed(&w, round % 2 ? OVER_TCP : OVER_SHM, 2, exit_with_unread_credit);
        await_process(&w, 1, WSTOPPED);
        next_stage();
        await_process(&w, 0, WEXITED);
        kill(w.pid[1], SIGCONT);
        expect_placed(&w, -1, NULL);
    }
}

static int stream(int rank, int ranks, int out)
{
    hk_comm *comm = join_placed(rank, LIMIT, out);
    hk_status status = HK_OK;
    for (long i = 0; !status; i++) {
        for (int to = 1; rank == 0 && to < ranks && !status; to++)
            status = hk_send(data, burst_count(i % 600), HK_I32, to, comm, NULL, NULL);
        if (rank) status = hk_recv(data, burst_count(i % 600), HK_I32, 0, comm, NULL, NULL);
        if (rank == ranks - 1 && i == 2000) raise(SIGKILL);
    }
    return say_status(comm, status, out);
}

static void a_killed_receiver_fails_the_sender(void **state)
{
    for (placement where = OVER_SHM; where < PLACEMENTS; where++) {
        world w;
        start_placed(&w, where, 2, stream);
        expect_placed(&w, w.ranks - 1, where == MIXED ? "rank 2 (host" : "rank 1 (host");
        expect_others(&w, w.ranks - 1, FINE, "HK_PEER_LOST");
    }
}

/* ---- Mismatches */

static int wrong_count(int rank, int ranks, int out)
{
    hk_comm *comm = join_placed(rank, LIMIT, out);
    if (rank == 0) {
        send_message(comm, ranks - 1, 3, 0, out);
        next_stage();
    }
    await_stage(1);
    const hk_status status = rank == ranks - 1 ? hk_recv(data, 2, HK_I32, 0, comm, NULL, NULL)
                                               : hk_barrier(comm, NULL, NULL);
    MUST(status == HK_MISMATCH);
    return say_status(comm, status, out);
}

static void a_mismatch_is_reported_on_all_ranks(void **state)
{
    expect_everywhere(2, wrong_count, "They differ in count");
}

static bool receives_wrongly;

/* The others make their only call after rank 0 has destroyed its communicator. */
static int outlived_mistake(int rank, int ranks, int out)
{
    hk_comm *comm = join_placed(rank, LIMIT, out);
    for (int to = 1; rank == 0 && to < ranks; to++)
        send_message(comm, to, 3, 0, out);
    if (rank == 0) return destroy(comm, out);
    await_stage(1);
    if (receives_wrongly)
        return say_status(comm, hk_recv(data, 2, HK_I32, 0, comm, NULL, NULL), out);
    const hk_status status = hk_comm_destroy(comm);
    say(out, "%s", hk_last_error(NULL));
    return status == HK_PEER_LEFT ? FINE : FAILED;
}

static void a_mismatch_is_reported_after_the_sender_has_left(void **state)
{
    receives_wrongly = true;
    run_and_outlive_rank_0(outlived_mistake, "They differ in count");
}

static void an_unreceived_message_is_reported_at_destroy(void **state)
{
    receives_wrongly = false;
    run_and_outlive_rank_0(outlived_mistake, "send #");
}

/* ---- Unmatched sends delay nothing else */

enum { UNMATCHED = 300 };
static size_t unmatched_count;
static size_t unmatched_limit;

static void post_unmatched(hk_comm *comm, hk_request **requests, int out)
{
    fill_message(data, unmatched_count, 7);
    for (int i = 0; i < UNMATCHED; i++)
        TRY(comm, hk_send(data, unmatched_count, HK_I32, 1, comm, NULL, &requests[i]));
}

static int match_and_destroy(hk_comm *comm, hk_request **requests, int out)
{
    if (hk_comm_rank(comm) == 0) TRY(comm, hk_wait_all(requests, UNMATCHED));
    for (int i = 0; hk_comm_rank(comm) == 1 && i < UNMATCHED; i++)
        receive_message(comm, 0, unmatched_count, 7, out);
    TRY(comm, hk_barrier(comm, NULL, NULL));
    return destroy(comm, out);
}

/* Rank 1 makes no call until rank 2 has all its messages. */
static int idle_neighbor(int rank, int ranks, int out)
{
    static int32_t large[1 << 20];
    hk_request *requests[UNMATCHED];
    hk_comm *comm = join_placed(rank, unmatched_limit, out);
    if (rank == 0) send_message(comm, 1, 1, 0, out); /* connects */
    if (rank == 1) receive_message(comm, 0, 1, 0, out);
    if (rank == 0) post_unmatched(comm, requests, out);
    for (int i = 0; rank != 1 && i < 3; i++) {
        if (rank == 0) fill_message(large, HKI_COUNT(large), i);
        TRY(comm, rank ? hk_recv(large, HKI_COUNT(large), HK_I32, 0, comm, NULL, NULL)
                       : hk_send(large, HKI_COUNT(large), HK_I32, 2, comm, NULL, NULL));
        MUST(is_message(large, HKI_COUNT(large), i));
    }
    if (rank == 2) next_stage();
    await_stage(1);
    return match_and_destroy(comm, requests, out);
}

static void sends_to_an_idle_rank_block_none_to_another(void **state)
{
    static const size_t counts[] = {500, 2048, LIMIT_COUNT};
    for (size_t k = 0; k < 2 * HKI_COUNT(counts); k++) {
        unmatched_count = counts[k / 2];
        unmatched_limit = k % 2 * LIMIT;
        if (in_sample(k + k / 2, 2, 0)) expect_everywhere(3, idle_neighbor, NULL);
    }
}

/* Eager payload takes several messages, and fills the socket. */
static void sends_to_an_idle_rank_block_none_with_small_buffers(void **state)
{
    unmatched_count = LIMIT_COUNT;
    unmatched_limit = 0;
    setenv("HOCKET_SLOT_BYTES", "32K", 1);
    setenv("HOCKET_SOCKBUF", "16K", 1);
    expect_everywhere(3, idle_neighbor, NULL);
    unsetenv("HOCKET_SLOT_BYTES");
    unsetenv("HOCKET_SOCKBUF");
}

/* Rank 1 posts its receives and stops, so neither it nor its progress thread reads the payload. */
static int stopped_neighbor(int rank, int ranks, int out)
{
    enum { COUNT = 1 << 20 };
    static int32_t unregistered[COUNT];
    int32_t *large = unregistered;
    hk_request *request = NULL;
    hk_comm *comm = join_placed(rank, unmatched_limit, out);
    if (getenv("REGISTERED")) TRY(comm, hk_mem_alloc(comm, sizeof unregistered, (void **)&large));
    if (rank == 0) send_message(comm, 1, LIMIT_COUNT, 0, out); /* connects */
    if (rank == 1) receive_message(comm, 0, LIMIT_COUNT, 0, out);
    if (rank == 1) TRY(comm, hk_recv(large, unmatched_count, HK_I32, 0, comm, NULL, &request));
    TRY(comm, hk_barrier(comm, NULL, NULL));
    if (rank == 1) raise(SIGSTOP);
    await_stage(1);
    if (rank == 0) fill_message(large, COUNT, 7);
    if (rank == 0) TRY(comm, hk_send(large, unmatched_count, HK_I32, 1, comm, NULL, &request));
    for (int i = 0; rank != 1 && i < 3; i++)
        TRY(comm, rank ? hk_recv(large, COUNT, HK_I32, 0, comm, NULL, NULL)
                       : hk_send(large, COUNT, HK_I32, 2, comm, NULL, NULL));
    if (rank == 0) kill((pid_t)atomic_load(&shared->sent), SIGCONT);
    TRY(comm, hk_wait(&request));
    MUST(is_message(large, rank == 1 ? unmatched_count : COUNT, 7));
    return destroy(comm, out);
}

static void sends_to_a_stopped_rank_block_none_to_another(void **state)
{
    static const struct {
        placement where;
        size_t count, limit;
        const char *variable, *value;
    } cases[] = {{OVER_SHM, LIMIT_COUNT, 0, "HOCKET_SINGLE_COPY", "off"},
                 {OVER_SHM, LIMIT_COUNT, LIMIT, "HOCKET_SINGLE_COPY", "off"},
                 {OVER_SHM, 1 << 20, 0, "HOCKET_SINGLE_COPY", "on"},
                 {OVER_SHM, 1 << 20, 0, "REGISTERED", "1"},
                 {OVER_TCP, 1 << 20, 0, "HOCKET_SOCKETS", "2"}};
    setenv("HOCKET_SOCKBUF", "256K", 1);
    for (size_t k = 0; k < HKI_COUNT(cases); k++) {
        world w;
        unmatched_count = cases[k].count;
        unmatched_limit = cases[k].limit;
        setenv(cases[k].variable, cases[k].value, 1);
        start_placed(&w, cases[k].where, 3, stopped_neighbor);
        unsetenv(cases[k].variable);
        await_process(&w, 1, WSTOPPED);
        atomic_store(&shared->sent, w.pid[1]);
        next_stage();
        await_process(&w, 0, WEXITED);
        kill(w.pid[1], SIGCONT);
        expect_placed(&w, -1, NULL);
    }
    unsetenv("HOCKET_SOCKBUF");
}

static int barriers_first(int rank, int ranks, int out)
{
    hk_request *requests[UNMATCHED];
    hk_comm *comm = join_placed(rank, unmatched_limit, out);
    if (rank == 0) post_unmatched(comm, requests, out);
    for (int i = 0; i < 20; i++)
        TRY(comm, hk_barrier(comm, NULL, NULL));
    return match_and_destroy(comm, requests, out);
}

/* Small socket buffers cannot hold even the eager ones. */
static void unmatched_sends_stall_no_barrier(void **state)
{
    unmatched_count = LIMIT_COUNT;
    for (size_t k = 0; k < 4; k++) {
        unmatched_limit = k % 2 * LIMIT;
        if (k == 2) setenv("HOCKET_SOCKBUF", "64K", 1);
        expect_everywhere(2, barriers_first, NULL);
    }
    unsetenv("HOCKET_SOCKBUF");
}

/* Each sender has its next message waiting at every receive. */
static int any_source(int rank, int ranks, int out)
{
    enum { EACH = 12 };
    hk_comm *comm = join_placed(rank, 0, out);
    for (int r = 1; r < ranks; r++) { /* connects */
        if (rank == r) send_message(comm, 0, 1, 0, out);
        if (rank == 0) receive_message(comm, r, 1, 0, out);
    }
    for (int i = 0; rank && i < EACH; i++) {
        hk_request *request = NULL;
        TRY(comm, hk_send(data, 1, HK_I32, 0, comm, NULL, &request));
        next_stage();
        TRY(comm, hk_wait(&request));
    }
    int source = -1;
    unsigned served = 0;
    hk_options options = HK_OPTIONS_INIT;
    options.source = &source;
    for (int i = 0; !rank && i < EACH * (ranks - 1); i++) {
        if (i < EACH) await_stage(ranks - 1 + i);
        MUST(i != EACH || served == (1U << ranks) - 2);
        TRY(comm, hk_recv(data, 1, HK_I32, HK_ANY_SOURCE, comm, &options, NULL));
        served |= 1U << source;
    }
    return destroy(comm, out);
}

static void receives_from_any_rank_starve_no_sender(void **state)
{
    expect_everywhere(4, any_source, NULL);
}

/* Rank 1's second receive waits for its buffer, long after rank 0 has left. */
static int receive_behind_a_slow_one(int rank, int ranks, int out)
{
    hk_comm *comm = join_placed(rank, LIMIT, out);
    if (rank == 2) {
        await_stage(1);
        usleep(300000); /* several checks of the peers */
    }
    if (rank == 1) {
        hk_request *slow = NULL;
        TRY(comm, hk_recv(data, 1, HK_I32, 2, comm, NULL, &slow));
        receive_message(comm, 0, 1, 0, out);
        TRY(comm, hk_wait(&slow));
    } else {
        send_message(comm, 1, 1, rank, out);
    }
    const int code = destroy(comm, out);
    if (rank == 0) next_stage();
    return code;
}

static void a_blocked_receive_does_not_miss_a_sender_that_has_left(void **state)
{
    expect_everywhere(3, receive_behind_a_slow_one, NULL);
}

static bool receiver_was_used;

/* A receiver that was used is still in hk_comm_destroy when the message arrives; else it is gone.
 */
static int send_to_a_leaving_rank(int rank, int ranks, int out)
{
    hk_comm *comm = join_placed(rank, LIMIT, out);
    if (receiver_was_used) TRY(comm, hk_barrier(comm, NULL, NULL));
    if (rank == 1) {
        hk_comm_destroy(comm);
        next_stage();
        return FINE;
    }
    if (receiver_was_used)
        usleep(100000);
    else
        await_stage(1);
    const hk_status sent = hk_send(data, 1, HK_I32, 1, comm, NULL, NULL);
    return hk_comm_destroy(comm) == HK_PEER_LEFT || sent == HK_PEER_LEFT ? FINE : FAILED;
}

static void a_message_to_a_leaving_local_rank_is_reported(void **state)
{
    for (int k = 0; k < 2; k++) {
        world w;
        receiver_was_used = k;
        start_placed(&w, OVER_SHM, 2, send_to_a_leaving_rank);
        expect_placed(&w, -1, NULL);
    }
}

/* ---- The setting */

static int disagree(int rank, int ranks, int out)
{
    set("HOCKET_EAGER_LIMIT", rank * 4096);
    return destroy(join(out), out);
}

static void ranks_must_agree_on_the_limit(void **state)
{
    expect_job(2, disagree, FAILED, "HOCKET_EAGER_LIMIT");
}

static void assert_invalid(const hk_config *config, const char *text)
{
    hk_comm *comm;
    if (hk_comm_create_local_config(&comm, 1, config) != HK_INVALID)
        fail_msg("accepted: %zu, %s", config->eager_limit, getenv("HOCKET_EAGER_LIMIT"));
    if (!strstr(hk_last_error(NULL), text)) fail_msg("%s", hk_last_error(NULL));
}

static void a_wrong_limit_is_named(void **state)
{
    static const char *const values[] = {"1048577", "2M", "-1", "many", "4x"};
    hk_config config = HK_CONFIG_INIT;
    for (size_t k = 0; k < HKI_COUNT(values); k++) {
        setenv("HOCKET_EAGER_LIMIT", values[k], 1);
        assert_invalid(&config, "HOCKET_EAGER_LIMIT");
    }
    unsetenv("HOCKET_EAGER_LIMIT");
    config.eager_limit = MAX_LIMIT + 1;
    assert_invalid(&config, "config.eager_limit is 1048577");
    config.eager_limit = SIZE_MAX;
    assert_invalid(&config, "config.eager_limit");
}

/* The fields beyond its size would be invalid, and the variable applies. */
static int old_config(int rank, int ranks, int out)
{
    hk_comm *comm;
    hk_config config = HK_CONFIG_INIT;
    config.size = offsetof(hk_config, heartbeat_timeout_us) + rank * sizeof(uint64_t);
    config.eager_limit = SIZE_MAX;
    setenv("HOCKET_EAGER_LIMIT", "64K", 1);
    TRY(NULL, hk_comm_create_env(&comm, &config));
    exchange(comm, LIMIT_COUNT, out);
    return destroy(comm, out);
}

static void a_config_without_the_field_still_works(void **state)
{
    expect_job(2, old_config, FINE, NULL);
}

static int derive(int rank, int ranks, int out)
{
    static const int members[] = {0, 1, 2};
    hk_comm *comm = join_placed(rank, LIMIT, out);
    hk_comm *derived[3];
    TRY(comm, hk_comm_dup(comm, &derived[0]));
    TRY(comm, hk_comm_split(comm, 0, -rank, &derived[1]));
    TRY(comm, hk_comm_create_group(comm, members, ranks, 0, &derived[2]));
    for (int k = 0; k < 3; k++) {
        exchange(derived[k], LIMIT_COUNT, out);
        TRY(NULL, hk_comm_destroy(derived[k]));
    }
    return destroy(comm, out);
}

static void derived_communicators_inherit_the_limit(void **state)
{
    expect_everywhere(2, derive, NULL);
}

int main(int argc, char **argv)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(ranks_may_all_send_before_they_receive),
        cmocka_unit_test(sends_complete_while_the_receiver_computes),
        cmocka_unit_test(sends_complete_while_the_receiver_is_in_a_barrier),
        cmocka_unit_test(sends_complete_while_the_receiver_polls),
        cmocka_unit_test(a_sender_cannot_get_a_million_messages_ahead),
        cmocka_unit_test(messages_outlive_the_senders_communicator),
        cmocka_unit_test(messages_outlive_the_senders_process),
        cmocka_unit_test(unread_credit_loses_no_message),
        cmocka_unit_test(a_killed_receiver_fails_the_sender),
        cmocka_unit_test(a_mismatch_is_reported_on_all_ranks),
        cmocka_unit_test(a_mismatch_is_reported_after_the_sender_has_left),
        cmocka_unit_test(an_unreceived_message_is_reported_at_destroy),
        cmocka_unit_test(sends_to_an_idle_rank_block_none_to_another),
        cmocka_unit_test(sends_to_an_idle_rank_block_none_with_small_buffers),
        cmocka_unit_test(sends_to_a_stopped_rank_block_none_to_another),
        cmocka_unit_test(unmatched_sends_stall_no_barrier),
        cmocka_unit_test(receives_from_any_rank_starve_no_sender),
        cmocka_unit_test(a_blocked_receive_does_not_miss_a_sender_that_has_left),
        cmocka_unit_test(a_message_to_a_leaving_local_rank_is_reported),
        cmocka_unit_test(ranks_must_agree_on_the_limit),
        cmocka_unit_test(a_config_without_the_field_still_works),
        cmocka_unit_test(derived_communicators_inherit_the_limit),
        cmocka_unit_test(a_wrong_limit_is_named),
    };
    if (argc > 1) cmocka_set_test_filter(argv[1]);
    return cmocka_run_group_tests(tests, NULL, NULL);
}
