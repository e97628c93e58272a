/* SPDX-License-Identifier: Apache-2.0
 * Which host or uplink is named for constructed faulty paths. */
#include "diag/path_verdict.h"

#include "test.h"

static hk_path_end end_in(const char *sites, char digit)
{
    const uint32_t host = (uint32_t)(digit - '0');
    hk_path_end end = {.machine = host + 1, .rank = host};
    char name[2] = "";
    if (sites) name[0] = sites[host];
    if (sites) end.site = (uint16_t)(HK_PATH_HAS_SITE | sites[host]);
    hki_path_set_names(&end, (char[]){'h', digit, 0}, name);
    return end;
}

/* `sites` has a letter for each host. "01s 23x": 0 to 1 is slow, and 2 to 3 is silent. With
 * "S", a slow path is ten times as fast. */
static void expect(const char *sites, const char *faults, const char *beginning)
{
    hk_flight_path paths[8];
    const hk_flight_path *faulty[8];
    const size_t n = (strlen(faults) + 1) / 4;
    for (size_t i = 0; i < n; i++, faults += 4) {
        paths[i] = (hk_flight_path){.from = end_in(sites, faults[0]),
                                    .to = end_in(sites, faults[1]),
                                    .delivery_rate = faults[2] == 'S' ? 10000 : 1000,
                                    .fault = faults[2] == 'x' ? HK_PATH_SILENT : HK_PATH_SLOW};
        hki_path_sanitize(&paths[i]);
        faulty[i] = &paths[i];
    }
    hk_path_verdict v;
    hki_path_verdict_of(faulty, n, false, &v);
    v.summary[strlen(beginning)] = 0;
    assert_string_equal(v.summary, beginning);
}

static void faults_only_between_sites_are_the_uplinks(void **state)
{
    expect(NULL, "03s 13s 32s", "The network link of h3 is slow");
    expect("aaab", "03s 13s 32s", "The uplink between site a and site b is slow");
    expect("abab", "10x 32x", "The uplink between site a and site b is silent");
    expect("aabbcc", "12s 34s", "The uplink of site b is slow");
    expect("aabb", "01S 12s", "The uplink between site a and site b is slow");
    expect("aabb", "01s 12x", "The uplink between site a and site b is silent");
}

static void a_fault_within_a_site_is_a_hosts(void **state)
{
    expect("aabb", "31s 01s", "The network link of h1 is slow");
    expect("aaab", "03s 23s 01s 12s", "The network link of h1 is slow");
    expect("aabb", "02s 13s 01s", "The network link between h0 and h1 is slow");
    expect("aabb", "02s 21x 01x", "The network link of h1 is silent");
}

static void a_site_name_that_does_not_fit_is_omitted(void **state)
{
    const char *host = "ip-10-100-100-100.west.compute.internal";
    hk_flight_path p = {.from = end_in("ab", '0'), .to = end_in("ab", '1'), .fault = HK_PATH_SLOW};
    hki_path_set_names(&p.to, host, "zone");
    hk_path_verdict v;
    hki_path_verdict_of((const hk_flight_path *[]){&p}, 1, false, &v);
    assert_non_null(strstr(v.summary, "between site a and the site of ip-10-100-100-100.west"));
}

static void the_longest_host_name_of_an_old_record_is_no_site(void **state)
{
    hk_flight_path p = {0};
    memset((char *)&p.from + offsetof(hk_path_end, host), 'x', 43);
    memset(&p.to, 0xff, sizeof p.to);
    hki_path_sanitize(&p);
    assert_int_equal(p.from.site, 0);
    assert_int_equal(strlen(p.from.host), sizeof p.from.host - 1);
    assert_string_equal(hk_path_site_name(&p.from), "");
    assert_string_equal(hk_path_site_name(&p.to), "");
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(faults_only_between_sites_are_the_uplinks),
        cmocka_unit_test(a_fault_within_a_site_is_a_hosts),
        cmocka_unit_test(a_site_name_that_does_not_fit_is_omitted),
        cmocka_unit_test(the_longest_host_name_of_an_old_record_is_no_site),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
