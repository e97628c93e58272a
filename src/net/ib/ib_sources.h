/* SPDX-License-Identifier: Apache-2.0
 *
 * A source is a port with one of its GIDs and partitions. Each rank lists its sources and offers
 * their networks during bootstrap; from all offers, every rank then selects the same network.
 * Thread-safe.
 *
 * A subnet that all ranks are in beats a higher rate, with a warning. Among its fastest ports in
 * that subnet, a rank takes the one nearest to its CPUs. The ranks of a host are spread over
 * equal ones. With a subnet per host, each takes its fastest port.
 *
 * Of several VLANs or partitions, ranks take rank 0's first that all have, unless
 * HOCKET_IB_ADDR_RANGE or HOCKET_IB_PKEY is set. `ibv_devinfo -v` shows the GID tables.
 *
 * If a LID, or the index of a GID or partition, changes, new connections use it, and existing
 * ones can fail. A port that goes down causes a warning until the retransmissions run out.
 *
 * `hocket info rdma` and `hocket doctor` show the port that each host would choose on its own,
 * which can differ from the job's.
 *
 * Limit: InfiniBand fabrics with equal subnet prefixes and subnet manager LIDs are taken for one,
 * so connections can fail. */
#ifndef HKI_IB_SOURCES_H
#define HKI_IB_SOURCES_H

#include "net/ib/ib_ports.h"
#include "net/transport.h"

#define HKI_IB_MAX_SOURCES 32
#define HKI_IB_GID_TEXT 64

enum {
    HKI_IB_INFINIBAND = 1,
    HKI_IB_ROCE_V2 = 2,
    HKI_IB_IPV4 = 4,
    HKI_IB_LINK_LOCAL = 8 /* on RoCE; such an address says nothing about the network */
};

/* What other ranks learn of a source. */
typedef struct hki_ib_network {
    /* RoCE: the GID. InfiniBand: the subnet prefix and the subnet manager's LID, which can tell
     * fabrics apart that both have the default prefix. */
    uint8_t address[16];
    uint8_t prefix_bits, flags;
    uint16_t pkey; /* 0 on RoCE */
    uint32_t mb_per_s;
} hki_ib_network;

typedef struct hki_ib_source {
    hki_ib_port port;
    hki_ib_gid gid;
    hki_ib_network network;
    uint8_t gid_index;
    uint16_t pkey_index;
} hki_ib_source;

typedef struct hki_ib_sources {
    hki_ib_source at[HKI_IB_MAX_SOURCES]; /* best first */
    size_t n;
} hki_ib_sources;

/* The values of the HOCKET_IB_* variables of these names. NULL: automatic. */
typedef struct hki_ib_filters {
    const char *hca, *gid_index, *addr_range, *pkey;
} hki_ib_filters;

/* ---- ib_sources.c */
bool hki_ib_filters_read(hki_ib_filters *, char error[160]);
/* Lists the best sources of the active ports. Returns false and `error` if there is none. */
bool hki_ib_list_sources(const hki_ib_port *, size_t n, const hki_ib_filters *, hki_ib_sources *,
                         char error[160]);
/* Returns the flags of a RoCE GID. */
uint8_t hki_ib_gid_flags(const hki_ib_gid *);

/* ---- ib_select.c */
/* Inserts a source after those that are at least as good. A full list loses its worst. */
void hki_ib_sources_add(hki_ib_sources *, const hki_ib_source *);
void hki_ib_offer_pack(const hki_ib_source *, size_t n, uint8_t out[HKI_OFFER_BYTES]);
/* Returns one of `own`, which must not be empty, whatever the offers hold. If the ranks have no
 * kind of network in common, it is the best one, and connecting reports the difference. */
const hki_ib_source *hki_ib_select_source(const hki_ib_sources *own, const uint8_t *offers,
                                          uint32_t ranks, uint32_t local_rank);

#endif
