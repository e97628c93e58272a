/* SPDX-License-Identifier: Apache-2.0
 * Sends heartbeats to ranks on other hosts and derives their state. Silence is timed per process,
 * so it keeps counting when one communicator ends and the next waits for the same process. */
#include "net/control/remote.h"

#include "net/tcp/tcp_address.h"
#include "os/os.h"
#include "os/tcp_info.h"

#include <errno.h>

/* Who has waited for another rank for LOOK_US connects to it, and asks every HKI_HEARTBEAT_US
 * whether it is alive, or every ASK_AGAIN_US while there is no answer. After a pause of HKI_REST_US
 * it waits anew. */
#define LOOK_US 20000
#define ASK_AGAIN_US 1000000
#define DELAYED_ACK_US 400000 /* longer than a host delays an acknowledgement */
#define REFUSALS_US 3000000   /* the longest that refusals delay the report of a broken link */
#define REOPEN_US 3000000     /* for a host to accept a control link again */
#define PROXY_US 2000000      /* without a reply, until closed connections count as refused */
#define AT_ONCE_US 500000     /* less than a proxy's timeouts */
#define SETUP_US 3000000      /* in which a setup message may still be unread */

hki_silence *hki_silence_of(hki_control *t, uint64_t token, uint64_t now_us)
{
    for (uint32_t i = 0; i < HKI_SILENT; i++) {
        hki_silence *s = &t->silent[i];
        if (s->token != token) continue;
        if (now_us <= s->looked_us + HKI_REST_US) return s;
        s->token = 0;
    }
    return NULL;
}

/* It is asked now, and was not before. NULL: too many others are silent already. */
static hki_silence *hki_silence_begin(hki_control *t, uint64_t token, uint64_t now_us)
{
    HKI_ASSERT(token && !hki_silence_of(t, token, now_us));
    for (uint32_t i = 0; i < HKI_SILENT; i++) {
        hki_silence *s = &t->silent[i];
        if (s->token && now_us <= s->looked_us + HKI_REST_US) continue;
        *s = (hki_silence){.token = token, .asked_us = now_us, .looked_us = now_us};
        return s;
    }
    return NULL;
}

void hki_silence_end(hki_control *t, uint64_t token)
{
    for (uint32_t i = 0; i < HKI_SILENT; i++)
        if (t->silent[i].token == token) t->silent[i].token = 0;
}

/* The other rank has answered. */
void hki_remote_record_reply(const hki_link *l, uint64_t entered, uint64_t finished)
{
    hki_remote_peer *k = &hki_link_remote(l)->others[l->peer];
    k->entered = entered;
    k->finished = finished;
    k->answered_us = hki_now_us();
}

/* The peer asks whether this rank is alive, or answers. If our answer meets a broken socket, what
 * is left there is read at once: the question must have left the inbox. */
void hki_remote_on_heartbeat(hki_link *l, const hki_frame *f)
{
    hki_bulletin *own = hki_link_remote(l)->board.bulletin;
    if (f->extra) {
        hki_link_remote(l)->others[l->peer].requested_us = hki_now_us();
        const hki_frame answer = {.kind = HKI_FRAME_ALIVE,
                                  .seq = atomic_load(&own->entered),
                                  .fingerprint = atomic_load(&own->activity.finished)};
        hki_link_note(l, &answer, NULL);
        return;
    }
    hki_remote_record_reply(l, f->seq, f->fingerprint);
}

uint64_t hki_remote_waiter(const hki_control *t, uint64_t now_us)
{
    for (const hki_tcp_comm *c = t->tcp.comms; c; c = c->next)
        for (uint32_t rank = 0; rank < c->shape.ranks; rank++)
            if (now_us < hki_tcp_remote(c)->others[rank].requested_us + HKI_REST_US)
                return c->peers[rank]->token;
    return 0;
}

/* Who asks for a communicator that does not exist here yet learns that this process lives. */
void hki_remote_greet_parked(hki_control *t, uint64_t now_us)
{
    if (now_us < t->reassured_us + HKI_HEARTBEAT_US / 2) return;
    t->reassured_us = now_us;
    for (hki_link *l = t->tcp.links; l; l = l->next)
        if (l->state == HKI_PARKED) hki_link_greet(l, 3);
}

/* The answer to a question is a sign of life for every communicator, also after the end of the one
 * that has asked. One link to a process is enough for that. false: nobody needs this one. */
bool hki_remote_keep_listening(hki_link *l)
{
    hki_control *t = hki_link_control(l);
    const uint64_t token = l->hello.token, now_us = hki_now_us();
    const bool asks = l->out && l->channel == hki_tcp_control(l->comm);
    if (!asks || l->fd < 0 || l->state == HKI_DIALING || !hki_silence_of(t, token, now_us))
        return false;
    for (const hki_link *o = t->tcp.links; o; o = o->next)
        if (o->state == HKI_LISTENING && o->hello.token == token) return false;
    l->comm = NULL;
    l->state = HKI_LISTENING;
    l->since_us = now_us;
    hki_epoll_mod(t->tcp.epoll, l->fd, true, false, (uint64_t)(uintptr_t)l);
    return true;
}

void hki_remote_record_break(const hki_link *l)
{
    if (!l->comm || l->goodbye) return;
    hki_control *t = hki_link_control(l);
    hki_remote_peer *peer = &hki_link_remote(l)->others[l->peer];
    if (peer->left) return;
    /* All control frames but setup messages are repeated. */
    const uint64_t now_us = hki_now_us();
    const bool is_control = l->channel == hki_tcp_control(l->comm);
    const bool is_broken = l->comm->failed &&
                           !atomic_load(&hki_link_remote(l)->board.bulletin->keeps_p2p);
    const bool reopens = !is_broken && !l->comm->peers[l->peer]->exits &&
                         (is_control ? now_us > peer->setup_us + SETUP_US
                                     : l->state == HKI_DIALING);
    const bool matters = l->used || l->written || (l->out && l->state == HKI_CLOSED);
    if (matters && !reopens && !peer->lost_us) peer->lost_us = now_us;
    if (matters && reopens && now_us > peer->reset_us + HKI_GRACE_US) peer->reset_us = now_us;
    if (matters) peer->redialed_us = 0;
    t->broken[t->nbroken++ % HKI_ENDED] = l->comm->peers[l->peer]->token;
}

/* Has a link to the process of that rank broken, of this or another communicator? */
static bool has_broken(const hki_remote *c, uint32_t rank)
{
    const hki_control *t = c->control;
    for (uint32_t i = 0; i < t->nbroken && i < HKI_ENDED; i++)
        if (t->broken[i] == c->tcp.peers[rank]->token) return true;
    return false;
}

/* Has the process of that rank left another communicator? */
static bool has_left_another(const hki_remote *c, uint32_t rank)
{
    for (const hki_tcp_comm *o = c->control->tcp.comms; o; o = o->next)
        for (uint32_t r = 0; r < o->shape.ranks; r++)
            if (o->peers[r]->token == c->tcp.peers[rank]->token &&
                hki_tcp_remote(o)->others[r].left)
                return true;
    return false;
}

/* A proxy accepts a connection to a closed port, and closes it at once. So does a process that has
 * too many unauthenticated ones, which is why this needs another sign of its end. */
static bool is_refused_by_proxy(hki_remote *c, const hki_link *l)
{
    const hki_peer *peer = c->tcp.peers[l->peer];
    const uint64_t now_us = hki_now_us();
    const hki_silence *s = hki_silence_of(c->control, peer->token, now_us);
    return s && now_us > s->asked_us + PROXY_US && l->state == HKI_DIALING && !l->is_reverse &&
           l->error == EPROTO && l->attempts > 1 && now_us < l->since_us + AT_ONCE_US &&
           hki_peer_known_address(peer) && (has_broken(c, l->peer) || has_left_another(c, l->peer));
}

/* The link without messages; dialed again if it broke, unless nobody listens there any more. An
 * attempt to connect that failed is repeated after a while (sweep), and at once if its process may
 * have died. No sweep runs after a failure, so its report repeats the attempt here. NULL without
 * memory. */
hki_link *hki_remote_link(hki_remote *c, uint32_t rank)
{
    hki_link *l = hki_tcp_dial_rank(&c->tcp, rank, hki_tcp_control(&c->tcp), 0);
    if (!l || l->fd >= 0 || l->goodbye || c->others[rank].refused_us) return l;
    if (is_refused_by_proxy(c, l)) {
        hki_link_notify(l, HKI_LINK_REFUSED);
        return l;
    }
    const bool report_is_due = c->tcp.failed && hki_now_us() > l->since_us + LOOK_US;
    if (l->state == HKI_CLOSED || has_broken(c, rank) || report_is_due) hki_tcp_dial_next(l);
    return l;
}

static uint64_t grace_us(const hki_remote *c) { return HKI_GRACE_US + c->control->round_trip_us; }

/* Returns whether a rank's host has not accepted a control link in time, after a link broke. Only
 * a break that an idle timeout can explain may take long, or a reverse connection: not the host
 * opens it, but the process. */
static bool fails_to_reopen(hki_remote *c, uint32_t rank)
{
    const hki_remote_peer *k = &c->others[rank];
    const hki_link *l = c->tcp.out[hki_tcp_at(&c->tcp, hki_tcp_control(&c->tcp), rank, 0)];
    if (!k->reset_us || !k->redialed_us || (l && l->state != HKI_DIALING)) return false;
    const bool was_busy = c->tcp.others[rank].cut_us + HKI_GRACE_US > k->reset_us;
    const bool is_suspect = l ? !l->is_reverse && (was_busy || l->refused) : was_busy;
    if (hki_now_us() <= (is_suspect ? k->redialed_us + grace_us(c) : k->reset_us + REOPEN_US))
        return false;
    c->control->tcp.end.ops->progress(&c->control->tcp.end);
    return k->reset_us && (!l || l->state == HKI_DIALING);
}

/* Is the process still there with which a link broke? */
void hki_remote_probe_broken(hki_remote *c)
{
    for (uint32_t r = 0; c->control->nbroken && r < c->tcp.shape.ranks; r++) {
        hki_remote_peer *k = &c->others[r];
        if (k->left || !(k->lost_us || k->reset_us || has_broken(c, r))) continue;
        if (!k->lost_us && fails_to_reopen(c, r)) k->lost_us = k->reset_us;
        hki_remote_link(c, r);
        if (!k->redialed_us) k->redialed_us = hki_now_us();
    }
}

static void count_monitored(hki_remote *c, const hki_remote_peer *k, uint64_t now_us)
{
    if (now_us >= c->period_us + HKI_HEARTBEAT_US) {
        c->monitored_before = now_us < c->period_us + HKI_REST_US ? c->monitored : 0;
        c->monitored = 0;
        c->period_us = now_us;
    }
    c->monitored += k->looked_us < c->period_us;
}

/* Returns the time between heartbeats to a rank. Only the chain of waits gets the full rate, and
 * its end only from a rank that cannot rely on another. So neither a rank that monitors all others
 * nor a straggler that all others monitor has traffic that grows with the job. */
static uint64_t interval_us(const hki_remote *c, uint32_t rank, uint64_t now_us)
{
    const hki_remote_peer *k = &c->others[rank];
    if (now_us < k->followed_us + HKI_HEARTBEAT_US) return HKI_HEARTBEAT_US;
    const bool delegated = now_us < k->delegated_us + HKI_REST_US;
    if (!delegated && rank == c->told_wait_for) return HKI_HEARTBEAT_US;
    const uint64_t sharing = delegated ? c->tcp.shape.ranks : c->monitored_before;
    return hki_max(HKI_HEARTBEAT_US, HKI_HEARTBEAT_US * sharing / HKI_FULL_RATE_PEERS);
}

/* Tells rank which calls this one has entered, and asks for its own; asks whether it is alive. */
static void look(hki_remote *c, uint32_t rank, uint64_t now_us)
{
    hki_remote_peer *k = &c->others[rank];
    const uint64_t call = atomic_load(&c->board.bulletin->entered),
                   token = c->tcp.peers[rank]->token;
    hki_silence *s = hki_silence_of(c->control, token, now_us);
    if (s) s->looked_us = now_us;
    if (now_us > k->looked_us + HKI_REST_US || call != k->call) k->since_us = now_us;
    count_monitored(c, k, now_us);
    k->call = call;
    k->looked_us = now_us;
    if (!s && now_us < k->since_us + LOOK_US) return;
    hki_link *l = hki_remote_link(c, rank);
    if (!l) return;
    const uint64_t every_us = interval_us(c, rank, now_us);
    const bool due = !k->answered_us || now_us >= k->answered_us + every_us;
    if (!s && due) s = hki_silence_begin(c->control, token, now_us);
    if (l->state != HKI_UP || (!s && every_us > HKI_HEARTBEAT_US)) return;
    hki_remote_send_calls(l, true);
    if (!s || (k->sent_us >= s->asked_us && now_us < k->sent_us + ASK_AGAIN_US)) return;
    k->sent_us = now_us;
    hki_link_note(l, &(hki_frame){.kind = HKI_FRAME_ALIVE, .extra = 1}, NULL);
}

uint64_t hki_remote_last_inbound_us(hki_remote *c, uint32_t rank, uint64_t now_us)
{
    const hki_transport *data = c->board.transport;
    hki_remote_peer *peer = &c->others[rank];
    const bool receiving = data->receiving && data->receiving(c->board.context, rank);
    if (receiving || !peer->draining_us) peer->draining_us = now_us;
    return peer->draining_us;
}

/* Returns whether the peer's host is refusing connections, but not often enough yet to show a
 * death. On a busy machine or a long link that outlasts the grace period, and would look like an
 * outage. */
static bool is_being_refused(hki_remote *c, uint32_t rank, uint64_t now_us)
{
    const hki_remote_peer *k = &c->others[rank];
    if (k->left || k->refused_us || now_us > k->lost_us + REFUSALS_US) return false;
    c->control->tcp.end.ops->progress(&c->control->tcp.end);
    const hki_link *l = c->tcp.out[hki_tcp_at(&c->tcp, hki_tcp_control(&c->tcp), rank, 0)];
    return l && l->state == HKI_DIALING && l->refused && now_us < l->since_us + grace_us(c);
}

static bool is_gone(hki_remote *c, uint32_t rank, uint64_t now_us)
{
    const hki_remote_peer *k = &c->others[rank];
    const uint64_t ended_us = k->lost_us ? k->lost_us : k->refused_us;
    if (!ended_us) return false;
    const uint64_t at = now_us ? now_us : hki_now_us();
    /* If it answers after a link broke, its other links stay open, and data may be lost. */
    if (!k->left && (k->disconnected || k->answered_us > ended_us + grace_us(c))) return true;
    return at > hki_max(ended_us, hki_remote_last_inbound_us(c, rank, at)) + grace_us(c) &&
           !(now_us && is_being_refused(c, rank, now_us));
}

hk_status hki_remote_gone(hki_board *b, uint32_t rank, uint64_t now_us)
{
    hki_remote *c = hki_remote_of(b);
    const hki_remote_peer *k = &c->others[rank];
    if (is_gone(c, rank, now_us)) {
        /* After mere refusals, a reverse connection may still come. */
        c->tcp.others[rank].is_gone = k->lost_us;
        return k->left ? HK_PEER_LEFT : HK_PEER_LOST;
    }
    hki_remote_probe_broken(c);
    look(c, rank, now_us);
    return HK_OK;
}

/* Since when that rank has been lost; 0: it is not, as far as is known. Nobody listens at its port
 * any more after it has left, too. */
uint64_t hki_remote_lost_since(const hki_remote *c, uint32_t rank)
{
    if (c->others[rank].left) return 0;
    if (c->others[rank].lost_us || !c->others[rank].refused_us) return c->others[rank].lost_us;
    return has_broken(c, rank) ? c->others[rank].refused_us : 0;
}

/* Since when a process does not answer. The answer may have come while this one had no CPU, and any
 * silence may be too long for the caller. */
static hki_silence *silence_of(hki_control *t, uint64_t token, uint64_t now_us)
{
    if (!hki_silence_of(t, token, now_us)) return NULL;
    t->tcp.end.ops->progress(&t->tcp.end);
    return hki_silence_of(t, token, now_us);
}

/* Who asks for a rank and gets no answer sees whether its host has taken the question: the kernel
 * does so for a process that stands still. */
hki_presence hki_remote_presence(hki_board *b, uint32_t rank, uint64_t now_us, uint64_t *since_us)
{
    const hki_remote *c = hki_remote_of(b);
    hki_silence *s = silence_of(c->control, c->tcp.peers[rank]->token, now_us);
    const hki_link *l = c->tcp.out[hki_tcp_at(&c->tcp, hki_tcp_control(&c->tcp), rank, 0)];
    if (c->others[rank].left || !l) return HKI_PRESENT;
    *since_us = hki_remote_lost_since(c, rank);
    if (*since_us && c->tcp.peers[rank]->exits) return HKI_EXITED;
    if (c->others[rank].disconnected) return HKI_DISCONNECTED;
    if (*since_us && c->others[rank].refused_us) return HKI_REFUSES;
    if (*since_us) return l->state == HKI_DIALING ? HKI_UNREACHABLE : HKI_DISCONNECTED;
    /* A peer that was never connected and now refuses has died or left. It is not stopped. */
    const hki_remote_peer *k = &c->others[rank];
    if (k->refused_us && now_us > hki_max(k->refused_us, k->draining_us) + grace_us(c))
        return HKI_PRESENT;
    if (!s || hki_no_descriptor(l->fd)) return HKI_PRESENT;
    *since_us = s->asked_us;
    /* On a long link, the next note is sent before the last one is acknowledged. */
    if (l->state != HKI_DIALING && (!hki_tcp_unsent(l->fd) || hki_tcp_acknowledging(l->fd)))
        s->acknowledged_us = now_us;
    const bool acknowledges = s->acknowledged_us && now_us < s->acknowledged_us + DELAYED_ACK_US;
    return acknowledges ? HKI_STOPPED : HKI_UNREACHABLE;
}
