/* SPDX-License-Identifier: Apache-2.0
 *
 * Makes a process that links or preloads this see FAKE_CPUS CPUs in its affinity mask, or its real
 * ones if that is 0 or unset. Unlike mock_host.c, it leaves binding, sysfs and cgroups alone. */
#include <dlfcn.h>
#include <sched.h>
#include <stdlib.h>

int sched_getaffinity(pid_t pid, size_t cpusetsize, cpu_set_t *cpuset)
{
    const char *text = getenv("FAKE_CPUS");
    const size_t cpus = text ? strtoul(text, NULL, 10) : 0;
    __typeof__(sched_getaffinity) *next = dlsym(RTLD_NEXT, "sched_getaffinity");
    const int result = next(pid, cpusetsize, cpuset);
    if (result || !cpus) return result;
    CPU_ZERO_S(cpusetsize, cpuset);
    for (size_t cpu = 0; cpu < cpus; cpu++)
        CPU_SET_S(cpu, cpusetsize, cpuset);
    return 0;
}
