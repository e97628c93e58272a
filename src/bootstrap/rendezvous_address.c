/* SPDX-License-Identifier: Apache-2.0
 * Listens at a rendezvous address, or connects to it.
 *
 * The bootstrap root listens on an abstract Unix socket, a TCP port, or both. Other ranks try
 * the Unix socket, then each IP address, and stay connected until all are ready. An address
 * whose handshake takes 2 s yields to the next, and that limit doubles in each pass.
 *
 * The root binds the first of eight socket names, suffixed `-0` to `-7`, that no other user
 * holds. Both sides check `SO_PEERCRED` and silently disconnect other users. The overflow UID is
 * accepted only if the user namespace maps all UIDs. */
#include "bootstrap/rendezvous.h"

#include "bootstrap/connect_back.h"
#include "bootstrap/launchers/identity_exchange.h"
#include "bootstrap/stream.h"
#include "diag/log.h"
#include "os/network.h"
#include "os/os.h"

#include <errno.h>
#include <stdio.h>
#include <string.h>
#include <unistd.h>

#define LONGEST_US 2000000 /* between two look-ups of a name */
#define GONE_US 1000000    /* after refusals for this long, the creator of the id has ended */
#define BACK_US 3000000    /* the same, if it may connect back */
#define ANSWER_US 2000000  /* for the root's part of the handshake; doubled if it is too short */
#define REFUSALS 3         /* in a row, until this rank believes them */
#define NAMES 8            /* of a local socket: other users may have taken the first ones */
#define BUSY_US 200000     /* between attempts while another job has the address */

static _Thread_local struct {
    const char *own, *there;
} store_route;

void hki_rendezvous_set_store(const char *own, const char *there)
{
    store_route.own = own;
    store_route.there = there;
}

void hki_rendezvous_at(hki_rendezvous_address *p, uint64_t job, const char *host, uint16_t port)
{
    const uint64_t name = hki_mix(job, port); /* the host can have several names, even here */
    *p = (hki_rendezvous_address){.job = job, .port = port};
    snprintf(p->host, sizeof p->host, "%s", host);
    snprintf(p->local, sizeof p->local, "hocket-%016llx", (unsigned long long)name);
    snprintf(p->shown, sizeof p->shown, "%.200s port %u", host, port);
}

void hki_rendezvous_complete(hki_rendezvous_address *p)
{
    p->made = true;
    snprintf(p->local, sizeof p->local, "hocket-id-%016llx", (unsigned long long)p->job);
    if (p->port)
        snprintf(p->shown, sizeof p->shown, "%s port %u",
                 p->ips ? p->ip[0] : "the host that created the id", p->port);
    else
        snprintf(p->shown, sizeof p->shown, "the host that created the id");
}

/* ---- Local sockets. Anybody on this host can take a name, but the kernel says who has it. */

static void number_name(const hki_rendezvous_address *p, int k, char out[80])
{
    snprintf(out, 80, "%s-%d", p->local, k);
}

/* Connects to the first of the names where this user listens. -EPERM: only others do, and *other is
 * one of them. -ECONNREFUSED: nobody does. */
static int connect_local(const hki_rendezvous_address *p, uint32_t *other)
{
    int error = -ECONNREFUSED;
    for (int k = 0; k < NAMES && *p->local && (p->here || !*p->host || p->tcp_optional); k++) {
        char name[80];
        uint32_t uid;
        number_name(p, k, name);
        const int fd = hki_unix_connect(name);
        if (fd >= 0 && hki_same_user(fd, &uid)) return fd;
        if (fd >= 0) {
            hki_close(fd);
            *other = uid;
            error = -EPERM;
        } else if (fd != -ECONNREFUSED) {
            error = fd;
        }
    }
    return error;
}

/* Listens under the first name that is free or taken by another user, who cannot keep the ranks
 * from meeting by that. -EPERM: others have taken all. */
static int listen_local(const hki_rendezvous_address *p, uint32_t *other)
{
    for (int k = 0; k < NAMES; k++) {
        char name[80];
        uint32_t uid;
        number_name(p, k, name);
        const int fd = hki_unix_listen(name, 256);
        if (fd != -EADDRINUSE) return fd;
        const int holder = hki_unix_connect(name);
        const bool ours = holder >= 0 && hki_same_user(holder, &uid);
        if (holder >= 0) *other = uid;
        hki_close(holder);
        if (ours) return -EADDRINUSE;
    }
    return -EPERM;
}

/* Returns whether the address is this host's, also as seen through NAT. */
static bool leads_here(const char *address)
{
    char advertised[64];
    return hki_address_is_local(address) ||
           (hki_advertised_address(advertised, (char[160]){0}) && !strcmp(address, advertised));
}

/* Ranks exchange addresses without a zone, which differs between hosts. */
static bool check_scope(const hki_rendezvous_address *p, char text[HKI_RENDEZVOUS_TEXT])
{
    return p->tcp_optional || !hki_address_is_scoped(p->host) ||
           hki_reject(text, HKI_RENDEZVOUS_TEXT,
                      "the bootstrap address %.64s is IPv6 link-local, which is not supported: "
                      "give an IPv4 address, or a global or unique local (fd00::/8) one",
                      p->host);
}

/* ---- Listening */

static int listen_at(hki_rendezvous_address *p, bool tcp, uint32_t *other, int out[2])
{
    out[0] = out[1] = -1;
    if (*p->local && (out[0] = listen_local(p, other)) < 0) return out[0];
    if (!tcp || hki_address_is_loopback(p->host)) return 0; /* all ranks are here */
    /* Only a numeric address means the same to everybody. Others may know a name by another address
     * than its own host does: Debian and Ubuntu write "127.0.1.1 HOSTNAME" into /etc/hosts. */
    const bool is_foreign = hki_address_is_numeric(p->host) && !leads_here(p->host);
    out[1] = is_foreign
                 ? -EADDRNOTAVAIL
                 : hki_tcp_listen_high(hki_address_is_local(p->host) ? p->host : "", &p->port, 256);
    if (out[1] >= 0) return 0;
    if (p->tcp_optional) {
        HKI_LOG(WARN, BOOTSTRAP, 0, "cannot listen at %s (%s): only ranks on this host can join",
                p->shown, strerror(-out[1]));
        out[1] = -1;
        return 0;
    }
    hki_close(out[0]);
    out[0] = -1;
    return out[1];
}

int hki_rendezvous_listen(hki_rendezvous_address *p, int out[2], char text[HKI_RENDEZVOUS_TEXT])
{
    uint32_t other = UINT32_MAX;
    out[0] = out[1] = -1;
    if (!check_scope(p, text)) return -EINVAL;
    const int r = listen_at(p, p->port, &other, out);
    if (r == -EPERM) {
        snprintf(text, HKI_RENDEZVOUS_TEXT,
                 "uid %d has taken all local sockets of %.120s: choose another port or job name",
                 (int)other, p->shown);
    } else if (r == -EADDRINUSE) {
        snprintf(text, HKI_RENDEZVOUS_TEXT,
                 "%.120s is in use by another job or program: choose another port", p->shown);
    } else if (r == -EADDRNOTAVAIL) {
        char own[HKI_RENDEZVOUS_IPS][64];
        const int n = hki_own_addresses(own, HKI_RENDEZVOUS_IPS, "");
        snprintf(text, HKI_RENDEZVOUS_TEXT,
                 "%.80s is not an address of this host (has: %.40s%s%.40s). Behind NAT, set it as "
                 "HOCKET_ADVERTISE_ADDR",
                 p->shown, n ? own[0] : "none", n > 1 ? ", " : "", n > 1 ? own[1] : "");
    } else if (r < 0) {
        snprintf(text, HKI_RENDEZVOUS_TEXT, "cannot listen at %.120s: %s%s", p->shown, strerror(-r),
                 hki_no_descriptor(r) ? ": raise `ulimit -n`" : "");
    }
    return r;
}

/* Exchanges identities with the owner of the local socket. Returns as hki_identity_check. */
static int query_owner(hki_rendezvous_address *p, hki_idle idle, uint64_t deadline_us,
                       char text[HKI_RENDEZVOUS_TEXT])
{
    uint32_t other;
    p->here = true;
    hki_stream stream = {.fd = connect_local(p, &other)};
    if (stream.fd < 0) return stream.fd;
    hki_identity_send(&stream, p->identity);
    const int r = hki_identity_check(&stream, p, idle, deadline_us, text);
    hki_close(stream.fd);
    return r;
}

int hki_rendezvous_acquire(hki_rendezvous_address *p, hki_idle idle, uint64_t deadline_us,
                           int out[2], char text[HKI_RENDEZVOUS_TEXT])
{
    for (uint32_t unanswered = 0, busy = 0;;) {
        const int r = hki_rendezvous_listen(p, out, text);
        if (r != -EADDRINUSE || !p->identity) return r;
        /* With equal identities the ranks of the two jobs cannot be told apart, so this one fails.
         * An owner that does not answer may just have finished. */
        const int owner = query_owner(p, idle, deadline_us + GONE_US, text);
        unanswered = owner == -EBUSY ? 0 : unanswered + 1;
        if (!owner || unanswered == REFUSALS || hki_now_us() >= deadline_us) return r;
        if (owner == -EBUSY && !busy++) HKI_LOG(WARN, BOOTSTRAP, 0, "waiting: %s", text);
        hki_idle_poll(idle, -1, false, hki_min(deadline_us, hki_now_us() + BUSY_US / 4));
    }
}

static void move_forward(hki_rendezvous_address *p, int from, int to)
{
    char ip[64];
    memcpy(ip, p->ip[from], sizeof ip);
    memmove(p->ip[to + 1], p->ip[to], (size_t)(from - to) * sizeof ip);
    memcpy(p->ip[to], ip, sizeof ip);
}

/* Returns the index of an address, or `ips`. */
static int find_ip(const hki_rendezvous_address *p, const char *ip)
{
    int i = 0;
    while (i < p->ips && strcmp(p->ip[i], ip) != 0)
        i++;
    return i;
}

static bool fits_into_id(const hki_rendezvous_address *p)
{
    size_t bytes = 0;
    for (int i = 0; i < p->ips; i++)
        if (!hki_address_is_loopback(p->ip[i])) bytes += strchr(p->ip[i], ':') ? 16 : 4;
    return bytes < HKI_ID_ADDRESS_BYTES; /* a full list may have been cut short */
}

/* An id that cannot hold all addresses keeps that of the host name, which Gloo would use. It comes
 * after the advertised one and the store's. Other hosts are spared the name lookup. */
static void keep_named_address(hki_rendezvous_address *p)
{
    enum { PLACE = 2 };
    char name[256] = "", named[HKI_RENDEZVOUS_IPS][64];
    if (fits_into_id(p) || hki_env("HOCKET_SOCKET_IFNAME")) return;
    gethostname(name, sizeof name - 1);
    for (int n = hki_resolve(name, named, HKI_RENDEZVOUS_IPS), k = 0; k < n; k++) {
        if (hki_address_is_loopback(named[k]) || !hki_address_is_local(named[k])) continue;
        const int at = (int)hki_min((size_t)find_ip(p, named[k]), (size_t)p->ips - 1);
        memcpy(p->ip[at], named[k], sizeof *named);
        if (at > PLACE) move_forward(p, at, PLACE);
        return;
    }
}

int hki_rendezvous_listen_new(hki_rendezvous_address *p, bool all_here, int out[2])
{
    uint32_t other;
    memset(p, 0, sizeof *p);
    hki_random(&p->job, sizeof p->job);
    hki_random(p->random, sizeof p->random);
    if (!all_here) {
        p->ips = hki_own_addresses(p->ip, HKI_RENDEZVOUS_IPS,
                                   store_route.own ? store_route.own : "");
        keep_named_address(p);
    }
    hki_rendezvous_complete(p);
    const int r = listen_at(p, !all_here, &other, out);
    hki_rendezvous_complete(p); /* now with its port */
    return r;
}

bool hki_rendezvous_elsewhere(const hki_rendezvous_address *p, char text[HKI_RENDEZVOUS_TEXT])
{
    char address[HKI_RENDEZVOUS_IPS][64];
    const int n = *p->host ? hki_resolve(p->host, address, HKI_RENDEZVOUS_IPS) : 0;
    for (int i = 0; i < n; i++)
        if (leads_here(address[i])) return false;
    if (n)
        snprintf(text, HKI_RENDEZVOUS_TEXT, "%.80s is %.45s, which is not an address of this host",
                 p->host, address[0]);
    return n > 0;
}

/* ---- The way there */

typedef struct dialing {
    uint32_t rank;
    hki_idle idle;
    uint64_t deadline_us;
    hki_stream *stream;
    char *text;
    hki_dialer dialer;
    uint32_t other;                     /* user who listens at the local socket */
    char conflict[HKI_RENDEZVOUS_TEXT]; /* the last other job seen at the address, or "" */
} dialing;

static dialing begin_dialing(uint32_t rank, hki_idle idle, uint64_t deadline_us, hki_stream *stream,
                             char *text)
{
    const hki_dialer dialer = {.connect_us = HKI_FIRST_CONNECT_US};
    return (dialing){rank, idle, deadline_us, stream, text, dialer, UINT32_MAX, ""};
}

/* Opens the stream over a new TCP socket, or returns the error that `fd` is. */
static int open_stream(const hki_rendezvous_address *p, dialing *d, int fd)
{
    return fd < 0 ? fd
                  : hki_stream_dial(d->stream, &d->dialer, fd, p->proof, d->idle, d->deadline_us,
                                    d->text);
}

/* Opens the stream over a connection that the root has made. -EAGAIN: there is none. */
static int accept_root(const hki_rendezvous_address *p, dialing *d)
{
    return open_stream(p, d,
                       hki_dialer_adopt(&d->dialer, hki_connect_back_accept(p->job, d->rank)));
}

static int open_local(const hki_rendezvous_address *p, dialing *d)
{
    const int fd = connect_local(p, &d->other);
    if (fd >= 0) *d->stream = (hki_stream){.fd = fd};
    return fd < 0 ? fd : 0;
}

/* Tries the local socket, then each address in turn. 0 or an error: -ECONNREFUSED if nobody listens
 * anywhere. */
static int attempt(const hki_rendezvous_address *p, dialing *d)
{
    int error = open_local(p, d);
    if (!error) return 0;
    /* If the id's local socket does not exist here, the id was created on another host. An address
     * that this host has too, such as that of a software bridge, does not lead there. */
    const bool elsewhere = (error == -ECONNREFUSED || error == -EPERM) && !*p->host;
    hki_address_list list = {.port = p->port};
    for (int i = 0; p->port && i < p->ips; i++) {
        if (elsewhere && hki_address_is_local(p->ip[i])) continue;
        /* Here ranks meet by the local socket. Who listens at this port instead can be another
         * user, or the end of a tunnel to another host, which can prove it. */
        if (p->proof && !p->proof->known && hki_address_is_loopback(p->ip[i])) continue;
        memcpy(list.ip[list.n++], p->ip[i], sizeof *p->ip);
    }
    for (d->dialer.next = 0; d->dialer.next < list.n;) {
        int fd = hki_dialer_next(&d->dialer, &list);
        /* A root on this host that has only just begun to listen needs no secret file. */
        if (p->proof && p->proof->is_deferred && !open_local(p, d)) {
            hki_close(fd);
            return 0;
        }
        fd = open_stream(p, d, fd);
        if (!fd || fd == -EPROTO || fd == -ENOMEM) return fd;
        if (fd != -ECONNREFUSED && error != -EKEYREJECTED) error = fd;
        if (!(fd = accept_root(p, d)) || fd == -EPROTO || fd == -EKEYREJECTED) return fd;
    }
    const int back = accept_root(p, d);
    return back == -EAGAIN ? error : back;
}

/* Keeps the new stream only if it leads to this job. Returns as hki_identity_check. */
static int check_identity(const hki_rendezvous_address *p, dialing *d)
{
    hki_identity_send(d->stream, p->identity);
    const int r = hki_identity_check(d->stream, p, d->idle, d->deadline_us + GONE_US, d->text);
    if (r) hki_stream_close(d->stream);
    if (r != -EBUSY) return r;
    if (!*d->conflict) HKI_LOG(WARN, BOOTSTRAP, d->rank, "waiting: %s", d->text);
    snprintf(d->conflict, sizeof d->conflict, "%s", d->text);
    return r;
}

int hki_rendezvous_reconnect(const hki_rendezvous_address *p, uint32_t rank, hki_idle idle,
                             uint64_t deadline_us, hki_stream *stream)
{
    dialing d = begin_dialing(rank, idle, deadline_us, stream, (char[HKI_RENDEZVOUS_TEXT]){0});
    const int r = attempt(p, &d);
    return !r && p->identity ? check_identity(p, &d) : r;
}

bool hki_rendezvous_await_root(const hki_rendezvous_address *p, uint32_t rank, hki_idle idle,
                               uint64_t deadline_us, hki_stream *stream)
{
    dialing d = begin_dialing(rank, idle, deadline_us, stream, (char[HKI_RENDEZVOUS_TEXT]){0});
    const uint64_t until_us = hki_min(deadline_us, hki_now_us() + BACK_US);
    while (hki_connect_back_listens(p->job, rank, d.text) && hki_now_us() < until_us &&
           !hki_idle_cancelled(idle)) {
        if (!accept_root(p, &d)) return true;
        hki_idle_poll(idle, -1, false, hki_now_us() + BUSY_US / 4);
    }
    return false;
}

/* Why nobody has been met. */
static void explain(const hki_rendezvous_address *p, int error, uint32_t other,
                    char text[HKI_RENDEZVOUS_TEXT])
{
    char means[80] = "", host[64];
    if (error == -EPERM) {
        snprintf(text, HKI_RENDEZVOUS_TEXT,
                 "at %.120s listens uid %d, and this rank runs as uid %d: start all ranks as one "
                 "user",
                 p->shown, (int)other, (int)geteuid());
        return;
    }
    if (hki_no_descriptor(error)) {
        snprintf(text, HKI_RENDEZVOUS_TEXT,
                 "too few descriptors to connect to %.80s: raise `ulimit -n`", p->shown);
        return;
    }
    if (*p->host && !p->ips) {
        snprintf(text, HKI_RENDEZVOUS_TEXT,
                 "the host name '%.100s' cannot be resolved: check the name, DNS and /etc/hosts",
                 p->host);
        return;
    }
    if (error == -ECONNRESET) {
        snprintf(text, HKI_RENDEZVOUS_TEXT,
                 "no answer from %.70s, which closes each connection: behind a proxy, check that "
                 "rank 0 has started. Otherwise check that it has this version of hocket",
                 p->shown);
        return;
    }
    if (*p->host && !hki_address_is_numeric(p->host))
        snprintf(means, sizeof means, "%.45s%s: ", p->ip[0],
                 hki_address_is_local(p->ip[0]) ? ", this host itself" : "");
    hki_hostname(host);
    hki_append(&(hki_writer){text, HKI_RENDEZVOUS_TEXT, 0},
               "host %.30s gets no answer from %.70s (%s%s): check the address, %s", host, p->shown,
               means, strerror(-error),
               p->made ? "the firewall (HOCKET_PORT_RANGE) and NAT (HOCKET_ADVERTISE_ADDR)"
                       : "the firewall, and whether rank 0 has started");
}

/* Names are resolved again in each round: they can appear late, or change, as in Kubernetes. */
typedef struct look_up {
    uint64_t next_us, pause_us;
} look_up;

static void look_up_host(hki_rendezvous_address *p, look_up *l)
{
    if (!*p->host || hki_now_us() < l->next_us) return;
    p->ips = hki_resolve(p->host, p->ip, HKI_RENDEZVOUS_IPS);
    p->here = false;
    for (int i = 0; i < p->ips; i++)
        p->here |= leads_here(p->ip[i]);
    l->next_us = hki_now_us() + l->pause_us;
    l->pause_us = hki_min(l->pause_us * 2, LONGEST_US);
}

/* Others know the maker of an id by any of its addresses. That of the store is tried first, then
 * those in networks of this host: packets to the others may get lost, and that takes time. */
static void near_ones_first(hki_rendezvous_address *p)
{
    hki_network own[128];
    const size_t n = hki_networks(own, HKI_COUNT(own));
    for (int i = 0, near = 0; i < p->ips; i++) {
        uint8_t address[16];
        hki_address_pack(p->ip[i], address);
        if (hki_network_of(own, n, address)) move_forward(p, i, near++);
    }
    const int store = store_route.there ? find_ip(p, store_route.there) : p->ips;
    if (store < p->ips) move_forward(p, store, 0);
}

int hki_rendezvous_connect(hki_rendezvous_address *p, uint32_t rank, hki_idle idle,
                           uint64_t deadline_us, hki_stream *stream, char text[HKI_RENDEZVOUS_TEXT])
{
    const uint64_t begin = hki_now_us();
    dialing d = begin_dialing(rank, idle, deadline_us, stream, text);
    d.dialer.answer_us = ANSWER_US;
    uint64_t pause_us = 500, closed_us = 0; /* since when all attempts end without an answer */
    uint32_t refusals = 0;
    hki_prng chance = {.state = begin ^ (uint64_t)rank << 40};
    look_up names = {begin, 50000};
    hki_absence absence = {0};
    if (!check_scope(p, text)) return -EINVAL;
    if (!*p->host) near_ones_first(p);
    char listens[HKI_RENDEZVOUS_TEXT] = "";
    const uint64_t gone_us = hki_connect_back_listens(p->job, rank, listens) ? BACK_US : GONE_US;
    hki_idle_note(idle, listens, p->shown, NULL);
    for (bool told = false;;) {
        look_up_host(p, &names);
        const uint64_t round_us = hki_now_us();
        int r = attempt(p, &d);
        if (!r && p->identity && !p->defers_identity) r = check_identity(p, &d);
        if (r != -EKEYREJECTED && !*listens)
            refusals = 0; /* else the root dials only now and then */
        const uint64_t now = hki_now_us();
        const bool is_refused = r == -EKEYREJECTED && ++refusals >= REFUSALS &&
                                now >= begin + gone_us;
        if (!r || r == -EPROTO || r == -ENOMEM || is_refused) return r;
        if (hki_absence_lasts(&absence, p, now, text)) return r;
        if (now > round_us + d.dialer.answer_us) d.dialer.answer_us *= 2;
        if (closed_us && now >= deadline_us) r = -ECONNRESET; /* the last attempt was cut short */
        closed_us = r != -ECONNRESET ? 0 : closed_us ? closed_us : now;
        const bool gone = closed_us
                              ? now >= closed_us + HKI_RENDEZVOUS_CLOSED_US
                              : r == -ECONNREFUSED && now >= hki_min(deadline_us, begin + gone_us);
        if (p->made && gone) {
            char host[64];
            hki_hostname(host);
            snprintf(text, HKI_RENDEZVOUS_TEXT,
                     "host %.20s gets no answer from %.60s: the rank that created the id has "
                     "ended, or its host cannot be reached: check the firewall "
                     "(HOCKET_PORT_RANGE) and NAT (HOCKET_ADVERTISE_ADDR)",
                     host, p->shown);
            return -ESRCH;
        }
        const bool late = now >= deadline_us || hki_no_descriptor(r) || hki_idle_cancelled(idle);
        if (r != -EKEYREJECTED) explain(p, r, d.other, text);
        if (*d.conflict) snprintf(text, HKI_RENDEZVOUS_TEXT, "%s", d.conflict);
        if (late) return r;
        hki_idle_note(idle, NULL, NULL, text);
        if (!told && now > begin + HKI_RENDEZVOUS_TELL_US) {
            HKI_LOG(WARN, BOOTSTRAP, rank, "still trying: %s", text);
            told = true;
        }
        /* Wait a random time, so that many ranks do not try again at the same moment. */
        const uint64_t until = now + pause_us / 2 + hki_prng_below(&chance, pause_us);
        hki_idle_poll(idle, -1, false, hki_min(deadline_us, until));
        pause_us = r == -EBUSY ? BUSY_US : hki_min(pause_us * 2, 50000);
    }
}
