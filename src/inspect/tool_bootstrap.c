/* SPDX-License-Identifier: Apache-2.0
 * Exports the bootstrap connections and a communicator's routes to tools. */
#include "bootstrap/rendezvous.h"
#include "bootstrap/launchers/launch.h"
#include "bootstrap/stream.h"
#include "comm/lifecycle.h"
#include "comm/link_model.h"
#include "diag/path_verdict.h"
#include "net/control/remote.h"

#include <errno.h>
#include <hocket/unstable/bootstrap.h>

struct hk_tool_bootstrap {
    hki_launch launch;
    hki_settings settings;
    hki_proof *proof;
    hki_rendezvous *rendezvous; /* NULL in a job of one rank */
    hki_engine *engine;         /* kept, so that warnings appear once and not per communicator */
};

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

static bool never_busy(void *arg) { return false; }

static uint64_t deadline_after(uint64_t timeout_us)
{
    return hki_now_us() + hki_min(timeout_us, UINT64_MAX / 2);
}

/* The rendezvous takes the listening sockets over if this succeeds. */
static bool connect_root(hk_tool_bootstrap *b, int listening[2], char *error)
{
    const hki_idle idle = {.call = never_busy, .arg = NULL};
    const uint64_t deadline_us = deadline_after(b->settings.init_timeout_us);
    hki_launch *l = &b->launch;
    int failure;
    if (hki_launch_exchange(l, listening, deadline_us, error)) return false;
    l->address.ranks = l->ranks;
    l->address.proof = b->proof = hki_map_keys(sizeof *b->proof);
    hki_no_memory(error); /* unless a step says otherwise */
    if (!b->proof || hki_proof_read(b->proof, &l->address, b->settings.security, error))
        return false;
    if (!l->root)
        b->rendezvous = hki_rendezvous_join(&l->address, l->ranks, l->rank, idle, deadline_us,
                                            &failure, error);
    else if (listening[0] >= 0 ||
             hki_rendezvous_acquire(&l->address, idle, deadline_us, listening, error) >= 0)
        b->rendezvous = hki_rendezvous_host(listening, &l->address, l->ranks, l->rank, idle);
    return b->rendezvous != NULL;
}

HK_API hk_tool_bootstrap *hk_tool_bootstrap_open(hk_tool_process *self,
                                                 char error[HK_TOOL_ERROR_BYTES])
{
    int listening[2] = {-1, -1};
    *self = (hk_tool_process){.protocol = HKI_WIRE_VERSION,
                              .host = hki_host_key(),
                              .machine = hki_machine_key(),
                              .segment_bytes = hki_segment_limit(NULL)};
    hk_tool_bootstrap *b = hki_alloc(sizeof *b);
    if (!b) {
        hki_no_memory(error);
        return NULL;
    }
    hki_allow_descriptors();
    const bool ok = hki_launch_read(&b->launch, error) &&
                    !hki_settings_read(&b->settings, NULL, error);
    self->rank = b->launch.rank;
    self->ranks = b->launch.ranks;
    self->rdma = ok && !strcmp(hki_transport_name(b->settings.transport), "ib");
    snprintf(self->security, sizeof self->security, "%s", hki_security_name(b->settings.security));
    self->init_timeout_us = b->settings.init_timeout_us;
    if (ok && (self->ranks == 1 || connect_root(b, listening, error))) return b;
    hki_close(listening[0]);
    hki_close(listening[1]);
    hk_tool_bootstrap_close(b);
    return NULL;
}

HK_API int hk_tool_bootstrap_all_gather(hk_tool_bootstrap *b, const void *own, void *all,
                                        size_t bytes, uint64_t timeout_us,
                                        char error[HK_TOOL_ERROR_BYTES])
{
    if (b->rendezvous)
        return !hki_rendezvous_all_gather(b->rendezvous, own, all, bytes,
                                          deadline_after(timeout_us), error);
    memcpy(all, own, bytes);
    return 1;
}

HK_API hk_status hk_tool_bootstrap_comm(hk_tool_bootstrap *b, hk_comm **comm,
                                        const hk_config *config)
{
    hk_status ignored;
    *comm = NULL;
    const hk_status status = hki_comm_create_env(comm, config);
    if (!status && !b->engine) b->engine = hki_engine_get(&ignored, (char[160]){0});
    return status;
}

HK_API void hk_tool_bootstrap_close(hk_tool_bootstrap *b)
{
    if (!b) return;
    if (b->engine) hki_engine_put(b->engine);
    if (b->rendezvous) hki_rendezvous_close(b->rendezvous);
    hki_unmap_keys(b->proof, sizeof *b->proof);
    hki_free(b);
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

uint32_t hk_tool_threads(const hk_comm *comm, uint32_t *cpus)
{
    const hki_peer *self = comm->routes.peers[comm->routes.shape.rank];
    *cpus = self->cpus;
    return comm->tasks.cache.split_bytes[0] ? self->threads.count : 1;
}

const char *hk_tool_cipher(const hk_comm *comm)
{
    const hki_job *job = comm->peer_block->job;
    return job && job->cipher ? hki_cipher_name(job->cipher) : NULL;
}

void hk_tool_failed_dial(hk_comm *comm, char text[HK_TOOL_DIAL_BYTES])
{
    const hki_routes *routes = &comm->routes;
    char why[HKI_DIAL_TEXT];
    *text = 0;
    hki_lock_take(&comm->engine->lock);
    for (uint32_t r = 0; r < routes->shape.ranks && routes->remote && !*text; r++)
        if (routes->remote->ops->explain_unconnected(routes->remote, r, why))
            snprintf(text, HK_TOOL_DIAL_BYTES, "rank %u at %s", r, why);
    hki_lock_give(&comm->engine->lock);
}

uint32_t hk_tool_network_fault(hk_comm *comm, hk_path_verdict *verdict)
{
    uint32_t retransmissions = 0;
    hki_lock_take(&comm->engine->lock);
    hki_comm_check(comm, hki_now_us());
    hki_path_verdict(&comm->engine->recorder, verdict);
    for (size_t i = 0; i < HK_FLIGHT_OWN_PATHS; i++)
        retransmissions += comm->engine->recorder.record->history.paths[i].retransmissions;
    hki_lock_give(&comm->engine->lock);
    return retransmissions;
}
