/* SPDX-License-Identifier: Apache-2.0 */
#include "bootstrap/rendezvous.h"

#include "base/wire.h"
#include "bootstrap/connect_back.h"
#include "bootstrap/stream.h"
#include "bootstrap/handshake.h"
#include "bootstrap/launchers/identity_exchange.h"
#include "diag/log.h"
#include "os/os.h"
#include "os/tcp_info.h"

#include <errno.h>
#include <poll.h>
#include <stdio.h>
#include <string.h>

#define HEAD HKI_HANDSHAKE_HEAD

#define REPORT_US 500000 /* between two calls of hki_idle.missing */
#define PATIENCE_US 5000000 /* for a connection to say and prove who it is */
#define LATE_US 400000      /* how long rank 0 stays to say why the ranks cannot meet */
#define STRANGERS 64        /* see places */
#define IN_A_ROW 64         /* accepted at once, before the ranks are looked after again */

typedef struct connection {
    hki_stream stream;
    uint32_t rank; /* ranks: not known yet */
    bool local;    /* the kernel has said who it is */
    bool other_user;
    uint8_t head[HEAD];
    bool has_head, complete; /* in this round */
    bool closed;             /* by the other end, after its blob had come */
    uint64_t since_us;
    uint8_t identity[HK_TOOL_IDENTITY_BYTES];
    bool identified; /* job identities have been exchanged */
} connection;

/* With the keys of its streams, so it is in a mapping for such. */
struct hki_rendezvous {
    uint32_t ranks, rank, round;
    uint32_t host_rank;      /* others: after a round */
    hki_rendezvous_address address;
    int listening[2];        /* host */
    connection *connections; /* host: room for ranks and twice the places of strangers */
    uint32_t nconnections;
    hki_stream stream;                     /* others */
    bool warned;                           /* host: has said for whom it waits */
    bool objected;                         /* host: has said whom it refuses */
    bool warned_other_job;
    uint64_t dialed_ns;                    /* others: before the connection was made */
    bool unanswered;                       /* others: it was closed without an answer */
    uint32_t gone;                         /* host: ranks that have left, or will not come */
    char turned_away[HKI_RENDEZVOUS_TEXT]; /* host: why somebody is not a rank, for the last word */
    char reported[HKI_RENDEZVOUS_TEXT];    /* root: the first failure of a relay */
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

static void put_head(uint8_t out[HEAD], const hki_rendezvous *rdzv, uint16_t kind, size_t bytes)
{
    const hki_handshake_head head = head_of(rdzv, kind, bytes);
    hki_handshake_pack_head(&head, out);
}

/* For connections that have not said yet which rank they are. All ranks may come at once. */
static uint32_t places(uint32_t ranks) { return ranks + STRANGERS; }
static uint32_t most_connections(uint32_t ranks) { return ranks + 2 * places(ranks); }
static size_t room_for(uint32_t ranks) { return most_connections(ranks) * sizeof(connection); }

hki_rendezvous *hki_rendezvous_host(const int listening[2], const hki_rendezvous_address *p,
                                    uint32_t ranks, uint32_t rank, hki_idle idle)
{
    HKI_ASSERT(rank < ranks && (ranks == 1 || listening[0] >= 0 || listening[1] >= 0));
    hki_rendezvous *rdzv = hki_map_keys(sizeof *rdzv);
    connection *connections = hki_map_keys(room_for(ranks));
    if (!rdzv || !connections) {
        hki_unmap_keys(rdzv, sizeof *rdzv);
        hki_unmap_keys(connections, room_for(ranks));
        return NULL;
    }
    *rdzv = (hki_rendezvous){.ranks = ranks,
                             .rank = rank,
                             .host_rank = rank,
                             .address = *p,
                             .warned = p->relay,
                             .idle = idle};
    rdzv->stream.fd = -1;
    rdzv->connections = connections;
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
    *error = hki_rendezvous_connect(p, rank, idle, deadline_us, &rdzv->stream, text);
    rdzv->ranks = ranks;
    rdzv->rank = rank;
    rdzv->address = *p;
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

void hki_rendezvous_close(hki_rendezvous *rdzv)
{
    for (uint32_t i = 0; i < rdzv->nconnections; i++)
        hki_close(rdzv->connections[i].stream.fd);
    hki_close(rdzv->listening[0]);
    hki_close(rdzv->listening[1]);
    hki_close(rdzv->stream.fd);
    hki_unmap_keys(rdzv->connections, room_for(rdzv->ranks));
    hki_unmap_keys(rdzv, sizeof *rdzv);
}

/* ---- The host */

/* Must this connection prove that it knows the secret? */
static bool needs_proof(const hki_rendezvous *rdzv, const connection *c)
{
    return !c->local && rdzv->address.proof && hki_proof_needed(rdzv->address.proof);
}

/* Has it come by a way that only ranks of the job know? */
static bool proven(const hki_rendezvous *rdzv, const connection *c)
{
    return c->local || (c->stream.sodium && rdzv->address.proof->known);
}

/* Must it prove first who it is? Until then it is told nothing. */
static bool owes_proof(const hki_rendezvous *rdzv, const connection *c)
{
    return c->stream.stage != HKI_OPEN && needs_proof(rdzv, c);
}

static void refuse(hki_rendezvous *rdzv, connection *c, const char *why)
{
    uint8_t head[HEAD], text[HKI_RENDEZVOUS_TEXT];
    const uint64_t until = hki_now_us() + 200000;
    if (c->other_user || owes_proof(rdzv, c)) return;
    /* The identity comes first, so that a rank of another job ignores this job's failure. */
    if (rdzv->address.identity && !c->identified && (!c->has_head || hki_identity_follows(c->head)))
        hki_identity_send(&c->stream, rdzv->address.identity, until);
    put_head(head, rdzv, HKI_REFUSAL, HKI_RENDEZVOUS_TEXT);
    hki_put_text(text, why, HKI_RENDEZVOUS_TEXT);
    if (!hki_stream_write(&c->stream, head, HEAD, until))
        hki_stream_write(&c->stream, text, sizeof text, until);
}

/* Closing over unread bytes could cut off the last answer. */
static void drop(hki_rendezvous *rdzv, uint32_t i)
{
    HKI_ASSERT(i < rdzv->nconnections);
    connection *c = &rdzv->connections[i], *last = &rdzv->connections[--rdzv->nconnections];
    uint8_t junk[4096];
    for (int k = 0; k < 64 && hki_sock_read(c->stream.fd, junk, sizeof junk) > 0; k++) {
    }
    hki_close(c->stream.fd);
    *c = *last;
    explicit_bzero(last, sizeof *last);
}

static bool present(const hki_rendezvous *rdzv, uint32_t rank)
{
    for (uint32_t i = 0; i < rdzv->nconnections; i++)
        if (rdzv->connections[i].rank == rank) return true;
    return rank == rdzv->rank;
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
    uint32_t absent = 0, named = 0, stopped = 0;
    for (uint32_t r = 0; r < rdzv->ranks; r++)
        absent += !present(rdzv, r);
    for (uint32_t i = 0; i < rdzv->nconnections; i++)
        stopped += is_stopped(&rdzv->connections[i]);
    hki_writer w = {text, HKI_RENDEZVOUS_TEXT, 0};
    hki_append(&w, "at %.80s: %s: rank", rdzv->address.shown,
               absent ? late : "arrived, but does not respond (stopped?)");
    for (uint32_t r = 0; r < rdzv->ranks && absent; r++)
        if (!present(rdzv, r) && ++named <= 8) hki_append(&w, " %u", r);
    for (uint32_t i = 0; i < rdzv->nconnections && !absent; i++)
        if (!rdzv->connections[i].complete && (!stopped || is_stopped(&rdzv->connections[i])) &&
            ++named <= 8)
            hki_append(&w, " %u", rdzv->connections[i].rank);
    hki_append(&w, "%s (%u of %u are here)", named > 8 ? " ..." : "", rdzv->ranks - absent,
               rdzv->ranks);
    if (absent && *rdzv->turned_away) hki_append(&w, ". Refused: %s", rdzv->turned_away);
    if (absent) hki_connect_back_explain(rdzv->address.job, &w);
}

/* Checks the complete head of a new connection. false: refused, so close the connection. `fatal`
 * has a text if the whole rendezvous fails. */
static bool admit(hki_rendezvous *rdzv, connection *c, size_t bytes, char *fatal)
{
    const hki_handshake_head host = head_of(rdzv, HKI_JOIN, bytes);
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
        c->rank = join.rank;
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
static void object(hki_rendezvous *rdzv, const connection *c)
{
    char here[64], there[64];
    if (!c->stream.objection) return;
    hki_tcp_ends(c->stream.fd, here, there);
    const bool v4 = !strncmp(there, "::ffff:", 7);
    snprintf(rdzv->turned_away, sizeof rdzv->turned_away, "a process at %s: %s",
             there + (v4 ? 7 : 0), c->stream.objection);
    if (!rdzv->objected)
        HKI_LOG(WARN, BOOTSTRAP, rdzv->rank, "refused %s (docs/reference/launchers.md#secret)",
                rdzv->turned_away);
    rdzv->objected = true;
}

/* Reads and answers an identity frame. Returns GONE for a rank of another job, else MORE. */
static hki_reading read_identity(hki_rendezvous *rdzv, connection *c)
{
    const uint8_t *own = rdzv->address.identity;
    const hki_reading r = hki_stream_read(&c->stream, c->identity, sizeof c->identity);
    if (r != HKI_READ_ALL) return r;
    if (!own || c->identified || hki_identity_send(&c->stream, own, 0)) return HKI_READ_GONE;
    c->identified = true;
    c->has_head = false;
    if (!hki_identity_conflict(own, c->identity, rdzv->turned_away)) return HKI_READ_MORE;
    if (!rdzv->warned_other_job)
        HKI_LOG(WARN, BOOTSTRAP, rdzv->rank, "refused a rank of %s", rdzv->turned_away);
    rdzv->warned_other_job = true;
    return HKI_READ_GONE;
}

/* Returns whether a rank's frame reports a failed relay, and records the first such report. */
static bool reports_relay(hki_rendezvous *rdzv, const connection *c)
{
    hki_handshake_head head;
    if (!hki_handshake_read_head(c->head, &head) || head.kind != HKI_RELAY_FAILED ||
        head.rank >= rdzv->ranks)
        return false;
    if (!*rdzv->reported)
        snprintf(rdzv->reported, sizeof rdzv->reported,
                 "rank %u, which relays the bootstrap, failed or cannot be reached: see the "
                 "warning of rank %u, and check firewalls, HOCKET_SOCKET_IFNAME and "
                 "HOCKET_PORT_RANGE",
                 head.rank, c->rank);
    return true;
}

/* Opens the stream, and reads what has arrived of a connection's frame of this round. */
static hki_reading read_blob(hki_rendezvous *rdzv, connection *c, uint8_t *all, size_t bytes,
                             char *fatal)
{
    hki_stream *ch = &c->stream;
    hki_handshake_head head;
    hki_reading r = HKI_READ_ALL;
    if (c->other_user) return hki_poll_fd(ch->fd, false, 0) ? HKI_READ_GONE : HKI_READ_MORE;
    if (c->closed || c->complete) return c->closed ? HKI_READ_GONE : HKI_READ_ALL;
    if (ch->stage != HKI_OPEN) {
        if ((r = hki_stream_let_in(ch, rdzv->address.proof)) == HKI_READ_GONE) object(rdzv, c);
        if (r != HKI_READ_ALL) return r;
        c->has_head = !ch->sodium;
        memcpy(c->head, ch->first, HEAD);
    }
    if (!c->has_head && (r = hki_stream_read(ch, c->head, HEAD)) != HKI_READ_ALL) return r;
    c->has_head = true;
    if (c->rank >= rdzv->ranks && hki_identity_follows(c->head)) return read_identity(rdzv, c);
    if (c->rank >= rdzv->ranks && !admit(rdzv, c, bytes, fatal)) return HKI_READ_GONE;
    HKI_ASSERT(c->rank < rdzv->ranks); /* else it writes beyond `all` */
    if (reports_relay(rdzv, c)) return HKI_READ_MORE;
    if ((r = hki_stream_read(ch, all + c->rank * bytes, bytes)) != HKI_READ_ALL) return r;
    c->complete = hki_handshake_read_head(c->head, &head) && head.round == rdzv->round &&
                  head.bytes == bytes;
    return c->complete ? HKI_READ_ALL : HKI_READ_GONE;
}

/* Has it shown that it may be a rank? It knows the key, or is of this user. */
static bool credible(const connection *c) { return c->stream.stage != HKI_CAME && !c->other_user; }

/* Counts those that have not said yet which rank they are. Credible ones are counted for
 * themselves, so a flood takes no place from a rank whose last word is on its way. */
static uint32_t count_strangers(const hki_rendezvous *rdzv, bool credible_ones, uint32_t *oldest)
{
    uint32_t strangers = 0;
    for (uint32_t i = 0; i < rdzv->nconnections; i++) {
        const connection *c = &rdzv->connections[i];
        if (c->rank < rdzv->ranks || credible(c) != credible_ones) continue;
        if (!strangers++ || c->since_us < rdzv->connections[*oldest].since_us) *oldest = i;
    }
    return strangers;
}

/* Makes room for a new connection. The oldest one goes if all places for strangers are taken. */
static void drop_strangers(hki_rendezvous *rdzv, bool credible_ones)
{
    uint32_t oldest;
    if (count_strangers(rdzv, credible_ones, &oldest) >= places(rdzv->ranks)) drop(rdzv, oldest);
}

static void take(hki_rendezvous *rdzv, int fd, bool local)
{
    uint32_t uid;
    drop_strangers(rdzv, false);
    drop_strangers(rdzv, true);
    HKI_ASSERT(rdzv->nconnections < most_connections(rdzv->ranks));
    connection *c = &rdzv->connections[rdzv->nconnections++];
    *c = (connection){.rank = rdzv->ranks, .local = local, .since_us = hki_now_us()};
    c->stream.fd = fd;
    /* With Nagle's algorithm, a refusal's text could still be unsent when the socket is reset. */
    if (!local) hki_tcp_tune(fd, 0);
    if (local || !rdzv->address.proof) c->stream.stage = HKI_OPEN;
    /* Another user is not heard: the connection ends as soon as it says something. */
    c->other_user = local && !hki_same_user(fd, &uid);
    if (c->other_user)
        snprintf(rdzv->turned_away, sizeof rdzv->turned_away,
                 "uid %d, as all ranks must run as one user", (int)uid);
}

/* Accepts a connection. If no descriptor is left, one that has shown nothing gives its own. */
static int accept_one(hki_rendezvous *rdzv, int listener)
{
    uint32_t oldest;
    const int fd = hki_accept(listener);
    if (!hki_no_descriptor(fd) || !count_strangers(rdzv, false, &oldest)) return fd;
    if (!hki_poll_fd(listener, false, 0)) return -EAGAIN; /* the kernel says so before it looks */
    drop(rdzv, oldest);
    return hki_accept(listener);
}

/* Without descriptors no other rank can connect. So this is an error at once, not after the time
 * limit. */
static void accept_all(hki_rendezvous *rdzv, char *fatal)
{
    for (int fd;
         !rdzv->round && (fd = hki_connect_back_dial(rdzv->address.job, present, rdzv)) >= 0;)
        take(rdzv, fd, false);
    for (int k = 0; k < 2; k++) {
        int fd = 0;
        for (int i = 0; rdzv->listening[k] >= 0 && i < IN_A_ROW; i++) {
            if ((fd = accept_one(rdzv, rdzv->listening[k])) < 0) break;
            take(rdzv, fd, k == 0);
        }
        if (!hki_no_descriptor(fd)) continue;
        char remedy[64]; /* one of each rank to meet, two to share memory */
        hki_descriptors_remedy(3 * rdzv->ranks, remedy);
        snprintf(fatal, HKI_RENDEZVOUS_TEXT,
                 "rank %u, where all %u ranks meet, has too few descriptors: %s", rdzv->rank,
                 rdzv->ranks, remedy);
    }
}

/* A rank whose blob has come says nothing until it is answered: it can only go. */
static void wait_for_any(hki_rendezvous *rdzv, struct pollfd *p, int ms)
{
    nfds_t n = 0;
    for (int k = 0; k < 2; k++)
        if (rdzv->listening[k] >= 0)
            p[n++] = (struct pollfd){.fd = rdzv->listening[k], .events = POLLIN};
    const nfds_t first = n;
    for (uint32_t i = 0; i < rdzv->nconnections; i++)
        p[n++] = (struct pollfd){.fd = rdzv->connections[i].stream.fd,
                                 .events = rdzv->connections[i].complete ? POLLRDHUP : POLLIN};
    if (poll(p, n, ms) <= 0) return;
    for (uint32_t i = 0; i < rdzv->nconnections; i++)
        rdzv->connections[i].closed = rdzv->connections[i].complete && p[first + i].revents;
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

static hk_status collect(hki_rendezvous *rdzv, uint8_t *all, size_t bytes, uint64_t deadline_us,
                         char *text)
{
    struct pollfd *p = hki_alloc((most_connections(rdzv->ranks) + 2) * sizeof *p);
    if (!p) return hki_no_memory(text);
    hki_absence absence = {0};
    const uint64_t tell_us = hki_now_us() + HKI_RENDEZVOUS_TELL_US;
    uint64_t report_us = hki_now_us() + REPORT_US;
    *text = 0;
    for (;;) {
        uint32_t complete = 1;
        accept_all(rdzv, text);
        for (uint32_t i = 0; i < rdzv->nconnections && !*text;) {
            connection *c = &rdzv->connections[i];
            const uint32_t rank = c->rank;
            const hki_reading got = read_blob(rdzv, c, all, bytes, text);
            const bool stranger = c->rank >= rdzv->ranks &&
                                  hki_now_us() - c->since_us > PATIENCE_US;
            complete += got == HKI_READ_ALL;
            if (got == HKI_READ_GONE && rank < rdzv->ranks) {
                snprintf(text, HKI_RENDEZVOUS_TEXT, "rank %u left while the ranks were meeting",
                         rank);
                rdzv->gone++;
            }
            if (got == HKI_READ_GONE || stranger)
                drop(rdzv, i);
            else
                i++;
        }
        /* A rank that has left takes precedence: its exit may have caused the report. */
        if (!*text) snprintf(text, HKI_RENDEZVOUS_TEXT, "%s", rdzv->reported);
        if (*text || complete == rdzv->ranks || is_abandoned(rdzv, &absence, text)) break;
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
        wait_for_any(rdzv, p,
                     (int)hki_min(rdzv->idle.call(rdzv->idle.arg) ? 2 : 100,
                                  (deadline_us - hki_now_us()) / 1000 + 1));
    }
    hki_free(p);
    return *text ? HK_BOOT : HK_OK;
}

/* The rendezvous has failed early. Ranks that arrive soon are told the reason, and so are those
 * that are still proving who they are. Connections of ranks that know it are closed, to make room.
 */
static void refuse_late_comers(hki_rendezvous *rdzv, const char *why)
{
    const uint64_t until = hki_now_us() + LATE_US;
    struct pollfd *p = hki_alloc((most_connections(rdzv->ranks) + 2) * sizeof *p);
    char ignored[HKI_RENDEZVOUS_TEXT];
    uint32_t told = 0;
    for (uint32_t i = rdzv->nconnections; i-- > 0;) {
        const connection *c = &rdzv->connections[i];
        if (owes_proof(rdzv, c)) continue;
        told += c->stream.stage == HKI_OPEN && !c->other_user;
        drop(rdzv, i);
    }
    while (p && told + 1 < rdzv->ranks && hki_now_us() < until) {
        wait_for_any(rdzv, p, 100);
        accept_all(rdzv, ignored);
        for (uint32_t i = rdzv->nconnections; i-- > 0;) {
            connection *c = &rdzv->connections[i];
            if (c->stream.stage != HKI_OPEN &&
                hki_stream_let_in(&c->stream, rdzv->address.proof) == HKI_READ_MORE)
                continue;
            refuse(rdzv, c, why);
            told += c->stream.stage == HKI_OPEN && !c->other_user;
            drop(rdzv, i);
        }
    }
    hki_free(p);
}

bool hki_rendezvous_interrupted(const hki_rendezvous *rdzv)
{
    if (hki_idle_cancelled(rdzv->idle)) return true;
    struct pollfd p = {.fd = rdzv->stream.fd, .events = POLLIN};
    if (p.fd >= 0) return poll(&p, 1, 0) > 0;
    for (uint32_t i = 0; i < rdzv->nconnections; i++) {
        const int fd = rdzv->connections[i].stream.fd;
        if (rdzv->connections[i].rank < rdzv->ranks && hki_sock_has_ended(fd)) return true;
    }
    return false;
}

/* Has every rank come, or is it known not to? */
static bool knows_all(const hki_rendezvous *rdzv)
{
    uint32_t known = 1 + rdzv->gone;
    for (uint32_t i = 0; i < rdzv->nconnections; i++)
        known += rdzv->connections[i].rank < rdzv->ranks;
    return known >= rdzv->ranks;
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

static void send_reply(hki_rendezvous *rdzv, connection *c, hki_reply *reply, uint64_t deadline_us)
{
    uint8_t head[HEAD];
    if (reply->prepare) reply->prepare(reply, c->rank);
    put_head(head, rdzv, HKI_TABLE, reply->bytes);
    if (!hki_stream_write(&c->stream, head, HEAD, deadline_us))
        hki_stream_write(&c->stream, reply->body, reply->bytes, deadline_us);
}

static hk_status host_round(hki_rendezvous *rdzv, const void *mine, uint8_t *all, size_t bytes,
                            hki_reply *reply, uint64_t deadline_us, char *text)
{
    memcpy(all + rdzv->rank * bytes, mine, bytes);
    for (uint32_t i = 0; i < rdzv->nconnections; i++)
        if (rdzv->connections[i].rank < rdzv->ranks) /* others may be in the middle of a frame */
            rdzv->connections[i].has_head = rdzv->connections[i].complete = false;
    const hk_status status = collect(rdzv, all, bytes, deadline_us, text);
    if (rdzv->round == 0 && knows_all(rdzv)) stop_listening(rdzv);
    if (!status && reply->prepare) reply->prepare(reply, rdzv->rank);
    /* Who cannot be answered any more is missed in the next round, or in the first call. Others
     * have their answer already, so this rank must not fail alone. */
    for (uint32_t i = 0; i < rdzv->nconnections; i++) {
        connection *c = &rdzv->connections[i];
        rdzv->idle.call(rdzv->idle.arg); /* who has its answer may ask whether this rank is alive */
        if (status)
            refuse(rdzv, c, text);
        else if (c->rank < rdzv->ranks)
            send_reply(rdzv, c, reply, deadline_us);
    }
    if (status && rdzv->round == 0 && !knows_all(rdzv) && hki_now_us() < deadline_us)
        refuse_late_comers(rdzv, text);
    rdzv->round++;
    return status;
}

bool hki_rendezvous_is_open(const hki_rendezvous *rdzv)
{
    for (uint32_t i = 0; i < rdzv->nconnections; i++)
        if (rdzv->connections[i].rank < rdzv->ranks && !proven(rdzv, &rdzv->connections[i]))
            return true;
    return false;
}

bool hki_rendezvous_uses_tcp(const hki_rendezvous *rdzv)
{
    for (uint32_t i = 0; i < rdzv->nconnections; i++)
        if (rdzv->connections[i].rank < rdzv->ranks && !rdzv->connections[i].local) return true;
    return false;
}

/* ---- The others */

void hki_rendezvous_report_relay(hki_rendezvous *rdzv, uint32_t relay, uint64_t deadline_us)
{
    uint8_t packed[HEAD];
    hki_handshake_head head = head_of(rdzv, HKI_RELAY_FAILED, 0);
    head.rank = relay;
    hki_handshake_pack_head(&head, packed);
    hki_stream_write(&rdzv->stream, packed, HEAD, deadline_us);
}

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

static hk_status other_round(hki_rendezvous *rdzv, const void *mine, size_t bytes,
                             const hki_reply *reply, uint64_t deadline_us, char *text)
{
    hki_stream *c = &rdzv->stream;
    uint8_t head[HEAD];
    put_head(head, rdzv, HKI_JOIN, bytes);
    /* The host checks the time limit and says which ranks are missing. This rank waits a little
     * longer, to get that message. */
    uint64_t until = deadline_us + 1000000;
    int r = hki_stream_write(c, head, HEAD, until);
    if (!r) r = hki_stream_write(c, mine, bytes, until);
    const int sent = r;
    /* A refusal may be waiting even if writing failed, but nothing else will come. */
    if (sent) until = hki_min(until, hki_now_us() + LATE_US);
    r = -ETIMEDOUT;
    if (hki_idle_poll(rdzv->idle, c->fd, false, until))
        r = hki_stream_read_full(c, head, HEAD, until);
    rdzv->unanswered = r == -EPIPE;
    if (r) return explain_silence(rdzv, sent, r, text);
    hki_handshake_head answer;
    const bool valid = hki_handshake_read_head(head, &answer);
    if (valid && answer.kind == HKI_REFUSAL && answer.bytes == HKI_RENDEZVOUS_TEXT) {
        uint8_t why[HKI_RENDEZVOUS_TEXT];
        if (hki_stream_read_full(c, why, sizeof why, until) || !*why)
            snprintf(text, HKI_RENDEZVOUS_TEXT, "refused at %.80s", rdzv->address.shown);
        else
            hki_get_text(why, text, HKI_RENDEZVOUS_TEXT);
        return HK_BOOT;
    }
    if (sent || !valid || answer.version != HKI_HANDSHAKE_VERSION || answer.kind != HKI_TABLE ||
        answer.bytes != reply->bytes || answer.round != rdzv->round ||
        answer.rank >= rdzv->ranks) {
        snprintf(text, HKI_RENDEZVOUS_TEXT,
                 "another program, or another version of hocket, answers at %.80s",
                 rdzv->address.shown);
        return HK_BOOT;
    }
    if (!rdzv->round++) hki_connect_back_end(rdzv->address.job, rdzv->rank, false);
    rdzv->host_rank = answer.rank;
    r = hki_stream_read_full(c, reply->body, reply->bytes, until);
    return r ? explain_silence(rdzv, 0, r, text) : HK_OK;
}

/* The root drops a connection that has not joined after PATIENCE_US, which happens to a rank that
 * was paused or cut off. A root that has died refuses the new connection at once. A proxy that
 * cannot reach the root closes the connection too, which shows only now if there is no handshake.
 */
static bool reconnect_if_dropped(hki_rendezvous *rdzv, uint64_t deadline_us)
{
    const uint64_t now_ns = hki_now_ns(); /* includes time in which this rank was suspended */
    const uint64_t age_us = (now_ns - rdzv->dialed_ns) / 1000;
    if (rdzv->round || !rdzv->unanswered) return false;
    if (hki_rendezvous_await_root(&rdzv->address, rdzv->rank, rdzv->idle, deadline_us,
                                  &rdzv->stream))
        return true;
    if (age_us < PATIENCE_US) return false;
    rdzv->dialed_ns = now_ns;
    return hki_rendezvous_reconnect(&rdzv->address, rdzv->rank, rdzv->idle, deadline_us,
                                    &rdzv->stream);
}

hk_status hki_rendezvous_round(hki_rendezvous *rdzv, const void *mine, void *all, size_t bytes,
                               hki_reply *reply, uint64_t deadline_us,
                               char text[HKI_RENDEZVOUS_TEXT])
{
    if (rdzv->stream.fd < 0) return host_round(rdzv, mine, all, bytes, reply, deadline_us, text);
    for (;;) {
        const hk_status status = other_round(rdzv, mine, bytes, reply, deadline_us, text);
        if (!status || !reconnect_if_dropped(rdzv, deadline_us)) return status;
    }
}

hk_status hki_rendezvous_all_gather(hki_rendezvous *rdzv, const void *mine, void *all, size_t bytes,
                                    uint64_t deadline_us, char text[HKI_RENDEZVOUS_TEXT])
{
    hki_reply table = {.body = all, .bytes = rdzv->ranks * bytes};
    return hki_rendezvous_round(rdzv, mine, all, bytes, &table, deadline_us, text);
}
