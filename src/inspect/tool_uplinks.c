/* SPDX-License-Identifier: Apache-2.0
 * Counts the bytes that plans send over the busiest uplink. */
#include "inspect/tool_plans.h"

#include <hocket/unstable/locality.h>

static size_t bytes_to_other_sites(const hki_plan *p, uint32_t rank)
{
    size_t elements = 0;
    for (const hki_step *s = p->steps; s < p->steps + p->nsteps; s++)
        for (uint32_t k = 0; k < s->nto; k++)
            if (hki_layout_separates_sites(p->call.layout, rank, p->peers[s->to + k]))
                elements += hki_slice_elems(p, s->slice);
    return elements * hki_dtype_size(p->call.dtype);
}

double hk_tool_plans_uplink_bytes(const hk_tool_plans *plans)
{
    const hki_layout *l = plans->at[0]->call.layout;
    size_t most = 0;
    for (uint32_t site = 0; l && l->sites && site < l->sites->hosts; site++) {
        size_t bytes = 0;
        for (uint32_t r = 0; r < plans->ranks; r++)
            if (l->sites->host[l->host[r]] == site) bytes += bytes_to_other_sites(plans->at[r], r);
        most = hki_max(most, bytes);
    }
    return (double)most;
}
