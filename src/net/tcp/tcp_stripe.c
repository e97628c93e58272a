/* SPDX-License-Identifier: Apache-2.0 */
#include "net/tcp/tcp_stripe.h"

#include "net/tcp/tcp_lossless.h"
#include "os/os.h"
#include "os/tcp_info.h"

#include <string.h>

/* How long a message waits for the handshake of a new stream. */
#define HANDSHAKE_US 20000
#define HANDSHAKE_ROUND_TRIPS 4

static uint32_t wanted_streams(const hki_tcp_comm *c, size_t bytes)
{
    return (uint32_t)hki_min(hki_streams(&c->shape, c->peers), bytes / HKI_FRAGMENT_BYTES);
}

/* Between distant hosts, no probe chooses the number of streams. */
static bool adds_streams(const hki_tcp_comm *c)
{
    return c->shape.latency_ns && !c->shape.has_link_rates &&
           !c->peers[c->shape.rank]->threads.sockets;
}

/* Doubles the streams once the socket buffers limit the newest of them. Rate times the shortest
 * round trip leaves out what only waits in a queue. */
static void add_streams(hki_tcp_comm *c, const hki_link *newest)
{
    static size_t window_bytes; /* the engine's lock guards it */
    hki_tcp_sample s;
    if (!window_bytes) window_bytes = hki_tcp_window_bytes();
    if (newest->fd >= 0 && hki_tcp_read_sample(newest->fd, &s) &&
        s.delivery_rate * s.min_rtt_us / 1000000 >= window_bytes / 4 * 3)
        c->shape.sockets = (uint32_t)hki_min(2 * (uint64_t)c->shape.sockets, HKI_SOCKETS);
}

bool hki_stripe_connect(const hki_link *first, size_t bytes)
{
    hki_tcp_comm *c = first->comm;
    const uint32_t wait_us = HANDSHAKE_US + HANDSHAKE_ROUND_TRIPS * (c->shape.latency_ns / 500);
    bool ready = true;
    for (uint32_t k = 1; k < wanted_streams(c, bytes); k++) {
        const hki_link *l = c->out[hki_tcp_at(c, first->channel, first->peer, k)];
        if (!l && c->tcp->streams_left) l = hki_tcp_dial_rank(c, first->peer, first->channel, k);
        if (k >= HKI_HOST_STREAMS && adds_streams(c)) continue; /* the others carry it meanwhile */
        if (l && l->state < HKI_UP && hki_now_us() < l->created_us + wait_us) ready = false;
    }
    return ready;
}

static uint32_t usable_streams(hki_link *first, size_t bytes, hki_link *links[HKI_SOCKETS])
{
    const hki_tcp_comm *c = first->comm;
    uint32_t n = 0;
    links[n++] = first;
    /* Sends are not paced, and the bursts of several streams overflow the queue of a high-latency
     * link. So long ones are striped only while the first stream's socket buffer is the limit.
     * Short ones gain an initial window from each stream, whenever TCP repeats its slow start. */
    const bool is_long_send = first->channel + 1 == c->shape.channels &&
                              bytes > c->shape.slot_bytes / 2;
    if (c->shape.latency_ns && is_long_send && first->q_used < c->shape.slots / 2) return n;
    for (uint32_t k = 1; k < wanted_streams(c, bytes); k++) {
        hki_link *l = c->out[hki_tcp_at(c, first->channel, first->peer, k)];
        if (l && l->state == HKI_UP && l->q_used < c->shape.slots) links[n++] = l;
    }
    return n;
}

void hki_stripe_send(hki_link *first, hki_frame frame, hki_parcel message, uint32_t *number)
{
    hki_link *links[HKI_SOCKETS];
    const uint32_t n = usable_streams(first, message.bytes, links);
    if (n == first->comm->shape.sockets && n < HKI_SOCKETS && adds_streams(first->comm))
        add_streams(first->comm, links[n - 1]);
    const uint8_t *payload = message.lent ? message.lent : hki_link_next_payload(first);
    if (message.unsent) *message.unsent += n - 1;
    for (uint32_t k = 0; k < n; k++) {
        const size_t begin = message.bytes * k / n, bytes = message.bytes * (k + 1) / n - begin;
        if (n > 1) frame.fragment = k + 1 < n ? HKI_FRAGMENT_MORE : HKI_FRAGMENT_LAST;
        frame.bytes = (uint32_t)bytes;
        frame.extra = ++*number;
        if (k && !message.lent) memcpy(hki_link_next_payload(links[k]), payload + begin, bytes);
        const hki_parcel fragment = {bytes, message.lent ? payload + begin : NULL, message.unsent};
        hki_link_enqueue(links[k], &frame, fragment);
    }
    for (uint32_t k = 0; k < n; k++)
        if (links[k]->q_used == 1 || !links[k]->want_out) hki_link_write(links[k]);
}

bool hki_stripe_append(hki_assembly *a, const hki_frame *f, const void *payload, size_t capacity)
{
    if (!a->data || f->bytes > capacity - a->bytes) return false;
    if (a->bytes &&
        (!f->fragment || f->fingerprint != a->fingerprint || f->compressed != a->compressed))
        return false;
    uint8_t *fragments = a->data + (f->compressed ? capacity : 0);
    size_t bytes = a->bytes + f->bytes;
    const bool complete = f->fragment != HKI_FRAGMENT_MORE;
    if (f->fragment) memcpy(fragments + a->bytes, payload, f->bytes);
    if (complete && f->compressed)
        bytes = hki_tcp_decompress(a->data, capacity, f->fragment ? fragments : payload, bytes);
    if (bytes) *a = (hki_assembly){a->data, bytes, f->fingerprint, complete, f->compressed};
    return bytes;
}
