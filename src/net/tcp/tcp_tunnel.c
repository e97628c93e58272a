/* SPDX-License-Identifier: Apache-2.0 */
#include "net/tcp/tcp_tunnel.h"

#include "net/tcp/tcp_link.h"

#define MAX_TUNNELS 4096 /* of a carrier; further links dial */
/* Of a carrier's notes. The tunnels leave HKI_NOTES of them to its own frames. */
#define ROOM_BYTES (HKI_FRAME_HEAD + HKI_TUNNEL_BYTES)

_Static_assert(ROOM_BYTES + HKI_FRAME_HEAD + sizeof(hki_failure_report) <= HKI_INBOX,
               "a frame fits into an inbox, behind an incomplete one");

static bool can_carry(const hki_link *l)
{
    return l && l->state == HKI_UP && !l->goodbye && !l->comm->failed;
}

void hki_tunnel_offer(hki_link *l)
{
    hki_remote_process *p = hki_link_peer(l);
    if (l->is_shared && !l->carrier && !can_carry(p->carrier)) p->carrier = l;
}

void hki_tunnel_withdraw(hki_link *l)
{
    if (l->comm && l->is_shared && hki_link_peer(l)->carrier == l) hki_link_peer(l)->carrier = NULL;
}

/* Returns whether the carrier can take another tunnel. */
static bool prepare(hki_link *carrier)
{
    if (carrier->notes == carrier->own_notes) {
        uint8_t *notes = hki_alloc_unset(HKI_NOTES + ROOM_BYTES);
        if (!notes) return false;
        carrier->notes = memcpy(notes, carrier->own_notes, carrier->notes_bytes);
        carrier->notes_room = HKI_NOTES + ROOM_BYTES;
    }
    return carrier->tunnels.count < MAX_TUNNELS;
}

void hki_tunnel_attach(hki_link *l, hki_link *carrier, uint64_t number)
{
    l->carrier = carrier;
    l->fd = carrier->fd;
    l->state = HKI_GREETING;
    l->tunnel_number = number;
    l->next_tunnel = carrier->tunnels.first;
    carrier->tunnels.first = l;
    carrier->tunnels.count++;
}

bool hki_tunnel_open(hki_link *l)
{
    hki_link *carrier = hki_link_peer(l)->carrier;
    if (!can_carry(carrier) || carrier->is_tentative || !prepare(carrier)) return false;
    hki_tunnel_attach(l, carrier, 0);
    hki_dialer_adopt(&l->dialer, l->fd);
    l->dialer.state = HKI_CONNECT_DONE;
    l->was_offered = true;
    l->hello.serial++;
    return true;
}

void hki_tunnel_detach(hki_link *l)
{
    hki_link **at = &l->carrier->tunnels.first;
    while (*at != l)
        at = &(*at)->next_tunnel;
    *at = l->next_tunnel;
    l->carrier->tunnels.count--;
    l->carrier = NULL;
    l->fd = -1;
    l->queued_until = 0;
}

bool hki_tunnel_outlive(hki_link *l)
{
    if (!l->tunnels.first) return false;
    hki_tunnel_withdraw(l);
    l->comm = NULL;
    return true;
}

/* ---- Writing */

/* Nothing is queued in the middle of the carrier's own message, so the notes are its next bytes. */
size_t hki_tunnel_put(hki_link *l, const void *bytes, size_t n)
{
    hki_link *carrier = l->carrier;
    n = hki_min(n, HKI_TUNNEL_BYTES);
    if (carrier->sent || carrier->notes_bytes + HKI_FRAME_HEAD + n > ROOM_BYTES) {
        carrier->tunnels.are_blocked = true;
        return 0;
    }
    /* Numbers must arrive in order, and a hello may have had to wait. */
    if (!l->tunnel_number) l->tunnel_number = 2 * ++carrier->tunnels.opened + carrier->out;
    uint8_t *to = carrier->notes + carrier->notes_bytes;
    const hki_frame f = {.kind = HKI_FRAME_TUNNEL, .bytes = (uint32_t)n, .seq = l->tunnel_number};
    hki_frame_pack(&f, to);
    memcpy(to + HKI_FRAME_HEAD, bytes, n);
    carrier->notes_bytes += HKI_FRAME_HEAD + n;
    l->queued_until = carrier->put_bytes + carrier->notes_bytes - carrier->notes_sent;
    return n;
}

bool hki_link_has_queued(const hki_link *l, size_t queued)
{
    const hki_link *socket = l->carrier ? l->carrier : l;
    if (socket->seal) queued += hki_seal_unsent(socket->seal);
    if (!socket->tunnels.first) return queued;
    return l->queued_until + queued > socket->put_bytes;
}

/* ---- Reading */

/* Moves it to the front of the list, since its next message is likely to come soon. */
hki_link *hki_tunnel_find(hki_link *carrier, uint64_t number)
{
    hki_link **at = &carrier->tunnels.first;
    while (*at && (*at)->tunnel_number != number)
        at = &(*at)->next_tunnel;
    hki_link *l = *at;
    if (!l || !number) return NULL;
    *at = l->next_tunnel;
    l->next_tunnel = carrier->tunnels.first;
    return carrier->tunnels.first = l;
}

/* The hello is not authenticated by itself, so it must name the job of the carrier. */
bool hki_tunnel_admit(hki_link *carrier, const hki_frame *f, const uint8_t *payload)
{
    hki_hello h;
    if (f->seq % 2 == carrier->out || f->seq <= carrier->tunnels.accepted) return false;
    carrier->tunnels.accepted = f->seq;
    return f->bytes >= HKI_HELLO && hki_hello_parse(payload, &h) && h.key == carrier->hello.key &&
           h.token == carrier->tcp->token && prepare(carrier);
}

void hki_tunnel_receive(hki_link *l, const hki_frame *f, const uint8_t *payload)
{
    l->tunnel_has_ended = !f->bytes;
    memmove(l->inbox, l->inbox + l->inbox_first, l->inbox_bytes);
    l->inbox_first = 0;
    /* Only a peer that ignores its credits, or a missing welcome, can fill the inbox. */
    l->reset |= l->inbox_bytes + f->bytes > HKI_INBOX;
    if (l->reset) return;
    memcpy(l->inbox + l->inbox_bytes, payload, f->bytes);
    l->inbox_bytes += f->bytes;
}
