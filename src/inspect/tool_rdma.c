/* SPDX-License-Identifier: Apache-2.0
 * Exports the list of RDMA ports to tools. */
#include "net/ib/ib_ports.h"

#include <hocket/unstable/rdma.h>

_Static_assert(HK_TOOL_TEXT >= 160, "room for an error");

HK_API int hk_tool_rdma_ports(hk_tool_rdma_port_fn *visit, void *arg, char error[HK_TOOL_TEXT])
{
    hki_ib_port *ports = hki_alloc(HKI_IB_MAX_PORTS * sizeof *ports);
    if (!ports) return hki_reject(error, HK_TOOL_TEXT, "out of memory");
    const size_t n = hki_ib_list_ports(ports, error);
    const hki_ib_port *selected = NULL;
    const char *filter;
    if (n && hki_ib_filter_read(&filter, error))
        selected = hki_ib_select_port(ports, n, filter, 0, error);
    for (const hki_ib_port *p = ports; p < ports + n; p++)
        visit(&(hk_tool_rdma_port){.device = p->device,
                                   .number = p->number,
                                   .link_layer = hki_ib_link_layer(p),
                                   .active = p->attr.state == HKI_IBV_PORT_ACTIVE,
                                   .mb_per_s = p->mb_per_s,
                                   .numa_node = p->numa_node,
                                   .selected = p == selected},
              arg);
    const int found = selected != NULL;
    hki_free(ports);
    return found;
}
