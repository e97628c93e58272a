/* SPDX-License-Identifier: Apache-2.0
 * The functions of a port over TCP. Messages are written to one ring for each link, and read ahead
 * into another. */
#include "net/tcp/tcp_link.h"

#include "os/os.h"

#include <string.h>

#define LENT 16384 /* bytes from which a payload is worth lending */

#define MANY 65536 /* bytes from which a message may open another socket */
#define LENDS 64
#define IN_A_TURN ((size_t)16 << 20)

typedef struct hki_tcp_port {
    hki_port port;
    hki_tcp_comm *comm;
    uint32_t channel;
    bool eager;             /* looks at the awaited socket itself, at each peek */
    bool held;              /* small messages wait for those that follow */
    uint32_t *sent, *taken; /* by rank: numbers of messages */
    uint64_t mark;          /* of the last message that lent its payload */
    uint32_t unsent[LENDS]; /* by mark % LENDS: links on which it has not left yet */
    uint64_t turn;          /* hki_tcp.turns, and what this port has moved since */
    size_t in_turn;
} hki_tcp_port_t;

static hki_link *dialed(const hki_tcp_port_t *p, uint32_t peer, uint32_t k)
{
    return p->comm->out[hki_tcp_at(p->comm, p->channel, peer, k)];
}
static hki_link *accepted(const hki_tcp_port_t *p, uint32_t peer, uint32_t k)
{
    return p->comm->in[hki_tcp_at(p->comm, p->channel, peer, k)];
}

/* Of the sockets there are, the one with the least to do; another one if all are busy and the
 * message is large. */
static hki_link *least_busy(hki_tcp_port_t *p, uint32_t peer, size_t bytes)
{
    hki_link *best = NULL;
    for (uint32_t k = 0; k < p->comm->sockets; k++) {
        hki_link *l = dialed(p, peer, k);
        if (!l && (k == 0 || (bytes >= MANY && best->q_used)))
            l = hki_tcp_dial_rank(p->comm, peer, p->channel, k);
        if (!l) break;
        if (!best || (l->state == HKI_UP && l->q_used < best->q_used)) best = l;
        if (!best->q_used) break;
    }
    return best;
}

/* The link that a message goes out on. Until a message has come on an accepted link, its dialer may
 * still abandon it, with all that was written to it. */
static hki_link *route(hki_tcp_port_t *p, uint32_t peer, size_t bytes)
{
    hki_link *in = p->port.rank > peer && bytes <= HKI_BACKWARD ? accepted(p, peer, 0) : NULL;
    if (in && in->used && in->state == HKI_UP && bytes <= in->queue_room) return in;
    return least_busy(p, peer, bytes);
}

static uint32_t tail(const hki_tcp_port_t *p, const hki_link *l)
{
    return (l->q_first + l->q_used) % p->comm->shape.slots;
}
static uint8_t *tail_at(const hki_tcp_port_t *p, hki_link *l)
{
    return l->queue + tail(p, l) * (HKI_FRAME_HEAD + l->queue_room);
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
        if (p->held && l && l->q_used == p->comm->shape.slots) hki_link_write(l);
        if (!l || l->q_used == p->comm->shape.slots ||
            !hki_link_writable(l)) /* a broken link is reported by the check */
        {
            port->holder = o->peers[i];
            return HKI_NOT_YET;
        }
        if (!lent) places->at[i] = tail_at(p, l) + HKI_FRAME_HEAD;
    }
    places->n = places->cached = lent ? 0 : o->n;
    return HKI_GO;
}

static uint64_t commit(hki_port *port, const hki_outgoing *o)
{
    hki_tcp_port_t *p = (hki_tcp_port_t *)port;
    hki_frame f = {.kind = HKI_FRAME_DATA,
                   .bytes = (uint32_t)o->bytes,
                   .fingerprint = o->fingerprint};
    HKI_DEBUG_ASSERT(!port->status);
    const bool lent = lends(p, o);
    uint32_t *unsent = lent ? &p->unsent[++p->mark % LENDS] : NULL;
    if (lent) *unsent = o->n;
    p->comm->tcp->callbacks.describe(p->comm, &f);
    for (uint32_t i = 0; i < o->n; i++) {
        hki_link *l = route(p, o->peers[i], o->bytes);
        HKI_DEBUG_ASSERT(l && l->q_used < p->comm->shape.slots); /* there was a reserve */
        f.extra = ++p->sent[o->peers[i]];
        hki_frame_pack(&f, tail_at(p, l));
        l->parcels[tail(p, l)] = (hki_parcel){o->bytes, lent ? o->lent : NULL, unsent};
        l->q_used++;
        if (!p->held && (l->q_used == 1 || !l->want_out)) hki_link_write(l);
    }
    port->stats.messages_sent += o->n;
    port->stats.bytes_sent += o->n * o->bytes;
    p->in_turn += o->n * o->bytes;
    return lent && *unsent ? p->mark : 0;
}

static uint32_t waiting_on(const hki_link *l)
{
    return l && hki_link_writable(l) ? l->q_used : 0;
}

static uint32_t unread(hki_port *port, uint32_t peer)
{
    const hki_tcp_port_t *p = (hki_tcp_port_t *)port;
    if (HKI_UNLIKELY(hki_tcp_is_abandoned(p->comm, p->channel, peer))) return 0;
    uint32_t n = waiting_on(accepted(p, peer, 0));
    for (uint32_t k = 0; k < HKI_SOCKETS; k++)
        n += waiting_on(dialed(p, peer, k));
    return n;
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

/* Is the next message of the lane the oldest complete one of this link? */
static bool next_on(const hki_tcp_port_t *p, uint32_t peer, const hki_link *l)
{
    return l && l->complete && l->frame[l->first].extra == p->taken[peer] + 1;
}

static hki_link *holding(const hki_tcp_port_t *p, uint32_t peer)
{
    for (uint32_t k = 0; k < HKI_SOCKETS; k++)
        if (next_on(p, peer, accepted(p, peer, k))) return accepted(p, peer, k);
    return next_on(p, peer, dialed(p, peer, 0)) ? dialed(p, peer, 0) : NULL;
}

static bool read_some(hki_link *l)
{
    return l && l->state == HKI_UP && l->complete < HKI_READ_AHEAD && hki_link_read(l);
}

/* A higher rank's messages come on either socket: the one that had the last is read first. */
static hki_link *look(const hki_tcp_port_t *p, uint32_t peer)
{
    hki_link *back = peer > p->port.rank ? dialed(p, peer, 0) : NULL;
    const bool back_first = back && back->had_last;
    if (back_first && read_some(back) && next_on(p, peer, back)) return back;
    for (uint32_t k = 0; k < HKI_SOCKETS; k++)
        if (read_some(accepted(p, peer, k)) && next_on(p, peer, accepted(p, peer, k)))
            return accepted(p, peer, k);
    if (!back_first) read_some(back);
    return holding(p, peer);
}

static hki_go peek(hki_port *port, uint32_t peer, hki_msg *m)
{
    hki_tcp_port_t *p = (hki_tcp_port_t *)port;
    if (is_others_turn(p)) return HKI_NOT_YET;
    hki_link *l = holding(p, peer);
    if (!l && p->eager) l = look(p, peer);
    if (!l) return HKI_NOT_YET;
    m->placed = l->place[l->first] != NULL;
    m->data = m->placed ? l->place[l->first] : l->read_ahead + l->first * l->ahead_room;
    m->bytes = l->frame[l->first].bytes;
    m->fingerprint = l->frame[l->first].fingerprint;
    m->mask = UINT64_MAX;
    return HKI_GO;
}

static void expect(hki_port *port, uint32_t peer, void *place, size_t bytes, size_t ahead,
                   uint64_t fingerprint)
{
    hki_tcp_port_t *p = (hki_tcp_port_t *)port;
    hki_expected *e = &p->comm->expected[p->channel * port->ranks + peer];
    if (e->taken) return;
    *e = (hki_expected){place, bytes, fingerprint, p->taken[peer] + 1, false};
}

static void release(hki_port *port, uint32_t peer)
{
    hki_tcp_port_t *p = (hki_tcp_port_t *)port;
    hki_link *l = holding(p, peer);
    HKI_DEBUG_ASSERT(l); /* there was a peek */
    hki_expected *e = &p->comm->expected[p->channel * port->ranks + peer];
    p->taken[peer]++;
    if (dialed(p, peer, 0)) dialed(p, peer, 0)->had_last = l->out;
    p->comm->others[peer].moved = true;
    /* If this is not the message that is stored at its place, another one of the same number is.
     * The memory there will soon be its owner's again. */
    if (HKI_UNLIKELY(e->taken && !l->place[l->first])) hki_port_break(port, HK_CORRUPT, peer);
    e->place = NULL;
    e->taken = false;
    port->stats.messages_received++;
    port->stats.bytes_received += l->frame[l->first].bytes;
    p->in_turn += l->frame[l->first].bytes;
    const bool was_full = l->complete == HKI_READ_AHEAD;
    l->first = (l->first + 1) % HKI_READ_AHEAD;
    l->complete--;
    if (was_full) hki_link_read(l); /* what waited in the inbox or the socket */
}

static void hold(hki_port *port, bool more)
{
    hki_tcp_port_t *p = (hki_tcp_port_t *)port;
    p->held = more;
    for (uint32_t i = 0; !more && i < port->ranks * p->comm->sockets; i++) {
        hki_link *out = dialed(p, i / p->comm->sockets, i % p->comm->sockets),
                 *in = accepted(p, i / p->comm->sockets, i % p->comm->sockets);
        if (out && out->q_used) hki_link_write(out);
        if (in && in->q_used) hki_link_write(in);
    }
}

static void drop(hki_port *port, uint32_t peer)
{
    const hki_tcp_port_t *p = (hki_tcp_port_t *)port;
    hki_tcp_drop(p->comm, p->channel, peer);
}

static void close_port(hki_port *port)
{
    hki_free(((hki_tcp_port_t *)port)->sent);
    hki_free(port);
}

static const hki_port_ops ops = {reserve, NULL,    commit, settled,    lendable, peek, NULL,
                                 expect,  release, unread, close_port, hold,     drop, NULL};

hki_port *hki_tcp_port(void *context, uint32_t channel)
{
    hki_tcp_comm *c = context;
    HKI_ASSERT(channel < c->shape.channels);
    hki_tcp_port_t *p = hki_alloc(sizeof *p);
    if (!p) return NULL;
    p->port = (hki_port){.ops = &ops,
                         .ranks = c->shape.ranks,
                         .rank = c->shape.rank,
                         .slot_bytes = c->shape.slot_bytes,
                         .per_peer_bytes = c->shape.slot_bytes};
    p->comm = c;
    p->channel = channel;
    p->eager = c->shape.ranks <= 4 && !c->shape.oversubscribed;
    p->sent = hki_alloc(2 * c->shape.ranks * sizeof *p->sent);
    if (!p->sent) {
        hki_free(p);
        return NULL;
    }
    p->taken = p->sent + c->shape.ranks;
    return &p->port;
}
