/* SPDX-License-Identifier: Apache-2.0
 * The delta encoding of bootstrap tables: round trips, malformed input, and a large job's bytes. */
#include "bootstrap/table_codec.h"

#include "base/wire.h"
#include "bootstrap/handshake.h"
#include "os/os.h"
#include "test.h"

enum { MAX_RANKS = 1024, MAX_BYTES = MAX_RANKS * HKI_HANDSHAKE_HELLO };

static uint8_t table[MAX_BYTES], encoded[2 * MAX_BYTES], decoded[MAX_BYTES];

static size_t round_trip(size_t bytes, size_t row_bytes)
{
    const size_t n = hki_table_encode(table, bytes, row_bytes, encoded);
    assert_true(n <= hki_table_bound(bytes));
    memset(decoded, 0xee, bytes);
    assert_true(hki_table_decode(encoded, n, decoded, bytes, row_bytes));
    assert_memory_equal(decoded, table, bytes);
    return n;
}

static void any_table_comes_back(void **state)
{
    hki_prng prng = {.state = 1};
    round_trip(0, 0);
    for (int i = 0; i < 3000; i++) {
        const size_t row_bytes = 1 + hki_prng_below(&prng, 300);
        const size_t bytes = row_bytes * (1 + hki_prng_below(&prng, 8));
        const uint64_t values = 1ULL << hki_prng_below(&prng, 9);
        for (size_t at = 0; at < bytes; at++)
            table[at] = (uint8_t)hki_prng_below(&prng, values);
        round_trip(bytes, row_bytes);
    }
}

static void a_wrong_length_is_rejected(void **state)
{
    hki_random(table, 600);
    memset(table + 200, 0, 200);
    const size_t n = round_trip(600, 100);
    for (size_t cut = 0; cut < n; cut++)
        assert_false(hki_table_decode(encoded, cut, decoded, 600, 100));
    assert_false(hki_table_decode(encoded, n + 1, decoded, 600, 100));
    decoded[500] = 0xee;
    assert_false(hki_table_decode(encoded, n, decoded, 500, 100));
    assert_int_equal(decoded[500], 0xee);
}

/* A rank on a host of its own, with an IPv4 and an IPv6 address. */
static void pack_hello(uint32_t rank, uint8_t out[HKI_HANDSHAKE_HELLO])
{
    uint64_t random[6];
    hki_random(random, sizeof random);
    hki_handshake_hello hello = {.version = 900,
                                 .pid = (int32_t)(random[0] % 4000000),
                                 .host_key = random[1],
                                 .machine = random[1],
                                 .token = random[2],
                                 .job_rank = rank,
                                 .pids = 4026531836 + random[3] % 4096,
                                 .heads = random[4] % 100000,
                                 .mask = {UINT64_MAX}};
    snprintf(hello.host, sizeof hello.host, "node%04u.cluster.example", rank);
    snprintf(hello.bell, sizeof hello.bell, "hocket-bell-%016llx", (unsigned long long)random[5]);
    hki_address_pack("10.0.0.0", hello.address[0]);
    hki_address_pack("fd00::", hello.address[1]);
    hki_put16(hello.address[0] + 14, (uint16_t)rank);
    hki_put16(hello.address[1] + 14, (uint16_t)rank);
    memcpy(out, &hello, sizeof hello);
}

static void the_root_of_1024_hosts_sends_under_100_mb(void **state)
{
    for (uint32_t r = 0; r < MAX_RANKS; r++)
        pack_hello(r, table + (size_t)r * HKI_HANDSHAKE_HELLO);
    size_t bytes = round_trip(MAX_BYTES, HKI_HANDSHAKE_HELLO);
    for (uint32_t r = 0; r < MAX_RANKS; r++) {
        hki_handshake_outcome outcome = {.shares = 1, .ok = 1};
        hki_random(outcome.port, 2);
        hki_random(outcome.round_trip_us, 2);
        memcpy(table + r * sizeof outcome, &outcome, sizeof outcome);
    }
    bytes += round_trip(MAX_RANKS * sizeof(hki_handshake_outcome), sizeof(hki_handshake_outcome));
    bytes += hki_table_bound(MAX_RANKS * sizeof(uint32_t)); /* ready */
    print_message("%zu bytes\n", bytes * (MAX_RANKS - 1));
    assert_true(bytes * (MAX_RANKS - 1) < 100000000);
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(any_table_comes_back),
        cmocka_unit_test(a_wrong_length_is_rejected),
        cmocka_unit_test(the_root_of_1024_hosts_sends_under_100_mb),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
