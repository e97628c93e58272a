/* SPDX-License-Identifier: Apache-2.0 */
#include "bootstrap/stream.h"

#include "os/network.h"
#include "os/os.h"
#include "test.h"

#include <errno.h>
#include <sys/resource.h>

static bool no_work(void *arg) { return false; }

static const hki_idle idle = {.call = no_work};

/* The descriptor, or an error. */
static int connect_to(hki_rendezvous_address *p, uint64_t limit_us, char text[HKI_RENDEZVOUS_TEXT])
{
    hki_stream stream;
    const int r = hki_rendezvous_connect(p, 1, idle, hki_now_us() + limit_us, &stream, text);
    return r ? r : stream.fd;
}

/* By TCP: as if from another host, where the local socket is not. */
static int reach(hki_rendezvous_address p, uint64_t limit_us, char text[HKI_RENDEZVOUS_TEXT])
{
    *p.local = 0;
    return connect_to(&p, limit_us, text);
}

static void expect_reached(const hki_rendezvous_address *p)
{
    char text[HKI_RENDEZVOUS_TEXT] = "";
    const int fd = reach(*p, 10000000, text);
    if (fd < 0) fail_msg("%s: %s", p->shown, text);
    hki_close(fd);
}

/* Listens at that host's name or address, at a port that was free a moment ago. */
static void listen_as(hki_rendezvous_address *p, const char *host, int listening[2])
{
    char text[HKI_RENDEZVOUS_TEXT];
    int r;
    do {
        assert_int_equal(hki_rendezvous_listen_new(p, false, listening), 0);
        close_pair(listening);
        hki_rendezvous_at(p, 5, host, p->port);
        r = hki_rendezvous_listen(p, listening, text);
    } while (r == -EADDRINUSE);
    assert_int_equal(r, 0);
}

/* A host's own name often means 127.0.1.1 to itself and a real address to others. */
static void a_name_is_all_addresses(void **state)
{
    static const char *const known_as[] = {"localhost", "127.0.0.1", "127.0.1.1"};
    int listening[2];
    hki_rendezvous_address p, other;
    listen_as(&p, "localhost", listening);
    for (size_t i = 0; i < HKI_COUNT(known_as); i++) {
        hki_rendezvous_at(&other, 5, known_as[i], p.port);
        expect_reached(&other);
    }
    close_pair(listening);
}

static void a_number_is_one_address(void **state)
{
    char text[HKI_RENDEZVOUS_TEXT], own[1][64];
    int listening[2];
    hki_rendezvous_address p, other;
    SKIP_IF(!hki_own_addresses(own, 1, "") || hki_address_is_loopback(own[0]),
            "needs a network interface");
    listen_as(&p, own[0], listening);
    expect_reached(&p);
    hki_rendezvous_at(&other, 5, "127.0.1.1", p.port);
    assert_int_equal(reach(other, 1000, text), -ECONNREFUSED);
    assert_non_null(strstr(text, "no answer from 127.0.1.1"));
    close_pair(listening);
}

/* All who know it are on this host, where the kernel says who they are. */
static void loopback_needs_no_port(void **state)
{
    char text[HKI_RENDEZVOUS_TEXT];
    int listening[2];
    hki_rendezvous_address p;
    listen_as(&p, "127.0.0.1", listening);
    assert_true(listening[0] >= 0);
    assert_int_equal(listening[1], -1);
    assert_int_equal(reach(p, 1000, text), -ECONNREFUSED);
    const int fd = connect_to(&p, 10000000, text);
    assert_true(fd >= 0);
    hki_close(fd);
    close_pair(listening);
}

static void a_maker_that_has_ended(void **state)
{
    char text[HKI_RENDEZVOUS_TEXT];
    int listening[2];
    hki_rendezvous_address p;
    assert_int_equal(hki_rendezvous_listen_new(&p, false, listening), 0);
    close_pair(listening);
    assert_int_equal(reach(p, 60000000, text), -ESRCH);
    assert_non_null(strstr(text, "has ended"));
}

/* Where the launcher has named the address, the host may come at any time. */
static void a_host_that_comes_late(void **state)
{
    char text[HKI_RENDEZVOUS_TEXT];
    hki_rendezvous_address p = {.local = "hocket-test-nobody-listens", .shown = "this host"};
    const int r = connect_to(&p, 1200000, text);
    assert_int_equal(r, -ECONNREFUSED);
    assert_non_null(strstr(text, "no answer from this host"));
    assert_non_null(strstr(text, "the firewall, and whether rank 0 has started"));
}

static void a_name_that_nobody_knows(void **state)
{
    char text[HKI_RENDEZVOUS_TEXT];
    hki_rendezvous_address p;
    hki_rendezvous_at(&p, 5, "no.such.host.invalid", 4000);
    assert_true(reach(p, 1000, text) < 0);
    assert_non_null(strstr(text, "'no.such.host.invalid' cannot be resolved"));
}

static void an_id_is_an_address_for_one_use(void **state)
{
    char text[HKI_RENDEZVOUS_TEXT];
    hk_id id;
    hki_rendezvous_address p;
    int listening[2];
    assert_int_equal(hki_id_create(&id), 0);
    assert_true(hki_id_read(&id, &p));
    const int fd = connect_to(&p, 10000000, text);
    assert_true(fd >= 0);
    hki_close(fd);
    assert_true(hki_id_claim(p.job, listening));
    assert_false(hki_id_claim(p.job, listening));
    close_pair(listening);
    id.bytes[0]++;
    assert_false(hki_id_read(&id, &p));
}

/* No patience helps, and the address is not at fault. */
static void no_descriptor_to_connect(void **state)
{
    char text[HKI_RENDEZVOUS_TEXT] = "";
    struct rlimit usual, tight;
    hki_rendezvous_address p;
    hki_rendezvous_at(&p, 5, "127.0.0.1", 1);
    assert_int_equal(getrlimit(RLIMIT_NOFILE, &usual), 0);
    tight = usual;
    tight.rlim_cur = 3;
    assert_int_equal(setrlimit(RLIMIT_NOFILE, &tight), 0);
    const int fd = connect_to(&p, 5000000, text);
    assert_int_equal(setrlimit(RLIMIT_NOFILE, &usual), 0);
    assert_int_equal(fd, -EMFILE);
    assert_non_null(strstr(text, "ulimit -n"));
}

/* A host with many networks does not know by which of them the others will come. */
static void an_id_has_room_for_many_addresses(void **state)
{
    hki_rendezvous_address p = {.ips = HKI_RENDEZVOUS_IPS}, got;
    hk_id id;
    for (int i = 0; i < p.ips; i++)
        snprintf(p.ip[i], sizeof p.ip[i], "10.%d.0.1", i);
    hki_id_write(&p, &id);
    assert_true(hki_id_read(&id, &got));
    assert_int_equal(got.ips, p.ips);
    for (int i = 0; i < p.ips; i++)
        assert_string_equal(got.ip[i], p.ip[i]);
    for (int i = 1; i < 5; i++) /* an IPv6 address is longer; what still fits is told */
        snprintf(p.ip[i], sizeof p.ip[i], "fd00::%d", i);
    hki_id_write(&p, &id);
    assert_true(hki_id_read(&id, &got));
    assert_int_equal(got.ips, 8);
    assert_string_equal(got.ip[0], "10.0.0.1");
    assert_string_equal(got.ip[3], "10.7.0.1");
    assert_string_equal(got.ip[4], "fd00::1");
    assert_string_equal(got.ip[7], "fd00::4");
    ((uint8_t *)id.bytes)[6]++; /* more than there is room for */
    assert_false(hki_id_read(&id, &got));
}

static void addresses_as_bytes(void **state)
{
    static const char *const addresses[] = {"", "10.9.0.1", "fd00:9::1",
                                            "2001:db8:1234:5678:9abc:def0:1234:5678"};
    for (size_t i = 0; i < HKI_COUNT(addresses); i++) {
        uint8_t packed[16];
        char text[64];
        hki_address_pack(addresses[i], packed);
        hki_address_unpack(packed, text);
        assert_string_equal(text, addresses[i]);
    }
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(a_name_is_all_addresses),
        cmocka_unit_test(a_number_is_one_address),
        cmocka_unit_test(loopback_needs_no_port),
        cmocka_unit_test(a_host_that_comes_late),
        cmocka_unit_test(a_maker_that_has_ended),
        cmocka_unit_test(a_name_that_nobody_knows),
        cmocka_unit_test(no_descriptor_to_connect),
        cmocka_unit_test(addresses_as_bytes),
        cmocka_unit_test(an_id_has_room_for_many_addresses),
        cmocka_unit_test(an_id_is_an_address_for_one_use),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
