/* SPDX-License-Identifier: Apache-2.0 */
#include "inspect/simulate.h"

#include "inspect/fabric.h"
#include "plan/pipeline.h"
#include "tune/predict.h"

#include <float.h>

enum {
    LAST = 16384 /* bytes of a message between hosts that are read once it is there */
};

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
    const hk_tool_cluster *c;
    const hk_tool_uplinks *uplinks;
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

/* At a rate of 0 nothing takes time. */
static double time_at(double gb_per_s, double bytes)
{
    return gb_per_s > 0 ? bytes / (1e3 * gb_per_s) : 0;
}

static bool slow(const simulation *m, uint32_t link)
{
    const uint32_t hosts = m->fabric.hosts;
    return m->c->slow_hosts && link < 2 * hosts && chosen(link % hosts, m->c->slow_hosts, hosts);
}

/* On one switch, where no host is slow and no rank late, all hosts do the same at the same time. So
 * one of them is enough: what it sends to others is what it gets from others. */
static bool hosts_alike(const hki_schedules *s, const hk_tool_cluster *c)
{
    return s->n <= c->ranks_per_host && !c->hosts_per_switch && !c->slow_hosts && !c->late_ranks;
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
    const double usual = time_at(m->c->rates.link_gb_per_s, bytes);
    double there = t;
    for (uint32_t i = 0; i < n; i++) {
        const double takes = slow(m, link[i]) ? time_at(m->c->slow_gb_per_s, bytes) : usual;
        t = use(&m->links[link[i]], t, takes);
        if (t + takes > there) there = t + takes;
    }
    const hki_layout *sites = m->layout->sites;
    if (!sites || !hki_layout_separates(sites, from, to)) return there + m->c->rates.far.latency_us;
    /* A queue at an uplink must not reserve the receiver's link, so the uplinks come last. */
    const double takes = time_at(m->uplinks->gb_per_s, bytes);
    for (uint32_t end = 0; end < 2; end++) {
        resource *uplink = &m->links[m->fabric.links + 2 * sites->host[end ? to : from] + end];
        const double passed = use(uplink, t, takes) + takes;
        if (passed > there) there = passed;
    }
    return there + m->uplinks->latency_us;
}

/* Returns when a message within a host has passed the links of the groups at both ends. */
static double cross_groups(simulation *m, uint32_t from, uint32_t to, double t, double bytes)
{
    static const hki_interconnect usual[HKI_LEVELS] = HKI_INTERCONNECTS_USUAL;
    double passed = t, latency_us = 0;
    for (hki_level i = 0; i < HKI_LEVELS; i++) {
        const hki_layout *l = m->layout->level[i];
        if (!hki_layout_separates(l, from, to)) continue;
        const double takes = bytes * usual[i].byte_ps / 1e6;
        latency_us += usual[i].latency_ns / 1e3;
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

/* Returns when the CPU has done its part. The costs are those of tune/predict.c: a message begins
 * to leave while it is still copied, and ranks of this host read the same copy. */
static double send(simulation *m, uint32_t who, const hki_action *a, double t)
{
    const uint32_t rank = who / m->depth, q = m->c->ranks_per_host,
                   peer = hki_schedules_peer(m->s, rank, a->peer), reader = peer % m->ranks;
    const bool far = peer / q != rank / q;
    const hk_tool_path *path = far ? &m->c->rates.far : &m->c->rates.near;
    const double bytes = a->bytes / (double)m->chunks, copying = time_at(path->gb_per_s, bytes);
    runner *me = &m->runners[who], *other = &m->runners[reader * m->depth + who % m->depth];
    if (a->kind == HKI_ACTION_SEND) me->wrote = false;
    if (far || !me->wrote) {
        const double takes = path->message_us + copying;
        t = use(&m->cpus[rank], t, takes) + takes;
    }
    me->wrote = me->wrote || !far;
    const double there = far ? transfer(m, rank / q, reader / q, t - copying, bytes)
                             : cross_groups(m, rank, peer, t, bytes) + path->latency_us;
    *arrival(m, reader, me->chunk, a->reading) = there > 0 ? (float)there : FLT_MIN;
    if (other->waits && other->chunk == me->chunk && other->reading == a->reading) {
        other->waits = false;
        push(m, there > other->since ? there : other->since, reader * m->depth + who % m->depth);
    }
    return t;
}

/* CPU time of an action that sends nothing. Most of a message between hosts was read as it came. */
static double work(const simulation *m, uint32_t rank, const hki_action *a)
{
    const hk_tool_rates *v = &m->c->rates;
    const uint32_t q = m->c->ranks_per_host;
    const double bytes = a->bytes / (double)m->chunks,
                 reducing = time_at(v->reduce_gb_per_s, a->reduced / (double)m->chunks);
    if (a->kind == HKI_ACTION_WORK) return time_at(v->near.gb_per_s, bytes) + reducing;
    if (hki_schedules_peer(m->s, rank, a->peer) / q != rank / q)
        return v->far.message_us + time_at(v->far.gb_per_s, bytes < LAST ? bytes : LAST) + reducing;
    const bool in_place = a->kind == HKI_ACTION_REDUCE;
    return v->near.message_us + (in_place ? 0 : time_at(v->near.gb_per_s, bytes)) + reducing;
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
        const bool reads = a->kind == HKI_ACTION_RECV || a->kind == HKI_ACTION_REDUCE;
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
        if (a->kind == HKI_ACTION_SEND || a->kind == HKI_ACTION_REPEAT) {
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

static void report(const simulation *m, hk_tool_simulation *result)
{
    uint32_t link = 0;
    *result = (hk_tool_simulation){.us = m->end, .chunks = m->chunks, .plans = m->s->n};
    for (uint32_t i = 0; i < count_links(m); i++)
        if (m->links[i].busy > m->links[link].busy) link = i;
    const uint32_t uplink = link - m->fabric.links;
    result->link = link < m->fabric.links
                       ? hki_fabric_link(&m->fabric, link)
                       : (hk_tool_link){HK_TOOL_SITE_LEVEL, uplink / 2, 0, uplink % 2 != 0};
    result->link_us = m->links[link].busy;
    for (uint32_t r = 0; r < m->ranks; r++)
        if (m->cpus[r].busy > result->rank_us) result->rank_us = m->cpus[r].busy;
    for (uint32_t k = 0; k < m->s->n; k++)
        for (uint32_t i = 0; i < m->s->of[k].n; i++) {
            const hki_action *a = &m->s->of[k].actions[i];
            const bool sends = a->kind == HKI_ACTION_SEND || a->kind == HKI_ACTION_REPEAT;
            result->bytes += sends ? (double)a->bytes * (m->s->ranks / m->s->n) : 0;
        }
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

hk_status hki_simulate(const hki_schedules *s, const hki_layout *layout, const hk_tool_cluster *c,
                       const hk_tool_uplinks *uplinks, hk_tool_simulation *result, const char **why)
{
    simulation m = {.s = s, .c = c, .uplinks = uplinks, .layout = layout};
    m.ranks = hosts_alike(s, c) && !layout->sites ? c->ranks_per_host : s->ranks;
    const size_t chunk = chunk_bytes(s, c->slot_bytes);
    m.chunks = (uint32_t)hki_max((s->block + chunk - 1) / chunk, 1);
    m.depth = (uint32_t)hki_min(m.chunks,
                                hki_pipeline_of(layout, s->stages, s->blocks * chunk).depth);
    const uint64_t readings = (uint64_t)m.ranks * s->readings * m.chunks;
    if (readings > HKI_SIMULATE_MOST || (uint64_t)m.ranks * m.depth > RUNNERS + 1) {
        *why = "too many messages to simulate one by one. If all hosts do the same, one is enough: "
               "on a star, with no sites, no slow host and no late rank";
        return HK_UNSUPPORTED;
    }
    hki_fabric_init(&m.fabric, m.ranks / c->ranks_per_host, c);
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
