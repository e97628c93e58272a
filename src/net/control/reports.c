/* SPDX-License-Identifier: Apache-2.0
 * Exchanges failure reports and exit notices with ranks on other hosts. */
#include "net/control/remote.h"

#include "net/tcp/tcp_reopen.h"
#include "os/os.h"

/* For descriptors to come free. */
#define STARVED_US 1000000
/* Between two RESET frames, and for the end of a connection to reach both ends without one. */
#define RESET_US 250000
#define IDLE_MS 1000 /* after which a data link is taken to have delivered everything */

void hki_remote_send_end(hki_link *l)
{
    if (!hki_link_takes_notes(l)) return;
    const hki_control *t = hki_link_control(l);
    const hki_frame goodbye = {.kind = HKI_FRAME_GOODBYE, .seq = t->exit_code, .extra = 1};
    if (t->exits) hki_link_note(l, &goodbye, NULL);
    if (!l->comm->failed || l->told_end) return;
    l->told_end = true;
    hki_link_note(l, &(hki_frame){.kind = HKI_FRAME_FAIL}, &hki_link_remote(l)->told);
}

bool hki_remote_reply_ended(hki_link *l, const hki_tcp_comm *failed)
{
    const hki_control *t = hki_link_control(l);
    const hki_failure_report *report = failed ? &hki_tcp_remote(failed)->told : NULL;
    for (uint32_t i = 0; !report && i < t->nended && i < HKI_ENDED; i++)
        if (t->ended[i].uid == l->hello.uid && t->ended[i].rank == l->hello.to)
            report = &t->ended[i].failure_report;
    if (!report) return false;
    hki_link_greet(l, 1);
    if (report->status)
        hki_link_note(l, &(hki_frame){.kind = HKI_FRAME_FAIL}, report);
    else
        hki_link_note(l, &(hki_frame){.kind = HKI_FRAME_GOODBYE}, NULL);
    return true; /* left in GREETING: swept, and closed by then at the other end */
}

/* An exit also concerns the communicators that have no link to that process. */
void hki_remote_record_exit(const hki_link *l, bool announced, uint8_t code)
{
    const uint64_t token = l->comm->peers[l->peer]->token;
    for (const hki_tcp_comm *c = l->tcp->comms; c; c = c->next)
        for (uint32_t r = 0; r < c->shape.ranks; r++) {
            if (c->peers[r]->token != token) continue;
            c->peers[r]->exits |= announced;
            if (announced) c->peers[r]->exit_code = code;
            c->peers[r]->unannounced |= !announced;
        }
}

/* The frames with counts close links, which must not happen while a data link is read. */
static bool carries_reset(const hki_link *l, const hki_frame *f)
{
    return l->channel == hki_tcp_control(l->comm) || f->extra == HKI_RESET_FINAL;
}

/* A process that has ended may still deliver on a data link, which any byte would then reset. */
static bool is_safe_to_write(const hki_remote *c, const hki_link *l)
{
    hki_tcp_sample s;
    if (l->channel == hki_tcp_control(l->comm)) return true;
    return !c->others[l->peer].refused_us && !c->tcp.peers[l->peer]->unannounced &&
           hki_tcp_read_sample(l->fd, &s) && s.idle_ms >= IDLE_MS;
}

/* Takes every link that can carry it if this rank's control link is not up. */
static bool send_reset(hki_remote *c, uint32_t rank, hki_frame frame)
{
    if (c->others[rank].left || c->tcp.peers[rank]->exits) return false;
    hki_link *control = hki_remote_link(c, rank);
    frame.kind = HKI_FRAME_RESET;
    if (control && control->state == HKI_UP) return hki_link_note(control, &frame, NULL);
    bool is_sent = false;
    for (hki_link *l = c->control->tcp.links; l; l = l->next)
        if (l->comm == &c->tcp && l->peer == rank && l->state == HKI_UP &&
            carries_reset(l, &frame) && is_safe_to_write(c, l))
            is_sent |= hki_link_note(l, &frame, NULL);
    return is_sent;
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
    const uint64_t wait_us = RESET_US + c->control->round_trip_us;
    for (hki_link *l = c->control->tcp.links; l; l = l->next) {
        if (l->comm != &c->tcp || !has_lost_its_socket(l) ||
            now_us < hki_max(l->created_us, l->notified_us) + wait_us)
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
    const uint64_t wait_us = RESET_US + c->control->round_trip_us;
    for (uint32_t r = 0; r < c->tcp.shape.ranks; r++) {
        hki_remote_peer *k = &c->others[r];
        if ((k->lost_us || c->tcp.others[r].dropped) && now_us > k->notified_us + wait_us &&
            send_reset(c, r, (hki_frame){.extra = HKI_RESET_FINAL}))
            k->notified_us = now_us;
    }
}

bool hki_remote_on_reset(const hki_link *l, const hki_frame *f)
{
    const hki_tcp_comm *c = l->comm;
    hki_remote_peer *k = &hki_link_remote(l)->others[l->peer];
    const uint32_t channel = (uint32_t)f->seq / HKI_LINK_INDEXES, serial = (uint32_t)(f->seq >> 32);
    if (!carries_reset(l, f) || channel > hki_tcp_control(c) + c->shape.has_workers ||
        f->extra > HKI_RESET_FINAL)
        return false;
    if (f->extra == HKI_RESET_FINAL) {
        k->disconnected = true;
        if (!k->lost_us) k->lost_us = hki_now_us();
        return true;
    }
    hki_link *const *links = f->extra == HKI_RESET_BY_DIALER ? c->in : c->out;
    hki_link *ended = links[hki_tcp_at(c, channel, l->peer, f->seq % HKI_LINK_INDEXES)];
    if (!ended || ended == l) return true;
    if (ended->state != HKI_DIALING && ended->hello.serial == serial) hki_link_reset(ended);
    if (ended->state < HKI_UP && ended->up_serial == serial &&
        !hki_reopen_counts_match(ended, (uint32_t)(f->fingerprint >> 32), (uint32_t)f->fingerprint))
        hki_link_fail(ended);
    return true;
}

/* The failure report has left for rank on some link. */
static bool has_been_told(const hki_remote *c, uint32_t r)
{
    for (uint32_t k = 0; k <= hki_tcp_control(&c->tcp); k++) {
        const hki_link *out = c->tcp.out[hki_tcp_at(&c->tcp, k, r, 0)],
                       *in = c->tcp.in[hki_tcp_at(&c->tcp, k, r, 0)];
        if ((out && out->told_end && !out->notes_bytes) || (in && in->told_end && !in->notes_bytes))
            return true;
    }
    return false;
}

bool hki_remote_fail(hki_board *b, const hki_failure_report *n)
{
    hki_remote *c = hki_remote_of(b);
    const bool again = c->tcp.failed;
    bool all = true;
    if (!again) c->told = *n;
    c->tcp.failed = true;
    hki_board_revoke(b);
    for (hki_link *l = c->control->tcp.links; l; l = l->next)
        if (l->comm == &c->tcp) hki_remote_send_end(l);
    for (uint32_t r = 0; r < c->tcp.shape.ranks; r++) {
        /* a group's ranks see each other's memory */
        const bool sees = c->tcp.peers[r]->group == c->tcp.peers[c->tcp.shape.rank]->group;
        if (sees || c->others[r].left || c->others[r].lost_us || c->others[r].refused_us ||
            has_been_told(c, r))
            continue;
        if (again) hki_remote_link(c, r); /* a link in the middle of a message may not carry it */
        all = false;
    }
    return all;
}

bool hki_remote_failed(hki_board *b, hki_failure_report *n, uint64_t now_us)
{
    hki_remote *c = hki_remote_of(b);
    if (now_us) {
        hki_tcp_sweep(&c->control->tcp, now_us);
        hki_remote_probe_broken(c);
        hki_remote_send_counts(c, now_us);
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
        if (!since || c->tcp.peers[r]->exits || now_us <= since + HKI_GRACE_US) continue;
        *n = (hki_failure_report){.status = HK_PEER_LOST, .culprit = r};
        return true;
    }
    return false;
}
