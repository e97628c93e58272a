/* SPDX-License-Identifier: Apache-2.0
 * The latency of any group of hosts follows from the few round trips that each host measures. */
#include "comm/latency.h"

#include "test.h"

enum { HOSTS = 16, NEAR_US = 60, FAR_US = 40000, FAR_NS = FAR_US * 500 };

typedef struct job {
    hki_peer peer[HOSTS], *peers[HOSTS];
    hki_peers block;
    hk_comm comm;
} job;

static const uint32_t ids[HOSTS] = {0, 1, 2, 3, 4, 5, 6, 7, 8, 9, 10, 11, 12, 13, 14, 15};

/* `sites` has a letter for each host. One measurement of the first host is far too long, and the
 * others vary by half. */
static void measure(job *j, const char *sites, uint32_t near_us, uint32_t far_us)
{
    const uint32_t hosts = (uint32_t)strlen(sites);
    hki_link_report reports[HOSTS] = {0};
    for (uint32_t h = 0; h < hosts; h++) {
        j->peers[h] = &j->peer[h];
        for (uint32_t k = 0; k < HKI_NEXT_HOSTS; k++)
            reports[h].us[k] = sites[h] != sites[(h + k + 1) % hosts]
                                   ? far_us
                                   : near_us + (uint32_t)(hki_mix(h, k) % (near_us / 2));
    }
    reports[0].us[0] = UINT32_MAX;
    j->comm.routes.peers = j->peers;
    j->comm.peer_block = &j->block;
    j->comm.layout = hki_layout_new(hosts, ids);
    assert_true(hki_latency_learn(&j->comm, reports));
    hki_free(j->comm.layout);
}

/* `members` has an x for each host of the group. */
static void expect(const char *sites, const char *members, uint32_t latency_ns)
{
    job j = {0};
    uint32_t n = 0;
    measure(&j, sites, NEAR_US, FAR_US);
    for (size_t h = strlen(sites); h-- > 0;)
        if (members[h] == 'x') j.peers[n++] = &j.peer[h];
    hki_layout *group = hki_layout_new(n, ids);
    hki_latency_apply(&j.comm, group);
    assert_int_equal(group->latency_ns, latency_ns);
    hki_free(group);
    hki_free(j.block.hop_ns);
}

/* `found` has, for each host, the lowest one of its site. */
static void expect_sites(const char *sites, uint32_t near_us, uint32_t far_us, const char *found)
{
    job j = {0};
    char text[HOSTS + 1] = "";
    measure(&j, sites, near_us, far_us);
    for (size_t h = 0; sites[h]; h++)
        text[h] = (char)('0' + j.peer[h].site);
    assert_string_equal(text, found);
    hki_free(j.block.hop_ns);
}

static void test_whole_jobs(void **state)
{
    expect("aa", "xx", 0);
    expect("ab", "xx", FAR_NS);
    expect("abcd", "xxxx", FAR_NS);
    expect("aaba", "xxxx", FAR_NS);
    expect("abab", "xxxx", FAR_NS);
}

static void test_groups_of_hosts_that_did_not_measure_each_other(void **state)
{
    expect("aaaaaaaabbbbbbbb", "x......x........", 0);
    expect("aaaaaaaabbbbbbbb", "x.......x.......", FAR_NS);
    expect("abababababababab", ".x.......x......", 0);
    expect("abababababababab", "xx......xx......", FAR_NS);
}

static void test_a_gap_shows_the_sites(void **state)
{
    expect_sites("abababab", NEAR_US, FAR_US, "01010101");
    expect_sites("aaabbbbcc", NEAR_US, FAR_US, "000333377");
    expect_sites("aaba", NEAR_US, FAR_US, "0020");
    expect_sites("abcabc", NEAR_US, 300, "012012");
    expect_sites("aabb", 2000, FAR_US, "0022");
}

static void test_no_clear_gap_shows_none(void **state)
{
    expect_sites("aaaaaa", NEAR_US, 0, "000000");
    expect_sites("aaabbb", 20, 200, "000000");
    expect_sites("aaabbb", 200, 500, "000000");
    expect_sites("aaab", NEAR_US, 500, "0000");
    expect_sites("abcd", NEAR_US, FAR_US, "0123");
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(test_whole_jobs),
        cmocka_unit_test(test_groups_of_hosts_that_did_not_measure_each_other),
        cmocka_unit_test(test_a_gap_shows_the_sites),
        cmocka_unit_test(test_no_clear_gap_shows_none)};
    return cmocka_run_group_tests(tests, NULL, NULL);
}
