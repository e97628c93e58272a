/* SPDX-License-Identifier: Apache-2.0 */
#include "comm/links.h"

#include "bootstrap/launchers/launch.h"
#include "comm/latency.h"
#include "comm/link_model.h"
#include "comm/link_probe.h"
#include "comm/link_update.h"
#include "comm/sites.h"
#include "comm/tuned.h"
#include "diag/log.h"

#define PROBE_TIMEOUT_US 10000000 /* during creation */

/* Several hosts, and no two of them on one machine? Only then are there links. */
static bool has_links(const hk_comm *comm)
{
    const hki_layout *l = comm->layout;
    hki_peer *const *peers = comm->routes.peers;
    for (uint32_t h = 1; h < l->hosts; h++)
        for (uint32_t k = 0; k < h; k++)
            if (peers[hki_layout_first_rank(l, h)]->machine ==
                peers[hki_layout_first_rank(l, k)]->machine)
                return false;
    return l->hosts > 1;
}

static hki_link_report own_report(hk_comm *comm, const hki_handshake *h)
{
    const hki_layout *l = comm->layout;
    const char *tune = hki_env_path("HOCKET_TUNE");
    hki_link_report own = {.flags = hki_is_off(hki_env("HOCKET_TUNE")) ? HKI_TUNE_OFF : 0};
    if (own.flags) return own;
    hki_wire gradients;
    if (comm->settings.wire.automatic ||
        (hki_wire_parse(hki_env("HOCKET_GRADIENT_WIRE"), &gradients) && gradients.automatic))
        own.flags = HKI_WIRE_AUTO;
    if (h->transport_end && h->transport_end->latency_ns) {
        own.mb_per_s = h->transport_end->mb_per_s;
        own.latency_ns = h->transport_end->latency_ns;
    } else if (hki_layout_first_rank(l, l->host[h->rank]) == h->rank && has_links(comm)) {
        hki_lock_take(&comm->engine->lock);
        const hki_link_facts stored = hki_link_stored(comm);
        hki_lock_give(&comm->engine->lock);
        if (tune) own.mb_per_s = hki_tuned_load_rate(tune, comm->routes.peers[h->rank]->host);
        if (!own.mb_per_s) own.mb_per_s = stored.mb_per_s;
        own.streams = stored.streams;
        hki_latency_measure(comm, &own);
    }
    return own;
}

/* Takes the rates over, if there is one for each host. */
static void take_rates(hk_comm *comm, const hki_link_report *all)
{
    const hki_layout *l = comm->layout;
    for (uint32_t h = 0; h < l->hosts; h++)
        if (!all[hki_layout_first_rank(l, h)].mb_per_s) return;
    for (uint32_t r = 0; r < l->ranks; r++) {
        hki_peer *p = comm->routes.peers[r];
        const hki_link_report *first = &all[hki_layout_first_rank(l, l->host[r])];
        p->initial = (hki_link_facts){first->mb_per_s, hki_min(first->streams, HKI_SOCKETS)};
        if (all[r].latency_ns) p->latency_ns = all[r].latency_ns;
    }
    hki_links_publish(comm, NULL);
}

/* Takes the choices over if every rank has the same, or frees them: ranks must not choose
 * differently. */
static void take_choices(hk_comm *comm, hki_tuned *t, const hki_link_report *all)
{
    const uint32_t ranks = comm->routes.shape.ranks;
    uint32_t same = 0;
    while (same < ranks && all[same].tuned_mark == all[0].tuned_mark)
        same++;
    if (same < ranks && comm->routes.shape.rank == 0)
        HKI_LOG(WARN, TUNING, 0,
                "ranks 0 and %u have read different choices of `hocket tune`, which are ignored",
                same);
    if (same < ranks) {
        hki_free(t);
        t = NULL;
    }
    comm->peer_block->tuned = t;
    comm->tasks.cache.tuned = t;
}

/* The lock is held. Returns false without memory. */
static bool take_links(hk_comm *comm, const hki_link_report *all)
{
    for (uint32_t r = 0; r < comm->layout->ranks; r++)
        if (all[r].flags & HKI_TUNE_OFF) return true;
    if (all[0].latency_ns) take_rates(comm, all);
    if (all[0].latency_ns || !has_links(comm)) return true;
    comm->peer_block->may_probe = true;
    if (!hki_latency_learn(comm, all)) return false;
    /* The rates that releases up to 0.6 have stored for distant hosts are wrong. */
    if (comm->routes.peers[0]->latency_ns < HKI_DISTANT_NS) take_rates(comm, all);
    return true;
}

static void log_sites(const hk_comm *comm)
{
    const hki_layout *l = comm->layout;
    for (uint32_t site = 0; l->sites && site < l->sites->hosts; site++) {
        const uint32_t first = l->sites->first[site];
        const hki_peer *p = comm->routes.peers[hki_layout_first_rank(l, l->sites->member[first])];
        HKI_LOG(INFO, INIT, 0, "%s site %s%shas %u hosts, among them %s",
                l->declares_sites ? "declared" : "detected", p->site_name, *p->site_name ? " " : "",
                l->sites->first[site + 1] - first, p->host);
    }
}

/* The codec `auto` decides the results, so it gets its rate before the first call. Groups that
 * derive from this one start with the rates too. With declared sites, it needs no rate. */
static void probe_for_codec(hk_comm *comm, const hki_link_report *all)
{
    uint32_t flags = 0;
    for (uint32_t r = 0; r < comm->layout->ranks; r++)
        flags |= all[r].flags;
    if (!(flags & HKI_WIRE_AUTO) || comm->layout->declares_sites) return;
    hki_link_update_now(comm, hki_min(comm->settings.init_timeout_us, PROBE_TIMEOUT_US), false);
    hki_lock_take(&comm->engine->lock);
    for (uint32_t r = 0; comm->layout->slowest_rate && r < comm->layout->ranks; r++) {
        hki_peer *p = comm->routes.peers[r];
        p->initial = (hki_link_facts){p->link, p->streams};
    }
    hki_lock_give(&comm->engine->lock);
}

static uint32_t subgroup_flag(const hki_handshake *h)
{
    const hki_recorder *r = &h->engine->recorder;
    hki_lock_take(&h->engine->lock);
    const uint32_t job_ranks = r->has_job_rank ? r->record->header.ranks : hki_launch_ranks();
    hki_lock_give(&h->engine->lock);
    return h->ranks < job_ranks ? HKI_SUBGROUP : 0;
}

/* The lock is held. Returns false without memory. */
static bool take_subgroup(hk_comm *comm, const hki_link_report *all)
{
    for (uint32_t r = 0; r < comm->layout->ranks; r++)
        if (!(all[r].flags & HKI_SUBGROUP)) return true;
    comm->peer_block->is_subgroup = true;
    return hki_comm_set_model(comm, comm->peer_block, NULL);
}

hk_status hki_links_find(hk_comm *comm, hki_handshake *h, bool is_recovery,
                         char text[HKI_LINKS_TEXT])
{
    const bool local = comm->layout->hosts == 1;
    hki_link_report *all = hki_alloc(h->ranks * sizeof *all);
    if (!all) return hki_no_memory(text);
    hki_tuned *tuned = local && h->ranks > 1 ? hki_tuned_load(h->rank == 0) : NULL;
    hki_link_report own = local ? (hki_link_report){.tuned_mark = hki_tuned_mark(tuned)}
                                : own_report(comm, h);
    own.flags |= hki_site_flags(&comm->settings) | (is_recovery ? 0 : subgroup_flag(h));
    hk_status status = hki_peers_all_gather(h, &own, all, sizeof own, text);
    if (local && !status)
        take_choices(comm, tuned, all);
    else
        hki_free(tuned);
    hki_lock_take(&comm->engine->lock);
    if (!status && !local && !take_links(comm, all)) status = hki_no_memory(text);
    hki_lock_give(&comm->engine->lock);
    if (!status) status = hki_sites_find(comm, h, all, text);
    hki_lock_take(&comm->engine->lock);
    if (!status && !local && !hki_comm_set_links(comm, NULL)) status = hki_no_memory(text);
    if (!status && !take_subgroup(comm, all)) status = hki_no_memory(text);
    if (!status && !comm->routes.shape.has_link_rates) hki_links_log_streams(comm);
    hki_lock_give(&comm->engine->lock);
    if (!status) probe_for_codec(comm, all);
    hki_free(all);
    if (!status && h->rank == 0 && hki_layout_has_high_latency(comm->layout))
        HKI_LOG(INFO, TUNING, 0, "high latency: the round trip is %.1f ms",
                comm->layout->latency_ns / 5e5);
    if (!status && h->rank == 0) log_sites(comm);
    if (!status) hki_wire_log(comm);
    return status;
}
