/* SPDX-License-Identifier: Apache-2.0
 * Tracks the data that is still in flight when this rank or a peer finalizes. */
#include "net/tcp/tcp_shared.h"

#include "os/os.h"

#define REOPEN_US 2000000 /* for which a rank that finalizes waits for a link to reopen */

static bool any_data_link(const hki_tcp_comm *c, uint32_t rank, bool (*holds)(const hki_link *))
{
    const uint32_t usual = c->shape.channels * c->sockets + 1; /* the last is the shared link */
    for (uint32_t k = 0; k < usual + c->shape.has_workers * HKI_WORKER_CHANNELS; k++) {
        const size_t at = k < usual ? hki_tcp_at(c, k / c->sockets, rank, k % c->sockets)
                                    : hki_tcp_at(c, hki_tcp_workers(c), rank, k - usual);
        if ((c->in[at] && holds(c->in[at])) || (c->out[at] && holds(c->out[at]))) return true;
    }
    return false;
}

bool hki_link_is_unacknowledged(const hki_link *l)
{
    return l->q_used || hki_link_has_queued(l, hki_tcp_unsent(l->fd));
}

/* Until a link has reopened, its peer may not know that a message is missing. */
static bool unacknowledged(const hki_link *l)
{
    if (hki_tcp_is_abandoned(l->comm, l->channel, l->peer) || hki_shared_is_abandoned(l))
        return false;
    if (l->state < HKI_UP) return l->written && hki_now_us() < l->created_us + REOPEN_US;
    return l->state == HKI_UP && hki_link_is_unacknowledged(l);
}

bool hki_tcp_undelivered(void *c, uint32_t rank) { return any_data_link(c, rank, unacknowledged); }

static bool dropped(const hki_link *l) { return l->q_used && !hki_link_writable(l); }

bool hki_tcp_dropped(void *c, uint32_t rank) { return any_data_link(c, rank, dropped); }

/* A link with a full read-ahead ring makes no progress until its messages are consumed. */
static bool receiving(const hki_link *l)
{
    return l->state == HKI_UP && !l->goodbye && !hki_link_is_full(l);
}

/* After a reboot or a firewall's reset, an idle link looks open until something is sent on it.
 * Unlike data, a keepalive probe does not reset a closed socket that is still delivering. */
static void probe_links(const hki_tcp_comm *c, uint32_t rank)
{
    for (const hki_link *l = c->tcp->links; l; l = l->next)
        if (l->comm == c && l->peer == rank && receiving(l)) hki_tcp_probe(l->fd);
}

bool hki_tcp_receiving(void *context, uint32_t rank)
{
    const hki_tcp_comm *c = context;
    hki_tcp_other *peer = &c->others[rank];
    const bool moved = peer->moved;
    if (!peer->probed) probe_links(c, rank);
    peer->probed = true;
    peer->moved = false;
    return moved || any_data_link(c, rank, receiving);
}
