/* SPDX-License-Identifier: Apache-2.0
 * The CPU topology of this machine. */
#ifndef HKI_TOPOLOGY_H
#define HKI_TOPOLOGY_H

#include "os/cpu_set.h"

/* A core or an L3 cache has the number of its first CPU. */
typedef struct hki_cpu {
    uint32_t number, core;
    uint32_t l3, node, package; /* or HKI_CPU_UNKNOWN */
    uint32_t allowed;           /* by the affinity of the calling thread; 0 if that is unknown */
} hki_cpu;

/* Lists the online CPUs in ascending order. Returns their number. */
uint32_t hki_topology_cpus(hki_cpu cpus[HKI_MAX_CPUS]);
/* Finds the NUMA node and the L3 cache of the calling thread. Each is HKI_CPU_UNKNOWN if its
 * affinity spans several, or if the kernel does not say. */
void hki_topology_locate(uint32_t *node, uint32_t *l3);
/* Returns how many physical cores these CPUs are on, or 0 if the kernel does not say. */
uint32_t hki_topology_cores(const hki_cpu_set *cpus);

typedef struct hki_quota {
    uint64_t millicpus; /* UINT64_MAX: no quota */
    uint64_t cgroup;    /* equal for the processes of a machine that share the quota */
    uint32_t cpus;      /* rounded up; 0: no quota */
} hki_quota;

/* Returns the tightest quota of this process's cgroup (v1 or v2) and its ancestors. */
hki_quota hki_cpu_quota(void);

#endif
