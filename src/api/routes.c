/* SPDX-License-Identifier: Apache-2.0
 * The functions of unstable/routes.h. */
#include "comm/comm.h"
#include "control/remote.h"

#include <hocket/unstable/routes.h>

HK_API void hk_tool_routes_read(hk_comm *comm, hk_tool_routes *out)
{
    const hki_routes *routes = &comm->routes;
    const hki_peer *self = routes->peers[routes->shape.rank];
    const hki_job *job = comm->peer_block->job;
    *out = (hk_tool_routes){.link_mb_per_s = self->link,
                            .round_trip_us = self->round_trip_us,
                            .has_high_latency = routes->shape.latency_ns != 0,
                            .is_loopback = !job || job->here,
                            .sums_span_hosts = (comm->model ? comm->model : comm->layout)->hosts >
                                               1};
    for (uint32_t r = 0; r < routes->shape.ranks; r++)
        out->shared_ranks += hki_routes_local(routes, r);
    if (!routes->remote) return;
    hki_lock_take(&comm->engine->lock);
    const hki_tcp_comm *tcp = &hki_remote_of(routes->remote)->tcp;
    for (const hki_link *l = tcp->tcp->links; l && !*out->address; l = l->next)
        if (l->comm == tcp && l->state == HKI_UP &&
            routes->peers[l->peer]->machine != self->machine)
            hki_tcp_ends(l->fd, out->address, (char[64]){0});
    hki_lock_give(&comm->engine->lock);
}
