/* SPDX-License-Identifier: Apache-2.0
 * When a connection is reopened, and to which address. Idle times and outages are constructed. */
#include "net/tcp/pair_test.h"
#include "net/tcp/tcp_address.h"
#include "os/tcp_info.h"
#include "test.h"

#include <sys/socket.h>

enum { BYTES = 100000 };

static uint32_t idle_ms;
static size_t unsent_bytes;

bool __wrap_hki_tcp_read_sample(int fd, hki_tcp_sample *sample);
size_t __wrap_hki_tcp_unsent(int fd);

bool __wrap_hki_tcp_read_sample(int fd, hki_tcp_sample *sample)
{
    *sample = (hki_tcp_sample){.idle_ms = idle_ms};
    return true;
}

size_t __wrap_hki_tcp_unsent(int fd) { return unsent_bytes; }

/* Resets a connection that has carried a message. Returns whether its dialer opens it again. */
static bool is_reopened(uint32_t after_ms, size_t unacknowledged_bytes)
{
    deliver(0, BYTES);
    const hki_link *l = comm(0)->out[hki_tcp_at(comm(0), 0, 1, 0)];
    idle_ms = after_ms;
    unsent_bytes = unacknowledged_bytes;
    const struct sockaddr none = {.sa_family = AF_UNSPEC}; /* both ends then see a reset */
    assert_int_equal(connect(l->fd, &none, sizeof none), 0);
    UNTIL(l->state != HKI_UP);
    unsent_bytes = 0;
    return l->state != HKI_CLOSED;
}

static void test_an_idle_connection_is_reopened(void **state)
{
    assert_true(is_reopened(1000, 0));
    assert_int_equal(send_message(w.port[0], 1, 1, BYTES), HKI_GO);
    while (take_message(w.port[1], 0, 1, BYTES) != HKI_GO) {
        move();
        hki_failure_report report; /* a waiting rank checks for failures, which also dials again */
        assert_false(hears(0, &report, hki_now_us()));
    }
}

static void test_a_reset_soon_after_data_is_final(void **state)
{
    assert_false(is_reopened(999, 0));
}

static void test_a_reset_that_loses_data_is_final(void **state)
{
    assert_false(is_reopened(5000, 1));
}

/* Fails the attempt to connect, and returns the index of the address of the next one. */
static uint32_t next_address(hki_link *l, uint64_t outage_s)
{
    hki_link_broke(l);
    l->created_us = hki_now_us() - outage_s * 1000000;
    hki_tcp_dial_next(l);
    return (l->address - 1) % hki_link_addresses(l);
}

static void test_only_a_long_outage_changes_the_address(void **state)
{
    w.peer[0].machine = 1;
    hki_address_pack("127.0.0.1", w.peer[1].address[0]);
    hki_address_pack("127.0.0.9", w.peer[1].address[1]);
    deliver(0, 8);
    hki_link *l = hki_tcp_dial_rank(comm(0), 1, 1, 0);
    assert_int_equal(next_address(l, 3), 0);
    assert_int_equal(next_address(l, 30), 0);
    assert_int_equal(next_address(l, 60), 1);
}

#define TEST(name) cmocka_unit_test_setup_teardown(name, open_two, close_two)

int main(void)
{
    const struct CMUnitTest tests[] = {TEST(test_an_idle_connection_is_reopened),
                                       TEST(test_a_reset_soon_after_data_is_final),
                                       TEST(test_a_reset_that_loses_data_is_final),
                                       TEST(test_only_a_long_outage_changes_the_address)};
    return cmocka_run_group_tests(tests, NULL, NULL);
}
