/* SPDX-License-Identifier: Apache-2.0
 * Reads what a rank can find out alone: CPUs, quota, limits, interfaces and RDMA ports. */
#include "doctor.h"

#include "bootstrap/stream.h"
#include "common/rdma.h"
#include "os/os.h"
#include "os/topology.h"

#include <linux/capability.h>
#include <stdlib.h>
#include <string.h>
#include <sys/resource.h>
#include <sys/stat.h>
#include <sys/syscall.h>
#include <unistd.h>

#define QUOTE(x) #x
#define RELEASE(major, minor, patch) "release " QUOTE(major) "." QUOTE(minor) "." QUOTE(patch)

void doctor_read_version(doctor_version *version)
{
    /* volatile keeps it one string in the binary, where a test replaces it. */
    static const char *volatile release = RELEASE(HK_VERSION_MAJOR, HK_VERSION_MINOR,
                                                  HK_VERSION_PATCH);
    *version = (doctor_version){.protocol = HKI_WIRE_VERSION};
    snprintf(version->release, sizeof version->release, "%s", release);
    gethostname(version->host, sizeof version->host - 1);
}

/* ---- CPUs */

static void read_cpus(doctor_facts *facts)
{
    const char *omp = getenv("OMP_NUM_THREADS");
    const long threads = omp ? strtol(omp, NULL, 10) : 1;
    facts->threads = threads > 0 && threads <= CPU_SETSIZE ? (uint32_t)threads : 1;
    hki_cpu *cpus = tool_alloc(HKI_MAX_CPUS * sizeof *cpus);
    const uint32_t n = hki_topology_cpus(cpus);
    for (const hki_cpu *cpu = cpus; cpu < cpus + n; cpu++) {
        facts->online_cores += cpu->core == cpu->number;
        if (!cpu->allowed) continue;
        if (cpu->node < 64) facts->numa_nodes |= UINT64_C(1) << cpu->node;
        if (cpus[n - 1].number >= CPU_SETSIZE) continue; /* a part of a mask would mislead */
        CPU_SET(cpu->number, &facts->cpus);
        CPU_SET(cpu->core, &facts->cores);
    }
    free(cpus);
    /* A PyTorch rank then starts a thread for each core, as under mp.spawn. */
    if (!omp && getenv("MASTER_ADDR") && CPU_COUNT(&facts->cores))
        facts->threads = (uint32_t)CPU_COUNT(&facts->cores);
    const hki_quota quota = hki_cpu_quota();
    facts->quota_millicpus = quota.millicpus;
    facts->cgroup = quota.cgroup;
}

void doctor_read_cpu_times(long *run_ns, long *wait_ns)
{
    *run_ns = *wait_ns = -1;
    hki_file_scan("/proc/thread-self/schedstat", "%ld %ld", run_ns, wait_ns);
}

/* ---- Limits */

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

static void read_rdma_ports(doctor_facts *facts)
{
    tool_rdma_ports ports;
    tool_rdma_list(&ports);
    for (size_t i = 0; i < ports.n; i++) {
        const hki_ib_port *port = &ports.at[i];
        doctor_rdma_port own = {.mb_per_s = port->mb_per_s, .numa_node = port->numa_node};
        snprintf(own.name, sizeof own.name, "%.20s:%d", port->device, port->number);
        const bool software = !strncmp(port->device, "rxe", 3); /* no faster than TCP */
        if (port == ports.selected) facts->selected_port = own;
        if (port->attr.state == HKI_IBV_PORT_ACTIVE && !software &&
            own.mb_per_s > facts->fastest_port.mb_per_s)
            facts->fastest_port = own;
    }
    hki_free(ports.at);
}

void doctor_read_facts(doctor_facts *facts)
{
    char setting = 0, congestion[4] = "";
    hki_file_scan("/proc/sys/net/ipv4/tcp_slow_start_after_idle", "%c", &setting);
    hki_file_scan("/proc/sys/net/ipv4/tcp_congestion_control", "%3s", congestion);
    /* BBR ignores that setting. */
    facts->slow_start_after_idle = setting == '1' && strcmp(congestion, "bbr") != 0;
    read_cpus(facts);
    facts->open_files = hki_resource_limit(RLIMIT_NOFILE); /* as raised by doctor_connect */
    facts->file_bytes = hki_resource_limit(RLIMIT_FSIZE);
    facts->address_bytes = hki_resource_limit(RLIMIT_AS);
    facts->locked_bytes = may_lock_anything() ? UINT64_MAX : hki_resource_limit(RLIMIT_MEMLOCK);
    hki_subnets(facts->networks, DOCTOR_NETWORKS);
    read_rdma_ports(facts);
}
