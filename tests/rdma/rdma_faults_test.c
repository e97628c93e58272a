/* SPDX-License-Identifier: Apache-2.0
 * Faults of the RDMA device and network, injected by the mock libibverbs. */
#include "mock_verbs.h"
#include "rdma_support.h"

#include "os/os.h"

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
        {"HOCKET_IB_HCA", "^mock1"},  {"HOCKET_IB_TIMEOUT", "14"},
        {"HOCKET_IB_RETRY_CNT", "3"}, {"HOCKET_IB_SL", "5"},
        {"HOCKET_IB_TC", "106"},      {"HOCKET_IB_PKEY", "1"},
        {"HOCKET_IB_MTU", "1500"},    {"HOCKET_IB_PCI_RELAXED_ORDERING", "0"}};
    with_transport(2, "ib", sum_body);
    assert_true(mock->timeout == 20 && mock->retry_count == 6 && mock->gid_index == 0);
    assert_true(mock->path_mtu == HKI_IBV_MTU_4096 && mock->vectors == 3 && mock->relaxed_regions);
    mock->relaxed_regions = 0;
    for (size_t i = 0; i < HKI_COUNT(settings); i++)
        setenv(settings[i][0], settings[i][1], 1);
    with_transport(2, "ib", sum_body);
    assert_true(mock->timeout == 14 && mock->retry_count == 3 && mock->gid_index == 3);
    assert_true(mock->service_level == 5 && mock->traffic_class == 106 && mock->pkey_index == 1);
    assert_true(128 << mock->path_mtu == 1024 && !mock->relaxed_regions);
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
    expect_failure(failing_body,
                   "RDMA from mock0:1 (GID 3, 192.0.2.1) to GID 192.0.2.1: transport "
                   "retry counter exceeded (vendor error 0x81). Check that HOCKET_IB_HCA and");
    unsetenv("HOCKET_IB_HCA");
}

static void other_link_layer_body(member *s)
{
    hki_lock_take(&s->comm->engine->lock);
    if (s->rank)
        transport_of(s->comm)->device->source.port.attr.link_layer = HKI_IBV_LINK_LAYER_ETHERNET;
    hki_lock_give(&s->comm->engine->lock);
    pthread_barrier_wait(s->barrier);
    failing_body(s);
}

static void mixed_link_layers_are_refused(void **state)
{
    expect_failure(other_link_layer_body, "one port is InfiniBand and the other RoCE");
}

static void other_subnet_body(member *s)
{
    hki_lock_take(&s->comm->engine->lock);
    hki_ib_source *source = &transport_of(s->comm)->device->source;
    source->gid_index = 1; /* unused, so that the prefix is not read again */
    source->gid.gid.raw[7] = (uint8_t)s->rank;
    hki_lock_give(&s->comm->engine->lock);
    pthread_barrier_wait(s->barrier);
    failing_body(s);
}

static void infiniband_errors_name_lids(void **state)
{
    expect_failure(other_subnet_body, "InfiniBand routers are not supported");
    mock->drop_packets = true;
    expect_failure(failing_body, "mock1:1 (LID 7, fe80::1, partition 0xffff) to LID 7 (fe80::1)");
}

static void short_tails_body(member *s)
{
    int32_t *data;
    OK(s, hk_mem_alloc(s->comm, COUNT * sizeof *data, (void **)&data));
    for (int tail = 1; tail <= 16; tail++)
        for (size_t slots = 0; slots <= 4; slots += 2)
            CHECK(s, sums_correctly(s, data, slots * HKI_IB_SLOT_BYTES / 4 + (size_t)tail, tail));
}

static void every_profile_delivers_short_tails(void **state)
{
    for (size_t i = 0; i < HKI_COUNT(mock_verbs_profiles); i++) {
        mock->profile = mock_verbs_profiles[i];
        print_message("%s\n", mock->profile.name);
        with_transport(2, "ib", short_tails_body);
    }
}

static void sum_with(const char *variable, const char *value)
{
    setenv(variable, value, 1);
    with_transport(2, "ib", sum_body);
    unsetenv(variable);
}

static void gid_and_partition_settings_are_checked(void **state)
{
    sum_with("HOCKET_IB_GID_INDEX", "3");
    assert_true(mock->gid_index == 0 && mock->pkey_index == 0);
    sum_with("HOCKET_IB_PKEY", "0x12");
    assert_int_equal(mock->pkey_index, 1);
    expect_refusal("HOCKET_IB_PKEY", "0x8013", "0x8013 selects no partition of mock1:1");
    expect_refusal("HOCKET_IB_PKEY", "0x12z", "is no partition key index");
    mock->profile.roce_only = true;
    sum_with("HOCKET_IB_ADDR_RANGE", "10.0.0.0/8,fe80::/10");
    assert_int_equal(mock->gid_index, 0);
    expect_refusal("HOCKET_IB_ADDR_RANGE", "10.0.0.0/8", "mock0:1: give the subnet of 192.0.2.1");
    expect_refusal("HOCKET_IB_GID_INDEX", "255", "HOCKET_IB_GID_INDEX=255 is no GID of mock0:1");
    expect_refusal("HOCKET_IB_GID_INDEX", "first", ": unset it, or use 3 (192.0.2.1)");
    mock->profile.foreign_ports = true;
    expect_refusal("HOCKET_IB_HCA", "mock1:100", "mock1:100 has no GID");
}

static void an_unsupported_device_is_named(void **state)
{
    mock->transport_type = HKI_IBV_TRANSPORT_IWARP;
    expect_refusal("HOCKET_IB_HCA", "mock", "mock0 is an iWARP device");
}

static void short_direct_write_body(member *s)
{
    int32_t *data;
    OK(s, hk_mem_alloc(s->comm, COUNT * sizeof *data, (void **)&data));
    const hk_status status = hk_broadcast(data, data, COUNT, HK_I32, 0, s->comm, NULL, NULL);
    pthread_barrier_wait(s->barrier);
    CHECK(s, !s->rank || status == HK_CORRUPT);
}

static void a_short_write_is_corrupt(void **state)
{
    mock->truncate_from = 1;
    expect_failure(failing_body, "sent invalid data");
    mock->truncate_from = 1024;
    with_transport(2, "ib", short_direct_write_body);
}

static void reconfigured_body(member *s)
{
    mock->lid = 9;
    mock->keys_swapped = true;
    mock->raise_event(transport_of(s->comm)->device->context, HKI_IBV_EVENT_PORT_ERR, NULL);
    hki_lock_take(&s->comm->engine->lock);
    hki_ib_events_read(transport_of(s->comm)->device, hki_now_us() + 1000000);
    hki_lock_give(&s->comm->engine->lock);
    sum_body(s);
}

static void new_connections_follow_the_subnet_manager(void **state)
{
    mock->profile.partitioned = true;
    with_transport(2, "ib", reconfigured_body);
    assert_int_equal(mock->pkey_index, 0);
}

static void cancelled_lookup_body(member *s)
{
    hk_options options = HK_OPTIONS_INIT;
    options.timeout_us = 100000;
    CHECK(s, hk_barrier(s->comm, &options, NULL) == HK_TIMEOUT);
}

static void a_lookup_is_not_retried_forever(void **state)
{
    mock->profile.roce_only = true;
    mock->lookups_fail = true;
    setenv("HOCKET_IB_TIMEOUT", "10", 1);
    expect_failure(failing_body, "timed out. Check that HOCKET_IB_HCA");
    setenv("HOCKET_IB_TIMEOUT", "31", 1); /* hours */
    with_transport(2, "ib", cancelled_lookup_body);
    unsetenv("HOCKET_IB_TIMEOUT");
}

static int event_type;

static void event_body(member *s)
{
    char token = 0;
    if (s->rank) OK(s, hk_recv(&token, 1, HK_U8, 0, s->comm, NULL, NULL));
    if (!s->rank) OK(s, hk_send(&token, 1, HK_U8, 1, s->comm, NULL, NULL));
    pthread_barrier_wait(s->barrier);
    hk_status status = HK_OK;
    if (s->rank) {
        const hki_ib_fifo *f = &transport_of(s->comm)->connections->fifo;
        mock->raise_event(f->qp->context, event_type,
                          event_type == HKI_IBV_EVENT_CQ_ERR ? (void *)f->cq : f->qp);
        status = hk_recv(&token, 1, HK_U8, 0, s->comm, NULL, NULL);
    }
    pthread_barrier_wait(s->barrier);
    CHECK(s, !s->rank || (status && strstr(hk_last_error(s->comm), expected)));
}

static void fatal_events_fail_a_waiting_call(void **state)
{
    event_type = HKI_IBV_EVENT_DEVICE_FATAL;
    expect_failure(event_body, "mock1:1, whose device reported a fatal error");
    event_type = HKI_IBV_EVENT_CQ_ERR;
    expect_failure(event_body, "a queue pair on mock1:1: CQ error");
    while (++event_type <= HKI_IBV_EVENT_QP_ACCESS_ERR)
        expect_failure(event_body, "a queue pair on mock1:1: other event");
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
    mock->profile = (mock_verbs_profile){0};
    mock->keys_swapped = mock->lookups_fail = false;
    mock->truncate_from = 0;
    mock->transport_type = HKI_IBV_TRANSPORT_IB;
    mock->lid = 7;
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
        TEST(every_profile_delivers_short_tails),
        TEST(gid_and_partition_settings_are_checked),
        TEST(an_unsupported_device_is_named),
        TEST(a_short_write_is_corrupt),
        TEST(new_connections_follow_the_subnet_manager),
        TEST(a_lookup_is_not_retried_forever),
        TEST(fatal_events_fail_a_waiting_call),
        TEST(infiniband_errors_name_lids),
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
