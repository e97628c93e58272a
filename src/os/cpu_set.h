/* SPDX-License-Identifier: Apache-2.0
 * Sets of CPUs or NUMA nodes. Unlike cpu_set_t, they hold every CPU that Linux supports. */
#ifndef HKI_CPU_SET_H
#define HKI_CPU_SET_H

#include "base/base.h"

#define HKI_MAX_CPUS 8192 /* the most that Linux can be built for */
#define HKI_CPU_UNKNOWN UINT32_MAX

typedef struct hki_cpu_set {
    uint64_t words[HKI_MAX_CPUS / 64];
} hki_cpu_set;

static inline bool hki_cpu_set_has(const hki_cpu_set *set, uint32_t cpu)
{
    return set->words[cpu / 64] >> cpu % 64 & 1;
}

/* Returns the lowest member, or HKI_CPU_UNKNOWN. */
uint32_t hki_cpu_set_first(const hki_cpu_set *);
/* Returns how many members both sets have. */
uint32_t hki_cpu_set_common(const hki_cpu_set *, const hki_cpu_set *);
static inline uint32_t hki_cpu_set_count(const hki_cpu_set *s) { return hki_cpu_set_common(s, s); }

/* These two return whether the set has a member; it is empty after an error. The first reads a list
 * such as "0-3,8" from a file, the second the affinity of the calling thread. */
bool hki_cpu_set_read(hki_cpu_set *, const char *path);
bool hki_cpu_set_allowed(hki_cpu_set *);

#endif
