/* SPDX-License-Identifier: Apache-2.0 */
#include "net/routes.h"

#include "net/mux.h"

#include <stdio.h>

bool hki_routes_leave_host(const hki_routes *r)
{
    for (uint32_t k = 1; k < r->shape.ranks; k++)
        if (r->peers[k]->group != r->peers[0]->group) return true;
    return false;
}

/* A port of a board; NULL without memory. */
static hki_port *new_port(hki_board *b, uint32_t channel)
{
    hki_port *p = b->transport->port(b->context, channel);
    if (!p) return NULL;
    const hki_port_ops *ops = p->ops;
    HKI_ASSERT(ops->reserve && ops->commit && ops->settled && ops->peek && ops->release &&
               ops->unread && ops->close);
    HKI_ASSERT(!p->small_bytes || (ops->send && ops->glance));
    HKI_ASSERT(p->rank < p->ranks && p->slot_bytes >= p->small_bytes);
    HKI_ASSERT(p->per_peer_bytes >= HKI_LINE && p->per_peer_bytes <= p->slot_bytes);
    return p;
}

bool hki_routes_open_remote(hki_routes *r, uint32_t c)
{
    if (r->remote && !r->remote_port[c]) r->remote_port[c] = new_port(r->remote, c);
    return !r->remote || r->remote_port[c];
}

bool hki_routes_open_channel(hki_routes *r, uint32_t c)
{
    if (!r->local_port[c]) r->local_port[c] = new_port(r->local, c);
    hki_port *local = r->local_port[c];
    if (local && !r->port[c] && hki_routes_open_remote(r, c))
        r->port[c] = r->remote ? hki_mux_port(local, r->remote_port[c], r->peers) : local;
    return r->port[c];
}

static void leave(hki_board *b)
{
    if (!b) return;
    if (b->transport->leave) {
        b->transport->leave(b->context);
        b->context = NULL;
    }
    b->ops->leave(b);
}

void hki_routes_text(const hki_routes *r, char out[64])
{
    uint32_t locals = 0;
    for (uint32_t k = 0; k < r->shape.ranks; k++)
        locals += hki_routes_local(r, k);
    const char *local = r->local->transport->title;
    if (!r->remote)
        snprintf(out, 64, "%s", local);
    else
        snprintf(out, 64, "%s%s%s", locals > 1 ? local : "", locals > 1 ? " and " : "",
                 r->remote->transport->title);
}

static void close_port(hki_port *p)
{
    if (p) p->ops->close(p);
}

static void close_channel(hki_routes *r, uint32_t c)
{
    if (r->port[c] != r->local_port[c]) close_port(r->port[c]);
    close_port(r->local_port[c]);
    close_port(r->remote_port[c]);
    r->port[c] = r->local_port[c] = r->remote_port[c] = NULL;
}

hki_go hki_routes_connect_worker(const hki_routes *r, uint32_t c, uint32_t rank)
{
    hki_port *port = (hki_routes_local(r, rank) ? r->local_port : r->remote_port)[c];
    return port->ops->connect(port, rank);
}

void hki_routes_close(hki_routes *r)
{
    for (uint32_t c = 0; c < HKI_PORTS; c++)
        close_channel(r, c);
    leave(r->remote);
    r->remote = NULL;
}

bool hki_routes_needed(const hki_routes *r) { return r->local && r->local->ops->needed(r->local); }

void hki_routes_free(hki_routes *r)
{
    HKI_ASSERT(!r->remote); /* they are closed */
    leave(r->local);
    r->local = NULL;
}

bool hki_routes_fail(const hki_routes *r, const hki_failure_report *n, bool is_death)
{
    HKI_ASSERT(hki_failure_report_valid(n, r->shape.ranks)); /* others ignore what is not */
    const bool told = r->local->ops->fail(r->local, n, is_death);
    return (!r->remote || r->remote->ops->fail(r->remote, n, is_death)) && told;
}

void hki_routes_leave(const hki_routes *r)
{
    if (atomic_load(&r->bulletin->state) == HKI_RANK_LIVE)
        atomic_store(&r->bulletin->state, (uint32_t)HKI_RANK_LEFT);
    hki_board_revoke(r->local);
    if (r->remote) hki_board_revoke(r->remote);
}

bool hki_routes_failed(const hki_routes *r, hki_failure_report *n, uint64_t now_us)
{
    return r->local->ops->failed(r->local, n, now_us) ||
           (r->remote && r->remote->ops->failed(r->remote, n, now_us));
}

bool hki_routes_alarmed(const hki_routes *r)
{
    return r->local->ops->alarmed(r->local) || (r->remote && r->remote->ops->alarmed(r->remote));
}

bool hki_routes_error(const hki_routes *r, uint64_t now_us, hki_transport_error *error)
{
    const hki_board *b = r->remote;
    return b && b->transport->error && b->transport->error(b->context, now_us, error);
}

uint32_t hki_routes_undelivered(const hki_routes *r)
{
    hki_board *b = r->remote;
    return b && b->ops->undelivered ? b->ops->undelivered(b) : UINT32_MAX;
}

uint32_t hki_routes_queued_for(const hki_routes *r)
{
    for (uint32_t c = 0; r->remote && c < HKI_PORTS && r->remote_port[c]; c++)
        for (uint32_t k = 0; k < r->shape.ranks; k++)
            if (r->remote_port[c]->ops->unread(r->remote_port[c], k)) return k;
    return UINT32_MAX;
}

static void add(hk_link_stats *to, const hk_link_stats *from)
{
    to->messages_sent += from->messages_sent;
    to->bytes_sent += from->bytes_sent;
    to->messages_received += from->messages_received;
    to->bytes_received += from->bytes_received;
}

void hki_routes_stats(const hki_routes *r, hk_stats_t *s)
{
    s->links[0].transport = r->local->transport->name;
    if (r->remote) s->links[1].transport = r->remote->transport->name;
    if (r->remote && r->remote->transport->zero_copy_bytes)
        s->zero_copy_bytes += r->remote->transport->zero_copy_bytes(r->remote->context);
    for (uint32_t c = 0; c < HKI_PORTS; c++) {
        if (r->local_port[c]) {
            add(&s->links[0], &r->local_port[c]->stats);
            s->zero_copy_bytes += r->local_port[c]->lent;
        }
        if (!r->remote_port[c]) continue;
        add(&s->links[1], &r->remote_port[c]->stats);
        s->saved_bytes += r->remote_port[c]->saved_bytes;
    }
}
