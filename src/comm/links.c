/* SPDX-License-Identifier: Apache-2.0 */
#include "comm/links.h"

#include "comm/lifecycle.h"
#include "comm/link_check.h"
#include "comm/link_probe.h"
#include "comm/tuned.h"
#include "diag/log.h"
#include "diag/path_verdict.h"

#define MIN_PROBE_US 10000000 /* timeout of the probe, if the init timeout allows it */
#define MAX_GRACE_US 500000   /* for the other hosts' probes to time out too */
#define EARLY_STREAMS 12      /* of a rank and channel */

/* Instead of a rate in MB/s, when ranks say what they know. */
enum { UNKNOWN = 0, OFF = UINT32_MAX };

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

/* A connection takes three round trips, so a small job opens them while it probes. */
static void connect_early(hk_comm *comm)
{
    const hki_routes *routes = &comm->routes;
    const uint32_t streams = (uint32_t)hki_min(routes->shape.sockets,
                                               EARLY_STREAMS / (routes->shape.ranks - 1));
    hki_lock_take(&comm->engine->lock);
    for (uint32_t r = 0; r < routes->shape.ranks; r++)
        for (uint32_t c = 0; c < routes->shape.channels && !hki_routes_local(routes, r); c++)
            hki_control_dial(routes->remote, r, c, streams);
    hki_lock_give(&comm->engine->lock);
}

/* Probes the links, and gathers the results of all ranks. */
static hk_status probe_once(hk_comm *comm, hki_handshake *h, bool streams, uint32_t attempt,
                            hki_link_result *results, bool *timed_out, char text[HKI_LINKS_TEXT])
{
    const uint64_t begin_us = hki_now_us();
    const uint64_t least_us = hki_min(comm->settings.init_timeout_us, MIN_PROBE_US);
    h->deadline_us = hki_max(h->deadline_us, begin_us + least_us);
    /* It must time out before the ranks that wait for its result do. */
    const uint64_t quarter_us = (h->deadline_us - begin_us) / 4;
    /* And it must end before they do, however many transfers a busy host or a slow link needs. */
    const uint64_t end_us = begin_us + least_us / 4 * 3;
    const hki_link_result own = streams ? hki_stream_probe(comm, 3 * quarter_us)
                                        : hki_link_probe(comm, attempt, 3 * quarter_us, end_us);
    if (streams ? own.mb_per_s : own.streams) h->deadline_us += hki_now_us() - begin_us;
    /* The grace period is short, because the ranks that do not probe keep their deadline. */
    const uint64_t grace_us = hki_min(quarter_us, MAX_GRACE_US);
    if (own.timed_out) h->deadline_us = hki_max(h->deadline_us, hki_now_us() + grace_us);
    const hk_status status = hki_peers_all_gather(h, &own, results, sizeof own, text);
    *timed_out = false;
    for (uint32_t r = 0; !status && r < h->ranks; r++)
        *timed_out |= results[r].timed_out != 0;
    if (!*timed_out) return status;
    /* A host that can send but no longer receive misses this round, whose error names it. */
    h->deadline_us = hki_now_us() + quarter_us;
    return hki_peers_all_gather(h, &own, results, sizeof own, text);
}

/* Probes the links, and fills in the rates of all[] that are unknown. */
static hk_status probe_links(hk_comm *comm, hki_handshake *h, bool streams, uint32_t *all,
                             char text[HKI_LINKS_TEXT])
{
    hki_link_result *results = hki_alloc(h->ranks * sizeof *results);
    if (!results) return hki_no_memory(text);
    bool timed_out;
    if (streams) connect_early(comm);
    hk_status status = probe_once(comm, h, streams, 0, results, &timed_out, text);
    /* TCP's backoff can stall a connection for long after an outage, so try new connections. */
    if (!status && timed_out && !streams)
        status = probe_once(comm, h, streams, 1, results, &timed_out, text);
    hki_lock_take(&comm->engine->lock);
    for (uint32_t r = 0; !status && r < h->ranks; r++) {
        const hki_layout *l = comm->layout;
        const uint32_t next = l->member[l->first[(l->host[r] + 1) % l->hosts]];
        if (all[r] == UNKNOWN) all[r] = results[r].mb_per_s;
        /* The rates that releases up to 0.6 have stored for such links are wrong. */
        if (streams) all[r] = hki_stream_probe_rate(l, results, l->host[r]);
        comm->routes.peers[r]->streams = (uint32_t)hki_min(results[streams ? next : 0].streams,
                                                           HKI_SOCKETS);
        if (!results[r].timed_out) continue;
        status = HK_BOOT;
        snprintf(text, HKI_LINKS_TEXT,
                 "the link probe timed out on rank %u (host %.60s), although the hosts can "
                 "connect. Check that all interfaces on the path have the same MTU, or run `hocket "
                 "doctor`. On a very slow link, raise HOCKET_INIT_TIMEOUT or set HOCKET_TUNE=off",
                 r, comm->routes.peers[r]->host);
        hk_path_verdict v;
        if (hki_path_verdict(&comm->engine->recorder, &v) && v.fault == HK_PATH_MTU)
            hki_append(&(hki_writer){text, HKI_LINKS_TEXT, 0}, "the link probe timed out. %s. %s",
                       v.summary, v.remedy);
    }
    hki_lock_give(&comm->engine->lock);
    hki_free(results);
    return status;
}

hk_status hki_links_find(hk_comm *comm, hki_handshake *h, bool check, char text[HKI_LINKS_TEXT])
{
    const char *tune = hki_env_path("HOCKET_TUNE");
    const bool local = comm->layout->hosts == 1;
    uint32_t *all = hki_alloc(h->ranks * sizeof *all);
    if (!all) return hki_no_memory(text);
    hki_tuned *tuned = local && h->ranks > 1 ? hki_tuned_load(h->rank == 0) : NULL;
    uint32_t mine = local ? hki_tuned_mark(tuned) : own_rate(comm, tune);
    hki_link_check_begin(comm);
    hk_status status = hki_peers_ready(h, mine, all, text);
    if (local && !status)
        take_choices(comm, tuned, all);
    else
        hki_free(tuned);
    const bool nominal = h->transport_end && h->transport_end->latency_ns;
    bool measures = !status && !nominal && has_links(comm);
    for (uint32_t r = 0; r < h->ranks; r++)
        measures = measures && all[r] != OFF;
    if (!status) status = hki_link_check(comm, h, check || measures, measures, text);
    if (!status && nominal) status = exchange_nominal(comm, h, all, text);
    if (!status && h->rank == 0 && hki_layout_has_high_latency(comm->layout))
        HKI_LOG(INFO, TUNING, 0, "high latency: the round trip is %.1f ms",
                comm->layout->latency_ns / 5e5);
    const bool is_distant = comm->layout->latency_ns >= HKI_STREAM_PROBE_NS;
    if (!status && measures && (is_distant || !take_rates(comm, all))) {
        status = probe_links(comm, h, is_distant, all, text);
        /* The file has no place for streams, so such links are probed every time. */
        if (!status && take_rates(comm, all) && tune && h->rank == 0 &&
            comm->routes.peers[0]->streams == 1)
            hki_tuned_save_rates(tune, comm);
    }
    hki_free(all);
    const bool learned = !status && (measures || comm->routes.peers[h->rank]->link);
    hki_lock_take(&comm->engine->lock);
    if (learned && !hki_comm_know_hosts(comm)) status = hki_no_memory(text);
    hki_lock_give(&comm->engine->lock);
    const uint32_t streams = hki_streams(&comm->routes.shape, comm->routes.peers);
    if (!status && measures && streams && h->rank == 0)
        HKI_LOG(INFO, TUNING, 0, "TCP streams per peer: %u", streams);
    if (!status) hki_wire_log(comm);
    return status;
}
