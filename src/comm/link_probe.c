/* SPDX-License-Identifier: Apache-2.0
 *
 * In round k, all hosts h send to host h + 2^k at the same time, with sizes that double until a
 * transfer is long enough to time. A host's rate is the best of its rounds, so one slow partner
 * does not count against it. Round 0 also chooses the number of streams for the whole job. It is
 * the only one if it finds equal rates.
 *
 * On a busy host, a scheduling delay is as long as a transfer. So rates that differ enough to
 * change the plans are measured again, with longer transfers. A round that does not finish by the
 * probe's end counts as not measured. */
#include "comm/link_probe.h"

#include "comm/lifecycle.h"

enum {
    ROUNDS = 12,
    FIRST_BYTES = 4 << 10, /* on a very slow link, MIN_BYTES take seconds */
    MIN_BYTES = 64 << 10,
    MAX_BYTES = 64 << 20,
    VERY_SLOW_US = 300000,
    ENOUGH_US = 10000,    /* for the fastest host */
    TOO_LONG_US = 100000, /* for the slowest */
    CONFIRM_US = 200000,  /* for the slowest, if the rates differ */
    FIRST_STREAMS = 4,    /* the gain of two is too close to noise */
    SAMPLES = 3           /* of a rate that seems too low, since noise only lowers rates */
};

typedef struct probe {
    hk_comm *comm;
    uint64_t end_us; /* no transfer starts after it */
    int distance;    /* to the host that this one sends to */
    uint8_t *buffer; /* zeros to send, then room to receive */
    size_t capacity; /* of each half */
} probe;

/* All zeros after a failure or the end. All but `own_us` are equal on all hosts. */
typedef struct timing {
    size_t bytes;
    uint64_t own_us, shortest_us, longest_us;
} timing;

/* Returns the time until the data has arrived here, or 0 after a failure. */
static uint64_t send_and_receive(const probe *p, size_t bytes)
{
    hk_comm *c = p->comm;
    const int hosts = (int)c->routes.shape.ranks, me = (int)c->routes.shape.rank;
    hk_request *sent = NULL;
    hki_signature send = {.op = HKI_SEND,
                          .dtype = HK_U8,
                          .redop = HKI_NO_REDUCTION,
                          .root = (me + p->distance) % hosts,
                          .count = bytes};
    hki_signature recv = send;
    recv.op = HKI_RECV;
    recv.root = (me + hosts - p->distance) % hosts;
    const uint64_t begin = hki_now_ns();
    hki_lock_take(&c->engine->lock);
    bool ok = !hki_issue_p2p(c, &send, p->buffer, NULL, NULL, NULL, NULL, &sent) &&
              !hki_issue_p2p(c, &recv, NULL, p->buffer + p->capacity, NULL, NULL, NULL, NULL);
    const uint64_t ns = hki_now_ns() - begin; /* includes a round trip: the grant, and the data */
    const uint64_t us = (ns - hki_min(2 * (uint64_t)c->layout->latency_ns, ns / 2)) / 1000;
    if (sent) ok &= !hki_request_wait(&sent, UINT64_MAX);
    hki_lock_give(&c->engine->lock);
    return ok ? hki_max(us, 1) : 0;
}

static timing transfer(probe *p, size_t bytes)
{
    if (bytes > p->capacity) {
        hki_free(p->buffer);
        p->buffer = hki_alloc_unaligned(2 * bytes); /* pages that are only read need no memory */
        p->capacity = p->buffer ? bytes : 0;
        if (p->buffer) memset(p->buffer + bytes, 0, bytes);
    }
    uint64_t own[2] = {hki_now_us() < p->end_us ? p->capacity : 0}, least[2];
    /* This is also the barrier before the transfer. */
    if (hki_comm_collective(p->comm, HKI_ALL_REDUCE, own, least, 1, HK_U64, HK_MIN) || !least[0])
        return (timing){0};
    own[0] = send_and_receive(p, bytes);
    own[1] = UINT64_MAX - own[0];
    if (hki_comm_collective(p->comm, HKI_ALL_REDUCE, own, least, 2, HK_U64, HK_MIN) || !least[0])
        return (timing){0};
    return (timing){bytes, own[0], least[0], UINT64_MAX - least[1]};
}

static bool is_long_enough(timing t)
{
    if (t.bytes < MIN_BYTES) return t.longest_us >= VERY_SLOW_US;
    return t.shortest_us >= ENOUGH_US || t.longest_us >= TOO_LONG_US || t.bytes == MAX_BYTES;
}

/* Doubles the size, but aims only a little beyond the time that is enough. */
static size_t next_bytes(timing t)
{
    const size_t enough = t.bytes / 4 * (5 * ENOUGH_US / t.shortest_us);
    return hki_min(t.bytes < MIN_BYTES ? 2 * t.bytes : hki_min(2 * t.bytes, enough), MAX_BYTES);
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
    hki_lock_take(&p->comm->engine->lock);
    p->comm->routes.peers[p->comm->routes.shape.rank]->streams = streams;
    hki_lock_give(&p->comm->engine->lock);
}

/* Adds streams while the rate grows. Keeps a last doubling that does no harm: just enough streams
 * cannot make up for pauses between messages. `*best` is the timing of one stream, and becomes that
 * of the returned number. */
static uint32_t choose_streams(probe *p, timing *best)
{
    const double first_gain = 1.6, gain = 1.15, loss = 0.85;
    const timing single = *best;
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

/* Sets this host's rate from the rounds of all hosts, and whether the hosts' rates differ. */
static hk_status exchange_rates(hk_comm *c, const timing rounds[ROUNDS], uint32_t *own,
                                bool *differ)
{
    const int hosts = (int)c->routes.shape.ranks;
    uint32_t received[ROUNDS] = {0}, least = UINT32_MAX, best = 0;
    for (int k = 0; k < ROUNDS; k++)
        if (rounds[k].bytes) received[k] = (uint32_t)hki_max(rounds[k].bytes / rounds[k].own_us, 1);
    uint32_t *all = hki_alloc((size_t)hosts * sizeof received);
    const hk_status status = all ? hki_comm_collective(c, HKI_ALL_GATHER, received, all, ROUNDS,
                                                       HK_U32, NULL)
                                 : HK_NO_MEMORY;
    *own = 0;
    for (int host = 0; !status && host < hosts; host++) {
        uint32_t rate = 0;
        for (int k = 0; 1 << k < hosts && k < ROUNDS; k++) {
            const uint32_t sent = all[(host + (1 << k)) % hosts * ROUNDS + k];
            rate = (uint32_t)hki_max(rate, hki_max(all[host * ROUNDS + k], sent));
        }
        if (host == (int)c->routes.shape.rank) *own = rate;
        least = (uint32_t)hki_min(least, rate);
        best = (uint32_t)hki_max(best, rate);
    }
    hki_free(all);
    *differ = hki_link_is_slower(least, best);
    return status;
}

static hki_link_result run_rounds(hk_comm *c, uint64_t end_us)
{
    const int hosts = (int)c->routes.shape.ranks;
    hki_link_result result = {0};
    probe p = {.comm = c, .end_us = end_us, .distance = 1};
    timing rounds[ROUNDS] = {0};
    rounds[0] = measure(&p, FIRST_BYTES);
    result.streams = choose_streams(&p, &rounds[0]);
    use_streams(&p, result.streams);
    bool differ;
    hk_status status = exchange_rates(c, rounds, &result.mb_per_s, &differ);
    for (int k = 1; differ && 1 << k < hosts && k < ROUNDS; k++) {
        p.distance = 1 << k;
        rounds[k] = measure(&p, FIRST_BYTES);
    }
    if (differ) status = exchange_rates(c, rounds, &result.mb_per_s, &differ);
    for (int k = 0; differ && k < ROUNDS; k++) {
        p.distance = 1 << k;
        for (timing *t = &rounds[k];
             t->bytes && t->bytes < MAX_BYTES && t->longest_us < CONFIRM_US;)
            *t = transfer(&p, hki_min(2 * t->bytes, MAX_BYTES));
    }
    if (differ) status = exchange_rates(c, rounds, &result.mb_per_s, &differ);
    hki_free(p.buffer);
    if (status) result.streams = 0;
    result.timed_out = status == HK_TIMEOUT;
    return result;
}

hki_link_result hki_link_probe(hk_comm *comm, uint32_t attempt, uint64_t timeout_us,
                               uint64_t end_us)
{
    const hki_layout *l = comm->layout;
    const uint32_t me = comm->routes.shape.rank;
    hki_link_result result = {0};
    hk_comm *c = NULL;
    if (l->member[l->first[l->host[me]]] != me) return result;
    int *first = hki_alloc(l->hosts * sizeof *first);
    for (uint32_t h = 0; first && h < l->hosts; h++)
        first[h] = (int)l->member[l->first[h]];
    hki_settings settings = comm->settings;
    settings.unrecorded = true;
    settings.stall_us = HKI_NO_LIMIT_US; /* a warning would name calls that the user never made */
    settings.lossless = HKI_LOSSLESS_OFF;
    settings.timeout_us = timeout_us;
    /* No split or group has this uid. */
    const uint64_t uid = hki_mix(comm->routes.shape.uid, UINT64_MAX - attempt);
    if (first && !hki_comm_derive(comm, &settings, first, l->hosts, uid, &c)) {
        hki_comm_abort_with(c, comm->failure.parent_aborted);
        c->tasks.p2p.in_flight_bytes = 0; /* no data may arrive before its receiver times it */
        result = run_rounds(c, end_us);
        if (result.streams)
            hki_comm_destroy(c);
        else
            hki_comm_discard(c); /* does not wait for unreachable hosts */
    }
    hki_free(first);
    return result;
}
