/* SPDX-License-Identifier: Apache-2.0
 * Reads what a rank can find out alone: CPUs, quota, limits, interfaces and RDMA ports. */
#include "doctor.h"

#include <hocket/unstable/cpus.h>
#include <hocket/unstable/rdma.h>

#include <arpa/inet.h>
#include <glob.h>
#include <ifaddrs.h>
#include <limits.h>
#include <linux/capability.h>
#include <net/if.h>
#include <stdarg.h>
#include <stdlib.h>
#include <string.h>
#include <sys/resource.h>
#include <sys/stat.h>
#include <sys/syscall.h>
#include <unistd.h>

#define QUOTE(x) #x
#define RELEASE(major, minor, patch) "release " QUOTE(major) "." QUOTE(minor) "." QUOTE(patch)

void doctor_read_version(const hk_tool_process *self, doctor_version *version)
{
    /* volatile keeps it one string in the binary, where a test replaces it. */
    static const char *volatile release = RELEASE(HK_VERSION_MAJOR, HK_VERSION_MINOR,
                                                  HK_VERSION_PATCH);
    *version = (doctor_version){.protocol = self->protocol};
    snprintf(version->release, sizeof version->release, "%s", release);
    gethostname(version->host, sizeof version->host - 1);
}

/* Returns the number at the start of a file's word `word` (0 or 1), or -1 if there is none. */
__attribute__((format(printf, 2, 3))) static long read_number(int word, const char *format, ...)
{
    char path[PATH_MAX], line[64], *end;
    va_list args;
    va_start(args, format);
    vsnprintf(path, sizeof path, format, args);
    va_end(args);
    FILE *file = fopen(path, "re");
    if (!file) return -1;
    const char *at = fgets(line, sizeof line, file);
    fclose(file);
    if (at && word) at = strchr(at, ' ');
    if (!at) return -1;
    const long number = strtol(at, &end, 10);
    return end == at ? -1 : number;
}

/* ---- CPUs */

static void read_cpus(doctor_facts *facts)
{
    const char *omp = getenv("OMP_NUM_THREADS");
    const long threads = omp ? strtol(omp, NULL, 10) : 1;
    facts->threads = threads > 0 && threads <= CPU_SETSIZE ? (uint32_t)threads : 1;
    hk_tool_cpu *cpus = tool_alloc(HK_TOOL_MAX_CPUS * sizeof *cpus);
    const uint32_t n = hk_tool_cpu_topology(cpus);
    for (const hk_tool_cpu *cpu = cpus; cpu < cpus + n; cpu++) {
        facts->online_cores += cpu->core == cpu->number;
        if (!cpu->allowed) continue;
        if (cpu->node < 64) facts->numa_nodes |= UINT64_C(1) << cpu->node;
        if (cpus[n - 1].number >= CPU_SETSIZE) continue; /* a part of a mask would mislead */
        CPU_SET(cpu->number, &facts->cpus);
        CPU_SET(cpu->core, &facts->cores);
    }
    free(cpus);
    const hk_tool_quota quota = hk_tool_cpu_quota();
    facts->quota_millicpus = quota.millicpus;
    facts->cgroup = quota.cgroup;
}

void doctor_read_cpu_times(long *run_ns, long *wait_ns)
{
    *run_ns = read_number(0, "/proc/thread-self/schedstat");
    *wait_ns = read_number(1, "/proc/thread-self/schedstat");
}

/* ---- Limits */

static uint64_t limit_of(int resource, bool hard)
{
    struct rlimit limit;
    if (getrlimit(resource, &limit)) return UINT64_MAX;
    const rlim_t value = hard ? limit.rlim_max : limit.rlim_cur;
    return value == RLIM_INFINITY ? UINT64_MAX : value;
}

/* CAP_IPC_LOCK lifts `ulimit -l`, but only in the initial user namespace. */
static bool may_lock_anything(void)
{
    static const ino_t initial_namespace = 0xEFFFFFFD; /* PROC_USER_INIT_INO */
    struct __user_cap_header_struct header = {.version = _LINUX_CAPABILITY_VERSION_3};
    struct __user_cap_data_struct data[_LINUX_CAPABILITY_U32S_3] = {0};
    struct stat status;
    if (!stat("/proc/self/ns/user", &status) && status.st_ino != initial_namespace) return false;
    return !syscall(SYS_capget, &header, data) && (data[0].effective & 1U << CAP_IPC_LOCK);
}

/* ---- Networks */

/* Only a device has a line rate: a veth claims 10 Gbit/s whatever carries its traffic. A VLAN,
 * bridge or bond takes that of its fastest device, as one connection uses only one of them. */
static void read_device(const char *interface, doctor_network *network)
{
    char pattern[96];
    glob_t found;
    const int length = (int)strcspn(interface, ":"); /* without an alias */
    for (int depth = 0; depth < 4; depth++) {
        snprintf(pattern, sizeof pattern, "/sys/class/net/%.*s/%.*sdevice", length, interface,
                 8 * depth, "lower_*/lower_*/lower_*/");
        const size_t n = glob(pattern, 0, NULL, &found) ? 0 : found.gl_pathc;
        for (size_t i = 0; i < n; i++) {
            const char *device = found.gl_pathv[i];
            const int folder = (int)(strrchr(device, '/') - device);
            const long mbit = read_number(0, "%.*s/speed", folder, device);
            if (mbit / 8 <= network->nominal_mb_per_s || mbit > INT_MAX) continue;
            network->nominal_mb_per_s = (uint32_t)(mbit / 8);
            network->numa_node = (int32_t)read_number(0, "%s/numa_node", device);
        }
        globfree(&found);
    }
}

static const uint8_t *address_bytes(const struct sockaddr *address, int family)
{
    return family == AF_INET ? (const uint8_t *)&((const struct sockaddr_in *)address)->sin_addr
                             : ((const struct sockaddr_in6 *)address)->sin6_addr.s6_addr;
}

static bool read_network(const struct ifaddrs *entry, int family, doctor_network *network)
{
    if (!entry->ifa_addr || !entry->ifa_netmask || entry->ifa_addr->sa_family != family ||
        (entry->ifa_flags & (IFF_UP | IFF_LOOPBACK)) != IFF_UP)
        return false;
    const uint8_t *address = address_bytes(entry->ifa_addr, family);
    const uint8_t *mask = address_bytes(entry->ifa_netmask, family);
    if (family == AF_INET6 && IN6_IS_ADDR_LINKLOCAL((const struct in6_addr *)address)) return false;
    uint8_t prefix[16], bits = 0;
    char text[INET6_ADDRSTRLEN];
    for (int i = 0; i < (family == AF_INET ? 4 : 16); i++) {
        prefix[i] = address[i] & mask[i];
        bits += (uint8_t)__builtin_popcount(mask[i]);
    }
    network->numa_node = -1;
    snprintf(network->interface, sizeof network->interface, "%s", entry->ifa_name);
    inet_ntop(family, address, network->address, sizeof network->address);
    inet_ntop(family, prefix, text, sizeof text);
    snprintf(network->subnet, sizeof network->subnet, "%s/%u", text, bits);
    read_device(entry->ifa_name, network);
    return true;
}

static void read_networks(doctor_facts *facts)
{
    static const int families[] = {AF_INET, AF_INET6};
    struct ifaddrs *list;
    size_t n = 0;
    if (getifaddrs(&list)) return;
    for (size_t f = 0; f < 2; f++)
        for (const struct ifaddrs *i = list; i && n < DOCTOR_NETWORKS; i = i->ifa_next)
            n += read_network(i, families[f], &facts->networks[n]);
    freeifaddrs(list);
}

static void take_rdma_port(const hk_tool_rdma_port *port, void *arg)
{
    doctor_facts *facts = arg;
    doctor_rdma_port own = {.mb_per_s = port->mb_per_s, .numa_node = port->numa_node};
    snprintf(own.name, sizeof own.name, "%.20s:%d", port->device, port->number & 255);
    const bool software = !strncmp(port->device, "rxe", 3); /* no faster than TCP */
    if (port->selected) facts->selected_port = own;
    if (port->active && !software && own.mb_per_s > facts->fastest_port.mb_per_s)
        facts->fastest_port = own;
}

void doctor_read_facts(doctor_facts *facts)
{
    read_cpus(facts);
    facts->open_files = limit_of(RLIMIT_NOFILE, true); /* hocket raises the soft limit */
    facts->file_bytes = limit_of(RLIMIT_FSIZE, false);
    facts->address_bytes = limit_of(RLIMIT_AS, false);
    facts->locked_bytes = may_lock_anything() ? UINT64_MAX : limit_of(RLIMIT_MEMLOCK, false);
    read_networks(facts);
    hk_tool_rdma_ports(take_rdma_port, facts, (char[HK_TOOL_TEXT]){0});
}
