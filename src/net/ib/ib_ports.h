/* SPDX-License-Identifier: Apache-2.0
 * Lists the RDMA ports of this host, and reads their tables. Thread-safe. */
#ifndef HKI_IB_PORTS_H
#define HKI_IB_PORTS_H

#include "net/ib/verbs.h"

#define HKI_IB_FULL_MEMBER 0x8000 /* bit of a partition key */
#define HKI_IB_MAX_GIDS 256       /* an address vector has one byte for the index */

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
    hki_ibv_gid gid;
    bool roce_v2;
} hki_ib_gid;

/* Returns the InfiniBand and RoCE ports that this process can open, sorted by name; the caller
 * frees them. If there is none, returns NULL, and `error` says why and what to do. */
hki_ib_port *hki_ib_list_ports(size_t *n, char error[160]);
/* Opens a port's device. Returns NULL and sets errno on failure. */
hki_ibv_context *hki_ib_open_port(const hki_ib_port *);

/* Returns whether `filter` has the syntax of HOCKET_IB_HCA. */
bool hki_ib_filter_valid(const char *filter);
/* Returns whether a valid filter selects the port. NULL selects all. */
bool hki_ib_filter_selects(const char *filter, const hki_ib_port *);

/* Reads an entry of the GID table. Returns false if it is unused. */
bool hki_ib_read_gid(hki_ibv_context *, const hki_ib_port *, int index, hki_ib_gid *);
/* Reads an entry of the partition key table. Returns 0 if it is unused. */
uint16_t hki_ib_read_pkey(hki_ibv_context *, const hki_ib_port *, int index);
/* Entries move. These return the current index of one that was last at `hint`, or -1. */
int hki_ib_find_gid(hki_ibv_context *, const hki_ib_port *, const hki_ib_gid *, int hint);
int hki_ib_find_pkey(hki_ibv_context *, const hki_ib_port *, uint16_t key, int hint);

static inline int hki_ib_gid_count(const hki_ib_port *port)
{
    return (int)hki_min((size_t)port->attr.gid_tbl_len, HKI_IB_MAX_GIDS);
}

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
