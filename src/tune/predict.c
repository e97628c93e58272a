/* SPDX-License-Identifier: Apache-2.0 */
#include "tune/predict.h"

#include "plan/check_graph.h"
#include "plan/pipeline.h"

enum {
    CHUNKS = 8,           /* so many are played; later ones take as long as the last of these */
    PIPELINED_CHUNKS = 64 /* the same on high-latency links */
};

/* A step of a chunk that can begin, named by chunk * nodes + node; or a message that comes to a
 * host, named by steps + chunk * nmsgs + message; or one that comes to an uplink, named likewise
 * after those. */
typedef struct moment {
    uint64_t at; /* picoseconds */
    uint32_t what;
} moment;

/* A CPU, or one direction of a link. */
typedef struct play_resource {
    uint64_t free, busy; /* from then on; for so long in all */
} play_resource;

typedef struct play {
    const hki_rates *rates;
    const hki_layout *layout;
    hki_graph graph;
    uint32_t chunks, steps; /* of all chunks */
    size_t w;
    hki_pipeline pipeline;
    hki_edges edges; /* between steps; `waits` also counts messages, and goes down to 0 */
    uint64_t *ready; /* per step: since when nothing holds it back */
    moment *heap;
    uint32_t waiting;
    play_resource *cpu, *links;             /* links: out of each host, and into it */
    play_resource *group_links[HKI_LEVELS]; /* likewise of each group; NULL: no such level */
    play_resource *uplinks;                 /* and of each site */
    uint32_t cpus;
    uint64_t ended[PIPELINED_CHUNKS];
} play;

/* ---- The order of time */

static void push(play *p, uint64_t at, uint32_t what)
{
    const moment m = {at, what};
    uint32_t i = p->waiting++;
    for (; i && p->heap[(i - 1) / 2].at > m.at; i = (i - 1) / 2)
        p->heap[i] = p->heap[(i - 1) / 2];
    p->heap[i] = m;
}

static moment pop(play *p)
{
    const moment first = p->heap[0], last = p->heap[--p->waiting];
    uint32_t i = 0;
    for (uint32_t k; (k = 2 * i + 1) < p->waiting; i = k) {
        if (k + 1 < p->waiting && p->heap[k + 1].at < p->heap[k].at) k++;
        if (p->heap[k].at >= last.at) break;
        p->heap[i] = p->heap[k];
    }
    p->heap[i] = last;
    return first;
}

/* One thing that the step waited for has come. */
static void release(play *p, uint32_t step, uint64_t at)
{
    p->ready[step] = hki_max(p->ready[step], at);
    if (!--p->edges.waits[step]) push(p, p->ready[step], step);
}

/* ---- What waits for what */

/* Appends a step to a sequence, whose last step is `*previous` - 1. */
static void follow(play *p, uint32_t *previous, uint32_t step)
{
    if (*previous) hki_edges_add(&p->edges, *previous - 1, step);
    *previous = step + 1;
}

/* Hazards, readings of a lane one after the other, and the end of an earlier chunk, which the last
 * step stands for. Messages are no edges: they take time. */
static void collect_step(play *p, uint32_t n, uint32_t c, uint32_t *last)
{
    const hki_graph *g = &p->graph;
    const uint32_t r = g->rank_of[n], i = n - g->first[r], base = c * g->nodes,
                   depth = p->pipeline.depth;
    const hki_hazards *h = &g->plans[r]->hazards;
    for (uint32_t k = h->at[i]; k < h->at[i + 1]; k++)
        hki_edges_add(&p->edges, base + g->first[r] + h->pred[k], base + n);
    for (uint32_t k = g->read_at[n]; k < g->read_at[n + 1]; k++)
        follow(p, &last[g->rank_of[g->msgs[g->reads[k]].from]], base + n);
    if (c >= depth)
        hki_edges_add(&p->edges, base - depth * g->nodes + g->first[r + 1] - 1, base + n);
    if (hki_graph_step(g, n)->nto) follow(p, &last[r], base + n);
}

/* Goes through the iterations. last[] has the last reading from each peer, and the rank's own entry
 * its last send. */
static void collect_rank(play *p, uint32_t r, uint32_t *last)
{
    const hki_graph *g = &p->graph;
    const uint32_t lag = (uint32_t)hki_min(p->pipeline.lag, p->chunks);
    for (uint32_t t = 0; t < p->chunks + g->plans[r]->stage * lag; t++)
        for (uint32_t n = g->first[r]; n < g->first[r + 1]; n++) {
            const uint32_t first = hki_graph_step(g, n)->stage * lag;
            if (t >= first && t - first < p->chunks) collect_step(p, n, t - first, last);
        }
}

/* The slots that a rank's sends use again. */
static void collect_slots(play *p, uint32_t r, uint32_t slots)
{
    const hki_graph *g = &p->graph;
    const uint32_t first = g->seq_first[r], each = g->seq_first[r + 1] - first;
    for (uint32_t k = slots; k < each * p->chunks; k++) {
        const uint32_t to = k / each * g->nodes + g->seq[first + k % each];
        const uint32_t c = (k - slots) / each, sent = g->seq[first + (k - slots) % each];
        for (uint32_t m = g->sent_at[sent]; m < g->sent_at[sent + 1]; m++)
            hki_edges_add(&p->edges, c * g->nodes + g->msgs[m].to, to);
    }
}

static void *new_of(play *p, size_t n, size_t bytes)
{
    return hki_graph_alloc(&p->graph, (n + 1) * bytes);
}

static bool collect(play *p, uint32_t slots)
{
    hki_graph *g = &p->graph;
    uint32_t *last = new_of(p, g->ranks, sizeof *last);
    if (!hki_edges_new(g, &p->edges, p->chunks, 2 * g->nodes + 2 * g->nmsgs)) return false;
    for (uint32_t r = 0; r < g->ranks; r++) {
        memset(last, 0, g->ranks * sizeof *last);
        collect_rank(p, r, last);
        /* On high-latency links the sockets' buffers take the messages in flight. */
        if (!p->pipeline.lag) collect_slots(p, r, slots);
    }
    hki_edges_index(&p->edges);
    for (uint32_t s = 0; s < p->steps; s++)
        p->edges.waits[s] += g->read_at[s % g->nodes + 1] - g->read_at[s % g->nodes];
    return true;
}

/* ---- What a step costs */

static uint64_t bytes_of(const play *p, const hki_plan *plan, hki_slice s, uint32_t chunk)
{
    const size_t from = chunk * p->w;
    uint64_t n = 0;
    for (uint32_t i = 0; i < s.n; i++) {
        const size_t len = plan->blocks[s.buf].len[hki_slice_block(plan, s, i)];
        n += len > from ? hki_min(p->w, len - from) : 0;
    }
    return n * hk_dtype_size(plan->call.dtype);
}

/* What such a message has on its way to or from a peer on another host. */
static uint64_t wire_bytes(const hki_call *c, uint32_t peer, uint64_t bytes)
{
    return hki_call_encodes(c, peer) ? c->codec->bytes(bytes / hk_dtype_size(c->dtype)) : bytes;
}

static uint32_t host_of(const play *p, uint32_t rank)
{
    return p->layout ? p->layout->host[rank] : 0;
}

static uint64_t link_ps(const play *p, uint32_t host)
{
    const uint32_t *rate = p->layout ? p->layout->rate : NULL;
    return rate ? 1000000 / rate[host] : p->rates->link_ps;
}

/* CPU time of a step: what it reads, reduces or copies, and sends. */
static uint64_t work(const play *p, uint32_t node, uint64_t bytes)
{
    const hki_graph *g = &p->graph;
    const hki_step *s = hki_graph_step(g, node);
    const hki_rates *v = p->rates;
    const uint32_t here = host_of(p, g->rank_of[node]);
    const hki_call *call = &g->plans[g->rank_of[node]]->call;
    const uint64_t code_ps = call->codec ? bytes * v->code_ps : 0;
    uint64_t ps = 0;
    for (uint32_t k = g->read_at[node]; k < g->read_at[node + 1]; k++) {
        const uint32_t peer = g->rank_of[g->msgs[g->reads[k]].from];
        const bool far = host_of(p, peer) != here;
        ps += hki_read_ps(v, far, s->kind == HKI_STEP_REDUCE,
                          far ? wire_bytes(call, peer, bytes) : bytes);
        if (far && hki_call_encodes(call, peer)) ps += code_ps;
    }
    if (s->kind == HKI_STEP_REDUCE) ps += bytes * s->nsrc * v->reduce_ps;
    if (s->kind == HKI_STEP_COPY) ps += bytes * v->near.copy_ps;
    bool wrote = false; /* ranks of this host read the same copy */
    if (hki_step_encodes(g->plans[g->rank_of[node]], s)) ps += code_ps;
    for (uint32_t m = g->sent_at[node]; m < g->sent_at[node + 1]; m++) {
        const bool far = host_of(p, g->msgs[m].dst) != here;
        if (far) ps += hki_send_ps(&v->far, wire_bytes(call, g->msgs[m].dst, bytes));
        if (!far && !wrote) ps += hki_send_ps(&v->near, bytes);
        wrote = wrote || !far;
    }
    return ps;
}

/* Bytes of a message of that chunk on its way between hosts. */
static uint64_t travels(const play *p, const hki_message *m, uint32_t chunk)
{
    const hki_plan *plan = p->graph.plans[p->graph.rank_of[m->from]];
    return wire_bytes(&plan->call, m->dst,
                      bytes_of(p, plan, hki_graph_step(&p->graph, m->from)->slice, chunk));
}

/* Returns when something that takes `ps` has ended. */
static uint64_t occupy(play_resource *r, uint64_t at, uint64_t ps)
{
    r->busy += ps;
    r->free = hki_max(r->free, at) + ps;
    return r->free;
}

/* Message k of that chunk was sent at `sent`. Between hosts it begins to leave while it is still
 * copied. */
static void leave(play *p, uint32_t chunk, uint32_t k, uint64_t sent)
{
    const hki_message *m = &p->graph.msgs[k];
    const uint32_t from = host_of(p, p->graph.rank_of[m->from]);
    const hki_rates *v = p->rates;
    if (from == host_of(p, m->dst)) {
        const uint64_t at = sent + v->near.latency_ns * UINT64_C(1000);
        if (p->layout &&
            hki_layout_separates(p->layout->level[HKI_L3], p->graph.rank_of[m->from], m->dst))
            push(p, at, p->steps + chunk * p->graph.nmsgs + k);
        else
            release(p, chunk * p->graph.nodes + m->to, at);
        return;
    }
    const uint64_t bytes = travels(p, m, chunk), ps = bytes * link_ps(p, from),
                   ready = sent - hki_min(bytes * v->far.copy_ps, sent),
                   leaves = occupy(&p->links[2 * (size_t)from], ready, ps) - ps;
    if (hki_layout_separates_sites(p->layout, p->graph.rank_of[m->from], m->dst))
        chunk += p->chunks;
    push(p, leaves + v->far.latency_ns * UINT64_C(1000), p->steps + chunk * p->graph.nmsgs + k);
}

/* The receiver's link takes the message so that it ends there when it has passed both uplinks. */
static void cross_sites(play *p, uint32_t chunk, uint32_t k, uint64_t at)
{
    const hki_message *m = &p->graph.msgs[k];
    const uint32_t *site = p->layout->sites->host, from = host_of(p, p->graph.rank_of[m->from]),
                   to = host_of(p, m->dst);
    const uint64_t bytes = travels(p, m, chunk), ps = bytes * p->rates->uplink.byte_ps,
                   out = occupy(&p->uplinks[2 * (size_t)site[from]], at, ps),
                   in = occupy(&p->uplinks[2 * (size_t)site[to] + 1], at, ps),
                   begins = hki_max(out, in) - hki_min(ps, bytes * link_ps(p, to));
    push(p, begins + p->rates->uplink.latency_ns * UINT64_C(1000),
         p->steps + chunk * p->graph.nmsgs + k);
}

/* Returns when a message within a host has passed the links of the groups at both ends. */
static uint64_t cross_groups(play *p, const hki_message *m, uint32_t chunk, uint64_t at)
{
    const hki_graph *g = &p->graph;
    const uint32_t ends[2] = {g->rank_of[m->from], m->dst};
    const uint64_t bytes = bytes_of(p, g->plans[ends[0]], hki_graph_step(g, m->from)->slice, chunk);
    uint64_t passed = at, latency_ns = 0;
    for (hki_level i = 0; i < HKI_LEVELS; i++) {
        const hki_layout *l = p->layout->level[i];
        if (!hki_layout_separates(l, ends[0], ends[1])) continue;
        const uint64_t ps = bytes * p->rates->level[i].byte_ps;
        latency_ns += p->rates->level[i].latency_ns;
        for (uint32_t end = 0; p->group_links[i] && end < 2; end++) {
            play_resource *link = &p->group_links[i][2 * l->host[ends[end]] + end];
            passed = hki_max(passed, occupy(link, at, ps));
        }
    }
    return passed + latency_ns * 1000;
}

/* Its first bytes have come to the other host. Messages take the link there in turn. */
static void arrive(play *p, moment it)
{
    const uint32_t chunk = (it.what - p->steps) / p->graph.nmsgs,
                   k = (it.what - p->steps) % p->graph.nmsgs;
    if (chunk >= p->chunks) return cross_sites(p, chunk - p->chunks, k, it.at);
    const hki_message *m = &p->graph.msgs[k];
    const uint32_t from = host_of(p, p->graph.rank_of[m->from]), to = host_of(p, m->dst);
    if (from == to) {
        release(p, chunk * p->graph.nodes + m->to, cross_groups(p, m, chunk, it.at));
        return;
    }
    const uint64_t bytes = travels(p, m, chunk), ps = bytes * link_ps(p, to),
                   comes = occupy(&p->links[2 * (size_t)to + 1], it.at, ps) - ps;
    release(p, chunk * p->graph.nodes + m->to, comes + hki_max(ps, bytes * link_ps(p, from)));
}

/* The CPU for a step of that rank: of those it may use, the one that is free first. */
static uint32_t cpu_of(const play *p, uint32_t rank)
{
    const uint32_t each = p->rates->cpus;
    if (!each) return rank;
    const uint32_t first = p->rates->one_machine ? 0 : host_of(p, rank) * each;
    uint32_t best = first;
    for (uint32_t k = first + 1; k < first + each; k++)
        if (p->cpu[k].free < p->cpu[best].free) best = k;
    return best;
}

static void run(play *p, moment m)
{
    const hki_graph *g = &p->graph;
    const uint32_t node = m.what % g->nodes, chunk = m.what / g->nodes, r = g->rank_of[node],
                   cpu = cpu_of(p, r);
    const uint64_t bytes = bytes_of(p, g->plans[r], hki_graph_step(g, node)->slice, chunk),
                   done = occupy(&p->cpu[cpu], m.at, work(p, node, bytes));
    p->ended[chunk] = hki_max(p->ended[chunk], done);
    for (uint32_t k = g->sent_at[node]; k < g->sent_at[node + 1]; k++)
        leave(p, chunk, k, done);
    for (uint32_t k = p->edges.at[m.what]; k < p->edges.at[m.what + 1]; k++)
        release(p, p->edges.next[k], done);
}

/* ---- The result */

/* Makes one of these the limit if it is busy for longer than `most`. Returns the longest time. */
static uint64_t busier(const play_resource *r, uint32_t n, hki_limit limit, uint64_t most,
                       hki_prediction *result)
{
    const uint32_t directions = limit == HKI_LIMIT_CPU ? 1 : 2;
    for (uint32_t k = 0; r && k < directions * n; k++)
        if (r[k].busy > most) {
            most = r[k].busy;
            result->limit = limit;
            result->which = k / directions;
        }
    return most;
}

/* Returns for how long that is busy. */
static uint64_t find_limit(const play *p, uint32_t hosts, uint64_t end, hki_prediction *result)
{
    uint64_t most = busier(p->cpu, p->cpus, HKI_LIMIT_CPU, 0, result);
    most = busier(p->links, hosts, HKI_LIMIT_LINK, most, result);
    for (hki_level i = 0; i < HKI_LEVELS; i++)
        most = busier(p->group_links[i], p->graph.ranks, HKI_LIMIT_LEVEL + i, most, result);
    most = busier(p->uplinks, hosts, HKI_LIMIT_UPLINK, most, result);
    result->percent = end ? (uint32_t)(most * 100 / end) : 0;
    return most;
}

/* Chunks beyond those that were played take as long as the later half of these did, but not less
 * than what is busy for `busiest`. */
static uint64_t extended(const play *p, size_t longest, uint64_t end, uint64_t busiest)
{
    const size_t played = p->chunks * p->w, half = played / 2;
    if (longest <= played) return end;
    if (p->pipeline.lag) { /* each window takes at least as long as a chunk's latencies */
        const uint64_t latency_ns = (uint64_t)p->rates->far.latency_ns +
                                    (p->uplinks ? p->rates->uplink.latency_ns : 0),
                       latencies = (p->graph.plans[0]->stage + UINT64_C(1)) * latency_ns * 1000;
        return end + hki_max(busiest / played, latencies / (p->pipeline.depth * p->w)) *
                         (longest - played);
    }
    const uint64_t later = (p->ended[CHUNKS - 1] - p->ended[CHUNKS / 2 - 1]) / half;
    return end + hki_max(later, busiest / played) * (longest - played);
}

static bool play_all(play *p, hki_prediction *result)
{
    const hki_graph *g = &p->graph;
    const uint32_t hosts = p->layout ? p->layout->hosts : 1, ranks = g->ranks;
    p->steps = p->chunks * g->nodes;
    p->cpus = !p->rates->cpus ? ranks : p->rates->cpus * (p->rates->one_machine ? 1 : hosts);
    p->ready = new_of(p, p->steps, sizeof *p->ready);
    p->heap = new_of(p, p->steps + (size_t)p->chunks * g->nmsgs, sizeof *p->heap);
    p->cpu = new_of(p, p->cpus, sizeof *p->cpu);
    p->links = new_of(p, 2 * (size_t)hosts, sizeof *p->links);
    for (hki_level i = 0; i < HKI_LEVELS; i++)
        if (hki_layout_has_level(p->layout, i))
            p->group_links[i] = new_of(p, 2 * (size_t)ranks, sizeof *p->group_links[i]);
    if (p->layout && p->layout->sites)
        p->uplinks = new_of(p, 2 * (size_t)hosts, sizeof *p->uplinks);
    if (g->status || !collect(p, (uint32_t)hki_max(g->plans[0]->call.slots, 2))) return false;
    for (uint32_t s = 0; s < p->steps; s++)
        if (!p->edges.waits[s]) push(p, 0, s);
    uint32_t done = 0;
    while (p->waiting) {
        const moment m = pop(p);
        if (m.what < p->steps) {
            run(p, m);
            done++;
        } else {
            arrive(p, m);
        }
    }
    HKI_ASSERT(done == p->steps); /* the checker found no circle */
    uint64_t end = 0;
    for (uint32_t c = 0; c < p->chunks; c++)
        end = hki_max(end, p->ended[c]);
    const uint64_t busiest = find_limit(p, hosts, end, result);
    result->ns = extended(p, g->plans[0]->longest, end, busiest) / 1000;
    return true;
}

bool hki_predict(hki_plan *const *plans, uint32_t ranks, size_t slot_bytes, const hki_rates *rates,
                 hki_prediction *result)
{
    const size_t w = hki_plan_chunk(plans[0], slot_bytes);
    hki_check_report report = {0};
    play p = {.rates = rates,
              .layout = plans[0]->call.layout,
              .graph = {.plans = plans, .ranks = ranks, .report = &report},
              .w = w,
              .pipeline = hki_plan_pipeline(plans[0], w)};
    const size_t all = plans[0]->longest ? (plans[0]->longest + w - 1) / w : 1;
    p.chunks = (uint32_t)hki_min(all, p.pipeline.lag ? PIPELINED_CHUNKS : CHUNKS);
    *result = (hki_prediction){0};
    bool good = true;
    for (uint32_t r = 0; r < ranks; r++)
        good = good && !hki_plan_hazards(plans[r]);
    good = good && hki_graph_match(&p.graph) && play_all(&p, result);
    hki_graph_free(&p.graph);
    return good;
}

uint64_t hki_predict_call(const hki_algo *a, const hki_call *call, size_t slot_bytes,
                          const hki_rates *rates)
{
    hki_call c = *call;
    hki_prediction p = {.ns = UINT64_MAX};
    if (c.ranks > HKI_PREDICTED_RANKS || hki_op_has_counts(c.op)) return UINT64_MAX;
    hki_plan *plan = hki_alloc(c.ranks * sizeof *plan), *at[HKI_PREDICTED_RANKS];
    if (!plan) return UINT64_MAX;
    c.in_place = false; /* of a rooted operation that is each rank's own business */
    bool good = true;
    for (uint32_t r = 0; r < c.ranks; r++) {
        at[r] = &plan[r];
        c.rank = r;
        good = good && !hki_algo_plan(a, &c, at[r]);
    }
    if (good && !hki_predict(at, c.ranks, slot_bytes, rates, &p)) p.ns = UINT64_MAX;
    for (uint32_t r = 0; r < c.ranks; r++)
        hki_plan_fini(at[r]);
    hki_free(plan);
    return p.ns;
}
