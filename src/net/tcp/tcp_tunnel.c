/* SPDX-License-Identifier: Apache-2.0 */
#include "net/tcp/tcp_tunnel.h"

#include "net/tcp/tcp_link.h"

#include <errno.h>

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

static void attach(hki_link *l, hki_link *carrier, uint64_t number)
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
    attach(l, carrier, 0);
    hki_dialer_adopt(&l->dialer, l->fd);
    l->dialer.state = HKI_CONNECT_DONE;
    l->was_offered = true;
    l->hello.serial++;
    hki_link_greet(l, 0);
    return true;
}

void hki_tunnel_close(hki_link *l)
{
    hki_link *carrier = l->carrier;
    if (!carrier) {
        HKI_ASSERT(!l->tunnels.first);
        l->tunnels = (hki_tunnels){0};
        return hki_tunnel_withdraw(l);
    }
    hki_link **at = &carrier->tunnels.first;
    while (*at != l)
        at = &(*at)->next_tunnel;
    *at = l->next_tunnel;
    l->carrier = NULL;
    l->fd = -1;
    l->queued_until = 0;
    carrier->tunnels.count--;
    if (carrier->tunnels.is_ending) return;
    /* If the notes are full, the peer's end stays open until its communicator ends. */
    if (l->tunnel_number && !l->tunnel_has_ended)
        hki_link_note(carrier, &(hki_frame){.kind = HKI_FRAME_TUNNEL, .seq = l->tunnel_number},
                      NULL);
    if (carrier->comm || carrier->tunnels.first || carrier->fd < 0) return;
    carrier->tunnels.is_busy = false;
    hki_link_write(carrier);
    hki_link_discard_input(carrier);
    hki_link_broke(carrier);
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

bool hki_tunnel_flush(hki_link *carrier)
{
    const bool has_work = carrier->notes_bytes || carrier->tunnels.are_blocked ||
                          (carrier->seal && hki_seal_unsent(carrier->seal));
    return has_work && hki_link_write(carrier);
}

/* A write can close any tunnel, so the walk restarts after each. */
bool hki_tunnel_resume(hki_link *carrier)
{
    bool moved = false;
    carrier->tunnels.are_blocked = false;
    carrier->tunnels.is_busy = true;
    for (hki_link *l = carrier->tunnels.first; l && !carrier->tunnels.are_blocked;) {
        const bool wrote = (l->q_used || l->notes_bytes) && hki_link_write(l);
        moved |= wrote;
        l = wrote || !l->carrier ? carrier->tunnels.first : l->next_tunnel;
    }
    carrier->tunnels.is_busy = false;
    return moved;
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
static hki_link *find(hki_link *carrier, uint64_t number)
{
    hki_link **at = &carrier->tunnels.first;
    while (*at && (*at)->tunnel_number != number)
        at = &(*at)->next_tunnel;
    hki_link *l = *at;
    if (!l) return NULL;
    *at = l->next_tunnel;
    l->next_tunnel = carrier->tunnels.first;
    return carrier->tunnels.first = l;
}

/* The hello is not authenticated by itself, so it must name the job of the carrier. */
static hki_link *accept_tunnel(hki_link *carrier, const hki_frame *f, const uint8_t *payload)
{
    hki_hello h;
    if (f->seq % 2 == carrier->out || f->seq <= carrier->tunnels.accepted) return NULL;
    carrier->tunnels.accepted = f->seq;
    const bool is_valid = f->bytes >= HKI_HELLO && hki_hello_parse(payload, &h) &&
                          h.key == carrier->hello.key && h.token == carrier->tcp->token;
    hki_link *l = is_valid && prepare(carrier) ? hki_link_alloc(carrier->tcp) : NULL;
    if (l) attach(l, carrier, f->seq);
    return l;
}

hki_link *hki_tunnel_receive(hki_link *carrier, const hki_frame *f, const uint8_t *payload)
{
    hki_link *l = carrier->fd < 0 || !f->seq ? NULL : find(carrier, f->seq);
    if (!l && carrier->fd >= 0) l = accept_tunnel(carrier, f, payload);
    if (!l) return NULL;
    memmove(l->inbox, l->inbox + l->inbox_first, l->inbox_bytes);
    l->inbox_first = 0;
    /* Only a peer that ignores its credits, or a missing welcome, can fill the inbox. */
    l->reset |= l->inbox_bytes + f->bytes > HKI_INBOX;
    if (l->reset) return l;
    memcpy(l->inbox + l->inbox_bytes, payload, f->bytes);
    l->inbox_bytes += f->bytes;
    return l;
}

/* All that the tunnel answers leaves in one write. */
void hki_tunnel_dispatch(hki_link *l, const hki_frame *f)
{
    hki_link *carrier = l->carrier;
    const bool was_busy = carrier->tunnels.is_busy;
    carrier->tunnels.is_busy = true;
    l->tunnel_has_ended = !f->bytes;
    if (f->bytes && !l->reset)
        hki_link_parse(l);
    else
        hki_link_on_end(l, l->reset ? -ECONNRESET : -EPIPE);
    if (l->carrier && (l->q_used || l->notes_bytes)) hki_link_write(l);
    carrier->tunnels.is_busy = was_busy && carrier->fd >= 0;
    hki_tunnel_flush(carrier);
}
