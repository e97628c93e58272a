/* SPDX-License-Identifier: Apache-2.0
 * Reads distances from a made-up machine whose node 1 is offline. */
#include "os/numa.h"
#include "test.h"

static uint32_t distance(int node, uint64_t cpus_from_0, uint64_t cpus_from_64)
{
    return hki_numa_distance(SOURCE_DIR "/tests/rdma/sysfs/node", node,
                             &(hki_cpu_set){{cpus_from_0, cpus_from_64}});
}

static void the_nearest_allowed_cpu_counts(void **state)
{
    assert_int_equal(distance(0, 1 << 3, 0), 10);
    assert_int_equal(distance(0, 0, 1), 10);
    assert_int_equal(distance(0, 1 << 4, 0), 12);
    assert_int_equal(distance(0, 1 << 8, 0), 32);
    assert_int_equal(distance(0, 1 << 8 | 1 << 7, 0), 12);
}

static void unknown_distances_are_local(void **state)
{
    assert_int_equal(distance(-1, 1 << 8, 0), HKI_NUMA_LOCAL);
    assert_int_equal(distance(1, 1 << 8, 0), HKI_NUMA_LOCAL);
    assert_int_equal(distance(0, 0, 0), HKI_NUMA_LOCAL);
}

int main(void)
{
    const struct CMUnitTest tests[] = {cmocka_unit_test(the_nearest_allowed_cpu_counts),
                                       cmocka_unit_test(unknown_distances_are_local)};
    return cmocka_run_group_tests(tests, NULL, NULL);
}
