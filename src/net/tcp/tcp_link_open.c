/* SPDX-License-Identifier: Apache-2.0
 * Opens a link to another rank with a dialer, and decides what its refusals mean. */
#include "net/tcp/tcp_address.h"

#include "net/tcp/tcp_acceptor.h"
#include "net/tcp/tcp_reverse.h"
#include "os/os.h"

#include <errno.h>

#define REFUSALS 5 /* in a row, until this rank believes them */
/* An address that has worked is retried for this long, because a connection never moves back. */
#define OUTAGE_US 60000000
#define YIELD_US 1000000   /* after which a rank dials after all */
#define ANSWER_US 30000000 /* the peer accepts when it next is inside the library */

/* Has a link reached the peer before? Then the next address is the same one. */
static bool dial_known(hki_link *l)
{
    const uint32_t known = hki_link_peer(l)->address;
    if (known) l->dialer.next = known - 1;
    return known > 0;
}

/* Tries the next of the peer's addresses, in turn, for as long as somebody waits, and first the one
 * by which a link has reached it before. On one machine loopback is enough. Who answers tells
 * whether it is the one. */
static void dial_address(hki_link *l)
{
    const hki_address_list list = hki_link_addresses(l);
    const uint32_t known = hki_link_working_address(l);
    const bool stays = known && !l->refused && hki_now_us() < l->created_us + OUTAGE_US;
    if (l->state == HKI_CLOSED) dial_known(l);
    if (stays) l->dialer.next = known - 1;
    for (uint32_t left = stays ? 1 : hki_max(list.n, 1); left && l->fd < 0; left--)
        l->fd = hki_dialer_next(&l->dialer, &list);
}

void hki_tcp_dial_next(hki_link *l)
{
    HKI_ASSERT(l->out && l->comm && l->fd < 0);
    l->is_reverse = hki_reverse_is_offered(l->tcp, l->hello.token);
    if (l->is_reverse)
        l->fd = hki_dialer_adopt(&l->dialer, hki_reverse_take(l));
    else
        dial_address(l);
    if (l->is_reverse && l->fd == -ECONNREFUSED) {
        l->state = HKI_CLOSED;
        l->refused = REFUSALS;
        return hki_link_notify(l, HKI_LINK_REFUSED);
    }
    if (l->q_used && hki_no_descriptor(l->fd)) hki_tcp_starved(l->comm);
    l->since_us = hki_now_us();
    l->state = HKI_DIALING;
    l->want_in = false;
    l->want_out = true;
    l->reply_bytes = l->notes_bytes = l->notes_sent = 0;
    if (hki_link_is_control(l)) l->inbox_first = l->inbox_bytes = 0;
    l->told_end = false;
    l->sent_uid = 0;
    l->group = (hki_group_address){0};
    if (l->fd >= 0 && hki_epoll_add(l->tcp->epoll, l->fd, false, true, (uint64_t)(uintptr_t)l))
        hki_link_broke(l);
}

/* Returns whether the hello opens the same shared link from its other end. */
static bool is_opposite(const hki_link *l, const hki_hello *h)
{
    return h->uid == l->hello.uid && h->key == l->hello.key && h->from == l->hello.to &&
           h->to == l->hello.from && h->channel == l->channel && !h->index;
}

static void yield(hki_link *l)
{
    if (l->fd >= 0 && !l->is_reverse) { /* that address has not failed */
        l->dialer.next--;
        l->dialer.attempts--;
    }
    hki_link_broke(l);
    l->yields_until_us = l->created_us = hki_now_us() + YIELD_US;
}

/* Delays the dial of a shared link if the peer has begun a handshake for it. */
static bool yield_to_pending(hki_link *l)
{
    const hki_acceptor *door = l->tcp->door;
    for (const hki_pending *p = door->pending; door->n && p < door->pending + door->used; p++) {
        hki_hello h;
        if (!p->is_credible || !hki_hello_parse(p->first, &h) || !is_opposite(l, &h)) continue;
        yield(l);
        return true;
    }
    return false;
}

/* The lower rank keeps a dial that the higher one may have heard, so one of the two goes on. */
void hki_tcp_yield_to(const hki_tcp *t, const hki_hello *h)
{
    for (const hki_tcp_comm *c = t->comms; c; c = c->next) {
        if (c->shape.uid != h->uid || h->from >= c->shape.ranks) continue;
        hki_link *own = c->out[hki_tcp_at(c, hki_tcp_shared(c), h->from, 0)];
        if (own && own->is_shared && !own->was_offered && !own->yields_until_us &&
            is_opposite(own, h) && (!own->hello.serial || h->from < h->to))
            yield(own);
    }
}

hki_link *hki_tcp_dial_rank(hki_tcp_comm *c, uint32_t peer, uint32_t channel, uint32_t index)
{
    HKI_ASSERT(peer < c->shape.ranks && channel <= hki_tcp_workers(c) && index < HKI_LINK_INDEXES);
    hki_link **at = &c->out[hki_tcp_at(c, channel, peer, index)];
    if (*at) return *at;
    hki_link *l = hki_link_alloc(c->tcp);
    if (!l) return NULL;
    l->out = true;
    l->dialer = (hki_dialer){.connect_us = HKI_CONNECT_US, .answer_us = ANSWER_US};
    l->created_us = hki_now_us();
    l->peer = peer;
    l->channel = channel;
    l->index = index;
    l->hello = (hki_hello){.uid = c->shape.uid,
                           .token = c->peers[peer]->token,
                           .from = c->shape.rank,
                           .to = peer,
                           .key = c->job ? c->job->name : 0,
                           .channel = channel,
                           .index = index};
    if (!hki_link_attach(l, c)) {
        hki_link_free(l);
        *at = NULL;
        return *at;
    }
    dial_known(l);
    if (l->is_shared && yield_to_pending(l)) return l;
    if (l->is_shared && hki_tunnel_open(l))
        hki_link_greet(l, 0);
    else
        hki_tcp_dial_next(l);
    return l;
}

/* A refused connection means that nobody listens there any more: the process has gone, or has left.
 * Unless it was reached there before, all its addresses must say so. */
static void on_unreachable(hki_link *l, int error)
{
    hki_link_broke(l);
    const bool refused = error == ECONNREFUSED, known = refused && dial_known(l);
    const uint32_t all = known ? 0 : 1 + hki_link_addresses(l).n;
    if (!refused) l->refused = 0;
    if (!refused || ++l->refused < hki_max(REFUSALS, all)) return hki_tcp_dial_next(l);
    if (!l->extra && !hki_link_peer(l)->refusals_are_final && !hki_link_peer(l)->exits)
        return hki_link_notify(l, HKI_LINK_REJECTED);
    l->state = HKI_CLOSED;
    /* A firewall that limits connections may refuse only the optional ones. */
    if (!l->extra || l->q_used || l->written) hki_link_notify(l, HKI_LINK_REFUSED);
}

bool hki_tcp_advance_dial(hki_link *l)
{
    HKI_ASSERT(l->state == HKI_DIALING || l->state == HKI_PROVING);
    hki_hello hello = l->hello;
    hello.waiting = l->q_used;
    hello.sent = l->written;
    hello.received = l->arrived;
    hello.serial++;
    const hki_connect_request request = hki_rank_request(&hello, l->comm->job);
    const hki_connect_state state = hki_dialer_advance(&l->dialer, l->fd, &request,
                                                       request.cipher ? &l->seal : NULL);
    if (state == HKI_CONNECT_PENDING) return false;
    if (state == HKI_CONNECT_AUTHENTICATING && l->state == HKI_PROVING) return false;
    if (state == HKI_CONNECT_UNREACHABLE) {
        on_unreachable(l, l->dialer.error);
        return true;
    }
    if (l->state == HKI_DIALING) {
        hki_dialer_record_error(&l->dialer, EPROTO); /* until the welcome */
        l->refused = 0;                     /* it may have no time, or no descriptor, to answer */
        hki_link_peer(l)->refusals_are_final |= !l->is_reverse;
        l->hello = hello;
        l->since_us = hki_now_us();
        l->state = HKI_PROVING;
    }
    if (l->dialer.answered) hki_link_notify(l, HKI_LINK_ANSWERED);
    if (state != HKI_CONNECT_AUTHENTICATING) l->was_rejected = state == HKI_CONNECT_REJECTED;
    /* Somebody else, or it had no time: it is dialed again. */
    if (state == HKI_CONNECT_REJECTED) hki_link_broke(l);
    if (state == HKI_CONNECT_DONE) {
        l->state = HKI_GREETING;
        l->was_offered = true;
        hki_link_notify(l, HKI_LINK_GREETED);
    }
    hki_link_watch(l);
    return true;
}
