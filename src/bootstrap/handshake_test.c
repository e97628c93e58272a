/* SPDX-License-Identifier: Apache-2.0 */
#include "bootstrap/handshake.h"

#include "base/wire.h"
#include "test.h"

enum { RANKS = 4, ME = 2 };

static void heads(void **state)
{
    const hki_handshake_head host = {.version = 1,
                                     .kind = HKI_JOIN,
                                     .job = 5,
                                     .ranks = 4,
                                     .bytes = 8};
    static const struct {
        hki_handshake_head join;
        hk_status status;
        const char *reason;
    } cases[] = {
        {{1, HKI_JOIN, 5, 3, 4, 8, 0}, HK_OK, ""},
        {{2, HKI_JOIN, 5, 3, 4, 8, 0},
         HK_INVALID,
         "rendezvous version 2 on the joining rank, 1 on the bootstrap root: "
         "use the same release of hocket on all ranks"},
        {{1, HKI_JOIN, 6, 3, 4, 8, 0},
         HK_INVALID,
         "another job uses HERE: choose another port, or wait until that job has started"},
        {{1, HKI_JOIN, 5, 3, 6, 8, 0},
         HK_BOOT,
         "rank 3 was started as one of 6 ranks, but rank 0 as one of 4"},
        {{1, HKI_JOIN, 5, 4, 4, 8, 0}, HK_INVALID, "rank 4 of 4 ranks"},
        {{1, HKI_JOIN, 5, 3, 4, 9, 0}, HK_INVALID, "rank 3 uses another version of hocket"},
    };
    for (size_t i = 0; i < HKI_COUNT(cases); i++) {
        uint8_t packed[HKI_HANDSHAKE_HEAD];
        char reason[160] = "";
        hki_handshake_head join;
        hki_handshake_pack_head(&cases[i].join, packed);
        assert_true(hki_handshake_read_head(packed, &join));
        assert_int_equal(hki_handshake_admit(&join, &host, "HERE", reason), cases[i].status);
        assert_string_equal(reason, cases[i].reason);
        packed[0]++;
        assert_false(hki_handshake_read_head(packed, &join));
    }
}

/* Ranks 0 and 1 are processes on host a, 2 and 3 on host b. Each may run on a CPU of its own. */
static void describe(hki_handshake_hello hellos[RANKS])
{
    for (uint32_t r = 0; r < RANKS; r++) {
        hki_handshake_hello *h = &hellos[r];
        *h = (hki_handshake_hello){.version = HK_VERSION,
                                   .wire = HKI_WIRE_VERSION,
                                   .pid = 100 + (int32_t)r,
                                   .quota_cpus = 1,
                                   .cgroup = 60 + r,
                                   .numa_node = r,
                                   .l3 = 8 * r,
                                   .slots = 8,
                                   .shares = 1,
                                   .host_key = 10 + r / 2,
                                   .machine = 20 + r / 2,
                                   .token = 30 + r,
                                   .nonce = 40 + r,
                                   .forced_hash = 50,
                                   .forced = "all_reduce=ring"};
        h->mask[0] = (uint64_t)1 << r;
        snprintf(h->host, sizeof h->host, "host-%c", "ab"[r / 2]);
        snprintf(h->bell, sizeof h->bell, "bell-%u", r);
        h->address[0][15] = (uint8_t)(r + 1);
    }
}

static hk_status exchange(const hki_handshake_hello sent[RANKS], hki_handshake_hello got[RANKS],
                          char reason[160])
{
    memcpy(got, sent, RANKS * sizeof *got);
    return hki_handshake_check_hellos(got, RANKS, ME, &sent[ME], reason);
}

static void ranks_that_agree(void **state)
{
    hki_handshake_hello sent[RANKS], got[RANKS];
    char reason[160] = "";
    describe(sent);
    assert_int_equal(exchange(sent, got, reason), HK_OK);
    assert_string_equal(reason, "");
    assert_memory_equal(sent, got, sizeof sent);
    sent[1].numa_node = sent[1].l3 = 1 << 20; /* no machine has these */
    assert_int_equal(exchange(sent, got, reason), HK_OK);
    assert_true(got[1].numa_node == UINT32_MAX && got[1].l3 == UINT32_MAX);
}

static void expect_refused(const hki_handshake_hello sent[RANKS], const char *sentence)
{
    hki_handshake_hello got[RANKS];
    char reason[160] = "";
    assert_int_equal(exchange(sent, got, reason), HK_BOOT);
    assert_string_equal(reason, sentence);
}

static void settings_that_differ(void **state)
{
    hki_handshake_hello h[RANKS];
    describe(h);
    h[3].slots = 16;
    expect_refused(h, "HOCKET_SLOTS differs: 8 on rank 0 (host-a), 16 on rank 3 (host-b)");
    h[3].slot_bytes = 8192;
    expect_refused(h, "HOCKET_SLOT_BYTES differs: 0 on rank 0 (host-a), 8192 on rank 3 (host-b)");
    h[3].strict = 1;
    expect_refused(h, "determinism differs: run on rank 0 (host-a), strict on rank 3 (host-b)");
    h[3].transport = 99;
    expect_refused(h, "transport differs: auto on rank 0 (host-a), unknown on rank 3 (host-b)");
    h[3].forced_hash = 51;
    snprintf(h[3].forced, sizeof h[3].forced, "all_reduce=tree");
    expect_refused(h, "HOCKET_ALGO differs: 'all_reduce=ring' on rank 0 (host-a), "
                      "'all_reduce=tree' on rank 3 (host-b)");
    h[0].version = h[1].version = h[3].version = 10200;
    h[2].version = 10207; /* patch releases may differ */
    h[3].wire = 9;
    expect_refused(h, "hocket version differs: 1.2.0 (wire 8) on rank 0 (host-a), 1.2.0 (wire 9) "
                      "on rank 3 (host-b): install one release everywhere");
    h[2].version = 10301;
    expect_refused(h, "hocket version differs: 1.2.0 (wire 8) on rank 0 (host-a), 1.3.1 (wire 8) "
                      "on rank 2 (host-b): install one release everywhere");
    h[1].slots = 4;
    expect_refused(h, "HOCKET_SLOTS differs: 8 on rank 0 (host-a), 4 on rank 1 (host-a)");
}

static void hostile_bytes(void **state)
{
    hki_handshake_hello h[RANKS], got[RANKS];
    char reason[160];
    describe(h);
    memset(got, 0xff, sizeof got);
    got[ME] = h[ME];
    assert_int_equal(hki_handshake_check_hellos(got, RANKS, ME, &h[ME], reason), HK_BOOT);
    assert_non_null(strstr(reason, "version differs: 429496.72.95 (wire 4294967295) on rank 0 ("));
}

/* Whoever answers as the host sends a table in which this rank does not find itself. */
static void a_table_of_others(void **state)
{
    hki_handshake_hello h[RANKS], got[RANKS];
    const char *sentence = "the table of all ranks does not contain what rank 2 sent";
    char reason[160];
    describe(h);
    memcpy(got, h, sizeof got);
    got[ME].transport = 7;
    assert_int_equal(hki_handshake_check_hellos(got, RANKS, ME, &h[ME], reason), HK_BOOT);
    assert_string_equal(reason, sentence);
}

static void hosts_that_share_memory_are_groups(void **state)
{
    hki_handshake_hello h[RANKS];
    hki_peer peers[RANKS] = {0};
    hki_handshake_outcome outcomes[RANKS] = {{.shares = 1},
                                             {.shares = 1},
                                             {.shares = 1},
                                             {.shares = 0}};
    describe(h);
    assert_int_equal(hki_handshake_leader(h, 3), 2);
    assert_true(hki_handshake_group(h, outcomes, RANKS, peers));
    for (uint32_t r = 0; r < RANKS; r++)
        assert_int_equal(peers[r].group, r < 2 ? 0 : r);
    outcomes[3].shares = 1;
    assert_true(hki_handshake_group(h, outcomes, RANKS, peers));
    assert_int_equal(peers[3].group, 2);
    assert_false(hki_handshake_group(h, outcomes, 2, peers)); /* host a alone needs no TCP */
}

static void ports(void **state)
{
    hki_peer peers[2] = {0};
    hki_handshake_outcome outcomes[2] = {{.ok = 1, .port = {1, 2}}, {.ok = 1, .port = {3, 4}}};
    char reason[160];
    assert_int_equal(hki_handshake_ports(outcomes, 2, "TCP", peers, reason), HK_OK);
    assert_int_equal(peers[1].port, 0x403);
    outcomes[1].ok = 0;
    memset(outcomes[1].error, 'x', sizeof outcomes[1].error); /* text without an end */
    assert_int_equal(hki_handshake_ports(outcomes, 2, "TCP", peers, reason), HK_BOOT);
    assert_non_null(strstr(reason, "rank 1 cannot use TCP: xxx"));
}

/* Ranks bound to one CPU each have the CPUs of all of them. */
static void more_ranks_than_cpus(void **state)
{
    hki_handshake_hello h[RANKS];
    describe(h);
    assert_false(hki_handshake_oversubscribed(h, RANKS));
    memcpy(h[3].mask, h[2].mask, sizeof h[3].mask);
    assert_true(hki_handshake_oversubscribed(h, RANKS));
    assert_false(hki_handshake_oversubscribed(h, 2));
    h[1].cgroup = h[0].cgroup;
    assert_true(hki_handshake_oversubscribed(h, 2));
    h[0].mask[0] = h[1].mask[0] = 0xff;
    assert_true(hki_handshake_oversubscribed(h, 2)); /* the quota is one CPU */
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(heads),
        cmocka_unit_test(ranks_that_agree),
        cmocka_unit_test(settings_that_differ),
        cmocka_unit_test(hostile_bytes),
        cmocka_unit_test(a_table_of_others),
        cmocka_unit_test(hosts_that_share_memory_are_groups),
        cmocka_unit_test(ports),
        cmocka_unit_test(more_ranks_than_cpus),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
