/* SPDX-License-Identifier: Apache-2.0
 * The RDMA ports of this host, for hocket's own tools. May change with any release. */
#ifndef HOCKET_RDMA_H
#define HOCKET_RDMA_H

#include <hocket/unstable/plan.h>

#ifdef __cplusplus
extern "C" {
#endif

typedef struct hk_tool_rdma_port {
    const char *device;
    int number;
    const char *link_layer; /* "InfiniBand" or "RoCE" */
    int active;
    uint32_t mb_per_s; /* nominal; 0: unknown */
    int numa_node;     /* -1: unknown */
    int selected;      /* rank 0 would use it, given this process's CPUs and settings */
} hk_tool_rdma_port;

/* Calls `visit` for each port, which is valid during the call. Returns 1 if one is selected, and
 * otherwise 0 with cause and remedy in `error`. */
typedef void hk_tool_rdma_port_fn(const hk_tool_rdma_port *port, void *arg);
HK_API int hk_tool_rdma_ports(hk_tool_rdma_port_fn *visit, void *arg, char error[HK_TOOL_TEXT]);

#ifdef __cplusplus
}
#endif
#endif
