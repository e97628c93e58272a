/* SPDX-License-Identifier: Apache-2.0 */
#include "net/tcp/tcp_reopen.h"

#include "os/os.h"

#include <errno.h>

#define MAX_INBOX_BYTES ((size_t)256 << 20) /* more than any socket buffer */

static bool read_rest(hki_link *l)
{
    memmove(l->inbox, l->inbox + l->inbox_first, l->inbox_bytes);
    l->inbox_first = 0;
    for (size_t room = hki_max(l->inbox_bytes, HKI_INBOX);;) {
        if (l->inbox_bytes == room) {
            uint8_t *larger = room < MAX_INBOX_BYTES ? hki_alloc_unset(2 * room) : NULL;
            if (!larger) return false;
            memcpy(larger, l->inbox, room);
            if (l->inbox != l->own_inbox) hki_free(l->inbox);
            l->inbox = larger;
            room *= 2;
        }
        if (l->carrier) return true;
        const ssize_t n = hki_seal_read_any(l->seal, l->fd, l->inbox + l->inbox_bytes,
                                            room - l->inbox_bytes);
        if (n <= 0) return n != -EBADMSG;
        l->inbox_bytes += (size_t)n;
    }
}

/* Sets `arrived`. Returns whether the inbox ends with a whole frame. */
static bool count_arrived(hki_link *l)
{
    size_t at = l->reading ? l->frame[l->order[l->complete]].bytes - l->got : 0;
    l->arrived = l->received;
    for (hki_frame f; at + HKI_FRAME_HEAD <= l->inbox_bytes; at += HKI_FRAME_HEAD + f.bytes) {
        if (!hki_frame_parse(l->inbox + at, l->ahead_room, &f)) return false;
        l->arrived += f.kind == HKI_FRAME_DATA;
    }
    return at == l->inbox_bytes;
}

bool hki_reopen_drain(hki_link *l)
{
    l->sent = 0; /* if a part of that message has arrived, the other end does not continue */
    return read_rest(l) && count_arrived(l) && !l->goodbye && !hki_link_peer(l)->exits;
}

bool hki_reopen_counts_match(const hki_link *l, uint32_t sent, uint32_t received)
{
    return sent == l->arrived && received == l->written;
}

bool hki_reopen_accept(hki_link *old, hki_link *accepted)
{
    const hki_hello *h = &accepted->hello;
    if (old->state == HKI_CLOSED || !hki_reopen_counts_match(old, h->sent, h->received) ||
        hki_epoll_mod(old->tcp->epoll, accepted->fd, true, false, (uint64_t)(uintptr_t)old))
        return false;
    old->state = HKI_GREETING;
    old->hello = *h;
    old->fd = accepted->fd;
    old->seal = accepted->seal;
    old->want_in = true;
    old->want_out = old->reset = old->told_end = false;
    old->notes_bytes = old->notes_sent = 0;
    accepted->state = HKI_CLOSED;
    accepted->fd = -1;
    accepted->seal = NULL;
    return true;
}
