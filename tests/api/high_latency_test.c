/* SPDX-License-Identifier: Apache-2.0
 * The protocols of high-latency links, over loopback. tests/latency has real delays. */
#include "comm/comm.h"
#include "processes.h"

enum { CALLS = 40, MOST = 150000 };

/* Returns a copy of the communicator that takes its round trip for 20 ms. */
static hk_comm *distant_copy(hk_comm *comm)
{
    hk_comm *copy;
    for (int r = 0; r < hk_comm_ranks(comm); r++)
        comm->routes.peers[r]->latency_ns = 10000000;
    REQUIRE(!hk_comm_dup(comm, &copy) && copy->routes.shape.latency_ns);
    return copy;
}

static hk_comm *join_as_host(int rank, int out)
{
    set("HOCKET_HOST_KEY", rank);
    return join(out);
}

static int finish_rank(hk_comm *comm, hk_comm *copy)
{
    return hk_comm_destroy(copy) || hk_comm_destroy(comm) ? FAILED : FINE;
}

/* Mixes sums of one and two rounds with long ones. Every fifth call uses the result before it. */
static void issue_sums(hk_comm *comm, float (*data)[MOST], hk_request **requests)
{
    static const size_t counts[] = {9000, 2, 40000, 9001, MOST, 0, 30000};
    static const char *const wires[] = {"fp8", "off", "int4"};
    for (int k = 0; k < CALLS; k++)
        for (int i = 0; i < MOST; i++)
            data[k][i] = (float)((i + k) * (hk_comm_rank(comm) + 3) % 1009) / 7;
    for (size_t k = 0; k < CALLS; k++) {
        hk_options o = HK_OPTIONS_INIT;
        o.wire = wires[k % HKI_COUNT(wires)];
        REQUIRE(!hk_all_reduce(data[k - (k % 5 == 4)], data[k], counts[k % HKI_COUNT(counts)],
                               HK_F32, HK_SUM, comm, &o, &requests[k]));
    }
}

static int queued_body(int rank, int ranks, int out)
{
    static float near[CALLS][MOST], far[CALLS][MOST];
    hk_request *requests[2 * CALLS];
    hk_comm *comm = join_as_host(rank, out), *copy = distant_copy(comm);
    if (!rank) issue_sums(copy, far, requests);
    hki_lock_take(&copy->engine->lock);
    REQUIRE(rank || copy->tasks.in_transit > CALLS / 2);
    hki_lock_give(&copy->engine->lock);
    REQUIRE(!hk_barrier(comm, NULL, NULL));
    if (rank) issue_sums(copy, far, requests);
    issue_sums(comm, near, requests + CALLS);
    for (int k = 0; k < 2 * CALLS; k++)
        REQUIRE(!hk_wait(&requests[k]));
    REQUIRE(!memcmp((const void *)near, (const void *)far, sizeof near));
    return finish_rank(comm, copy);
}

static void queued_sums_have_the_bits_of_a_lan(void **state)
{
    for (int ranks = 2; ranks <= 4; ranks++)
        expect_job(ranks, queued_body, FINE, NULL);
}

static int death_body(int rank, int ranks, int out)
{
    static float data[CALLS][MOST];
    hk_request *requests[CALLS];
    hk_comm *comm = join_as_host(rank, out), *copy = distant_copy(comm);
    if (rank == 2) REQUIRE(!hk_all_reduce(data, data, 1, HK_F32, HK_SUM, comm, NULL, NULL));
    if (rank == 2) raise(SIGKILL);
    issue_sums(copy, data, requests);
    hk_all_reduce(&rank, &rank, 1, HK_F32, HK_SUM, comm, NULL, NULL);
    return say_status(copy, hk_wait(&requests[CALLS - 1]), out);
}

static void a_death_ends_calls_in_transit(void **state)
{
    expect_survivors(3, death_body, 2, "HK_PEER_LOST");
}

/* Every other message is shorter than its receive, and so needs a grant of its own. */
static int short_body(int rank, int ranks, int out)
{
    static int32_t data[CALLS][MOST];
    hk_request *requests[CALLS];
    size_t bytes[CALLS];
    hk_comm *comm = join_as_host(rank, out), *copy = distant_copy(comm);
    for (int k = 0; k < CALLS; k++) {
        if (k == CALLS / 2) REQUIRE(!hk_barrier(comm, NULL, NULL));
        data[k][MOST - 2] = rank ? -1 : k;
        if (rank)
            REQUIRE(!hk_recv_max(data[k], MOST, HK_I32, 0, &bytes[k], copy, NULL, &requests[k]));
        else
            REQUIRE(!hk_send(data[k], (size_t)(MOST - k % 2), HK_I32, 1, copy, NULL, &requests[k]));
    }
    for (int k = 0; k < CALLS; k++) {
        REQUIRE(!hk_wait(&requests[k]) && data[k][MOST - 2] == k);
        REQUIRE(!rank || bytes[k] == sizeof(int32_t) * (size_t)(MOST - k % 2));
    }
    return finish_rank(comm, copy);
}

static void posted_receives_may_be_too_long(void **state) { expect_job(2, short_body, FINE, NULL); }

int main(void)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(queued_sums_have_the_bits_of_a_lan),
        cmocka_unit_test(a_death_ends_calls_in_transit),
        cmocka_unit_test(posted_receives_may_be_too_long),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
