/* SPDX-License-Identifier: Apache-2.0
 * Posting never blocks, and long queues keep the order of tags, buffers and events. */
#include "processes.h"

enum { PENDING = 3000, LENGTH = 8 }; /* longer than a message that goes with its announcement */

static int32_t data[2][PENDING][LENGTH];
static hk_request *requests[3 * PENDING];
static size_t posted;
static hk_comm *comm;

static void post(bool send, int32_t *x, int peer, int tag, hk_event *after)
{
    hk_options o = HK_OPTIONS_INIT;
    o.tag = tag;
    o.after = &after;
    o.after_count = after != NULL;
    hk_request **request = &requests[posted++];
    REQUIRE((send ? hk_send(x, LENGTH, HK_I32, peer, comm, &o, request)
                  : hk_recv(x, LENGTH, HK_I32, peer, comm, &o, request)) == HK_OK);
}

static void wait_for_all(void)
{
    REQUIRE(hk_wait_all(requests, posted) == HK_OK);
    posted = 0;
}

static void reset(void)
{
    for (int i = 0; i < PENDING; i++) {
        data[0][i][0] = i;
        data[1][i][0] = -1;
    }
}

/* Both ranks post all operations of one direction first. Receives take the tags in reverse. */
static void exchange(int peer, bool sends_first, int tag_step)
{
    reset();
    for (int i = 0; i < 2 * PENDING; i++) {
        const int k = i % PENDING, reverse = tag_step ? PENDING - 1 - k : k;
        if ((i < PENDING) == sends_first)
            post(true, data[0][k], peer, k * tag_step, NULL);
        else
            post(false, data[1][reverse], k % 3 ? peer : HK_ANY_SOURCE, reverse * tag_step, NULL);
    }
    wait_for_all();
    REQUIRE(memcmp(data[0], data[1], sizeof data[0]) == 0);
}

/* Rank 1 receives, returns and overwrites each buffer, with PENDING operations in between. Rank 0
 * offers the second value first. */
static void reuse_buffers(int rank)
{
    static int32_t zeros[LENGTH];
    reset();
    for (int i = 0; rank == 1 && i < 3 * PENDING; i++)
        post(i / PENDING == 1, data[1][i % PENDING], 0, i / PENDING, NULL);
    REQUIRE(hk_barrier(comm, NULL, NULL) == HK_OK);
    for (int i = 0; rank == 0 && i < PENDING; i++) {
        post(true, zeros, 1, 2, NULL);
        post(true, data[0][i], 1, 0, NULL);
        post(false, data[1][i], 1, 1, NULL);
    }
    wait_for_all();
    for (int i = 0; i < PENDING; i++)
        REQUIRE(data[1][i][0] == (rank ? 0 : i));
}

/* Nothing starts before the event, and each sum waits for the receive into its buffer. */
static void sum_after_an_event(int peer)
{
    hk_event *event = NULL;
    REQUIRE(hk_event_create(&event) == HK_OK);
    memset(data, 0, sizeof data);
    for (int i = 0; i < PENDING; i++) {
        post(true, data[0][i], peer, i, i % 2 ? NULL : event);
        post(false, data[1][i], peer, i, NULL);
    }
    for (int i = PENDING - 1; i >= 0; i--) {
        int32_t *x = data[1][i];
        REQUIRE(hk_all_reduce(x, x, 1, HK_I32, HK_SUM, comm, NULL, &requests[posted++]) == HK_OK);
    }
    reset();
    hk_event_record(event);
    wait_for_all();
    hk_event_destroy(event);
    for (int i = 0; i < PENDING; i++)
        REQUIRE(data[1][i][0] == 2 * i);
}

static int post_many(int rank, int ranks, int out)
{
    comm = join(out);
    for (int i = 0; i < 4; i++)
        exchange(1 - rank, i % 2, i / 2);
    reuse_buffers(rank);
    sum_after_an_event(1 - rank);
    hk_comm_destroy(comm);
    return FINE;
}

static void run_ranks(const char *transport)
{
    setenv("HOCKET_TRANSPORT", transport, 1);
    expect_job(2, post_many, FINE, NULL);
}

static void over_shared_memory(void **state) { run_ranks("auto"); }
static void over_tcp(void **state) { run_ranks(test_network()); }

int main(void)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(over_shared_memory),
        cmocka_unit_test(over_tcp),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
