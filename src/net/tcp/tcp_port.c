/* SPDX-License-Identifier: Apache-2.0
 * The functions of a port over TCP. Messages are written to one ring for each link, and read ahead
 * into another. */
#include "net/tcp/tcp_stripe.h"

#include "net/tcp/tcp_lossless.h"
#include "net/tcp/tcp_shared.h"
#include "os/os.h"

#include <poll.h>
#include <string.h>

#define LENT 16384 /* bytes from which a payload is worth lending */

#define LENDS 64
#define IN_A_TURN ((size_t)16 << 20)

typedef struct hki_tcp_port {
    hki_port port;
    hki_tcp_comm *comm;
    uint32_t channel, worker; /* see hki_tcp_workers */
    uint32_t fifos;           /* its first entry of `expected` and `assemblies` */
    bool is_worker;
    bool eager;             /* looks at the awaited socket itself, at each peek */
    bool held;              /* small messages wait for those that follow */
    uint32_t *sent, *taken; /* by rank: numbers of messages */
    hki_link **reserved;    /* by rank: the link that has the payload. It may break meanwhile */
    uint64_t mark;          /* of the last message that lent its payload */
    uint32_t unsent[LENDS]; /* by mark % LENDS: links on which it has not left yet */
    uint64_t turn;          /* hki_tcp.turns, and what this port has moved since */
    size_t in_turn;
} hki_tcp_port_t;

static hki_link *dialed(const hki_tcp_port_t *p, uint32_t peer, uint32_t k)
{
    return p->comm->out[hki_tcp_at(p->comm, p->channel, peer, p->worker + k)];
}
static hki_link *accepted(const hki_tcp_port_t *p, uint32_t peer, uint32_t k)
{
    return p->comm->in[hki_tcp_at(p->comm, p->channel, peer, p->worker + k)];
}

static uint32_t streams(const hki_tcp_port_t *p) { return p->is_worker ? 1 : p->comm->sockets; }

static bool is_striped(const hki_tcp_port_t *p, size_t bytes)
{
    return hki_is_striped(p->comm, bytes) && !p->is_worker;
}

static bool is_usual(const hki_tcp_comm *c, uint32_t channel)
{
    return channel != HKI_OVERTAKING_CHANNEL || channel + 1 == c->shape.channels;
}

/* A connection takes three round trips. So with a high latency, the first link of a channel opens
 * those of the others too, while there are descriptors to spare. */
static hki_link *dial_first(const hki_tcp_port_t *p, uint32_t peer)
{
    hki_tcp_comm *c = p->comm;
    hki_link *l = hki_tcp_dial_rank(c, peer, p->channel, 0);
    for (uint32_t channel = 0; l && c->shape.latency_ns && channel < c->shape.channels; channel++)
        if (is_usual(c, channel) && hki_tcp_has_spare_descriptors())
            hki_tcp_dial_rank(c, peer, channel, 0);
    return l;
}

static hki_link *shared(const hki_tcp_port_t *p, uint32_t peer)
{
    return p->is_worker ? NULL : hki_shared_link(p->comm, peer);
}

/* The link that a message goes out on. */
static hki_link *route(hki_tcp_port_t *p, uint32_t peer, size_t bytes)
{
    hki_link *own = dialed(p, peer, 0);
    if (p->is_worker) return own;
    hki_link *l = bytes <= HKI_SHARED_BYTES ? hki_shared_route(p->comm, peer, own) : NULL;
    return l ? l : own ? own : dial_first(p, peer);
}

static bool lends(const hki_tcp_port_t *p, const hki_outgoing *o)
{
    return o->lent && o->bytes >= LENT && p->unsent[(p->mark + 1) % LENDS] == 0;
}

/* Has it moved so much that the process must look at its other connections first? While data comes
 * without end, nobody else would get an answer, and this rank would be taken for stopped. */
static bool is_others_turn(hki_tcp_port_t *p)
{
    if (p->turn != p->comm->tcp->turns) {
        p->turn = p->comm->tcp->turns;
        p->in_turn = 0;
    }
    return p->in_turn >= IN_A_TURN;
}

static hki_go reserve(hki_port *port, const hki_outgoing *o, hki_places *places)
{
    hki_tcp_port_t *p = (hki_tcp_port_t *)port;
    HKI_ASSERT(o->bytes <= port->slot_bytes);
    const bool lent = lends(p, o);
    port->holder = o->peers[0];
    if (is_others_turn(p)) return HKI_NOT_YET;
    for (uint32_t i = 0; i < o->n; i++) {
        hki_link *l = route(p, o->peers[i], o->bytes);
        if (p->held && l && l->q_used == l->slots) hki_link_write(l);
        if (!l || l->q_used == l->slots ||
            (is_striped(p, o->bytes) && !hki_stripe_connect(l, o->bytes)) ||
            !hki_link_writable(l)) /* a broken link is reported by the check */
        {
            port->holder = o->peers[i];
            return HKI_NOT_YET;
        }
        p->reserved[o->peers[i]] = l;
        if (!l->q_used) l->q_first = 0; /* that slot is in the cache */
        if (!lent) places->at[i] = hki_link_next_payload(l);
    }
    places->n = places->cached = lent ? 0 : o->n;
    return HKI_GO;
}

/* Compresses the message once for all its peers. Returns its new length, or 0. */
static size_t compress(hki_tcp_port_t *p, const hki_outgoing *o)
{
    if (o->bytes < HKI_LOSSLESS_BYTES || !p->comm->lossless) return 0;
    const hki_link *first = dialed(p, o->peers[0], 0);
    const void *payload = lends(p, o) ? o->lent : hki_link_next_payload(first);
    const size_t bytes = hki_tcp_compress(first, payload, o->bytes, o->n);
    for (uint32_t i = 0; bytes && i < o->n; i++) {
        memcpy(hki_link_next_payload(dialed(p, o->peers[i], 0)),
               *hki_link_compressed(first, p->comm), bytes);
        p->port.saved_bytes += o->bytes - bytes;
    }
    return bytes;
}

static uint64_t commit(hki_port *port, const hki_outgoing *o)
{
    hki_tcp_port_t *p = (hki_tcp_port_t *)port;
    const size_t compressed = compress(p, o);
    hki_frame f = {.kind = HKI_FRAME_DATA,
                   .compressed = compressed,
                   .bytes = (uint32_t)(compressed ? compressed : o->bytes),
                   .fingerprint = o->fingerprint};
    HKI_DEBUG_ASSERT(!port->status);
    const bool lent = lends(p, o); /* if compressed too: its call ends when the kernel has it */
    uint32_t *unsent = lent ? &p->unsent[++p->mark % LENDS] : NULL;
    if (lent) *unsent = o->n;
    p->comm->tcp->callbacks.describe(p->comm, &f);
    const hki_parcel payload = {f.bytes, lent && !compressed ? o->lent : NULL, unsent};
    for (uint32_t i = 0; i < o->n; i++) {
        hki_link *l = p->reserved[o->peers[i]];
        HKI_DEBUG_ASSERT(l && l->q_used < l->slots); /* there was a reserve */
        if (is_striped(p, f.bytes)) {
            hki_stripe_send(l, f, payload, &p->sent[o->peers[i]]);
            continue;
        }
        hki_frame frame = f;
        frame.extra = ++p->sent[o->peers[i]];
        if (l->is_shared) hki_shared_prepare(l, &frame, p->channel);
        hki_link_enqueue(l, &frame, payload);
        if (!p->held && (l->q_used == 1 || !l->want_out)) hki_link_write(l);
    }
    port->stats.messages_sent += o->n;
    port->stats.bytes_sent += o->n * o->bytes;
    p->in_turn += o->n * o->bytes;
    return lent && *unsent ? p->mark : 0;
}

static uint32_t waiting_on(const hki_link *l)
{
    return l && hki_link_writable(l) && !hki_shared_is_abandoned(l) ? l->q_used : 0;
}

static uint32_t unread(hki_port *port, uint32_t peer)
{
    const hki_tcp_port_t *p = (hki_tcp_port_t *)port;
    if (HKI_UNLIKELY(hki_tcp_is_abandoned(p->comm, p->channel, peer))) return 0;
    uint32_t n = waiting_on(shared(p, peer));
    for (uint32_t k = 0; k < streams(p); k++)
        n += waiting_on(dialed(p, peer, k));
    return n;
}

static bool holds_data(const hki_link *l)
{
    return l && l->state == HKI_UP && !hki_shared_is_abandoned(l) &&
           hki_link_has_queued(l, hki_tcp_untransmitted(l->fd));
}

/* A socket that is closed with unread input, or gets input later, discards what it still holds. */
static bool transmitted(hki_port *port, uint32_t peer)
{
    const hki_tcp_port_t *p = (hki_tcp_port_t *)port;
    if (unread(port, peer) || holds_data(shared(p, peer))) return false;
    for (uint32_t k = 0; k < streams(p); k++)
        if (holds_data(dialed(p, peer, k))) return false;
    return true;
}

/* What was lent is settled once the kernel has it. */
static bool settled(hki_port *port, uint64_t mark, bool up_to)
{
    hki_tcp_port_t *p = (hki_tcp_port_t *)port;
    HKI_DEBUG_ASSERT(mark && mark <= p->mark);
    if (mark + LENDS <= p->mark) return true; /* its place has been taken since */
    const uint64_t first = up_to ? p->mark >= LENDS ? p->mark - LENDS + 1 : 1 : mark;
    for (uint64_t m = first; m <= mark; m++) {
        if (!p->unsent[m % LENDS]) continue;
        for (uint32_t r = 0; r < port->ranks; r++)
            if (unread(port, r)) port->holder = r;
        return false;
    }
    return true;
}

static bool lendable(hki_port *port, const void *memory, size_t bytes, bool fetched)
{
    return bytes >= LENT;
}

/* A complete frame on a link: its position among those, and its slot. */
typedef struct held_frame {
    hki_link *link; /* NULL: none */
    uint32_t position, slot;
} held_frame;

/* Returns the next frame of the FIFO if this link has it. */
static held_frame next_on(const hki_tcp_port_t *p, uint32_t peer, hki_link *l)
{
    for (uint32_t i = 0; l && i < l->complete; i++) {
        const hki_frame *f = &l->frame[l->order[i]];
        if (f->extra == p->taken[peer] + 1 && (!l->is_shared || f->channel == p->channel))
            return (held_frame){l, i, l->order[i]};
        if (!l->is_shared) break;
    }
    return (held_frame){0};
}

static held_frame holding(const hki_tcp_port_t *p, uint32_t peer)
{
    held_frame h = next_on(p, peer, shared(p, peer));
    for (uint32_t k = 0; !h.link && k < streams(p); k++)
        h = next_on(p, peer, accepted(p, peer, k));
    return h;
}

static bool read_some(hki_link *l)
{
    return l && l->state == HKI_UP && !hki_link_is_full(l) && hki_link_read(l);
}

/* Reads the sockets that the peer uses, first the one that had its last message. Every message
 * begins on stream 0. */
static held_frame look(const hki_tcp_port_t *p, uint32_t peer)
{
    hki_link *own = accepted(p, peer, 0), *small = shared(p, peer);
    const bool own_first = own && own->had_last;
    held_frame h = {0};
    if (read_some(own_first ? own : small)) h = holding(p, peer);
    if (!h.link && read_some(own_first ? small : own)) h = holding(p, peer);
    return h;
}

static held_frame next_frame(const hki_tcp_port_t *p, uint32_t peer)
{
    const held_frame h = holding(p, peer);
    return !h.link && p->eager ? look(p, peer) : h;
}

static void take_frame(hki_tcp_port_t *p, held_frame h)
{
    hki_link *l = h.link, *own = accepted(p, l->peer, 0);
    p->taken[l->peer]++;
    if (own) own->had_last = !l->is_shared;
    hki_link_release(l, h.position);
    if (l->is_shared) hki_shared_release(l);
}

static hki_assembly *assembly_of(const hki_tcp_port_t *p, uint32_t peer)
{
    return &p->comm->assemblies[p->fifos + peer];
}

static hki_go peek_assembled(hki_tcp_port_t *p, uint32_t peer, hki_msg *m)
{
    hki_assembly *a = assembly_of(p, peer);
    while (!a->complete) {
        const held_frame h = holding(p, peer);
        if (!h.link) return HKI_NOT_YET;
        if (!hki_stripe_append(a, &h.link->frame[h.slot], hki_link_payload(h.link, h.slot),
                               p->port.slot_bytes)) {
            hki_port_break(&p->port, HK_CORRUPT, peer);
            return HKI_BROKEN;
        }
        take_frame(p, h);
    }
    *m = (hki_msg){a->data, a->bytes, a->fingerprint, UINT64_MAX, false};
    return HKI_GO;
}

static hki_go peek(hki_port *port, uint32_t peer, hki_msg *m)
{
    hki_tcp_port_t *p = (hki_tcp_port_t *)port;
    if (is_others_turn(p)) return HKI_NOT_YET;
    if (assembly_of(p, peer)->bytes) return peek_assembled(p, peer, m);
    const held_frame h = next_frame(p, peer);
    if (!h.link) return HKI_NOT_YET;
    const hki_frame *f = &h.link->frame[h.slot];
    if (f->fragment || f->compressed) return peek_assembled(p, peer, m);
    m->placed = h.link->place[h.slot] != NULL;
    m->data = hki_link_payload(h.link, h.slot);
    m->bytes = f->bytes;
    m->fingerprint = f->fingerprint;
    m->mask = UINT64_MAX;
    return HKI_GO;
}

static void expect(hki_port *port, uint32_t peer, void *place, size_t bytes, size_t ahead,
                   uint64_t fingerprint)
{
    hki_tcp_port_t *p = (hki_tcp_port_t *)port;
    hki_expected *e = &p->comm->expected[p->fifos + peer];
    if (e->taken || assembly_of(p, peer)->bytes) return;
    *e = (hki_expected){place, bytes, fingerprint, p->taken[peer] + 1, false};
}

static bool unexpect(hki_port *port, uint32_t peer, uint64_t fingerprint)
{
    hki_tcp_port_t *p = (hki_tcp_port_t *)port;
    hki_expected *e = &p->comm->expected[p->fifos + peer];
    if (e->fingerprint != fingerprint) return true;
    if (e->taken || assembly_of(p, peer)->bytes) return false;
    e->place = NULL;
    return true;
}

static void release(hki_port *port, uint32_t peer)
{
    hki_tcp_port_t *p = (hki_tcp_port_t *)port;
    hki_assembly *a = assembly_of(p, peer);
    const held_frame h = a->complete ? (held_frame){0} : holding(p, peer);
    const hki_link *l = h.link;
    HKI_DEBUG_ASSERT(l || a->complete); /* there was a peek */
    hki_expected *e = &p->comm->expected[p->fifos + peer];
    atomic_store_explicit(&p->comm->others[peer].moved, true, memory_order_relaxed);
    /* If this is not the message that is stored at its place, another one of the same number is.
     * The memory there will soon be its owner's again. */
    if (HKI_UNLIKELY(e->taken && (!l || !l->place[h.slot]))) hki_port_break(port, HK_CORRUPT, peer);
    e->place = NULL;
    e->taken = false;
    port->stats.messages_received++;
    const size_t bytes = l ? l->frame[h.slot].bytes : a->bytes;
    port->stats.bytes_received += bytes;
    p->in_turn += bytes;
    if (l)
        take_frame(p, h);
    else
        *a = (hki_assembly){.data = a->data};
}

static void hold(hki_port *port, bool more)
{
    hki_tcp_port_t *p = (hki_tcp_port_t *)port;
    p->held = more;
    for (uint32_t i = 0; !more && i < port->ranks; i++) {
        hki_link *small = shared(p, i), *own = dialed(p, i, 0);
        if (small && small->q_used) hki_link_write(small);
        if (own && own->q_used) hki_link_write(own);
    }
}

static void drop(hki_port *port, uint32_t peer)
{
    const hki_tcp_port_t *p = (hki_tcp_port_t *)port;
    hki_tcp_drop(p->comm, p->channel, peer);
}

static hki_go dial(hki_tcp_comm *c, uint32_t peer, uint32_t channel, uint32_t index)
{
    const hki_link *l = c->out[hki_tcp_at(c, channel, peer, index)];
    if (!l && hki_tcp_has_spare_descriptors()) l = hki_tcp_dial_rank(c, peer, channel, index);
    if (!l || !hki_link_writable(l)) return HKI_BROKEN;
    return l->state == HKI_UP ? HKI_GO : HKI_NOT_YET;
}

/* The usual channels connect first, in case a firewall limits the number of connections. */
static hki_go connect_peer(hki_port *port, uint32_t peer)
{
    const hki_tcp_port_t *p = (hki_tcp_port_t *)port;
    size_t worst = HKI_GO;
    if (p->comm->tcp->rate) return HKI_BROKEN; /* the rate limit is not thread-safe */
    if (!hki_shared_link(p->comm, peer)) dial(p->comm, peer, hki_tcp_shared(p->comm), 0);
    if (!dialed(p, peer, 0)) worst = dial(p->comm->control, p->comm->peers[peer]->process, 0, 0);
    for (uint32_t channel = 0; channel < p->comm->shape.channels && !dialed(p, peer, 0); channel++)
        if (is_usual(p->comm, channel)) worst = hki_max(worst, dial(p->comm, peer, channel, 0));
    return worst ? (hki_go)worst : dial(p->comm, peer, p->channel, p->worker);
}

static bool progress(hki_port *port)
{
    hki_tcp_port_t *p = (hki_tcp_port_t *)port;
    bool moved = false;
    p->in_turn = 0;
    for (uint32_t i = 0; i < 2 * port->ranks;) {
        struct pollfd fds[64];
        hki_link *links[HKI_COUNT(fds)];
        nfds_t n = 0;
        for (; i < 2 * port->ranks && n < HKI_COUNT(fds); i++) {
            hki_link *l = (i % 2 ? accepted : dialed)(p, i / 2, 0);
            if (!l || l->state != HKI_UP) continue;
            l->is_polled = true;
            links[n] = l;
            fds[n++] = (struct pollfd){l->fd, l->want_in * POLLIN | l->want_out * POLLOUT, 0};
        }
        if (poll(fds, n, 0) <= 0) continue;
        for (nfds_t k = 0; k < n; k++) {
            if (fds[k].revents & ~POLLIN) moved |= hki_link_write(links[k]);
            if (fds[k].revents & ~POLLOUT) moved |= hki_link_read(links[k]);
        }
    }
    return moved;
}

static void close_port(hki_port *port) { hki_free(port); }

static const hki_port_ops ops = {reserve, NULL,   commit,      settled,      lendable,   peek,
                                 NULL,    expect, release,     unread,       close_port, hold,
                                 drop,    NULL,   transmitted, connect_peer, progress,   unexpect};

hki_port *hki_tcp_port(void *context, uint32_t channel)
{
    hki_tcp_comm *c = context;
    HKI_ASSERT(channel < c->shape.channels + c->shape.has_workers * HKI_WORKER_CHANNELS);
    hki_tcp_port_t *p = hki_alloc(sizeof *p +
                                  c->shape.ranks * (sizeof *p->reserved + 2 * sizeof *p->sent));
    if (!p) return NULL;
    p->port = (hki_port){.ops = &ops,
                         .ranks = c->shape.ranks,
                         .rank = c->shape.rank,
                         .slot_bytes = c->shape.slot_bytes,
                         .per_peer_bytes = c->shape.slot_bytes};
    p->comm = c;
    p->is_worker = channel >= c->shape.channels;
    p->channel = p->is_worker ? hki_tcp_workers(c) : channel;
    p->worker = p->is_worker ? channel - c->shape.channels : 0;
    p->fifos = (p->channel + p->worker) * c->shape.ranks;
    p->eager = c->shape.ranks <= 4 && !c->shape.oversubscribed && !p->is_worker;
    p->reserved = (hki_link **)(p + 1);
    p->sent = (uint32_t *)(p->reserved + c->shape.ranks);
    p->taken = p->sent + c->shape.ranks;
    return &p->port;
}
