/* SPDX-License-Identifier: Apache-2.0 */
#include "net/tcp/tcp_shared.h"

#include "os/os.h"

#define CREDITS_DUE (HKI_SHARED_CREDITS / 2)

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
