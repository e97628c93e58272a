/* SPDX-License-Identifier: Apache-2.0
 * How a communicator's ranks are connected. May change with any release. */
#ifndef HOCKET_UNSTABLE_ROUTES_H
#define HOCKET_UNSTABLE_ROUTES_H

#include <hocket/unstable/records.h>

#ifdef __cplusplus
extern "C" {
#endif

/* How this rank reaches the others. */
typedef struct hk_tool_routes {
    uint32_t shared_ranks;  /* that share memory with it, itself included */
    uint32_t link_mb_per_s; /* of its host: probed with TCP, nominal with RDMA; 0: unknown */
    char address[64];       /* its end of a TCP connection to another machine; "": none is open */
    uint32_t round_trip_us; /* the longest that was measured for its host; 0: none */
    uint32_t has_high_latency; /* of the communicator, so the same on all ranks */
    uint32_t is_loopback;      /* all ranks of the bootstrap reach each other over loopback */
    uint32_t sums_span_hosts;  /* or it sums in the order of a group of its size that does */
} hk_tool_routes;
HK_API void hk_tool_routes_read(hk_comm *, hk_tool_routes *);

#ifdef __cplusplus
}
#endif
#endif
