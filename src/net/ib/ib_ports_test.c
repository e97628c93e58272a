/* SPDX-License-Identifier: Apache-2.0
 * Selects ports and GIDs from made-up tables. */
#include "net/ib/ib_ports.h"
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

static void ranks_take_the_nearest_active_port(void **state)
{
    hki_ib_port ports[] = {port("roce", 1, 1, 10, 50000), port("far", 1, 0, 21, 50000),
                           port("slow", 1, 0, 10, 12500), port("a", 1, 0, 10, 25000),
                           port("b", 1, 0, 10, 25000)};
    static const int order[] = {3, 4, 2, 1, 0};
    const size_t n = HKI_COUNT(ports);
    char error[160];
    assert_ptr_equal(hki_ib_select_port(ports, n, NULL, 1, error), &ports[4]);
    assert_ptr_equal(hki_ib_select_port(ports, n, "far,roce", 1, error), &ports[1]);
    assert_null(hki_ib_select_port(ports, n, "mlx", 0, error));
    assert_non_null(strstr(error, "name one of roce:1, far:1, slow:1, a:1, b:1"));
    for (size_t i = 0; i < n; i++) {
        assert_ptr_equal(hki_ib_select_port(ports, n, NULL, 2, error), &ports[order[i]]);
        ports[order[i]].attr.state = 1;
    }
    assert_null(hki_ib_select_port(ports, n, "a,b", 0, error));
    assert_non_null(strstr(error, "no active port among a:1, b:1:"));
}

static void routable_gids_come_first(void **state)
{
    static const struct {
        const char *address;
        bool roce_v2;
    } table[] = {{"::", 1},          {"fe80::1", 0},  {"fe80::1", 1}, {"fe80::", 1},
                 {"169.254.0.1", 1}, {"10.0.0.1", 0}, {"fd00::1", 1}, {"10.0.0.1", 1}};
    static const int order[] = {7, 6, 4, 2, 5, 1, -1};
    hki_ib_gid gids[HKI_COUNT(table)];
    for (size_t i = 0; i < HKI_COUNT(table); i++) {
        hki_address_pack(table[i].address, gids[i].gid.raw);
        gids[i].roce_v2 = table[i].roce_v2;
    }
    assert_int_equal(hki_ib_select_gid(gids, HKI_COUNT(gids), false), 1);
    for (size_t i = 0; i < HKI_COUNT(order); i++) {
        assert_int_equal(hki_ib_select_gid(gids, HKI_COUNT(gids), true), order[i]);
        if (order[i] >= 0) gids[order[i]] = (hki_ib_gid){0};
    }
}

int main(void)
{
    const struct CMUnitTest tests[] = {cmocka_unit_test(filters_follow_nccl),
                                       cmocka_unit_test(ranks_take_the_nearest_active_port),
                                       cmocka_unit_test(routable_gids_come_first)};
    return cmocka_run_group_tests(tests, NULL, NULL);
}
