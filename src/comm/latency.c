/* SPDX-License-Identifier: Apache-2.0
 *
 * Prim's algorithm adds the hosts to a minimum spanning tree. In that order, the longest hop
 * between two hosts is the longest by which a host between them was added. */
#include "comm/latency.h"

#define UNREACHED UINT32_MAX
#define MAX_ROUND_TRIP_US 4000000 /* so that the latency fits 32 bits */
#define DIAL_SLACK_US 10000       /* for ARP and scheduling */
#define SITE_US 250 /* the shortest round trip between sites; cloud zones start at about 300 */
#define SITE_GAP 3  /* times longer than any hop within a site */

typedef struct vertex {
    uint32_t next_us[HKI_NEXT_HOSTS];
    uint32_t hop_us, longest_us, order, site;
    bool added;
} vertex;

static void relax(vertex *v, uint32_t us)
{
    if (us && !v->added) v->hop_us = (uint32_t)hki_min(v->hop_us, us);
    v->longest_us = (uint32_t)hki_max(v->longest_us, us);
}

/* Fills hop_ns[] in Prim's order, with 0 for a low latency. Returns the largest entry. */
static uint32_t span_hosts(vertex *v, uint32_t hosts, uint32_t *hop_ns)
{
    uint32_t longest_ns = 0;
    for (uint32_t order = 0; order < hosts; order++) {
        uint32_t h = hosts;
        for (uint32_t k = 0; k < hosts; k++)
            if (!v[k].added && (h == hosts || v[k].hop_us < v[h].hop_us)) h = k;
        v[h].added = true;
        v[h].order = order;
        const uint32_t ns = v[h].hop_us == UNREACHED ? 0 : v[h].hop_us * 500;
        hop_ns[order] = ns < HKI_HIGH_LATENCY_NS ? 0 : ns;
        longest_ns = (uint32_t)hki_max(longest_ns, hop_ns[order]);
        for (uint32_t k = 0; k < HKI_NEXT_HOSTS && k + 1 < hosts; k++) {
            vertex *before = &v[(h + hosts - k - 1) % hosts];
            relax(&v[(h + k + 1) % hosts], v[h].next_us[k]);
            relax(before, before->next_us[k]);
        }
    }
    return longest_ns;
}

/* Returns the shortest hop above the widest gap in the hops' round trips. Without a gap, all hosts
 * are one site, or each is one if they are distant. */
static uint32_t find_gap_us(const vertex *v, uint32_t hosts)
{
    uint32_t gap_us = UNREACHED, shortest_us = UNREACHED;
    double widest = SITE_GAP;
    for (const vertex *above = v; above < v + hosts; above++) {
        if (above->hop_us == UNREACHED) continue;
        shortest_us = (uint32_t)hki_min(shortest_us, above->hop_us);
        uint32_t below_us = 0;
        for (uint32_t h = 0; h < hosts && above->hop_us >= SITE_US; h++)
            if (v[h].hop_us < above->hop_us) below_us = (uint32_t)hki_max(below_us, v[h].hop_us);
        if (!below_us || above->hop_us < widest * below_us) continue;
        widest = (double)above->hop_us / below_us;
        gap_us = above->hop_us;
    }
    return gap_us == UNREACHED && shortest_us >= HKI_HIGH_LATENCY_NS / 500 ? 0 : gap_us;
}

/* A site is a run in Prim's order, and is named by its lowest host. `by_order` is scratch memory.
 */
static void find_sites(vertex *v, uint32_t hosts, uint32_t *by_order)
{
    const uint32_t gap_us = find_gap_us(v, hosts);
    bool has_single_host = false;
    for (uint32_t h = 0; h < hosts; h++)
        by_order[v[h].order] = h;
    for (uint32_t begin = 0, end; begin < hosts; begin = end) {
        uint32_t lowest = by_order[begin];
        for (end = begin + 1; end < hosts && v[by_order[end]].hop_us < gap_us; end++)
            lowest = (uint32_t)hki_min(lowest, by_order[end]);
        for (uint32_t i = begin; i < end; i++)
            v[by_order[i]].site = lowest;
        has_single_host |= end == begin + 1;
    }
    /* On a LAN, one host's round trips can be long only because its CPU has slept. */
    for (uint32_t h = 0;
         has_single_host && gap_us && gap_us < HKI_HIGH_LATENCY_NS / 500 && h < hosts; h++)
        v[h].site = 0;
}

typedef struct dialer {
    hk_comm *comm;
    uint32_t n, rank[HKI_NEXT_HOSTS];
    uint32_t *us;
} dialer;

/* The kernel has timed a connection once its SYN is answered, however busy the peer is. */
static bool all_timed(void *arg)
{
    const dialer *d = arg;
    hki_board *control = d->comm->routes.remote;
    bool timed = true;
    for (uint32_t k = 0; k < d->n; k++) {
        control->ops->connect(control, d->rank[k]);
        const uint32_t us = control->ops->round_trip_us(control, d->rank[k]);
        if (us && us != UINT32_MAX) d->us[k] = us;
        timed &= d->us[k] != 0;
    }
    return timed;
}

void hki_latency_measure(hk_comm *comm, hki_link_report *report)
{
    const hki_layout *l = comm->layout;
    hki_peer *const *peers = comm->routes.peers;
    const uint32_t me = comm->routes.shape.rank;
    dialer d = {.comm = comm,
                .n = (uint32_t)hki_min(l->hosts - 1, HKI_NEXT_HOSTS),
                .us = report->us};
    for (uint32_t k = 0; k < d.n; k++)
        d.rank[k] = hki_layout_first_rank(l, (l->host[me] + k + 1) % l->hosts);
    uint64_t longest_us = 0;
    for (uint32_t h = 0; h < l->hosts; h++)
        longest_us = hki_max(longest_us, peers[hki_layout_first_rank(l, h)]->root_round_trip_us);
    if (longest_us >= SITE_US) {
        const uint64_t wait_us = 2 * hki_min(longest_us, MAX_ROUND_TRIP_US) + DIAL_SLACK_US;
        hki_lock_take(&comm->engine->lock);
        hki_engine_wait(comm->engine, all_timed, &d, hki_now_us() + wait_us);
        hki_lock_give(&comm->engine->lock);
    }
    for (uint32_t k = 0; k < d.n; k++)
        if (!d.us[k])
            d.us[k] = (uint32_t)hki_max(peers[me]->root_round_trip_us,
                                        peers[d.rank[k]]->root_round_trip_us);
}

bool hki_latency_learn(hk_comm *comm, const hki_link_report *all)
{
    const hki_layout *l = comm->layout;
    vertex *v = hki_alloc(l->hosts * sizeof *v);
    uint32_t *hop_ns = v ? hki_alloc(2 * sizeof *hop_ns * l->hosts) : NULL;
    for (uint32_t r = 0; hop_ns && r < l->ranks; r++) {
        v[l->host[r]].hop_us = UNREACHED;
        for (uint32_t k = 0; k < HKI_NEXT_HOSTS; k++) {
            uint32_t *least = &v[l->host[r]].next_us[k];
            const uint32_t us = (uint32_t)hki_min(all[r].us[k], MAX_ROUND_TRIP_US);
            if (us && (!*least || us < *least)) *least = us;
        }
    }
    const uint32_t longest_ns = hop_ns ? span_hosts(v, l->hosts, hop_ns) : 0;
    if (hop_ns) find_sites(v, l->hosts, hop_ns + l->hosts);
    for (uint32_t r = 0; hop_ns && r < l->ranks; r++) {
        hki_peer *p = comm->routes.peers[r];
        p->latency_ns = longest_ns;
        p->round_trip_us = v[l->host[r]].longest_us;
        p->hop = v[l->host[r]].order;
        p->site = v[l->host[r]].site;
    }
    hki_free(v);
    comm->peer_block->hop_ns = hop_ns;
    return hop_ns != NULL;
}

void hki_latency_apply(const hk_comm *comm, hki_layout *l)
{
    hki_peer *const *peers = comm->routes.peers;
    const uint32_t *hop_ns = comm->peer_block->hop_ns;
    if (!hop_ns) { /* RDMA devices state theirs */
        for (uint32_t r = 0; l->hosts > 1 && r < l->ranks; r++)
            l->latency_ns = (uint32_t)hki_max(l->latency_ns, peers[r]->latency_ns);
        return;
    }
    uint32_t first = UINT32_MAX, last = 0;
    for (uint32_t r = 0; r < l->ranks; r++) {
        first = (uint32_t)hki_min(first, peers[r]->hop);
        last = (uint32_t)hki_max(last, peers[r]->hop);
    }
    for (uint32_t hop = first + 1; hop <= last; hop++)
        l->latency_ns = (uint32_t)hki_max(l->latency_ns, hop_ns[hop]);
}
