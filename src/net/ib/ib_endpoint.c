/* SPDX-License-Identifier: Apache-2.0
 * Implements an endpoint (net/lane.h) over RDMA connections. A failed connection only stalls it;
 * ib_error.c reports the cause. */
#include "net/ib/ib.h"

/* From this size on, a copy costs more than waiting for an acknowledgement or a grant. */
#define ZERO_COPY_BYTES ((size_t)16 << 10)

static hki_ib_endpoint *endpoint_of(hki_port *port) { return (hki_ib_endpoint *)port; }

static hki_ib_connection *connection_of(hki_port *port, uint32_t peer)
{
    return *hki_ib_entry(endpoint_of(port)->comm, peer, endpoint_of(port)->channel);
}

static const hki_ibv_mr *region_of(hki_port *port, const void *memory, size_t bytes)
{
    return hki_ib_region(endpoint_of(port)->comm->device, memory, bytes);
}

/* ---- Sending */

static bool lendable(hki_port *port, const void *memory, size_t bytes, bool fetched)
{
    return bytes >= ZERO_COPY_BYTES && region_of(port, memory, 0);
}

static bool has_room(hki_ib_connection *k, bool staged)
{
    if (k->state == HKI_IB_NEW || !hki_ib_fifo_has_room(&k->fifo, staged))
        hki_ib_connection_progress(k);
    return !k->peer_ended && !k->fifo.fault && hki_ib_fifo_has_room(&k->fifo, staged);
}

static hki_go reserve(hki_port *port, const hki_outgoing *o, hki_places *places)
{
    hki_ib_endpoint *e = endpoint_of(port);
    HKI_ASSERT(o->bytes <= port->slot_bytes);
    e->source_region = o->lent && o->bytes ? region_of(port, o->lent, o->bytes) : NULL;
    for (uint32_t i = 0; i < o->n; i++) {
        hki_ib_connection *k = hki_ib_connection_to(e->comm, o->peers[i], e->channel);
        port->holder = o->peers[i];
        if (!k || !has_room(k, !e->source_region)) return HKI_NOT_YET;
        places->at[i] = hki_ib_fifo_slot(&k->fifo);
    }
    places->n = places->cached = e->source_region ? 0 : o->n;
    return HKI_GO;
}

static uint64_t commit(hki_port *port, const hki_outgoing *o)
{
    hki_ib_endpoint *e = endpoint_of(port);
    hki_ib_outbound m = {.fingerprint = o->fingerprint, .bytes = (uint32_t)o->bytes};
    if (e->source_region) {
        m.source = o->lent;
        m.lkey = e->source_region->lkey;
        m.mark = ++e->mark;
        m.rendezvous = o->stored && o->bytes >= ZERO_COPY_BYTES;
    }
    for (uint32_t i = 0; i < o->n; i++)
        hki_ib_fifo_commit(&connection_of(port, o->peers[i])->fifo, &m);
    port->stats.messages_sent += o->n;
    port->stats.bytes_sent += o->n * o->bytes;
    return m.mark;
}

static bool settled(hki_port *port, uint64_t mark, bool up_to)
{
    const hki_ib_endpoint *e = endpoint_of(port);
    const uint64_t first = up_to ? 1 : mark;
    for (hki_ib_connection *k = e->comm->connections; k; k = k->next) {
        if (k->channel != e->channel || !hki_ib_fifo_uses(&k->fifo, first, mark)) continue;
        hki_ib_connection_progress(k);
        if (!hki_ib_fifo_uses(&k->fifo, first, mark)) continue;
        port->holder = k->peer;
        return false;
    }
    return true;
}

/* Counts what needs this process to go on: messages that are not posted, and an unfinished setup
 * for which the peer waits. */
static uint32_t unread(hki_port *port, uint32_t peer)
{
    const hki_ib_connection *k = connection_of(port, peer);
    if (!k || k->peer_ended) return 0;
    return (uint32_t)(k->fifo.committed - k->fifo.posted) + !(k->flags_sent & HKI_IB_READY);
}

/* ---- Receiving */

static void expect(hki_port *port, uint32_t peer, void *place, size_t bytes, size_t ahead,
                   uint64_t fingerprint)
{
    hki_ib_connection *k = connection_of(port, peer);
    if (!k || bytes < ZERO_COPY_BYTES || !hki_ib_fifo_can_grant(&k->fifo)) return;
    const hki_ibv_mr *mr = region_of(port, place, bytes + ahead);
    if (!mr) return;
    hki_ib_fifo_grant(&k->fifo, (hki_ib_window){.fingerprint = fingerprint,
                                                .address = (uintptr_t)place,
                                                .bytes = bytes + ahead,
                                                .rkey = mr->rkey});
}

static bool unexpect(hki_port *port, uint32_t peer, uint64_t fingerprint)
{
    const hki_ib_connection *k = connection_of(port, peer);
    return !k || !k->fifo.receive_window.bytes || k->fifo.receive_window.fingerprint != fingerprint;
}

static hki_go peek(hki_port *port, uint32_t peer, hki_msg *out)
{
    hki_ib_connection *k = connection_of(port, peer);
    if (!k) return HKI_NOT_YET;
    const hki_msg *m = hki_ib_fifo_peek(&k->fifo);
    /* A request for a grant that arrives now is left to the next `expect`. */
    if (!m && hki_ib_connection_progress(k) && k->fifo.arrived > k->fifo.released)
        m = hki_ib_fifo_peek(&k->fifo);
    if (!m) return HKI_NOT_YET;
    *out = *m;
    return HKI_GO;
}

static void release(hki_port *port, uint32_t peer)
{
    hki_ib_fifo *f = &connection_of(port, peer)->fifo;
    port->stats.messages_received++;
    port->stats.bytes_received += f->inbound[f->released % f->credits].bytes;
    hki_ib_fifo_release(f);
}

static void close_endpoint(hki_port *port) {} /* it is part of its communicator */

hki_port *hki_ib_endpoint_open(void *comm, uint32_t channel)
{
    static const hki_port_ops ops = {.reserve = reserve,
                                     .commit = commit,
                                     .settled = settled,
                                     .lendable = lendable,
                                     .peek = peek,
                                     .expect = expect,
                                     .unexpect = unexpect,
                                     .release = release,
                                     .unread = unread,
                                     .close = close_endpoint};
    hki_ib_comm *c = comm;
    c->endpoints[channel] = (hki_ib_endpoint){.port = {.ops = &ops,
                                                       .ranks = c->shape.ranks,
                                                       .rank = c->shape.rank,
                                                       .slot_bytes = c->shape.slot_bytes,
                                                       .per_peer_bytes = c->shape.slot_bytes},
                                              .comm = c,
                                              .channel = channel};
    return &c->endpoints[channel].port;
}
