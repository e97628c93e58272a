/* SPDX-License-Identifier: Apache-2.0 */
#include "sim/fabric.h"

void hki_fabric_init(hki_fabric *n, uint32_t hosts, uint32_t hosts_per_switch,
                     uint32_t edge_uplinks)
{
    const uint32_t ports = hosts_per_switch ? hosts_per_switch : hosts + 1;
    uint64_t below = 1, uplinks = 1;
    *n = (hki_fabric){.hosts = hosts};
    for (; below == 1 || below < hosts; n->levels++) {
        HKI_ASSERT(n->levels < HKI_FABRIC_LEVELS);
        const uint32_t groups = (uint32_t)((hosts + below - 1) / below);
        n->level[n->levels].below = (uint32_t)below;
        n->level[n->levels].uplinks = (uint32_t)uplinks;
        n->level[n->levels].groups = groups;
        n->level[n->levels].first = n->links;
        n->links += 2 * groups * (uint32_t)uplinks;
        uplinks *= below == 1 && hosts_per_switch ? edge_uplinks : ports;
        below *= ports;
    }
}

uint32_t hki_fabric_path(const hki_fabric *n, uint32_t from, uint32_t to,
                         uint32_t link[HKI_FABRIC_PATH])
{
    /* Both ends have the same switch above this level. */
    uint32_t top = 1, used = 0;
    while (top < n->levels && from / n->level[top].below != to / n->level[top].below)
        top++;
    /* Of a group with u links from below, link l up leaves switch l mod u. So the links that the
     * same number chooses on all levels are connected. */
    for (uint32_t i = 0; i < top; i++)
        link[used++] = n->level[i].first + from / n->level[i].below * n->level[i].uplinks +
                       to % n->level[i].uplinks;
    for (uint32_t i = top; i-- > 0;)
        link[used++] = n->level[i].first +
                       (n->level[i].groups + to / n->level[i].below) * n->level[i].uplinks +
                       to % n->level[i].uplinks;
    return used;
}

hki_fabric_place hki_fabric_link(const hki_fabric *n, uint32_t link)
{
    uint32_t i = 0;
    while (i + 1 < n->levels && link >= n->level[i + 1].first)
        i++;
    const uint32_t at = link - n->level[i].first, up = n->level[i].groups * n->level[i].uplinks;
    return (hki_fabric_place){.level = i,
                              .down = at >= up,
                              .group = at % up / n->level[i].uplinks,
                              .number = at % n->level[i].uplinks};
}
