/* SPDX-License-Identifier: Apache-2.0
 * The verdicts on a path with one data and one control connection, from constructed samples. */
#include "control/path_health.h"

#include "test.h"

enum { MSS = 1448, RATE = 125000000, FULL = RATE / 4, PERIODS = 30 };

static struct {
    hki_path_health health;
    hki_tcp_sample data, control, last[2];
    hk_flight_path path;
    uint64_t now_us;
    uint32_t control_loss_interval; /* in segments; 0: none is lost */
} w;

/* Each period acknowledges so many bytes, and retransmits so many segments. */
static hk_path_fault run_for(int periods, uint32_t data_bytes, uint32_t control_bytes,
                             uint32_t retransmissions)
{
    for (int i = 0; i < periods; i++) {
        w.now_us += HKI_PATH_PERIOD_US;
        w.data.acked_bytes += data_bytes;
        w.data.segments += data_bytes / MSS + retransmissions;
        w.data.retransmissions += retransmissions;
        w.data.busy_us += HKI_PATH_PERIOD_US;
        w.data.delivery_rate = 4ULL * data_bytes;
        w.data.last_sent_ms = data_bytes || retransmissions ? 400 : w.data.last_sent_ms + 250;
        w.control.acked_bytes += control_bytes;
        if (w.health.needs_test) w.control.segments += HKI_PATH_TEST_FRAMES;
        w.health.needs_test = false;
        if (w.control_loss_interval)
            w.control.retransmissions = w.control.segments / w.control_loss_interval;
        hki_path_add(&w.health, &w.last[0], w.data, true, w.now_us);
        hki_path_add(&w.health, &w.last[1], w.control, false, w.now_us);
        hki_path_classify(&w.health, HKI_PATH_PERIOD_US, w.now_us, &w.path);
    }
    return w.health.fault;
}

#define run(...) run_for(PERIODS, __VA_ARGS__)

static int start_healthy(void **state)
{
    memset(&w, 0, sizeof w);
    w.health = (hki_path_health){.probed_rate = RATE, .senders = 1};
    w.control =
        (hki_tcp_sample){.window_bytes = 1 << 20, .mss = MSS, .rtt_us = 99, .min_rtt_us = 50};
    w.data = w.control;
    w.data.in_flight_bytes = w.data.unsent_bytes = 100000;
    return run(FULL, 0, 0) != HK_PATH_HEALTHY;
}

static void a_peer_that_does_not_read_is_no_fault(void **state)
{
    w.data.window_bytes = w.data.in_flight_bytes = 0;
    assert_int_equal(run(FULL / 100, 64, 0), HK_PATH_HEALTHY);
    assert_int_equal(run(0, 0, 1), HK_PATH_HEALTHY);
}

static void loss_counts_only_below_saturation(void **state)
{
    assert_int_equal(run(FULL, 0, 400), HK_PATH_HEALTHY);
    assert_int_equal(run(FULL / 2, 0, 200), HK_PATH_LOSSY);
    w.data.rtt_us = 30000;
    assert_int_equal(run(FULL / 2, 0, 200), HK_PATH_HEALTHY);
}

static void bursts_of_loss_are_no_fault(void **state)
{
    for (int i = 0; i < PERIODS; i++)
        assert_int_equal(run_for(1, FULL / 2, 0, i % 2 * 600), HK_PATH_HEALTHY);
}

static void a_policer_spares_small_packets(void **state)
{
    w.control_loss_interval = 200;
    run(FULL / 10, 0, 400);
    for (int i = 0; i < 4 * PERIODS; i++)
        assert_int_equal(run_for(1, FULL / 10, 0, 400), HK_PATH_SLOW);
    assert_true(hki_path_is_policed(&w.health));
}

static void heavy_random_loss_does_not(void **state)
{
    w.control_loss_interval = 7;
    assert_int_equal(run_for(5 * PERIODS, FULL / 10, 0, 400), HK_PATH_LOSSY);
    assert_false(hki_path_is_policed(&w.health));
}

static void bit_errors_need_not_hit_small_packets(void **state)
{
    assert_int_equal(run_for(10 * PERIODS, FULL / 10, 0, 60), HK_PATH_LOSSY);
    assert_int_equal(w.control.segments, 0);
}

static void a_slow_link_recovers(void **state)
{
    assert_int_equal(run(FULL / 10, 0, 0), HK_PATH_SLOW);
    assert_in_range(w.path.delivery_rate, RATE / 11, RATE / 9);
    assert_int_equal(run(FULL, 0, 0), HK_PATH_HEALTHY);
}

static void a_host_that_was_slow_from_the_start_is_named_if_it_is_full(void **state)
{
    w.health = (hki_path_health){.probed_rate = RATE, .slower_rate = RATE / 10, .senders = 7};
    w.data.unsent_bytes = 0;
    assert_int_equal(run(FULL / 1000, 0, 0), HK_PATH_HEALTHY);
    assert_int_equal(run(FULL / 10, 0, 0), HK_PATH_SLOW);
    run_for(1, FULL / 2, 0, 0); /* the probe was wrong */
    assert_int_equal(run(FULL / 10, 0, 0), HK_PATH_HEALTHY);
}

static void backoff_after_an_outage_is_no_mtu_fault(void **state)
{
    assert_int_equal(run(0, 0, 1), HK_PATH_SILENT);
    assert_int_equal(run(0, 64, 0), HK_PATH_SILENT);
    assert_int_equal(run(0, 64, 1), HK_PATH_MTU);
    assert_int_equal(run(FULL, 0, 0), HK_PATH_HEALTHY);
}

static void a_connection_without_an_mtu_does_not_hide_it(void **state)
{
    w.data.mtu = 9000;
    run(FULL, 0, 0);
    assert_int_equal(w.path.mtu, 9000);
}

static void a_path_that_retransmits_keeps_its_entry(void **state)
{
    assert_false(hki_path_is_evictable(&w.health, false, w.now_us));
    assert_true(hki_path_is_evictable(&w.health, true, w.now_us));
    assert_int_equal(run_for(1, FULL / 2, 0, 200), HK_PATH_HEALTHY);
    assert_false(hki_path_is_evictable(&w.health, true, w.now_us));
    run_for(2 * PERIODS, FULL, 0, 0);
    assert_true(hki_path_is_evictable(&w.health, true, w.now_us));
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test_setup(a_peer_that_does_not_read_is_no_fault, start_healthy),
        cmocka_unit_test_setup(loss_counts_only_below_saturation, start_healthy),
        cmocka_unit_test_setup(bursts_of_loss_are_no_fault, start_healthy),
        cmocka_unit_test_setup(a_policer_spares_small_packets, start_healthy),
        cmocka_unit_test_setup(heavy_random_loss_does_not, start_healthy),
        cmocka_unit_test_setup(bit_errors_need_not_hit_small_packets, start_healthy),
        cmocka_unit_test_setup(a_slow_link_recovers, start_healthy),
        cmocka_unit_test_setup(a_host_that_was_slow_from_the_start_is_named_if_it_is_full,
                               start_healthy),
        cmocka_unit_test_setup(backoff_after_an_outage_is_no_mtu_fault, start_healthy),
        cmocka_unit_test_setup(a_connection_without_an_mtu_does_not_hide_it, start_healthy),
        cmocka_unit_test_setup(a_path_that_retransmits_keeps_its_entry, start_healthy),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
