/* SPDX-License-Identifier: Apache-2.0
 *
 * In round k, all hosts h send to host h + 2^k at the same time, with sizes that double until a
 * transfer is long enough to time. A host's rate is the best of its rounds, so one slow partner
 * does not count against it. Round 0 also chooses the number of streams for the whole job. It is
 * the only one if it finds equal rates.
 *
 * On a busy host, a scheduling delay is as long as a transfer. So rates that differ enough to
 * change the plans are measured again, with longer transfers. A round that does not finish by the
 * probe's end counts as not measured.
 *
 * With sites, each host sends to the next one of its site, so that no uplink counts against it.
 *
 * Only the first rank of each host transfers. The others join its collectives. */
#include "comm/link_probe.h"

#include "os/interface_counter.h"

enum {
    ROUNDS = 12,
    FIRST_BYTES = 4 << 10, /* on a very slow link, MIN_BYTES take seconds */
    MIN_BYTES = 64 << 10,
    MAX_BYTES = 8 << 20,
    CONFIRM_BYTES = 32 << 20,
    PROBE_US = 5000000,
    VERY_SLOW_US = 300000,
    ENOUGH_US = 10000,    /* for the fastest host */
    TOO_LONG_US = 100000, /* for the slowest */
    CONFIRM_US = 200000,  /* for the slowest, if the rates differ */
    UPLINK_FACTOR = 3,    /* a delayed grant can halve a rate */
    FIRST_STREAMS = 4,    /* the gain of two is too close to noise */
    SAMPLES = 3           /* of a rate that seems too low, since noise only lowers rates */
};

typedef struct probe {
    hk_comm *comm;
    uint64_t end_us;          /* no transfer starts after it */
    uint32_t distance;        /* to the host that this one sends to */
    uint8_t *buffer;          /* zeros to send, then room to receive */
    size_t capacity;          /* of each half */
    uint64_t shared_mb_per_s; /* of this host, at most, beside other traffic; 0: none */
} probe;

/* All zeros after a failure or the end. All but `own_us` are equal on all hosts. */
typedef struct timing {
    size_t bytes;
    uint64_t own_us, shortest_us, longest_us;
} timing;

/* Returns the host that is so far after `host`, in the job or in its site. */
static uint32_t partner(const hki_layout *l, uint32_t host, int distance)
{
    const hki_layout *sites = l->sites;
    if (!sites) return (host + l->hosts + (uint32_t)distance) % l->hosts;
    const uint32_t site = sites->host[host], n = sites->first[site + 1] - sites->first[site];
    return hki_layout_member(sites, site, hki_layout_index(sites, host) + n + (uint32_t)distance);
}

static uint32_t rounds_of(const hki_layout *l)
{
    return l->sites ? 1 : (uint32_t)hki_min(hki_log2_ceil(l->hosts), ROUNDS);
}

static bool transfers(const hk_comm *c)
{
    const uint32_t rank = c->routes.shape.rank, host = c->layout->host[rank];
    return hki_layout_first_rank(c->layout, host) == rank && partner(c->layout, host, 1) != host;
}

/* Other groups may use the link meanwhile. The interface's counter then shows its rate. */
static void note_other_traffic(probe *p, size_t own_bytes, uint32_t received_bytes, uint64_t us)
{
    const uint64_t payload = (uint64_t)received_bytes / 20 * 19; /* without headers */
    if (us >= ENOUGH_US && payload > own_bytes / 4 * 5)
        p->shared_mb_per_s = hki_max(p->shared_mb_per_s, payload / us);
}

/* Returns the time until the data has arrived here, or 0 after a failure. */
static uint64_t send_and_receive(probe *p, size_t bytes)
{
    hk_comm *c = p->comm;
    const hki_layout *l = c->layout;
    const uint32_t host = l->host[c->routes.shape.rank];
    const uint8_t *address = c->routes.peers[c->routes.shape.rank]->address[0];
    hk_request *sent = NULL;
    hki_signature send = {.op = HKI_SEND,
                          .dtype = HK_U8,
                          .redop = HKI_NO_REDUCTION,
                          .root = (int)hki_layout_first_rank(l, partner(l, host, (int)p->distance)),
                          .count = bytes};
    hki_signature recv = send;
    recv.op = HKI_RECV;
    recv.root = (int)hki_layout_first_rank(l, partner(l, host, -(int)p->distance));
    const uint64_t counted_us = hki_now_us();
    const uint32_t before = hki_interface_received_bytes(address);
    hki_lock_take(&c->engine->lock);
    const uint64_t begin = hki_now_ns();
    bool ok = !hki_issue_p2p(c, &send, p->buffer, NULL, NULL, NULL, NULL, &sent) &&
              !hki_issue_p2p(c, &recv, NULL, p->buffer + p->capacity, NULL, NULL, NULL, NULL);
    const uint64_t ns = hki_now_ns() - begin; /* includes a round trip: the grant, and the data */
    const uint64_t us = (ns - hki_min(2 * (uint64_t)l->latency_ns, ns / 2)) / 1000;
    hki_lock_give(&c->engine->lock);
    const uint32_t after = hki_interface_received_bytes(address);
    if (before && after) note_other_traffic(p, bytes, after - before, hki_now_us() - counted_us);
    hki_lock_take(&c->engine->lock);
    if (sent) ok &= !hki_request_wait(&sent, UINT64_MAX);
    hki_lock_give(&c->engine->lock);
    return ok ? hki_max(us, 1) : 0;
}

static timing transfer(probe *p, size_t bytes)
{
    const bool is_active = transfers(p->comm);
    if (is_active && bytes > p->capacity) {
        hki_free(p->buffer);
        p->buffer = hki_alloc_unaligned(2 * bytes); /* pages that are only read need no memory */
        p->capacity = p->buffer ? bytes : 0;
        if (p->buffer) memset(p->buffer + bytes, 0, bytes);
    }
    uint64_t own[2] = {hki_now_us() < p->end_us && (p->capacity || !is_active)}, least[2];
    /* This is also the barrier before the transfer. */
    if (hki_comm_collective(p->comm, HKI_ALL_REDUCE, own, least, 1, HK_U64, HK_MIN) || !least[0])
        return (timing){0};
    own[0] = is_active ? send_and_receive(p, bytes) : UINT64_MAX;
    own[1] = UINT64_MAX - (is_active ? own[0] : 0);
    if (hki_comm_collective(p->comm, HKI_ALL_REDUCE, own, least, 2, HK_U64, HK_MIN) || !least[0])
        return (timing){0};
    return (timing){bytes, own[0], least[0], UINT64_MAX - least[1]};
}

static bool is_long_enough(timing t)
{
    if (t.bytes < MIN_BYTES) return t.longest_us >= VERY_SLOW_US;
    return t.shortest_us >= ENOUGH_US || t.longest_us >= TOO_LONG_US || t.bytes == MAX_BYTES;
}

/* Quadruples the size, but aims only a little beyond the time that is enough. */
static size_t next_bytes(timing t)
{
    const size_t enough = t.bytes / 4 * (5 * ENOUGH_US / t.shortest_us);
    const size_t most = (t.longest_us < TOO_LONG_US / 4 ? 4 : 2) * t.bytes;
    return hki_min(t.bytes < MIN_BYTES ? hki_min(most, MIN_BYTES) : hki_min(most, enough),
                   MAX_BYTES);
}

/* The first transfer opens the connections. The last size is sent twice, because many links let a
 * burst pass above their rate. */
static timing measure(probe *p, size_t first_bytes)
{
    timing t = transfer(p, first_bytes);
    if (t.bytes) t = transfer(p, first_bytes);
    while (t.bytes && !is_long_enough(t))
        t = transfer(p, next_bytes(t));
    return t.bytes > first_bytes ? transfer(p, t.bytes) : t;
}

/* Returns the fastest host's rate in MB/s. That of another can be half its link's, if its grant has
 * waited behind data in the opposite direction. */
static double rate_of(timing t) { return (double)t.bytes / (double)hki_max(t.shortest_us, 1); }

static timing best_of(probe *p, timing best, int more_samples, double enough_mb_per_s)
{
    for (int i = 0; i < more_samples && best.bytes && rate_of(best) < enough_mb_per_s; i++) {
        const timing t = transfer(p, best.bytes);
        if (rate_of(t) > rate_of(best)) best = t;
    }
    return best;
}

static void use_streams(const probe *p, uint32_t streams)
{
    hki_routes *routes = &p->comm->routes;
    if (p->comm->settings.sockets) return;
    hki_lock_take(&p->comm->engine->lock);
    routes->shape.sockets = streams;
    hki_control_set_shape(routes->remote, &routes->shape);
    hki_lock_give(&p->comm->engine->lock);
}

/* Adds streams while the rate grows. Keeps a last doubling that does no harm: just enough streams
 * cannot make up for pauses between messages. `*best` is the timing of one stream, and becomes that
 * of the returned number. */
static uint32_t choose_streams(probe *p, timing *best)
{
    const double first_gain = 1.6, gain = 1.15, loss = 0.85;
    const timing single = *best;
    if (p->comm->settings.sockets) return 1; /* the number is fixed, so any gain is noise */
    if (single.bytes < MIN_BYTES || single.longest_us >= VERY_SLOW_US) return 1;
    if (single.shortest_us < ENOUGH_US / 4) return 1; /* a slow host has kept the transfer short */
    const double goal = first_gain * rate_of(single);
    uint32_t streams = FIRST_STREAMS;
    use_streams(p, streams);
    const timing several = best_of(p, measure(p, single.bytes), 1, goal);
    if (!several.bytes) *best = several; /* one stream's rate must not get into the tune file */
    if (rate_of(several) < goal) return 1;
    use_streams(p, 1);
    /* The same size, because on a link with a long round trip the rate grows with the size. */
    const timing again = best_of(p, transfer(p, several.bytes), SAMPLES - 1,
                                 rate_of(several) / first_gain);
    *best = rate_of(several) < first_gain * rate_of(again) ? again : several;
    if (rate_of(several) < first_gain * rate_of(again)) return 1;
    for (bool grows = true; grows && streams < HKI_SOCKETS; streams *= 2) {
        use_streams(p, 2 * streams);
        const timing more = best_of(p, measure(p, best->bytes), SAMPLES - 1, gain * rate_of(*best));
        if (rate_of(more) < loss * rate_of(*best)) break;
        grows = rate_of(more) >= gain * rate_of(*best);
        if (rate_of(more) > rate_of(*best)) *best = more;
    }
    return streams;
}

/* Between distant hosts, a transfer must last for several round trips and outgrow slow start. */
static timing measure_distant(probe *p)
{
    const uint64_t enough_us = hki_max(4 * (p->comm->layout->latency_ns / 500), TOO_LONG_US);
    timing best = {0};
    for (size_t bytes = MIN_BYTES;;) {
        const timing t = transfer(p, bytes);
        const bool grows = rate_of(t) > 1.15 * rate_of(best);
        if (rate_of(t) > rate_of(best)) best = t;
        const bool is_long = t.longest_us >= enough_us || bytes == CONFIRM_BYTES;
        if (!t.bytes || (is_long && !grows)) return best;
        if (!is_long) bytes = hki_min(4 * bytes, CONFIRM_BYTES);
    }
}

/* Returns whether a slowest transfer of round k was between two hosts that are much faster. */
static bool is_unexplained(const hki_layout *l, const uint32_t *received, const uint32_t *rate,
                           uint32_t k)
{
    uint32_t least = UINT32_MAX;
    for (size_t host = 0; host < l->hosts; host++)
        least = (uint32_t)hki_min(least, received[host * ROUNDS + k]);
    for (uint32_t host = 0; least && host < l->hosts; host++)
        if (received[(size_t)host * ROUNDS + k] == least &&
            (uint64_t)UPLINK_FACTOR * least <
                hki_min(rate[host], rate[partner(l, host, -(1 << k))]))
            return true;
    return false;
}

/* On one switch, the slowest host explains the slowest transfer of every round. Any other has
 * crossed an uplink of sites that were not detected. Load can hide that in round 0, since it lowers
 * the rates of short transfers. More flows share the uplink in later rounds, which count once they
 * are too long for a scheduling delay. */
static bool has_crossed_uplink(const hki_layout *l, const timing rounds[ROUNDS],
                               const uint32_t *received, const uint32_t *rate)
{
    for (uint32_t k = 0; k < rounds_of(l); k++)
        if ((!k || rounds[k].longest_us >= CONFIRM_US) && is_unexplained(l, received, rate, k))
            return true;
    return false;
}

/* Sets this host's rate from the rounds of all hosts, and whether the hosts' rates differ. Between
 * distant hosts the lower direction counts, since the other may stay within a site. */
static hk_status exchange_rates(const probe *p, const timing rounds[ROUNDS], uint32_t *own,
                                bool *differ)
{
    hk_comm *c = p->comm;
    const uint32_t hosts = c->layout->hosts, own_host = c->layout->host[c->routes.shape.rank];
    const size_t shared = (size_t)hosts * ROUNDS, count = shared + hosts;
    const bool is_distant = c->layout->latency_ns >= HKI_DISTANT_NS;
    uint32_t *all = hki_alloc(2 * count * sizeof *all), least = UINT32_MAX, best = 0;
    for (size_t k = 0; all && transfers(c) && k < ROUNDS; k++)
        if (rounds[k].bytes)
            all[count + (size_t)own_host * ROUNDS + k] = (uint32_t)hki_max(
                rounds[k].bytes / rounds[k].own_us, 1);
    if (all) all[count + shared + own_host] = (uint32_t)p->shared_mb_per_s;
    const hk_status status = all ? hki_comm_collective(c, HKI_ALL_REDUCE, all + count, all, count,
                                                       HK_U32, HK_MAX)
                                 : HK_NO_MEMORY;
    for (uint32_t host = 0; !status && host < hosts; host++) {
        uint32_t rate = all[shared + host];
        for (uint32_t k = 0; k < rounds_of(c->layout); k++) {
            const uint32_t sent = all[partner(c->layout, host, 1 << k) * ROUNDS + k],
                           received = all[host * ROUNDS + k];
            rate = (uint32_t)hki_max(rate, is_distant ? hki_min(sent, received)
                                                      : hki_max(sent, received));
        }
        all[count + host] = rate;
        least = (uint32_t)hki_min(least, rate);
        best = (uint32_t)hki_max(best, rate);
    }
    /* Plans by rate assume one switch, and would send more over an uplink. */
    const bool has_uplinks = !status && !c->layout->sites && !is_distant &&
                             has_crossed_uplink(c->layout, rounds, all, all + count);
    if (!status) *own = all[count + own_host];
    if (has_uplinks || (!*own && c->layout->sites)) *own = best; /* or it is alone in its site */
    hki_free(all);
    *differ = !status && !is_distant && !c->layout->sites && !has_uplinks &&
              hki_link_is_slower(least, best);
    return status;
}

hki_link_facts hki_link_probe(hk_comm *c)
{
    hki_link_facts result = {0};
    probe p = {.comm = c, .end_us = hki_now_us() + PROBE_US, .distance = 1};
    timing rounds[ROUNDS] = {0};
    if (c->layout->latency_ns >= HKI_DISTANT_NS) {
        rounds[0] = measure_distant(&p);
    } else {
        use_streams(&p, 1);
        rounds[0] = measure(&p, FIRST_BYTES);
        result.streams = choose_streams(&p, &rounds[0]);
        use_streams(&p, result.streams);
    }
    bool differ;
    hk_status status = exchange_rates(&p, rounds, &result.mb_per_s, &differ);
    for (uint32_t k = 1; differ && k < rounds_of(c->layout); k++) {
        p.distance = 1U << k;
        rounds[k] = measure(&p, FIRST_BYTES);
    }
    if (differ) status = exchange_rates(&p, rounds, &result.mb_per_s, &differ);
    if (differ) p.shared_mb_per_s = 0; /* some drivers update their counters in steps */
    for (int k = 0; differ && k < ROUNDS; k++) {
        p.distance = 1U << k;
        for (timing *t = &rounds[k];
             t->bytes && t->bytes < CONFIRM_BYTES && t->longest_us < CONFIRM_US;)
            *t = transfer(&p, hki_min(2 * t->bytes, CONFIRM_BYTES));
    }
    if (differ) status = exchange_rates(&p, rounds, &result.mb_per_s, &differ);
    hki_free(p.buffer);
    return status ? (hki_link_facts){0} : result;
}

bool hki_link_share(hk_comm *c, hki_link_facts own, hki_link_facts *of_host)
{
    const uint32_t hosts = c->layout->hosts;
    hki_link_facts *mine = hki_alloc(hosts * sizeof *mine);
    if (!mine) return false;
    mine[c->layout->host[c->routes.shape.rank]] = own;
    const hk_status status = hki_comm_collective(c, HKI_ALL_REDUCE, mine, of_host,
                                                 2 * (size_t)hosts, HK_U32, HK_MAX);
    hki_free(mine);
    for (uint32_t h = 0; h < hosts; h++)
        of_host[h].streams = (uint32_t)hki_min(of_host[h].streams, HKI_SOCKETS);
    return !status;
}
