/* SPDX-License-Identifier: Apache-2.0
 * Tracks the data that is still in flight when this rank or a peer finalizes. */
#include "net/tcp/tcp_link.h"

#include "os/os.h"

static bool any_data_link(const hki_tcp_comm *c, uint32_t rank, bool (*holds)(const hki_link *))
{
    for (uint32_t k = 0; k < c->shape.channels * HKI_SOCKETS; k++) {
        const size_t at = hki_tcp_at(c, k / HKI_SOCKETS, rank, k % HKI_SOCKETS);
        if ((c->in[at] && holds(c->in[at])) || (c->out[at] && holds(c->out[at]))) return true;
    }
    return false;
}

static bool unacknowledged(const hki_link *l)
{
    return l->state == HKI_UP && !l->write_failed &&
           (l->q_used || (l->seal && hki_seal_unsent(l->seal)) || hki_tcp_unsent(l->fd));
}

uint32_t hki_tcp_undelivered(const hki_tcp_comm *c)
{
    for (uint32_t r = 0; r < c->shape.ranks; r++) {
        const hki_tcp_other *peer = &c->others[r];
        if (!peer->lost_us && !peer->refused_us && any_data_link(c, r, unacknowledged)) return r;
    }
    return UINT32_MAX;
}

static bool dropped(const hki_link *l) { return l->q_used && !hki_link_writable(l); }

bool hki_tcp_dropped(const hki_tcp_comm *c, uint32_t rank)
{
    return any_data_link(c, rank, dropped);
}

/* A link with a full read-ahead ring makes no progress until its messages are consumed. */
static bool receiving(const hki_link *l)
{
    return l->state == HKI_UP && !l->goodbye && l->complete < HKI_READ_AHEAD;
}

/* After a reboot or a firewall's reset, an idle link looks open until something is sent on it.
 * Unlike data, a keepalive probe does not reset a closed socket that is still delivering. */
static void probe_links(const hki_tcp_comm *c, uint32_t rank)
{
    for (const hki_link *l = c->tcp->links; l; l = l->next)
        if (l->comm == c && l->peer == rank && receiving(l)) hki_tcp_probe(l->fd);
}

uint64_t hki_tcp_last_inbound_us(hki_tcp_comm *c, uint32_t rank, uint64_t now_us)
{
    hki_tcp_other *peer = &c->others[rank];
    if (!peer->draining_us) probe_links(c, rank);
    if (!peer->draining_us || peer->messages != peer->messages_seen ||
        any_data_link(c, rank, receiving))
        peer->draining_us = now_us;
    peer->messages_seen = peer->messages;
    return peer->draining_us;
}
