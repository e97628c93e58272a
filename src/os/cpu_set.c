/* SPDX-License-Identifier: Apache-2.0
 * Reads sets of CPUs from the kernel. */
#include "os/cpu_set.h"

#include <sched.h>
#include <stdio.h>

uint32_t hki_cpu_set_first(const hki_cpu_set *set)
{
    for (uint32_t i = 0; i < HKI_COUNT(set->words); i++)
        if (set->words[i]) return 64 * i + (uint32_t)__builtin_ctzll(set->words[i]);
    return HKI_CPU_UNKNOWN;
}

uint32_t hki_cpu_set_common(const hki_cpu_set *a, const hki_cpu_set *b)
{
    uint32_t n = 0;
    for (size_t i = 0; i < HKI_COUNT(a->words); i++)
        n += (uint32_t)__builtin_popcountll(a->words[i] & b->words[i]);
    return n;
}

bool hki_cpu_set_read(hki_cpu_set *set, const char *path)
{
    *set = (hki_cpu_set){0};
    FILE *file = fopen(path, "re");
    if (!file) return false;
    for (unsigned first, last; fscanf(file, "%9u", &first) == 1;) {
        if (fscanf(file, "-%9u", &last) != 1) last = first;
        for (uint32_t k = first; k <= last && last < HKI_MAX_CPUS; k++)
            set->words[k / 64] |= UINT64_C(1) << k % 64;
        if (getc(file) != ',') break;
    }
    fclose(file);
    return hki_cpu_set_first(set) != HKI_CPU_UNKNOWN;
}

bool hki_cpu_set_allowed(hki_cpu_set *set)
{
    *set = (hki_cpu_set){0};
    return !sched_getaffinity(0, sizeof *set, (cpu_set_t *)set) && hki_cpu_set_count(set);
}
