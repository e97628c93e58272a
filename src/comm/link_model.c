/* SPDX-License-Identifier: Apache-2.0 */
#include "comm/link_model.h"

#include "comm/latency.h"
#include "comm/link_probe.h"
#include "comm/threads.h"
#include "diag/log.h"
#include "os/tcp_info.h"
#include "plan/siblings.h"

#define MACHINES 4096

static hki_link_facts facts_of(const hk_comm *comm, const hki_layout *l,
                               const hki_link_facts *of_host, uint32_t host)
{
    return of_host ? of_host[host] : comm->routes.peers[hki_layout_first_rank(l, host)]->initial;
}

/* Sets the layout's rates, and returns the most streams of any host. Rates count as different
 * beyond a quarter. Less may be chance, and what is within that of the best counts as equal to it;
 * so runs that are repeated choose alike. `rate` is scratch memory for each host. */
static uint32_t set_rates(const hk_comm *comm, hki_layout *l, const hki_link_facts *of_host,
                          uint32_t *rate)
{
    uint32_t least = UINT32_MAX, best = 0, streams = 0;
    for (uint32_t h = 0; h < l->hosts; h++) {
        const hki_link_facts link = facts_of(comm, l, of_host, h);
        rate[h] = link.mb_per_s;
        least = (uint32_t)hki_min(least, rate[h]);
        best = (uint32_t)hki_max(best, rate[h]);
        streams = (uint32_t)hki_max(streams, link.streams);
    }
    for (uint32_t h = 0; h < l->hosts; h++)
        if (!hki_link_is_slower(rate[h], best)) rate[h] = best;
    /* Plans by rate assume one switch. */
    if (least && hki_link_is_slower(least, best) && l->latency_ns < HKI_DISTANT_NS && !l->sites)
        hki_layout_set_rates(l, rate);
    l->slowest_rate = l->hosts > 1 ? least : 0;
    return streams;
}

/* Returns the streams with which a distant host starts: enough for 1 Gbit/s, up to a limit. It has
 * several in any case: they shorten slow start, and a lost packet slows only one of them. The
 * handshakes of more would congest a slow link, so the sender adds those (net/tcp/tcp_stripe.c). */
static uint32_t streams_for_latency(const hki_layout *l)
{
    const uint64_t gigabit = 125 * (uint64_t)(l->latency_ns / 500) / hki_tcp_window_bytes() + 1;
    return (uint32_t)hki_max(hki_min(hki_max(gigabit, 2), HKI_HOST_STREAMS),
                             HKI_HOST_STREAMS / hki_max(l->hosts - 1, 1));
}

/* Returns the layout of a block's peers without their links: those in `peers`, or else all. */
static hki_layout *placement_of(const hki_peers *block, hki_peer *const *peers, uint32_t ranks)
{
    uint32_t *of = hki_alloc(4 * sizeof *of * ranks); /* of a rank, then of a host */
    if (!of) return NULL;
    uint32_t *node = of + ranks, *l3 = node + ranks, *site = l3 + ranks;
    for (uint32_t r = 0; r < ranks; r++) {
        const hki_peer *p = peers ? peers[r] : &block->peer[r];
        of[r] = p->group;
        node[r] = p->numa_node;
        l3[r] = p->l3;
        site[r] = p->site;
    }
    hki_layout *l = hki_layout_new(ranks, of);
    if (l) {
        hki_layout_set_locality(l, node, l3);
        for (uint32_t h = 0; h < l->hosts; h++)
            of[h] = site[hki_layout_first_rank(l, h)];
        hki_layout_set_sites(l, of, block->declares_sites);
    }
    hki_free(of);
    return l;
}

static hki_layout *new_layout(const hk_comm *comm, const hki_link_facts *of_host, uint32_t *streams)
{
    hki_layout *l = placement_of(comm->peer_block, comm->routes.peers, comm->routes.shape.ranks);
    if (!l) return NULL;
    uint32_t rate[l->hosts];
    hki_latency_apply(comm, l);
    *streams = set_rates(comm, l, of_host, rate);
    hki_layout_set_model(l, comm->model);
    return l;
}

bool hki_comm_set_model(hk_comm *comm, const hki_peers *block, const uint32_t *members)
{
    const bool is_known = block && !block->is_subgroup;
    hki_free(comm->model);
    comm->model = NULL;
    bool ok = true;
    if (block && !comm->settings.strict && !comm->settings.relaxed) {
        hki_layout *job = is_known ? placement_of(block, NULL, block->n) : NULL;
        ok = (job || !is_known) && hki_siblings_model(comm->layout, job, members, &comm->model);
        hki_free(job);
    }
    hki_layout_set_model(comm->layout, comm->model);
    hki_cache_invalidate(&comm->tasks.cache);
    return ok;
}

bool hki_comm_set_links(hk_comm *comm, const hki_link_facts *of_host)
{
    hki_shape *shape = &comm->routes.shape;
    uint32_t streams;
    hki_layout *l = new_layout(comm, of_host, &streams);
    if (!l) return false;
    if (comm->layout) {
        hki_cache_invalidate(&comm->tasks.cache);
        hki_free(comm->old_layout); /* a second change precedes all collectives */
        comm->old_layout = comm->layout;
    }
    comm->layout = l;
    comm->tasks.cache.link = l->slowest_rate;
    comm->tasks.cache.slot_bytes = shape->slot_bytes;
    if (hki_layout_has_high_latency(l)) shape->latency_ns = l->latency_ns;
    shape->has_link_rates = l->latency_ns < HKI_DISTANT_NS;
    if (!shape->has_link_rates) streams = streams_for_latency(l);
    if (!shape->has_link_rates && !comm->settings.sockets) shape->sockets = streams;
    shape->has_sites = l->sites != NULL;
    shape->local_ranks = comm->tasks.local_ranks;
    hki_threads_apply(comm, streams);
    comm->tasks.p2p.in_flight_bytes = hki_p2p_in_flight_bytes(l->slowest_rate, shape->latency_ns);
    if (comm->routes.remote) hki_control_set_shape(comm->routes.remote, shape);
    return true;
}

void hki_links_log_streams(const hk_comm *comm)
{
    const uint32_t streams = hki_streams(&comm->routes.shape, comm->routes.peers);
    if (streams && comm->routes.shape.rank == 0)
        HKI_LOG(INFO, TUNING, 0, "TCP streams per peer: %u", streams);
}

void hki_links_publish(hk_comm *comm, const hki_link_facts *of_host)
{
    const hki_layout *l = comm->layout;
    const uint32_t rank = comm->routes.shape.rank;
    for (uint32_t r = 0; r < l->ranks; r++) {
        hki_peer *p = comm->routes.peers[r];
        const hki_link_facts link = facts_of(comm, l, of_host, l->host[r]);
        /* Another group may have had faster hosts. And sends in flight rely on their streams. */
        p->link = (uint32_t)hki_max(p->link, link.mb_per_s);
        p->streams = (uint32_t)hki_max(p->streams, link.streams);
        if (rank == 0)
            HKI_LOG(INFO, TUNING, 0, "rank %u is on %s, whose link has %u MB/s", r, p->host,
                    p->link);
    }
    comm->engine->recorder.record->header.link_mb_per_s = comm->routes.peers[rank]->link;
    hki_links_log_streams(comm);
}

/* What this process knows of its host's link. A rate is only as high as the fastest other host's,
 * so it holds only among the machines that were probed. The engine's lock guards it. */
static struct {
    uint64_t own_machine;
    hki_link_facts link;
    uint32_t n;
    uint64_t machine[MACHINES];
} stored;

static hki_peer *first_peer(const hk_comm *comm, uint32_t host)
{
    return comm->routes.peers[hki_layout_first_rank(comm->layout, host)];
}

static uint64_t own_machine(const hk_comm *comm)
{
    return comm->routes.peers[comm->routes.shape.rank]->machine;
}

static bool was_probed(uint64_t machine)
{
    for (uint32_t i = 0; i < stored.n; i++)
        if (stored.machine[i] == machine) return true;
    return false;
}

hki_link_facts hki_link_stored(const hk_comm *comm)
{
    bool covers = stored.own_machine == own_machine(comm);
    for (uint32_t h = 0; covers && h < comm->layout->hosts; h++)
        covers = was_probed(first_peer(comm, h)->machine);
    return covers ? stored.link : (hki_link_facts){0};
}

void hki_link_store(const hk_comm *comm, hki_link_facts own)
{
    if (stored.own_machine != own_machine(comm)) stored.n = 0; /* a forked child has moved */
    if (!stored.n || own.mb_per_s > stored.link.mb_per_s) stored.link = own;
    stored.own_machine = own_machine(comm);
    for (uint32_t h = 0; h < comm->layout->hosts && stored.n < MACHINES; h++) {
        const uint64_t machine = first_peer(comm, h)->machine;
        if (!was_probed(machine)) stored.machine[stored.n++] = machine;
    }
}
