/* SPDX-License-Identifier: Apache-2.0
 * Reads the CPU quota of this process's cgroup. */
#include "os/os.h"

#include <hocket/unstable/cpus.h>

#include <sys/stat.h>

enum { GROUP_BYTES = 1024, PATH_BYTES = GROUP_BYTES + 64 };

/* Takes the quota of one cgroup unless a tighter one is known. */
static void read_group(const char *group, bool v2, hk_tool_quota *tightest)
{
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
    tightest->cpus = (uint32_t)hki_min((millicpus + 999) / 1000, HK_TOOL_MAX_CPUS);
    /* Unlike the path, this is the same in every cgroup namespace. */
    tightest->cgroup = stat(path, &file) ? 0 : hki_mix(file.st_dev, file.st_ino);
}

/* In a container, the inner folders may not exist. */
static void read_ancestors(char *group, bool v2, hk_tool_quota *tightest)
{
    if (!strcmp(group, "/")) *group = 0;
    for (char *slash = group + strlen(group); slash; slash = strrchr(group, '/')) {
        *slash = 0;
        read_group(group, v2, tightest);
    }
}

hk_tool_quota hk_tool_cpu_quota(void)
{
    char line[GROUP_BYTES];
    hk_tool_quota tightest = {.millicpus = UINT64_MAX};
    FILE *file = fopen("/proc/self/cgroup", "re");
    if (!file) return tightest;
    while (fgets(line, sizeof line, file)) {
        char *group = line;
        line[strcspn(line, "\n")] = 0;
        strsep(&group, ":");
        char *controllers = strsep(&group, ":");
        if (!group) continue;
        if (!*controllers) read_ancestors(group, true, &tightest);
        for (const char *name; (name = strsep(&controllers, ","));)
            if (!strcmp(name, "cpu")) read_ancestors(group, false, &tightest);
    }
    fclose(file);
    return tightest;
}

uint32_t hki_cpus(void)
{
    const uint32_t allowed = hki_affinity(NULL), quota = hk_tool_cpu_quota().cpus;
    return quota && quota < allowed ? quota : allowed;
}
