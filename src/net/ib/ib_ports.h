/* SPDX-License-Identifier: Apache-2.0
 * Lists the RDMA ports of this host, and selects a port and a GID. Thread-safe. */
#ifndef HKI_IB_PORTS_H
#define HKI_IB_PORTS_H

#include "net/ib/verbs.h"

#define HKI_IB_MAX_PORTS 64
#define HKI_IB_MAX_GIDS 256 /* an address vector has one byte for the index */

typedef struct hki_ib_port {
    char device[64];
    char sysfs[256]; /* the device's folder */
    char name[32];   /* "mlx5_0:1", shortened for messages */
    uint8_t number;
    hki_ibv_port_attr attr;
    uint32_t mb_per_s; /* nominal; 0: unknown */
    int numa_node;     /* -1: unknown */
    uint32_t distance; /* from that node to the nearest CPU of this process; 10 is local */
} hki_ib_port;

typedef struct hki_ib_gid {
    hki_ibv_gid gid; /* zero: a hole in the table */
    bool roce_v2;
} hki_ib_gid;

/* Fills `ports` with the InfiniBand and RoCE ports that this process can open, sorted by name.
 * Returns their number; if that is 0, `error` says why and what to do. */
size_t hki_ib_list_ports(hki_ib_port ports[HKI_IB_MAX_PORTS], char error[160]);

/* Returns whether `filter` has the syntax of HOCKET_IB_HCA. */
bool hki_ib_filter_valid(const char *filter);
/* Reads that variable; NULL: unset. Returns false and `error` if it is invalid. */
bool hki_ib_filter_read(const char **filter, char error[160]);
/* Returns whether a valid filter selects the port. NULL selects all. */
bool hki_ib_filter_selects(const char *filter, const hki_ib_port *);
/* Among the active ports that the filter selects, prefers InfiniBand to RoCE, then the nearest,
 * then the fastest. Ranks are spread over equal ones. Returns NULL and `error` if there is none. */
const hki_ib_port *hki_ib_select_port(const hki_ib_port *, size_t n, const char *filter,
                                      uint32_t rank, char error[160]);

/* Reads the GID table of a port of an open device, and returns its length. */
size_t hki_ib_list_gids(hki_ibv_context *, const hki_ib_port *, hki_ib_gid gids[HKI_IB_MAX_GIDS]);
bool hki_ib_gid_valid(const hki_ib_gid *);
/* Returns the index of the GID to use, or -1. On RoCE it prefers v2 to v1, then IPv4 to IPv6 to
 * link-local addresses. */
int hki_ib_select_gid(const hki_ib_gid *, size_t n, bool roce);

static inline bool hki_ib_is_roce(const hki_ib_port *port)
{
    return port->attr.link_layer == HKI_IBV_LINK_LAYER_ETHERNET;
}

static inline const char *hki_ib_link_layer(const hki_ib_port *port)
{
    return hki_ib_is_roce(port) ? "RoCE" : "InfiniBand";
}

/* Returns a typical one-way latency through one switch. Like the rate it is nominal, so that
 * repeated runs select the same algorithms. */
static inline uint32_t hki_ib_latency_ns(const hki_ib_port *port)
{
    return hki_ib_is_roce(port) ? 4000 : 2000;
}

#endif
