/* SPDX-License-Identifier: Apache-2.0
 *
 * Shows a process a host with many CPUs, without privileges. It replaces the C library's calls for
 * sysfs, cgroups and CPU affinity; the process still runs on the real CPUs. Link a test to the
 * CMake target `mock_host`, run build/tests/mock_host_hocket, or preload it into any job:
 *
 *     LD_PRELOAD=$PWD/build/tests/libmock_host.so hocket run -n 64 -- PROGRAM
 *
 * MOCK_HOST        "SOCKETS NODES L3_CACHES CORES CPUS", all totals; the default is "2 2 8 64 128".
 *                  With 0 for one of the first four, the kernel does not list that level. As on
 *                  x86, CPU c is on core c mod CORES, and each group has consecutive cores.
 * MOCK_HOST_CPUS   The process's affinity, such as "0-3,64"; all CPUs by default.
 *                  sched_setaffinity sets this variable, so children inherit it.
 * MOCK_HOST_QUOTA  The content of cpu.max.
 * MOCK_HOST_MEMORY The content of memory.max. 1000 bytes are in use.
 * MOCK_HOST_CGROUP The content of /proc/self/cgroup.
 * MOCK_HOST_CGROUP_FILES  Further files, as "PATH=CONTENT;PATH=CONTENT". */
#include <dlfcn.h>
#include <errno.h>
#include <glob.h>
#include <sched.h>
#include <stdbool.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

#define SYSTEM "/sys/devices/system/"
#define REAL(function) ((__typeof__(function) *)dlsym(RTLD_NEXT, #function))

enum { SOCKETS, NODES, CACHES, CORES, CPUS, TEXT_BYTES = 8192 };

static long total(int level)
{
    static char standard[] = "2 2 8 64 128";
    char *at = getenv("MOCK_HOST");
    if (!at) at = standard;
    while (level--)
        strtol(at, &at, 10);
    return strtol(at, NULL, 10);
}

static long cores(void) { return total(CORES) ? total(CORES) : total(CPUS); }
static long group_of(long cpu, int level) { return cpu % cores() * total(level) / cores(); }

static void append_range(char *text, long first, long last)
{
    const size_t n = strlen(text);
    snprintf(text + n, TEXT_BYTES - n, first < last ? "%s%ld-%ld" : "%s%ld", n ? "," : "", first,
             last);
}

static void list_group(char *text, int level, long group)
{
    if (group >= total(level)) return;
    const long size = cores() / total(level);
    for (long first = group * size; first < total(CPUS); first += cores())
        append_range(text, first, first + size - 1);
}

/* Returns what follows a prefix and a number, or NULL. */
static const char *after_number(const char *path, const char *prefix, long *number)
{
    char *rest = NULL;
    if (!strncmp(path, prefix, strlen(prefix))) *number = strtol(path + strlen(prefix), &rest, 10);
    return rest;
}

static void cpu_file(char *text, long cpu, const char *name)
{
    if (!strcmp(name, "/topology/thread_siblings_list"))
        list_group(text, CORES, group_of(cpu, CORES));
    if (!strcmp(name, "/topology/physical_package_id"))
        append_range(text, total(SOCKETS) ? group_of(cpu, SOCKETS) : -1, -1);
    if (!total(CACHES)) return;
    if (!strcmp(name, "/cache/index3/level")) snprintf(text, TEXT_BYTES, "3");
    if (!strcmp(name, "/cache/index3/size")) snprintf(text, TEXT_BYTES, "32768K");
    if (!strcmp(name, "/cache/index3/shared_cpu_list"))
        list_group(text, CACHES, group_of(cpu, CACHES));
}

/* Returns whether the path belongs to the mock. The text stays empty if there is no such file. */
static bool mock_file(const char *path, char *text)
{
    const char *quota = getenv("MOCK_HOST_QUOTA"), *memory = getenv("MOCK_HOST_MEMORY");
    const char *cgroup = getenv("MOCK_HOST_CGROUP");
    long k = 0;
    const char *name = after_number(path, SYSTEM "cpu/cpu", &k);
    if (name && k < total(CPUS)) cpu_file(text, k, name);
    name = after_number(path, SYSTEM "node/node", &k);
    if (name && !strcmp(name, "/cpulist")) list_group(text, NODES, k);
    if (!strcmp(path, SYSTEM "cpu/online")) append_range(text, 0, total(CPUS) - 1);
    if (!strcmp(path, "/proc/self/cgroup"))
        snprintf(text, TEXT_BYTES, "%s", cgroup ? cgroup : "0::/");
    const char *files = getenv("MOCK_HOST_CGROUP_FILES");
    const char *file = files && *path == '/' ? strstr(files, path) : NULL;
    if (file && file[strlen(path)] == '=') {
        file += strlen(path) + 1;
        snprintf(text, TEXT_BYTES, "%.*s", (int)strcspn(file, ";"), file);
    }
    if (!strcmp(path, "/sys/fs/cgroup/cpu.max"))
        snprintf(text, TEXT_BYTES, "%s", quota ? quota : "max 100000");
    if (!strcmp(path, "/sys/fs/cgroup/memory.max"))
        snprintf(text, TEXT_BYTES, "%s", memory ? memory : "max");
    if (!strcmp(path, "/sys/fs/cgroup/memory.current")) snprintf(text, TEXT_BYTES, "1000");
    return *text || !strncmp(path, SYSTEM, strlen(SYSTEM));
}

FILE *fopen(const char *filename, const char *modes)
{
    char text[TEXT_BYTES] = "";
    if (!mock_file(filename, text)) return REAL(fopen)(filename, modes);
    errno = ENOENT;
    FILE *file = *text ? fmemopen(NULL, strlen(text) + 2, "w+") : NULL;
    if (!file) return NULL;
    fprintf(file, "%s\n", text);
    rewind(file);
    return file;
}

int glob(const char *pattern, int flags, int (*errfunc)(const char *, int), glob_t *pglob)
{
    char path[128];
    long cpu = 0;
    const char *name = after_number(pattern, SYSTEM "cpu/cpu", &cpu);
    if (!name || strncmp(name, "/node", 5) != 0) return REAL(glob)(pattern, flags, errfunc, pglob);
    if (!total(NODES)) return GLOB_NOMATCH;
    snprintf(path, sizeof path, SYSTEM "cpu/cpu%ld/node%ld", cpu, group_of(cpu, NODES));
    return REAL(glob)(path, flags | GLOB_NOCHECK, errfunc, pglob);
}

int sched_getaffinity(pid_t pid, size_t cpusetsize, cpu_set_t *cpuset)
{
    char all[TEXT_BYTES] = "", *at = getenv("MOCK_HOST_CPUS");
    if (8 * (long)cpusetsize < total(CPUS)) {
        errno = EINVAL;
        return -1;
    }
    append_range(all, 0, total(CPUS) - 1);
    memset(cpuset, 0, cpusetsize);
    for (at = at ? at : all; *at >= '0' && *at <= '9'; at += *at == ',') {
        const long first = strtol(at, &at, 10), last = *at == '-' ? strtol(at + 1, &at, 10) : first;
        for (long cpu = first; cpu <= last; cpu++)
            CPU_SET_S(cpu, cpusetsize, cpuset);
    }
    return 0;
}

int sched_setaffinity(pid_t pid, size_t cpusetsize, const cpu_set_t *cpuset)
{
    char text[TEXT_BYTES] = "";
    for (long cpu = 0, first = 0, end = total(CPUS); cpu <= end; cpu++) {
        if (cpu < end && CPU_ISSET_S(cpu, cpusetsize, cpuset)) continue;
        if (first < cpu) append_range(text, first, cpu - 1);
        first = cpu + 1;
    }
    return setenv("MOCK_HOST_CPUS", text, 1);
}

int sched_getcpu(void)
{
    const char *allowed = getenv("MOCK_HOST_CPUS");
    return allowed ? (int)strtol(allowed, NULL, 10) : 0;
}

/* Sanitizers call sysconf before instrumented code can run. */
__attribute__((no_sanitize("address", "thread"))) long sysconf(int name)
{
    const bool cpus = name == _SC_NPROCESSORS_ONLN || name == _SC_NPROCESSORS_CONF;
    return cpus ? total(CPUS) : REAL(sysconf)(name);
}
