/* SPDX-License-Identifier: Apache-2.0 */
#include "net/tcp/tcp_door.h"

#include "diag/log.h"
#include "net/tcp/tcp_address.h"
#include "net/tcp/tcp_reverse.h"
#include "os/os.h"

#include <errno.h>
#include <stdio.h>
#include <string.h>

/* For a connection to say hello: its rank may be computing between dialing and the next call. */
#define STRANGER_US 10000000
#define PARKED_US 60000000 /* for its communicator to come into being */
#define SILENT_US 500000   /* longer than a connection takes between continents */
/* Before a link that no message waits for is dialed again. */
#define REDIAL_US 1000000
/* Bounds the memory of additional streams. A rank with many peers fills its link without them. */
#define MAX_EXTRA_STREAMS 1024

/* ---- The process's end */

static void warn_if_buffers_capped(int fd)
{
    static atomic_bool warned;
    uint64_t wanted;
    if (!hki_env_value("HOCKET_SOCKBUF", NULL, &wanted, (char[160]){0}) || !wanted) return;
    const size_t granted = hki_sock_buffer_bytes(fd);
    if (granted >= wanted || atomic_exchange(&warned, true)) return;
    HKI_LOG(WARN, NET, -1,
            "HOCKET_SOCKBUF=%s is capped at %zu bytes. Raise net.core.rmem_max and "
            "net.core.wmem_max, or unset it: the kernel's autotuning is not bound by them",
            hki_env("HOCKET_SOCKBUF"), granted);
}

bool hki_tcp_open(hki_tcp *t, int epoll, uint64_t token, bool here, char error[160])
{
    t->epoll = epoll;
    t->token = token;
    t->on_hello = hki_link_on_hello;
    t->streams_left = (uint32_t)hki_min(hki_descriptor_limit() / 4, MAX_EXTRA_STREAMS);
    t->listener = hki_tcp_listen(here ? "127.0.0.1" : "", &t->end.port, 1024);
    t->spare = hki_epoll();
    t->door = hki_door_open(t);
    const int r = t->listener < 0 ? t->listener
                  : t->spare < 0  ? t->spare
                  : !t->door      ? -ENOMEM
                                  : hki_epoll_add(epoll, t->listener, true, false,
                                                  (uintptr_t)t | HKI_READY_LISTENER);
    if (!r) warn_if_buffers_capped(t->listener);
    if (!r) return true;
    char why[HKI_WHY];
    hki_why_text(r, why);
    const char *range = hki_env("HOCKET_PORT_RANGE");
    if (t->listener == -EADDRINUSE && range)
        snprintf(error, 160,
                 "all ports of HOCKET_PORT_RANGE=%.40s are in use: each process needs one", range);
    else if (t->listener == -EINVAL && range)
        snprintf(error, 160, "HOCKET_PORT_RANGE='%.40s' is not FIRST-LAST", range);
    else
        snprintf(error, 160, "cannot listen on a TCP port: %s", why);
    if (t->door) hki_door_close(t, false);
    hki_close(t->spare);
    hki_close(t->listener);
    return false;
}

void hki_tcp_close(hki_tcp *t)
{
    HKI_ASSERT(!t->comms);
    while (t->links)
        hki_link_free(t->links);
    hki_door_close(t, false);
    hki_epoll_del(t->epoll, t->listener);
    hki_close(t->spare);
    hki_close(t->listener);
}

/* The epoll set is shared with the parent: it is left alone. */
void hki_tcp_forked(hki_tcp *t)
{
    hki_close(t->spare);
    hki_close(t->listener);
    hki_door_close(t, true);
    hki_reverse_forked(t);
    for (const hki_link *l = t->links; l; l = l->next)
        if (!l->carrier) hki_close(l->fd);
}

/* ---- Progress */

/* Moves a link that is ready, or may be. */
static bool move(hki_link *l)
{
    switch (l->state) {
    case HKI_DIALING:
    case HKI_PROVING:
        return hki_tcp_advance_dial(l);
    case HKI_PARKED: hki_link_broke(l); return false; /* only an error wakes it */
    default: break;
    }
    if (l->is_polled) { /* the next parallel region reads it; if there is none, the next turn */
        l->is_polled = false;
        return false;
    }
    const bool wrote = l->want_out && hki_link_write(l);
    return hki_link_read(l) || wrote;
}

/* An authenticated link has reached the right process, however long that one takes to answer. */
static bool is_overdue(const hki_link *l, uint64_t now)
{
    if (l->state == HKI_GREETING && l->comm->job && l->comm->job->name) return false;
    return l->fd >= 0 && now > hki_dialer_deadline_us(&l->dialer);
}

/* Returns whether the peer should connect back. One that was reached before has more time. */
static bool is_unanswered(const hki_link *l, uint64_t now)
{
    const uint32_t addresses = hki_link_addresses(l).n;
    if (l->is_reverse || hki_no_descriptor(l->fd)) return false;
    if (hki_link_peer(l)->address)
        return l->state == HKI_DIALING && l->dialer.attempts >= addresses && is_overdue(l, now);
    return now > l->created_us + SILENT_US &&
           (l->state == HKI_DIALING || l->dialer.attempts > addresses);
}

/* Links that took too long: strangers, parked ones, addresses that do not answer. Those without a
 * communicator are freed. A link may be younger than `now`. */
void hki_tcp_sweep(hki_tcp *t, uint64_t now)
{
    hki_tcp_listen_on(t);
    hki_reverse_sweep(t, now);
    for (hki_link *l = t->links, *next; l; l = next) {
        next = l->next;
        if (!l->comm && (l->state == HKI_CLOSED ||
                         (l->state == HKI_GREETING && now > l->since_us + STRANGER_US) ||
                         (l->state == HKI_PARKED && now > l->since_us + PARKED_US))) {
            hki_link_free(l);
            continue;
        }
        l->may_have_ended = true;
        if (l->q_used && l->comm && l->state != HKI_UP && l->comm->others[l->peer].is_gone) {
            hki_link_broke(l);
            l->state = HKI_CLOSED;
        }
        if (!l->out || !l->comm || l->state == HKI_UP || l->state == HKI_CLOSED) continue;
        if (now < l->yields_until_us) continue;
        /* The answer may have come while this rank computed. */
        if (l->fd >= 0 && (is_overdue(l, now) || is_unanswered(l, now))) move(l);
        if (l->state == HKI_UP || l->state == HKI_CLOSED) continue;
        if (is_unanswered(l, now)) hki_link_notify(l, HKI_LINK_UNANSWERED);
        if (is_overdue(l, now)) {
            l->refused = 0; /* in an outage, only the addresses that lead elsewhere refuse */
            hki_dialer_record_error(&l->dialer, ETIMEDOUT);
            hki_link_broke(l);
        }
        if (l->fd < 0 && (l->q_used || l->comm->failed || now > l->since_us + REDIAL_US))
            hki_tcp_dial_next(l);
    }
}

bool hki_tcp_progress(hki_tcp *t)
{
    t->turns++;
    uint64_t ready[64];
    bool moved = false;
    const int n = hki_epoll_wait(t->epoll, ready, HKI_COUNT(ready), 0);
    for (int i = 0; i < n; i++) {
        const unsigned kind = ready[i] & HKI_READY_MASK;
        void *what = (void *)(uintptr_t)(ready[i] - kind);
        hki_link *l = what;
        moved |= kind == HKI_READY_LISTENER;
        if (kind == HKI_READY_LISTENER) hki_door_accept(what);
        if (kind == HKI_READY_GUEST && ((hki_pending *)what)->fd >= 0) hki_door_hear(what);
        const int taken = kind == HKI_READY_REVERSE ? hki_reverse_on_ready(what) : -1;
        if (taken >= 0) hki_door_add(hki_reverse_owner(what), taken);
        if (kind || !l || l->fd < 0) continue; /* closed by what was handled before */
        moved |= move(l);
    }
    if (HKI_UNLIKELY(t->pools_changed)) {
        t->pools_changed = false;
        for (hki_link *l = t->links; l; l = l->next)
            if (l->is_reverse && l->state == HKI_DIALING && l->fd < 0) hki_tcp_dial_next(l);
    }
    if (t->end.paced) {
        t->end.paced = false;
        for (hki_link *l = t->links; l && !t->end.paced; l = l->next)
            if (l->q_used) moved |= hki_link_write(l);
    }
    if (HKI_UNLIKELY(t->door->n)) hki_acceptor_expire(t->door, hki_now_us());
    return moved;
}

/* ---- A communicator's end */

static bool unsent(const hki_tcp_comm *c)
{
    for (const hki_link *l = c->tcp->links; l; l = l->next)
        if (l->comm == c && (l->state == HKI_UP || l->state == HKI_GREETING) &&
            (l->q_used || l->notes_bytes || hki_link_has_queued(l, 0)))
            return true;
    return false;
}

void hki_tcp_flush(hki_tcp_comm *c)
{
    hki_tcp *t = c->tcp;
    const uint64_t until = hki_now_us() + 300000;
    while (unsent(c) && hki_now_us() < until)
        for (hki_link *l = t->links; l; l = l->next)
            if (l->comm == c) {
                if (!hki_link_write(l) && l->fd >= 0) hki_poll_fd(l->fd, true, hki_now_us() + 1000);
                hki_link_read(l);
            }
}

void hki_tcp_leave(hki_tcp_comm *c)
{
    hki_tcp *t = c->tcp;
    hki_tcp_comm **at = &t->comms;
    while (*at && *at != c)
        at = &(*at)->next;
    if (*at) *at = c->next;
    for (hki_link *l = t->links, *next; l; l = next) {
        next = l->next;
        if (l->comm != c || hki_tunnel_outlive(l)) continue;
        hki_link_discard_input(l);
        hki_link_free(l);
    }
    hki_reverse_prune(t);
    hki_free(c->out);
    hki_free(c->in);
    for (size_t i = 0; c->assemblies && i < hki_tcp_fifos(c); i++)
        hki_free(c->assemblies[i].data);
    hki_free(c->assemblies);
    hki_free(c->expected);
    hki_free(c->others);
    for (size_t i = 0; i < HKI_COUNT(c->compressed); i++)
        hki_free(c->compressed[i]);
}

bool hki_tcp_join(hki_tcp_comm *c, const hki_joining *j)
{
    hki_tcp *t = c->tcp;
    const hki_shape *s = &c->shape;
    c->peers = j->peers;
    c->job = j->job;
    c->lossless = j->lossless;
    const size_t lanes = (hki_tcp_workers(c) + (size_t)s->has_workers) * s->ranks;
    c->sockets = 1;
    c->out = hki_alloc(lanes * HKI_LINK_INDEXES * sizeof *c->out);
    c->in = hki_alloc(lanes * HKI_LINK_INDEXES * sizeof *c->in);
    c->expected = hki_alloc(hki_tcp_fifos(c) * sizeof *c->expected);
    c->assemblies = hki_alloc(hki_tcp_fifos(c) * sizeof *c->assemblies);
    c->others = hki_alloc(s->ranks * sizeof *c->others);
    c->next = t->comms;
    t->comms = c;
    if (!c->out || !c->in || !c->expected || !c->assemblies || !c->others) return false;
    if (j->rate) t->rate = j->rate;
    for (hki_link *l = t->links, *next; l; l = next) { /* those that came early */
        next = l->next;
        if (l->state == HKI_PARKED && l->hello.uid == s->uid && l->hello.to == s->rank)
            hki_link_welcome(l, c);
    }
    return true;
}

const hki_transport hki_transport_tcp = {
    .id = HKI_TRANSPORT_TCP,
    .name = "tcp",
    .summary = "TCP sockets: one listening port for each process, connections on first use",
    .title = "TCP",
    .reach = HKI_BETWEEN_HOSTS,
    .preference = 1,
    .has_worker_channels = true,
    .port = hki_tcp_port,
    .revoke = hki_tcp_let_go,
    .undelivered = hki_tcp_undelivered,
    .dropped = hki_tcp_dropped,
    .receiving = hki_tcp_receiving,
};
