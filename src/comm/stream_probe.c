/* SPDX-License-Identifier: Apache-2.0
 *
 * Measures the rate of links on which a timed transfer would mostly measure the round trip. Each
 * host streams to the next for a fixed number of round trips. The receiver times the last two
 * fifths. If they differ, TCP is still in slow start or the path is unsteady: the rate is unknown.
 *
 * It uses the communicator's own connections, which saves their handshakes later. */
#include "comm/link_probe.h"

#include "os/tcp_info.h"

enum {
    ROUND_TRIPS = 10,
    MIN_US = 200000, /* of the stream, well above scheduling delays */
    MIN_BYTES = 64 << 10,
    LEAD = 4,
    MARKS = 3, /* at three, four and five fifths */
    FINGERPRINT = 1
};

typedef struct stream {
    hk_comm *comm;
    hki_port *port;
    uint32_t to, from;
    uint64_t round_trip_us, duration_us;
    uint64_t sent, allowed, first_sent_us;
    uint64_t received, first_received_us;
    struct {
        uint64_t bytes, us;
    } mark[MARKS];
    uint32_t marks;
    bool sent_all, received_all; /* an empty message ends the stream */
} stream;

static void send_more(stream *s, uint64_t now_us)
{
    /* A full socket buffer would take seconds to drain on a slow link. And a host that is far ahead
     * of what it receives fills a queue in which its own acknowledgements wait. */
    if (s->sent >= s->allowed && s->sent <= LEAD * (s->received + MIN_BYTES) &&
        s->port->ops->transmitted(s->port, s->to))
        s->allowed = s->sent + hki_max(s->sent / 8, MIN_BYTES);
    const bool ends = s->first_sent_us && now_us - s->first_sent_us >= s->duration_us;
    while (!s->sent_all && (ends || s->sent < s->allowed)) {
        const size_t bytes = hki_min(hki_max(s->sent / 64, MIN_BYTES), s->port->slot_bytes);
        const hki_outgoing o = {.peers = &s->to,
                                .n = 1,
                                .bytes = ends ? 0 : bytes,
                                .fingerprint = FINGERPRINT};
        void *at[2];
        if (s->port->ops->reserve(s->port, &o, &(hki_places){.at = at}) != HKI_GO) return;
        memset(at[0], 0, o.bytes);
        s->port->ops->commit(s->port, &o);
        if (s->sent && !s->first_sent_us) s->first_sent_us = now_us; /* the stream is up */
        s->sent += o.bytes;
        s->sent_all = ends;
    }
}

static void receive_more(stream *s)
{
    const uint64_t before = s->received;
    for (hki_msg m; !s->received_all && s->port->ops->peek(s->port, s->from, &m) == HKI_GO;) {
        s->received += m.bytes;
        s->received_all = !m.bytes;
        s->port->ops->release(s->port, s->from);
    }
    if (s->received == before || s->marks == MARKS) return;
    const uint64_t now_us = hki_now_us(), fifth_us = s->duration_us / 5;
    if (!before) s->first_received_us = now_us;
    s->mark[s->marks].bytes = s->received;
    s->mark[s->marks].us = now_us;
    s->marks += now_us - s->first_received_us >= (3 + s->marks) * fifth_us;
}

static bool progress(void *arg)
{
    stream *s = arg;
    hki_board *control = s->comm->routes.remote;
    if (hki_comm_status(s->comm) || s->port->status || control->ops->has_ended(control, s->to) ||
        control->ops->has_ended(control, s->from))
        return true; /* the next round of the bootstrap names the rank */
    send_more(s, hki_now_us());
    receive_more(s);
    s->comm->engine->polls |= !s->sent_all;
    return s->sent_all && s->received_all && !s->port->ops->unread(s->port, s->to);
}

/* Returns MB/s between two marks, or 0 if they are too close. */
static double rate_between(const stream *s, uint32_t a, uint32_t b)
{
    if (s->mark[b].us < s->mark[a].us + s->duration_us / 12) return 0;
    return (double)(s->mark[b].bytes - s->mark[a].bytes) / (double)(s->mark[b].us - s->mark[a].us);
}

static uint32_t steady_rate(const stream *s)
{
    const double tolerance = 1.3, first = rate_between(s, 0, 1), second = rate_between(s, 1, 2);
    if (first >= tolerance * second || second >= tolerance * first) return 0;
    return (uint32_t)hki_max((uint64_t)rate_between(s, 0, 2), 1);
}

/* Noise only lowers a rate, so the better direction counts, unless it stays within the site. */
uint32_t hki_stream_probe_rate(const hki_layout *l, const hki_link_result *all, uint32_t host)
{
    const hki_link_result *before = &all[l->member[l->first[(host + l->hosts - 1) % l->hosts]]],
                          *own = &all[l->member[l->first[host]]],
                          *next = &all[l->member[l->first[(host + 1) % l->hosts]]];
    if (before->next_is_near != own->next_is_near)
        return (own->next_is_near ? own : next)->mb_per_s;
    return (uint32_t)hki_max(own->mb_per_s, next->mb_per_s);
}

hki_link_result hki_stream_probe(hk_comm *comm, uint64_t timeout_us)
{
    const hki_layout *l = comm->layout;
    const uint32_t me = comm->routes.shape.rank, host = l->host[me];
    stream s = {.comm = comm,
                .port = comm->routes.remote_port[HKI_BULK_CHANNEL],
                .to = l->member[l->first[(host + 1) % l->hosts]],
                .from = l->member[l->first[(host + l->hosts - 1) % l->hosts]],
                .round_trip_us = l->latency_ns / 500};
    if (l->member[l->first[host]] != me) return (hki_link_result){0};
    s.duration_us = hki_min(hki_max(ROUND_TRIPS * s.round_trip_us, MIN_US), timeout_us / 4);
    hki_lock_take(&comm->engine->lock);
    s.port->probes = true;
    hki_engine_wait(comm->engine, progress, &s, hki_now_us() + timeout_us);
    s.port->probes = false;
    hki_board *control = comm->routes.remote;
    const bool near = control->ops->round_trip_us(control, s.to) < s.round_trip_us / 4;
    s.port->stats = (hk_link_stats){0};
    hki_lock_give(&comm->engine->lock);
    const bool fills_buffers = rate_between(&s, 1, 2) * (double)s.round_trip_us >=
                               (double)(comm->routes.shape.sockets * hki_tcp_window_bytes());
    return (hki_link_result){fills_buffers ? 0 : steady_rate(&s), fills_buffers ? HKI_SOCKETS : 0,
                             !s.received_all, near};
}
