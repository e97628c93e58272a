/* SPDX-License-Identifier: Apache-2.0
 *
 * Ranks alternate between waiting for their connections and exchanging their states over the
 * bootstrap connections. So a rank that is stopped or has exited is reported as such.
 *
 * If a rank cannot connect to a host, the ranks of that host open reverse connections. */
#include "comm/link_check.h"

#include "base/wire.h"
#include "comm/latency.h"
#include "comm/link_probe.h"
#include "diag/log.h"

#include <stdio.h>

enum {
    ROUND_US = 200000,
    /* Counted in rounds, because an outage also stops those. */
    DIRECT_ROUNDS = 11,  /* before a silent host is asked for reverse connections */
    REVERSE_ROUNDS = 15, /* for them to come up, where the check need not wait for its deadline */
    /* That a rank dials beyond the next, which bounds a large job's connections. */
    MORE_HOSTS = HKI_NEXT_HOSTS - 1
};

enum { CONNECTED = 0, PENDING = 1, GIVES_UP = 2 }; /* bits of a rank's state */

typedef struct link_check {
    hk_comm *comm;
    bool measures, is_required;
    bool *is_blocked;                /* by host */
    uint32_t rounds, reverse_rounds; /* the latter since the last host was found to be blocked */
    uint32_t unconnected;            /* a rank, or UINT32_MAX */
    bool refused;
    hki_link_report report;
} link_check;

/* The kernel times the connection, regardless of how busy the ranks are. */
static void note_round_trip(link_check *c, uint32_t rank)
{
    const hki_layout *l = c->comm->layout;
    hki_board *control = c->comm->routes.remote;
    const uint32_t k = (l->host[rank] + l->hosts - l->host[c->comm->routes.shape.rank]) % l->hosts;
    if (!k || k > HKI_NEXT_HOSTS) return;
    c->report.us[k - 1] = control->ops->round_trip_us(control, rank);
    if (k > 1 || c->report.us[0] < HKI_STREAM_PROBE_NS / 500) return;
    /* The handshakes of the stream probe's connections overlap with this check. */
    hki_control_dial(control, rank, HKI_BULK_CHANNEL, HKI_HOST_STREAMS);
}

static void dial(link_check *c, uint32_t rank)
{
    const hki_routes *routes = &c->comm->routes;
    hki_board *control = routes->remote;
    if (routes->peers[rank]->machine == routes->peers[routes->shape.rank]->machine) return;
    if (c->measures) note_round_trip(c, rank);
    if (control->ops->connect(control, rank)) return;
    const bool refused = control->ops->has_ended(control, rank);
    if (!c->is_blocked[c->comm->layout->host[rank]] &&
        (refused || (c->rounds >= DIRECT_ROUNDS && hki_control_cannot_connect(control, rank))))
        c->report.blocked = rank + 1;
    if (c->refused) return;
    c->refused = refused;
    if (c->refused || c->unconnected == UINT32_MAX) c->unconnected = rank;
}

/* The ranks of a host together dial every rank of the next host, and one of each further host.
 * Returns whether there is nothing more to wait for. */
static bool dial_all(void *arg)
{
    link_check *c = arg;
    const hki_layout *l = c->comm->layout;
    const uint32_t rank = c->comm->routes.shape.rank, host = l->host[rank];
    const uint32_t local_ranks = l->first[host + 1] - l->first[host], next = (host + 1) % l->hosts;
    uint32_t local = 0;
    while (l->member[l->first[host] + local] != rank)
        local++;
    c->unconnected = UINT32_MAX;
    c->refused = false;
    c->report.blocked = 0;
    for (uint32_t i = l->first[next] + local; i < l->first[next + 1]; i += local_ranks)
        dial(c, l->member[i]);
    for (uint32_t k = 0, step = 2 + local; k < MORE_HOSTS && step < l->hosts; k++) {
        const uint32_t other = (host + step) % l->hosts;
        dial(c, l->member[l->first[other] + local % (l->first[other + 1] - l->first[other])]);
        step += local_ranks;
    }
    for (uint32_t r = 0; c->reverse_rounds && r < l->ranks; r++)
        if (c->is_blocked[l->host[r]]) dial(c, r);
    return c->report.blocked || c->unconnected == UINT32_MAX;
}

/* Returns this rank's state, and writes a text if it is PENDING. */
static hki_link_report wait_for_links(link_check *c, uint64_t deadline_us,
                                      char text[HKI_LINKS_TEXT])
{
    hk_comm *comm = c->comm;
    const hki_routes *routes = &comm->routes;
    char why[HKI_DIAL_TEXT] = "its port (out of memory)";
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

static void note_blocked_hosts(link_check *c, const hki_link_report *states)
{
    const hki_layout *l = c->comm->layout;
    c->rounds++;
    c->reverse_rounds += c->reverse_rounds > 0;
    for (const hki_link_report *s = states; s < states + l->ranks; s++) {
        if (!s->blocked || s->blocked > l->ranks) continue;
        c->is_blocked[l->host[s->blocked - 1]] = true;
        c->reverse_rounds = 1;
    }
    if (!c->is_blocked[l->host[c->comm->routes.shape.rank]]) return;
    hki_lock_take(&c->comm->engine->lock);
    hki_control_offer_connections(c->comm->routes.remote);
    hki_lock_give(&c->comm->engine->lock);
}

/* Gives every rank the text of `reporter`. */
static hk_status share_error(hki_handshake *h, uint32_t reporter, const char *own,
                             char text[HKI_LINKS_TEXT])
{
    uint8_t packed[HKI_LINKS_TEXT], *all = hki_alloc(h->ranks * sizeof packed);
    if (!all) return hki_no_memory(text);
    hki_put_text(packed, own, sizeof packed);
    const hk_status status = hki_peers_all_gather(h, packed, all, sizeof packed, text);
    if (!status) hki_get_text(all + reporter * sizeof packed, text, sizeof packed);
    hki_free(all);
    return status ? status : HK_BOOT;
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
    link_check c = {.comm = comm, .is_blocked = hki_alloc(comm->layout->hosts)};
    hki_lock_take(&comm->engine->lock);
    if (c.is_blocked) dial_all(&c);
    hki_lock_give(&comm->engine->lock);
    hki_free(c.is_blocked);
}

hk_status hki_link_check(hk_comm *comm, hki_handshake *h, bool is_required, bool measures,
                         char text[HKI_LINKS_TEXT])
{
    if (comm->peer_block->job->here) return HK_OK;
    hki_link_report *states = hki_alloc(h->ranks * sizeof *states);
    link_check c = {.comm = comm, .measures = measures, .is_required = is_required};
    c.is_blocked = hki_alloc(comm->layout->hosts);
    hk_status status = states && c.is_blocked ? HK_OK : hki_no_memory(text);
    for (uint64_t warn_us = hki_now_us() + HKI_RENDEZVOUS_TELL_US; !status;) {
        char own[HKI_LINKS_TEXT] = "";
        bool gives_up = false;
        const hki_link_report report = wait_for_links(&c, h->deadline_us, own);
        /* A rank that arrived just in time must still be able to report. */
        if (report.state & GIVES_UP)
            h->deadline_us = hki_max(h->deadline_us, hki_now_us() + 5 * (uint64_t)ROUND_US);
        status = hki_peers_all_gather(h, &report, states, sizeof report, text);
        const uint32_t reporter = status ? h->ranks : reporter_of(h, states, &gives_up);
        if (reporter == h->ranks || (gives_up && !is_required)) break;
        note_blocked_hosts(&c, states);
        if (gives_up) {
            status = share_error(h, reporter, own, text);
        } else if (*own && is_required && hki_now_us() > warn_us) {
            HKI_LOG(WARN, BOOTSTRAP, h->rank, "still trying: %s", own);
            warn_us = UINT64_MAX;
        }
    }
    hki_lock_take(&comm->engine->lock);
    if (!status && measures && !(hki_latency_learn(comm, states) && hki_comm_know_hosts(comm)))
        status = hki_no_memory(text);
    hki_lock_give(&comm->engine->lock);
    hki_free(c.is_blocked);
    hki_free(states);
    return status;
}
