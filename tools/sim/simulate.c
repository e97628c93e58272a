/* SPDX-License-Identifier: Apache-2.0 */
#include "sim/simulate.h"

#include "sim/schedule.h"
#include "plan/pipeline.h"
#include "tune/window.h"

#include <float.h>

enum { MOST_MESSAGES = 1 << 27 /* one by one: about a minute */ };

/* One of the chunks that a rank has under way. It is in the heap, or it waits for a message, or it
 * was the last one. */
typedef struct runner {
    double since; /* waits since then */
    uint32_t chunk;
    uint32_t action, reading; /* the next ones */
    bool waits;
    bool wrote; /* the message that it sends now is in the memory of its host */
} runner;

typedef uint64_t turn; /* when which runner is to go on */
enum { RUNNERS = (1 << 21) - 1 };

typedef struct resource {
    double free;           /* from then on */
    double gap, gap_until; /* and between these two */
    double busy;           /* so long in all */
} resource;

typedef struct simulation {
    const hki_schedules *s;
    const hki_cluster *c;
    const hki_layout *layout;
    hki_fabric fabric;
    uint32_t ranks; /* that are simulated */
    uint32_t chunks, depth;
    runner *runners; /* `depth` of each rank */
    float *arrival;  /* by rank, chunk and reading: when the message is there; 0: not sent yet */
    resource *cpus, *links; /* after the fabric's links: out of each site, and into it */
    resource (*group_links)[HKI_LEVELS][2]; /* out of each group, and into it */
    turn *heap;
    uint32_t turns;
    double end;
} simulation;

/* ---- Time */

/* Numbers that have the order of times, and at the same time that of runners: so hosts that do the
 * same do it in the same order. Times above 0 are ordered as their bits are, of which the last ones
 * do not matter. */
static turn turn_of(double at, uint32_t who)
{
    turn bits;
    memcpy(&bits, &at, sizeof bits);
    return (bits & ~(turn)RUNNERS) | who;
}
static double time_of(turn t)
{
    double at;
    t &= ~(turn)RUNNERS;
    memcpy(&at, &t, sizeof at);
    return at;
}

static void place(simulation *m, turn t, uint32_t i)
{
    for (; i && t < m->heap[(i - 1) / 2]; i = (i - 1) / 2)
        m->heap[i] = m->heap[(i - 1) / 2];
    m->heap[i] = t;
}

static void push(simulation *m, double at, uint32_t who) { place(m, turn_of(at, who), m->turns++); }

/* The hole goes down to a leaf, where the last one mostly belongs anyway. */
static turn pop(simulation *m)
{
    const turn top = m->heap[0], last = m->heap[--m->turns];
    uint32_t i = 0;
    for (uint32_t k; (k = 2 * i + 1) < m->turns; i = k) {
        k += m->heap[k + 1] < m->heap[k]; /* after the end is `last`, which may go up from there */
        m->heap[i] = m->heap[k];
    }
    place(m, last, i);
    return top;
}

/* ---- Who is slow, who is late */

/* Is i one of `some` of `all`, evenly spread? */
static bool chosen(uint32_t i, uint32_t some, uint32_t all)
{
    return ((uint64_t)i + 1) * some / all != (uint64_t)i * some / all;
}

static double time_at(uint32_t byte_ps, double bytes) { return bytes * byte_ps * 1e-6; }

static bool slow(const simulation *m, uint32_t link)
{
    const uint32_t hosts = m->fabric.hosts;
    return m->c->slow_hosts && link < 2 * hosts && chosen(link % hosts, m->c->slow_hosts, hosts);
}

/* On one switch, where no host is slow and no rank late, all hosts do the same at the same time. So
 * one of them is enough: what it sends to others is what it gets from others. */
static bool hosts_alike(const hki_schedules *s, const hki_layout *l, const hki_cluster *c)
{
    return s->n <= l->most && !l->sites && !c->hosts_per_switch && !c->slow_hosts && !c->late_ranks;
}

/* ---- Messages */

/* Uses a CPU or a link from t on, or once it is free. Returns when that begins. Messages are not
 * given to a link in the order in which they reach it, so a later one may fit in before. */
static double use(resource *r, double t, double takes)
{
    const double in_gap = t > r->gap ? t : r->gap;
    r->busy += takes;
    if (in_gap + takes <= r->gap_until) {
        r->gap = in_gap + takes;
        return in_gap;
    }
    if (t > r->free) {
        r->gap = r->free;
        r->gap_until = t;
    } else {
        t = r->free;
    }
    r->free = t + takes;
    return t;
}

/* Returns when a message is there. It takes one link after the other, as soon as each is free, and
 * the slowest one determines how long it takes. */
static double transfer(simulation *m, uint32_t from, uint32_t to, double t, double bytes)
{
    uint32_t link[HKI_FABRIC_PATH];
    const uint32_t n = hki_fabric_path(&m->fabric, from, to, link);
    const double usual = time_at(m->c->rates.link_ps, bytes);
    double there = t;
    for (uint32_t i = 0; i < n; i++) {
        const double takes = slow(m, link[i]) ? time_at(m->c->slow_ps, bytes) : usual;
        t = use(&m->links[link[i]], t, takes);
        if (t + takes > there) there = t + takes;
    }
    const hki_layout *sites = m->layout->sites;
    const double latency_us = m->c->rates.far.latency_ns * 1e-3;
    if (!sites || !hki_layout_separates(sites, from, to)) return there + latency_us;
    /* A queue at an uplink must not reserve the receiver's link, so the uplinks come last. */
    const double takes = time_at(m->c->rates.uplink.byte_ps, bytes);
    for (uint32_t end = 0; end < 2; end++) {
        resource *uplink = &m->links[m->fabric.links + 2 * sites->host[end ? to : from] + end];
        const double passed = use(uplink, t, takes) + takes;
        if (passed > there) there = passed;
    }
    return there + latency_us + m->c->rates.uplink.latency_ns * 1e-3;
}

/* Returns when a message within a host has passed the links of the groups at both ends. */
static double cross_groups(simulation *m, uint32_t from, uint32_t to, double t, double bytes)
{
    double passed = t, latency_us = 0;
    for (hki_level i = 0; i < HKI_LEVELS; i++) {
        const hki_layout *l = m->layout->level[i];
        if (!hki_layout_separates(l, from, to)) continue;
        const double takes = time_at(m->c->rates.level[i].byte_ps, bytes);
        latency_us += m->c->rates.level[i].latency_ns * 1e-3;
        for (uint32_t end = 0; hki_layout_has_level(m->layout, i) && end < 2; end++) {
            const double begins = use(&m->group_links[l->host[end ? to : from]][i][end], t, takes);
            if (begins + takes > passed) passed = begins + takes;
        }
    }
    return passed + latency_us;
}

static float *arrival(const simulation *m, uint32_t rank, uint32_t chunk, uint32_t reading)
{
    return &m->arrival[((size_t)rank * m->chunks + chunk) * m->s->readings + reading];
}

/* Returns when the CPU has done its part. A message begins to leave while it is still copied, and
 * ranks of this host read the same copy. */
static double send(simulation *m, uint32_t who, const hki_action *a, double t)
{
    const uint32_t rank = who / m->depth, q = m->layout->most,
                   peer = hki_schedules_peer(m->s, rank, a->peer), reader = peer % m->ranks;
    const bool far = peer / q != rank / q;
    const hki_path *path = far ? &m->c->rates.far : &m->c->rates.near;
    const double bytes = a->bytes / (double)m->chunks, copying = time_at(path->copy_ps, bytes);
    runner *me = &m->runners[who], *other = &m->runners[reader * m->depth + who % m->depth];
    if (a->kind == HKI_ACTION_SEND) me->wrote = false;
    if (far || !me->wrote) {
        const double takes = (double)hki_send_ps(path, (uint64_t)bytes) * 1e-6;
        t = use(&m->cpus[rank], t, takes) + takes;
    }
    me->wrote = me->wrote || !far;
    const double there = far ? transfer(m, rank / q, reader / q, t - copying, bytes)
                             : cross_groups(m, rank, peer, t, bytes) + path->latency_ns * 1e-3;
    *arrival(m, reader, me->chunk, a->reading) = there > 0 ? (float)there : FLT_MIN;
    if (other->waits && other->chunk == me->chunk && other->reading == a->reading) {
        other->waits = false;
        push(m, there > other->since ? there : other->since, reader * m->depth + who % m->depth);
    }
    return t;
}

/* CPU time of an action that sends nothing. */
static double work(const simulation *m, uint32_t rank, const hki_action *a)
{
    const hki_rates *v = &m->c->rates;
    const uint32_t q = m->layout->most;
    const double bytes = a->bytes / (double)m->chunks,
                 reducing = time_at(v->reduce_ps, a->reduced / (double)m->chunks);
    if (a->kind == HKI_ACTION_WORK) return time_at(v->near.copy_ps, bytes) + reducing;
    const bool far = hki_schedules_peer(m->s, rank, a->peer) / q != rank / q;
    return (double)hki_read_ps(v, far, a->kind == HKI_ACTION_REDUCE, (uint64_t)bytes) * 1e-6 +
           reducing;
}

/* ---- Ranks */

/* The next chunk of a runner that has done all its actions. false: there is none. */
static bool next_chunk(simulation *m, runner *me, double t)
{
    if (t > m->end) m->end = t;
    me->chunk += m->depth;
    me->action = me->reading = 0;
    return me->chunk < m->chunks;
}

/* Goes on until it has to wait, or another runner comes first. */
static void run(simulation *m, uint32_t who, double t)
{
    const uint32_t rank = who / m->depth;
    const hki_schedule *s = &m->s->of[rank % m->s->n];
    runner *me = &m->runners[who];
    while (me->action < s->n || next_chunk(m, me, t)) {
        const hki_action *a = &s->actions[me->action];
        const bool reads = hki_action_reads(a);
        const double there = reads ? *arrival(m, rank, me->chunk, me->reading) : t;
        if (there == 0 && reads) {
            me->waits = true;
            me->since = t;
            return;
        }
        if (there > t) t = there;
        if (m->cpus[rank].free > t) t = m->cpus[rank].free;
        if (m->turns && m->heap[0] < turn_of(t, who)) {
            push(m, t, who);
            return;
        }
        if (hki_action_sends(a)) {
            t = send(m, who, a, t);
        } else {
            const double takes = work(m, rank, a);
            t = use(&m->cpus[rank], t, takes) + takes;
        }
        me->reading += reads;
        me->action++;
    }
}

/* ---- */

static uint32_t count_links(const simulation *m)
{
    return m->fabric.links + (m->layout->sites ? 2 * m->layout->sites->hosts : 0);
}

/* Without sites, hosts whose ranks have the same schedules have the same traffic. */
static void count_bytes(const hki_schedules *s, const hki_layout *l, hki_simulation *result)
{
    const uint32_t ranks = l->sites ? s->ranks : (uint32_t)hki_max(s->n, l->most),
                   copies = s->ranks / ranks;
    for (uint32_t r = 0; r < ranks; r++)
        for (uint32_t i = 0; i < s->of[r % s->n].n; i++) {
            const hki_action *a = &s->of[r % s->n].actions[i];
            if (!hki_action_sends(a)) continue;
            const double bytes = (double)a->bytes * copies;
            result->bytes += bytes;
            hki_traffic_add(&result->traffic, l, r, hki_schedules_peer(s, r, a->peer), bytes);
        }
}

static void report(const simulation *m, hki_simulation *result)
{
    uint32_t link = 0;
    *result = (hki_simulation){.us = m->end};
    for (uint32_t i = 0; i < count_links(m); i++)
        if (m->links[i].busy > m->links[link].busy) link = i;
    const uint32_t uplink = link - m->fabric.links;
    result->link = link < m->fabric.links
                       ? hki_fabric_link(&m->fabric, link)
                       : (hki_fabric_place){HKI_SITE_LEVEL, uplink / 2, 0, uplink % 2 != 0};
    result->link_us = m->links[link].busy;
    for (uint32_t r = 0; r < m->ranks; r++)
        if (m->cpus[r].busy > result->rank_us) result->rank_us = m->cpus[r].busy;
    count_bytes(m->s, m->layout, result);
}

static hk_status simulate(simulation *m, const char **why)
{
    *why = "out of memory";
    if (!m->runners || !m->arrival || !m->cpus || !m->links || !m->group_links || !m->heap)
        return HK_NO_MEMORY;
    for (uint32_t i = 0; i < m->ranks * m->depth; i++) {
        const bool late = chosen(i / m->depth, m->c->late_ranks, m->ranks);
        m->runners[i].chunk = i % m->depth;
        push(m, late ? m->c->late_us : 0, i);
    }
    while (m->turns) {
        const turn next = pop(m);
        run(m, next & RUNNERS, time_of(next));
    }
    *why = "if its ranks do their steps in order, they wait for each other in a circle";
    for (uint32_t i = 0; i < m->ranks * m->depth; i++)
        if (m->runners[i].waits) return HK_UNSUPPORTED;
    return HK_OK;
}

/* As hki_plan_chunk and hki_program_init count them. */
static size_t chunk_bytes(const hki_schedules *s, size_t slot_bytes)
{
    const size_t lines = hki_max(slot_bytes, (size_t)s->ranks * HKI_LINE) / s->span / HKI_LINE;
    return hki_max(lines, 1) * HKI_LINE;
}

static hk_status simulate_schedules(const hki_schedules *s, const hki_layout *layout,
                                    const hki_cluster *c, size_t slot_bytes, hki_simulation *result,
                                    const char **why)
{
    simulation m = {.s = s, .c = c, .layout = layout};
    m.ranks = hosts_alike(s, layout, c) ? layout->most : s->ranks;
    const size_t chunk = chunk_bytes(s, slot_bytes);
    m.chunks = (uint32_t)hki_max((s->block + chunk - 1) / chunk, 1);
    m.depth = (uint32_t)hki_min(m.chunks,
                                hki_pipeline_of(layout, s->stages, s->blocks * chunk).depth);
    const uint64_t readings = (uint64_t)m.ranks * s->readings * m.chunks;
    if (readings > MOST_MESSAGES || (uint64_t)m.ranks * m.depth > RUNNERS + 1) {
        *why = "too many messages to simulate one by one. If all hosts do the same, one is enough: "
               "on a star, with no sites, no slow host and no late rank";
        return HK_UNSUPPORTED;
    }
    hki_fabric_init(&m.fabric, m.ranks / layout->most, c->hosts_per_switch, c->uplinks);
    m.runners = hki_alloc((size_t)m.ranks * m.depth * sizeof *m.runners);
    m.arrival = hki_alloc((readings + 1) * sizeof *m.arrival);
    m.cpus = hki_alloc(m.ranks * sizeof *m.cpus);
    m.links = hki_alloc(count_links(&m) * sizeof *m.links);
    m.group_links = hki_alloc(m.ranks * sizeof *m.group_links);
    m.heap = hki_alloc((size_t)m.ranks * m.depth * sizeof *m.heap);
    const hk_status status = simulate(&m, why);
    if (!status) report(&m, result);
    hki_free(m.runners);
    hki_free(m.arrival);
    hki_free(m.cpus);
    hki_free(m.links);
    hki_free(m.group_links);
    hki_free(m.heap);
    return status;
}

hki_layout *hki_simulate_layout(uint32_t ranks, uint32_t per_host, uint32_t per_numa,
                                uint32_t per_l3)
{
    uint32_t *host = hki_alloc(2 * (size_t)ranks * sizeof *host);
    for (uint32_t r = 0; host && r < ranks; r++)
        host[r] = r / per_host;
    hki_layout *l = host ? hki_layout_new(ranks, host) : NULL;
    if (l) {
        uint32_t *node = host, *l3 = host + ranks;
        hki_layout_group_ids(l, per_numa, node);
        hki_layout_group_ids(l, per_l3, l3);
        hki_layout_set_locality(l, node, l3);
    }
    hki_free(host);
    return l;
}

hk_status hki_simulate(const hki_algo *algo, hki_call c, const hki_cluster *k,
                       hki_simulation *result, const char **why)
{
    const hki_layout *l = c.layout;
    *why = hki_plans_prepare(algo, &c);
    if (!l->equal) *why = "each host has equally many ranks";
    if (k->slow_hosts > l->hosts || k->late_ranks > c.ranks)
        *why = "more are slow or late than there are";
    if (*why) return HK_INVALID;
    const hki_where where = hki_where_of(l->hosts > 1, false);
    size_t slot = k->slot_bytes ? k->slot_bytes : hki_usual_slot_bytes(where);
    c.slots = HK_TOOL_USUAL_SLOTS;
    c.slots = hki_window_slots(algo, &c, where, slot);
    slot = hki_window_slot_bytes(c.slots, HK_TOOL_USUAL_SLOTS,
                                 hki_max(slot, (size_t)c.ranks * HKI_LINE));
    if (!k->slot_bytes)
        slot = hki_message_bytes(&c, l->hosts > 1 ? hki_link_mb_per_s(&k->rates) : 0, slot);
    hki_schedules s;
    hk_status status = hki_schedules_write(&s, algo, &c, why);
    if (!status) status = simulate_schedules(&s, l, k, slot, result, why);
    hki_schedules_free(&s);
    return status;
}
