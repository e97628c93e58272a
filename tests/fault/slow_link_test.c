/* SPDX-License-Identifier: Apache-2.0
 * Data of a finished call arrives over a slow link, however its sender ends. The link is the
 * loopback of a new network namespace, shaped by tc. */
#include "processes.h"

#include <sched.h>
#include <sys/socket.h>

#define BYTES 400000 /* 1.6 s on the link, and few enough for a socket's buffer */

typedef enum ending { DESTROY, SILENT_EXIT, ANNOUNCED_EXIT } ending;

static bool shaped;
static ending end;

/* Drops the unsent data of all sockets at exit, as Linux does with orphans after some minutes. */
static void reset_at_exit(void)
{
    const struct linger reset = {.l_onoff = 1};
    for (int fd = 3; fd < 256; fd++)
        setsockopt(fd, SOL_SOCKET, SO_LINGER, &reset, sizeof reset);
}

static bool succeeds(const char *command)
{
    const pid_t pid = fork();
    if (pid == 0) _exit(execl("/bin/sh", "sh", "-c", command, NULL));
    return exit_code(pid) == 0;
}

static int last_broadcast(int rank, int ranks, int out)
{
    static uint8_t data[BYTES];
    hk_comm *comm = join(out);
    memset(data, rank == 0, sizeof data);
    if (hk_barrier(comm, NULL, NULL) || hk_broadcast(data, data, BYTES, HK_U8, 0, comm, NULL, NULL))
        return say_error(out, comm);
    if (end == ANNOUNCED_EXIT) hk_announce_exit();
    if (end != SILENT_EXIT) reset_at_exit();
    if (end == DESTROY && hk_comm_destroy(comm)) return say_error(out, NULL);
    return memchr(data, 0, sizeof data) ? FAILED : FINE;
}

static void run(ending how)
{
    SKIP_IF(!shaped, "needs a network namespace (root) and tc");
    end = how;
    expect_job(2, last_broadcast, FINE, NULL);
}

static void sender_destroys(void **state) { run(DESTROY); }
static void sender_exits(void **state) { run(SILENT_EXIT); }
static void sender_announces_exit(void **state) { run(ANNOUNCED_EXIT); }

int main(void)
{
    const struct CMUnitTest tests[] = {cmocka_unit_test(sender_destroys),
                                       cmocka_unit_test(sender_exits),
                                       cmocka_unit_test(sender_announces_exit)};
    shaped = !unshare(CLONE_NEWNET) &&
             succeeds("ip link set lo mtu 1500 up && "
                      "echo 4096 2000000 4000000 > /proc/sys/net/ipv4/tcp_wmem && "
                      "tc qdisc add dev lo root tbf rate 2mbit burst 16kb latency 200ms");
    setenv("HOCKET_TRANSPORT", "tcp", 1);
    setenv("HOCKET_LOSSLESS", "off", 1);
    return cmocka_run_group_tests(tests, NULL, NULL);
}
