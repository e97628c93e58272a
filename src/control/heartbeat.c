/* SPDX-License-Identifier: Apache-2.0
 * Sends heartbeats to ranks on other hosts and derives their state. Silence is timed per process,
 * so it keeps counting when one communicator ends and the next waits for the same process. */
#include "control/remote.h"

#include "os/os.h"
#include "os/tcp_info.h"

/* Who has waited for another rank for LOOK_US connects to it, and asks every HKI_HEARTBEAT_US
 * whether it is alive, or every ASK_AGAIN_US while there is no answer. After a pause of HKI_REST_US
 * it waits anew. */
#define LOOK_US 20000
#define ASK_AGAIN_US 1000000
#define DELAYED_ACK_US 400000 /* longer than a host delays an acknowledgement */
#define REFUSALS_US 3000000   /* the longest that refusals delay the report of a broken link */
#define ANSWER_US 1000000     /* the same for a port that accepts; an idle process needs 200 ms */
#define REOPEN_US 3000000     /* for a host to accept a control link again */

/* The other rank has answered. */
void hki_remote_record_reply(hki_remote *c, uint32_t rank, uint64_t entered, uint64_t finished)
{
    hki_remote_peer *k = &c->others[rank];
    k->entered = entered;
    k->finished = finished;
    k->answered_us = hki_now_us();
}

void hki_remote_request_heartbeat(hki_remote *c, uint32_t rank, hki_link *l, uint64_t now_us)
{
    const hki_frame request = {.kind = HKI_FRAME_ALIVE, .extra = HKI_ALIVE_REQUEST};
    c->others[rank].sent_us = now_us;
    hki_remote_note(c, rank, l, &request, NULL);
}

/* Only the first failure is reported. If that has spared sends and receives, a rank that waits
 * learns of a second one, such as an abort, as if this one had left. */
static void say_goodbye(hki_remote *c, uint32_t rank, const hki_link *control)
{
    for (hki_link *l = c->control->tcp.links; l; l = l->next)
        if (l == control || (l->comm == &c->tcp && l->peer == rank && l->state == HKI_UP))
            hki_remote_note(c, rank, l, &(hki_frame){.kind = HKI_FRAME_GOODBYE}, NULL);
}

/* The peer asks whether this rank is alive, or answers. If our answer meets a broken socket, what
 * is left there is read at once: the question must have left the inbox. */
void hki_remote_on_heartbeat(hki_remote *c, uint32_t rank, hki_link *l, const hki_frame *f)
{
    const hki_bulletin *own = c->board.bulletin;
    if (f->extra != HKI_ALIVE_REQUEST)
        return hki_remote_record_reply(c, rank, f->seq, f->fingerprint);
    c->others[rank].requested_us = hki_now_us();
    const hki_frame answer = {.kind = HKI_FRAME_ALIVE,
                              .seq = atomic_load(&own->entered),
                              .fingerprint = atomic_load(&own->activity.finished)};
    hki_remote_note(c, rank, l, &answer, NULL);
    if (c->has_ended_p2p && hki_link_is_control(l)) say_goodbye(c, rank, l);
}

uint64_t hki_remote_waiter(const hki_control *t, uint64_t now_us)
{
    for (const hki_remote_job *job = t->jobs; job; job = job->next)
        for (const hki_remote *c = job->groups; c; c = c->next)
            for (uint32_t rank = 0; rank < c->tcp.shape.ranks; rank++)
                if (now_us < c->others[rank].requested_us + HKI_REST_US)
                    return c->tcp.peers[rank]->token;
    return 0;
}

bool hki_remote_is_unannounced(const hki_control *t, uint64_t token)
{
    for (const hki_remote_job *job = t->jobs; job; job = job->next)
        for (const hki_remote *c = job->groups; c; c = c->next)
            for (uint32_t rank = 0; rank < c->tcp.shape.ranks; rank++)
                if (c->tcp.peers[rank]->token == token)
                    return !hki_tcp_process(&c->tcp, rank)->exits && !c->others[rank].left &&
                           (hki_tcp_process(&c->tcp, rank)->unannounced ||
                            hki_remote_refused_us(c, rank));
    return false;
}

static hki_remote_process *silent(const hki_remote *c, uint32_t rank, uint64_t now_us)
{
    return hki_job_silent(c->job, c->tcp.peers[rank]->process, now_us);
}

static void progress(const hki_remote *c)
{
    c->control->tcp.end.ops->progress(&c->control->tcp.end);
}

static uint64_t grace_us(const hki_remote *c) { return HKI_GRACE_US + c->control->round_trip_us; }

/* Returns whether a rank's host has not accepted a control link in time, after a link broke. Only
 * a break that an idle timeout can explain may take long, or a reverse connection: not the host
 * opens it, but the process. */
static bool fails_to_reopen(hki_remote *c, uint32_t rank)
{
    const hki_remote_process *p = hki_tcp_process(&c->tcp, rank);
    const hki_link *l = hki_remote_link(c, rank);
    if (!p->reset_us || !p->redialed_us || p->state != HKI_PROCESS_OPEN ||
        (l && l->state != HKI_DIALING))
        return false;
    const bool was_busy = p->cut_us + HKI_GRACE_US > p->reset_us;
    const bool is_suspect = l ? !l->is_reverse && p->refusals_are_final && (was_busy || l->refused)
                              : was_busy;
    if (hki_now_us() <= (is_suspect ? p->redialed_us + grace_us(c) : p->reset_us + REOPEN_US))
        return false;
    progress(c);
    l = hki_remote_link(c, rank);
    return p->reset_us && (!l || l->state == HKI_DIALING);
}

/* Is the process still there with which a link broke? */
void hki_remote_probe_broken(hki_remote *c)
{
    for (uint32_t r = 0; c->job->has_broken && r < c->tcp.shape.ranks; r++) {
        hki_remote_process *p = hki_tcp_process(&c->tcp, r);
        if (c->others[r].left || !(c->others[r].lost_us || p->has_broken)) continue;
        if (fails_to_reopen(c, r)) {
            hki_job_lose(c->job, c->tcp.peers[r]->process, p->reset_us);
            p->reset_us = 0; /* a later communicator may reach it */
        }
        hki_remote_dial(c, r);
        if (!p->redialed_us) p->redialed_us = hki_now_us();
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

/* Any link carries heartbeats. But a death shows soonest at a port that this rank has dialed, so it
 * dials the rank for which it waits. */
static hki_link *heartbeat_link(const hki_remote *c, uint32_t rank)
{
    hki_link *l = hki_remote_link(c, rank);
    return l && l->state == HKI_UP && rank != c->told_wait_for ? l : hki_remote_dial(c, rank);
}

/* Tells rank which calls this one has entered, and asks for its own; asks whether it is alive. */
static void look(hki_remote *c, uint32_t rank, uint64_t now_us)
{
    hki_remote_peer *k = &c->others[rank];
    const uint64_t call = atomic_load(&c->board.bulletin->entered);
    hki_remote_process *s = silent(c, rank, now_us);
    if (s) s->looked_us = now_us;
    if (now_us > k->looked_us + HKI_REST_US || call != k->call) k->since_us = now_us;
    count_monitored(c, k, now_us);
    k->call = call;
    k->looked_us = now_us;
    if (!s && now_us < k->since_us + LOOK_US) return;
    hki_link *l = heartbeat_link(c, rank);
    if (!l) return;
    /* Setup messages are not repeated on a new link. */
    if (s && !c->board.transport->on_setup) hki_hub_replace_silent(c->job, l, now_us);
    const uint64_t every_us = interval_us(c, rank, now_us);
    if (!s && (!k->answered_us || now_us >= k->answered_us + every_us)) {
        s = hki_tcp_process(&c->tcp, rank);
        s->asked_us = s->looked_us = now_us;
        s->acknowledged_us = 0;
    }
    if (l->state != HKI_UP || (!s && every_us > HKI_HEARTBEAT_US)) return;
    if (k->joined) k->told = hki_remote_send_calls(c, rank, l, k->told, true);
    if (s && (k->sent_us < s->asked_us || now_us >= k->sent_us + ASK_AGAIN_US))
        hki_remote_request_heartbeat(c, rank, l, now_us);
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
    if (k->left || hki_remote_refused_us(c, rank) || now_us > k->lost_us + REFUSALS_US)
        return false;
    progress(c);
    const hki_link *l = hki_remote_link(c, rank);
    return l && l->state == HKI_DIALING && l->refused && now_us < l->since_us + grace_us(c);
}

static bool has_answered(const hki_remote_process *p, const hki_link *l)
{
    return l->state == HKI_UP || p->answered_us > p->broken_us;
}

bool hki_remote_awaits_answer(const hki_remote *c, uint32_t rank, uint64_t now_us)
{
    const hki_remote_peer *k = &c->others[rank];
    const hki_remote_process *p = hki_tcp_process(&c->tcp, rank);
    const hki_link *l = hki_remote_link(c, rank);
    return !k->left && !k->disconnected && !p->exits && p->broken_us && l &&
           (l->state == HKI_PROVING || l->state == HKI_GREETING) && !l->was_rejected &&
           !has_answered(p, l) && now_us < k->lost_us + ANSWER_US + grace_us(c);
}

static bool is_gone(hki_remote *c, uint32_t rank, uint64_t now_us)
{
    const hki_remote_peer *k = &c->others[rank];
    const uint64_t ended_us = k->lost_us ? k->lost_us : hki_remote_refused_us(c, rank);
    if (!ended_us) return false;
    const uint64_t at = now_us ? now_us : hki_now_us();
    /* If it answers after a link broke, its other links stay open, and data may be lost. */
    if (!k->left && (k->disconnected || k->answered_us > ended_us + grace_us(c))) return true;
    return at > hki_max(ended_us, hki_remote_last_inbound_us(c, rank, at)) + grace_us(c) &&
           !(now_us &&
             (is_being_refused(c, rank, now_us) || hki_remote_awaits_answer(c, rank, now_us)));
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
    if (c->others[rank].lost_us) return c->others[rank].lost_us;
    return hki_tcp_process(&c->tcp, rank)->has_broken ? hki_remote_refused_us(c, rank) : 0;
}

/* Who asks for a rank and gets no answer sees whether its host has taken the question: the kernel
 * does so for a process that stands still. */
hki_presence hki_remote_presence(hki_board *b, uint32_t rank, uint64_t now_us, uint64_t *since_us)
{
    const hki_remote *c = hki_remote_of(b);
    const hki_remote_peer *k = &c->others[rank];
    /* The answer may have come while this process had no CPU. */
    if (silent(c, rank, now_us)) progress(c);
    hki_remote_process *s = silent(c, rank, now_us);
    const hki_link *l = hki_remote_link(c, rank);
    const uint64_t refused_us = hki_remote_refused_us(c, rank);
    if (k->left || !l) return HKI_PRESENT;
    *since_us = hki_remote_lost_since(c, rank);
    const hki_remote_process *p = hki_tcp_process(&c->tcp, rank);
    if (*since_us && p->exits) return HKI_EXITED;
    if (k->disconnected) return HKI_DISCONNECTED;
    if (*since_us && refused_us) return HKI_REFUSES;
    /* A proxy accepts connections to a process that has died. */
    if (*since_us && l->state == HKI_DIALING)
        return l->was_rejected ? HKI_REFUSES : HKI_UNREACHABLE;
    if (*since_us) return has_answered(p, l) ? HKI_DISCONNECTED : HKI_REFUSES;
    /* A peer that was never connected and now refuses has died or left. It is not stopped. */
    if (refused_us && (now_us <= refused_us + grace_us(c) ||
                       now_us > hki_max(refused_us, k->draining_us) + grace_us(c)))
        return HKI_PRESENT;
    if (!s || hki_no_descriptor(l->fd)) return HKI_PRESENT;
    *since_us = s->asked_us;
    /* On a long link, the next note is sent before the last one is acknowledged. */
    if (l->state != HKI_DIALING && !l->was_rejected && (!p->broken_us || has_answered(p, l)) &&
        (!hki_tcp_unsent(l->fd) || hki_tcp_acknowledging(l->fd)))
        s->acknowledged_us = now_us;
    const bool acknowledges = s->acknowledged_us && now_us < s->acknowledged_us + DELAYED_ACK_US;
    return acknowledges ? HKI_STOPPED : HKI_UNREACHABLE;
}
