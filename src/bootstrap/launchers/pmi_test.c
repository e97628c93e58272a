/* SPDX-License-Identifier: Apache-2.0
 * Ranks under a mock PMI-1 server that, like the real ones, closes a session on `finalize`. */
#include "bootstrap/launchers/launch.h"
#include "launch_env.h"

#include <sys/socket.h>

enum { RANKS = 2, SERVER = 0, CLIENT = 1 };

static int sockets[RANKS][2];

static int open_sockets(void **state)
{
    for (int rank = 0; rank < RANKS; rank++)
        MUST(!socketpair(AF_UNIX, SOCK_STREAM, 0, sockets[rank]));
    return 0;
}

static int close_sockets(void **state)
{
    for (int rank = 0; rank < RANKS; rank++) {
        close(sockets[rank][SERVER]);
        close(sockets[rank][CLIENT]);
    }
    return 0;
}

/* Returns the next request of a rank, which must contain `expected`. */
static const char *receive(int rank, const char *expected)
{
    static char line[1024];
    const ssize_t bytes = read(sockets[rank][SERVER], line, sizeof line - 1);
    assert_true(bytes > 0);
    line[bytes] = 0;
    assert_non_null(strstr(line, expected));
    return line;
}

/* Sends two parts, so that the client may see a partial line. */
static void reply(int rank, const char *line)
{
    const size_t first = strlen(line) / 2, rest = strlen(line) - first;
    assert_int_equal(write(sockets[rank][SERVER], line, first), first);
    usleep(2000);
    assert_int_equal(write(sockets[rank][SERVER], line + first, rest), rest);
}

static void serve_init(int rank)
{
    receive(rank, "cmd=init pmi_version=1");
    reply(rank, "cmd=response_to_init rc=0 pmi_version=1 pmi_subversion=1\n");
    receive(rank, "cmd=get_my_kvsname\n");
    reply(rank, "cmd=my_kvsname kvsname=job\n");
}

static void serve_session(void)
{
    char result[1024];
    for (int rank = 0; rank < RANKS; rank++)
        serve_init(rank);
    const char *value = strstr(receive(0, "cmd=put kvsname=job "), " value=");
    snprintf(result, sizeof result, "cmd=get_result rc=0 msg=success%s", value);
    reply(0, "cmd=put_result rc=0\n");
    for (int rank = 0; rank < RANKS; rank++) {
        receive(rank, "cmd=barrier_in\n");
        reply(rank, "cmd=barrier_out\n");
        receive(rank, "cmd=get kvsname=job ");
        reply(rank, result);
        receive(rank, "cmd=finalize\n");
        reply(rank, "cmd=finalize_ack\n");
        shutdown(sockets[rank][SERVER], SHUT_RDWR);
    }
}

/* Starts a program that creates two communicators, or fails twice with `error`. */
static pid_t start(int rank, const char *variables, const char *error)
{
    const pid_t pid = fork();
    if (pid) return pid;
    char fd[16];
    snprintf(fd, sizeof fd, "%d", sockets[rank][CLIENT]);
    set_environment("PMI_SIZE=2,PMI_RANK=@", variables, rank ? "1" : "0");
    setenv("PMI_FD", fd, 1);
    hk_comm *comms[2] = {NULL, NULL};
    for (int i = 0; i < 2; i++) {
        const hk_status status = hk_comm_create_env(&comms[i], NULL);
        MUST(error ? status == HK_BOOT && strstr(hk_last_error(NULL), error) : !status);
    }
    for (int i = 0; i < 2 && !error; i++)
        MUST(!hk_barrier(comms[i], NULL, NULL) && !hk_comm_destroy(comms[i]));
    _exit(0);
}

static void expect_success(pid_t pid) { assert_int_equal(exit_code(pid), 0); }

/* The ranks' own listeners must not take the bootstrap port from the range. */
static void one_session_serves_all_communicators_and_programs(void **state)
{
    const char *tcp = "HOCKET_TRANSPORT=tcp,HOCKET_PORT_RANGE=31700-31799";
    for (int program = 0; program < 3; program++) {
        const pid_t pids[RANKS] = {start(0, tcp, NULL), start(1, tcp, NULL)};
        if (program == 0) serve_session();
        for (int rank = 0; rank < RANKS; rank++)
            expect_success(pids[rank]);
    }
}

static void a_closed_session_gets_advice(void **state)
{
    shutdown(sockets[0][SERVER], SHUT_RDWR);
    expect_success(start(0, "", "closed by MPI_Finalize or a wrapper. To bootstrap without"));
}

static void a_refusal_names_the_command(void **state)
{
    const pid_t pid = start(0, "", "unexpected answer to 'put'");
    serve_init(0);
    receive(0, "cmd=put");
    reply(0, "cmd=put_result rc=1\n");
    expect_success(pid);
}

static void the_barrier_times_out(void **state)
{
    const pid_t pid = start(1, "HOCKET_INIT_TIMEOUT=2", "did not reach the launcher's PMI barrier");
    serve_init(1);
    expect_success(pid);
}

static void a_malformed_value_is_refused(void **state)
{
    reply(1, "cmd=get_result rc=0 value=00ff\ncmd=finalize_ack\n");
    expect_success(start(1, "", "no valid address"));
}

#define TEST(name) cmocka_unit_test_setup_teardown(name, open_sockets, close_sockets)

int main(void)
{
    const struct CMUnitTest tests[] = {
        TEST(one_session_serves_all_communicators_and_programs),
        TEST(a_closed_session_gets_advice),
        TEST(a_refusal_names_the_command),
        TEST(the_barrier_times_out),
        TEST(a_malformed_value_is_refused),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
