/* SPDX-License-Identifier: Apache-2.0
 * Distances between NUMA nodes and CPUs. */
#ifndef HKI_NUMA_H
#define HKI_NUMA_H

#include "os/cpu_set.h"

#define HKI_NUMA_FOLDER "/sys/devices/system/node"
#define HKI_NUMA_LOCAL 10 /* the distance of a node to itself, by ACPI */

/* Returns the distance from a node to the nearest of these CPUs, or HKI_NUMA_LOCAL if unknown. */
uint32_t hki_numa_distance(const char *folder, int node, const hki_cpu_set *cpus);

#endif
