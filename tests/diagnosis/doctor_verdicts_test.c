/* SPDX-License-Identifier: Apache-2.0
 * The verdicts of `hocket doctor` on loads and rates, from constructed figures of three hosts. */
#include "doctor/doctor.h"

#include "test.h"

enum { HOSTS = 3 };

static doctor_version versions[HOSTS] = {{.host = "a"}, {.host = "b"}, {.host = "c"}};
static doctor_facts facts[HOSTS];
static doctor_result results[HOSTS];
static doctor_host hosts[HOSTS];
static doctor_job job;

/* Gives each host one rank on one idle CPU, and a link. A nominal rate of 0 is unknown. */
static void measure(uint32_t mb_per_s, uint32_t nominal_mb_per_s)
{
    for (uint32_t r = 0; r < HOSTS; r++) {
        facts[r] = (doctor_facts){.threads = 1};
        facts[r].networks[0] = (hki_subnet){.interface = "eth0",
                                            .address = "10.77.0.1",
                                            .subnet = "10.77.0.0/24",
                                            .nominal_mb_per_s = nominal_mb_per_s};
        CPU_SET(0, &facts[r].cpus);
        results[r] = (doctor_result){.routes.address = "10.77.0.1"};
        hosts[r] = (doctor_host){.leader = r, .ranks = 1, .mb_per_s = mb_per_s};
    }
    job = (doctor_job){.self.ranks = HOSTS,
                       .versions = versions,
                       .facts = facts,
                       .results = results,
                       .hosts = hosts,
                       .nhosts = HOSTS};
}

static void expect(void (*check)(const doctor_job *, checklist_item *), checklist_verdict verdict,
                   const char *text)
{
    checklist_item item = {0};
    check(&job, &item);
    if (item.verdict != verdict || !(strstr(item.measured, text) || strstr(item.remedy, text)))
        fail_msg("expected verdict %d with '%s', got %d: %s | %s", verdict, text, item.verdict,
                 item.measured, item.remedy);
    assert_true(verdict != CHECKLIST_PROBLEM || *item.remedy);
}

static void a_core_or_the_link_is_the_limit(void **state)
{
    measure(1000, 0);
    expect(doctor_check_cpu_limit, CHECKLIST_SKIPPED, "no TCP link");
    job.busiest = (doctor_thread_load){.rank = 1, .threads = 1, .cpus = 8, .busy_percent = 74};
    expect(doctor_check_cpu_limit, CHECKLIST_OK, "1 thread at 74 % load: its CPU is not the limit");
    job.busiest.busy_percent = 75;
    expect(doctor_check_cpu_limit, CHECKLIST_PROBLEM, "set HOCKET_THREADS=2");
    job.busiest.threads = 4;
    expect(doctor_check_cpu_limit, CHECKLIST_PROBLEM, "with 4 threads");
    job.busiest = (doctor_thread_load){.rank = 1, .threads = 1, .cpus = 2, .busy_percent = 100};
    expect(doctor_check_cpu_limit, CHECKLIST_OK, "its CPU is the limit");
    expect(doctor_check_cpu_limit, CHECKLIST_OK, "it has 2");
}

static void load_is_a_problem_only_if_a_rank_waits(void **state)
{
    measure(1000, 0);
    expect(doctor_check_cpu_load, CHECKLIST_OK, "other programs use 0 %");
    facts[1].busy_percent = 100; /* at a low priority */
    facts[1].wait_percent = 24;
    expect(doctor_check_cpu_load, CHECKLIST_OK, "use 100 % of the CPUs (0) of rank 1");
    facts[2].busy_percent = 24;
    facts[2].wait_percent = 25;
    expect(doctor_check_cpu_load, CHECKLIST_OK, "of rank 1");
    facts[2].busy_percent = 25;
    expect(doctor_check_cpu_load, CHECKLIST_PROBLEM, "use 25 % of the CPUs (0) of rank 2");
}

static void a_link_must_reach_half_its_nominal_rate(void **state)
{
    measure(25, 50);
    expect(doctor_check_bandwidth, CHECKLIST_OK, "200 Mbit/s, 50 % of the nominal 400 Mbit/s");
    hosts[1].mb_per_s = 24;
    expect(doctor_check_bandwidth, CHECKLIST_PROBLEM, "eth0 of rank 1 (host b) achieves 192 Mbit");
    for (uint32_t r = 0; r < HOSTS; r++)
        facts[r].given_link = 1250000000;
    expect(doctor_check_bandwidth, CHECKLIST_PROBLEM, "2 % of the nominal 10 Gbit/s");
}

static void busy_hosts_cannot_tell_a_slow_link(void **state)
{
    measure(25, 100);
    job.cpu_wait_percent = 49;
    expect(doctor_check_bandwidth, CHECKLIST_PROBLEM, "25 % of the nominal");
    job.cpu_wait_percent = 50;
    expect(doctor_check_bandwidth, CHECKLIST_SKIPPED, "waited for a CPU 50 %");
}

static void hosts_without_nominal_rates_are_compared(void **state)
{
    measure(48, 0);
    hosts[2].mb_per_s = 13;
    expect(doctor_check_bandwidth, CHECKLIST_SKIPPED, "give --link-rate");
    hosts[2].mb_per_s = 12;
    expect(doctor_check_bandwidth, CHECKLIST_PROBLEM, "eth0 of rank 2 (host c) achieves 96 Mbit/s");
}

static void a_slow_uplink_is_not_a_slow_host(void **state)
{
    static doctor_site sites[2] = {{.hosts = 2, .mb_per_s = 2.5, .round_trip_us = 40000},
                                   {.hosts = 1, .mb_per_s = 2, .round_trip_us = 40000}};
    measure(24, 25);
    job.sites = sites;
    job.nsites = 2;
    hosts[2].site = 1;
    hosts[2].mb_per_s = 2;
    expect(doctor_check_bandwidth, CHECKLIST_OK, "eth0 of rank 0");
    expect(
        doctor_check_sites, CHECKLIST_OK,
        "2 detected: site 0 (a, b): uplink 20 Mbit/s, round trip 40.0 ms; site 1 (c): uplink 16");
    expect(doctor_check_sites, CHECKLIST_OK, "set HOCKET_SITE");
}

static void another_network_must_be_twice_as_fast(void **state)
{
    measure(12, 0);
    static const hki_subnet other = {.interface = "eth1", .subnet = "10.88.0.0/24"};
    job.fastest = &other;
    job.fastest_mb_per_s = 23;
    expect(doctor_check_network, CHECKLIST_OK, "uses 10.77.0.0/24 (eth0) at 96 Mbit/s; 10.88.0.0");
    job.fastest_mb_per_s = 24;
    expect(doctor_check_network, CHECKLIST_PROBLEM, "set HOCKET_SOCKET_IFNAME=10.88.0.0/24 ");
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(a_core_or_the_link_is_the_limit),
        cmocka_unit_test(load_is_a_problem_only_if_a_rank_waits),
        cmocka_unit_test(a_link_must_reach_half_its_nominal_rate),
        cmocka_unit_test(busy_hosts_cannot_tell_a_slow_link),
        cmocka_unit_test(hosts_without_nominal_rates_are_compared),
        cmocka_unit_test(a_slow_uplink_is_not_a_slow_host),
        cmocka_unit_test(another_network_must_be_twice_as_fast),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
