/* SPDX-License-Identifier: Apache-2.0 */
#include "bootstrap/peers.h"

#include "os/os.h"
#include "test.h"

#define MBIT UINT64_C(125000)

/* This machine: a management network, a fast one, one of unknown speed, Docker's bridge. */
static const struct {
    const char *address;
    uint32_t bits;
    uint64_t rate;
} machine[] = {{"127.0.0.1", 96 + 8, 0},
               {"10.1.0.1", 96 + 16, 1000 * MBIT},
               {"10.2.0.1", 96 + 24, 100000 * MBIT},
               {"10.3.0.1", 96 + 24, 0},
               {"fd00:4::1", 64, 200000 * MBIT},
               {"172.17.0.1", 96 + 16, 10000 * MBIT}};
static hki_network own[HKI_COUNT(machine)];

static uint32_t local_rank;

static int describe(void **state)
{
    for (size_t i = 0; i < HKI_COUNT(own); i++) {
        hki_address_pack(machine[i].address, own[i].address);
        own[i].kind = HKI_NETWORK_PHYSICAL;
        own[i].interface = (uint32_t)i;
        own[i].bits = machine[i].bits;
        own[i].rate = machine[i].rate;
    }
    return 0;
}

/* The order in which addresses of another machine, separated by blanks, are tried. */
static void expect_order(const char *told, const char *met, const char *order)
{
    uint8_t address[HKI_ADDRESSES][16] = {0}, at[16];
    char copy[400], one[64], got[HKI_ADDRESSES * 64] = "", *save = NULL;
    size_t n = 0;
    snprintf(copy, sizeof copy, "%s", told);
    for (char *t = strtok_r(copy, " ", &save); t; t = strtok_r(NULL, " ", &save))
        hki_address_pack(t, address[n++]);
    hki_address_pack(met, at);
    hki_order_addresses(address, at, own, HKI_COUNT(own), local_rank);
    for (size_t i = 0, end = 0; i < HKI_ADDRESSES; i++) {
        hki_address_unpack(address[i], one);
        if (!*one) break;
        end += (size_t)snprintf(got + end, sizeof got - end, "%s%s", i ? " " : "", one);
    }
    assert_string_equal(got, order);
}

static void where_ranks_have_met_comes_first(void **state)
{
    expect_order("10.8.0.2 10.1.0.2 127.0.0.1", "", "10.8.0.2 10.1.0.2");
    expect_order("10.8.0.2 10.1.0.2 127.0.0.1", "10.1.0.2", "10.1.0.2 10.8.0.2");
    /* By a tunnel, or by a network that the other user has excluded. */
    expect_order("10.8.0.2 10.9.0.2", "10.1.0.7", "10.8.0.2 10.9.0.2");
}

static void one_that_is_known_to_work_is_never_left_out(void **state)
{
    expect_order("10.8.0.1 10.8.0.2 10.8.0.3 10.8.0.4 10.8.0.5 10.8.0.6 10.8.0.7 10.8.0.8 "
                 "10.8.0.9 10.8.0.10 10.8.0.11 10.8.0.12 10.8.0.13 10.8.0.14 10.8.0.15 10.8.0.16",
                 "10.1.0.2",
                 "10.1.0.2 10.8.0.1 10.8.0.2 10.8.0.3 10.8.0.4 10.8.0.5 10.8.0.6 10.8.0.7 "
                 "10.8.0.8 10.8.0.9 10.8.0.10 10.8.0.11 10.8.0.12 10.8.0.13 10.8.0.14 10.8.0.15");
}

static void addresses_of_both_lead_nowhere(void **state)
{
    expect_order("172.17.0.1 10.1.0.2 127.0.0.1", "", "10.1.0.2");
    expect_order("172.17.0.1 127.0.0.1", "", "172.17.0.1 127.0.0.1"); /* there is no other */
}

static void the_fastest_common_network_is_taken(void **state)
{
    expect_order("10.1.0.2 10.3.0.2 10.2.0.2", "10.1.0.2", "10.2.0.2 10.1.0.2 10.3.0.2");
    expect_order("10.2.0.2 10.1.0.2 fd00:4::2", "10.1.0.2", "fd00:4::2 10.1.0.2 10.2.0.2");
    /* Not by guess: one of them may be faster than it says, or is behind a router. */
    expect_order("10.3.0.2 10.2.0.2", "10.3.0.2", "10.3.0.2 10.2.0.2");
    expect_order("10.8.0.2 10.2.0.2", "10.8.0.2", "10.8.0.2 10.2.0.2");
    expect_order("10.1.0.2 10.2.1.2", "10.1.0.2", "10.1.0.2 10.2.1.2");
}

static void a_virtual_rate_does_not_win(void **state)
{
    for (own[2].kind = HKI_NETWORK_VIRTUAL; own[2].kind <= HKI_NETWORK_OVERLAY; own[2].kind++)
        expect_order("10.1.0.2 10.2.0.2", "10.1.0.2", "10.1.0.2 10.2.0.2");
    describe(state);
}

static void local_ranks_spread_over_equal_interfaces(void **state)
{
    const char *all = "10.1.0.2 10.2.0.2 10.3.0.2", *first = "10.2.0.2 10.1.0.2 10.3.0.2";
    own[3].rate = own[2].rate;
    for (local_rank = 0; local_rank < 3; local_rank++)
        expect_order(all, "10.1.0.2", local_rank == 1 ? "10.3.0.2 10.2.0.2 10.1.0.2" : first);
    own[3].kind = HKI_NETWORK_OVERLAY; /* VXLAN reports the rate of its carrier */
    expect_order(all, "10.1.0.2", first);
    own[3].kind = HKI_NETWORK_PHYSICAL;
    own[3].interface = own[2].interface;
    expect_order(all, "10.1.0.2", first);
    local_rank = 0;
    describe(state);
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(where_ranks_have_met_comes_first),
        cmocka_unit_test(one_that_is_known_to_work_is_never_left_out),
        cmocka_unit_test(addresses_of_both_lead_nowhere),
        cmocka_unit_test(the_fastest_common_network_is_taken),
        cmocka_unit_test(a_virtual_rate_does_not_win),
        cmocka_unit_test(local_ranks_spread_over_equal_interfaces),
    };
    return cmocka_run_group_tests(tests, describe, NULL);
}
