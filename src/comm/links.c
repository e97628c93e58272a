/* SPDX-License-Identifier: Apache-2.0
 *
 * One rank of each host takes part. In round k host h sends to host h + 2^k and receives from host
 * h - 2^k, all at the same time, more and more until it takes long enough to tell the rate. The
 * rate of a host is the best of its rounds, so one slow partner does not count against it. */
#include "comm/links.h"

#include "comm/lifecycle.h"
#include "comm/tuned.h"
#include "diag/log.h"

enum {
    ROUNDS = 12,
    PROBE = 4 << 10, /* bytes of the first transfer. On a very slow link, LEAST takes seconds */
    LEAST = 64 << 10,
    MOST = 64 << 20,
    VERY_SLOW_US = 300000,
    ENOUGH_US = 10000,   /* for the fastest host */
    TOO_LONG_US = 100000 /* for the slowest */
};

/* Instead of a rate in MB/s, when ranks say what they know. */
enum { UNKNOWN = 0, OFF = UINT32_MAX };

/* ---- Measuring */

/* Sends to one host while it receives from another. 0: a failure. */
static uint64_t transfer(hk_comm *c, int to, int from, uint8_t *buffer, size_t bytes)
{
    hk_request *sent = NULL;
    hki_signature send = {.op = HKI_SEND,
                          .dtype = HK_U8,
                          .redop = HKI_NO_REDUCTION,
                          .root = to,
                          .count = bytes};
    hki_signature recv = send;
    recv.op = HKI_RECV;
    recv.root = from;
    if (hki_comm_collective(c, HKI_BARRIER, NULL, NULL, 0, 0, NULL)) return 0;
    const uint64_t begin = hki_now_ns();
    hki_lock_take(&c->engine->lock);
    bool ok = !hki_issue_p2p(c, &send, buffer, NULL, NULL, NULL, NULL, &sent) &&
              !hki_issue_p2p(c, &recv, NULL, buffer + bytes, NULL, NULL, NULL, NULL);
    const uint64_t us = (hki_now_ns() - begin) / 1000;
    if (sent) ok &= !hki_request_wait(&sent, UINT64_MAX); /* the buffer is the caller's again */
    hki_lock_give(&c->engine->lock);
    return ok ? hki_max(us, 1) : 0;
}

/* MB/s at which data comes from that host; 0: a failure, which all hosts see. The longest transfer
 * is done twice, and the second time counts: many links let a burst pass faster than they are. */
static uint32_t measure_round(hk_comm *c, int to, int from)
{
    bool connected = false, again = false; /* the first transfer takes longer */
    for (size_t bytes = PROBE;;) {
        uint8_t *buffer = hki_alloc(2 * bytes);
        const uint64_t us = buffer ? transfer(c, to, from, buffer, bytes) : 0;
        hki_free(buffer);
        /* The least time, and the longest as the least of what is left of it. */
        uint64_t own[2] = {us, UINT64_MAX - us}, ends[2];
        if (hki_comm_collective(c, HKI_ALL_REDUCE, own, ends, 2, HK_U64, HK_MIN) || !ends[0])
            return 0;
        if (again) return (uint32_t)hki_max(bytes / hki_max(us, 1), 1);
        const uint64_t longest = UINT64_MAX - ends[1];
        const bool enough = ends[0] >= ENOUGH_US || longest >= TOO_LONG_US || bytes == MOST;
        again = connected && (bytes < LEAST ? longest >= VERY_SLOW_US : enough);
        if (connected && !again) bytes *= 2;
        connected = true;
    }
}

/* The rate of this host's link in MB/s; 0: not known. */
static uint32_t measure(hk_comm *c)
{
    const int hosts = (int)c->routes.shape.ranks, me = (int)c->routes.shape.rank;
    uint32_t mine[ROUNDS] = {0}, best = 0;
    for (int k = 0; 1 << k < hosts && k < ROUNDS; k++)
        mine[k] = measure_round(c, (me + (1 << k)) % hosts, (me + hosts - (1 << k)) % hosts);
    uint32_t *all = hki_alloc((size_t)hosts * sizeof mine);
    if (all && !hki_comm_collective(c, HKI_ALL_GATHER, mine, all, ROUNDS, HK_U32, NULL))
        for (int k = 0; 1 << k < hosts && k < ROUNDS; k++) {
            const uint32_t sent = all[(me + (1 << k)) % hosts * ROUNDS + k];
            best = (uint32_t)hki_max(best, hki_max(mine[k], sent));
        }
    hki_free(all);
    return best;
}

/* The same for every rank; those that are not the first of their host have no part in it. */
static uint32_t measure_hosts(hk_comm *comm)
{
    const hki_layout *l = comm->layout;
    const uint32_t me = comm->routes.shape.rank;
    uint32_t rate = UNKNOWN;
    hk_comm *c = NULL;
    if (l->member[l->first[l->host[me]]] != me) return UNKNOWN;
    int *first = hki_alloc(l->hosts * sizeof *first);
    for (uint32_t h = 0; first && h < l->hosts; h++)
        first[h] = (int)l->member[l->first[h]];
    hki_settings settings = comm->settings;
    settings.unrecorded = true;
    settings.timeout_us = settings.init_timeout_us;
    const uint64_t uid = hki_mix(comm->routes.shape.uid, UINT64_MAX); /* no split or group has it */
    if (first && !hki_comm_derive(comm, &settings, first, l->hosts, uid, &c)) {
        hki_comm_abort_with(c, comm->failure.parent_aborted);
        rate = measure(c);
        hki_comm_destroy(c);
    }
    hki_free(first);
    return rate;
}

/* ---- All together */

/* Several hosts, and no two of them on one machine? Only then are there links. */
static bool has_links(const hk_comm *comm)
{
    const hki_layout *l = comm->layout;
    hki_peer *const *peers = comm->routes.peers;
    for (uint32_t h = 1; h < l->hosts; h++)
        for (uint32_t k = 0; k < h; k++)
            if (peers[l->member[l->first[h]]]->machine == peers[l->member[l->first[k]]]->machine)
                return false;
    return l->hosts > 1;
}

/* Takes the rates over, if there is one for each host. */
static bool take_rates(hk_comm *comm, const uint32_t *rate)
{
    const hki_layout *l = comm->layout;
    for (uint32_t h = 0; h < l->hosts; h++)
        if (rate[l->member[l->first[h]]] == UNKNOWN) return false;
    for (uint32_t r = 0; r < l->ranks; r++) {
        hki_peer *p = comm->routes.peers[r];
        p->link = rate[l->member[l->first[l->host[r]]]];
        if (comm->routes.shape.rank == 0)
            HKI_LOG(INFO, TUNING, 0, "rank %u is on %s, whose link has %u MB/s", r, p->host,
                    p->link);
    }
    return true;
}

/* What this rank says of its host: how fast its link is. */
static uint32_t own_rate(const hk_comm *comm, const char *tune)
{
    const hki_layout *l = comm->layout;
    const uint32_t me = comm->routes.shape.rank;
    if (hki_is_off(hki_env("HOCKET_TUNE"))) return OFF;
    if (!tune || l->member[l->first[l->host[me]]] != me) return UNKNOWN;
    return hki_tuned_load_rate(tune, comm->routes.peers[me]->host);
}

/* Takes the choices over if every rank has the same, or frees them: ranks must not choose
 * differently. all[]: what each has said. */
static void take_choices(hk_comm *comm, hki_tuned *t, const uint32_t *all)
{
    const uint32_t ranks = comm->routes.shape.ranks;
    uint32_t same = 0;
    while (same < ranks && all[same] == all[0])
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

/* Exchanges the rates and latencies that the ranks' devices state, instead of measuring. all[] has
 * what the ranks said of HOCKET_TUNE. */
static hk_status exchange_nominal(hk_comm *comm, hki_handshake *h, uint32_t *all,
                                  char text[HKI_RENDEZVOUS_TEXT])
{
    for (uint32_t r = 0; r < h->ranks; r++)
        if (all[r] == OFF) return HK_OK;
    hk_status status = hki_peers_ready(h, h->transport_end->mb_per_s, all, text);
    if (status || !take_rates(comm, all)) return status;
    status = hki_peers_ready(h, h->transport_end->latency_ns, all, text);
    for (uint32_t r = 0; !status && r < h->ranks; r++)
        comm->routes.peers[r]->latency_ns = all[r];
    return status;
}

hk_status hki_links_find(hk_comm *comm, hki_handshake *h, char text[HKI_RENDEZVOUS_TEXT])
{
    const char *tune = hki_env_path("HOCKET_TUNE");
    const bool local = comm->layout->hosts == 1;
    uint32_t *all = hki_alloc(h->ranks * sizeof *all);
    if (!all) return hki_no_memory(text);
    hki_tuned *tuned = local && h->ranks > 1 ? hki_tuned_load(h->rank == 0) : NULL;
    uint32_t mine = local ? hki_tuned_mark(tuned) : own_rate(comm, tune);
    hk_status status = hki_peers_ready(h, mine, all, text);
    if (local && !status)
        take_choices(comm, tuned, all);
    else
        hki_free(tuned);
    const bool nominal = h->transport_end && h->transport_end->latency_ns;
    if (!status && nominal) status = exchange_nominal(comm, h, all, text);
    bool measures = !status && !nominal && has_links(comm);
    for (uint32_t r = 0; r < h->ranks; r++)
        measures = measures && all[r] != OFF;
    if (measures && !take_rates(comm, all)) {
        const uint64_t begin_us = hki_now_us();
        const uint32_t measured = measure_hosts(comm);
        if (measured != UNKNOWN) h->deadline_us += hki_now_us() - begin_us;
        if (mine == UNKNOWN) mine = measured;
        status = hki_peers_ready(h, mine, all, text);
        if (!status && take_rates(comm, all) && tune && h->rank == 0)
            hki_tuned_save_rates(tune, comm);
    }
    hki_free(all);
    const bool learned = !status && comm->routes.peers[h->rank]->link;
    if (learned && !hki_comm_know_hosts(comm)) status = hki_no_memory(text);
    if (!status) hki_wire_log(comm);
    return status;
}
