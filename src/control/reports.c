/* SPDX-License-Identifier: Apache-2.0
 * Exchanges failure reports and exit notices with ranks on other hosts. */
#include "control/remote.h"

#include "net/tcp/tcp_reopen.h"
#include "os/os.h"

/* For descriptors to come free. */
#define STARVED_US 1000000
/* Between two RESET frames, and for the end of a connection to reach both ends without one. */
#define RESET_US 250000

static void send_report(hki_remote *c, uint32_t rank, hki_link *l)
{
    if (!c->tcp.failed || rank >= c->tcp.shape.ranks || !hki_link_takes_notes(l)) return;
    bool *told = l->comm == &c->tcp ? &l->told_end : &c->others[rank].told_end;
    if (*told) return;
    *told = true;
    /* The report of another communicator may fill a control link's buffer. */
    if (!hki_remote_note(c, rank, l, &(hki_frame){.kind = HKI_FRAME_FAIL}, &c->told)) *told = false;
}

void hki_remote_send_end(hki_link *l)
{
    if (!hki_link_takes_notes(l)) return;
    const hki_control *t = hki_link_control(l);
    const hki_frame goodbye = {.kind = HKI_FRAME_GOODBYE, .seq = t->exit_code, .extra = 1};
    if (t->exits) hki_link_note(l, &goodbye, NULL);
    if (!hki_link_is_control(l)) return send_report(hki_tcp_remote(l->comm), l->peer, l);
    for (hki_remote *c = hki_tcp_job(l->comm)->groups; c; c = c->next)
        send_report(c, hki_remote_rank_of(c, l->peer), l);
}

static const hki_failure_report *ended_with(const hki_control *t, uint64_t uid, uint32_t rank)
{
    for (uint32_t i = 0; i < t->nended && i < HKI_ENDED; i++)
        if (t->ended[i].uid == uid && t->ended[i].rank == rank) return &t->ended[i].failure_report;
    return NULL;
}

static void reply_end(hki_link *l, hki_group_address group, const hki_failure_report *report)
{
    const hki_frame f = {.kind = report->status ? HKI_FRAME_FAIL : HKI_FRAME_GOODBYE};
    hki_group_note(l, group, &f, report->status ? report : NULL);
}

bool hki_remote_reply_ended(hki_link *l, const hki_tcp_comm *failed)
{
    if (failed && failed == failed->control) {
        hki_link_greet(l, 1);
        const bool is_member = failed->job ? l->hello.key == failed->job->name : !l->hello.key;
        for (hki_remote *c = hki_tcp_job(failed)->groups; c && is_member; c = c->next) {
            const hki_group_address group = {c->tcp.shape.uid, c->tcp.shape.rank,
                                             hki_remote_rank_of(c, l->hello.from)};
            if (c->tcp.failed && group.to < c->tcp.shape.ranks) reply_end(l, group, &c->told);
        }
        return true;
    }
    const hki_failure_report *report = failed ? &hki_tcp_remote(failed)->told
                                              : ended_with(hki_link_control(l), l->hello.uid,
                                                           l->hello.to);
    if (!report) return false;
    hki_link_greet(l, 1);
    reply_end(l, (hki_group_address){0}, report);
    return true; /* left in GREETING: swept, and closed by then at the other end */
}

void hki_remote_on_unknown(hki_link *l, const hki_frame *f, const void *payload)
{
    hki_remote_job *job = hki_tcp_job(l->comm);
    const hki_group_address back = {l->group.uid, l->group.to, l->group.from};
    const hki_failure_report *report = ended_with(hki_link_control(l), back.uid, back.from);
    const hki_frame deferred = {.kind = HKI_FRAME_ALIVE, .extra = HKI_ALIVE_DEFERRED};
    if (f->kind == HKI_FRAME_FAIL && !report)
        job->early[job->nearly++ % HKI_EARLY_REPORTS] = (hki_stored_report){
            back.uid, l->peer, *(const hki_failure_report *)payload};
    if (f->kind != HKI_FRAME_ALIVE || f->extra != HKI_ALIVE_REQUEST) return;
    if (report)
        reply_end(l, back, report);
    else
        hki_group_note(l, back, &deferred, NULL);
}

void hki_remote_record_report(hki_remote *c, const hki_failure_report *report)
{
    if (!c->heard) c->failure_report = *report;
    c->heard = true;
}

/* The frames with counts close links, which must not happen while a data link is read. */
static bool carries_reset(const hki_link *l, const hki_frame *f)
{
    return hki_link_is_control(l) || f->extra == HKI_RESET_FINAL;
}

/* A process that has ended may still deliver on a data link, which any byte would then reset. */
static bool is_safe_to_write(const hki_remote *c, const hki_link *l)
{
    return !hki_remote_refused_us(c, l->peer) && !hki_link_peer(l)->unannounced &&
           hki_link_is_idle(l);
}

/* Takes every link that can carry it if no control link is up. */
static bool send_reset(hki_remote *c, uint32_t rank, hki_frame frame)
{
    if (c->others[rank].left || hki_tcp_process(&c->tcp, rank)->exits) return false;
    hki_link *control = hki_remote_dial(c, rank);
    frame.kind = HKI_FRAME_RESET;
    if (control && control->state == HKI_UP) return hki_remote_note(c, rank, control, &frame, NULL);
    bool is_sent = false;
    for (hki_link *l = c->control->tcp.links; l; l = l->next)
        if (l->comm == &c->tcp && l->peer == rank && l->state == HKI_UP &&
            carries_reset(l, &frame) && is_safe_to_write(c, l))
            is_sent |= hki_link_note(l, &frame, NULL);
    return is_sent;
}

static uint64_t reset_interval_us(const hki_remote *c)
{
    return RESET_US + c->control->round_trip_us;
}

static bool has_lost_its_socket(const hki_link *l)
{
    if (l->goodbye) return false;
    return l->out ? l->state < HKI_UP && (l->written || l->arrived) : l->fd < 0;
}

/* The end of a connection may reach only one rank, and a new one may never open. So each end tells
 * the other its counts of messages. */
void hki_remote_send_counts(hki_remote *c, uint64_t now_us)
{
    for (hki_link *l = c->control->tcp.links; l; l = l->next) {
        if (l->comm != &c->tcp || !has_lost_its_socket(l) ||
            now_us < hki_max(l->created_us, l->notified_us) + reset_interval_us(c))
            continue;
        const uint64_t serial = l->out ? l->up_serial : l->hello.serial;
        const hki_frame counts = {.seq = serial << 32 | (l->channel * HKI_LINK_INDEXES + l->index),
                                  .fingerprint = (uint64_t)l->written << 32 | l->arrived,
                                  .extra = l->out ? HKI_RESET_BY_DIALER : HKI_RESET_BY_LISTENER};
        if (send_reset(c, l->peer, counts)) l->notified_us = now_us;
    }
}

static void notify_lost_peers(hki_remote *c, uint64_t now_us)
{
    for (uint32_t r = 0; r < c->tcp.shape.ranks; r++) {
        hki_remote_peer *k = &c->others[r];
        if ((k->lost_us || c->tcp.others[r].dropped) &&
            now_us > k->notified_us + reset_interval_us(c) &&
            send_reset(c, r, (hki_frame){.extra = HKI_RESET_FINAL}))
            k->notified_us = now_us;
    }
}

bool hki_remote_on_reset(hki_remote *remote, uint32_t rank, const hki_link *l, const hki_frame *f)
{
    const hki_tcp_comm *c = &remote->tcp;
    hki_remote_peer *k = &remote->others[rank];
    const uint32_t channel = (uint32_t)f->seq / HKI_LINK_INDEXES, serial = (uint32_t)(f->seq >> 32);
    if (!carries_reset(l, f) || channel > hki_tcp_shared(c) + c->shape.has_workers ||
        f->extra > HKI_RESET_FINAL)
        return false;
    if (f->extra == HKI_RESET_FINAL) {
        k->disconnected = true;
        if (!k->lost_us) k->lost_us = hki_now_us();
        return true;
    }
    hki_link *const *links = f->extra == HKI_RESET_BY_DIALER ? c->in : c->out;
    hki_link *ended = links[hki_tcp_at(c, channel, rank, f->seq % HKI_LINK_INDEXES)];
    if (!ended) return true;
    if (ended->state != HKI_DIALING && ended->hello.serial == serial) hki_link_reset(ended);
    if (ended->state < HKI_UP && ended->up_serial == serial &&
        !hki_reopen_counts_match(ended, (uint32_t)(f->fingerprint >> 32), (uint32_t)f->fingerprint))
        hki_link_fail(ended);
    return true;
}

/* The failure report has left for rank on some link. */
static bool has_been_told(const hki_remote *c, uint32_t r)
{
    const hki_link *control = hki_remote_link(c, r);
    if (c->others[r].told_end && hki_link_takes_notes(control) && !control->notes_bytes)
        return true;
    for (uint32_t k = 0; k <= hki_tcp_shared(&c->tcp); k++) {
        const hki_link *out = c->tcp.out[hki_tcp_at(&c->tcp, k, r, 0)],
                       *in = c->tcp.in[hki_tcp_at(&c->tcp, k, r, 0)];
        if ((out && out->told_end && !out->notes_bytes) || (in && in->told_end && !in->notes_bytes))
            return true;
    }
    return false;
}

/* The communicators of a job share the link, so only the first waits for one that does not open. */
static bool is_unreachable(const hki_remote *c, uint32_t rank)
{
    const hki_link *l = hki_remote_link(c, rank);
    return l && l->state == HKI_DIALING && hki_now_us() > l->created_us + HKI_REPORT_US;
}

bool hki_remote_fail(hki_board *b, const hki_failure_report *n, bool is_death)
{
    hki_remote *c = hki_remote_of(b);
    const bool again = c->tcp.failed;
    bool all = true;
    if (!again) c->told = *n;
    if (!again) c->spared_p2p = atomic_load(&b->bulletin->keeps_p2p);
    c->has_ended_p2p = c->spared_p2p && !atomic_load(&b->bulletin->keeps_p2p);
    c->job->tcp.failed = c->tcp.failed = true;
    hki_board_revoke(b);
    for (hki_link *l = c->control->tcp.links; l; l = l->next)
        if (l->comm == &c->tcp) hki_remote_send_end(l);
    for (uint32_t r = 0; r < c->tcp.shape.ranks; r++) {
        /* a group's ranks see each other's memory */
        const bool sees = c->tcp.peers[r]->group == c->tcp.peers[c->tcp.shape.rank]->group;
        if (sees) continue;
        send_report(c, r, hki_remote_link(c, r));
        if (c->others[r].left || c->others[r].lost_us || hki_remote_refused_us(c, r) ||
            has_been_told(c, r))
            continue;
        /* Rank 0 may have left, and cannot confirm that no firewall causes the refusals. */
        if (is_death && r == n->culprit && b->ops->status(b, r, 0) & HKI_IS_REFUSING) continue;
        if (again) hki_remote_dial(c, r); /* a link in the middle of a message may not carry it */
        all &= is_unreachable(c, r);
    }
    return all;
}

bool hki_remote_reaches_all(hki_board *b)
{
    hki_remote *c = hki_remote_of(b);
    bool all = true;
    for (uint32_t r = 0; r < c->tcp.shape.ranks; r++) {
        const bool is_local = c->tcp.peers[r]->group == c->tcp.peers[c->tcp.shape.rank]->group;
        /* A stopped process accepts the connection, and never completes its handshake. */
        const bool is_lost = c->tcp.failed && c->told.status == HK_PEER_LOST &&
                             r == c->told.culprit;
        if (is_local || is_lost ||
            b->ops->status(b, r, 0) & (HKI_HAS_ENDED | HKI_EXITS | HKI_IS_REFUSING))
            continue;
        all &= hki_link_takes_notes(hki_remote_dial(c, r)) || is_unreachable(c, r);
    }
    return all;
}

/* A check passes one time to all communicators. Only the first walks the links of the process. */
static void sweep(hki_control *t, uint64_t now_us)
{
    if (t->swept_us == now_us) return;
    t->swept_us = now_us;
    hki_tcp_sweep(&t->tcp, now_us);
    t->has_lost_sockets = false;
    for (const hki_link *l = t->tcp.links; l; l = l->next)
        t->has_lost_sockets |= l->comm && !hki_link_is_control(l) && has_lost_its_socket(l);
}

bool hki_remote_failed(hki_board *b, hki_failure_report *n, uint64_t now_us)
{
    hki_remote *c = hki_remote_of(b);
    if (now_us) {
        sweep(c->control, now_us);
        hki_hub_check(c->job, now_us);
        hki_remote_probe_broken(c);
        hki_job_notify_dialers(c->job, now_us);
        if (c->control->has_lost_sockets) hki_remote_send_counts(c, now_us);
        notify_lost_peers(c, now_us);
        hki_remote_sample_paths(c->control, now_us);
    }
    if (c->heard && hki_failure_report_valid(&c->failure_report, c->tcp.shape.ranks)) {
        *n = c->failure_report;
        return true;
    }
    if (c->tcp.starved_us > c->tcp.starving_us + STARVED_US) {
        *n = (hki_failure_report){.status = HK_SYSTEM, .culprit = c->tcp.shape.rank};
        return true;
    }
    for (uint32_t r = 0; r < c->tcp.shape.ranks; r++) {
        const uint64_t since = hki_remote_lost_since(c, r);
        if (since && now_us) hki_remote_last_inbound_us(c, r, hki_now_us()); /* starts its grace */
        if (!since || hki_tcp_process(&c->tcp, r)->exits || now_us <= since + HKI_GRACE_US ||
            hki_remote_awaits_answer(c, r, now_us))
            continue;
        *n = (hki_failure_report){.status = HK_PEER_LOST, .culprit = r};
        return true;
    }
    return false;
}
