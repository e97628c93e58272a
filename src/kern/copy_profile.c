/* SPDX-License-Identifier: Apache-2.0
 * Change a profile only with measurements from its CPU: `make bench`. */
#include "kern/copy_profile.h"

#include "base/value.h"

#if defined(__x86_64__)
#include <cpuid.h>
#endif

#define KIB(n) ((size_t)(n) << 10)

enum { GENERIC, ZEN5, SKYLAKE };

const hki_copy_profile hki_copy_profiles[] = {
    /* Writing a cache line is slow while its reader still has it, so the rings exceed L2. At some
     * alignments, `rep movsb` is very slow. */
    [GENERIC] = {"generic", "AMD EPYC, family 25 (Zen 3)", .fragment_bytes = KIB(64),
                 .non_temporal = true, .cma_bytes = KIB(64)},
    /* `rep movsb` writes whole cache lines without fetching them from their reader. */
    [ZEN5] = {"zen5", "AMD EPYC, family 26 (Zen 5)", .ring_bytes = KIB(256),
              .fragment_bytes = KIB(64), .rep_movsb = true, .non_temporal = true,
              .cma_bytes = KIB(64)},
    /* L3 is slow, so the rings must fit into L2 beside the program's data. */
    [SKYLAKE] = {"skylake", "Intel Xeon, family 6, model 85", .ring_bytes = KIB(64),
                 .ring_limit_bytes = KIB(128), .fragment_bytes = KIB(32), .prefetch_bytes = KIB(1),
                 .cma_bytes = KIB(1024)},
    {0},
};

_Atomic uint16_t hki_copy_profile_index;

static const char *name_for_this_cpu(void)
{
    int index = GENERIC;
#if defined(__x86_64__)
    unsigned a, b, c, d;
    __builtin_cpu_init();
    const unsigned family = __get_cpuid(1, &a, &b, &c, &d) ? (a >> 8 & 0xf) + (a >> 20 & 0xff) : 0;
    if (__builtin_cpu_is("amd") && family >= 26) index = ZEN5;
    /* Xeons have had AVX-512, a mesh and a large L2 since Skylake. */
    if (__builtin_cpu_is("intel") && __builtin_cpu_supports("avx512f")) index = SKYLAKE;
#endif
    return hki_copy_profiles[index].name;
}

bool hki_copy_profile_select(const char *name)
{
    if (!name || hki_name_is(name, "auto")) name = name_for_this_cpu();
    for (uint16_t i = 0; hki_copy_profiles[i].name; i++) {
        if (!hki_name_is(name, hki_copy_profiles[i].name)) continue;
        hki_copy_profile_index = i;
        return true;
    }
    return false;
}
