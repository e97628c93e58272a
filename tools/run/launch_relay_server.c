/* SPDX-License-Identifier: Apache-2.0
 * Holds the join requests of other hosts in this host's folder, and returns their offers. */
#include "launch_relay.h"

#include "common/output.h"

#include <errno.h>
#include <stdlib.h>

#define CONNECTIONS 64
#define REQUESTS 1024
#define POLL_MS 100

typedef struct relay_connection {
    hki_stream stream;
    bool has_head;
    uint8_t head[HKI_HANDSHAKE_HEAD];
    hki_join_message message;
} relay_connection;

typedef struct held_request {
    hki_join_entry entry;
    void *lock;        /* NULL if the client's own file is there, in a shared folder */
    uint64_t until_us; /* 0: the entry is free */
} held_request;

typedef struct relay_server {
    const launch_relay *relay;
    hki_acceptor *acceptor;
    relay_connection connections[CONNECTIONS]; /* as the acceptor's entries */
    held_request held[REQUESTS];
} relay_server;

static relay_connection *connection_of(const hki_pending *pending)
{
    relay_server *s = pending->acceptor->owner;
    return &s->connections[pending - s->acceptor->pending];
}

static void release(hki_pending *pending, bool keeps_fd)
{
    hki_stream_close(&connection_of(pending)->stream);
}

static bool take(void *owner, int fd)
{
    const relay_server *s = owner;
    relay_connection *c = connection_of(hki_acceptor_add(s->acceptor, fd));
    c->stream = (hki_stream){.fd = fd};
    c->has_head = false;
    return true;
}

static void expire(relay_server *s, uint64_t now_us)
{
    hki_acceptor_expire(s->acceptor, now_us);
    for (held_request *h = s->held; h < s->held + REQUESTS; h++) {
        if (!h->until_us || now_us < h->until_us) continue;
        if (h->lock) hki_join_request_close(s->relay->dir, &h->entry.request, h->lock);
        h->until_us = 0;
    }
}

static held_request *hold(relay_server *s, const hki_join_request *request)
{
    held_request *unused = NULL;
    for (held_request *h = s->held; h < s->held + REQUESTS; h++) {
        if (h->until_us && h->entry.request.token == request->token) return h;
        if (!h->until_us) unused = h;
    }
    if (unused)
        *unused = (held_request){.entry.request = *request,
                                 .lock = hki_join_request_create(s->relay->dir, request)};
    return unused;
}

/* The offer is kept, because the reply may be lost. */
static void answer(relay_server *s, hki_join_entry *entry)
{
    const char *dir = s->relay->dir;
    held_request *h = hold(s, &entry->request);
    if (!h) return;
    h->until_us = hki_now_us() + RELAY_EXCHANGE_US;
    if (h->lock && !hki_join_request_pending(dir, &h->entry.request)) {
        if (!hki_join_offer_read(dir, &h->entry.request, &h->entry.offer)) h->until_us = 0;
        hki_join_request_close(dir, &h->entry.request, h->lock);
        h->lock = NULL;
    }
    entry->offer = h->entry.offer;
}

/* Returns whether the connection stays open. */
static bool advance(relay_server *s, hki_pending *pending)
{
    relay_connection *c = connection_of(pending);
    hki_join_message *m = &c->message;
    hki_handshake_head head;
    hki_reading r = HKI_READ_ALL;
    if (!c->stream.seal)
        r = hki_stream_accept(&c->stream, pending, s->relay->proof, (char[HKI_RENDEZVOUS_TEXT]){0});
    if (r == HKI_READ_ALL && !c->has_head) r = hki_stream_read(&c->stream, c->head, sizeof c->head);
    if (r != HKI_READ_ALL) return r == HKI_READ_MORE;
    c->has_head = true;
    if (!hki_handshake_read_head(c->head, &head) || head.bytes > sizeof *m) return false;
    if ((r = hki_stream_read(&c->stream, m, head.bytes)) != HKI_READ_ALL) return r == HKI_READ_MORE;
    if (!hki_join_message_is_valid(m, head.bytes)) return false;
    if (!launch_relay_is_same_job(&m->header, &s->relay->own)) m->n = 0;
    for (uint64_t i = 0; i < m->n; i++)
        answer(s, &m->entries[i]);
    m->header = s->relay->own;
    m->hosts = hki_join_hosts_read(s->relay->dir);
    launch_relay_send(&c->stream, m, hki_now_us() + RELAY_EXCHANGE_US);
    return false;
}

/* Another launcher of this machine may have the port until its ranks are gone. */
static int try_listen(const launch_relay *relay)
{
    static bool has_warned;
    uint16_t port = relay->port;
    const int fd = hki_tcp_listen("", &port, CONNECTIONS);
    if (fd < 0 && !has_warned)
        output_line(stderr, "hocket run: cannot listen at port %u (%s): give --join another host",
                    relay->port, strerror(-fd));
    has_warned |= fd < 0;
    return fd;
}

void launch_relay_serve(const launch_relay *relay, const atomic_bool *has_member)
{
    relay_server *s = tool_alloc(sizeof *s);
    s->relay = relay;
    s->acceptor = hki_acceptor_new(CONNECTIONS, release, s);
    if (!s->acceptor) tool_fail(TOOL_COMMUNICATOR, "out of memory");
    int listener = -1;
    while (*has_member) {
        if (listener < 0) listener = try_listen(relay);
        struct pollfd polls[1 + CONNECTIONS] = {{listener, POLLIN, 0}};
        for (uint32_t i = 0; i < s->acceptor->used; i++)
            polls[1 + i] = (struct pollfd){s->acceptor->pending[i].fd, POLLIN, 0};
        poll(polls, 1 + s->acceptor->used, POLL_MS);
        expire(s, hki_now_us());
        if (polls[0].revents) hki_accept_each(listener, take, NULL, s);
        for (hki_pending *p = s->acceptor->pending; p < s->acceptor->pending + s->acceptor->used;
             p++)
            if (p->fd >= 0 && !advance(s, p)) hki_pending_remove(p, false);
    }
    hki_close(listener);
    expire(s, UINT64_MAX);
    hki_acceptor_free(s->acceptor);
    free(s);
}
