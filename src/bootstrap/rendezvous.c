/* SPDX-License-Identifier: Apache-2.0 */
#include "bootstrap/rendezvous.h"

#include "base/wire.h"
#include "bootstrap/connect_back.h"
#include "bootstrap/stream.h"
#include "bootstrap/table_codec.h"
#include "bootstrap/launchers/identity_exchange.h"
#include "diag/log.h"
#include "os/os.h"
#include "os/tcp_info.h"

#include <errno.h>
#include <poll.h>
#include <stdio.h>
#include <string.h>

#define HEAD HKI_HANDSHAKE_HEAD

#define REPORT_US 500000    /* between two calls of hki_idle.missing */
#define LATE_US 400000      /* how long rank 0 stays to say why the ranks cannot meet */
#define REDIAL_US 50000     /* after a connection that was closed without any answer */
#define STRANGERS 64        /* pending connections besides those of all ranks */

typedef struct connection {
    hki_stream stream;
    bool local; /* the kernel has said who it is */
    bool other_user;
    bool is_open;  /* the handshake is over, or there is none */
    bool is_ready; /* it may have input */
    uint8_t head[HEAD];
    bool has_head, complete; /* in this round */
    bool closed;             /* by the other end, after its blob had come */
    uint8_t identity[HKI_IDENTITY_BYTES];
    bool identified; /* job identities have been exchanged */
} connection;

/* With the random bytes of its id, so it is in a mapping for keys. */
struct hki_rendezvous {
    uint32_t ranks, rank, round;
    uint32_t host_rank; /* others: after a round */
    hki_rendezvous_address address;
    int listening[2];       /* host */
    hki_acceptor *acceptor; /* host: connections that have not joined */
    /* Host: one for each rank, without a socket until it joins; then one for each entry of the
     * acceptor. */
    connection *connections;
    struct pollfd *polled;                 /* host: room for those and the listeners */
    hki_stream stream;                     /* others */
    bool warned;                           /* host: has said for whom it waits */
    bool objected;                         /* host: has said whom it refuses */
    bool warned_other_job;
    uint64_t dialed_ns;                    /* others: before the connection was made */
    bool unanswered;                       /* others: it was closed without an answer */
    uint32_t redials;                      /* others: after that, if nothing had ever answered */
    uint64_t first_redial_us;
    uint32_t gone;                         /* host: ranks that have left, or will not come */
    char turned_away[HKI_RENDEZVOUS_TEXT]; /* host: why somebody is not a rank, for the last word */
    hki_idle idle;
};

static hki_handshake_head head_of(const hki_rendezvous *rdzv, uint16_t kind, size_t bytes)
{
    return (hki_handshake_head){.version = HKI_HANDSHAKE_VERSION,
                                .kind = kind,
                                .job = kind == HKI_REFUSAL ? 0 : rdzv->address.job,
                                .rank = rdzv->rank,
                                .ranks = rdzv->ranks,
                                .bytes = (uint32_t)bytes,
                                .round = rdzv->round};
}

static connection *connection_of(const hki_pending *p)
{
    const hki_rendezvous *rdzv = p->acceptor->owner;
    return &rdzv->connections[rdzv->ranks + (p - p->acceptor->pending)];
}

/* Closing over unread bytes could cut off the last answer. */
static void drop(connection *c)
{
    uint8_t junk[4096];
    for (int k = 0; k < 64 && hki_sock_read(c->stream.fd, junk, sizeof junk) > 0; k++) {
    }
    hki_stream_close(&c->stream);
}

static void release(hki_pending *p, bool keeps_fd)
{
    if (!keeps_fd) drop(connection_of(p));
    *connection_of(p) = (connection){.stream.fd = -1};
}

hki_rendezvous *hki_rendezvous_host(const int listening[2], const hki_rendezvous_address *p,
                                    uint32_t ranks, uint32_t rank, hki_idle idle)
{
    HKI_ASSERT(rank < ranks && (ranks == 1 || listening[0] >= 0 || listening[1] >= 0));
    const size_t connections = 2 * (size_t)ranks + STRANGERS;
    hki_rendezvous *rdzv = hki_map_keys(sizeof *rdzv);
    if (!rdzv) return NULL;
    *rdzv = (hki_rendezvous){.ranks = ranks,
                             .rank = rank,
                             .host_rank = rank,
                             .address = *p,
                             .listening = {-1, -1},
                             .acceptor = hki_acceptor_new(ranks + STRANGERS, release, rdzv),
                             .connections = hki_alloc(connections * sizeof *rdzv->connections),
                             .polled = hki_alloc((connections + 2) * sizeof *rdzv->polled),
                             .stream.fd = -1,
                             .idle = idle};
    for (uint32_t r = 0; rdzv->connections && r < ranks; r++)
        rdzv->connections[r].stream.fd = -1;
    if (!rdzv->acceptor || !rdzv->connections || !rdzv->polled) {
        hki_rendezvous_close(rdzv);
        return NULL;
    }
    memcpy(rdzv->listening, listening, sizeof rdzv->listening);
    return rdzv;
}

hki_rendezvous *hki_rendezvous_join(hki_rendezvous_address *p, uint32_t ranks, uint32_t rank,
                                    hki_idle idle, uint64_t deadline_us, int *error,
                                    char text[HKI_RENDEZVOUS_TEXT])
{
    HKI_ASSERT(rank < ranks);
    hki_rendezvous *rdzv = hki_map_keys(sizeof *rdzv);
    *error = -ENOMEM;
    if (!rdzv) return NULL;
    rdzv->dialed_ns = hki_now_ns();
    rdzv->address = *p;
    rdzv->address.defers_identity = p->identity;
    *error = hki_rendezvous_connect(&rdzv->address, rank, idle, deadline_us, &rdzv->stream, text);
    rdzv->ranks = ranks;
    rdzv->rank = rank;
    rdzv->idle = idle;
    rdzv->listening[0] = rdzv->listening[1] = -1;
    if (!*error) return rdzv;
    hki_unmap_keys(rdzv, sizeof *rdzv);
    return NULL;
}

void hki_rendezvous_ends(const hki_rendezvous *rdzv, char here[64], char there[64])
{
    hki_tcp_ends(rdzv->stream.fd, here, there);
    if (!*there) snprintf(here, 64, "%.63s", rdzv->address.host); /* the host is here */
}

uint32_t hki_rendezvous_round_trip_us(const hki_rendezvous *rdzv)
{
    return hki_tcp_least_rtt_us(rdzv->stream.fd);
}

uint32_t hki_rendezvous_host_rank(const hki_rendezvous *rdzv) { return rdzv->host_rank; }

bool hki_rendezvous_detach(hki_rendezvous *rdzv, uint32_t rank, hki_stream *out)
{
    hki_stream *own = rdzv->acceptor ? &rdzv->connections[rank].stream : &rdzv->stream;
    if (own->fd < 0 || (!rdzv->acceptor && rank != rdzv->host_rank)) return false;
    *out = *own;
    *own = (hki_stream){.fd = -1};
    return true;
}

void hki_rendezvous_close(hki_rendezvous *rdzv)
{
    hki_acceptor_free(rdzv->acceptor);
    for (uint32_t r = 0; rdzv->connections && r < rdzv->ranks; r++)
        hki_stream_close(&rdzv->connections[r].stream);
    hki_close(rdzv->listening[0]);
    hki_close(rdzv->listening[1]);
    hki_stream_close(&rdzv->stream);
    hki_free(rdzv->connections);
    hki_free(rdzv->polled);
    hki_unmap_keys(rdzv, sizeof *rdzv);
}

/* ---- The host */

/* Has it come by a way that only ranks of the job know? */
static bool proven(const hki_rendezvous *rdzv, const connection *c)
{
    return c->local || (c->stream.seal && rdzv->address.proof->known);
}

/* Tells an open connection why it cannot join, or why the bootstrap has failed. */
static void refuse(hki_rendezvous *rdzv, connection *c, const char *why)
{
    const hki_handshake_head head = head_of(rdzv, HKI_REFUSAL, HKI_RENDEZVOUS_TEXT);
    uint8_t text[HKI_RENDEZVOUS_TEXT];
    /* The identity comes first, so that a rank of another job ignores this job's failure. */
    if (rdzv->address.identity && !c->identified && (!c->has_head || hki_identity_follows(c->head)))
        hki_identity_send(&c->stream, rdzv->address.identity);
    hki_put_text(text, why, HKI_RENDEZVOUS_TEXT);
    hki_stream_send(&c->stream, &head, text, (hki_idle){0}, hki_now_us() + 200000);
}

static bool is_connected(const hki_rendezvous *rdzv, uint32_t rank)
{
    return rdzv->connections[rank].stream.fd >= 0;
}

static bool present(const hki_rendezvous *rdzv, uint32_t rank)
{
    return rank == rdzv->rank || (rank < rdzv->ranks && is_connected(rdzv, rank));
}

static uint32_t count_present(const hki_rendezvous *rdzv)
{
    uint32_t n = 0;
    for (uint32_t r = 0; r < rdzv->ranks; r++)
        n += present(rdzv, r);
    return n;
}

static bool is_stopped(const connection *c)
{
    const int pid = c->local ? hki_sock_pid(c->stream.fd) : 0;
    return pid && !c->complete && hki_process_stopped(pid);
}

/* Names the ranks that have not arrived (`late` says how to word it). If all have arrived, names
 * those that have been silent since. Some may only wait for one that is stopped, as ranks exchange
 * their memory between two rounds. */
static void missing_text(const hki_rendezvous *rdzv, const char *late,
                         char text[HKI_RENDEZVOUS_TEXT])
{
    const uint32_t absent = rdzv->ranks - count_present(rdzv);
    uint32_t named = 0, stopped = 0;
    for (uint32_t r = 0; r < rdzv->ranks; r++)
        stopped += is_connected(rdzv, r) && is_stopped(&rdzv->connections[r]);
    hki_writer w = {text, HKI_RENDEZVOUS_TEXT, 0};
    hki_append(&w, "at %.80s: %s: rank", rdzv->address.shown,
               absent ? late : "arrived, but does not respond (stopped?)");
    for (uint32_t r = 0; r < rdzv->ranks; r++) {
        const connection *c = &rdzv->connections[r];
        const bool is_silent = r != rdzv->rank && !c->complete && (!stopped || is_stopped(c));
        if ((absent ? !present(rdzv, r) : is_silent) && ++named <= 8) hki_append(&w, " %u", r);
    }
    hki_append(&w, "%s (%u of %u are here)", named > 8 ? " ..." : "", rdzv->ranks - absent,
               rdzv->ranks);
    if (absent && *rdzv->turned_away) hki_append(&w, ". Refused: %s", rdzv->turned_away);
    if (absent) hki_connect_back_explain(rdzv->address.job, &w);
}

/* Checks the complete head of a pending connection, which becomes that of its rank. false: refused,
 * so close the connection. `fatal` has a text if the whole rendezvous fails. */
static bool admit(hki_rendezvous *rdzv, hki_pending *p, size_t bytes, char *fatal)
{
    const hki_handshake_head host = head_of(rdzv, HKI_JOIN, bytes);
    connection *c = connection_of(p);
    hki_handshake_head join;
    char why[160];
    if (!hki_handshake_read_head(c->head, &join) || join.kind != HKI_JOIN)
        return false; /* not one of us: no answer */
    hk_status status = hki_handshake_admit(&join, &host, rdzv->address.shown, why);
    if (!status && present(rdzv, join.rank)) {
        snprintf(why, sizeof why,
                 "rank %u has already arrived: two processes have the same rank, or two jobs use "
                 "the same address",
                 join.rank);
        status = HK_INVALID;
    }
    if (!status) {
        c->is_ready = true;
        rdzv->connections[join.rank] = *c;
        hki_pending_remove(p, true);
        return true;
    }
    /* Only a rank of this job can end the rendezvous for all. A second one of the same number does
     * not: it may be a stranger, and the one that is missing may still come. */
    char *to = status == HK_BOOT && proven(rdzv, c) ? fatal : rdzv->turned_away;
    snprintf(to, HKI_RENDEZVOUS_TEXT, "%s", why);
    refuse(rdzv, c, why);
    return false;
}

/* Says once who cannot prove that it knows the secret: the user may have forgotten to copy it. */
static void object(hki_rendezvous *rdzv, const connection *c, const char *there)
{
    if (!c->stream.objection) return;
    snprintf(rdzv->turned_away, sizeof rdzv->turned_away, "a process at %s: %s", there,
             c->stream.objection);
    const char *file = hki_env("HOCKET_SECRET_FILE");
    if (!rdzv->objected)
        HKI_LOG(WARN, BOOTSTRAP, rdzv->rank,
                "refused %s. All hosts need the same HOCKET_SECURITY and, unless that is off, a "
                "copy of %s. This rank keeps waiting, so restart the other",
                rdzv->turned_away, file ? file : "~/" HKI_SECRET_PLACE);
    rdzv->objected = true;
}

/* Reads and answers an identity frame. Returns GONE for a rank of another job. */
static hki_reading read_identity(hki_rendezvous *rdzv, connection *c)
{
    const uint8_t *own = rdzv->address.identity;
    const hki_reading r = hki_stream_read(&c->stream, c->identity, sizeof c->identity);
    if (r != HKI_READ_ALL) return r;
    if (!own || c->identified || hki_identity_send(&c->stream, own)) return HKI_READ_GONE;
    c->identified = true;
    c->has_head = false;
    if (!hki_identity_conflict(own, c->identity, rdzv->turned_away)) return HKI_READ_ALL;
    if (!rdzv->warned_other_job)
        HKI_LOG(WARN, BOOTSTRAP, rdzv->rank, "refused a rank of %s", rdzv->turned_away);
    rdzv->warned_other_job = true;
    return HKI_READ_GONE;
}

/* Continues the handshake of a pending connection. */
static hki_reading open_stream(hki_rendezvous *rdzv, hki_pending *p)
{
    connection *c = connection_of(p);
    if (c->other_user) return hki_poll_fd(p->fd, false, 0) ? HKI_READ_GONE : HKI_READ_MORE;
    if (c->is_open) return HKI_READ_ALL;
    char here[64], there[64];
    hki_tcp_ends(p->fd, here, there); /* a refused peer may reset the connection at once */
    const hki_reading r = hki_stream_accept(&c->stream, p, rdzv->address.proof, rdzv->turned_away);
    if (r == HKI_READ_GONE) object(rdzv, c, there);
    c->is_open = r == HKI_READ_ALL;
    c->has_head = c->is_open && !c->stream.seal;
    if (c->has_head) memcpy(c->head, p->first, HEAD);
    return r;
}

static hki_reading read_head(connection *c)
{
    const hki_reading r = c->has_head ? HKI_READ_ALL : hki_stream_read(&c->stream, c->head, HEAD);
    c->has_head = r == HKI_READ_ALL;
    return r;
}

/* Reads what a pending connection has sent, up to the head of its join. */
static void read_join(hki_rendezvous *rdzv, hki_pending *p, size_t bytes, char *fatal)
{
    connection *c = connection_of(p);
    c->is_ready = false;
    hki_reading r = open_stream(rdzv, p);
    while (r == HKI_READ_ALL && (r = read_head(c)) == HKI_READ_ALL && hki_identity_follows(c->head))
        r = read_identity(rdzv, c);
    if (r == HKI_READ_GONE || (r == HKI_READ_ALL && !admit(rdzv, p, bytes, fatal)))
        hki_pending_remove(p, false);
}

/* Reads what has arrived of a rank's frame of this round. */
static hki_reading read_blob(const hki_rendezvous *rdzv, connection *c, uint8_t *row, size_t bytes)
{
    hki_handshake_head head;
    if (c->closed || c->complete) return c->closed ? HKI_READ_GONE : HKI_READ_ALL;
    hki_reading r = c->is_ready ? read_head(c) : HKI_READ_MORE;
    c->is_ready = false;
    if (r != HKI_READ_ALL || (r = hki_stream_read(&c->stream, row, bytes)) != HKI_READ_ALL)
        return r;
    c->complete = hki_handshake_read_head(c->head, &head) && head.round == rdzv->round &&
                  head.bytes == bytes;
    return c->complete ? HKI_READ_ALL : HKI_READ_GONE;
}

static bool take(hki_rendezvous *rdzv, int fd, bool local)
{
    uint32_t uid;
    hki_pending *p = hki_acceptor_add(rdzv->acceptor, fd);
    connection *c = connection_of(p);
    *c = (connection){.stream.fd = fd, .local = local, .is_ready = true};
    /* With Nagle's algorithm, a refusal's text could still be unsent when the socket is reset. */
    if (!local) hki_tcp_tune(fd, 0);
    /* Another user is not heard: the connection ends as soon as it says something. */
    c->other_user = local && !hki_same_user(fd, &uid);
    if (c->other_user)
        snprintf(rdzv->turned_away, sizeof rdzv->turned_away,
                 "uid %d, as all ranks must run as one user", (int)uid);
    p->is_credible = c->is_open = local ? !c->other_user : !rdzv->address.proof;
    /* A rank's message 1 is there already, and protects it from the next connection of a flood. */
    if (open_stream(rdzv, p) == HKI_READ_GONE) hki_pending_remove(p, false);
    return true;
}

static bool take_local(void *rdzv, int fd) { return take(rdzv, fd, true); }
static bool take_remote(void *rdzv, int fd) { return take(rdzv, fd, false); }

/* A connection that has shown nothing gives its descriptor to one that waits. */
static bool evict(void *owner)
{
    hki_rendezvous *rdzv = owner;
    hki_pending *oldest = hki_acceptor_oldest(rdzv->acceptor);
    if (!oldest || oldest->is_credible) return false;
    hki_pending_remove(oldest, false);
    return true;
}

/* Without descriptors no other rank can connect. So this is an error at once, not after the time
 * limit. */
static void accept_all(hki_rendezvous *rdzv, char *fatal)
{
    for (int fd;
         !rdzv->round && (fd = hki_connect_back_dial(rdzv->address.job, present, rdzv)) >= 0;)
        take(rdzv, fd, false);
    for (int k = 0; k < 2; k++) {
        const int fd = rdzv->listening[k];
        if (fd < 0 ||
            !hki_no_descriptor(hki_accept_each(fd, k ? take_remote : take_local, evict, rdzv)))
            continue;
        char remedy[64]; /* one of each rank to meet, two to share memory */
        hki_descriptors_remedy(3 * rdzv->ranks, remedy);
        snprintf(fatal, HKI_RENDEZVOUS_TEXT,
                 "rank %u, where all %u ranks meet, has too few descriptors: %s", rdzv->rank,
                 rdzv->ranks, remedy);
    }
}

/* A rank whose blob has come says nothing until it is answered: it can only go. */
static void wait_for_any(hki_rendezvous *rdzv, int ms)
{
    connection *const end = rdzv->connections + rdzv->ranks + rdzv->acceptor->used;
    struct pollfd *p = rdzv->polled;
    for (const connection *c = rdzv->connections; c < end; c++)
        if (c->stream.fd >= 0)
            *p++ = (struct pollfd){.fd = c->stream.fd, .events = c->complete ? POLLRDHUP : POLLIN};
    for (int k = 0; k < 2; k++)
        if (rdzv->listening[k] >= 0)
            *p++ = (struct pollfd){.fd = rdzv->listening[k], .events = POLLIN};
    if (poll(rdzv->polled, (nfds_t)(p - rdzv->polled), ms) <= 0) return;
    p = rdzv->polled;
    for (connection *c = rdzv->connections; c < end; c++) {
        if (c->stream.fd < 0 || !(p++)->revents) continue;
        c->is_ready = true;
        c->closed = c->complete;
    }
}

/* Prints once, long before the time limit, which ranks are missing, and whether they may be looking
 * for this rank at another address. */
static void warn_waiting(hki_rendezvous *rdzv)
{
    char text[HKI_RENDEZVOUS_TEXT];
    rdzv->warned = true;
    missing_text(rdzv, "has not arrived yet", text);
    HKI_LOG(WARN, BOOTSTRAP, rdzv->rank, "%s", text);
    if (hki_rendezvous_elsewhere(&rdzv->address, text))
        HKI_LOG(WARN, BOOTSTRAP, rdzv->rank, "%s: other ranks cannot find rank %u there", text,
                rdzv->rank);
}

/* Is a rank missing that will not come? Another process may have taken its place. */
static bool is_abandoned(hki_rendezvous *rdzv, hki_absence *a, char *text)
{
    if (a->pid && present(rdzv, a->rank)) a->pid = 0;
    const bool abandoned = hki_absence_lasts(a, &rdzv->address, hki_now_us(), text);
    rdzv->gone += abandoned;
    return abandoned;
}

static void report_missing(const hki_rendezvous *rdzv)
{
    uint32_t rank = 0;
    while (rank < rdzv->ranks && present(rdzv, rank))
        rank++;
    if (rdzv->idle.missing)
        rdzv->idle.missing(rdzv->idle.arg, rank < rdzv->ranks ? rank : UINT32_MAX);
    char text[HKI_RENDEZVOUS_TEXT] = "";
    hki_writer w = {text, sizeof text, 0};
    if (*rdzv->turned_away) hki_append(&w, "Refused: %s", rdzv->turned_away);
    hki_connect_back_explain(rdzv->address.job, &w);
    if (!rdzv->round) hki_idle_note(rdzv->idle, NULL, NULL, text);
}

/* Reads all that has arrived. Returns whether the round is complete, or has failed with `text`. */
static bool read_all(hki_rendezvous *rdzv, uint8_t *all, size_t bytes, char *text)
{
    hki_acceptor *a = rdzv->acceptor;
    uint32_t complete = 1;
    accept_all(rdzv, text);
    for (hki_pending *p = a->pending; p < a->pending + a->used && !*text; p++)
        if (p->fd >= 0 && connection_of(p)->is_ready) read_join(rdzv, p, bytes, text);
    for (uint32_t r = 0; r < rdzv->ranks && !*text; r++) {
        if (!is_connected(rdzv, r)) continue;
        const hki_reading got = read_blob(rdzv, &rdzv->connections[r], all + r * bytes, bytes);
        complete += got == HKI_READ_ALL;
        if (got != HKI_READ_GONE) continue;
        snprintf(text, HKI_RENDEZVOUS_TEXT, "rank %u left while the ranks were meeting", r);
        rdzv->gone++;
        drop(&rdzv->connections[r]);
    }
    hki_acceptor_expire(a, hki_now_us());
    const hki_proof *proof = rdzv->address.proof;
    if (proof && *proof->error) snprintf(text, HKI_RENDEZVOUS_TEXT, "%s", proof->error);
    return *text || complete == rdzv->ranks;
}

static hk_status collect(hki_rendezvous *rdzv, uint8_t *all, size_t bytes, uint64_t deadline_us,
                         char *text)
{
    hki_absence absence = {0};
    const uint64_t tell_us = hki_now_us() + HKI_RENDEZVOUS_TELL_US;
    uint64_t report_us = hki_now_us() + REPORT_US;
    *text = 0;
    while (!read_all(rdzv, all, bytes, text) && !is_abandoned(rdzv, &absence, text)) {
        const bool is_late = hki_now_us() >= deadline_us;
        if (is_late || hki_idle_cancelled(rdzv->idle)) {
            missing_text(rdzv, is_late ? "did not arrive in time" : "cancelled, still missing",
                         text);
            break;
        }
        if (!rdzv->warned && hki_now_us() >= tell_us) warn_waiting(rdzv);
        if (hki_now_us() >= report_us) {
            report_missing(rdzv);
            report_us = hki_now_us() + REPORT_US;
        }
        const uint64_t left_ms = (deadline_us - hki_min(hki_now_us(), deadline_us)) / 1000 + 1;
        wait_for_any(rdzv, (int)hki_min(hki_idle_call(rdzv->idle) ? 2 : 100, left_ms));
    }
    return *text ? HK_BOOT : HK_OK;
}

/* Refuses and closes the pending connections whose handshake is over. Returns their number. */
static uint32_t refuse_pending(hki_rendezvous *rdzv, const char *why)
{
    hki_acceptor *a = rdzv->acceptor;
    uint32_t told = 0;
    for (hki_pending *p = a->pending; p < a->pending + a->used; p++) {
        const hki_reading r = p->fd < 0 ? HKI_READ_MORE : open_stream(rdzv, p);
        if (r == HKI_READ_ALL) refuse(rdzv, connection_of(p), why);
        if (r != HKI_READ_MORE) hki_pending_remove(p, false);
        told += r == HKI_READ_ALL;
    }
    return told;
}

/* Tells all ranks why the round has failed. Until `until_us`, that includes those that are yet to
 * arrive or to authenticate. The connections of the others are then closed, to make room. */
static void refuse_all(hki_rendezvous *rdzv, const char *why, uint64_t until_us)
{
    char ignored[HKI_RENDEZVOUS_TEXT];
    uint32_t told = count_present(rdzv);
    for (uint32_t r = 0; r < rdzv->ranks; r++) {
        if (!is_connected(rdzv, r)) continue;
        refuse(rdzv, &rdzv->connections[r], why);
        if (until_us) drop(&rdzv->connections[r]);
    }
    while ((told += refuse_pending(rdzv, why)) < rdzv->ranks && hki_now_us() < until_us) {
        wait_for_any(rdzv, 100);
        accept_all(rdzv, ignored);
    }
}

bool hki_rendezvous_interrupted(const hki_rendezvous *rdzv)
{
    if (hki_idle_cancelled(rdzv->idle)) return true;
    struct pollfd p = {.fd = rdzv->stream.fd, .events = POLLIN};
    if (!rdzv->acceptor) return poll(&p, 1, 0) > 0;
    for (uint32_t r = 0; r < rdzv->ranks; r++)
        if (is_connected(rdzv, r) && hki_sock_has_ended(rdzv->connections[r].stream.fd))
            return true;
    return false;
}

/* Nobody else will come, and no rank is let go before this. So a rank that soon creates another
 * communicator in the same place cannot meet the old rendezvous there. Who has come by mistake is
 * told so in the next round. */
static void stop_listening(hki_rendezvous *rdzv)
{
    char ignored[HKI_RENDEZVOUS_TEXT];
    accept_all(rdzv, ignored);
    for (int k = 0; k < 2; k++) {
        hki_close(rdzv->listening[k]);
        rdzv->listening[k] = -1;
    }
}

typedef struct round_buffers {
    const void *mine;
    uint8_t *all, *encoded;
    size_t bytes, encoded_bytes; /* of a row; of what has been written to `encoded` */
} round_buffers;

static hk_status host_round(hki_rendezvous *rdzv, round_buffers *b, uint64_t deadline_us,
                            char *text)
{
    memcpy(b->all + rdzv->rank * b->bytes, b->mine, b->bytes);
    for (connection *c = rdzv->connections; c < rdzv->connections + rdzv->ranks; c++) {
        c->has_head = c->complete = false;
        c->is_ready = true;
    }
    const hk_status status = collect(rdzv, b->all, b->bytes, deadline_us, text);
    const bool awaits_ranks = !rdzv->round && count_present(rdzv) + rdzv->gone < rdzv->ranks;
    if (!rdzv->round && !awaits_ranks) stop_listening(rdzv);
    if (status) {
        const uint64_t now_us = hki_now_us();
        refuse_all(rdzv, text, awaits_ranks && now_us < deadline_us ? now_us + LATE_US : 0);
        return status;
    }
    b->encoded_bytes = hki_table_encode(b->all, rdzv->ranks * b->bytes, b->bytes, b->encoded);
    const hki_handshake_head head = head_of(rdzv, HKI_TABLE, b->encoded_bytes);
    /* Who cannot be answered any more is missed in the next round, or in the first call. Others
     * have their answer already, so this rank must not fail alone. */
    for (uint32_t r = 0; r < rdzv->ranks; r++) {
        if (!is_connected(rdzv, r)) continue;
        hki_idle_call(rdzv->idle); /* who has its answer may ask whether this rank is alive */
        hki_stream_send(&rdzv->connections[r].stream, &head, b->encoded, rdzv->idle, deadline_us);
    }
    rdzv->round++;
    return HK_OK;
}

/* ---- The others */

/* Rank 0 has not answered. sent, received: the errors of both directions. */
static hk_status explain_silence(const hki_rendezvous *rdzv, int sent, int received,
                                 char text[HKI_RENDEZVOUS_TEXT])
{
    if (sent && received == -ETIMEDOUT)
        snprintf(text, HKI_RENDEZVOUS_TEXT, "cannot send to %.80s: %s", rdzv->address.shown,
                 strerror(-sent));
    else
        snprintf(text, HKI_RENDEZVOUS_TEXT, "at %.80s: %s, where the others meet, %s",
                 rdzv->address.shown,
                 rdzv->address.made ? "the rank that created the id, or rank 0" : "rank 0",
                 received == -ETIMEDOUT ? "does not answer (stopped?)" : "died or failed");
    return HK_BOOT;
}

static hk_status explain_protocol(const hki_rendezvous *rdzv, char text[HKI_RENDEZVOUS_TEXT])
{
    snprintf(text, HKI_RENDEZVOUS_TEXT,
             "another program, or another version of hocket, answers at %.80s",
             rdzv->address.shown);
    return HK_BOOT;
}

/* `sent` is the result of sending the join. */
static hk_status read_table(hki_rendezvous *rdzv, round_buffers *b, int sent, uint64_t until,
                            char *text)
{
    hki_stream *c = &rdzv->stream;
    uint8_t head[HEAD];
    /* A refusal may be waiting even if writing failed, but nothing else will come. */
    if (sent) until = hki_min(until, hki_now_us() + LATE_US);
    int r = hki_stream_read_full(c, head, HEAD, rdzv->idle, until);
    rdzv->unanswered = r == -EPIPE;
    if (r) return explain_silence(rdzv, sent, r, text);
    hki_handshake_head answer;
    const bool valid = hki_handshake_read_head(head, &answer);
    if (valid && answer.kind == HKI_REFUSAL && answer.bytes == HKI_RENDEZVOUS_TEXT) {
        uint8_t why[HKI_RENDEZVOUS_TEXT];
        if (hki_stream_read_full(c, why, sizeof why, rdzv->idle, until) || !*why)
            snprintf(text, HKI_RENDEZVOUS_TEXT, "refused at %.80s", rdzv->address.shown);
        else
            hki_get_text(why, text, HKI_RENDEZVOUS_TEXT);
        return HK_BOOT;
    }
    const size_t table_bytes = rdzv->ranks * b->bytes;
    if (sent || !valid || answer.version != HKI_HANDSHAKE_VERSION || answer.kind != HKI_TABLE ||
        answer.bytes > hki_table_bound(table_bytes) || answer.round != rdzv->round ||
        answer.rank >= rdzv->ranks)
        return explain_protocol(rdzv, text);
    if (!rdzv->round++) hki_connect_back_end(rdzv->address.job, rdzv->rank, false);
    rdzv->host_rank = answer.rank;
    b->encoded_bytes = answer.bytes;
    r = hki_stream_read_full(c, b->encoded, answer.bytes, rdzv->idle, until);
    if (r) return explain_silence(rdzv, 0, r, text);
    return hki_table_decode(b->encoded, answer.bytes, b->all, table_bytes, b->bytes)
               ? HK_OK
               : explain_protocol(rdzv, text);
}

/* The first join follows the identity without waiting for the root's, which saves a round trip. If
 * the root is of another job or has gone, the rank connects again, and then does wait. */
static hk_status other_round(hki_rendezvous *rdzv, round_buffers *b, uint64_t deadline_us,
                             char *text)
{
    const hki_handshake_head head = head_of(rdzv, HKI_JOIN, b->bytes);
    hki_rendezvous_address *address = &rdzv->address;
    hki_stream *c = &rdzv->stream;
    /* The host checks the time limit and says which ranks are missing. This rank waits a little
     * longer, to get that message. */
    const uint64_t until = deadline_us + 1000000;
    if (address->defers_identity) {
        address->defers_identity = false;
        hki_identity_send(c, address->identity);
        const int sent = hki_stream_send(c, &head, b->mine, rdzv->idle, until);
        int r = hki_identity_check(c, address, rdzv->idle, until, text);
        if (!r) return read_table(rdzv, b, sent, until, text);
        if (r == -ETIMEDOUT) return explain_silence(rdzv, sent, r, text);
        if (r == -EPROTO) return HK_BOOT;
        hki_stream_close(c);
        rdzv->dialed_ns = hki_now_ns();
        r = hki_rendezvous_connect(address, rdzv->rank, rdzv->idle, deadline_us, c, text);
        if (r) return r == -ENOMEM ? hki_no_memory(text) : HK_BOOT;
        hki_idle_note(rdzv->idle, NULL, NULL, "");
    }
    return read_table(rdzv, b, hki_stream_send(c, &head, b->mine, rdzv->idle, until), until, text);
}

/* Without a handshake, nothing shows that the root was reached: a proxy accepts at any address. So
 * the next one gets its turn. An address that is not an id's may also get its root later. */
static bool redial_unproven(hki_rendezvous *rdzv, uint64_t deadline_us)
{
    hki_rendezvous_address *p = &rdzv->address;
    char first[sizeof *p->ip];
    if (p->identity || !p->ips) return false;
    if (!rdzv->redials++) rdzv->first_redial_us = hki_now_us();
    if (p->made && rdzv->redials > (uint32_t)p->ips &&
        hki_now_us() > rdzv->first_redial_us + HKI_RENDEZVOUS_CLOSED_US)
        return false;
    memcpy(first, p->ip[0], sizeof first);
    memmove(p->ip[0], p->ip[1], (size_t)(p->ips - 1) * sizeof first);
    memcpy(p->ip[p->ips - 1], first, sizeof first);
    hki_idle_poll(rdzv->idle, -1, false, hki_min(deadline_us, hki_now_us() + REDIAL_US));
    return hki_now_us() < deadline_us && !hki_idle_cancelled(rdzv->idle);
}

/* The root drops a connection that has not joined after 5 s, which happens to a rank that
 * was paused or cut off. A root that has died refuses the new connection at once. A proxy that
 * cannot reach the root closes the connection too, which shows only now if there is no handshake.
 */
static bool reconnect_if_dropped(hki_rendezvous *rdzv, uint64_t deadline_us)
{
    const uint64_t now_ns = hki_now_ns(); /* includes time in which this rank was suspended */
    const uint64_t age_us = (now_ns - rdzv->dialed_ns) / 1000;
    if (rdzv->round || !rdzv->unanswered) return false;
    const bool is_proven = rdzv->stream.seal || hki_sock_pid(rdzv->stream.fd);
    hki_stream_close(&rdzv->stream);
    if (hki_rendezvous_await_root(&rdzv->address, rdzv->rank, rdzv->idle, deadline_us,
                                  &rdzv->stream))
        return true;
    if ((is_proven || !redial_unproven(rdzv, deadline_us)) &&
        (age_us < HKI_PENDING_US || rdzv->redials))
        return false;
    rdzv->dialed_ns = now_ns;
    return !hki_rendezvous_reconnect(&rdzv->address, rdzv->rank, rdzv->idle, deadline_us,
                                     &rdzv->stream);
}

hk_status hki_rendezvous_all_gather(hki_rendezvous *rdzv, const void *mine, void *all, size_t bytes,
                                    uint64_t deadline_us, char text[HKI_RENDEZVOUS_TEXT])
{
    round_buffers b = {.mine = mine,
                       .all = all,
                       .encoded = hki_alloc_unset(hki_table_bound(rdzv->ranks * bytes)),
                       .bytes = bytes};
    if (!b.encoded) return hki_no_memory(text);
    hk_status status = (rdzv->acceptor ? host_round : other_round)(rdzv, &b, deadline_us, text);
    while (status && reconnect_if_dropped(rdzv, deadline_us))
        status = other_round(rdzv, &b, deadline_us, text);
    if (!status) *text = 0;
    explicit_bzero(b.encoded, b.encoded_bytes); /* the hellos contain the job's key */
    hki_free(b.encoded);
    return status;
}
