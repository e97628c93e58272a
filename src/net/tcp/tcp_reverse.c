/* SPDX-License-Identifier: Apache-2.0 */
#include "net/tcp/tcp_reverse.h"

#include "net/tcp/tcp_address.h"
#include "os/os.h"

#include <errno.h>

#define POOL_SOCKETS 4 /* one for each channel, so that a new communicator need not wait */
#define RETRY_US 200000
#define ANSWER_US 10000000 /* at an address that has never worked, where a proxy may accept */
#define REFILL_US 2000000  /* for a living peer to replace connections that a proxy has closed */

struct hki_reverse_socket {
    hki_reverse_pool *pool;
    int fd;
    hki_dialer dialer;
};

struct hki_reverse_pool {
    hki_reverse_pool *next;
    hki_tcp *tcp;
    uint64_t token;
    bool dials;
    uint32_t known;     /* 1 plus the address that has worked, or 0 */
    uint32_t failures;  /* which select the next address until then */
    uint64_t closed_us; /* when the first one ended without a reset, since the last has arrived */
    hki_reverse_socket sockets[POOL_SOCKETS];
};

/* Returns the first communicator from `c` on that has the process, or NULL. */
static hki_tcp_comm *find_peer(hki_tcp_comm *c, uint64_t token, uint32_t *peer)
{
    for (; c; c = c->next)
        for (*peer = 0; *peer < c->shape.ranks; ++*peer)
            if (c->peers[*peer]->token == token) return c;
    return NULL;
}

static hki_reverse_pool *find_pool(const hki_tcp *t, uint64_t token, bool dials)
{
    hki_reverse_pool *p = t->reverse_pools;
    while (p && (p->token != token || p->dials != dials))
        p = p->next;
    return p;
}

static hki_reverse_pool *add_pool(hki_tcp *t, uint64_t token, bool dials)
{
    hki_reverse_pool *p = hki_alloc(sizeof *p);
    if (!p) return NULL;
    *p = (hki_reverse_pool){.next = t->reverse_pools, .tcp = t, .token = token, .dials = dials};
    for (size_t i = 0; i < POOL_SOCKETS; i++)
        p->sockets[i] = (hki_reverse_socket){.pool = p,
                                             .fd = -1,
                                             .dialer.connect_us = HKI_CONNECT_US};
    return t->reverse_pools = p;
}

/* Returns the descriptor, which becomes the caller's. */
static int detach(hki_reverse_socket *s)
{
    const int fd = s->fd;
    if (fd >= 0) hki_epoll_del(s->pool->tcp->epoll, fd);
    hki_dialer_cancel(&s->dialer);
    s->fd = -1;
    return fd;
}

static void drop(hki_reverse_socket *s) { hki_close(detach(s)); }

static void attach(hki_reverse_socket *s, int fd)
{
    const hki_reverse_pool *p = s->pool;
    s->fd = fd;
    if (fd < 0 ||
        hki_epoll_add(p->tcp->epoll, fd, !p->dials, p->dials, (uintptr_t)s | HKI_READY_REVERSE))
        drop(s);
}

/* ---- The process that dials */

static void dial(hki_reverse_socket *s)
{
    uint32_t rank;
    const hki_tcp_comm *c = find_peer(s->pool->tcp->comms, s->pool->token, &rank);
    if (!c) return;
    const hki_address_list list = hki_peer_addresses(c->peers[rank], false);
    hki_reverse_pool *p = s->pool;
    if (!p->known) p->known = hki_peer_known_address(c->peers[rank]);
    s->dialer.next = p->known ? p->known - 1 : s->dialer.attempts ? ++p->failures : 0;
    attach(s, hki_dialer_next(&s->dialer, &list));
}

void hki_reverse_offer(hki_tcp_comm *c, uint32_t peer)
{
    if (find_pool(c->tcp, c->peers[peer]->token, true)) return;
    hki_reverse_pool *p = add_pool(c->tcp, c->peers[peer]->token, true);
    for (size_t i = 0; p && i < POOL_SOCKETS; i++)
        dial(&p->sockets[i]);
}

static void advance(hki_reverse_socket *s)
{
    const hki_tcp *t = s->pool->tcp;
    const hki_tcp_comm *c = find_peer(t->comms, s->pool->token, &(uint32_t){0});
    const hki_job *job = c ? c->job : NULL;
    const hki_hello hello = {.uid = t->token,
                             .token = s->pool->token,
                             .channel = HKI_REVERSE_CHANNEL,
                             .key = job ? job->name : 0};
    const hki_connect_request request = hki_rank_request(&hello, job);
    const hki_connect_state state = hki_dialer_advance(&s->dialer, s->fd, &request, NULL);
    if (state == HKI_CONNECT_PENDING) return;
    if (state > HKI_CONNECT_DONE ||
        hki_epoll_mod(t->epoll, s->fd, true, false, (uintptr_t)s | HKI_READY_REVERSE))
        drop(s);
}

void hki_reverse_sweep(hki_tcp *t, uint64_t now_us)
{
    for (hki_reverse_pool *p = t->reverse_pools; p; p = p->next)
        for (hki_reverse_socket *s = p->sockets; p->dials && s < p->sockets + POOL_SOCKETS; s++) {
            s->dialer.answer_us = p->known || s->dialer.state == HKI_CONNECT_DONE ? 0 : ANSWER_US;
            if (now_us > hki_dialer_deadline_us(&s->dialer)) drop(s);
            if (s->fd < 0 && now_us > s->dialer.since_us + RETRY_US) dial(s);
        }
}

/* ---- Its peer */

/* Makes the links that have failed to connect wait for a reverse connection. */
static void restart_links(const hki_reverse_pool *p)
{
    for (hki_link *l = p->tcp->links; l; l = l->next) {
        if (!l->out || !l->comm || l->hello.token != p->token) continue;
        if (l->state == HKI_CLOSED && l->refused) l->state = HKI_DIALING;
        if (l->state != HKI_DIALING) continue;
        hki_link_broke(l);
        l->is_reverse = true;
    }
}

void hki_reverse_accept(hki_tcp *t, int fd, const hki_hello *hello)
{
    const hki_tcp_comm *c = find_peer(t->comms, hello->uid, &(uint32_t){0});
    while (c && hello->key != (c->job ? c->job->name : 0))
        c = find_peer(c->next, hello->uid, &(uint32_t){0});
    if (!c) return hki_close(fd); /* that process is in no job with that key */
    hki_reverse_pool *p = find_pool(t, hello->uid, false);
    const bool is_new = !p;
    if (is_new) p = add_pool(t, hello->uid, false);
    if (!p) return hki_close(fd);
    hki_reverse_socket *s = p->sockets; /* if none is free, one has broken unnoticed */
    for (hki_reverse_socket *other = s; other < p->sockets + POOL_SOCKETS; other++)
        if (s->fd >= 0 && (other->fd < 0 || other->dialer.since_us < s->dialer.since_us)) s = other;
    drop(s);
    hki_tcp_tune(fd, 0);
    attach(s, hki_dialer_adopt(&s->dialer, fd));
    if (is_new || p->closed_us) restart_links(p);
    p->closed_us = 0;
    t->pools_changed = true;
}

bool hki_reverse_is_offered(const hki_tcp *t, uint64_t token) { return find_pool(t, token, false); }

/* Closes it otherwise, because a reset looks like an end of file from the second read on. */
static bool is_open(hki_reverse_socket *s)
{
    const int n = hki_tcp_peek(s->fd);
    if (n == -EPIPE && !s->pool->closed_us) s->pool->closed_us = hki_now_us();
    if (n) drop(s);
    return !n;
}

int hki_reverse_take(const hki_link *l)
{
    const uint64_t cut_us = hki_link_peer(l)->cut_us;
    hki_reverse_pool *p = find_pool(l->tcp, l->hello.token, false);
    for (hki_reverse_socket *s = p->sockets; s < p->sockets + POOL_SOCKETS; s++)
        if (s->fd >= 0 && is_open(s)) return detach(s);
    if (!p->closed_us) return -EAGAIN;
    const bool was_cut = cut_us && p->closed_us < cut_us + RETRY_US;
    return was_cut || hki_now_us() > p->closed_us + REFILL_US ? -ECONNREFUSED : -EAGAIN;
}

/* ---- Both */

static int on_input(hki_reverse_socket *s)
{
    const int n = hki_tcp_peek(s->fd);
    if (n < 0) drop(s);
    if (n <= 0) return -1;
    const int fd = detach(s);
    s->pool->known = s->dialer.current + 1;
    dial(s);
    return fd;
}

int hki_reverse_on_ready(hki_reverse_socket *s)
{
    if (s->fd < 0) return -1;
    if (!s->pool->dials) {
        s->pool->tcp->pools_changed |= !is_open(s);
        return -1;
    }
    if (s->dialer.state == HKI_CONNECT_DONE) return on_input(s);
    advance(s);
    return -1;
}

hki_tcp *hki_reverse_owner(const hki_reverse_socket *s) { return s->pool->tcp; }

void hki_reverse_prune(hki_tcp *t)
{
    for (hki_reverse_pool **at = &t->reverse_pools, *p; (p = *at);) {
        if (find_peer(t->comms, p->token, &(uint32_t){0})) {
            at = &p->next;
            continue;
        }
        for (size_t i = 0; i < POOL_SOCKETS; i++)
            drop(&p->sockets[i]);
        *at = p->next;
        hki_free(p);
    }
}

void hki_reverse_forked(hki_tcp *t)
{
    for (const hki_reverse_pool *p = t->reverse_pools; p; p = p->next)
        for (size_t i = 0; i < POOL_SOCKETS; i++)
            hki_close(p->sockets[i].fd);
}
