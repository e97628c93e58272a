/* SPDX-License-Identifier: Apache-2.0
 * Healthy jobs survive paused ranks, their own suspension, and ranks that exit when done. */
#include "concurrent_cases.h"
#include "processes.h"

#include <sys/ptrace.h>

/* Longer than all grace periods of failure detection, so a false alarm has time to occur. */
#define STRAGGLE_US 700000

static int gate[2]; /* a pipe on which a rank waits for the test */

static void open_gate(void) { assert_int_equal(write(gate[1], "", 1), 1); }
static bool pass_gate(void) { return read(gate[0], &(char){0}, 1) == 1; }

static void await_text(int rank, const char *text)
{
    char line[700];
    do {
        hear(rank, line, sizeof line);
        if (!*line) fail_msg("rank %d ended without saying '%s'", rank, text);
    } while (!strstr(line, text));
}

static void expect_success(world *w)
{
    finish(w);
    expect_all(w, FINE, NULL);
}

/* ---- Pauses */

static hk_config config = HK_CONFIG_INIT;

/* Rank 0 waits in an all_reduce for rank 1, which waits for the test. */
static int gated_sum(int rank, int ranks, int out)
{
    hk_comm *comm;
    int32_t x = 1;
    dup2(out, STDERR_FILENO);
    TRY(NULL, hk_comm_create_env(&comm, &config));
    TRY(comm, hk_barrier(comm, NULL, NULL));
    say(out, "up\n");
    if (rank == 1 && !pass_gate()) return FAILED;
    TRY(comm, hk_all_reduce(&x, &x, 1, HK_I32, HK_SUM, comm, NULL, NULL));
    TRY(NULL, hk_comm_destroy(comm));
    return x == ranks ? FINE : FAILED;
}

static void start_gated(world *w, uint64_t timeout_us, uint64_t heartbeat_timeout_us)
{
    config.timeout_us = timeout_us;
    config.heartbeat_timeout_us = heartbeat_timeout_us;
    assert_int_equal(pipe2(gate, O_CLOEXEC), 0); /* each case is a process of its own */
    start(w, 2, gated_sum);
    await_text(0, "up\n");
    await_text(1, "up\n");
}

static void pause_is_logged_and_survived(void **state)
{
    world w;
    start_gated(&w, 0, 0);
    kill(w.pid[1], SIGSTOP);
    await_text(0, "is stopped: silent for");
    kill(w.pid[1], SIGCONT);
    open_gate();
    expect_success(&w);
    expect(&w, 0, FINE, "is back after");
}

static void expect_stopped_peer_fails(world *w, const char *text)
{
    siginfo_t info;
    waitid(P_PID, (id_t)w->pid[0], &info, WEXITED | WNOWAIT);
    kill(w->pid[1], SIGKILL);
    finish(w);
    expect(w, 0, FAILED, text);
}

static void config_field_fails_fast(void **state)
{
    world w;
    start_gated(&w, 0, 700000);
    kill(w.pid[1], SIGSTOP);
    expect_stopped_peer_fails(&w, "is stopped (by a signal");
}

static void timeout_names_a_rank_in_a_debugger(void **state)
{
    world w;
    start_gated(&w, 1500000, 0);
    const bool refused = ptrace(PTRACE_ATTACH, w.pid[1], NULL, NULL) != 0;
    if (refused) kill(w.pid[1], SIGSTOP);
    waitpid(w.pid[1], NULL, WUNTRACED);
    expect_stopped_peer_fails(&w, "which is stopped");
    SKIP_IF(refused, "ptrace is not permitted");
}

static void suspension_counts_toward_no_timeout(void **state)
{
    world w;
    start_gated(&w, 2000000, 2000000);
    kill(w.pid[1], SIGSTOP);
    usleep(300000);
    kill(w.pid[0], SIGSTOP);
    usleep(2100000);
    kill(w.pid[0], SIGCONT);
    usleep(100000);
    kill(w.pid[1], SIGCONT);
    open_gate();
    expect_success(&w);
}

/* ---- Exits */

static bool announces;
static int source; /* of rank 0's second receive */

/* Rank 1 does its part and ends without destroy. Rank 2 is a straggler in a gather and a send. */
static int worker_exits(int rank, int ranks, int out)
{
    hk_comm *comm = join(out);
    int32_t x = rank, all[3] = {0};
    TRY(comm, hk_barrier(comm, NULL, NULL));
    if (rank == 0) TRY(comm, hk_recv(all, 1, HK_I32, 1, comm, NULL, NULL));
    if (rank == 1) TRY(comm, hk_send(&x, 1, HK_I32, 0, comm, NULL, NULL));
    if (rank == 2) usleep(STRAGGLE_US);
    TRY(comm, hk_gather(&x, all, 1, HK_I32, 0, comm, NULL, NULL));
    if (rank == 1) {
        if (announces) hk_announce_exit();
        return FINE;
    }
    if (rank == 2) {
        usleep(STRAGGLE_US / 2);
        TRY(comm, hk_send(&x, 1, HK_I32, 0, comm, NULL, NULL));
    } else {
        TRY(comm, hk_recv(&x, 1, HK_I32, source, comm, NULL, NULL));
        if (x != 2 || all[1] != 1 || all[2] != 2) return FAILED;
    }
    TRY(NULL, hk_comm_destroy(comm));
    return FINE;
}

static body inner;

/* Reaps the rank at once, which hides its exit status. */
static int reaped(int rank, int ranks, int out)
{
    const pid_t pid = fork();
    alarm(60);
    if (pid == 0) _exit(inner(rank, ranks, out));
    return exit_code(pid);
}

static void run_worker_exits(body run, bool announced, int from)
{
    inner = worker_exits;
    announces = announced;
    source = from;
    expect_job(3, run, FINE, NULL);
}

static void exit_status_0_is_clean(void **state)
{
    run_worker_exits(worker_exits, false, HK_ANY_SOURCE);
}

static void announced_exit_is_clean(void **state) { run_worker_exits(reaped, true, HK_ANY_SOURCE); }
static void unknown_exit_spares_other_peers(void **state) { run_worker_exits(reaped, false, 2); }

/* Rank 1 ends, and rank 0 then receives from any source. The others wait for rank 0. */
static int receives_in_vain(int rank, int ranks, int out)
{
    hk_comm *comm = join(out);
    int32_t x;
    TRY(comm, hk_barrier(comm, NULL, NULL));
    if (rank == 1 && announces) hk_announce_exit();
    if (rank == 1) return FINE;
    const hk_status status = hk_recv(&x, 1, HK_I32, rank ? 0 : HK_ANY_SOURCE, comm, NULL, NULL);
    say(out, "%s", hk_last_error(comm));
    hk_comm_destroy(comm);
    return status == HK_PEER_LOST ? FINE : FAILED;
}

/* It fails if no peer is left, or if a peer may have crashed. */
static void receive_from_any_source_does_not_hang(void **state)
{
    world w;
    inner = receives_in_vain;
    for (int ranks = 2; ranks <= 3; ranks++) {
        announces = ranks == 2;
        start(&w, ranks, reaped);
        expect_success(&w);
        expect(&w, 0, FINE, "rank 1 (host");
    }
}

/* Rank 0 has ended before rank 1 receives the first of its broadcasts. */
static int late_receiver(int rank, int ranks, int out)
{
    hk_comm *comm = join(out);
    TRY(comm, hk_barrier(comm, NULL, NULL));
    if (rank == 1) usleep(STRAGGLE_US);
    for (int32_t k = 1; k <= 7; k++) {
        int32_t x = rank ? 0 : k;
        TRY(comm, hk_broadcast(&x, &x, 1, HK_I32, 0, comm, NULL, NULL));
        if (x != k) return FAILED;
    }
    if (rank == 1) TRY(NULL, hk_comm_destroy(comm));
    return FINE;
}

static void data_outlives_its_sender(void **state)
{
    inner = late_receiver;
    expect_job(2, reaped, FINE, NULL);
}

int main(int argc, char **argv)
{
    const struct CMUnitTest both[] = {cmocka_unit_test(pause_is_logged_and_survived),
                                      cmocka_unit_test(config_field_fails_fast),
                                      cmocka_unit_test(suspension_counts_toward_no_timeout),
                                      cmocka_unit_test(exit_status_0_is_clean),
                                      cmocka_unit_test(announced_exit_is_clean),
                                      cmocka_unit_test(unknown_exit_spares_other_peers),
                                      cmocka_unit_test(receive_from_any_source_does_not_hang),
                                      cmocka_unit_test(data_outlives_its_sender)};
    const struct CMUnitTest shm[] = {cmocka_unit_test(timeout_names_a_rank_in_a_debugger)};
    if (argc > 1) cmocka_set_test_filter(argv[1]);
    int failures = run_concurrently(both, HKI_COUNT(both));
    failures += run_concurrently(shm, HKI_COUNT(shm));
    setenv("HOCKET_TRANSPORT", test_network(), 1);
    return failures + run_concurrently(both, HKI_COUNT(both));
}
