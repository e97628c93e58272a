/* SPDX-License-Identifier: Apache-2.0 */
#include "comm/job_log.h"

#include "base/wire.h"

static const char *site_name(const hki_peer *peer, char out[16])
{
    snprintf(out, 16, "#%u", peer->site);
    return *peer->site_name ? peer->site_name : out;
}

static void log_sites(const hk_comm *comm, hk_flight_log *log)
{
    const hki_routes *routes = &comm->routes;
    hki_writer out = {log->sites, sizeof log->sites, 0};
    char number[16];
    *log->sites = *log->site = 0;
    for (uint32_t r = 0; r < routes->shape.ranks; r++) {
        const hki_peer *peer = routes->peers[r];
        if (!*peer->site_name && !comm->layout->sites) continue;
        const char *name = site_name(peer, number);
        if (r == routes->shape.rank) hki_put_text((uint8_t *)log->site, name, sizeof log->site);
        uint32_t k = r;
        while (k && routes->peers[k - 1]->site != peer->site)
            k--;
        if (!k) hki_append(&out, "%s%s", *log->sites ? ", " : "", name);
    }
}

void hki_comm_log_members(const hk_comm *comm, hk_flight_event_kind kind, const char *change)
{
    hki_flight_record *record = comm->engine->recorder.record;
    hk_flight_log *log = &record->context.log;
    const uint32_t ranks = comm->routes.shape.ranks, hosts = comm->layout->hosts;
    const uint32_t key = kind == HK_FLIGHT_START      ? 0
                         : kind == HK_FLIGHT_RECOVERY ? ++log->events.recoveries
                                                      : (uint32_t)(comm->routes.shape.uid >> 32);
    log->events.most_ranks = hki_max(log->events.most_ranks, ranks);
    log_sites(comm, log);
    hki_job_log_add(record, kind, key, 0, "%u rank%s on %u host%s%s", ranks, ranks > 1 ? "s" : "",
                    hosts, hosts > 1 ? "s" : "", change);
}
