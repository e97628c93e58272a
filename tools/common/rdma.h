/* SPDX-License-Identifier: Apache-2.0
 * Describes RDMA ports. */
#ifndef HOCKET_TOOL_RDMA_H
#define HOCKET_TOOL_RDMA_H

#include <hocket/unstable/rdma.h>

enum { TOOL_RDMA_TEXT = 128 };

/* Writes "mlx5_0:1, InfiniBand, 200 Gbit/s, NUMA node 1, active". */
void tool_rdma_text(const hk_tool_rdma_port *port, char out[TOOL_RDMA_TEXT]);

#endif
