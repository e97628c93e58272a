/* SPDX-License-Identifier: Apache-2.0 */
#include "bootstrap/connect_back.h"

#include "base/wire.h"
#include "net/tcp/tcp_acceptor.h"
#include "net/tcp/tcp_dialer.h"
#include "os/os.h"

#include <errno.h>
#include <stdio.h>

typedef struct back_address {
    struct back_address *next;
    uint64_t job;
    uint32_t rank;
    hki_rendezvous_address address;
    int listener, fd; /* of the rank, and of the root's attempt; -1: none */
    hki_dialer dialer;
} back_address;

static struct {
    pthread_mutex_t lock;
    back_address *list;
} known = {.lock = PTHREAD_MUTEX_INITIALIZER};

void hki_connect_back_add(uint64_t job, uint32_t rank, const hki_rendezvous_address *address,
                          int listener)
{
    back_address *b = hki_alloc(sizeof *b);
    if (!b) {
        hki_close(listener);
        return;
    }
    *b = (back_address){.job = job, .rank = rank, .address = *address, .listener = listener};
    b->dialer.connect_us = HKI_FIRST_CONNECT_US;
    b->fd = hki_dialer_adopt(&b->dialer, -1); /* the rank has that long to join by itself */
    pthread_mutex_lock(&known.lock);
    b->next = known.list;
    known.list = b;
    pthread_mutex_unlock(&known.lock);
}

static void remove_address(back_address **at)
{
    back_address *b = *at;
    *at = b->next;
    hki_close(b->listener);
    hki_close(b->fd);
    hki_free(b);
}

void hki_connect_back_end(uint64_t job, uint32_t rank, bool is_root)
{
    pthread_mutex_lock(&known.lock);
    for (back_address **at = &known.list, *b; (b = *at);) {
        if (b->job == job && (is_root || b->rank == rank))
            remove_address(at);
        else
            at = &b->next;
    }
    pthread_mutex_unlock(&known.lock);
}

/* ---- The rank. The lock is held in the static functions. */

static back_address *find_own(uint64_t job, uint32_t rank)
{
    back_address *b = known.list;
    while (b && (b->job != job || b->rank != rank || b->listener < 0))
        b = b->next;
    return b;
}

bool hki_connect_back_listens(uint64_t job, uint32_t rank, char shown[HKI_RENDEZVOUS_TEXT])
{
    pthread_mutex_lock(&known.lock);
    const back_address *b = find_own(job, rank);
    if (b) snprintf(shown, HKI_RENDEZVOUS_TEXT, "%.100s", b->address.shown);
    pthread_mutex_unlock(&known.lock);
    return b;
}

/* The listener defers a connection until its first bytes are there. */
static bool close_unless_root(void *owner, int fd)
{
    const back_address *b = owner;
    uint8_t job[8];
    if (hki_sock_read(fd, job, sizeof job) == sizeof job && hki_get64(job) == b->address.job)
        return false;
    hki_close(fd);
    return true;
}

int hki_connect_back_accept(uint64_t job, uint32_t rank)
{
    pthread_mutex_lock(&known.lock);
    back_address *b = find_own(job, rank);
    const int fd = b ? hki_accept_each(b->listener, close_unless_root, NULL, b) : -1;
    pthread_mutex_unlock(&known.lock);
    if (fd >= 0) hki_tcp_tune(fd, 0);
    return fd < 0 ? -EAGAIN : fd;
}

/* ---- The root */

static int dial_next(back_address *b)
{
    hki_address_list list = {.port = b->address.port};
    for (int i = 0; i < b->address.ips; i++)
        if (!hki_address_is_local(b->address.ip[i]))
            memcpy(list.ip[list.n++], b->address.ip[i], sizeof *list.ip);
    return hki_dialer_next(&b->dialer, &list);
}

/* Attempts go on after a success too, until the rank joins: the address may lead elsewhere. */
static int advance(back_address *b, uint64_t now_us)
{
    hki_dialer *d = &b->dialer;
    hki_connect_request request = {.plain_bytes = sizeof b->address.job};
    hki_put64(request.hello, b->address.job);
    const int fd = b->fd;
    if (fd >= 0 && hki_dialer_advance(d, fd, &request, NULL) == HKI_CONNECT_DONE) {
        b->fd = -1;
        d->first_error = 0;
        return fd;
    }
    const bool is_due = now_us >= d->since_us + d->connect_us;
    if (d->state == HKI_CONNECT_PENDING && !is_due) return -1;
    if (fd >= 0 && d->state != HKI_CONNECT_UNREACHABLE)
        hki_dialer_record_error(d, d->state == HKI_CONNECT_PENDING ? ETIMEDOUT : ECONNRESET);
    hki_close(fd);
    b->fd = is_due ? dial_next(b) : -1;
    return -1;
}

int hki_connect_back_dial(uint64_t job, bool (*has_joined)(const hki_rendezvous *, uint32_t rank),
                          const hki_rendezvous *rendezvous)
{
    int fd = -1;
    pthread_mutex_lock(&known.lock);
    for (back_address **at = &known.list, *b; (b = *at) && fd < 0;) {
        const bool dials = b->job == job && b->listener < 0;
        if (dials && has_joined(rendezvous, b->rank)) {
            remove_address(at);
            continue;
        }
        if (dials) fd = advance(b, hki_now_us());
        at = &b->next;
    }
    pthread_mutex_unlock(&known.lock);
    return fd;
}

void hki_connect_back_explain(uint64_t job, hki_writer *w)
{
    pthread_mutex_lock(&known.lock);
    const back_address *b = known.list;
    while (b && (b->job != job || !b->dialer.first_error))
        b = b->next;
    if (b)
        hki_append(w, "%sRank %u has started, but %s cannot be reached at %.60s either (%s)",
                   w->len ? ". " : "", b->rank,
                   b->dialer.first_error == ECONNREFUSED ? "has ended or" : "it", b->address.shown,
                   strerror(b->dialer.first_error));
    pthread_mutex_unlock(&known.lock);
}
