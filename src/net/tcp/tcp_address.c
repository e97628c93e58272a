/* SPDX-License-Identifier: Apache-2.0 */
#include "net/tcp/tcp_address.h"

#include "diag/log.h"
#include "os/os.h"

#include <errno.h>
#include <stdio.h>
#include <string.h>

/* The address by which each machine was last reached, as a direct-mapped cache of hashes. It
 * outlives all communicators. */
static _Atomic uint64_t known_addresses[4096];

static const hki_peer *peer_of(const hki_link *l) { return l->comm->peers[l->peer]; }

static bool is_same_machine(const hki_link *l)
{
    return peer_of(l)->machine == l->comm->peers[l->comm->shape.rank]->machine;
}

static uint64_t address_key(const hki_peer *p, uint32_t index)
{
    const uint64_t preferred = hki_hash_bytes(p->machine, p->address[0], sizeof *p->address);
    return hki_hash_bytes(preferred, p->address[index], sizeof *p->address);
}

static _Atomic uint64_t *known_entry(const hki_peer *p)
{
    return &known_addresses[address_key(p, 0) % HKI_COUNT(known_addresses)];
}

static bool has_address(const hki_peer *p, uint32_t k)
{
    return k < HKI_ADDRESSES && memcmp(p->address[k], (uint8_t[16]){0}, sizeof *p->address) != 0;
}

hki_address_list hki_peer_addresses(const hki_peer *p, bool has_loopback)
{
    hki_address_list list = {.ip = {"127.0.0.1"}, .n = has_loopback, .port = p->port};
    for (uint32_t k = 0; has_address(p, k); k++)
        hki_address_unpack(p->address[k], list.ip[list.n++]);
    return list;
}

hki_address_list hki_link_addresses(const hki_link *l)
{
    return hki_peer_addresses(peer_of(l), is_same_machine(l));
}

uint32_t hki_peer_known_address(const hki_peer *p)
{
    for (uint32_t k = 0; has_address(p, k); k++)
        if (atomic_load(known_entry(p)) == address_key(p, k)) return k + 1;
    return 0;
}

static const char *error_text(const hki_link *l)
{
    if (l->dialer.first_error == EPROTO) return "connected, but that rank does not answer there";
    return strerror(l->dialer.first_error ? l->dialer.first_error : ETIMEDOUT);
}

void hki_link_record_success(hki_link *l)
{
    static atomic_bool warned;
    const hki_peer *peer = peer_of(l);
    const uint32_t current = l->dialer.current;
    hki_link_peer(l)->address = l->is_reverse ? 1 : l->dialer.next;
    if (l->is_reverse || is_same_machine(l)) return;
    /* If all addresses have failed once, that was an outage. */
    if (!current || l->dialer.next <= hki_link_addresses(l).n)
        atomic_store(known_entry(peer), address_key(peer, current));
    if (!current || atomic_exchange(&warned, true)) return;
    const hki_address_list list = hki_link_addresses(l);
    HKI_LOG(WARN, NET, l->comm->shape.rank,
            "cannot connect to host %s at %s port %u (%s), so %s is used. Check the firewall, or "
            "select the network with HOCKET_SOCKET_IFNAME",
            peer->host, list.ip[0], peer->port, error_text(l), list.ip[current]);
}

void hki_link_record_source(const hki_link *l)
{
    char here[64], source[64];
    if (is_same_machine(l) || hki_link_working_address(l)) return;
    hki_tcp_ends(l->fd, here, source);
    hki_link_peer(l)->dials_from_preferred = !strcmp(source, hki_link_addresses(l).ip[0]);
}

uint32_t hki_link_working_address(const hki_link *l)
{
    const uint32_t known = hki_peer_known_address(peer_of(l));
    return known ? known : hki_link_peer(l)->dials_from_preferred;
}

bool hki_tcp_explain_unconnected(const hki_tcp_comm *c, uint32_t peer, char text[HKI_DIAL_TEXT])
{
    const hki_link *l = c->control->out[hki_tcp_at(c->control, 0, c->peers[peer]->process, 0)];
    if (hki_tcp_process(c, peer)->address) return false;
    for (const hki_link *data = c->tcp->links; data && !l; data = data->next)
        if (data->comm == c && data->out && data->peer == peer) l = data;
    if (!l) return false;
    hki_writer out = {text, HKI_DIAL_TEXT, 0};
    const hki_address_list list = hki_link_addresses(l);
    const uint32_t tried = (uint32_t)hki_min(l->dialer.next, list.n);
    hki_append(&out, "%s port %u (%s)", list.ip[0], peer_of(l)->port, error_text(l));
    if (tried > 1) hki_append(&out, " and %u more of its addresses", tried - 1);
    hki_append(
        &out, ". %s",
        hki_no_descriptor(-l->dialer.first_error)
            ? "There are too few descriptors: raise `ulimit -n`"
            : "Behind a firewall, open a range of ports and set HOCKET_PORT_RANGE. Behind "
              "NAT, also set HOCKET_ADVERTISE_ADDR. HOCKET_SOCKET_IFNAME selects the network");
    return true;
}
