/* SPDX-License-Identifier: Apache-2.0
 * Answers the hello of an accepted link: attaches it to its communicator, parks it or refuses. */
#include "net/tcp/tcp_address.h"

#include "net/tcp/tcp_reopen.h"

/* Links that wait for their communicator to come into being. */
#define PARKED 1024

static hki_tcp_comm *find(hki_tcp *t, uint64_t uid, uint32_t rank)
{
    hki_tcp_comm *c = t->comms;
    while (c && !(c->shape.uid == uid && c->shape.rank == rank))
        c = c->next;
    return c;
}

/* Out of its communicator's table, it is freed by the next sweep. */
static void give_up(hki_link **at)
{
    hki_link *l = *at;
    *at = NULL;
    hki_tunnel_withdraw(l);
    l->comm = NULL;
    hki_link_broke(l);
    l->state = HKI_CLOSED;
}

static bool reopen(hki_link *old, hki_link *accepted)
{
    hki_link_reset(old); /* if it is still up, the end has reached only the dialer */
    if (hki_reopen_accept(old, accepted)) return true;
    hki_link_fail(old);
    return false;
}

/* Two ranks may dial their shared link at once. The lower rank's stays, unless it is too late. */
static bool is_redundant(const hki_link *accepted, const hki_tcp_comm *c)
{
    if (c == c->control || accepted->channel != hki_tcp_shared(c)) return false;
    const hki_link *own = c->out[hki_tcp_at(c, accepted->channel, accepted->peer, 0)];
    return own && (own->up_serial || (own->was_offered && c->shape.rank < accepted->peer));
}

/* Moves the queue of a dialed link that has never been up to the accepted one. */
static void replace_dialed(hki_link *l)
{
    hki_link **at = &l->comm->out[hki_tcp_at(l->comm, l->channel, l->peer, 0)], *own = *at;
    if (!own) return;
    uint8_t *queue = l->queue;
    hki_parcel *parcels = l->parcels;
    l->queue = own->queue;
    l->parcels = own->parcels;
    l->q_used = own->q_used;
    l->credits = own->credits;
    l->holds_p2p = own->holds_p2p;
    own->queue = queue;
    own->parcels = parcels;
    own->q_used = 0;
    give_up(at);
}

/* Only the first attempt of a shared link is a tunnel. */
static bool can_be_tunnel(const hki_hello *h, const hki_tcp_comm *c)
{
    return c != c->control && h->channel == hki_tcp_shared(c) && !h->index &&
           !c->in[hki_tcp_at(c, h->channel, h->from, 0)];
}

void hki_link_welcome(hki_link *l, hki_tcp_comm *c)
{
    const hki_hello *h = &l->hello;
    HKI_ASSERT(!l->out && !l->comm && (l->state == HKI_GREETING || l->state == HKI_PARKED));
    const uint64_t key = c->job ? c->job->name : 0;
    const bool sane = h->key == key && h->from < c->shape.ranks && h->from != c->shape.rank &&
                      h->channel <= hki_tcp_shared(c) + c->shape.has_workers &&
                      h->index < HKI_LINK_INDEXES && (!l->carrier || can_be_tunnel(h, c));
    hki_link **at = sane ? &c->in[hki_tcp_at(c, h->channel, h->from, h->index)] : NULL;
    const bool reopens = sane && *at && c != c->control &&
                         (hki_link_has_messages(*at) || h->sent || h->received);
    if (sane && *at && !reopens) give_up(at); /* its dialer has given up the attempt before */
    l->peer = h->from;
    l->channel = h->channel;
    l->index = h->index;
    hki_link_unpark(l);
    l->state = HKI_GREETING;
    if (reopens ? !reopen(*at, l) : !sane || is_redundant(l, c) || !hki_link_attach(l, c)) {
        hki_link_greet(l, 2);
        hki_link_broke(l);
        return;
    }
    if (reopens) l = *at;
    if (l->is_shared) replace_dialed(l);
    l->is_tentative = !l->used && !(c->job && c->job->name); /* see is_overdue */
    if (!l->carrier) hki_tcp_tune(l->fd, 0);
    hki_link_greet(l, 1);
    if (l->fd < 0) return;
    hki_link_on_up(l);
    if (!l->carrier) hki_link_record_source(l);
    hki_link_notify(l, HKI_LINK_GREETED);
    hki_link_write(l);
}

/* The next one that connects needs the descriptor of this link. Its rank hears that this process
 * lives, and will try again, unless the communicator has ended here. */
static void turn_away(hki_link *l, hki_tcp_comm *c)
{
    if (c && !c->failed) {
        if (l->hello.waiting) hki_tcp_starved(c);
        hki_link_greet(l, 3);
    } else {
        l->tcp->callbacks.reply_ended(l, c);
    }
    hki_link_broke(l);
}

void hki_link_on_hello(hki_link *l)
{
    hki_tcp *t = l->tcp;
    hki_tcp_comm *c = find(t, l->hello.uid, l->hello.to);
    if (l->spared) {
        turn_away(l, c);
    } else if (c) {
        hki_link_welcome(l, c);
    } else if (!t->callbacks.reply_ended(l, NULL) && t->parked < PARKED) {
        l->state = HKI_PARKED;
        l->since_us = hki_now_us();
        t->parked++;
        if (!l->carrier) hki_epoll_mod(t->epoll, l->fd, false, false, (uint64_t)(uintptr_t)l);
        l->want_in = l->want_out = false;
    }
}
