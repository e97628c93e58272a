/* SPDX-License-Identifier: Apache-2.0
 * Counts the bytes that plans send over the busiest uplink. */
#include "inspect/tool_plans.h"

#include <hocket/unstable/locality.h>

double hk_tool_plans_uplink_bytes(const hk_tool_plans *plans)
{
    const hki_layout *l = plans->at[0]->call.layout;
    size_t most = 0;
    for (uint32_t site = 0; l && l->sites && site < l->sites->hosts; site++) {
        size_t elems = 0;
        for (uint32_t r = 0; r < plans->ranks; r++)
            if (l->sites->host[l->host[r]] == site)
                elems += hki_plan_sent_to_other_sites(plans->at[r]);
        most = hki_max(most, elems);
    }
    return (double)(most * hki_dtype_size(plans->at[0]->call.dtype));
}
