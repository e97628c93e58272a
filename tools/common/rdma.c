/* SPDX-License-Identifier: Apache-2.0
 * Lists and describes RDMA ports. */
#include "common/rdma.h"

#include "net/ib/ib_sources.h"

#include <stdio.h>

/* A wrong GID or partition setting is left for the job to report. */
static bool select_alone(const hki_ib_port *ports, size_t n, hki_ib_port *out, char error[160])
{
    hki_ib_filters filters;
    hki_ib_sources sources;
    uint8_t offer[HKI_OFFER_BYTES];
    if (!hki_ib_filters_read(&filters, error) ||
        (!hki_ib_list_sources(ports, n, &filters, &sources, error) &&
         !hki_ib_list_sources(ports, n, &(hki_ib_filters){.hca = filters.hca}, &sources, error)))
        return false;
    hki_ib_offer_pack(sources.at, sources.n, offer);
    *out = hki_ib_select_source(&sources, offer, 1, 0)->port;
    return true;
}

void tool_rdma_list(tool_rdma_ports *ports)
{
    hki_ib_port selected;
    *ports = (tool_rdma_ports){0};
    ports->at = hki_ib_list_ports(&ports->n, ports->error);
    if (!ports->at) ports->n = 0;
    if (!ports->n || !select_alone(ports->at, ports->n, &selected, ports->error)) return;
    for (const hki_ib_port *p = ports->at; p < ports->at + ports->n; p++)
        if (p->number == selected.number && !strcmp(p->device, selected.device))
            ports->selected = p;
}

void tool_rdma_text(const hki_ib_port *port, char out[TOOL_RDMA_TEXT])
{
    char rate[24] = "unknown rate", node[24] = "no NUMA node";
    const unsigned tenths = (port->mb_per_s * 8 + 50) / 100;
    if (tenths) snprintf(rate, sizeof rate, "%g Gbit/s", tenths / 10.0);
    if (port->numa_node >= 0) snprintf(node, sizeof node, "NUMA node %d", port->numa_node);
    snprintf(out, TOOL_RDMA_TEXT, "%.40s:%d, %s, %s, %s, %s", port->device, port->number,
             hki_ib_link_layer(port), rate, node,
             port->attr.state == HKI_IBV_PORT_ACTIVE ? "active" : "down");
}
