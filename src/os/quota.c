/* SPDX-License-Identifier: Apache-2.0
 * Reads the CPU quota and the memory limit of this process's cgroup. */
#include "os/os.h"

#include "os/topology.h"

#include <sys/stat.h>

enum { GROUP_BYTES = 1024, PATH_BYTES = GROUP_BYTES + 64 };

typedef void cgroup_reader(const char *group, bool v2, void *result);

/* Takes the quota of one cgroup unless a tighter one is known. */
static void read_quota(const char *group, bool v2, void *result)
{
    hki_quota *tightest = result;
    char path[PATH_BYTES];
    long long quota_us = 0, period_us = 0; /* stay 0 without the file, or if it says "max" */
    if (v2) {
        snprintf(path, sizeof path, "/sys/fs/cgroup%s/cpu.max", group);
        hki_file_scan(path, "%15lld %15lld", &quota_us, &period_us);
    } else {
        snprintf(path, sizeof path, "/sys/fs/cgroup/cpu%s/cpu.cfs_quota_us", group);
        hki_file_scan(path, "%15lld", &quota_us);
        snprintf(path, sizeof path, "/sys/fs/cgroup/cpu%s/cpu.cfs_period_us", group);
        if (quota_us > 0) hki_file_scan(path, "%15lld", &period_us);
    }
    if (quota_us <= 0 || period_us <= 0) return;
    const uint64_t millicpus = hki_max((uint64_t)(quota_us * 1000 / period_us), 1);
    if (millicpus > tightest->millicpus) return;
    struct stat file;
    tightest->millicpus = millicpus;
    tightest->cpus = (uint32_t)hki_min((millicpus + 999) / 1000, HKI_MAX_CPUS);
    /* Unlike the path, this is the same in every cgroup namespace. */
    tightest->cgroup = stat(path, &file) ? 0 : hki_mix(file.st_dev, file.st_ino);
}

/* Returns the number in a cgroup's file memory.NAME, or after `key` in it; else `fallback`. */
static uint64_t memory_number(const char *group, bool v2, const char *name, const char *key,
                              uint64_t fallback)
{
    char path[PATH_BYTES], line[128];
    snprintf(path, sizeof path, "/sys/fs/cgroup%s%s/memory.%s", v2 ? "" : "/memory", group, name);
    FILE *file = fopen(path, "re");
    if (!file) return fallback;
    unsigned long long number = fallback;
    while (fgets(line, sizeof line, file))
        if (!strncmp(line, key, strlen(key))) sscanf(line + strlen(key), "%19llu", &number);
    fclose(file);
    return number;
}

/* Lowers the available bytes to what the limit of one cgroup leaves. Like MemAvailable, this counts
 * the page cache as available. */
static void read_memory(const char *group, bool v2, void *result)
{
    /* Above memory.high, processes are throttled. Version 1 tells the limits of hidden parents. */
    const uint64_t limit = hki_min(
        memory_number(group, v2, v2 ? "max" : "limit_in_bytes", "", UINT64_MAX),
        v2 ? memory_number(group, v2, "high", "", UINT64_MAX)
           : memory_number(group, v2, "stat", "hierarchical_memory_limit ", UINT64_MAX));
    if (limit > INT64_MAX / 2) return; /* none */
    uint64_t used = memory_number(group, v2, v2 ? "current" : "usage_in_bytes", "", 0);
    static const char *const caches[2][2] = {{"total_inactive_file ", "total_active_file "},
                                             {"inactive_file ", "active_file "}};
    for (int i = 0; i < 2; i++) {
        const uint64_t cached = memory_number(group, v2, "stat", caches[v2][i], 0);
        used -= hki_min(used, cached);
    }
    uint64_t *available = result;
    *available = hki_min(*available, limit - hki_min(limit, used));
}

/* In a container, the inner folders may not exist. */
static void read_ancestors(char *group, bool v2, cgroup_reader *reader, void *result)
{
    if (!strcmp(group, "/")) *group = 0;
    for (char *slash = group + strlen(group); slash; slash = strrchr(group, '/')) {
        *slash = 0;
        reader(group, v2, result);
    }
}

static void read_groups(const char *controller, cgroup_reader *reader, void *result)
{
    char line[GROUP_BYTES];
    FILE *file = fopen("/proc/self/cgroup", "re");
    if (!file) return;
    while (fgets(line, sizeof line, file)) {
        char *group = line;
        line[strcspn(line, "\n")] = 0;
        strsep(&group, ":");
        char *controllers = strsep(&group, ":");
        if (!group) continue;
        if (!*controllers) read_ancestors(group, true, reader, result);
        for (const char *name; (name = strsep(&controllers, ","));)
            if (!strcmp(name, controller)) read_ancestors(group, false, reader, result);
    }
    fclose(file);
}

hki_quota hki_cpu_quota(void)
{
    hki_quota tightest = {.millicpus = UINT64_MAX};
    read_groups("cpu", read_quota, &tightest);
    return tightest;
}

uint64_t hki_available_bytes(void)
{
    unsigned long long kib = 0;
    hki_file_scan("/proc/meminfo", "MemTotal: %*s kB MemFree: %*s kB MemAvailable: %15llu", &kib);
    uint64_t available = kib * 1024;
    read_groups("memory", read_memory, &available);
    return available;
}

uint32_t hki_cpus(void)
{
    const uint32_t allowed = hki_affinity(NULL), quota = hki_cpu_quota().cpus;
    return quota && quota < allowed ? quota : allowed;
}
