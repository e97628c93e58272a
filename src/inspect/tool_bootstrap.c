/* SPDX-License-Identifier: Apache-2.0
 * Lets bindings steer a bootstrap, and read a communicator's routes. */
#include "bootstrap/rendezvous.h"
#include "comm/lifecycle.h"
#include "comm/link_model.h"
#include "control/remote.h"

#include <errno.h>
#include <hocket/unstable/bootstrap.h>

HK_API int hk_tool_connect_back_listen(const hk_id *id, uint32_t rank, hk_id *address)
{
    return hki_id_listen_back(id, rank, address);
}

HK_API void hk_tool_connect_back_add(const hk_id *id, uint32_t rank, const hk_id *address)
{
    hki_id_add_back(id, rank, address);
}

HK_API hk_status hk_tool_id_create_local(hk_id *id)
{
    const int r = hki_id_create_for(id, true);
    if (r >= 0) return HK_OK;
    return hki_error(NULL, r == -ENOMEM ? HK_NO_MEMORY : HK_SYSTEM,
                     "cannot listen on a local socket: %s", strerror(-r));
}

HK_API hk_status hk_tool_set_parent(hk_comm *comm, hk_comm *parent, const int *ranks)
{
    uint32_t members[comm->layout->ranks];
    for (uint32_t i = 0; parent && i < comm->layout->ranks; i++)
        members[i] = (uint32_t)(parent->routes.peers[ranks[i]] - parent->peer_block->peer);
    hki_lock_take(&comm->engine->lock);
    if (!parent) comm->peer_block->is_subgroup = false;
    const bool ok = hki_comm_set_model(comm, parent ? parent->peer_block : NULL, members);
    hki_lock_give(&comm->engine->lock);
    return ok ? HK_OK : hki_error(comm, HK_NO_MEMORY, "out of memory for a group");
}

HK_API hk_status hk_tool_check_ranks(hk_comm *comm)
{
    hk_status status = hki_comm_usable(comm);
    if (status) return status;
    hki_lock_take(&comm->engine->lock);
    const uint64_t now_us = hki_now_us();
    const uint32_t dead = hki_failure_dead_on_host(&comm->failure, &comm->tasks, now_us);
    hki_comm_check(comm, now_us); /* that rank may have reported another cause */
    if (dead != UINT32_MAX && !hki_comm_status(comm))
        hki_failure_break(&comm->failure, &comm->tasks, HK_PEER_LOST, dead, NULL, now_us);
    status = hki_comm_poll_failure(comm, 0);
    hki_lock_give(&comm->engine->lock);
    return status;
}

HK_API int hk_tool_host_of(hk_comm *comm, int rank)
{
    return (uint32_t)rank < comm->layout->ranks ? (int)comm->layout->host[rank] : -1;
}

HK_API uint32_t hk_tool_site_of(hk_comm *comm, int rank, hk_tool_site *site)
{
    const hki_layout *l = comm->layout;
    if (!l->sites || (uint32_t)rank >= l->ranks) return 0;
    *site = (hk_tool_site){l->sites->host[l->host[rank]], l->declares_sites, ""};
    snprintf(site->name, sizeof site->name, "%s", comm->routes.peers[rank]->site_name);
    return l->sites->hosts;
}

HK_API void hk_tool_bootstrap_set_flags(uint32_t flags) { hki_comm_set_bootstrap_flags(flags); }

HK_API void hk_tool_bootstrap_set_variables(const char *const *pairs) { hki_env_override(pairs); }

HK_API void hk_tool_bootstrap_set_store(const char *own, const char *store)
{
    hki_rendezvous_set_store(own, store);
}

HK_API uint32_t hk_tool_flags_of(hk_comm *comm, int rank)
{
    return (uint32_t)rank < comm->layout->ranks ? comm->routes.peers[rank]->flags : 0;
}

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
