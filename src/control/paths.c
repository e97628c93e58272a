/* SPDX-License-Identifier: Apache-2.0
 *
 * Samples the connections to other hosts, and keeps their paths in the flight record. Only a sender
 * sees a fault, and a status query may not cross the faulty link. So ranks pass faults on over the
 * control connections, and every host's records have them. */
#include "control/remote.h"

#include "base/wire.h"
#include "diag/log.h"
#include "diag/path_verdict.h"
#include "net/tcp/tcp_address.h"
#include "os/os.h"

#include <errno.h>

#define PROBED_HOSTS 4 /* that tell a faulty host from a faulty pair */
#define QUIET_MS 400   /* until then, the frames of a waiting rank test the path */

_Static_assert(sizeof(hk_flight_path) == 192, "a frame's payload, and part of a flight record");

static hk_flight_path *paths_of(const hki_control *t)
{
    return t->tcp.end.recorder->record->history.paths;
}

static const hki_peer *own_peer(const hki_tcp_comm *c) { return c->peers[c->shape.rank]; }

static bool is_monitored(const hki_tcp_comm *c, uint32_t rank)
{
    if (!c || c->peers[rank]->machine == own_peer(c)->machine) return false;
    const hki_remote_process *p = hki_tcp_process(c, rank);
    if (p->exits || p->is_excluded || p->state != HKI_PROCESS_OPEN) return false;
    return c == c->control || (!c->failed && !hki_tcp_remote(c)->others[rank].lost_us);
}

static hk_path_end end_of(const hki_peer *peer)
{
    hk_path_end end = {.machine = peer->machine, .rank = peer->bootstrap_rank};
    hki_path_set_names(&end, peer->host, "");
    return end;
}

/* Returns NULL if all entries are taken. */
static hki_path_health *health_of(hki_control *t, const hki_link *l, bool is_urgent,
                                  uint64_t now_us)
{
    const hki_peer *peer = l->comm->peers[l->peer];
    hk_flight_path *paths = paths_of(t);
    hki_path_health *oldest = NULL;
    for (size_t i = 0; i < HK_FLIGHT_OWN_PATHS; i++) {
        hki_path_health *h = &t->paths[i];
        if (paths[i].to.machine == peer->machine) return h;
        if (!hki_path_is_evictable(h, is_urgent, now_us)) continue;
        if (!oldest || h->active_us < oldest->active_us) oldest = h;
    }
    if (!oldest) return NULL;
    paths[oldest - t->paths] = (hk_flight_path){.from = end_of(own_peer(l->comm)),
                                                .to = end_of(peer)};
    *oldest = (hki_path_health){.active_us = now_us};
    return oldest;
}

/* Shows whether the path loses small packets too. */
static void send_test_frames(hki_path_health *h, hki_link *l)
{
    if (l->state != HKI_UP || l->sample.in_flight_bytes || l->sample.unsent_bytes) return;
    h->needs_test = false;
    for (int i = 0; i < HKI_PATH_TEST_FRAMES && !l->notes_bytes; i++)
        hki_link_note(l, &(hki_frame){.kind = HKI_FRAME_CALL}, NULL);
}

static void sample_link(hki_control *t, hki_link *l, uint64_t now_us)
{
    const hki_tcp_comm *c = l->comm;
    const hki_peer *peer = c->peers[l->peer];
    const uint32_t known = hki_peer_known_address(peer);
    /* Unanswered SYNs count only at an address that has worked. */
    const bool is_dialing = l->state == HKI_DIALING && known && !l->refused && !l->is_reverse &&
                            l->dialer.first_error != EPROTO && !hki_no_descriptor(l->fd) &&
                            !l->is_worker;
    hki_tcp_sample now = {0};
    if (!is_dialing && (l->fd < 0 || l->state == HKI_DIALING || !hki_tcp_read_sample(l->fd, &now)))
        return;
    hki_path_health *h = health_of(t, l, now.retransmissions != l->sample.retransmissions, now_us);
    if (!h) {
        l->sample = now;
        return;
    }
    memcpy(paths_of(t)[h - t->paths].address, peer->address[known - (known > 0)],
           sizeof *peer->address);
    h->senders = (uint32_t)hki_max(h->senders, c->shape.ranks - 1);
    if (c->shape.has_link_rates) {
        h->probed_rate = hki_max(peer->link, own_peer(c)->link) * 1000000;
        h->slower_rate = hki_min(peer->link, own_peer(c)->link) * 1000000;
    }
    if (is_dialing) now = (hki_tcp_sample){.unsent_bytes = 1};
    if (is_dialing)
        l->sample = (hki_tcp_sample){.stalled_since_us = hki_min(l->created_us, now_us)};
    hki_path_add(h, &l->sample, now, !is_dialing && !hki_link_is_control(l), now_us);
    if (l->sample.stalled_since_us && l->sample.stalled_since_us < now_us)
        hki_job_dial(hki_tcp_job(c), peer->process);
    if (h->needs_test && hki_link_is_control(l)) send_test_frames(h, l);
}

/* Returns the largest group with sites, or NULL. A job's own copy of the peers predates them. */
static const hki_tcp_comm *group_with_sites(const hki_control *t)
{
    const hki_tcp_comm *largest = NULL;
    for (const hki_remote_job *job = t->jobs; job; job = job->next)
        for (const hki_remote *c = job->groups; c; c = c->next)
            if (c->tcp.shape.has_sites && (!largest || c->tcp.shape.ranks > largest->shape.ranks))
                largest = &c->tcp;
    return largest;
}

static void note_site(const hki_tcp_comm *c, hk_path_end *end)
{
    for (uint32_t r = 0; c && r < c->shape.ranks; r++) {
        const hki_peer *peer = c->peers[r];
        if (peer->machine != end->machine) continue;
        end->site = (uint16_t)(HK_PATH_HAS_SITE | peer->site);
        return hki_path_set_names(end, peer->host, peer->site_name);
    }
}

static void note_fault(hk_flight_path *p, hk_path_fault fault, uint64_t now_ns)
{
    if (!hk_flight_path_is_faulty(p, now_ns)) p->first_ns = now_ns;
    p->last_ns = now_ns;
    p->fault = (uint16_t)fault;
}

static bool is_former_host(const hki_control *t, uint64_t machine)
{
    bool is_known = false;
    for (const hki_remote_job *job = t->jobs; job; job = job->next)
        for (uint32_t p = 0; p < job->tcp.shape.ranks; p++) {
            if (job->peer[p].machine != machine) continue;
            if (!job->tcp.processes[p].is_excluded) return false;
            is_known = true;
        }
    return is_known;
}

static bool is_obsolete(const hki_control *t, const hk_flight_path *p)
{
    return is_former_host(t, p->from.machine) || is_former_host(t, p->to.machine);
}

void hki_remote_exclude(hki_control *t, uint64_t token)
{
    for (const hki_remote_job *job = t->jobs; job; job = job->next)
        for (uint32_t p = 0; p < job->tcp.shape.ranks; p++)
            job->tcp.processes[p].is_excluded |= job->peer[p].token == token;
    for (size_t i = 0; t->tcp.end.recorder && i < HK_FLIGHT_PATHS; i++) {
        hk_flight_path *p = &paths_of(t)[i];
        if (p->fault && is_obsolete(t, p)) p->fault = HK_PATH_HEALTHY;
    }
}

void hki_remote_on_path(hki_control *t, const void *payload)
{
    hk_flight_path heard;
    memcpy(&heard, payload, sizeof heard);
    hki_path_sanitize(&heard);
    if (!t->tcp.end.recorder || !heard.fault || is_obsolete(t, &heard)) return;
    hk_flight_path *entry = paths_of(t) + HK_FLIGHT_OWN_PATHS;
    bool is_same = false;
    for (hk_flight_path *p = entry; !is_same && p < paths_of(t) + HK_FLIGHT_PATHS; p++) {
        is_same = p->from.machine == heard.from.machine && p->to.machine == heard.to.machine;
        if (is_same || p->last_ns < entry->last_ns) entry = p;
    }
    /* A report that has come back, or whose entry was displaced, must not circulate for ever. */
    const uint64_t now_ns = hki_now_ns();
    if (is_same ? heard.sampled_unix_ns <= entry->sampled_unix_ns
                : entry->fault && now_ns < entry->last_ns + 4 * HK_FLIGHT_FAULT_NS)
        return;
    heard.first_ns = entry->first_ns;
    heard.last_ns = entry->last_ns;
    note_fault(&heard, heard.fault, now_ns);
    *entry = heard;
}

/* A path within the site tells a faulty host from a faulty uplink. */
static void connect_within_site(const hki_tcp_comm *c)
{
    for (uint32_t k = 1; c && k < c->shape.ranks; k++) {
        const uint32_t rank = (c->shape.rank + k) % c->shape.ranks;
        if (c->peers[rank]->site == own_peer(c)->site && is_monitored(c, rank))
            return (void)hki_job_dial(hki_tcp_job(c), c->peers[rank]->process);
    }
}

static void connect_to_next_hosts(const hki_control *t)
{
    const hki_tcp_comm *largest = NULL;
    for (const hki_remote_job *job = t->jobs; job; job = job->next)
        if (!largest || job->tcp.shape.ranks >= largest->shape.ranks) largest = &job->tcp;
    uint64_t machine = 0;
    for (uint32_t k = 1, hosts = 0; largest && k < largest->shape.ranks && hosts < PROBED_HOSTS;
         k++) {
        const uint32_t rank = (largest->shape.rank + k) % largest->shape.ranks;
        if (!is_monitored(largest, rank) || largest->peers[rank]->machine == machine) continue;
        machine = largest->peers[rank]->machine;
        hki_job_dial(hki_tcp_job(largest), rank);
        hosts++;
    }
}

/* Sends the faults in turn, so that each packet stays small. During a stall, an empty frame tests
 * whether small packets pass. */
static void send_report(hki_control *t, bool has_stall, uint64_t now_ns)
{
    hk_flight_path report = {0};
    for (size_t i = 0; i < HK_FLIGHT_PATHS && !report.fault; i++) {
        const hk_flight_path *p = &paths_of(t)[t->next_path++ % HK_FLIGHT_PATHS];
        if (p->fault && now_ns < p->last_ns + HK_FLIGHT_FAULT_NS / 3) report = *p;
    }
    if (!report.fault && !has_stall) return;
    connect_to_next_hosts(t);
    connect_within_site(group_with_sites(t));
    for (hki_link *l = t->tcp.links; l; l = l->next) {
        if (!is_monitored(l->comm, l->peer) || !hki_link_is_control(l) || l->state != HKI_UP ||
            l->notes_bytes)
            continue;
        const size_t pending = (size_t)l->sample.in_flight_bytes + l->sample.unsent_bytes;
        if (report.fault && pending < 2 * sizeof report)
            hki_link_note(l, &(hki_frame){.kind = HKI_FRAME_PATH}, &report);
        else if (!pending && l->sample.last_sent_ms > QUIET_MS)
            hki_link_note(l, &(hki_frame){.kind = HKI_FRAME_CALL}, NULL);
    }
}

/* Nothing else shows this fault before the timeout, since heartbeats pass. */
static void warn_of_mtu(hki_recorder *r, uint32_t rank)
{
    hk_path_verdict v;
    if (hki_path_verdict(r, &v) && v.fault == HK_PATH_MTU && hki_path_take_warning(r))
        HKI_LOG(WARN, NET, rank, "%s. %s", v.summary, v.remedy);
}

void hki_remote_sample_paths(hki_control *t, uint64_t now_us)
{
    if (!t->tcp.end.recorder || now_us < t->sampled_us + HKI_PATH_PERIOD_US) return;
    const uint64_t now_ns = hki_now_ns();
    for (hki_link *l = t->tcp.links; l; l = l->next)
        if (!l->carrier && is_monitored(l->comm, l->peer)) sample_link(t, l, now_us);
    bool has_stall = false;
    for (size_t i = 0; i < HK_FLIGHT_OWN_PATHS; i++) {
        hki_path_health *h = &t->paths[i];
        hk_flight_path *p = &paths_of(t)[i];
        if (!h->sample.connections) h->fault = HK_PATH_HEALTHY;
        if (!h->sample.connections) continue;
        has_stall |= h->sample.stalled_us > 0;
        hki_path_classify(h, hki_max((now_ns - t->sampled_ns) / 1000, 1), now_us, p);
        if (hki_path_is_policed(h)) t->tcp.end.recorder->record->header.link_mb_per_s = 0;
        if (!h->fault) continue;
        p->sampled_unix_ns = hki_unix_ns();
        note_site(group_with_sites(t), &p->from);
        note_site(group_with_sites(t), &p->to);
        note_fault(p, h->fault, now_ns);
        if (h->fault == HK_PATH_MTU) warn_of_mtu(t->tcp.end.recorder, p->from.rank);
    }
    hki_path_rearm_warning(t->tcp.end.recorder);
    t->sampled_us = now_us;
    t->sampled_ns = now_ns;
    send_report(t, has_stall, now_ns);
}
