/* SPDX-License-Identifier: Apache-2.0
 * hk_recv_max takes a message of any type and of any length up to its buffer's. */
#include "processes.h"

#define ROOM ((size_t)1 << 20)
#define UNTOUCHED 0xa5
#define PENDING 200 /* enough for the index of buffers */

static const size_t sizes[] = {0, 4, 64, 1000, 4096, 20000, 65536, 300000, ROOM};

static bool holds(const uint8_t *buffer, size_t bytes, uint8_t value)
{
    for (size_t i = 0; i < ROOM; i++)
        if (buffer[i] != (i < bytes ? value : UNTOUCHED)) return false;
    return true;
}

/* A barrier lets the first call's message arrive: an advance grant, or an announcement. */
static bool transfer(hk_comm *comm, uint8_t *buffer, size_t bytes, size_t room, int variant)
{
    const int rank = hk_comm_rank(comm);
    const bool is_first = rank == variant % 2;
    const uint8_t value = (uint8_t)(bytes % 97 + (size_t)variant);
    size_t received = SIZE_MAX;
    hk_request *request = NULL;
    memset(buffer, rank ? UNTOUCHED : value, ROOM);
    if (!is_first && hk_barrier(comm, NULL, NULL)) return false;
    const hk_status status = rank ? hk_recv_max(buffer, room / 2, HK_I16,
                                                variant == 2 ? HK_ANY_SOURCE : 0, &received, comm,
                                                NULL, &request)
                                  : hk_send(buffer, bytes / 4, HK_F32, 1, comm, NULL, &request);
    if (status || (is_first && hk_barrier(comm, NULL, NULL)) || hk_wait(&request)) return false;
    return !rank || (received == bytes && holds(buffer, bytes, value));
}

static int every_pair_of_sizes(int rank, int ranks, int out)
{
    static uint32_t buffer[ROOM / 4];
    hk_comm *comm = join(out);
    for (size_t room = 0; room < HKI_COUNT(sizes); room++)
        for (size_t sent = 0; sent <= room; sent++)
            for (int variant = 0; variant < 3; variant++)
                if (!transfer(comm, (uint8_t *)buffer, sizes[sent], sizes[room], variant)) {
                    say(out, "%zu into %zu, variant %d: ", sizes[sent], sizes[room], variant);
                    return say_error(out, comm);
                }
    return hk_comm_destroy(comm) ? FAILED : FINE;
}

static void shorter_messages_arrive(void **state)
{
    expect_survivors(2, every_pair_of_sizes, -1, NULL);
}

static void shorter_buffered_messages_arrive(void **state)
{
    setenv("HOCKET_EAGER_LIMIT", "32768", 1);
    expect_survivors(2, every_pair_of_sizes, -1, NULL);
    unsetenv("HOCKET_EAGER_LIMIT");
}

static int many_empty_messages(int rank, int ranks, int out)
{
    hk_comm *comm = join(out);
    hk_request *requests[PENDING];
    int32_t buffers[PENDING] = {0};
    for (int i = 0; i < PENDING && rank; i++)
        if (hk_recv_max(&buffers[i], 1, HK_I32, 0, NULL, comm, NULL, &requests[i])) return FAILED;
    if (hk_barrier(comm, NULL, NULL) || (rank && hk_wait_all(requests, PENDING))) return FAILED;
    for (int32_t i = 0; i < PENDING; i++)
        if (rank ? buffers[i] != i % 2 * i
                 : hk_send(&i, (size_t)i % 2, HK_I32, 1, comm, NULL, NULL))
            return say_error(out, comm);
    return hk_comm_destroy(comm) ? FAILED : FINE;
}

static void empty_messages_keep_their_order(void **state)
{
    expect_job(2, many_empty_messages, FINE, NULL);
}

static int too_long(int rank, int ranks, int out)
{
    hk_comm *comm = join(out);
    int32_t x[3] = {0};
    const hk_status status = rank ? hk_recv_max(x, 2, HK_I32, 0, NULL, comm, NULL, NULL)
                                  : hk_send(x, 3, HK_I32, 1, comm, NULL, NULL);
    say_error(out, comm);
    hk_comm_destroy(comm);
    return status == HK_MISMATCH ? FINE : FAILED;
}

static void a_longer_message_is_a_mismatch(void **state)
{
    expect_survivors(2, too_long, -1, "has 12 bytes, but the receive has room for 8");
}

int main(int argc, char **argv)
{
    if (argc > 1) cmocka_set_test_filter(argv[1]);
    setenv("HOCKET_DEBUG", "VERSION", 1);
    const struct CMUnitTest tests[] = {cmocka_unit_test(shorter_messages_arrive),
                                       cmocka_unit_test(shorter_buffered_messages_arrive),
                                       cmocka_unit_test(empty_messages_keep_their_order),
                                       cmocka_unit_test(a_longer_message_is_a_mismatch)};
    return cmocka_run_group_tests(tests, NULL, NULL);
}
