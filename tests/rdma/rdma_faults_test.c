/* SPDX-License-Identifier: Apache-2.0
 * Faults of the RDMA device and network, injected by the mock libibverbs. */
#include "mock_verbs.h"
#include "rdma_support.h"

#include <dlfcn.h>
#include <sys/resource.h>

enum { COUNT = 150000 }; /* enough for an all_reduce algorithm with direct writes */

static mock_verbs_control *mock;
static const char *expected; /* in the error of every rank */

static void failing_body(member *s)
{
    int32_t value;
    CHECK(s, !sums_correctly(s, &value, 1, 1));
    CHECK(s, strstr(hk_last_error(s->comm), expected));
}

static void expect_failure(void (*body)(member *), const char *text)
{
    expected = text;
    with_transport(2, "ib", body);
}

static void sum_body(member *s)
{
    int32_t *data;
    OK(s, hk_mem_alloc(s->comm, COUNT * sizeof *data, (void **)&data));
    for (int i = 0; i < 3; i++)
        CHECK(s, sums_correctly(s, data, COUNT, i));
}

static void settings_reach_the_queue_pair(void **state)
{
    static const char *const settings[][2] = {
        {"HOCKET_IB_HCA", "^mock1"}, {"HOCKET_IB_TIMEOUT", "14"}, {"HOCKET_IB_RETRY_CNT", "3"},
        {"HOCKET_IB_SL", "5"},       {"HOCKET_IB_TC", "106"},     {"HOCKET_IB_PKEY", "1"}};
    with_transport(2, "ib", sum_body);
    assert_true(mock->timeout == 20 && mock->retry_count == 6 && mock->gid_index == 0);
    for (size_t i = 0; i < HKI_COUNT(settings); i++)
        setenv(settings[i][0], settings[i][1], 1);
    with_transport(2, "ib", sum_body);
    assert_true(mock->timeout == 14 && mock->retry_count == 3 && mock->gid_index == 3);
    assert_true(mock->service_level == 5 && mock->traffic_class == 106 && mock->pkey_index == 1);
    setenv("HOCKET_IB_GID_INDEX", "2", 1);
    with_transport(2, "ib", sum_body);
    assert_int_equal(mock->gid_index, 2);
    unsetenv("HOCKET_IB_GID_INDEX");
    for (size_t i = 0; i < HKI_COUNT(settings); i++)
        unsetenv(settings[i][0]);
}

static void any_ring_size_works(void **state)
{
    static const char *const shapes[][2] = {{"2", "16K"}, {"3", "4K"}, {"64", "20K"}};
    for (size_t i = 0; i < HKI_COUNT(shapes); i++) {
        setenv("HOCKET_SLOTS", shapes[i][0], 1);
        setenv("HOCKET_SLOT_BYTES", shapes[i][1], 1);
        with_transport(3, "ib", sum_body);
    }
    unsetenv("HOCKET_SLOTS");
    unsetenv("HOCKET_SLOT_BYTES");
}

static void an_inactive_port_is_refused(void **state)
{
    hk_comm *comms[2];
    setenv("HOCKET_IB_HCA", "mock1:2", 1);
    assert_int_equal(create_pair(comms), HK_SYSTEM);
    unsetenv("HOCKET_IB_HCA");
    assert_contains(hk_last_error(NULL),
                    "rank 0 cannot use RDMA: no active port among mock1:2: check the link");
}

static void a_blocked_network_names_device_and_gids(void **state)
{
    setenv("HOCKET_IB_HCA", "mock0", 1);
    mock->drop_packets = true;
    expect_failure(failing_body, "RDMA from mock0:1 (GID 3, 192.0.2.1) to GID 192.0.2.1: transport "
                                 "retry counter exceeded. Check that HOCKET_IB_HCA and");
    unsetenv("HOCKET_IB_HCA");
}

static void other_link_layer_body(member *s)
{
    hki_lock_take(&s->comm->engine->lock);
    if (s->rank) transport_of(s->comm)->device->port.attr.link_layer = HKI_IBV_LINK_LAYER_ETHERNET;
    hki_lock_give(&s->comm->engine->lock);
    pthread_barrier_wait(s->barrier);
    failing_body(s);
}

static void mixed_link_layers_are_refused(void **state)
{
    expect_failure(other_link_layer_body, "one port is InfiniBand and the other RoCE");
}

static void set_pin_limit(size_t bytes)
{
    struct rlimit limit;
    getrlimit(RLIMIT_MEMLOCK, &limit);
    limit.rlim_cur = bytes;
    mock->max_pinned = bytes;
    SKIP_IF(setrlimit(RLIMIT_MEMLOCK, &limit), "the hard `ulimit -l` is too low");
}

static void pin_limit_body(member *s)
{
    mock->max_pinned = 1;
    pthread_barrier_wait(s->barrier);
    failing_body(s);
}

static void unregistered_body(member *s)
{
    int32_t *data;
    hk_stats_t stats = {.size = sizeof stats};
    OK(s, hk_mem_alloc(s->comm, 64 << 20, (void **)&data));
    CHECK(s, sums_correctly(s, data, COUNT, 1));
    CHECK(s, !hk_stats(s->comm, &stats) && !stats.zero_copy_bytes);
}

static void a_low_pin_limit_is_explained(void **state)
{
    hk_comm *comms[2];
    set_pin_limit(64 << 10);
    assert_int_equal(create_pair(comms), HK_SYSTEM);
    assert_contains(hk_last_error(NULL), "rank 0 cannot use RDMA: cannot pin memory for mock1:1: "
                                         "raise `ulimit -l` from 64 to");
    mock->max_pinned = 0;
    expect_failure(pin_limit_body, "for mock1:1: raise `ulimit -l` from 64 to 3136 or unlimited");
    mock->max_pinned = 16 << 20;
    with_transport(2, "ib", unregistered_body);
}

enum { PIN_LIMIT = 8 << 20 };
static size_t buffer_bytes;

static void late_connections_body(member *s)
{
    int32_t *data;
    hk_comm *parent = s->comm;
    OK(s, hk_mem_alloc(parent, buffer_bytes, (void **)&data));
    CHECK(s, sums_correctly(s, data, COUNT, 1) && sums_correctly(s, data, COUNT, 2));
    OK(s, hk_comm_dup(parent, &s->comm));
    const bool correct = sums_correctly(s, data, COUNT, 3) && sums_correctly(s, data, COUNT, 4);
    hk_comm_destroy(s->comm);
    s->comm = parent;
    hk_stats_t stats = {.size = sizeof stats};
    CHECK(s, correct && !hk_stats(parent, &stats));
    CHECK(s, stats.zero_copy_bytes || buffer_bytes > PIN_LIMIT / 2);
}

static void a_pinned_buffer_gives_way_to_connections(void **state)
{
    set_pin_limit(PIN_LIMIT);
    for (buffer_bytes = 1 << 20; buffer_bytes < PIN_LIMIT; buffer_bytes += 512 << 10)
        with_transport(2, "ib", late_connections_body);
}

static void lost_acknowledgement_body(member *s)
{
    int32_t *data;
    OK(s, hk_mem_alloc(s->comm, COUNT * sizeof *data, (void **)&data));
    for (int i = 0; i < COUNT; i++)
        data[i] = s->rank ? 0 : i;
    OK(s, hk_broadcast(data, data, COUNT, HK_I32, 0, s->comm, NULL, NULL));
    CHECK(s, data[COUNT - 1] == COUNT - 1);
}

/* The receiver destroys its queue pair, so no retransmission could ever be acknowledged. */
static void a_send_completes_if_only_its_acknowledgement_is_lost(void **state)
{
    mock->drop_acks = true;
    with_transport(2, "ib", lost_acknowledgement_body);
}

static void *survive_any_failure(void *arg)
{
    member *s = arg;
    int32_t *data;
    MUST(!hk_mem_alloc(s->comm, COUNT * sizeof *data, (void **)&data));
    if (!sums_correctly(s, data, COUNT, 1) || hk_barrier(s->comm, NULL, NULL))
        snprintf(s->failure, sizeof s->failure, "%s", hk_last_error(s->comm));
    hk_comm_destroy(s->comm);
    return NULL;
}

static void each_verb_fails_in_turn(void **state)
{
    long failed_jobs = 0, n = 1;
    setenv("HOCKET_SLOTS", "2", 1); /* fewer receives to post */
    setenv("HOCKET_IB_HCA", "mock1", 1);
    for (bool reached = true; reached; n += INSTRUMENTED ? 3 : 1) {
        if (!INSTRUMENTED && !in_sample(n, 3, 0)) continue;
        hk_comm *comms[2];
        member ranks[2];
        mock->fail_in = n;
        const hk_status status = create_pair(comms);
        if (status) assert_contains(hk_last_error(NULL), "cannot use RDMA: ");
        for (int r = 0; r < 2; r++)
            ranks[r] = (member){.rank = r, .ranks = 2, .comm = status ? NULL : comms[r]};
        if (!status) run_in_threads(survive_any_failure, ranks, sizeof *ranks, 2);
        for (int r = 0; r < 2; r++)
            if (*ranks[r].failure) assert_contains(ranks[r].failure, "mock1:1");
        failed_jobs += status || *ranks[0].failure;
        reached = !mock->fail_in;
        assert_int_equal(mock->objects, 0);
    }
    unsetenv("HOCKET_SLOTS");
    unsetenv("HOCKET_IB_HCA");
    assert_true(failed_jobs > 20);
}

static int reset_mock(void **state)
{
    mock->fail_in = 0;
    mock->drop_packets = mock->drop_acks = false;
    mock->max_pinned = 0;
    return mock->objects != 0;
}

int main(int argc, char **argv)
{
#define TEST(name) cmocka_unit_test_teardown(name, reset_mock)
    const struct CMUnitTest tests[] = {
        TEST(settings_reach_the_queue_pair),
        TEST(any_ring_size_works),
        TEST(an_inactive_port_is_refused),
        TEST(a_blocked_network_names_device_and_gids),
        TEST(mixed_link_layers_are_refused),
        TEST(a_low_pin_limit_is_explained),
        TEST(a_pinned_buffer_gives_way_to_connections),
        TEST(a_send_completes_if_only_its_acknowledgement_is_lost),
        TEST(each_verb_fails_in_turn),
    };
    static const char library[] = BINARY_DIR "/mock_verbs/libibverbs.so.1";
    void *handle = dlopen(library, RTLD_NOW);
    MUST(handle && (mock = dlsym(handle, "mock_verbs")));
    setenv("HOCKET_LIBIBVERBS", library, 1);
    if (argc > 1) cmocka_set_test_filter(argv[1]);
    return cmocka_run_group_tests(tests, NULL, NULL);
}
