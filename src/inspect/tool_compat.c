/* SPDX-License-Identifier: Apache-2.0
 * The functions of hocket/unstable/plan.h that let tools accept the input of release 0.1. */
#include "compat/compat.h"
#include "plan/layout.h"

#include <hocket/unstable/plan.h>
#include <stdio.h>

HK_API const char *hk_tool_algo_current_name(const char *name)
{
    return hki_compat_algorithm(name);
}

HK_API int hk_tool_uniform_hosts(uint32_t ranks, uint32_t per_host, int round_robin,
                                 char text[HK_TOOL_HOSTS_TEXT])
{
    _Static_assert(HK_TOOL_HOSTS_TEXT > 5 * HKI_LAYOUT_RANKS, "a space and 4 digits per rank");
    text[0] = 0;
    if (!ranks || ranks > HKI_LAYOUT_RANKS || !per_host || ranks % per_host) return 0;
    if (per_host == ranks) { /* a single number counts the ranks of the only host */
        snprintf(text, HK_TOOL_HOSTS_TEXT, "%u", ranks);
        return 1;
    }
    hki_writer w = {text, HK_TOOL_HOSTS_TEXT, 0};
    for (uint32_t rank = 0; rank < ranks; rank++)
        hki_append(&w, "%s%u", rank ? " " : "",
                   hki_compat_host(rank, ranks, per_host, round_robin));
    return 1;
}
