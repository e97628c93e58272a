/* SPDX-License-Identifier: Apache-2.0
 * The probe's decisions, on constructed and recorded measurements. */
#define hki_issue_p2p mock_issue_p2p
#define hki_comm_collective mock_collective
#define hki_control_set_shape mock_set_shape
#include "comm/link_probe.c" /* NOLINT(bugprone-suspicious-include): the choice is static */

#include "test.h"

enum { HOSTS = 8, HOST_ROUNDS = 3 };

static struct mock_link {
    uint64_t flow_mb_per_s, total_mb_per_s;
    int delayed, transfers; /* the transfer with the number `delayed` takes twice as long */
    int unloaded;           /* and this one half as long */
    size_t bytes;
    const uint32_t (*received)[HOSTS]; /* MB/s, by round */
} mock;

hk_status mock_issue_p2p(hk_comm *comm, const hki_signature *signature, const void *in, void *out,
                         const hki_recv_max *max, const hki_location *gpu,
                         const hk_options *options, hk_request **request)
{
    mock.bytes = signature->count;
    return HK_OK;
}

void mock_set_shape(hki_board *remote, const hki_shape *shape) {}

/* Replaces the times and rates on which the hosts agree. */
hk_status mock_collective(hk_comm *comm, hki_op op, const void *in, void *out, size_t count,
                          hk_dtype dtype, hk_redop redop)
{
    if (dtype == HK_U32) {
        for (size_t host = 0; host < HOSTS; host++)
            for (size_t k = 0; k < HOST_ROUNDS; k++)
                ((uint32_t *)out)[host * ROUNDS + k] = mock.received[k][host];
        const size_t shared = (size_t)HOSTS * ROUNDS; /* from here on, the interfaces' rates */
        memcpy((uint32_t *)out + shared, (const uint32_t *)in + shared, HOSTS * sizeof(uint32_t));
        return HK_OK;
    }
    uint64_t *least = memcpy(out, in, count * sizeof *least);
    if (count == 1) return HK_OK;
    const uint64_t streams = hki_max(comm->routes.shape.sockets, 1);
    least[0] = 50 + mock.bytes / hki_min(streams * mock.flow_mb_per_s, mock.total_mb_per_s);
    if (++mock.transfers == mock.delayed) least[0] *= 2;
    if (mock.transfers == mock.unloaded) least[0] /= 2;
    least[1] = UINT64_MAX - least[0];
    return HK_OK;
}

static uint32_t streams_on(struct mock_link link, uint32_t sockets_setting)
{
    static hki_engine engine;
    hki_layout *layout = hki_layout_new(2, (uint32_t[]){0, 1});
    hki_peer peer = {0}, *peers = &peer;
    hk_comm comm = {.engine = &engine,
                    .layout = layout,
                    .settings.sockets = sockets_setting,
                    .routes = {.peers = &peers, .shape.ranks = 2}};
    probe p = {.comm = &comm, .end_us = UINT64_MAX, .distance = 1};
    mock = link;
    timing best = measure(&p, FIRST_BYTES);
    const uint32_t streams = choose_streams(&p, &best);
    hki_free(p.buffer);
    hki_free(layout);
    return streams;
}

static uint32_t streams_for(uint64_t flow_mb_per_s, uint64_t total_mb_per_s, int delayed)
{
    return streams_on((struct mock_link){flow_mb_per_s, total_mb_per_s, .delayed = delayed}, 0);
}

static void test_streams_are_added_while_the_rate_grows(void **state)
{
    assert_int_equal(streams_for(10, 10, 0), 1);
    assert_int_equal(streams_for(10, 15, 0), 1);
    assert_int_equal(streams_for(10, 17, 0), 8);
    assert_int_equal(streams_for(10, 40, 0), 8);
    assert_int_equal(streams_for(1, 125, 0), HKI_SOCKETS);
}

static void test_one_delayed_transfer_does_not_decide(void **state)
{
    for (int delayed = 1; delayed <= 30; delayed++) {
        assert_int_equal(streams_for(10, 10, delayed), 1);
        assert_in_range(streams_for(1, 125, delayed), FIRST_STREAMS, HKI_SOCKETS);
    }
}

static void test_noise_does_not_change_a_fixed_number_of_streams(void **state)
{
    for (int unloaded = 1; unloaded <= 30; unloaded++)
        assert_int_equal(streams_on((struct mock_link){10, 10, .unloaded = unloaded}, 1), 1);
}

/* Returns the hosts that plans treat as slower, as bits. Each round has lasted `longest_us`. */
static uint32_t slow_hosts(const uint32_t received[HOST_ROUNDS][HOSTS], uint64_t longest_us)
{
    hki_layout *layout = hki_layout_new(HOSTS, (uint32_t[]){0, 1, 2, 3, 4, 5, 6, 7});
    timing rounds[ROUNDS] = {0};
    uint32_t rate[HOSTS] = {0}, best = 0, slow = 0;
    bool differ = false;
    for (size_t k = 0; k < HOST_ROUNDS; k++)
        rounds[k].longest_us = longest_us;
    mock = (struct mock_link){.received = received};
    for (uint32_t host = 0; host < HOSTS; host++) {
        hk_comm comm = {.layout = layout, .routes.shape = {.rank = host, .ranks = HOSTS}};
        assert_int_equal(exchange_rates(&(probe){.comm = &comm}, rounds, &rate[host], &differ), 0);
        best = (uint32_t)hki_max(best, rate[host]);
    }
    for (uint32_t host = 0; host < HOSTS; host++)
        slow |= (uint32_t)hki_link_is_slower(rate[host], best) << host;
    assert_int_equal(differ, slow != 0);
    hki_free(layout);
    return slow;
}

/* Recorded: hosts 0 to 3 and 4 to 7 have uplinks of 6 MB/s, and links of 62 or 125 MB/s. */
static void test_an_undetected_uplink_is_not_taken_for_slow_hosts(void **state)
{
    static const uint32_t idle[HOST_ROUNDS][HOSTS] = {{4, 33, 17, 22, 5, 34, 16, 19}};
    static const uint32_t busy[][HOST_ROUNDS][HOSTS] = {
        {{4, 5, 4, 7, 4, 20, 5, 7}, {3, 3, 11, 11, 2, 3, 10, 7}, {2, 1, 5, 1, 1, 1, 1, 1}},
        {{3, 7, 6, 8, 5, 18, 7, 17}, {5, 3, 4, 6, 4, 3, 5, 3}, {1, 1, 1, 1, 4, 1, 1, 1}},
        {{3, 7, 8, 33, 4, 29, 7, 7}, {3, 2, 15, 8, 2, 2, 16, 7}, {4, 1, 3, 2, 1, 4, 2, 1}},
        {{4, 7, 6, 24, 5, 21, 11, 11}, {2, 4, 10, 24, 4, 2, 7, 24}, {3, 1, 1, 1, 1, 1, 1, 2}},
        {{3, 7, 5, 11, 3, 16, 3, 15}, {2, 2, 5, 5, 2, 4, 13, 22}, {1, 1, 1, 1, 2, 2, 1, 6}}};
    assert_int_equal(slow_hosts(idle, TOO_LONG_US), 0);
    for (size_t i = 0; i < HKI_COUNT(busy); i++)
        assert_int_equal(slow_hosts(busy[i], CONFIRM_US), 0);
}

static void test_a_slow_host_is_not_taken_for_an_uplink(void **state)
{
    uint32_t received[HOST_ROUNDS][HOSTS];
    for (uint32_t slow = 0; slow < HOSTS; slow++) {
        for (uint32_t k = 0; k < HOST_ROUNDS; k++)
            for (uint32_t host = 0; host < HOSTS; host++)
                received[k][host] = host == slow || host == (slow + (1U << k)) % HOSTS ? 25 : 120;
        uint32_t *delayed = &received[2][(slow + 1) % HOSTS];
        *delayed = 30;
        assert_int_equal(slow_hosts(received, CONFIRM_US), 1U << slow);
        *delayed = 10; /* a short transfer proves nothing */
        assert_int_equal(slow_hosts(received, TOO_LONG_US), 1U << slow);
    }
}

/* Returns the rate of a host whose probe got 10 MB/s, while its interface counted these bytes. */
static uint32_t rate_beside_traffic(uint32_t counted_bytes, uint64_t us)
{
    static const uint32_t received[HOST_ROUNDS][HOSTS] = {{10, 10, 10, 10, 10, 10, 10, 10}};
    hki_layout *layout = hki_layout_new(HOSTS, (uint32_t[]){0, 1, 2, 3, 4, 5, 6, 7});
    hk_comm comm = {.layout = layout, .routes.shape.ranks = HOSTS};
    probe p = {.comm = &comm};
    uint32_t rate = 0;
    bool differ;
    mock = (struct mock_link){.received = received};
    note_other_traffic(&p, 10 * us, counted_bytes, us);
    assert_int_equal(exchange_rates(&p, (timing[ROUNDS]){0}, &rate, &differ), 0);
    hki_free(layout);
    return rate;
}

static void test_other_traffic_counts_towards_the_rate(void **state)
{
    assert_int_equal(rate_beside_traffic(800000, 20000), 38); /* without headers */
    assert_int_equal(rate_beside_traffic(250000, 20000), 10); /* too little to tell from them */
    assert_int_equal(rate_beside_traffic(800000, ENOUGH_US - 1), 10);
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(test_streams_are_added_while_the_rate_grows),
        cmocka_unit_test(test_one_delayed_transfer_does_not_decide),
        cmocka_unit_test(test_noise_does_not_change_a_fixed_number_of_streams),
        cmocka_unit_test(test_other_traffic_counts_towards_the_rate),
        cmocka_unit_test(test_an_undetected_uplink_is_not_taken_for_slow_hosts),
        cmocka_unit_test(test_a_slow_host_is_not_taken_for_an_uplink)};
    return cmocka_run_group_tests(tests, NULL, NULL);
}
