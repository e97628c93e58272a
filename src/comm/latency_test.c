/* SPDX-License-Identifier: Apache-2.0
 * The latency of any group of hosts follows from the few round trips that each host measures. */
#include "comm/latency.h"

#include "test.h"

enum { HOSTS = 16, NEAR_US = 100, FAR_US = 40000, FAR_NS = FAR_US * 500 };

/* `sites` has a letter for each host, and `members` an x for those of the group. One measurement of
 * the first host is far too long. */
static void expect(const char *sites, const char *members, uint32_t latency_ns, bool has_sites)
{
    const uint32_t hosts = (uint32_t)strlen(sites);
    hki_peer peer[HOSTS] = {0}, *peers[HOSTS];
    hki_link_report reports[HOSTS] = {0};
    uint32_t ids[HOSTS] = {0}, n = 0;
    for (uint32_t h = 0; h < hosts; h++) {
        peers[h] = &peer[ids[h] = h];
        for (uint32_t k = 0; k < HKI_NEXT_HOSTS; k++)
            reports[h].us[k] = sites[h] == sites[(h + k + 1) % hosts] ? NEAR_US : FAR_US;
    }
    reports[0].us[0] = UINT32_MAX;
    hki_peers block = {0};
    hk_comm comm = {.routes.peers = peers,
                    .peer_block = &block,
                    .layout = hki_layout_new(hosts, ids)};
    assert_true(hki_latency_learn(&comm, reports));
    for (uint32_t h = hosts; h-- > 0;)
        if (members[h] == 'x') peers[n++] = &peer[h];
    hki_layout *group = hki_layout_new(n, ids);
    hki_latency_apply(&comm, group, ids);
    assert_int_equal(group->latency_ns, latency_ns);
    assert_int_equal(group->has_sites, has_sites);
    hki_free(group);
    hki_free(comm.layout);
    hki_free(block.hop_ns);
}

static void test_whole_jobs(void **state)
{
    expect("aa", "xx", 0, false);
    expect("ab", "xx", FAR_NS, false);
    expect("abcd", "xxxx", FAR_NS, false);
    expect("aaba", "xxxx", FAR_NS, false);
    expect("abab", "xxxx", FAR_NS, true);
}

static void test_groups_of_hosts_that_did_not_measure_each_other(void **state)
{
    expect("aaaaaaaabbbbbbbb", "x......x........", 0, false);
    expect("aaaaaaaabbbbbbbb", "x.......x.......", FAR_NS, false);
    expect("abababababababab", ".x.......x......", 0, false);
    expect("abababababababab", "xx......xx......", FAR_NS, true);
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(test_whole_jobs),
        cmocka_unit_test(test_groups_of_hosts_that_did_not_measure_each_other)};
    return cmocka_run_group_tests(tests, NULL, NULL);
}
