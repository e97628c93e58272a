/* SPDX-License-Identifier: Apache-2.0 */
#include "net/tcp/tcp_link.h"

#include "base/wire.h"
#include "kern/lossless.h"
#include "net/tcp/tcp_address.h"
#include "net/tcp/tcp_reopen.h"
#include "net/tcp/tcp_shared.h"
#include "os/os.h"
#include "os/tcp_info.h"

#include <errno.h>

/* A small message, and a sign of the next one. Copying it costs less than a second read. */
#define FIRST (2 * HKI_FRAME_HEAD + HKI_SHARED_BYTES)
#define JOINED 32768 /* bytes of small messages that leave by one write */
/* Without descriptors for longer than this, a communicator waits for them anew. */
#define FORGET_US 5000000
#define IDLE_MS 1000 /* no proxy's idle timeout is shorter */
#define PACED_US 750 /* round trip from which the bulk channel is paced */

_Static_assert(HKI_FRAME_HEAD <= HKI_SEAL_HEADER, "or large payloads are copied once more");

/* Callbacks nest when one writes to its link. */
static void begin_callback(hki_link *l)
{
    if (l->is_worker && !l->callbacks++) hki_lock_take(&l->tcp->shared);
}

static void end_callback(hki_link *l)
{
    if (l->is_worker && !--l->callbacks) hki_lock_give(&l->tcp->shared);
}

void hki_link_notify(hki_link *l, hki_link_event event)
{
    begin_callback(l);
    l->tcp->callbacks.on_event(l, event);
    end_callback(l);
}

static void pass_frame(hki_link *l, const hki_frame *f, const void *payload)
{
    begin_callback(l);
    l->tcp->callbacks.on_frame(l, f, payload);
    end_callback(l);
}

static size_t fifo_of(const hki_link *l, const hki_tcp_comm *c)
{
    return (size_t)(l->channel + (l->is_worker ? l->index : 0)) * c->shape.ranks + l->peer;
}

void hki_tcp_listen_on(hki_tcp *t)
{
    if (t->spare >= 0) return;
    t->spare = hki_epoll(); /* any kind will do */
    if (t->spare >= 0)
        hki_epoll_mod(t->epoll, t->listener, true, false, (uintptr_t)t | HKI_READY_LISTENER);
}

void hki_tcp_starved(hki_tcp_comm *c)
{
    const uint64_t now = hki_now_us();
    if (now > c->starved_us + FORGET_US) c->starving_us = now;
    c->starved_us = now;
}

hki_link *hki_link_alloc(hki_tcp *t)
{
    hki_link *l = hki_alloc_unset(sizeof *l + HKI_INBOX);
    if (!l) return NULL;
    *l = (hki_link){.next = t->links, .tcp = t, .fd = -1, .depth = HKI_READ_AHEAD};
    l->inbox = l->own_inbox;
    l->notes = l->own_notes;
    l->notes_room = HKI_NOTES;
    l->since_us = hki_now_us();
    return t->links = l;
}

hki_link *hki_link_new(hki_tcp *t, int fd)
{
    HKI_ASSERT(fd >= 0);
    hki_link *l = hki_link_alloc(t);
    if (!l) return NULL;
    if (hki_epoll_add(t->epoll, fd, true, false, (uint64_t)(uintptr_t)l)) {
        hki_link_free(l);
        return NULL;
    }
    l->fd = fd;
    l->state = HKI_GREETING;
    l->want_in = true;
    return l;
}

void hki_link_unpark(hki_link *l)
{
    if (l->state != HKI_PARKED) return;
    HKI_ASSERT(l->tcp->parked && !l->comm);
    l->tcp->parked--;
}

/* A carrier that has outlived its communicator closes with its last tunnel. */
static void close_tunnel(hki_link *l)
{
    hki_link *carrier = l->carrier;
    const hki_frame end = {.kind = HKI_FRAME_TUNNEL, .seq = l->tunnel_number};
    hki_tunnel_detach(l);
    if (carrier->tunnels.is_ending) return;
    /* If the notes are full, the peer's end stays open until its communicator ends. */
    if (end.seq && !l->tunnel_has_ended) hki_link_note(carrier, &end, NULL);
    if (carrier->comm || carrier->tunnels.first || carrier->fd < 0) return;
    carrier->tunnels.is_busy = false;
    hki_link_write(carrier);
    hki_link_discard_input(carrier);
    hki_link_broke(carrier);
}

static void close_socket(hki_link *l)
{
    if (l->carrier) close_tunnel(l);
    if (l->fd < 0) return;
    HKI_ASSERT(!l->tunnels.first);
    l->tunnels = (hki_tunnels){0};
    hki_tunnel_withdraw(l);
    hki_epoll_del(l->tcp->epoll, l->fd);
    hki_close(l->fd);
    l->fd = -1;
    hki_dialer_cancel(&l->dialer);
    hki_seal_free(l->seal);
    l->seal = NULL;
    l->sample = (hki_tcp_sample){0};
    if (l->spared) hki_tcp_listen_on(l->tcp);
}

/* Handles the error with which a read has failed. */
static void on_end(hki_link *, ssize_t error);

/* `error` is that of a read, or 0. */
static void end_tunnels(hki_link *l, ssize_t error)
{
    l->tunnels.is_ending = l->tunnels.is_busy = l->tunnels.first != NULL;
    while (l->tunnels.first) {
        l->tunnels.first->reset |= l->reset;
        on_end(l->tunnels.first, error);
    }
}

void hki_link_free(hki_link *l)
{
    end_tunnels(l, 0);
    hki_link **at = &l->tcp->links;
    while (*at && *at != l)
        at = &(*at)->next;
    HKI_ASSERT(*at);
    *at = l->next;
    l->tcp->streams_left += l->extra;
    hki_link_unpark(l);
    close_socket(l);
    if (l->inbox != l->own_inbox) hki_free(l->inbox);
    if (l->notes != l->own_notes) hki_free(l->notes);
    hki_free(l->read_ahead);
    hki_free(l->queue);
    hki_free(l->parcels);
    hki_free(l);
}

static bool has_message_to_write(const hki_link *l) { return l->q_used && !l->is_tentative; }

/* Registers interest in what this link can use now: reading unless its ring is full, writing if
 * something waits to leave. */
void hki_link_watch(hki_link *l)
{
    if (l->fd < 0 || l->state == HKI_PARKED || l->carrier) return;
    const bool in = l->state != HKI_DIALING && (!hki_link_is_full(l) || l->state != HKI_UP);
    const bool pending = ((has_message_to_write(l) || l->notes_bytes) && !l->tcp->end.paced &&
                          l->state == HKI_UP) ||
                         (l->notes_bytes && l->state == HKI_GREETING) || l->tunnels.are_blocked ||
                         (l->seal && hki_seal_unsent(l->seal));
    const bool out = l->state == HKI_DIALING || pending;
    if (in == l->want_in && out == l->want_out) return;
    l->want_in = in;
    l->want_out = out;
    hki_epoll_mod(l->tcp->epoll, l->fd, in, out, (uint64_t)(uintptr_t)l);
}

bool hki_link_is_idle(const hki_link *l)
{
    hki_tcp_sample s;
    return hki_tcp_read_sample(l->fd, &s) && s.idle_ms >= IDLE_MS;
}

/* Returns whether an idle timeout cannot explain the end of the link. A reset of a control link is
 * no sign of a death either, since a middlebox resets those of a waiting rank with the others. Nor
 * are its own frames, which the end of another idle link may just have caused. */
static bool was_busy(const hki_link *l, bool has_data)
{
    hki_tcp_sample s;
    if (has_data) return (l->written || l->used) && !hki_link_is_idle(l);
    return !l->reset && l->out && (!hki_tcp_read_sample(l->fd, &s) || s.last_received_ms < IDLE_MS);
}

/* Before it is up an outgoing link is only an attempt: it is made again (tcp.c, sweep). Who
 * accepted it cannot tell until a message has come. So its end alone does not mean a lost rank. */
static void end_link(hki_link *l, bool is_final)
{
    end_tunnels(l, is_final ? -EBADMSG : 0);
    if (l->state == HKI_CLOSED || l->fd < 0) return;
    const bool was_up = l->comm && l->state == HKI_UP;
    const bool has_data = l->comm && !hki_link_is_control(l);
    const bool attempt = l->comm && !was_up && (l->out || l->arrived || l->q_used);
    const bool reopens = was_up && has_data && !is_final && hki_reopen_drain(l);
    if (was_up && was_busy(l, has_data)) hki_link_peer(l)->cut_us = hki_now_us();
    close_socket(l);
    hki_link_unpark(l);
    if (!attempt) l->created_us = hki_now_us();
    l->state = attempt || reopens ? HKI_DIALING : HKI_CLOSED;
    l->reset = false;
    if (!attempt) hki_link_notify(l, HKI_LINK_BROKEN);
}

void hki_link_broke(hki_link *l) { end_link(l, false); }

void hki_link_reset(hki_link *l)
{
    if (l->carrier || l->tunnels.first) hki_link_read(l); /* a drain would skip the tunnels */
    l->reset = l->fd >= 0;
    hki_link_broke(l);
    hki_link_read(l); /* no event announces what has moved from the socket into the inbox */
}

void hki_link_fail(hki_link *l)
{
    hki_link_broke(l);
    l->state = HKI_CLOSED;
    l->used = true;
    hki_link_notify(l, HKI_LINK_BROKEN);
}

/* A new descriptor has the lowest free number. */
bool hki_tcp_has_spare_descriptors(void)
{
    const int fd = hki_epoll();
    hki_close(fd);
    return fd >= 0 && (uint64_t)fd < hki_descriptor_limit() / 4;
}

/* Reserves what an optional stream needs: one with an index above 0, or of a worker channel. */
static bool reserve_stream(hki_link *l, hki_tcp_comm *c)
{
    if (!l->tcp->streams_left || l->channel == hki_tcp_shared(c)) return false;
    if (l->is_worker && !hki_tcp_has_spare_descriptors()) return false;
    l->tcp->streams_left--;
    l->extra = true;
    if (!l->is_worker) c->sockets = (uint32_t)hki_max(c->sockets, l->index + 1);
    return true;
}

/* For striping and compression. Their pages are not touched otherwise. */
static bool allocate_shared_buffers(const hki_link *l, hki_tcp_comm *c)
{
    const size_t slot = c->shape.slot_bytes;
    uint8_t **buffer = l->out ? hki_link_compressed(l, c) : &c->assemblies[fifo_of(l, c)].data;
    if (!*buffer) *buffer = hki_alloc_unset(slot + (l->out ? HKI_LOSSLESS_SLACK : slot));
    return *buffer;
}

bool hki_link_attach(hki_link *l, hki_tcp_comm *c)
{
    const hki_shape *s = &c->shape;
    HKI_ASSERT(l->peer < s->ranks && l->channel <= hki_tcp_workers(c) &&
               l->index < HKI_LINK_INDEXES);
    hki_link **at = &(l->out ? c->out : c->in)[hki_tcp_at(c, l->channel, l->peer, l->index)];
    HKI_ASSERT(!l->comm && !*at);
    const bool is_own = l->channel != hki_tcp_shared(c);
    l->is_worker = l->channel == hki_tcp_workers(c);
    l->is_shared = !is_own && c != c->control;
    if ((l->index || l->is_worker) && !reserve_stream(l, c)) return false;
    if (is_own && !allocate_shared_buffers(l, c)) return false;
    const size_t small = l->is_shared ? hki_min(s->slot_bytes, HKI_SHARED_BYTES) : 0;
    l->queue_room = is_own && l->out ? s->slot_bytes : small;
    l->ahead_room = is_own && !l->out ? s->slot_bytes : small;
    l->slots = l->is_shared ? HKI_SHARED_CREDITS : s->slots;
    l->depth = l->is_shared ? HKI_SHARED_SLOTS : HKI_READ_AHEAD;
    for (uint8_t slot = 0; slot < l->depth; slot++)
        l->order[slot] = slot;
    l->queue = hki_alloc_unset(l->slots * (HKI_FRAME_HEAD + l->queue_room));
    l->parcels = hki_alloc(l->slots * sizeof *l->parcels);
    l->read_ahead = hki_alloc_unset(l->depth * l->ahead_room + 1);
    if (!l->queue || !l->parcels || !l->read_ahead) return false;
    l->comm = c;
    *at = l;
    return true;
}

void hki_link_on_up(hki_link *l)
{
    const hki_tcp_comm *c = l->comm;
    l->state = HKI_UP;
    l->up_serial = l->hello.serial;
    hki_tunnel_offer(l);
    /* A worker channel has its own thread already. */
    if (l->seal && l->channel < c->shape.channels && l->tcp->end.workers.run &&
        c->peers[c->shape.rank]->threads.count > 1)
        hki_seal_use_workers(l->seal, l->out, &l->tcp->end.workers);
}

void hki_link_greet(hki_link *l, uint32_t welcome)
{
    hki_hello h = l->hello;
    HKI_ASSERT(l->notes_bytes + HKI_HELLO <= l->notes_room);
    h.welcome = welcome;
    hki_hello_pack(&h, l->notes + l->notes_bytes);
    l->notes_bytes += HKI_HELLO;
    hki_link_write(l);
}

bool hki_link_note(hki_link *l, const hki_frame *given, const void *payload)
{
    hki_frame f = *given;
    f.bytes = payload ? hki_frame_payload_bytes(f.kind) : 0;
    if (!hki_link_writable(l) || l->notes_bytes + HKI_FRAME_HEAD + f.bytes > l->notes_room)
        return false;
    hki_frame_pack(&f, l->notes + l->notes_bytes);
    if (payload) memcpy(l->notes + l->notes_bytes + HKI_FRAME_HEAD, payload, f.bytes);
    l->notes_bytes += HKI_FRAME_HEAD + f.bytes;
    hki_link_write(l);
    return true;
}

/* ---- Writing */

/* Bytes that may leave now, of `want`. The bucket holds 2 ms worth. */
static size_t allowance(hki_tcp *t, size_t want)
{
    const uint64_t now = hki_now_us(), room = hki_max(t->rate / 500, 65536);
    if (now > t->filled_us) {
        t->bucket = hki_min(room, t->bucket + (now - t->filled_us) * t->rate / 1000000);
        t->filled_us = now;
    }
    /* Only progress (tcp.c) lowers the flag: it then tries all links, while this one may not be the
     * only one that waits. */
    if (t->bucket >= hki_min(want, 16384)) return hki_min(want, t->bucket);
    t->end.paced = true;
    return 0;
}

/* Through the seal, if there is one. */
static ssize_t put(hki_link *l, const void *a, size_t an, const void *b, size_t bn)
{
    if (l->carrier) return (ssize_t)hki_tunnel_put(l, a, an); /* it lends nothing */
    const ssize_t n = l->seal ? hki_seal_write2(l->seal, l->fd, a, an, b, bn)
                              : hki_sock_write2(l->fd, a, an, b, bn);
    if (n > 0) l->put_bytes += (size_t)n;
    return n;
}

/* The peer has closed; what it said before, perhaps why, can still be read. */
static void cannot_write(hki_link *l, ssize_t error)
{
    l->reset |= error != -EPIPE;
    do
        hki_link_read(l);
    while (l->deferred);
    hki_link_broke(l);
}

static bool write_notes(hki_link *l, bool *moved)
{
    while (l->notes_sent < l->notes_bytes) {
        const ssize_t n = put(l, l->notes + l->notes_sent, l->notes_bytes - l->notes_sent, NULL, 0);
        if (n < 0) {
            cannot_write(l, n);
            return false;
        }
        if (n == 0) return false;
        l->notes_sent += (size_t)n;
        *moved = true;
    }
    l->notes_sent = l->notes_bytes = 0;
    return true;
}

/* As much of the oldest message as the socket takes, at most `most` bytes. */
static ssize_t write_some(hki_link *l, const hki_parcel *c, size_t most)
{
    const uint8_t *head = l->queue + l->q_first * (HKI_FRAME_HEAD + l->queue_room);
    if (!c->lent && !l->seal) return put(l, head + l->sent, most, NULL, 0);
    const uint8_t *data = c->lent ? c->lent : head + HKI_FRAME_HEAD;
    if (l->sent >= HKI_FRAME_HEAD) return put(l, data + (l->sent - HKI_FRAME_HEAD), most, NULL, 0);
    const size_t rest = HKI_FRAME_HEAD - l->sent;
    return put(l, head + l->sent, hki_min(rest, most), data, most > rest ? most - rest : 0);
}

/* Copies the oldest messages next to each other, as many as fit: that costs less than a write for
 * each. 0: there is only one, or it is large. */
static size_t join_messages(const hki_link *l, uint8_t *to, size_t room)
{
    size_t bytes = 0;
    for (uint32_t k = 0; k < l->q_used && l->q_used > 1 && !l->sent; k++) {
        const uint32_t slot = (l->q_first + k) % l->slots;
        const size_t total = HKI_FRAME_HEAD + l->parcels[slot].bytes;
        if (l->parcels[slot].lent || total > room - bytes) break;
        memcpy(to + bytes, l->queue + slot * (HKI_FRAME_HEAD + l->queue_room), total);
        bytes += total;
    }
    return bytes;
}

/* The oldest messages, so many bytes of them, have left. */
static void take_off(hki_link *l, size_t bytes)
{
    l->sent += bytes;
    if (!l->carrier) l->queued_until = l->put_bytes;
    while (l->q_used && l->sent >= HKI_FRAME_HEAD + l->parcels[l->q_first].bytes) {
        const hki_parcel *c = &l->parcels[l->q_first];
        HKI_DEBUG_ASSERT(!c->unsent || *c->unsent);
        if (c->unsent) --*c->unsent;
        l->sent -= HKI_FRAME_HEAD + c->bytes;
        l->q_first = (l->q_first + 1) % l->slots;
        l->q_used--;
        l->written++;
    }
}

static bool flush_carrier(hki_link *l)
{
    return (l->notes_bytes || l->tunnels.are_blocked || (l->seal && hki_seal_unsent(l->seal))) &&
           hki_link_write(l);
}

/* Lets them queue what found no room. A write can close any, so the walk restarts after each. */
static bool resume_tunnels(hki_link *carrier)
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

bool hki_link_write(hki_link *l)
{
    uint8_t joined[JOINED];
    const bool is_limited = l->tcp->rate && !l->is_worker; /* calls are then not split */
    bool moved = false;
    if (HKI_UNLIKELY(l->tunnels.is_busy)) return false;
    /* A socket that has got a FIN still takes a message, and loses it. */
    if (HKI_UNLIKELY(l->may_have_ended) && l->q_used) {
        l->may_have_ended = false;
        if (l->state == HKI_UP && hki_sock_has_ended(l->fd)) cannot_write(l, -EPIPE);
    }
    if (l->state == HKI_GREETING || l->state == HKI_PARKED || l->state == HKI_UP) {
        if (l->seal) hki_seal_flush(l->seal, l->fd);
        while (l->fd >= 0) {
            if (l->sent == 0 && !write_notes(l, &moved))
                break; /* notes go between messages, never into one */
            if (HKI_UNLIKELY(l->tunnels.are_blocked) && !l->sent && !l->q_used &&
                resume_tunnels(l)) {
                moved = true;
                continue;
            }
            if (l->state != HKI_UP || !has_message_to_write(l)) break;
            const hki_parcel *c = &l->parcels[l->q_first];
            const size_t several = join_messages(l, joined, sizeof joined),
                         total = several ? several : HKI_FRAME_HEAD + c->bytes - l->sent,
                         allowed = is_limited ? allowance(l->tcp, total) : total;
            if (!allowed) break;
            const ssize_t n = several ? put(l, joined, allowed, NULL, 0)
                                      : write_some(l, c, allowed);
            if (n < 0) cannot_write(l, n);
            if (n <= 0) break;
            if (is_limited) l->tcp->bucket -= (uint64_t)n;
            moved = true;
            take_off(l, (size_t)n);
        }
        hki_link_watch(l);
    }
    return (l->carrier && flush_carrier(l->carrier)) || moved;
}

/* ---- Reading */

static void corrupt(hki_link *l)
{
    if (l->comm) hki_link_notify(l, HKI_LINK_CORRUPT);
    end_link(l, true);
    l->inbox_first = l->inbox_bytes = 0;
}

static void on_end(hki_link *l, ssize_t error)
{
    end_tunnels(l, error);
    if (error == -EBADMSG) corrupt(l);
    if (error == -EPIPE && !l->reset && l->state == HKI_UP) hki_link_notify(l, HKI_LINK_EOF);
    l->reset |= error == -ECONNRESET || error == -ECONNABORTED;
    hki_link_broke(l);
}

void hki_link_discard_input(const hki_link *l)
{
    for (uint8_t junk[4096];
         l->fd >= 0 && !l->carrier && hki_sock_read(l->fd, junk, sizeof junk) > 0;) {
    }
}

static const uint8_t *news(const hki_link *l) { return l->inbox + l->inbox_first; }

static void take_inbox(hki_link *l, size_t n)
{
    HKI_DEBUG_ASSERT(n <= l->inbox_bytes);
    l->inbox_bytes -= n;
    l->inbox_first = l->inbox_bytes ? l->inbox_first + n : 0;
}

/* A tunnel has never had a socket, so its inbox begins with the answer. */
static ssize_t read_reply(hki_link *l)
{
    const size_t rest = HKI_HELLO - l->reply_bytes, n = hki_min(rest, l->inbox_bytes);
    if (!l->carrier) return hki_seal_read_any(l->seal, l->fd, l->reply + l->reply_bytes, rest);
    memcpy(l->reply + l->reply_bytes, news(l), n);
    take_inbox(l, n);
    return (ssize_t)n;
}

/* Reads the answer to our hello. The inbox may still hold messages of an earlier socket. */
static bool answered(hki_link *l)
{
    hki_hello h;
    const ssize_t n = read_reply(l);
    if (n == -EBADMSG) corrupt(l);
    l->was_rejected |= n < 0;
    if (n < 0) hki_link_broke(l);
    if (n <= 0) return false;
    l->reply_bytes = (l->reply_bytes + (size_t)n) % HKI_HELLO;
    if (l->reply_bytes) return true;
    const bool meant = hki_hello_parse(l->reply, &h) && h.uid == l->hello.uid &&
                       h.from == l->hello.from && h.to == l->hello.to;
    /* also if it refuses: no other process answers (tcp_door.c) */
    if (meant && hki_link_is_control(l)) hki_link_notify(l, HKI_LINK_ANSWERED);
    if (meant && h.welcome == 3) {
        hki_link_notify(l, HKI_LINK_DEFERRED);
        return true;
    }
    if (!meant || h.welcome != 1) {
        /* The peer has other counts, or too many streams. */
        (meant && l->written ? hki_link_fail : hki_link_broke)(l);
        if (meant && l->extra) l->state = HKI_CLOSED;
        return false;
    } /* somebody else: the next address is tried (tcp_link_open.c) */
    hki_link_on_up(l);
    l->since_us = hki_now_us();
    /* Any limit makes the kernel spread a window over its round trip. Bursts would delay the
     * acknowledgements of the opposite direction, and so end its slow start early. */
    if ((l->channel == HKI_BULK_CHANNEL || l->is_worker) && hki_tcp_least_rtt_us(l->fd) >= PACED_US)
        hki_tcp_tune(l->fd, UINT64_MAX - 1);
    if (!l->carrier) hki_link_record_success(l);
    if (l->is_shared && !l->q_used) /* any frame lets the peer use it */
        hki_link_note(l, &(hki_frame){.kind = HKI_FRAME_CREDIT, .extra = l->credits.released},
                      NULL);
    hki_link_notify(l, HKI_LINK_GREETED);
    return true;
}

/* A CREDIT frame can overtake the lower counts in queued messages. */
static void return_credits(hki_link *l, uint8_t released)
{
    if ((uint8_t)(released - l->credits.returned) <= hki_link_credits_used(l))
        l->credits.returned = released;
}

static void parse_inbox(hki_link *);

/* Passes a whole TUNNEL frame on. All that its tunnel answers leaves in one write. */
static void pass_to_tunnel(hki_link *carrier, const hki_frame *f)
{
    const uint8_t *payload = news(carrier) + HKI_FRAME_HEAD;
    hki_link *l = hki_tunnel_find(carrier, f->seq);
    if (!l && carrier->fd >= 0 && hki_tunnel_admit(carrier, f, payload) &&
        (l = hki_link_alloc(carrier->tcp)))
        hki_tunnel_attach(l, carrier, f->seq);
    if (l) hki_tunnel_receive(l, f, payload);
    take_inbox(carrier, HKI_FRAME_HEAD + f->bytes);
    if (!l) return;
    const bool was_busy = carrier->tunnels.is_busy;
    carrier->tunnels.is_busy = true;
    if (f->bytes && !l->reset)
        parse_inbox(l);
    else
        on_end(l, l->reset ? -ECONNRESET : -EPIPE);
    if (l->carrier && (l->q_used || l->notes_bytes)) hki_link_write(l);
    carrier->tunnels.is_busy = was_busy && carrier->fd >= 0;
    flush_carrier(carrier);
}

/* A note is complete in the inbox, or not yet. */
static bool note(hki_link *l, const hki_frame *f)
{
    if (l->inbox_bytes < HKI_FRAME_HEAD + f->bytes) return false;
    if (f->kind == HKI_FRAME_TUNNEL) {
        pass_to_tunnel(l, f);
        return true;
    }
    hki_failure_report payload; /* the longest */
    memcpy(&payload, news(l) + HKI_FRAME_HEAD, f->bytes);
    take_inbox(l, HKI_FRAME_HEAD + f->bytes); /* first: a failed reply reads the link again */
    if (f->kind == HKI_FRAME_CREDIT)
        return_credits(l, (uint8_t)f->extra);
    else if (l->comm)
        pass_frame(l, f, &payload);
    return true;
}

/* A message begins: is it one whose place is known? */
static void begin_message(hki_link *l, const hki_frame *f)
{
    HKI_DEBUG_ASSERT(!l->reading && !hki_link_is_full(l));
    const uint32_t slot = l->order[l->complete];
    hki_expected *e = &l->comm->expected[fifo_of(l, l->comm)]; /* a shared link's has no place */
    const bool known = e->place && e->number == f->extra && e->bytes == f->bytes &&
                       e->fingerprint == f->fingerprint && !f->fragment && !f->compressed;
    l->frame[slot] = *f;
    l->place[slot] = known ? e->place : NULL;
    if (known) {
        e->place = NULL; /* whoever sends the same again cannot write there */
        e->taken = true;
    }
    if (l->is_shared) return_credits(l, f->released);
    l->got = 0;
    l->reading = l->used = true;
    l->unanswered = 0;
    l->received++;
    if (l->inbox_bytes > HKI_FRAME_HEAD + f->bytes) l->crowded = true; /* the next one is there */
    if (f->bytes > HKI_INBOX / 4) l->crowded = false;
}

/* A message of which a part has left must be sent to its end, as failure reports follow it: the
 * rest is copied now. */
static void keep_lent(hki_link *l, uint32_t slot)
{
    hki_parcel *c = &l->parcels[slot];
    if (c->lent)
        memcpy(l->queue + slot * (HKI_FRAME_HEAD + l->queue_room) + HKI_FRAME_HEAD, c->lent,
               c->bytes);
    if (c->unsent) --*c->unsent;
    c->lent = NULL;
    c->unsent = NULL;
}

static void release_buffers(hki_link *l)
{
    memset(l->place, 0, sizeof l->place);
    for (uint32_t k = 0; k < l->q_used; k++)
        keep_lent(l, (l->q_first + k) % l->slots);
}

void hki_tcp_let_go(void *context, bool keeps_p2p)
{
    hki_tcp_comm *c = context;
    const uint32_t kept = c->shape.channels - keeps_p2p; /* the control channel has no buffers */
    for (size_t i = 0; i < hki_tcp_fifos(c); i++)
        if (i / c->shape.ranks != kept) c->expected[i] = (hki_expected){0};
    for (hki_link *l = c->tcp->links; l; l = l->next)
        if (l->comm == c && l->channel != kept) release_buffers(l);
}

void hki_tcp_drop(hki_tcp_comm *c, uint32_t channel, uint32_t peer)
{
    c->others[peer].dropped = true;
    c->expected[channel * c->shape.ranks + peer] = (hki_expected){0};
    for (hki_link *l = c->tcp->links; l; l = l->next)
        if (l->comm == c && l->channel == channel && l->peer == peer) release_buffers(l);
}

static void end_message(hki_link *l)
{
    l->reading = false;
    l->fresh = true;
    l->complete++;
    if (l->comm) atomic_store_explicit(&l->comm->others[l->peer].moved, true, memory_order_relaxed);
}

/* Moves what the inbox has of the message being read. */
static void fill(hki_link *l)
{
    const uint32_t slot = l->order[l->complete];
    const size_t n = hki_min(l->inbox_bytes, l->frame[slot].bytes - l->got);
    memcpy(hki_link_payload(l, slot) + l->got, news(l), n);
    take_inbox(l, n);
    l->got += n;
    if (l->got == l->frame[slot].bytes) end_message(l);
}

static bool takes_message(const hki_link *l, const hki_frame *f)
{
    return l->ahead_room && f->is_shared == l->is_shared &&
           (!l->comm || f->channel < l->comm->shape.channels);
}

/* Understands as much of the inbox as it can; false when more bytes (or room) are needed first. */
static bool understand(hki_link *l)
{
    hki_frame f;
    if (l->state == HKI_GREETING && !l->comm) {
        if (l->inbox_bytes < HKI_HELLO) return false;
        if (l->greeted || !hki_hello_parse(news(l), &l->hello) || l->hello.welcome) {
            hki_link_broke(l);
            return false;
        }
        l->greeted = true;
        take_inbox(l, HKI_HELLO);
        l->tcp->on_hello(l);
        return l->comm != NULL;
    }
    /* A dialler that is gone already may have left its failure report right behind its hello. */
    if (!l->comm && !l->tunnels.first) return false;
    if (l->reading) {
        fill(l);
        return !l->reading;
    }
    if (l->inbox_bytes < HKI_FRAME_HEAD) return false;
    if (!hki_frame_parse(news(l), l->ahead_room, &f) ||
        (f.kind == HKI_FRAME_DATA && !takes_message(l, &f)) ||
        (f.kind == HKI_FRAME_TUNNEL && (!l->is_shared || l->carrier))) {
        corrupt(l);
        return false;
    }
    l->is_tentative = false;
    if (f.kind != HKI_FRAME_DATA) return note(l, &f);
    if (!l->comm) { /* a carrier that has outlived its communicator */
        if (l->inbox_bytes < HKI_FRAME_HEAD + f.bytes) return false;
        take_inbox(l, HKI_FRAME_HEAD + f.bytes);
        return true;
    }
    if (hki_link_is_full(l)) return false;
    /* Once its reader has taken the message before, it can say where this one belongs. The rest of
     * this one is still in the socket, so the link is read again. */
    l->deferred = l->fresh && !l->seal && HKI_FRAME_HEAD + f.bytes > l->inbox_bytes &&
                  f.bytes > HKI_SHARED_BYTES;
    if (l->deferred) return false;
    pass_frame(l, &f, NULL);
    begin_message(l, &f);
    take_inbox(l, HKI_FRAME_HEAD);
    fill(l);
    return !l->reading;
}

/* How much to read beside what the inbox has: all that comes if there are many small messages, but
 * little of a large one, which is stored where it belongs. */
static size_t room_for_more(const hki_link *l)
{
    const size_t room = HKI_INBOX - l->inbox_bytes;
    return l->crowded ? room : hki_min(room, FIRST);
}

/* Reads the rest of a message straight to where it belongs. Room for the next frame's header saves
 * a further read, whether or not one follows. */
static ssize_t read_payload(hki_link *l, size_t *want)
{
    const uint32_t slot = l->order[l->complete];
    const size_t rest = l->frame[slot].bytes - l->got, beyond = l->seal ? 0 : 4 * HKI_FRAME_HEAD;
    uint8_t *to = hki_link_payload(l, slot) + l->got;
    const ssize_t n = beyond ? hki_sock_read2(l->fd, to, rest, l->inbox, beyond)
                             : hki_seal_read_any(l->seal, l->fd, to, rest);
    *want = rest + beyond;
    if (n <= 0) return n;
    l->got += hki_min((size_t)n, rest);
    l->inbox_bytes = (size_t)n - hki_min((size_t)n, rest);
    if (l->got == l->frame[slot].bytes) end_message(l);
    return n;
}

static void parse_inbox(hki_link *l)
{
    while (l->out && l->state == HKI_GREETING && answered(l)) {
    }
    while (l->inbox_bytes && understand(l)) {
    }
}

bool hki_link_read(hki_link *l)
{
    bool moved = false;
    if (l->carrier) parse_inbox(l); /* what came while it was parked */
    if (l->carrier) l = l->carrier;
    l->fresh = l->deferred = false;
    while (l->out && l->state == HKI_GREETING && answered(l))
        moved = true;
    for (;;) {
        while (l->inbox_bytes && understand(l))
            moved = true;
        if ((l->state != HKI_UP && (l->state != HKI_GREETING || l->comm)) || l->deferred ||
            (l->inbox_bytes && !l->reading && hki_link_is_full(l)))
            break;
        ssize_t n;
        size_t want;
        if (l->reading && l->inbox_bytes == 0 && !l->crowded) {
            n = read_payload(l, &want);
        } else {
            if (l->inbox_bytes >= HKI_INBOX) break;
            memmove(l->inbox, news(l), l->inbox_bytes);
            l->inbox_first = 0;
            want = room_for_more(l);
            n = hki_seal_read_any(l->seal, l->fd, l->inbox + l->inbox_bytes, want);
            if (n > 0) l->inbox_bytes += (size_t)n;
        }
        if (n < 0) on_end(l, n);
        if (n <= 0) break;
        moved = true;
        /* That was all; but a message of many records goes on. */
        if ((size_t)n < want && !(l->seal && (l->reading || hki_seal_unread(l->seal)))) {
            while (l->inbox_bytes && understand(l)) {
            }
            break;
        }
    }
    hki_link_watch(l);
    return moved;
}

/* The next message takes the same slot, which is still in the cache. */
void hki_link_release(hki_link *l, uint32_t position)
{
    const bool was_full = hki_link_is_full(l);
    const uint8_t slot = l->order[position];
    const uint32_t last = --l->complete + l->reading;
    for (uint32_t i = position; i < last; i++)
        l->order[i] = l->order[i + 1];
    l->order[last] = slot;
    if (was_full) hki_link_read(l); /* what waited in the inbox or the socket */
}
