/* SPDX-License-Identifier: Apache-2.0
 * Lists and describes RDMA ports. */
#ifndef HOCKET_TOOL_RDMA_H
#define HOCKET_TOOL_RDMA_H

#include "net/ib/ib_ports.h"

enum { TOOL_RDMA_TEXT = 128 };

typedef struct tool_rdma_ports {
    hki_ib_port *at; /* from hki_alloc */
    size_t n;
    const hki_ib_port *selected; /* rank 0 would use it, given this process's CPUs and settings */
    char error[160];             /* cause and remedy, if none is selected */
} tool_rdma_ports;

void tool_rdma_list(tool_rdma_ports *);
/* Writes "mlx5_0:1, InfiniBand, 200 Gbit/s, NUMA node 1, active". */
void tool_rdma_text(const hki_ib_port *port, char out[TOOL_RDMA_TEXT]);

#endif
