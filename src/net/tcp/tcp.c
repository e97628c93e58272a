/* SPDX-License-Identifier: Apache-2.0 */
#include "net/tcp/tcp_door.h"

#include "os/os.h"

#include <errno.h>
#include <stdio.h>
#include <string.h>

/* For a connection to say hello: its rank may be computing between dialing and the next call. */
#define STRANGER_US 10000000
#define PARKED_US 60000000 /* for its communicator to come into being */
#define TRY_US 2000000     /* for one address of a peer to accept a connection */
/* And to answer it: the peer accepts when it next is inside the library. */
#define ANSWER_US 30000000
/* Before a link that no message waits for is dialed again. */
#define REDIAL_US 1000000
/* For descriptors to come free. */
#define STARVED_US 1000000
/* Between a broken link and blaming its rank: the cause may be on its way from another. */
#define GRACE_US 150000
/* Between two times that a rank tells that it still waits for the same one. */
#define TELL_US 200000
/* Who has waited for another rank for LOOK_US connects to it, and asks every ASK_US whether it is
 * alive, or every ASK_AGAIN_US while there is no answer. After a pause of HKI_REST_US it waits
 * anew. */
#define LOOK_US 20000
#define ASK_US 250000
#define ASK_AGAIN_US 1000000

/* ---- The process's end */

static hki_end *open_end(int epoll, uint64_t token, bool here, char error[160])
{
    hki_tcp *t = hki_alloc(sizeof *t);
    if (!t) {
        snprintf(error, 160, "out of memory");
        return NULL;
    }
    t->epoll = epoll;
    t->token = token;
    t->listener = hki_tcp_listen(here ? "127.0.0.1" : "", &t->end.port, 1024);
    t->spare = hki_epoll();
    t->door = hki_door_open(t);
    const int r = t->listener < 0 ? t->listener
                  : t->spare < 0  ? t->spare
                  : !t->door      ? -ENOMEM
                                  : hki_epoll_add(epoll, t->listener, true, false,
                                                  (uintptr_t)t | HKI_READY_LISTENER);
    if (!r) return &t->end;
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
    hki_free(t);
    return NULL;
}

static hki_tcp *tcp_of(hki_end *end) { return (hki_tcp *)end; }

static void close_end(hki_end *end)
{
    hki_tcp *t = tcp_of(end);
    HKI_ASSERT(!t->comms);
    while (t->links)
        hki_link_free(t->links);
    hki_door_close(t, false);
    hki_epoll_del(t->epoll, t->listener);
    hki_close(t->spare);
    hki_close(t->listener);
    hki_free(t);
}

/* The epoll set is shared with the parent: it is left alone. */
static void forked(hki_end *end)
{
    hki_tcp *t = tcp_of(end);
    hki_close(t->spare);
    hki_close(t->listener);
    hki_door_close(t, true);
    for (const hki_link *l = t->links; l; l = l->next)
        hki_close(l->fd);
}

/* ---- Progress */

/* Moves a link that is ready, or may be. */
static bool move(hki_link *l)
{
    switch (l->state) {
    case HKI_LISTENING: {
        uint8_t any; /* a reset, or an end, comes from the kernel */
        if (hki_sock_read(l->fd, &any, 1) > 0) hki_silence_end(l->tcp, l->hello.token);
        hki_link_broke(l);
        return false;
    }
    case HKI_PROVING: return hki_tcp_proven(l);
    case HKI_DIALING: return hki_tcp_dialed(l);
    case HKI_PARKED: hki_link_broke(l); return false; /* only an error wakes it */
    default: break;
    }
    const bool wrote = l->want_out && hki_link_write(l);
    return hki_link_read(l) || wrote;
}

/* An authenticated link has reached the right process, however long that one takes to answer. */
static bool is_overdue(const hki_link *l, uint64_t now)
{
    if (l->state == HKI_GREETING && l->comm->job && l->comm->job->sodium) return false;
    return l->fd >= 0 && now > l->since_us + (l->state == HKI_DIALING ? TRY_US : ANSWER_US);
}

/* Links that took too long: strangers, parked ones, addresses that do not answer. Those without a
 * communicator are freed. A link may be younger than `now`. */
static void sweep(hki_tcp *t, uint64_t now)
{
    hki_tcp_listen_on(t);
    for (hki_link *l = t->links, *next; l; l = next) {
        next = l->next;
        if (!l->comm && (l->state == HKI_CLOSED ||
                         (l->state == HKI_GREETING && now > l->since_us + STRANGER_US) ||
                         (l->state == HKI_PARKED && now > l->since_us + PARKED_US) ||
                         (l->state == HKI_LISTENING && now > l->since_us + ANSWER_US))) {
            hki_link_free(l);
            continue;
        }
        if (!l->out || !l->comm || l->state == HKI_UP || l->state == HKI_CLOSED) continue;
        if (is_overdue(l, now)) move(l); /* the answer may have come while this rank computed */
        if (l->state == HKI_UP || l->state == HKI_CLOSED) continue;
        if (is_overdue(l, now)) {
            l->refused = 0; /* in an outage, only the addresses that lead elsewhere refuse */
            hki_link_broke(l);
        }
        if (l->fd < 0 && (l->q_used || l->comm->failed || now > l->since_us + REDIAL_US))
            hki_tcp_dial_next(l);
    }
}

/* Can the other end be told something? Right behind our hello is soon enough. */
static bool takes_notes(const hki_link *l)
{
    return l && (l->state == HKI_UP || (l->out && l->state == HKI_GREETING));
}

/* Tells the other end of a link which calls this rank has entered since it was last told. ask: it
 * shall tell its own, once it has entered the same. */
static void tell_calls(hki_link *l, bool ask)
{
    hki_bulletin *own = l->comm->board.bulletin;
    const uint64_t entered = atomic_load(&own->entered);
    HKI_DEBUG_ASSERT(l->told <= entered);
    if (entered - l->told > HKI_KNOWN) l->told = entered - HKI_KNOWN;
    while (l->told < entered) {
        hki_call_record r;
        if (!hki_bulletin_entered(own, l->comm->shape.uid, ++l->told, &r)) continue;
        hki_frame f = {.kind = HKI_FRAME_CALL,
                       .seq = r.seq,
                       .fingerprint = r.fingerprint,
                       .extra = ask};
        memcpy(f.signature, r.body, sizeof f.signature);
        hki_link_note(l, &f, NULL);
    }
}

/* Who asks hears at once what it has not been told yet, and again until this rank has entered the
 * call in question. */
static void answer(hki_tcp *t)
{
    t->asked = false;
    for (hki_link *l = t->links; l; l = l->next) {
        if (!l->asked || !l->comm || l->state != HKI_UP) continue;
        tell_calls(l, false);
        if (l->told >= l->asked)
            l->asked = 0;
        else
            t->asked = true;
    }
}

/* Who asks for a communicator that does not exist here yet learns that this process lives. */
static void reassure(hki_tcp *t, uint64_t now_us)
{
    if (now_us < t->reassured_us + ASK_US / 2) return;
    t->reassured_us = now_us;
    for (hki_link *l = t->links; l; l = l->next)
        if (l->state == HKI_PARKED) hki_link_greet(l, 3);
}

static bool progress(hki_end *end)
{
    hki_tcp *t = tcp_of(end);
    t->turns++;
    uint64_t ready[64];
    bool moved = false;
    const int n = hki_epoll_wait(t->epoll, ready, HKI_COUNT(ready), 0);
    for (int i = 0; i < n; i++) {
        const unsigned kind = ready[i] & HKI_READY_MASK;
        void *what = (void *)(uintptr_t)(ready[i] - kind);
        hki_link *l = what;
        if (kind == HKI_READY_LISTENER) moved |= hki_door_accept(what);
        if (kind == HKI_READY_GUEST && ((hki_guest *)what)->fd >= 0) hki_door_hear(what);
        if (kind || !l || l->fd < 0) continue; /* closed by what was handled before */
        moved |= move(l);
    }
    if (end->paced) {
        end->paced = false;
        for (hki_link *l = t->links; l && !end->paced; l = l->next)
            if (l->q_used) moved |= hki_link_write(l);
    }
    if (HKI_UNLIKELY(t->asked)) answer(t);
    if (HKI_UNLIKELY(t->parked)) reassure(t, hki_now_us());
    if (HKI_UNLIKELY(t->door->n)) hki_door_sweep(t, hki_now_us());
    return moved;
}

/* ---- A communicator's end */

static hki_tcp_comm *comm_of(hki_board *b) { return (hki_tcp_comm *)b; }

static bool unsent(const hki_tcp_comm *c)
{
    for (const hki_link *l = c->tcp->links; l; l = l->next)
        if (l->comm == c && (l->state == HKI_UP || l->state == HKI_GREETING) && !l->write_failed &&
            (l->q_used || l->notes_bytes || (l->seal && hki_seal_unsent(l->seal))))
            return true;
    return false;
}

/* The answer to a question is a sign of life for every communicator, also after the end of the one
 * that has asked. One link to a process is enough for that. false: nobody needs this one. */
static bool goes_on_listening(hki_link *l)
{
    hki_tcp *t = l->tcp;
    const uint64_t token = l->hello.token, now_us = hki_now_us();
    const bool asks = l->out && l->channel == hki_tcp_control(l->comm);
    if (!asks || l->fd < 0 || l->state == HKI_DIALING || !hki_silence_of(t, token, now_us))
        return false;
    for (const hki_link *o = t->links; o; o = o->next)
        if (o->state == HKI_LISTENING && o->hello.token == token) return false;
    l->comm = NULL;
    l->state = HKI_LISTENING;
    l->since_us = now_us;
    hki_epoll_mod(t->epoll, l->fd, true, false, (uint64_t)(uintptr_t)l);
    return true;
}

/* Says goodbye, waits a moment for it to leave, reads what is still coming (closing over unread
 * bytes would reset the connection and could take the goodbye with it), and closes. */
static void leave(hki_board *b)
{
    hki_tcp_comm *c = comm_of(b);
    hki_tcp *t = c->tcp;
    const uint64_t until = hki_now_us() + 300000;
    for (hki_link *l = t->links; l; l = l->next) {
        if (l->comm != c || !takes_notes(l)) continue;
        tell_calls(l, false); /* a rank that comes later finds out which it was the last of */
        hki_link_note(l, &(hki_frame){.kind = HKI_FRAME_GOODBYE}, NULL);
    }
    while (unsent(c) && hki_now_us() < until)
        for (hki_link *l = t->links; l; l = l->next)
            if (l->comm == c) {
                if (!hki_link_write(l) && l->fd >= 0) hki_poll_fd(l->fd, true, hki_now_us() + 1000);
                hki_link_read(l);
            }
    const uint32_t e = t->nended++ % HKI_ENDED;
    t->ended[e].uid = c->shape.uid;
    t->ended[e].rank = c->shape.rank;
    t->ended[e].failure_report = c->told;
    hki_tcp_comm **at = &t->comms;
    while (*at && *at != c)
        at = &(*at)->next;
    if (*at) *at = c->next;
    for (hki_link *l = t->links, *next; l; l = next) {
        next = l->next;
        if (l->comm != c || goes_on_listening(l)) continue;
        for (uint8_t junk[4096]; l->fd >= 0 && hki_sock_read(l->fd, junk, sizeof junk) > 0;) {
        }
        hki_link_free(l);
    }
    hki_free(c->out);
    hki_free(c->in);
    hki_free(c->expected);
    hki_free(c->known);
    hki_free(c->others);
    hki_free(c);
}

static void announce_exit(hki_end *end)
{
    tcp_of(end)->exits = true;
    for (hki_link *l = tcp_of(end)->links; l; l = l->next)
        if (l->comm) hki_link_tell_end(l);
}

/* Has a link to the process of that rank broken, of this or another communicator? */
static bool has_broken(const hki_tcp_comm *c, uint32_t rank)
{
    const hki_tcp *t = c->tcp;
    for (uint32_t i = 0; i < t->nbroken && i < HKI_ENDED; i++)
        if (t->broken[i] == c->peers[rank]->token) return true;
    return false;
}

/* The link without messages; dialed again if it broke, unless nobody listens there any more. An
 * attempt to connect that failed is repeated after a while (sweep), and at once if its process may
 * have died. NULL without memory. */
static hki_link *control(hki_tcp_comm *c, uint32_t rank)
{
    hki_link *l = hki_tcp_dial_rank(c, rank, hki_tcp_control(c), 0);
    if (!l || l->fd >= 0 || l->goodbye || c->others[rank].refused_us) return l;
    if (l->state == HKI_CLOSED || has_broken(c, rank)) hki_tcp_dial_next(l);
    return l;
}

/* Is the process still there with which a link broke? */
static void ask_after_broken(hki_tcp_comm *c)
{
    for (uint32_t r = 0; c->tcp->nbroken && r < c->shape.ranks; r++)
        if (!c->others[r].left && (c->others[r].lost_us || has_broken(c, r))) control(c, r);
}

/* Tells rank which calls this one has entered, and asks for its own; asks whether it is alive. */
static void look(hki_tcp_comm *c, uint32_t rank, uint64_t now_us)
{
    hki_tcp_other *k = &c->others[rank];
    const uint64_t call = atomic_load(&c->board.bulletin->entered), token = c->peers[rank]->token;
    hki_silence *s = hki_silence_of(c->tcp, token, now_us);
    if (s) s->looked_us = now_us;
    if (now_us > k->looked_us + HKI_REST_US || call != k->call) k->since_us = now_us;
    k->call = call;
    k->looked_us = now_us;
    if (!s && now_us < k->since_us + LOOK_US) return;
    hki_link *l = control(c, rank);
    if (!l) return;
    if (!s && now_us >= k->answered_us + ASK_US) s = hki_silence_begin(c->tcp, token, now_us);
    if (l->state != HKI_UP) return;
    tell_calls(l, true);
    if (!s || (k->sent_us >= s->asked_us && now_us < k->sent_us + ASK_AGAIN_US)) return;
    k->sent_us = now_us;
    hki_link_note(l, &(hki_frame){.kind = HKI_FRAME_ALIVE, .extra = 1}, NULL);
}

static hk_status gone(hki_board *b, uint32_t rank, uint64_t now_us)
{
    hki_tcp_comm *c = comm_of(b);
    const hki_tcp_other *k = &c->others[rank];
    const uint64_t ended_us = k->lost_us ? k->lost_us : k->refused_us;
    if (ended_us) {
        const uint64_t at = now_us ? now_us : hki_now_us();
        /* If it answers after a link broke, its other links stay open, and data may be lost. */
        if (!k->left && k->answered_us > ended_us + GRACE_US) return HK_PEER_LOST;
        if (at > hki_max(ended_us, hki_tcp_last_inbound_us(c, rank, at)) + GRACE_US)
            return k->left ? HK_PEER_LEFT : HK_PEER_LOST;
    }
    ask_after_broken(c);
    look(c, rank, now_us);
    return HK_OK;
}

/* Returns a control link to rank that is up. A note on a data link would reset it if the rank has
 * exited, and discard what its kernel has yet to deliver. */
static hki_link *up(const hki_tcp_comm *c, uint32_t rank)
{
    const size_t at = hki_tcp_at(c, hki_tcp_control(c), rank, 0);
    for (uint32_t k = 0; k < 2; k++) {
        hki_link *l = k % 2 ? c->in[at] : c->out[at];
        if (l && l->state == HKI_UP) return l;
    }
    return NULL;
}

static void tell_wait(hki_board *b, uint32_t waiting_for, uint64_t now_us)
{
    hki_tcp_comm *c = comm_of(b);
    if (waiting_for == c->told_wait_for && now_us - c->told_wait_us < TELL_US) return;
    c->told_wait_us = now_us;
    c->told_wait_for = waiting_for;
    const hki_frame f = {.kind = HKI_FRAME_WAIT,
                         .seq = atomic_load(&b->bulletin->entered),
                         .extra = waiting_for};
    for (uint32_t r = 0; r < c->shape.ranks; r++) {
        hki_link *l = up(c, r);
        if (l) hki_link_note(l, &f, NULL);
    }
}

static bool calls(hki_board *b, uint32_t rank, uint64_t *entered, uint64_t *finished)
{
    const hki_tcp_comm *c = comm_of(b);
    const hki_tcp_other *k = &c->others[rank];
    *entered = k->entered;
    *finished = k->finished;
    for (uint32_t i = 0; i < HKI_KNOWN; i++)
        *entered = hki_max(*entered, c->known[rank * HKI_KNOWN + i].seq);
    /* The last answer of a rank that has ended is stale, unless it has missed a message. */
    if (k->lost_us || k->refused_us) return hki_tcp_dropped(c, rank);
    return k->answered_us > k->since_us;
}

static uint64_t waits(hki_board *b, uint32_t rank, uint64_t now_us, uint32_t *waiting_for)
{
    const hki_tcp_other *k = &comm_of(b)->others[rank];
    *waiting_for = k->waiting_for;
    return now_us < k->waits_us + 3 * TELL_US ? k->waits_us : 0;
}

static bool entered(hki_board *b, uint32_t rank, uint64_t seq, hki_call_record *r)
{
    *r = comm_of(b)->known[rank * HKI_KNOWN + seq % HKI_KNOWN];
    return r->seq == seq;
}

/* The failure report has left for rank on some link. */
static bool has_been_told(const hki_tcp_comm *c, uint32_t r)
{
    for (uint32_t k = 0; k <= hki_tcp_control(c); k++) {
        const hki_link *out = c->out[hki_tcp_at(c, k, r, 0)], *in = c->in[hki_tcp_at(c, k, r, 0)];
        if ((out && out->told_end && !out->notes_bytes) || (in && in->told_end && !in->notes_bytes))
            return true;
    }
    return false;
}

static bool fail(hki_board *b, const hki_failure_report *n)
{
    hki_tcp_comm *c = comm_of(b);
    const bool again = c->failed;
    bool all = true;
    if (!again) c->told = *n;
    c->failed = true;
    hki_tcp_let_go(c);
    for (hki_link *l = c->tcp->links; l; l = l->next)
        if (l->comm == c) hki_link_tell_end(l);
    for (uint32_t r = 0; r < c->shape.ranks; r++) {
        const bool sees =
            c->peers[r]->group ==
            c->peers[c->shape.rank]->group; /* a group's ranks see each other's memory */
        if (sees || c->others[r].left || c->others[r].lost_us || c->others[r].refused_us ||
            has_been_told(c, r))
            continue;
        if (again) control(c, r); /* a link in the middle of a message may not carry it */
        all = false;
    }
    return all;
}

/* Since when that rank has been lost; 0: it is not, as far as is known. Nobody listens at its port
 * any more after it has left, too. */
static uint64_t lost_since(const hki_tcp_comm *c, uint32_t rank)
{
    if (c->others[rank].left) return 0;
    if (c->others[rank].lost_us || !c->others[rank].refused_us) return c->others[rank].lost_us;
    return has_broken(c, rank) ? c->others[rank].refused_us : 0;
}

/* Since when a process does not answer. The answer may have come while this one had no CPU, and any
 * silence may be too long for the caller. */
static const hki_silence *silence_of(hki_tcp *t, uint64_t token, uint64_t now_us)
{
    if (!hki_silence_of(t, token, now_us)) return NULL;
    progress(&t->end);
    return hki_silence_of(t, token, now_us);
}

/* Who asks for a rank and gets no answer sees whether its host has taken the question: the kernel
 * does so for a process that stands still. */
static hki_presence presence(hki_board *b, uint32_t rank, uint64_t now_us, uint64_t *since_us)
{
    const hki_tcp_comm *c = comm_of(b);
    const hki_silence *s = silence_of(c->tcp, c->peers[rank]->token, now_us);
    const hki_link *l = c->out[hki_tcp_at(c, hki_tcp_control(c), rank, 0)];
    if (c->others[rank].left || !l) return HKI_PRESENT;
    *since_us = lost_since(c, rank);
    if (*since_us && c->peers[rank]->exits) return HKI_EXITED;
    if (*since_us && c->others[rank].refused_us) return HKI_REFUSES;
    if (*since_us) return l->state == HKI_DIALING ? HKI_UNREACHABLE : HKI_DISCONNECTED;
    if (!s || hki_no_descriptor(l->fd)) return HKI_PRESENT;
    *since_us = s->asked_us;
    return l->state != HKI_DIALING && !hki_tcp_unsent(l->fd) ? HKI_STOPPED : HKI_UNREACHABLE;
}

static bool failed(hki_board *b, hki_failure_report *n, uint64_t now_us)
{
    hki_tcp_comm *c = comm_of(b);
    if (now_us) {
        sweep(c->tcp, now_us);
        ask_after_broken(c);
    }
    if (c->heard && hki_failure_report_valid(&c->failure_report, c->shape.ranks)) {
        *n = c->failure_report;
        return true;
    }
    if (c->starved_us > c->starving_us + STARVED_US) {
        *n = (hki_failure_report){.status = HK_SYSTEM, .culprit = c->shape.rank};
        return true;
    }
    for (uint32_t r = 0; r < c->shape.ranks; r++) {
        const uint64_t since = lost_since(c, r);
        if (since && now_us) hki_tcp_last_inbound_us(c, r, hki_now_us()); /* starts its grace */
        if (!since || c->peers[r]->exits || now_us <= since + GRACE_US) continue;
        *n = (hki_failure_report){.status = HK_PEER_LOST, .culprit = r};
        return true;
    }
    return false;
}

static bool alarmed(hki_board *b)
{
    hki_failure_report n;
    progress(&comm_of(b)->tcp->end);
    return failed(b, &n, 0);
}

static const hki_bulletin *bulletin(const hki_board *b, uint32_t rank) { return NULL; }
static hki_port *port(hki_board *b, uint32_t channel) { return hki_tcp_port(comm_of(b), channel); }
static bool needed(hki_board *b) { return false; }
static uint32_t undelivered(hki_board *b) { return hki_tcp_undelivered(comm_of(b)); }

static const hki_board_ops ops = {port,     entered, calls,   waits,      gone,
                                  presence, failed,  alarmed, bulletin,   tell_wait,
                                  fail,     needed,  leave,   undelivered};

static hki_board *join(const hki_joining *j)
{
    HKI_ASSERT(j->end && j->bulletin);
    hki_tcp *t = tcp_of(j->end);
    const hki_shape *s = j->shape;
    hki_tcp_comm *c = hki_alloc(sizeof *c);
    if (!c) return NULL;
    c->board.ops = &ops;
    c->board.bulletin = j->bulletin;
    c->tcp = t;
    c->shape = *s;
    c->peers = j->peers;
    c->job = j->job;
    const size_t lanes = (hki_tcp_control(c) + (size_t)1) * s->ranks;
    /* One stream fills a loopback, and 1 Gbit/s better than two. */
    c->sockets = hki_min(hki_max(s->sockets, 1), HKI_SOCKETS);
    c->out = hki_alloc(lanes * HKI_SOCKETS * sizeof *c->out);
    c->in = hki_alloc(lanes * HKI_SOCKETS * sizeof *c->in);
    c->expected = hki_alloc(lanes * sizeof *c->expected);
    c->known = hki_alloc((size_t)s->ranks * HKI_KNOWN * sizeof *c->known);
    c->others = hki_alloc(s->ranks * sizeof *c->others);
    c->next = t->comms;
    t->comms = c;
    if (!c->out || !c->in || !c->expected || !c->known || !c->others) {
        leave(&c->board);
        return NULL;
    }
    if (j->rate) t->rate = j->rate;
    for (hki_link *l = t->links, *next; l; l = next) { /* those that came early */
        next = l->next;
        if (l->state == HKI_PARKED && l->hello.uid == s->uid && l->hello.to == s->rank)
            hki_link_welcome(l, c);
    }
    return &c->board;
}

const hki_transport hki_transport_tcp = {
    .name = "tcp",
    .summary = "TCP sockets: one listening port for each process, connections on first use",
    .title = "TCP",
    .reach = HKI_BETWEEN_HOSTS,
    .preference = 1,
    .open = open_end,
    .close = close_end,
    .forked = forked,
    .announce_exit = announce_exit,
    .progress = progress,
    .join = join,
};
