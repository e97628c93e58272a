/* SPDX-License-Identifier: Apache-2.0
 *
 * Chooses the address at which a peer is dialed, and explains why none works. The engine's lock is
 * held in the functions that take a link.
 *
 * Peers try HOCKET_ADVERTISE_ADDR and the bootstrap network first, then IPv4 and IPv6, and last
 * tunnels, software bridges and routable addresses on `lo`. In PyTorch, the bootstrap network is
 * the one that reaches the store.
 * - A common physical network with a higher link speed, as the kernel reports it, takes
 *   precedence.
 * - The ranks of a host are spread over interfaces of equal speed that are in different subnets.
 * - If the preferred address fails and another works, the process warns once and keeps using
 *   that.
 * - An address that has worked is retried for 60 s, so a short outage does not change the
 *   network.
 *
 * A sender connects to 127.0.0.1 if the machine keys match, and skips advertised addresses that
 * are its own. With a high latency, it opens channels 0, 1 and 3 together. */
#ifndef HKI_TCP_ADDRESS_H
#define HKI_TCP_ADDRESS_H

#include "net/tcp/tcp_link.h"

/* Returns the addresses that an outgoing link can try. On one machine, loopback is the first. */
hki_address_list hki_link_addresses(const hki_link *);
hki_address_list hki_peer_addresses(const hki_peer *, bool has_loopback);
/* Returns 1 plus the number of the address by which another machine was last reached, or 0. */
uint32_t hki_peer_known_address(const hki_peer *);
/* Records the address at which an outgoing link has come up. */
void hki_link_record_success(hki_link *);
/* Records from which address an accepted link comes. */
void hki_link_record_source(const hki_link *);
/* Returns 1 plus the number of an address whose network has worked for that link's peer, or 0. */
uint32_t hki_link_working_address(const hki_link *);

#endif
