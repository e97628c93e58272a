/* SPDX-License-Identifier: Apache-2.0 */
#include "net/mux.h"

typedef struct mux_port {
    hki_port port;
    hki_port *local, *remote;
    bool *is_local;                   /* by rank */
    uint32_t *sorted;                 /* destinations of one message, local ones first */
    uint64_t last_local, last_remote; /* marks given by either; the one in the lowest bit of ours
                                         tells whose it is */
} mux_port;

static hki_port *via(mux_port *m, uint32_t peer)
{
    return m->is_local[peer] ? m->local : m->remote;
}

/* This rank waits. If it does so for another host, ranks of its own may need it all the same, to go
 * on with what it has lent them. */
static hki_go pass_on(mux_port *m, hki_port *from, hki_go go)
{
    if (go == HKI_NOT_YET && from == m->remote && m->last_local)
        m->local->ops->settled(m->local, m->last_local, true);
    if (go == HKI_BROKEN) hki_port_break(&m->port, from->status, from->culprit);
    if (go == HKI_NOT_YET) m->port.holder = from->holder;
    return go;
}

/* The local and the remote part of a message, as two. Only one that is all local may be put: its
 * peers keep their order. */
static void split(mux_port *m, const hki_outgoing *o, hki_outgoing *local, hki_outgoing *remote)
{
    uint32_t n = 0, f = o->n;
    for (uint32_t i = 0; i < o->n; i++)
        if (m->is_local[o->peers[i]]) m->sorted[n++] = o->peers[i];
    for (uint32_t i = o->n; i-- > 0;)
        if (!m->is_local[o->peers[i]]) m->sorted[--f] = o->peers[i];
    HKI_DEBUG_ASSERT(n == f);
    *local = *remote = *o;
    local->peers = m->sorted;
    local->n = n;
    remote->peers = m->sorted + n;
    remote->n = o->n - n;
    remote->posted = NULL;
    remote->ordinal = NULL;
    if (remote->n) local->ordinal = NULL;
    if (n && remote->n) local->lent = remote->lent = NULL; /* one mark cannot stand for two */
}

static hki_go reserve(hki_port *port, const hki_outgoing *o, hki_places *places)
{
    mux_port *m = (mux_port *)port;
    hki_outgoing local, remote;
    hki_places a = {.at = places->at}, b = {0};
    split(m, o, &local, &remote);
    hki_go go = HKI_GO;
    m->local->stores = port->stores;
    if (local.n) go = pass_on(m, m->local, m->local->ops->reserve(m->local, &local, &a));
    b.at = places->at + a.n;
    if (go == HKI_GO && remote.n)
        go = pass_on(m, m->remote, m->remote->ops->reserve(m->remote, &remote, &b));
    places->n = a.n + b.n;
    places->cached = remote.n ? places->n : a.cached;
    return go;
}

static uint64_t commit(hki_port *port, const hki_outgoing *o)
{
    mux_port *m = (mux_port *)port;
    hki_outgoing local, remote;
    HKI_DEBUG_ASSERT(!port->status);
    split(m, o, &local, &remote);
    uint64_t mark = 0;
    if (local.n && (mark = m->local->ops->commit(m->local, &local))) {
        m->last_local = mark;
        mark = mark << 1;
    }
    if (remote.n && (mark = m->remote->ops->commit(m->remote, &remote))) {
        m->last_remote = mark;
        mark = mark << 1 | 1;
    }
    return mark;
}

static bool settled_in(mux_port *m, hki_port *p, uint64_t mark, bool up_to)
{
    const bool done = p->ops->settled(p, mark, up_to);
    if (!done) m->port.holder = p->holder;
    return done;
}

static bool settled(hki_port *port, uint64_t mark, bool up_to)
{
    mux_port *m = (mux_port *)port;
    HKI_DEBUG_ASSERT(mark);
    if (!up_to) return settled_in(m, mark & 1 ? m->remote : m->local, mark >> 1, false);
    return (!m->last_local || settled_in(m, m->local, m->last_local, true)) &&
           (!m->last_remote || settled_in(m, m->remote, m->last_remote, true));
}

static bool lendable(hki_port *port, const void *memory, size_t bytes, bool fetched)
{
    const mux_port *m = (mux_port *)port;
    return (m->local->ops->lendable && m->local->ops->lendable(m->local, memory, bytes, fetched)) ||
           (m->remote->ops->lendable &&
            m->remote->ops->lendable(m->remote, memory, bytes, fetched));
}

static hki_go peek(hki_port *port, uint32_t peer, hki_msg *msg)
{
    mux_port *m = (mux_port *)port;
    hki_port *p = via(m, peer);
    return pass_on(m, p, p->ops->peek(p, peer, msg));
}

static void expect(hki_port *port, uint32_t peer, void *place, size_t bytes, size_t ahead,
                   uint64_t fingerprint)
{
    hki_port *p = via((mux_port *)port, peer);
    if (p->ops->expect) p->ops->expect(p, peer, place, bytes, ahead, fingerprint);
}

static bool unexpect(hki_port *port, uint32_t peer, uint64_t fingerprint)
{
    hki_port *p = via((mux_port *)port, peer);
    return p->ops->unexpect && p->ops->unexpect(p, peer, fingerprint);
}

static void release(hki_port *port, uint32_t peer)
{
    hki_port *p = via((mux_port *)port, peer);
    p->ops->release(p, peer);
    if (HKI_UNLIKELY(p->status)) hki_port_break(port, p->status, p->culprit);
}

static uint32_t unread(hki_port *port, uint32_t peer)
{
    hki_port *p = via((mux_port *)port, peer);
    return p->ops->unread(p, peer);
}

static void hold(hki_port *port, bool more)
{
    hki_port *remote = ((mux_port *)port)->remote;
    if (remote->ops->hold) remote->ops->hold(remote, more);
}

static bool progress(hki_port *port)
{
    hki_port *remote = ((mux_port *)port)->remote;
    return remote->ops->progress(remote);
}

static void close_port(hki_port *port) { hki_free(port); }

static const hki_port_ops ops = {.reserve = reserve,
                                 .commit = commit,
                                 .settled = settled,
                                 .lendable = lendable,
                                 .peek = peek,
                                 .expect = expect,
                                 .unexpect = unexpect,
                                 .release = release,
                                 .unread = unread,
                                 .close = close_port,
                                 .hold = hold,
                                 .progress = progress};

hki_port *hki_mux_port(hki_port *local, hki_port *remote, hki_peer *const *peers)
{
    HKI_ASSERT(local->ranks == remote->ranks && local->rank == remote->rank);
    mux_port *m = hki_alloc(sizeof *m + local->ranks * (sizeof *m->sorted + sizeof *m->is_local));
    if (!m) return NULL;
    m->port = (hki_port){.ops = &ops,
                         .ranks = local->ranks,
                         .rank = local->rank,
                         .slot_bytes = hki_min(local->slot_bytes, remote->slot_bytes)};
    m->local = local;
    m->remote = remote;
    m->sorted = (uint32_t *)(m + 1);
    m->is_local = (bool *)(m->sorted + local->ranks);
    for (uint32_t r = 0; r < local->ranks; r++)
        m->is_local[r] = peers[r]->group == peers[local->rank]->group;
    return &m->port;
}
