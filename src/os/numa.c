/* SPDX-License-Identifier: Apache-2.0
 * Reads the NUMA topology from sysfs. */
#include "os/numa.h"

#include "os/os.h"

#include <stdlib.h>

enum { SET_SIZE = 1024, LINE_BYTES = 4096 };

static bool read_line(char line[LINE_BYTES], const char *folder, int node, const char *name)
{
    char path[256];
    if (node < 0)
        snprintf(path, sizeof path, "%s/%s", folder, name);
    else
        snprintf(path, sizeof path, "%s/node%d/%s", folder, node, name);
    *line = 0;
    return hki_file_scan(path, "%4095[^\n]", line) == 1;
}

/* Reads a list such as "0-3,8" into a bit set, which stays empty if there is no file. */
static void read_set(uint64_t set[16], const char *folder, int node, const char *name)
{
    char line[LINE_BYTES];
    memset(set, 0, SET_SIZE / 8);
    read_line(line, folder, node, name);
    for (char *at = line; *at >= '0' && *at <= '9'; at += *at == ',') {
        const unsigned long first = strtoul(at, &at, 10);
        const unsigned long last = *at == '-' ? strtoul(at + 1, &at, 10) : first;
        for (unsigned long k = first; k <= last && k < SET_SIZE; k++)
            set[k / 64] |= UINT64_C(1) << k % 64;
    }
}

static bool has_any(const char *folder, int node, const uint64_t cpus[16])
{
    uint64_t own[16], common = 0;
    read_set(own, folder, node, "cpulist");
    for (size_t i = 0; i < HKI_COUNT(own); i++)
        common |= own[i] & cpus[i];
    return common;
}

uint32_t hki_numa_distance(const char *folder, int node, const uint64_t cpus[16])
{
    char distances[LINE_BYTES], *at = distances; /* one for each online node */
    uint64_t online[16], nearest = UINT32_MAX;
    if (node < 0 || !read_line(distances, folder, node, "distance")) return HKI_NUMA_LOCAL;
    read_set(online, folder, -1, "online");
    for (int other = 0; other < SET_SIZE; other++) {
        if (!(online[other / 64] >> other % 64 & 1)) continue;
        const uint64_t distance = strtoul(at, &at, 10);
        if (distance && distance < nearest && has_any(folder, other, cpus)) nearest = distance;
    }
    return nearest == UINT32_MAX ? HKI_NUMA_LOCAL : (uint32_t)nearest;
}
