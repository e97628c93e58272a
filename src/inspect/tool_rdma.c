/* SPDX-License-Identifier: Apache-2.0
 * Exports the list of RDMA ports to tools. */
#include "net/ib/ib_sources.h"

#include <hocket/unstable/rdma.h>

_Static_assert(HK_TOOL_TEXT >= 160, "room for an error");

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

HK_API int hk_tool_rdma_ports(hk_tool_rdma_port_fn *visit, void *arg, char error[HK_TOOL_TEXT])
{
    size_t n;
    hki_ib_port selected = {0}, *ports = hki_ib_list_ports(&n, error);
    if (!ports) return 0;
    const bool found = select_alone(ports, n, &selected, error);
    for (const hki_ib_port *p = ports; p < ports + n; p++)
        visit(&(hk_tool_rdma_port){.device = p->device,
                                   .number = p->number,
                                   .link_layer = hki_ib_link_layer(p),
                                   .active = p->attr.state == HKI_IBV_PORT_ACTIVE,
                                   .mb_per_s = p->mb_per_s,
                                   .numa_node = p->numa_node,
                                   .selected = p->number == selected.number &&
                                               !strcmp(p->device, selected.device)},
              arg);
    hki_free(ports);
    return found;
}
