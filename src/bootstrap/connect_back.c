/* SPDX-License-Identifier: Apache-2.0 */
#include "bootstrap/connect_back.h"

#include "base/wire.h"
#include "net/tcp/tcp_connector.h"
#include "os/os.h"

#include <errno.h>
#include <stdio.h>

#define FIRST_US 250000    /* before the first attempt, and for it; doubled for each address list */
#define LONGEST_US 2000000 /* the same at most */
#define IN_A_ROW 64        /* connections of others that are closed in one call */

typedef struct back_address {
    struct back_address *next;
    uint64_t job;
    uint32_t rank;
    hki_rendezvous_address address;
    int listener, fd; /* of the rank, and of the root's attempt; -1: none */
    uint32_t attempts;
    uint64_t next_us; /* for the next attempt */
    int error;        /* of the first address */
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
    b->fd = -1;
    b->next_us = hki_now_us() + FIRST_US;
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

static const back_address *find_own(uint64_t job, uint32_t rank)
{
    const back_address *b = known.list;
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
static bool is_from_root(const back_address *b, int fd)
{
    uint8_t job[8];
    return hki_sock_read(fd, job, sizeof job) == sizeof job && hki_get64(job) == b->address.job;
}

int hki_connect_back_accept(uint64_t job, uint32_t rank)
{
    int fd = -1;
    pthread_mutex_lock(&known.lock);
    const back_address *b = find_own(job, rank);
    for (int i = 0; b && i < IN_A_ROW && (fd = hki_accept(b->listener)) >= 0; i++) {
        if (is_from_root(b, fd)) break;
        hki_close(fd);
        fd = -1;
    }
    pthread_mutex_unlock(&known.lock);
    if (fd >= 0) hki_tcp_tune(fd, 0);
    return fd < 0 ? -1 : fd;
}

/* ---- The root */

static void end_attempt(back_address *b, int error)
{
    if ((b->attempts - 1) % (uint32_t)b->address.ips == 0) b->error = error;
    hki_close(b->fd);
    b->fd = -1;
}

static void begin_attempt(back_address *b, uint64_t now_us)
{
    const uint32_t ips = (uint32_t)b->address.ips;
    const char *ip = b->address.ip[b->attempts % ips];
    b->next_us = now_us + hki_min((uint64_t)FIRST_US << hki_min(b->attempts / ips, 8), LONGEST_US);
    b->attempts++;
    b->fd = hki_address_is_local(ip) ? -EADDRNOTAVAIL : hki_tcp_dial(ip, b->address.port);
    if (b->fd < 0) end_attempt(b, -b->fd);
}

/* Attempts go on after a success too, until the rank joins: the address may lead elsewhere. */
static int advance(back_address *b, uint64_t now_us)
{
    const int fd = b->fd;
    hki_connector connector = {0};
    hki_connect_request request = {.plain_bytes = sizeof b->address.job};
    hki_put64(request.hello, b->address.job);
    const hki_connect_state state = fd < 0 ? HKI_CONNECT_PENDING
                                           : hki_connector_advance(&connector, fd, &request, NULL);
    if (state == HKI_CONNECT_DONE) {
        b->fd = -1;
        b->error = 0;
        return fd;
    }
    if (state != HKI_CONNECT_PENDING)
        end_attempt(b, connector.error ? connector.error : ECONNRESET);
    if (now_us < b->next_us) return -1;
    if (b->fd >= 0) end_attempt(b, ETIMEDOUT);
    begin_attempt(b, now_us);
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
    while (b && (b->job != job || !b->error))
        b = b->next;
    if (b)
        hki_append(w, "%sRank %u has started, but %s cannot be reached at %.60s either (%s)",
                   w->len ? ". " : "", b->rank, b->error == ECONNREFUSED ? "has ended or" : "it",
                   b->address.shown, strerror(b->error));
    pthread_mutex_unlock(&known.lock);
}
