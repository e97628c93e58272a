/* SPDX-License-Identifier: Apache-2.0
 * A daemon closes descriptors 0 to 2. What it then prints must not reach hocket's memory or
 * sockets. */
#include "processes.h"

#include <errno.h>

static void close_stdio(void)
{
    for (int fd = 0; fd <= STDERR_FILENO; fd++)
        close(fd);
}

static void use(hk_comm *comm)
{
    REQUIRE(!hk_barrier(comm, NULL, NULL));
    for (int fd = 0; fd <= STDERR_FILENO; fd++)
        REQUIRE(write(fd, "a warning", 9) < 0 && errno == EBADF);
    REQUIRE(!hk_barrier(comm, NULL, NULL));
}

static int daemon_rank(int rank, int ranks, int out)
{
    close_stdio();
    hk_comm *comm = join(out);
    hk_comm *copy;
    use(comm);
    close_stdio(); /* before the connections of another communicator */
    REQUIRE(!hk_comm_dup(comm, &copy));
    use(copy);
    return hk_comm_destroy(copy) || hk_comm_destroy(comm) ? FAILED : FINE;
}

static void writes_fail_as_without_hocket(void **state)
{
    expect_survivors(2, daemon_rank, -1, NULL);
}

int main(void)
{
    const struct CMUnitTest tests[] = {cmocka_unit_test(writes_fail_as_without_hocket)};
    return cmocka_run_group_tests(tests, NULL, NULL);
}
