/* SPDX-License-Identifier: Apache-2.0
 * hk_comm_dump: a blocked rank, a rank on another host, and bad arguments. */
#include "processes.h"

#include <hocket/unstable/flight_record.h>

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

static bool dump_shows(const hk_comm *comm, const char *expected, int out)
{
    char text[DUMP_BYTES] = "";
    for (const double deadline = now() + HANG_S; now() < deadline; sched_yield())
        if (dump(comm, text) && strstr(text, expected)) return true;
    say(out, "%s", text);
    return false;
}

/* Rank 1 sends only after its dumps have shown rank 0 waiting in the receive. */
static int dump_around_receive(int rank, int ranks, int out)
{
    float value = 0;
    hk_comm *comm = join(out), *reversed;
    if (hk_comm_split(comm, 0, -rank, &reversed) || hk_barrier(reversed, NULL, NULL)) return FAILED;
    if (rank == 0) {
        if (hk_recv(&value, 1, HK_F32, 0, reversed, NULL, NULL) ||
            !dump_shows(reversed, "rank 1: outside hocket, last operation #1\n", out))
            return FAILED;
    } else if (!dump_shows(reversed, "rank 1: recv #1 f32[1] step 0 of 1, waits for rank 0", out) ||
               !dump_shows(comm, "rank 0: on another communicator, recv #1 f32[1]", out) ||
               hk_send(&value, 1, HK_F32, 1, reversed, NULL, NULL)) {
        return FAILED;
    }
    return hk_comm_destroy(reversed) || hk_comm_destroy(comm) ? FAILED : FINE;
}

static void follows_a_receive_on_a_split_communicator(void **state)
{
    world w;
    start(&w, 2, dump_around_receive);
    finish(&w);
    expect(&w, 1, FINE, NULL);
    expect(&w, 0, FINE, NULL);
}

static void reuses_entries_of_destroyed_communicators(void **state)
{
    hk_comm *comm, *copy;
    char text[DUMP_BYTES];
    assert_int_equal(hk_comm_create_local(&comm, 1), HK_OK);
    for (int i = 0; i <= 32 * HK_FLIGHT_COMMS; i++) {
        assert_int_equal(hk_comm_dup(comm, &copy), HK_OK);
        assert_true(dump(copy, text));
        assert_string_equal(text, "rank 0: outside hocket, last operation #0\n");
        assert_int_equal(hk_barrier(copy, NULL, NULL), HK_OK);
        assert_int_equal(hk_comm_destroy(copy), HK_OK);
    }
    assert_int_equal(hk_comm_destroy(comm), HK_OK);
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
        cmocka_unit_test(follows_a_receive_on_a_split_communicator),
        cmocka_unit_test(reuses_entries_of_destroyed_communicators),
        cmocka_unit_test(lists_ranks_of_other_hosts),
        cmocka_unit_test(rejects_bad_arguments),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
