/* SPDX-License-Identifier: Apache-2.0
 *
 * Ranks alternate between waiting for their connections and exchanging their states over the
 * bootstrap connections. So a rank that is stopped or has exited is reported as such.
 *
 * Each host dials every rank of the other hosts. If one cannot be reached, the ranks of its host
 * are asked to open reverse connections to the ranks of the dialing host. */
#include "comm/link_check.h"

#include "base/wire.h"
#include "comm/latency.h"
#include "comm/link_probe.h"
#include "diag/log.h"

#include <stdio.h>

enum {
    ROUND_US = 200000,
    /* Counted in rounds, because an outage also stops those. */
    DIRECT_ROUNDS = 2,   /* before a silent host is asked to connect back */
    REVERSE_ROUNDS = 24, /* for that, where the check need not wait for its deadline */
    WARN_ROUNDS = HKI_RENDEZVOUS_TELL_US / ROUND_US,
    ROUND_DIALS = 32 /* unfinished at a time, and more in each round: half an accept queue */
};

enum { CONNECTED = 0, PENDING = 1, GIVES_UP = 2 }; /* bits of a rank's state */

typedef struct link_check {
    hk_comm *comm;
    bool measures, is_required;
    uint8_t *blocked;                /* a bit for each host that this one has asked, or will */
    uint32_t rounds, reverse_rounds; /* the latter since a rank last asked */
    uint32_t pending;                /* connections */
    uint32_t unconnected;            /* a rank, or UINT32_MAX */
    bool refused;
    hki_link_report report;
} link_check;

static size_t set_bytes(const hki_layout *l) { return (l->hosts + 7) / 8; }
static bool has_host(const uint8_t *set, uint32_t host) { return set[host / 8] >> host % 8 & 1; }

/* The kernel times the connection, regardless of how busy the ranks are. */
static void note_round_trip(link_check *c, uint32_t rank, uint32_t step)
{
    hki_board *control = c->comm->routes.remote;
    c->report.us[step - 1] = control->ops->round_trip_us(control, rank);
    if (step > 1 || c->report.us[0] < HKI_STREAM_PROBE_NS / 500) return;
    /* The handshakes of the stream probe's connections overlap with this check. */
    hki_control_dial(control, rank, HKI_BULK_CHANNEL, HKI_HOST_STREAMS);
}

/* Only the connections that are timed stay open, which bounds those of a large job. `step` counts
 * the hosts from this one. */
static void dial(link_check *c, uint32_t rank, uint32_t step, bool is_timed)
{
    const hki_routes *routes = &c->comm->routes;
    const uint32_t host = c->comm->layout->host[rank];
    hki_board *control = routes->remote;
    if (routes->peers[rank]->machine == routes->peers[routes->shape.rank]->machine) return;
    if (c->pending >= ROUND_DIALS * (c->rounds + 1)) return;
    if (c->measures && is_timed) note_round_trip(c, rank, step);
    if (control->ops->connect(control, rank)) {
        if (!is_timed) hki_control_close(control, rank);
        return;
    }
    c->pending++;
    const bool refused = control->ops->has_ended(control, rank);
    if (!has_host(c->blocked, host) &&
        (refused || (c->rounds >= DIRECT_ROUNDS && hki_control_cannot_connect(control, rank)))) {
        c->blocked[host / 8] |= (uint8_t)(1 << host % 8);
        c->report.asks = true;
    }
    if (c->refused) return;
    c->refused = refused;
    if (c->refused || c->unconnected == UINT32_MAX) c->unconnected = rank;
}

/* The ranks of a host divide the other hosts' ranks among them, but each tries its own reverse
 * connections. Returns whether there is nothing more to wait for. */
static bool dial_all(void *arg)
{
    link_check *c = arg;
    const hki_layout *l = c->comm->layout;
    const uint32_t rank = c->comm->routes.shape.rank, host = l->host[rank];
    const uint32_t local_ranks = l->first[host + 1] - l->first[host];
    uint32_t local = 0;
    while (l->member[l->first[host] + local] != rank)
        local++;
    c->unconnected = UINT32_MAX;
    c->refused = false;
    c->pending = 0;
    for (uint32_t step = 1; step < l->hosts; step++) {
        const uint32_t other = (host + step) % l->hosts, n = l->first[other + 1] - l->first[other];
        const bool is_blocked = has_host(c->blocked, other);
        for (uint32_t i = is_blocked ? 0 : local; i < n; i += is_blocked ? 1 : local_ranks) {
            const bool is_timed = step == 1 ? i % local_ranks == local
                                            : step <= HKI_NEXT_HOSTS && i == local;
            dial(c, l->member[l->first[other] + i], step, is_timed);
        }
    }
    return c->report.asks || c->unconnected == UINT32_MAX;
}

/* Returns this rank's state, and writes a text if it is PENDING. */
static hki_link_report wait_for_links(link_check *c, uint64_t deadline_us,
                                      char text[HKI_LINKS_TEXT])
{
    hk_comm *comm = c->comm;
    const hki_routes *routes = &comm->routes;
    char why[HKI_DIAL_TEXT] = "its port (out of memory)";
    c->report.asks = false;
    hki_lock_take(&comm->engine->lock);
    hki_engine_wait(comm->engine, dial_all, c, hki_now_us() + ROUND_US);
    dial_all(c);
    const bool pending = c->unconnected != UINT32_MAX;
    if (pending) {
        routes->remote->ops->explain_unconnected(routes->remote, c->unconnected, why);
        snprintf(text, HKI_LINKS_TEXT,
                 "rank %u (host %.40s) cannot connect to rank %u (host %.40s) at %s",
                 routes->shape.rank, routes->peers[routes->shape.rank]->host, c->unconnected,
                 routes->peers[c->unconnected]->host, why);
    }
    hki_lock_give(&comm->engine->lock);
    const bool is_late = hki_now_us() + 3 * (uint64_t)ROUND_US > deadline_us;
    const bool is_final = c->reverse_rounds > REVERSE_ROUNDS && (c->refused || !c->is_required);
    c->report.state = (pending ? PENDING : CONNECTED) | (is_final || is_late ? GIVES_UP : 0);
    return c->report;
}

/* If a rank asks, all exchange their sets of blocked hosts, and connect back as asked. */
static hk_status serve_requests(link_check *c, hki_handshake *h, const hki_link_report *states,
                                char text[HKI_LINKS_TEXT])
{
    const hki_layout *l = c->comm->layout;
    const size_t bytes = set_bytes(l);
    bool asks = false;
    for (uint32_t r = 0; r < l->ranks; r++)
        asks |= states[r].asks != 0;
    c->rounds++;
    c->reverse_rounds = asks ? 1 : c->reverse_rounds + (c->reverse_rounds > 0);
    if (!asks) return HK_OK;
    uint8_t *sets = hki_alloc(l->ranks * bytes);
    if (!sets) return hki_no_memory(text);
    const hk_status status = hki_peers_all_gather(h, c->blocked, sets, bytes, text);
    hki_lock_take(&c->comm->engine->lock);
    for (uint32_t r = 0; !status && r < l->ranks; r++) {
        const uint32_t host = l->host[r], own = l->host[h->rank];
        for (size_t i = 0; host == own && i < bytes; i++)
            c->blocked[i] |= sets[r * bytes + i];
        if (host == own || !has_host(sets + r * bytes, own)) continue;
        for (uint32_t i = l->first[host]; i < l->first[host + 1]; i++)
            hki_control_connect_back(c->comm->routes.remote, l->member[i]);
    }
    hki_lock_give(&c->comm->engine->lock);
    hki_free(sets);
    return status;
}

/* Gives every rank the text of `reporter`, and records it. The bootstrap's addresses have worked.
 */
static hk_status share_error(hki_handshake *h, uint32_t reporter, const char *own,
                             char text[HKI_LINKS_TEXT])
{
    uint8_t packed[HKI_LINKS_TEXT], *all = hki_alloc(h->ranks * sizeof packed);
    if (!all) return hki_no_memory(text);
    hki_put_text(packed, own, sizeof packed);
    const hk_status status = hki_peers_all_gather(h, packed, all, sizeof packed, text);
    if (!status) hki_get_text(all + reporter * sizeof packed, text, sizeof packed);
    if (!status) hki_peers_note(h, "", "", text);
    hki_free(all);
    return status;
}

/* Returns the rank whose error to report, this one if it can, or h->ranks if all are connected. */
static uint32_t reporter_of(const hki_handshake *h, const hki_link_report *states, bool *gives_up)
{
    uint32_t reporter = h->ranks;
    for (uint32_t k = 0; k < h->ranks; k++) {
        const uint32_t r = (h->rank + k) % h->ranks;
        *gives_up |= (states[r].state & GIVES_UP) != 0;
        if ((states[r].state & PENDING) &&
            (reporter == h->ranks || states[r].state > states[reporter].state))
            reporter = r;
    }
    return reporter;
}

void hki_link_check_begin(hk_comm *comm)
{
    if (comm->peer_block->job->here) return;
    link_check c = {.comm = comm, .blocked = hki_alloc(set_bytes(comm->layout))};
    hki_lock_take(&comm->engine->lock);
    if (c.blocked) dial_all(&c);
    hki_lock_give(&comm->engine->lock);
    hki_free(c.blocked);
}

hk_status hki_link_check(hk_comm *comm, hki_handshake *h, bool is_required, bool measures,
                         char text[HKI_LINKS_TEXT])
{
    if (comm->peer_block->job->here) return HK_OK;
    hki_link_report *states = hki_alloc(h->ranks * sizeof *states);
    link_check c = {.comm = comm, .measures = measures, .is_required = is_required};
    c.blocked = hki_alloc(set_bytes(comm->layout));
    hk_status status = states && c.blocked ? HK_OK : hki_no_memory(text);
    while (!status) {
        char own[HKI_LINKS_TEXT] = "";
        bool gives_up = false;
        const hki_link_report report = wait_for_links(&c, h->deadline_us, own);
        /* A rank that arrived just in time must still be able to report. */
        if (report.state & GIVES_UP)
            h->deadline_us = hki_max(h->deadline_us, hki_now_us() + 5 * (uint64_t)ROUND_US);
        status = hki_peers_all_gather(h, &report, states, sizeof report, text);
        const uint32_t reporter = status ? h->ranks : reporter_of(h, states, &gives_up);
        if (reporter == h->ranks || (gives_up && !is_required)) break;
        const bool warns = is_required && c.rounds == WARN_ROUNDS;
        if (gives_up || warns) status = share_error(h, reporter, own, text);
        if (!status && !gives_up && warns && (*own || !h->rank))
            HKI_LOG(WARN, BOOTSTRAP, h->rank, "still trying: %s", text);
        if (!status) status = gives_up ? HK_BOOT : serve_requests(&c, h, states, text);
    }
    hki_lock_take(&comm->engine->lock);
    if (!status && measures && !(hki_latency_learn(comm, states) && hki_comm_know_hosts(comm)))
        status = hki_no_memory(text);
    hki_lock_give(&comm->engine->lock);
    hki_free(c.blocked);
    hki_free(states);
    return status;
}
