/* SPDX-License-Identifier: Apache-2.0
 *
 * The CPU topology and quota, as the library reads them, for `hocket run` and `hocket doctor`. Only
 * the static library has these functions. May change with any release. */
#ifndef HOCKET_UNSTABLE_CPUS_H
#define HOCKET_UNSTABLE_CPUS_H

#include <stdint.h>

#ifdef __cplusplus
extern "C" {
#endif

#define HK_TOOL_MAX_CPUS 8192 /* the most that Linux can be built for */
#define HK_TOOL_CPU_UNKNOWN UINT32_MAX

/* A core or an L3 cache has the number of its first CPU. */
typedef struct hk_tool_cpu {
    uint32_t number, core;
    uint32_t l3, node, package; /* or HK_TOOL_CPU_UNKNOWN */
    uint32_t allowed;           /* by the affinity of the calling thread; 0 if that is unknown */
} hk_tool_cpu;

/* Lists the online CPUs in ascending order. Returns their number. */
uint32_t hk_tool_cpu_topology(hk_tool_cpu cpus[HK_TOOL_MAX_CPUS]);

typedef struct hk_tool_quota {
    uint64_t millicpus; /* UINT64_MAX: no quota */
    uint64_t cgroup;    /* equal for the processes of a machine that share the quota */
    uint32_t cpus;      /* rounded up; 0: no quota */
} hk_tool_quota;

/* Returns the tightest quota of this process's cgroup (v1 or v2) and its ancestors. */
hk_tool_quota hk_tool_cpu_quota(void);

#ifdef __cplusplus
}
#endif
#endif
