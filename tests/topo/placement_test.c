/* SPDX-License-Identifier: Apache-2.0
 * What the launcher, doctor and library make of the hosts of tests/support/mock_host.c. */
#include "comm/comm.h"
#include "os/topology.h"
#include "processes.h"

#define HOCKET BINARY_DIR "/tests/mock_host_hocket"

static const char *output_of(const char *command)
{
    static char text[8192];
    run_shell(command, text, sizeof text);
    return text;
}

/* `expected` has the number of threads, and then the CPUs of each rank. */
static void expect_binding(const char *variables, const char *options, const char *expected)
{
    char command[4096];
    snprintf(command, sizeof command,
             "%s '" HOCKET "' run %s -- sh -c 'echo $RANK $MOCK_HOST_CPUS; "
             "echo -1 $OMP_NUM_THREADS:' | sort -n | uniq | awk '{ printf s $2; s = \" \" }'",
             variables, options);
    assert_string_equal(output_of(command), expected);
}

static void ranks_get_whole_cores_of_one_group(void **state)
{
    expect_binding("", "-n 1", "64: 0-127");
    expect_binding("", "-n 2", "32: 0-31,64-95 32-63,96-127");
    expect_binding("", "-n 3", "16: 0-15,64-79 16-31,80-95 32-47,96-111");
    expect_binding("MOCK_HOST='2 2 8 64 64'", "-n 6", "8: 0-7 8-15 16-23 32-39 40-47 48-55");
    expect_binding("MOCK_HOST='2 8 2 64 64'", "-n 4", "16: 0-15 16-31 32-47 48-63");
    expect_binding("MOCK_HOST='2 2 2 8 16'", "-n 6", "1: 0,8 1,9 2,10 4,12 5,13 6,14");
    expect_binding("MOCK_HOST='2 2 8 1024 2048'", "-n 2",
                   "512: 0-511,1024-1535 512-1023,1536-2047");
}

static void ranks_stay_on_the_allowed_cpus(void **state)
{
    expect_binding("MOCK_HOST_CPUS=31-39", "-n 1", "9: 31-39");
    expect_binding("MOCK_HOST_CPUS=31-39", "-n 2", "4: 32-35 36-39");
    expect_binding("MOCK_HOST_CPUS=1,40,65,66", "-n 3", "1: 1,65 66 40");
}

static void any_level_may_be_unknown(void **state)
{
    expect_binding("MOCK_HOST='0 2 0 12 12'", "-n 3", "3: 0-2 3-5 6-8");
    expect_binding("MOCK_HOST='2 0 0 12 12'", "-n 3", "3: 0-2 3-5 6-8");
    expect_binding("MOCK_HOST='12 2 12 12 12'", "-n 3", "3: 0-2 3-5 6-8");
    expect_binding("MOCK_HOST='0 0 0 0 12'", "-n 3", "4: 0-3 4-7 8-11");
}

static void more_ranks_than_cores_share_them_evenly(void **state)
{
    expect_binding("MOCK_HOST='2 2 2 4 8'", "-n 6", "1: 0 4 1 2 6 3");
    expect_binding("MOCK_HOST='1 1 1 2 2'", "-n 5", "1: 0 1 0 1 0");
}

static void threads_follow_cores_and_quota(void **state)
{
    expect_binding("MOCK_HOST_CPUS=0-127", "-n 3 --bind none", "21: 0-127 0-127 0-127");
    expect_binding("MOCK_HOST_QUOTA='8000 1000'", "-n 2", "4: 0-31,64-95 32-63,96-127");
}

/* Runs doctor with two ranks. `cpus` has a list for each, or is empty for the launcher's. */
static void expect_doctor(const char *variables, const char *cpus, const char *expected)
{
    char command[4096];
    snprintf(command, sizeof command,
             "%s '" HOCKET "' run -n 2 -- sh -c '[ $# = 0 ] || { shift $RANK; MOCK_HOST_CPUS=$1; };"
             "OMP_NUM_THREADS=1 exec \"$0\" doctor --json' '" HOCKET "' %s",
             variables, cpus);
    const char *report = output_of(command);
    if (!strstr(report, expected)) fail_msg("no '%s' in %s", expected, report);
}

static void doctor_reports_shared_cores_and_spanned_nodes(void **state)
{
    expect_doctor("", "0-31 64-95", "and rank 1 share 32 cores (0-31)");
    expect_doctor("", "0-7 7-15", "and rank 1 share 1 core (7)");
    expect_doctor("", "0-15 16-47", "can move between 2 NUMA nodes (CPUs 16-47)");
    expect_doctor("", "", "at most 2 ranks on 128 CPUs");
    expect_doctor("MOCK_HOST='2 4 8 64 128'", "", "a rank runs on at most 2 NUMA nodes");
}

static void say_levels(int out, const hk_comm *comm)
{
    for (int level = 0; level < HKI_LEVELS; level++) {
        const uint32_t *group = comm->layout->level[level]->host;
        for (uint32_t r = 0; r < comm->layout->ranks; r++) {
            uint32_t first = 0;
            while (group[first] != group[r])
                first++;
            say(out, "%u", first);
        }
        say(out, " ");
    }
}

static int says_its_layouts(int rank, int ranks, int out)
{
    static const char *const cpus[] = {"0,64", "32", "71", "8-15", "4-11", "31-32"};
    setenv("MOCK_HOST_CPUS", cpus[rank], 1);
    hk_comm *comm = join(out), *reversed;
    if (hk_comm_split(comm, 0, ranks - rank, &reversed)) return say_error(out, comm);
    say_levels(out, comm);
    say_levels(out, reversed);
    return hk_comm_destroy(reversed) || hk_comm_destroy(comm) ? FAILED : FINE;
}

static void layouts_have_nodes_and_caches(void **state)
{
    expect_job(6, says_its_layouts, FINE, "010005 010345 011141 012343");
}

static int says_if_oversubscribed(int rank, int ranks, int out)
{
    set("MOCK_HOST_CPUS", rank);
    setenv("MOCK_HOST_QUOTA", "200000 100000", 1);
    hk_comm *comm = join(out);
    say(out, comm->routes.shape.oversubscribed ? "yes" : "no");
    return hk_comm_destroy(comm) ? FAILED : FINE;
}

static void bound_ranks_share_a_quota(void **state)
{
    expect_job(2, says_if_oversubscribed, FINE, "no");
    expect_job(3, says_if_oversubscribed, FINE, "yes");
}

static void hardware_threads_share_a_core(void **state)
{
    const hki_cpu_set cpus = {{0x3, 0x5}}; /* 0, 1, 64 and 66 */
    assert_int_equal(hki_topology_cores(&cpus), 3);
}

static void a_cgroup_limits_the_available_memory(void **state)
{
    setenv("MOCK_HOST_MEMORY", "5000", 1);
    assert_int_equal(hki_available_bytes(), 4000);
    setenv("MOCK_HOST_MEMORY", "500", 1);
    assert_int_equal(hki_available_bytes(), 0);
    unsetenv("MOCK_HOST_MEMORY");
    const uint64_t total = (uint64_t)(sysconf(_SC_PHYS_PAGES) * sysconf(_SC_PAGESIZE));
    assert_in_range(hki_available_bytes(), total / 1000, total);
}

#define V1 "/sys/fs/cgroup/memory/mock"
#define V2 "/sys/fs/cgroup/mock"

static void nested_limits_count_and_the_page_cache_does_not(void **state)
{
    static const char *const cases[][2] = {
        {"0::/mock/a", V2 "/a/memory.max=max;" V2 "/memory.max=900;" V2 "/memory.current=200"},
        {"0::/mock", V2 "/memory.max=5000;" V2 "/memory.high=900;" V2 "/memory.current=200"},
        {"0::/mock", V2 "/memory.max=900;" V2 "/memory.current=900;" V2
                        "/memory.stat=file 800\ninactive_file 400\nactive_file 300\n"},
        {"4:memory:/mock/a", V1 "/a/memory.limit_in_bytes=800;" V1 "/memory.limit_in_bytes=900;" V1
                                "/memory.usage_in_bytes=200"},
        {"4:memory:/mock", V1 "/memory.usage_in_bytes=900;" V1
                              "/memory.stat=inactive_file 1\nhierarchical_memory_limit 900\n"
                              "total_inactive_file 400\ntotal_active_file 300\n"},
    };
    for (size_t i = 0; i < HKI_COUNT(cases); i++) {
        setenv("MOCK_HOST_CGROUP", cases[i][0], 1);
        setenv("MOCK_HOST_CGROUP_FILES", cases[i][1], 1);
        assert_int_equal(hki_available_bytes(), 700);
    }
    unsetenv("MOCK_HOST_CGROUP");
    unsetenv("MOCK_HOST_CGROUP_FILES");
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(hardware_threads_share_a_core),
        cmocka_unit_test(a_cgroup_limits_the_available_memory),
        cmocka_unit_test(nested_limits_count_and_the_page_cache_does_not),
        cmocka_unit_test(ranks_get_whole_cores_of_one_group),
        cmocka_unit_test(ranks_stay_on_the_allowed_cpus),
        cmocka_unit_test(any_level_may_be_unknown),
        cmocka_unit_test(more_ranks_than_cores_share_them_evenly),
        cmocka_unit_test(threads_follow_cores_and_quota),
        cmocka_unit_test(doctor_reports_shared_cores_and_spanned_nodes),
        cmocka_unit_test(layouts_have_nodes_and_caches),
        cmocka_unit_test(bound_ranks_share_a_quota),
    };
    unsetenv("OMP_NUM_THREADS");
    return cmocka_run_group_tests(tests, NULL, NULL);
}
