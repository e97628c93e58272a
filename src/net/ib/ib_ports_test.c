/* SPDX-License-Identifier: Apache-2.0
 * Selects ports and GIDs from made-up tables. */
#include "net/ib/ib_sources.h"
#include "test.h"

#include "os/os.h"

static hki_ib_port port(const char *device, uint8_t number, bool roce, uint32_t distance,
                        uint32_t mb_per_s)
{
    hki_ib_port p = {.number = number, .distance = distance, .mb_per_s = mb_per_s};
    p.attr.state = HKI_IBV_PORT_ACTIVE;
    p.attr.link_layer = roce ? HKI_IBV_LINK_LAYER_ETHERNET : HKI_IBV_LINK_LAYER_INFINIBAND;
    snprintf(p.device, sizeof p.device, "%s", device);
    snprintf(p.name, sizeof p.name, "%.20s:%u", device, number);
    return p;
}

static void filters_follow_nccl(void **state)
{
    const hki_ib_port ports[] = {port("mlx5_1", 1, 0, 10, 0), port("mlx5_1", 2, 0, 10, 0),
                                 port("mlx5_10", 1, 0, 10, 0), port("rxe0", 1, 1, 10, 0)};
    static const char *const cases[][2] = {{"mlx5", "1110"},           {"mlx5_1", "1110"},
                                           {"=mlx5_1", "1100"},        {"mlx5_1:2", "0100"},
                                           {"=mlx5_1:1,rxe0", "1001"}, {"^mlx5_10", "1101"},
                                           {"^=mlx5_1", "0011"},       {"rxe , mlx5_10:1", "0011"}};
    for (size_t i = 0; i < HKI_COUNT(cases); i++) {
        assert_true(hki_ib_filter_valid(cases[i][0]));
        for (size_t k = 0; k < HKI_COUNT(ports); k++)
            assert_int_equal(hki_ib_filter_selects(cases[i][0], &ports[k]), cases[i][1][k] == '1');
    }
    static const char *const invalid[] = {
        "^", "=^a", "a,", "a,,b", ":1", "a:", "a:0", "a:256", "a:1x", "a b", "a,^b", "a:1:2"};
    for (size_t i = 0; i < HKI_COUNT(invalid); i++)
        assert_false(hki_ib_filter_valid(invalid[i]));
}

/* Adds "NAME ADDRESS/BITS RATE [far] [v1] [0xKEY]". With a key it is InfiniBand. */
static void add_source(hki_ib_sources *list, char *text)
{
    const char *key = strstr(text, "0x");
    const bool far = strstr(text, "far");
    hki_ib_source s = {.gid.roce_v2 = !strstr(text, "v1")};
    s.port = port(strsep(&text, " "), 1, !key, far ? 21 : 10, 0);
    hki_address_pack(strsep(&text, "/"), s.gid.gid.raw);
    hki_ib_network *n = &s.network;
    memcpy(n->address, s.gid.gid.raw, sizeof n->address);
    n->flags = key ? HKI_IB_INFINIBAND : hki_ib_gid_flags(&s.gid);
    n->prefix_bits = (uint8_t)(strtoul(text, &text, 10) + (n->flags & HKI_IB_IPV4 ? 96 : 0));
    n->mb_per_s = (uint32_t)strtoul(text, NULL, 10);
    n->pkey = key ? (uint16_t)strtoul(key, NULL, 16) : 0;
    hki_ib_sources_add(list, &s);
}

/* `expected` has the ports of two local ranks on each host; `hosts` has their sources. */
static void expect_ports(const char *expected, const char *const hosts[3])
{
    static hki_ib_sources lists[3];
    uint8_t offers[3 * HKI_OFFER_BYTES];
    char selected[7] = "", text[256];
    uint32_t n = 0;
    for (; n < 3 && hosts[n]; n++) {
        lists[n].n = 0;
        snprintf(text, sizeof text, "%s", hosts[n]);
        for (char *rest = text; rest;)
            add_source(&lists[n], strsep(&rest, ","));
        hki_ib_offer_pack(lists[n].at, lists[n].n, offers + (size_t)n * HKI_OFFER_BYTES);
    }
    for (uint32_t r = 0; r < 2 * n; r++)
        selected[r] = *hki_ib_select_source(&lists[r / 2], offers, n, r % 2)->port.name;
    assert_string_equal(selected, expected);
}
#define EXPECT(ports, ...) expect_ports(ports, (const char *[3]){__VA_ARGS__})

static void address_precedes_rate_and_distance(void **state)
{
    EXPECT("bb", "a fe80::1/64 400,b 10.0.0.1/24 25 far v1,c 169.254.0.1/16 400");
    EXPECT("bb", "a 10.0.0.1/24 400,b fe80::/64 100 0xffff");
    EXPECT("bb", "a 10.0.0.1/24 25 v1,b fd00::1/64 25");
    EXPECT("bb", "a fd00::1/64 25,b 10.0.0.1/24 25");
    EXPECT("bb", "a 10.0.0.1/24 25,b fd00::1/64 400");
    EXPECT("bb", "a 10.0.0.1/24 25,b 10.0.0.2/24 400 far");
    EXPECT("bc", "a 10.0.0.1/24 25 far,b 10.0.0.2/24 25,b 10.0.0.3/24 25,c 10.0.0.4/24 25");
}

static void all_hosts_take_one_subnet(void **state)
{
    const char *rails = "a 10.0.0.1/24 100,b 10.0.1.1/24 100";
    EXPECT("aabb", rails, "a 10.0.1.2/24 100,b 10.0.0.2/24 100 far");
    EXPECT("bbbbaa", rails, "a 10.0.0.2/24 100,b 10.0.1.2/24 100", "a 10.0.1.3/24 100");
    EXPECT("bbbb", rails, "a 10.0.0.2/24 10,b 10.0.1.2/24 100");
    EXPECT("aabb", rails, "a fe80::/64 400 0xffff,b 10.0.0.2/24 10");
    EXPECT("abab", "a 10.0.0.1/16 1,b 10.0.1.1/16 1", "a 10.0.2.2/16 1,b 10.0.3.2/16 1");
    EXPECT("bbaa", "a fec0::/64 9 0xffff,b fe80::/64 1 0xffff", "a fe80::/64 1 0xffff");
}

static void routed_hosts_take_their_first_fastest_port(void **state)
{
    EXPECT("bbbb", "a 10.1.0.1/24 25,b 10.1.1.1/31 400,c 10.1.2.1/31 400,d fe80::1/64 400",
           "a 10.2.0.1/24 25,b 10.2.1.1/31 400 far,c 10.2.2.1/31 400,d fe80::2/64 400");
    EXPECT("bbaa", "a 10.1.0.1/24 1,b fd01::1/64 1", "a fd02::1/64 1");
    EXPECT("aaaa", "a fe80::1/64 1,b fe80::2/64 1", "a fe80::3/64 1,b fe80::4/64 1");
}

static void all_hosts_take_one_partition(void **state)
{
    const char *tenant = "a fe80::/64 1 0x7fff,b fe80::/64 1 0x8012";
    EXPECT("bbbb", "a fe80::/64 1 0xffff,b fe80::/64 1 0x8012", tenant);
    EXPECT("aaaa", tenant, "a fe80::/64 1 0xffff");
}

int main(void)
{
    const struct CMUnitTest tests[] = {cmocka_unit_test(filters_follow_nccl),
                                       cmocka_unit_test(address_precedes_rate_and_distance),
                                       cmocka_unit_test(all_hosts_take_one_subnet),
                                       cmocka_unit_test(routed_hosts_take_their_first_fastest_port),
                                       cmocka_unit_test(all_hosts_take_one_partition)};
    return cmocka_run_group_tests(tests, NULL, NULL);
}
