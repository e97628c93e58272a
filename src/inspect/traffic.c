/* SPDX-License-Identifier: Apache-2.0
 * Counts the bytes that cross sites, hosts, NUMA nodes and L3 groups. */
#include "inspect/traffic.h"

#include "inspect/tool_plans.h"

void hki_traffic_add(hk_tool_traffic *t, const hki_layout *l, uint32_t from, uint32_t to,
                     double bytes)
{
    if (hki_layout_separates(l, from, to)) {
        t->hosts += bytes;
        if (hki_layout_separates_sites(l, from, to)) t->sites += bytes;
        return;
    }
    if (hki_layout_separates(l->level[HKI_NUMA], from, to)) t->numa += bytes;
    if (hki_layout_separates(l->level[HKI_L3], from, to)) t->l3 += bytes;
}

void hk_tool_plans_traffic(const hk_tool_plans *plans, hk_tool_traffic *traffic)
{
    *traffic = (hk_tool_traffic){0};
    for (uint32_t r = 0; r < plans->ranks; r++) {
        const hki_plan *p = plans->at[r];
        for (uint32_t i = 0; p->call.layout && i < p->nsteps; i++) {
            const hki_step *s = &p->steps[i];
            const size_t bytes = hki_slice_elems(p, s->slice) * hki_dtype_size(p->call.dtype);
            for (uint32_t k = 0; k < s->nto; k++)
                hki_traffic_add(traffic, p->call.layout, r, p->peers[s->to + k], (double)bytes);
        }
    }
}
