/* SPDX-License-Identifier: Apache-2.0
 * The networks that this host is on. Addresses have 16 bytes, as of hki_address_pack. */
#ifndef HKI_NETWORK_H
#define HKI_NETWORK_H

#include "base/base.h"

typedef enum hki_network_kind {
    HKI_NETWORK_PHYSICAL, /* its rate is that of an adapter */
    HKI_NETWORK_VIRTUAL,  /* such as veth, whose rate is a constant of the driver */
    HKI_NETWORK_OVERLAY   /* a tunnel, or a bridge without an adapter */
} hki_network_kind;

typedef struct hki_network {
    uint8_t address[16]; /* this host's */
    uint32_t bits;       /* how many of them all addresses of the network have in common */
    uint64_t rate;       /* of the link, in bytes per second; 0 = unknown */
    hki_network_kind kind;
    uint32_t interface; /* its index */
} hki_network;
size_t hki_networks(hki_network *, size_t max); /* how many */
/* The smallest of these networks that has the address; NULL: none. */
const hki_network *hki_network_of(const hki_network *, size_t n, const uint8_t address[16]);
/* Addresses at which others can try to reach this host, as far as HOCKET_SOCKET_IFNAME lets them
 * pass: `first` if it is one of them, those that probably lead here, all others, loopback. If the
 * system does not list them, `first` and loopback. The advertised address precedes them all. */
int hki_own_addresses(char out[][64], int max, const char *first);
/* Is the interface, or its address, in a list as of HOCKET_SOCKET_IFNAME
 * (docs/reference/transports.md)? */
bool hki_interface_passes(const char *list, const char *name, const uint8_t address[16]);
/* Resolves HOCKET_ADVERTISE_ADDR, to "" if it is unset. Returns false with an error if other hosts
 * cannot connect to it. */
bool hki_advertised_address(char address[64], char error[160]);
/* Returns whether this is an IPv6 link-local address, with or without a zone. */
bool hki_address_is_scoped(const char *address);

typedef struct hki_subnet {
    char interface[16], address[46], subnet[50];
    uint32_t nominal_mb_per_s; /* 0: the interface is virtual, or states none */
    int32_t numa_node;         /* -1: unknown */
} hki_subnet;

/* Lists the addresses that other hosts may reach, IPv4 first. Leaves further entries unchanged. */
void hki_subnets(hki_subnet *networks, uint32_t capacity);
/* Returns the speed that an interface reports, or -1. */
long hki_link_mbit(const char *interface);

#endif
