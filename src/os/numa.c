/* SPDX-License-Identifier: Apache-2.0
 * Reads the NUMA topology from sysfs. */
#include "os/numa.h"

#include "os/os.h"

#include <stdlib.h>

uint32_t hki_numa_distance(const char *folder, int node, const hki_cpu_set *cpus)
{
    char distances[4096], *at = distances; /* one for each online node */
    hki_cpu_set online, own;
    uint64_t nearest = UINT32_MAX;
    if (node < 0 ||
        hki_file_scan(HKI_PATH("%s/node%d/distance", folder, node), "%4095[^\n]", distances) != 1)
        return HKI_NUMA_LOCAL;
    hki_cpu_set_read(&online, HKI_PATH("%s/online", folder));
    for (uint32_t other = 0; other < HKI_MAX_CPUS; other++) {
        if (!hki_cpu_set_has(&online, other)) continue;
        const uint64_t distance = strtoul(at, &at, 10);
        if (!distance || distance >= nearest) continue;
        hki_cpu_set_read(&own, HKI_PATH("%s/node%u/cpulist", folder, other));
        if (hki_cpu_set_common(&own, cpus)) nearest = distance;
    }
    return nearest == UINT32_MAX ? HKI_NUMA_LOCAL : (uint32_t)nearest;
}
