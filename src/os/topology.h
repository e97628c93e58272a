/* SPDX-License-Identifier: Apache-2.0
 * The CPU topology of this machine. hocket/unstable/cpus.h has the table of all CPUs. */
#ifndef HKI_TOPOLOGY_H
#define HKI_TOPOLOGY_H

#include "os/cpu_set.h"

/* Finds the NUMA node and the L3 cache of the calling thread. Each is HK_TOOL_CPU_UNKNOWN if its
 * affinity spans several, or if the kernel does not say. */
void hki_topology_locate(uint32_t *node, uint32_t *l3);
/* Returns how many physical cores these CPUs are on, or 0 if the kernel does not say. */
uint32_t hki_topology_cores(const hki_cpu_set *cpus);

#endif
