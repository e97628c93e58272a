/* SPDX-License-Identifier: Apache-2.0
 *
 * What survivors say of a rank that is killed or stopped. */
#include "processes.h"

#include <poll.h>
#include <sched.h>
#include <sys/prctl.h>
#include <sys/syscall.h>

static size_t elements = 1000000;
static bool shared_buffers; /* that peers see */

/* All-reduces until something breaks, then says what. */
static int loop(int rank, int ranks, int out)
{
    hk_comm *comm = join(out);
    void *x = calloc(elements, sizeof(float)), *y = calloc(elements, sizeof(float));
    if (shared_buffers && (hk_mem_alloc(comm, elements * sizeof(float), &x) ||
                           hk_mem_alloc(comm, elements * sizeof(float), &y)))
        return FAILED;
    hk_status status = hk_barrier(comm, NULL, NULL);
    say(out, "up\n");
    while (!status)
        status = hk_all_reduce(x, y, elements, HK_F32, HK_SUM, comm, NULL, NULL);
    const hk_status again = hk_barrier(comm, NULL, NULL);
    say(out, "%s %s", hk_status_name(status), hk_last_error(comm));
    const double begin = now();
    hk_comm_destroy(comm);
    if (again != status || now() - begin > 2) return FAILED;
    return FINE;
}

/* The rank is process 1 of a container, and dies with the process that started it. */
static int loop_in_container(int rank, int ranks, int out)
{
    if (unshare(CLONE_NEWPID)) return FAILED;
    const pid_t pid = fork();
    if (pid == 0) {
        prctl(PR_SET_PDEATHSIG, SIGKILL);
        _exit(getpid() == 1 ? loop(rank, ranks, out) : FAILED);
    }
    return exit_code(pid);
}

static body each = loop; /* what each rank does */

static void kill_one(const char *transport, size_t n, int signal, int victim, const char *name)
{
    world w;
    char text[32];
    elements = n;
    setenv("HOCKET_TRANSPORT", transport, 1);
    start_and_hear(&w, 4, each);
    kill(w.pid[victim], signal);
    const double begin = now();
    if (signal == SIGSTOP) {
        for (int r = 0; r < 4; r++)
            if (r != victim) { /* the stopped one is waited for last */
                struct pollfd p = {.fd = pipes[r], .events = POLLIN};
                poll(&p, 1, 30000);
            }
        kill(w.pid[victim], SIGKILL);
    }
    finish(&w);
    unsetenv("HOCKET_TRANSPORT");
    snprintf(text, sizeof text, "rank %d (host", victim);
    expect_others(&w, victim, FINE, name);
    expect_others(&w, victim, FINE, text);
    print_message("%s, %zu elements: all said %s after %.2f s\n", transport, n, name,
                  now() - begin);
}

static void killed_over_shm(void **state)
{
    for (int k = 0; k < 4; k++)
        kill_one("shm", k % 2 ? 1000000 : 10, SIGKILL, k, "HK_PEER_LOST");
    shared_buffers = true; /* the dead rank may have been storing into memory of others, and they
                              reading its own */
    for (int k = 0; k < 8; k++)
        kill_one("shm", 1000000, SIGKILL, k % 4, "HK_PEER_LOST");
    shared_buffers = false;
}

static void killed_over_tcp(void **state)
{
    for (int k = 0; k < 4; k++)
        kill_one(test_network(), k % 2 ? 1000000 : 10, SIGKILL, k, "HK_PEER_LOST");
}

static void killed_in_containers(void **state)
{
    const pid_t pid = fork();
    if (pid == 0) _exit(unshare(CLONE_NEWPID) != 0);
    SKIP_IF(exit_code(pid), "needs root and PID namespaces");
    each = loop_in_container;
    kill_one("auto", 10, SIGKILL, 2, "HK_PEER_LOST");
    kill_one(test_network(), 10, SIGKILL, 1, "HK_PEER_LOST");
    each = loop;
}

static void stopped(void **state)
{
    setenv("HOCKET_TIMEOUT", "1", 1);
    setenv("HOCKET_ALGO", "ring", 1); /* where most ranks wait for one that waits itself */
    for (int k = 0; k < 4; k++) {
        if (in_sample(k, 4, 0)) kill_one(test_network(), 1000, SIGSTOP, k, "HK_TIMEOUT");
        if (in_sample(k, 4, 1)) kill_one("shm", 1000, SIGSTOP, k, "HK_TIMEOUT");
    }
    unsetenv("HOCKET_ALGO");
    unsetenv("HOCKET_TIMEOUT");
}

static void stopped_for_too_long(void **state)
{
    setenv("HOCKET_HEARTBEAT_TIMEOUT", "1s", 1); /* which a healthy rank meets on a busy machine */
    for (int k = 0; k < 2; k++) {
        if (!in_sample(k, 2, 2)) continue;
        kill_one(test_network(), 1000, SIGSTOP, k, "is stopped");
        kill_one("shm", 1000, SIGSTOP, 2 + k, "is stopped");
    }
    unsetenv("HOCKET_HEARTBEAT_TIMEOUT");
}

/* Rank 1 computes for twice as long as a rank may be silent. */
static int computes(int rank, int ranks, int out)
{
    hk_comm *comm = join(out);
    int32_t x = 1;
    const hk_status status = hk_barrier(comm, NULL, NULL);
    for (const double begin = now(); rank == 1 && now() < begin + 3;) {
    }
    if (status || hk_all_reduce(&x, &x, 1, HK_I32, HK_SUM, comm, NULL, NULL))
        return say_error(out, comm);
    hk_comm_destroy(comm);
    return x == ranks ? FINE : FAILED;
}

static void a_rank_that_computes_is_not_lost(void **state)
{
    setenv("HOCKET_HEARTBEAT_TIMEOUT", "1500ms", 1);
    setenv("HOCKET_TRANSPORT", test_network(), 1);
    expect_job(3, computes, FINE, "");
    unsetenv("HOCKET_TRANSPORT");
    unsetenv("HOCKET_HEARTBEAT_TIMEOUT");
}

static int test_ends[2]; /* a pipe that is closed then */

/* A child of the victim lives until the test ends, with copies of its descriptors: the death must
 * be seen all the same. */
static int dies_with_a_child(int rank, int ranks, int out)
{
    hk_comm *comm = join(out);
    int32_t x = 1;
    hk_barrier(comm, NULL, NULL);
    if (rank == 1) {
        if (fork() == 0) {
            char byte;
            close(test_ends[1]);
            _exit(read(test_ends[0], &byte, 1) != 0);
        }
        kill(getpid(), SIGKILL);
    }
    const hk_status status = hk_all_reduce(&x, &x, 1, HK_I32, HK_SUM, comm, NULL, NULL);
    say(out, "%s", hk_last_error(comm));
    return status == HK_PEER_LOST ? FINE : FAILED;
}

static void child_holds_descriptors(void **state)
{
    world w;
    for (int k = 0; k < 2; k++) {
        setenv("HOCKET_TRANSPORT", k ? test_network() : "auto", 1);
        assert_int_equal(pipe2(test_ends, O_CLOEXEC), 0);
        start(&w, 3, dies_with_a_child);
        close(pipes[1]); /* its child holds the other end */
        pipes[1] = open("/dev/null", O_RDONLY | O_CLOEXEC);
        finish(&w);
        expect_others(&w, 1, FINE, "rank 1 (host");
        close_pair(test_ends);
    }
    unsetenv("HOCKET_TRANSPORT");
}

static int heard[2]; /* a pipe: who hears of the death while rank 0 computes writes to it */

/* Rank 2 dies while rank 0 computes, and the others wait for rank 0. */
static int waits_for_another(int rank, int ranks, int out)
{
    hk_comm *comm = join(out), *second;
    char byte = 0;
    int32_t x = 1;
    if (hk_comm_dup(comm, &second) || hk_barrier(second, NULL, NULL)) return FAILED;
    if (rank == 2) kill(getpid(), SIGKILL);
    for (int k = 1; rank == 0 && k < ranks - 1; k++)
        if (read(heard[0], &byte, 1) != 1) return FAILED;
    const hk_status status = rank ? hk_recv(&x, 1, HK_I32, 0, comm, NULL, NULL)
                                  : hk_barrier(comm, NULL, NULL);
    say(out, "%s", hk_last_error(comm));
    if (rank && write(heard[1], &byte, 1) != 1) return FAILED;
    const hk_status also = hk_all_reduce(&x, &x, 1, HK_I32, HK_SUM, second, NULL, NULL);
    if (!strstr(hk_last_error(second), "rank 2 (host")) return FAILED;
    return status == HK_PEER_LOST && also == HK_PEER_LOST ? FINE : FAILED;
}

static void a_rank_that_computes_hides_no_death(void **state)
{
    assert_int_equal(pipe2(heard, O_CLOEXEC), 0);
    expect_survivors(4, waits_for_another, 2, "rank 2 (host");
    close_pair(heard);
}

/* Calls of every kind and length, and pauses between them. */
static int different_calls(int rank, int ranks, int out)
{
    enum { N = 300000 };
    static float x[N], y[N];
    hk_comm *comm = join(out);
    hk_status status = hk_barrier(comm, NULL, NULL);
    say(out, "up\n");
    for (int k = 0; !status; k++) {
        if (k % 16 == rank) usleep(300); /* a rank that computes */
        if (k % 4 == 0)
            status = hk_barrier(comm, NULL, NULL);
        else if (k % 4 == 3)
            status = hk_broadcast(x, x, 1000, HK_F32, k / 4 % ranks, comm, NULL, NULL);
        else
            status = hk_all_reduce(x, y, k % 4 == 1 ? 1 : N, HK_F32, HK_SUM, comm, NULL, NULL);
    }
    say_status(comm, status, out);
    return status == HK_PEER_LOST ? FINE : FAILED;
}

static void killed_at_any_time(void **state)
{
    world w;
    char text[32];
    for (int k = 0; k < rounds(10); k++) {
        const int ranks = k % 2 ? 6 : 4, victim = k * 7 % ranks;
        setenv("HOCKET_TRANSPORT", k % 2 ? test_network() : "auto", 1);
        start_and_hear(&w, ranks, different_calls);
        usleep((useconds_t)(k * 7919 % 5000)); /* any time */
        kill(w.pid[victim], SIGKILL);
        finish(&w);
        snprintf(text, sizeof text, "rank %d (host", victim);
        expect_others(&w, victim, FINE, text);
    }
    unsetenv("HOCKET_TRANSPORT");
}

/* Ranks connect when they first use a group: rank 0 has gone by then. */
static int uses_a_group_late(int rank, int ranks, int out)
{
    hk_comm *comm = join(out), *pair, *twin;
    int32_t x = 1;
    if (hk_comm_dup(comm, &twin)) return FAILED;
    if (rank < 2 && hk_comm_create_group(comm, (int[]){0, 1}, 2, 0, &pair)) return FAILED;
    if (hk_barrier(comm, NULL, NULL)) return FAILED;
    if (rank == 0) _exit(86);
    hk_comm *used = rank == 1 ? pair : twin;
    const double begin = now();
    const hk_status status = hk_all_reduce(&x, &x, 1, HK_I32, HK_SUM, used, NULL, NULL);
    say(out, "%s after %.1f s: %s", hk_status_name(status), now() - begin, hk_last_error(used));
    return status == HK_PEER_LOST && now() - begin < 10 ? FINE : FAILED;
}

/* Rank 2 dies. Rank 1 needs it in one communicator, and then ends without a word in the other,
 * where rank 0 waits for rank 1. */
static int ends_because_of_another(int rank, int ranks, int out)
{
    hk_comm *comm = join(out), *second;
    int32_t x = 1;
    if (hk_comm_dup(comm, &second) || hk_barrier(second, NULL, NULL)) return FAILED;
    if (rank == 2) kill(getpid(), SIGKILL);
    hk_comm *where = rank ? comm : second;
    const hk_status status = hk_recv(&x, 1, HK_I32, rank + 1, where, NULL, NULL);
    say(out, "%s", hk_last_error(where));
    return status == HK_PEER_LOST ? FINE : FAILED;
}

static void who_ends_because_of_a_death_is_not_blamed(void **state)
{
    expect_survivors(3, ends_because_of_another, 2, "rank 2 (host");
}

static int early; /* the rank that dies */

/* Rank `early` dies when no communicator is left, and the others create the next one. They try
 * again once they know it, and another process takes its rank. */
static int meets_again(int rank, int ranks, int out)
{
    hk_comm *comm;
    char byte;
    hk_comm_destroy(join(out));
    if (rank == early) {
        if (fork()) kill(getpid(), SIGKILL);
        for (int k = 1; k < ranks; k++)
            if (read(heard[0], &byte, 1) != 1) return FAILED;
    } else {
        const hk_status status = hk_comm_create_env(&comm, NULL);
        say(out, "%s", hk_last_error(NULL));
        if (status != HK_BOOT || write(heard[1], "", 1) != 1) return FAILED;
    }
    while (hk_comm_create_env(&comm, NULL)) { /* one that came late hears of the death twice */
    }
    return hk_comm_destroy(comm) ? FAILED : FINE;
}

static void who_died_before_is_not_waited_for(void **state)
{
    char text[32];
    assert_int_equal(pipe2(heard, O_CLOEXEC), 0);
    for (early = 0; early <= 2; early += 2) {
        snprintf(text, sizeof text, "of 4: rank %d (host", early);
        expect_survivors(4, meets_again, early, text);
    }
    close_pair(heard);
}

/* Rank 1 destroys its communicator and ends. Only then does rank 0 destroy its own. */
static int ends_early(int rank, int ranks, int out)
{
    hk_comm *comm = join(out);
    int32_t pid = getpid();
    if (hk_broadcast(&pid, &pid, 1, HK_I32, 1, comm, NULL, NULL)) return FAILED;
    if (rank == 0) {
        struct pollfd p = {.fd = (int)syscall(SYS_pidfd_open, pid, 0), .events = POLLIN};
        if (p.fd >= 0) poll(&p, 1, -1);
    }
    const hk_status status = hk_comm_destroy(comm);
    say(out, "%s", status ? hk_last_error(NULL) : "fine");
    return status ? FAILED : FINE;
}

static void who_ends_early_is_not_lost(void **state)
{
    expect_survivors(2, ends_early, -1, "fine");
}

static void a_group_is_used_after_a_death(void **state)
{
    world w;
    for (int k = 0; k < 2; k++) {
        setenv("HOCKET_TRANSPORT", k ? test_network() : "auto", 1);
        run_world(&w, 3, uses_a_group_late);
        expect(&w, 0, 86, NULL);
        expect_others(&w, 0, FINE, "rank 0 (host");
    }
    unsetenv("HOCKET_TRANSPORT");
}

int main(int argc, char **argv)
{
    if (argc > 1) cmocka_set_test_filter(argv[1]);
    setenv("HOCKET_DEBUG", "VERSION", 1);
    signal(SIGPIPE, SIG_IGN);
    const struct CMUnitTest tests[] = {cmocka_unit_test(killed_over_shm),
                                       cmocka_unit_test(killed_over_tcp),
                                       cmocka_unit_test(killed_in_containers),
                                       cmocka_unit_test(stopped),
                                       cmocka_unit_test(stopped_for_too_long),
                                       cmocka_unit_test(a_rank_that_computes_is_not_lost),
                                       cmocka_unit_test(child_holds_descriptors),
                                       cmocka_unit_test(a_rank_that_computes_hides_no_death),
                                       cmocka_unit_test(killed_at_any_time),
                                       cmocka_unit_test(a_group_is_used_after_a_death),
                                       cmocka_unit_test(who_died_before_is_not_waited_for),
                                       cmocka_unit_test(who_ends_early_is_not_lost),
                                       cmocka_unit_test(who_ends_because_of_a_death_is_not_blamed)};
    return cmocka_run_group_tests(tests, NULL, NULL);
}
