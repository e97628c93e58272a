/* SPDX-License-Identifier: Apache-2.0
 *
 * Handles processes that cannot be dialed. One process of a job, the hub, has a control link to
 * each on another machine, in whichever direction works. It passes on requests to connect back. It
 * also knows whether a port refuses because its process has ended, or because of a firewall.
 *
 * A control link's hello has the complement of the first `uid`, the ranks of the bootstrap, and
 * channel 0. A rank dials one after waiting 20 ms for a peer. It uses the peer's instead if it
 * only monitors that peer.
 *
 * The hub is the lowest rank that has neither ended nor refused for 1 s. Rank 0 dials its links
 * during creation, and a process that lacks one after 1 s dials it itself. Its dialer replaces
 * one on which an acknowledged heartbeat gets no reply for 2 s.
 *
 * A rank that is refused, or not connected after 0.5 s, asks its peer to connect back, if need
 * be through the hub. A refusal shows a death only if that port has accepted before, the hub
 * says so, or the peer does not replace its own connection. After any break, a process that the
 * hub cannot confirm must answer within 5 s, or 10 s if its port accepts. */
#include "control/remote.h"

#include "net/tcp/tcp_reverse.h"
#include "os/os.h"

/* For the hub's link to arrive, and before the next process replaces one that has ended. */
#define HUB_US 1000000
/* For a process that lives to open a control link, or reverse connections. An idle one takes each
 * step of a handshake only every 200 ms. */
#define LINK_US 3000000
#define REVERSE_US 5000000
#define REPLY_US 1500000  /* between two replies to the repeated request to connect back */
#define SILENT_US 2000000 /* without a heartbeat, until the link is replaced */
/* To answer after a break, if its port accepts. It may only be stopped, or a proxy has accepted. */
#define ACCEPTED_US 10000000
#define ROUND_TRIPS 10 /* in addition to each */

static hki_link *link_up(const hki_remote_job *job, uint32_t process)
{
    hki_link *l = hki_job_link(job, process);
    return l && l->state == HKI_UP ? l : NULL;
}

void hki_hub_open(hki_remote_job *job)
{
    job->created_us = hki_now_us();
    for (uint32_t p = 1; job->tcp.shape.rank == 0 && p < job->tcp.shape.ranks; p++)
        if (hki_job_is_remote(job, p) && hki_tcp_has_spare_descriptors()) hki_job_dial(job, p);
}

static bool is_alive(const hki_remote_job *job, uint32_t process, uint64_t now_us)
{
    const uint64_t confirmed_us = job->tcp.processes[process].confirmed_us;
    return link_up(job, process) || (confirmed_us && now_us < confirmed_us + LINK_US);
}

void hki_hub_on_blocked(const hki_link *l, bool is_refused)
{
    hki_remote_job *job = hki_tcp_job(l->comm);
    const uint32_t process = hki_link_process(l), self = job->tcp.shape.rank;
    hki_remote_process *p = &job->tcp.processes[process];
    const uint64_t now_us = hki_now_us();
    if (is_refused && p->state == HKI_PROCESS_OPEN)
        hki_job_set_state(job, process, HKI_PROCESS_REFUSING);
    if (p->state >= HKI_PROCESS_REFUSED || now_us < p->requested_us + HKI_HEARTBEAT_US) return;
    hki_link *way = link_up(job, process);
    if (!way && job->hub != self && job->hub != process && !(way = link_up(job, job->hub)))
        hki_job_dial(job, job->hub);
    if (!way) return;
    p->requested_us = now_us;
    hki_link_note(way, &(hki_frame){.kind = HKI_FRAME_CONNECT_BACK, .seq = process, .extra = self},
                  NULL);
    if (is_alive(job, process, now_us)) hki_query_hide(job, process);
}

static void forward_request(hki_remote_job *job, hki_link *from, const hki_frame *f)
{
    const uint32_t process = (uint32_t)f->seq;
    const hki_reachability state = job->tcp.processes[process].state;
    hki_link *to = link_up(job, process);
    hki_frame reply = {.kind = HKI_FRAME_PROCESS, .seq = process, .extra = HKI_PROCESS_IS_ALIVE};
    if (state >= HKI_PROCESS_REFUSED)
        reply.extra = state == HKI_PROCESS_LEFT ? HKI_PROCESS_HAS_LEFT : HKI_PROCESS_HAS_ENDED;
    else if (to)
        hki_link_note(to, f, NULL);
    else
        return (void)hki_job_dial(job, process);
    hki_link_note(from, &reply, NULL);
}

static void record_reply(hki_remote_job *job, uint32_t process, uint32_t reply)
{
    hki_remote_process *p = &job->tcp.processes[process];
    if (reply == HKI_PROCESS_IS_ALIVE) {
        p->confirmed_us = hki_now_us();
        hki_query_hide(job, process);
    } else if (!link_up(job, process)) {
        hki_job_set_state(job, process,
                          reply == HKI_PROCESS_HAS_LEFT ? HKI_PROCESS_LEFT : HKI_PROCESS_REFUSED);
    }
}

/* Only this reply shows that the network works, since a link stays open during an outage. */
static bool on_request_received(hki_remote_job *job, const hki_link *from, const hki_frame *f)
{
    const uint32_t self = job->tcp.shape.rank;
    if (f->seq == self || f->fingerprint >= job->tcp.shape.ranks) return false;
    hki_remote_process *p = &job->tcp.processes[f->seq];
    if (f->fingerprint == self) p->replied_us = hki_now_us();
    /* It counts as a heartbeat: a blocked pair concerns only the calls that need it. */
    if (f->fingerprint == self && !p->address) p->asked_us = 0;
    hki_link *to = f->seq == from->peer ? link_up(job, (uint32_t)f->fingerprint) : NULL;
    if (to) hki_link_note(to, f, NULL);
    return true;
}

bool hki_hub_on_frame(hki_link *l, const hki_frame *f)
{
    hki_remote_job *job = hki_tcp_job(l->comm);
    const uint32_t self = job->tcp.shape.rank, n = job->tcp.shape.ranks;
    if (f->seq >= n) return false;
    if (f->kind == HKI_FRAME_PROCESS && f->extra == HKI_PROCESS_HAS_REQUEST)
        return on_request_received(job, l, f);
    if (f->kind == HKI_FRAME_PROCESS && f->extra == HKI_PROCESS_HAS_LOST_LINK)
        return hki_job_on_lost_link(l, f);
    if (f->kind == HKI_FRAME_PROCESS && f->extra == HKI_PROCESS_REPLACES_LINK)
        return l->is_replaced = true;
    if (f->seq == l->peer) return false;
    if (f->kind == HKI_FRAME_PROCESS) {
        if (f->seq == self || f->extra > HKI_PROCESS_HAS_LEFT) return false;
        record_reply(job, (uint32_t)f->seq, f->extra);
    } else if (f->seq == self) {
        if (f->extra >= n || f->extra == self) return false;
        hki_reverse_offer(&job->tcp, f->extra);
        const hki_frame reply = {.kind = HKI_FRAME_PROCESS,
                                 .seq = self,
                                 .fingerprint = f->extra,
                                 .extra = HKI_PROCESS_HAS_REQUEST};
        hki_link_note(l, &reply, NULL);
    } else {
        if (f->extra != l->peer) return false;
        forward_request(job, l, f);
    }
    return true;
}

static uint64_t with_round_trips(const hki_remote_job *job, uint64_t us)
{
    return us + ROUND_TRIPS * hki_job_control(job)->round_trip_us;
}

/* A process whose own link has ended would open another, if it lived. No idle timeout explains the
 * end of a busy link, so that needs no wait. */
static void decide(hki_remote_job *job, uint32_t process, uint64_t now_us)
{
    const hki_remote_process *p = &job->tcp.processes[process];
    const bool lives = is_alive(job, process, now_us);
    const bool is_late = now_us > p->since_us + with_round_trips(job, lives ? REVERSE_US : LINK_US);
    if (!lives && p->has_broken && (is_late || (p->cut_us && p->cut_us + HUB_US > p->since_us)))
        hki_job_set_state(job, process, HKI_PROCESS_REFUSED);
    else if (is_late)
        hki_job_set_state(job, process, HKI_PROCESS_BLOCKED);
}

static void check_bootstrap_link(hki_remote_job *job, uint32_t process, uint64_t now_us)
{
    hki_remote_process *p = &job->tcp.processes[process];
    uint8_t code = 0;
    const hki_bootstrap_end end = hki_bootstrap_link_read(p, &code);
    if (end == HKI_BOOTSTRAP_UNNEEDED) return;
    if (end == HKI_BOOTSTRAP_LEFT) return hki_job_set_state(job, process, HKI_PROCESS_LEFT);
    if (end == HKI_BOOTSTRAP_EXITS)
        hki_remote_record_exit(job->tcp.tcp, job->peer[process].token, true, code);
    job->has_broken = p->has_broken = true;
    p->broken_us = now_us;
    p->redialed_us = 0;
}

/* A process that lives answers again after a break, in one direction or the other. Behind a
 * firewall that drops, or a proxy that accepts, nothing else shows its death. */
static void await_answer(hki_remote_job *job, uint32_t process, uint64_t now_us)
{
    hki_remote_process *p = &job->tcp.processes[process];
    const hki_link *l = hki_job_link(job, process);
    if (link_up(job, process)) p->broken_us = 0;
    if (!p->broken_us || !p->redialed_us || p->state >= HKI_PROCESS_REFUSED ||
        is_alive(job, process, now_us) || !l || hki_no_descriptor(l->fd))
        return;
    const bool is_accepted = l->state == HKI_PROVING || l->state == HKI_GREETING;
    const uint64_t limit_us = is_accepted && !l->was_rejected ? ACCEPTED_US : REVERSE_US;
    if (now_us < hki_max(p->redialed_us, p->answered_us) + with_round_trips(job, limit_us)) return;
    p->is_hidden |= is_accepted; /* a status query would take it for stopped */
    if (is_accepted) hki_query_hide(job, process);
    hki_job_set_state(job, process, HKI_PROCESS_REFUSED);
}

/* The delay keeps a job that ends from dialing one process after another. */
static bool can_be_hub(const hki_remote_job *job, uint32_t process, uint64_t now_us)
{
    const hki_remote_process *p = &job->tcp.processes[process];
    return p->state == HKI_PROCESS_OPEN || link_up(job, process) ||
           (p->state != HKI_PROCESS_BLOCKED && now_us < p->since_us + HUB_US);
}

void hki_hub_check(hki_remote_job *job, uint64_t now_us)
{
    for (uint32_t p = 0; p < job->tcp.shape.ranks; p++) {
        check_bootstrap_link(job, p, now_us);
        if (job->tcp.processes[p].state == HKI_PROCESS_REFUSING) decide(job, p, now_us);
        if (job->tcp.processes[p].broken_us) await_answer(job, p, now_us);
    }
    for (job->hub = 0; !can_be_hub(job, job->hub, now_us);)
        job->hub++; /* at most up to this process */
    if (now_us > job->created_us + HUB_US && hki_job_is_remote(job, job->hub) &&
        job->tcp.processes[job->hub].state == HKI_PROCESS_OPEN && !link_up(job, job->hub) &&
        hki_tcp_has_spare_descriptors())
        hki_job_dial(job, job->hub);
}

/* A proxy may have closed only the other end. If that process cannot dial, it has no way to say so.
 * One that is only stopped finds the new link when it resumes, and must not take the end of the
 * old one for a death. */
void hki_hub_replace_silent(hki_remote_job *job, hki_link *l, uint64_t now_us)
{
    hki_remote_process *p = &job->tcp.processes[l->peer];
    const hki_link *in = job->tcp.in[hki_tcp_at(&job->tcp, 0, l->peer, 0)];
    if ((job->hub != l->peer && job->hub != job->tcp.shape.rank) || !l->out || l->state != HKI_UP ||
        (in && in->state == HKI_UP) || !hki_job_is_remote(job, l->peer) ||
        now_us < hki_max(p->asked_us, l->since_us) + with_round_trips(job, SILENT_US) ||
        hki_link_is_unacknowledged(l))
        return;
    hki_link_note(l, &(hki_frame){.kind = HKI_FRAME_PROCESS, .extra = HKI_PROCESS_REPLACES_LINK},
                  NULL);
    if (l->state != HKI_UP) return;
    job->has_broken = p->has_broken = true;
    l->state = HKI_DIALING; /* so its end counts as a failed attempt */
    hki_link_broke(l);
    l->created_us = now_us;
    hki_tcp_dial_next(l);
}

bool hki_hub_awaits_connection(const hki_remote_job *job, const hki_remote_process *p,
                               uint64_t now_us)
{
    return !p->address && p->state < HKI_PROCESS_REFUSED && p->replied_us &&
           now_us < p->replied_us + with_round_trips(job, REPLY_US);
}
