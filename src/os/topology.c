/* SPDX-License-Identifier: Apache-2.0
 * Reads the cores, caches, NUMA nodes and packages of CPUs from sysfs. Any file may be missing. */
#include "os/topology.h"

#include "os/numa.h"
#include "os/os.h"

#include <glob.h>
#include <sched.h>
#include <stdlib.h>
#include <unistd.h>

#define CPUS "/sys/devices/system/cpu"
#define UNKNOWN HKI_CPU_UNKNOWN

static uint32_t read_number(uint32_t cpu, const char *file)
{
    int number;
    return hki_file_scan(HKI_PATH(CPUS "/cpu%u/%s", cpu, file), "%9d", &number) == 1 && number >= 0
               ? (uint32_t)number
               : UNKNOWN;
}

static uint32_t read_cache_number(uint32_t cpu, uint32_t index, const char *name)
{
    return read_number(cpu, HKI_PATH("cache/index%u/%s", index, name));
}

/* Returns the index of the cache of level 2 or 3, or UNKNOWN. It equals the level if exactly one
 * inner level has separate caches for instructions and data. */
static uint32_t cache_index(uint32_t cpu, uint32_t level)
{
    const uint32_t indexes[] = {level, level - 1, level + 1};
    for (size_t i = 0; i < HKI_COUNT(indexes); i++)
        if (read_cache_number(cpu, indexes[i], "level") == level) return indexes[i];
    return UNKNOWN;
}

static uint32_t last_cache_index(uint32_t cpu)
{
    const uint32_t index = cache_index(cpu, 3);
    return index == UNKNOWN ? cache_index(cpu, 2) : index;
}

static bool read_cache_cpus(hki_cpu_set *set, uint32_t cpu, uint32_t index)
{
    return index != UNKNOWN &&
           hki_cpu_set_read(set, HKI_PATH(CPUS "/cpu%u/cache/index%u/shared_cpu_list", cpu, index));
}

static uint32_t l3_of(uint32_t cpu, hki_cpu_set *sharing)
{
    const bool known = read_cache_cpus(sharing, cpu, cache_index(cpu, 3));
    return known ? hki_cpu_set_first(sharing) : UNKNOWN;
}

static uint32_t node_of(uint32_t cpu)
{
    glob_t found = {0};
    uint32_t node = UNKNOWN;
    if (!glob(HKI_PATH(CPUS "/cpu%u/node[0-9]*", cpu), 0, NULL, &found))
        node = (uint32_t)strtoul(strrchr(found.gl_pathv[0], '/') + strlen("/node"), NULL, 10);
    globfree(&found);
    return node;
}

static uint32_t core_of(uint32_t cpu)
{
    uint32_t first = read_number(cpu, "topology/thread_siblings_list");
    if (first == UNKNOWN) first = read_number(cpu, "topology/core_cpus_list");
    return first <= cpu ? first : UNKNOWN;
}

uint32_t hki_topology_cpus(hki_cpu cpus[HKI_MAX_CPUS])
{
    hki_cpu_set allowed, online, sharing;
    uint32_t n = 0;
    hki_cpu_set_allowed(&allowed);
    if (!hki_cpu_set_read(&online, CPUS "/online")) memset(&online, 0xff, sizeof(cpu_set_t));
    for (uint32_t cpu = 0; cpu < HKI_MAX_CPUS; cpu++) {
        const bool is_allowed = hki_cpu_set_has(&allowed, cpu);
        if (!is_allowed && !hki_cpu_set_has(&online, cpu)) continue;
        const uint32_t core = core_of(cpu);
        if (!is_allowed && core == UNKNOWN) continue;
        cpus[n++] = (hki_cpu){.number = cpu,
                              .core = core == UNKNOWN ? cpu : core,
                              .l3 = l3_of(cpu, &sharing),
                              .node = node_of(cpu),
                              .package = read_number(cpu, "topology/physical_package_id"),
                              .allowed = is_allowed};
    }
    return n;
}

uint32_t hki_topology_cores(const hki_cpu_set *cpus)
{
    hki_cpu_set cores = {0};
    for (uint32_t cpu = 0; cpu < HKI_MAX_CPUS; cpu++) {
        const uint32_t core = hki_cpu_set_has(cpus, cpu) ? core_of(cpu) : UNKNOWN;
        if (core != UNKNOWN) cores.words[core / 64] |= UINT64_C(1) << core % 64;
    }
    return hki_cpu_set_count(&cores);
}

/* Every rank calls this, so it reads the files of one CPU only. */
void hki_topology_locate(uint32_t *node, uint32_t *l3)
{
    hki_cpu_set allowed, group;
    *node = *l3 = UNKNOWN;
    if (!hki_cpu_set_allowed(&allowed)) return;
    const uint32_t cpu = hki_cpu_set_first(&allowed), n = hki_cpu_set_count(&allowed);
    const uint32_t its_l3 = l3_of(cpu, &group), its_node = node_of(cpu);
    if (its_l3 != UNKNOWN && hki_cpu_set_common(&allowed, &group) == n) *l3 = its_l3;
    hki_cpu_set_read(&group, HKI_PATH(HKI_NUMA_FOLDER "/node%u/cpulist", its_node));
    if (hki_cpu_set_common(&allowed, &group) == n) *node = its_node;
}

static uint32_t online_cpus(void)
{
    const long n = sysconf(_SC_NPROCESSORS_ONLN);
    return n > 0 ? (uint32_t)n : 1;
}

uint32_t hki_affinity(uint64_t *mask)
{
    hki_cpu_set allowed;
    if (!hki_cpu_set_allowed(&allowed)) return online_cpus();
    for (size_t i = 0; mask && i < HKI_COUNT(allowed.words); i++)
        mask[i % 16] |= allowed.words[i];
    return hki_cpu_set_count(&allowed);
}

uint32_t hki_cache_cpus(uint32_t *of)
{
    const uint32_t cpu = (uint32_t)sched_getcpu();
    hki_cpu_set set;
    *of = online_cpus();
    return read_cache_cpus(&set, cpu, last_cache_index(cpu)) ? hki_cpu_set_count(&set) : UINT32_MAX;
}

/* The C library may count the caches of a whole package. */
size_t hki_cache_bytes(void)
{
    const uint32_t cpu = (uint32_t)sched_getcpu();
    const uint32_t kib = read_cache_number(cpu, last_cache_index(cpu), "size");
    if (kib && kib != UNKNOWN) return (size_t)kib << 10;
    const long l3 = sysconf(_SC_LEVEL3_CACHE_SIZE), l2 = sysconf(_SC_LEVEL2_CACHE_SIZE);
    return l3 > 0 ? (size_t)l3 : l2 > 0 ? (size_t)l2 : (size_t)32 << 20;
}
