/* SPDX-License-Identifier: Apache-2.0 */
#include "net/tcp/tcp_shared.h"

#include "net/tcp/tcp_acceptor.h"
#include "os/os.h"

#define CREDITS_DUE (HKI_SHARED_CREDITS / 2)
#define YIELD_US 1000000 /* after which a rank dials after all */

/* Returns whether the hello opens the same shared link from its other end. */
static bool is_opposite(const hki_link *l, const hki_hello *h)
{
    return h->uid == l->hello.uid && h->key == l->hello.key && h->from == l->hello.to &&
           h->to == l->hello.from && h->channel == l->channel && !h->index;
}

static void yield(hki_link *l)
{
    hki_link_broke(l);
    l->yields_until_us = l->created_us = hki_now_us() + YIELD_US;
}

bool hki_shared_yield(hki_link *l)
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
void hki_shared_on_hello(const hki_tcp *t, const hki_hello *h)
{
    for (const hki_tcp_comm *c = t->comms; c; c = c->next) {
        if (c->shape.uid != h->uid || h->from >= c->shape.ranks) continue;
        hki_link *own = c->out[hki_tcp_at(c, hki_tcp_shared(c), h->from, 0)];
        if (own && own->is_shared && !own->was_offered && !own->yields_until_us &&
            is_opposite(own, h) && (!own->hello.serial || h->from < h->to))
            yield(own);
    }
}

hki_link *hki_shared_route(hki_tcp_comm *c, uint32_t peer, const hki_link *own)
{
    hki_link *l = hki_shared_link(c, peer);
    if (HKI_UNLIKELY(!l)) l = hki_tcp_dial_rank(c, peer, hki_tcp_shared(c), 0);
    if (!l || (!l->out && l->state != HKI_UP)) return NULL; /* only its dialer can reopen it */
    /* Traffic in one direction is cheaper without CREDIT frames. */
    const bool is_one_way = l->unanswered >= 2 * HKI_SHARED_CREDITS;
    if (own && own->state == HKI_UP && (l->state != HKI_UP || is_one_way)) return NULL;
    if (HKI_LIKELY(hki_link_credits_used(l) < CREDITS_DUE)) return l;
    if (l->state == HKI_UP && !own && hki_link_credits_used(l) == HKI_SHARED_CREDITS)
        hki_link_read(l);
    /* If this process ends, a CREDIT frame resets its socket, which discards what is still there.
     */
    if (l->state == HKI_UP && hki_link_has_queued(l, hki_tcp_untransmitted(l->fd))) return NULL;
    return hki_link_credits_used(l) < HKI_SHARED_CREDITS ? l : NULL;
}

void hki_shared_prepare(hki_link *l, hki_frame *f, uint32_t channel)
{
    f->is_shared = true;
    f->channel = (uint8_t)channel;
    f->released = l->credits.reported = l->credits.released;
    l->credits.taken++;
    l->unanswered++;
    if (channel + 1 == l->comm->shape.channels)
        l->holds_p2p = true;
    else if (l->holds_p2p && l->state == HKI_UP && !hki_link_is_unacknowledged(l))
        l->holds_p2p = false;
}

void hki_shared_release(hki_link *l)
{
    if ((uint8_t)(++l->credits.released - l->credits.reported) < CREDITS_DUE) return;
    if (l->state != HKI_UP || l->goodbye || hki_link_peer(l)->exits) return;
    l->credits.reported = l->credits.released;
    hki_link_note(l, &(hki_frame){.kind = HKI_FRAME_CREDIT, .extra = l->credits.released}, NULL);
}
