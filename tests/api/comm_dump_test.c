/* SPDX-License-Identifier: Apache-2.0
 * hk_comm_dump: a blocked rank, a rank on another host, and bad arguments. */
#include "processes.h"

#include <sched.h>

enum { DUMP_BYTES = 512, HANG_S = 30 };

static bool dump(const hk_comm *comm, char text[DUMP_BYTES])
{
    int ends[2];
    if (pipe(ends)) return false;
    const hk_status status = hk_comm_dump(comm, ends[1]);
    close(ends[1]);
    const ssize_t length = read(ends[0], text, DUMP_BYTES - 1);
    close(ends[0]);
    text[length > 0 ? length : 0] = 0;
    return status == HK_OK;
}

/* Rank 1 joins the all-reduce only after its dump has shown rank 0 waiting there. */
static int dump_blocked_peer(int rank, int ranks, int out)
{
    char text[DUMP_BYTES] = "";
    float values[7] = {0};
    hk_comm *comm = join(out);
    if (!dump(comm, text) || strstr(text, "another host")) return FAILED;
    if (hk_barrier(comm, NULL, NULL)) return FAILED;
    const double deadline = now() + HANG_S;
    while (rank == 1 && now() < deadline &&
           !(strstr(text, "f32[7]") && strstr(text, "for rank 1"))) {
        if (!dump(comm, text)) return FAILED;
        sched_yield();
    }
    say(out, "%s", text);
    if (hk_all_reduce(values, values, 7, HK_F32, HK_SUM, comm, NULL, NULL)) return FAILED;
    return hk_comm_destroy(comm) ? FAILED : FINE;
}

static void shows_who_waits_for_whom(void **state)
{
    world w;
    start(&w, 2, dump_blocked_peer);
    finish(&w);
    expect(&w, 0, FINE, NULL);
    expect(&w, 1, FINE, "rank 0: all_reduce #2 f32[7] step ");
    expect(&w, 1, FINE, ", waits for rank 1\nrank 1: ");
}

static int dump_on_own_host(int rank, int ranks, int out)
{
    set("HOCKET_HOST_KEY", rank);
    hk_comm *comm = join(out);
    return hk_comm_dump(comm, out) || hk_comm_destroy(comm) ? FAILED : FINE;
}

static void lists_ranks_of_other_hosts(void **state)
{
    world w;
    start(&w, 2, dump_on_own_host);
    finish(&w);
    expect(&w, 0, FINE, "rank 0: outside hocket, last operation #0\n");
    expect(&w, 0, FINE, "rank 1: on another host\n");
    expect(&w, 1, FINE, "rank 0: on another host\n");
}

static int dump_to_bad_descriptor(int rank, int ranks, int out)
{
    hk_comm *comm = join(out);
    say(out, "%s", hk_status_name(hk_comm_dump(comm, -1)));
    return hk_barrier(comm, NULL, NULL) || hk_comm_destroy(comm) ? FAILED : FINE;
}

static void rejects_bad_arguments(void **state)
{
    world w;
    start(&w, 1, dump_to_bad_descriptor);
    finish(&w);
    expect(&w, 0, FINE, "HK_SYSTEM");
    assert_int_equal(hk_comm_dump(NULL, STDOUT_FILENO), HK_INVALID);
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(shows_who_waits_for_whom),
        cmocka_unit_test(lists_ranks_of_other_hosts),
        cmocka_unit_test(rejects_bad_arguments),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
