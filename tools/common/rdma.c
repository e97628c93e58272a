/* SPDX-License-Identifier: Apache-2.0
 * Describes RDMA ports for `hocket info` and `hocket topo`. */
#include "common/rdma.h"

#include <stdio.h>

void tool_rdma_text(const hk_tool_rdma_port *port, char out[TOOL_RDMA_TEXT])
{
    char rate[24] = "unknown rate", node[24] = "no NUMA node";
    const unsigned tenths = (port->mb_per_s * 8 + 50) / 100;
    if (tenths) snprintf(rate, sizeof rate, "%g Gbit/s", tenths / 10.0);
    if (port->numa_node >= 0) snprintf(node, sizeof node, "NUMA node %d", port->numa_node);
    snprintf(out, TOOL_RDMA_TEXT, "%.40s:%d, %s, %s, %s, %s", port->device, port->number,
             port->link_layer, rate, node, port->active ? "active" : "down");
}
