/* SPDX-License-Identifier: Apache-2.0
 * Creates communicators whose ranks are processes. They meet by an id, or at an address that the
 * launcher gives. */
#include "comm/lifecycle.h"

#include "bootstrap/connect_back.h"
#include "bootstrap/launchers/launch.h"
#include "bootstrap/stream.h"
#include "comm/job_log.h"
#include "comm/links.h"
#include "diag/log.h"
#include "control/query.h"
#include "os/os.h"

#include <stdio.h>
#include <string.h>

static _Thread_local uint32_t next_flags;

void hki_comm_set_bootstrap_flags(uint32_t flags) { next_flags = flags; }

/* What other ranks must know of the settings. */
static hki_handshake_hello hello_of(const hki_settings *s, const hk_config *config)
{
    const char *algo = config && config->algorithm ? config->algorithm : hki_env("HOCKET_ALGO");
    hki_handshake_hello hello = {.transport = s->transport,
                                 .strict = s->relaxed ? HKI_RELAXED : s->strict,
                                 .device_pool_log2 = (uint16_t)s->device_pool_log2,
                                 .slots = (uint8_t)s->slots,
                                 .threads = s->threads,
                                 .slot_bytes = (uint32_t)s->slot_bytes,
                                 .eager_limit = (uint32_t)s->eager_limit,
                                 .security = s->security,
                                 .forced_hash = s->forced_hash};
    snprintf(hello.forced, sizeof hello.forced, "%s", algo ? algo : "");
    return hello;
}

/* Moves the peers and the job of a handshake into a peer block, and creates their communicator. */
static hk_status make_comm(hk_comm **comm, hki_handshake *h, const hki_settings *s, char error[160])
{
    hki_peers *block = hki_alloc(sizeof *block);
    if (!block) return hki_no_memory(error);
    *block = (hki_peers){.users = 1,
                         .n = h->ranks,
                         .peer = h->peers,
                         .job = h->job,
                         .oversubscribed = hki_handshake_oversubscribed(h->hellos, h->ranks)};
    h->peers = NULL;
    h->job = NULL;
    const uint64_t uid = hki_mix(h->hellos[0].nonce, h->ranks);
    const hki_members all = {.block = block, .ranks = h->ranks, .rank = h->rank, .uid = uid};
    const hk_status status = hki_comm_create(comm, h->engine, s, &all, error);
    hki_lock_take(&h->engine->lock);
    hki_peer_block_put(h->engine, block);
    /* From now on the death of any rank is seen, also if it comes before the first call. */
    if (!status) hki_failure_watch(&(*comm)->failure, &(*comm)->tasks, hki_now_us());
    hki_lock_give(&h->engine->lock);
    return status;
}

/* The control plane needs the bootstrap connections between machines until it has its own. */
static void hand_over_connections(hk_comm *comm, hki_handshake *h)
{
    hki_stream stream;
    hki_lock_take(&h->engine->lock);
    for (uint32_t r = 0; comm->routes.remote && r < h->ranks; r++)
        if (h->hellos[r].machine != h->hellos[h->rank].machine &&
            hki_rendezvous_detach(h->rendezvous, r, &stream))
            hki_control_keep_bootstrap(comm->routes.remote, r, stream.fd, stream.seal);
    hki_lock_give(&h->engine->lock);
}

static void record_begin(const hki_handshake *h, const hki_rendezvous_address *address)
{
    hki_lock_take(&h->engine->lock);
    hki_recorder_begin_bootstrap(&h->engine->recorder, hki_mix(address->job, address->port),
                                 h->rank, h->ranks);
    hki_lock_give(&h->engine->lock);
}

static void trace_site(const hk_comm *comm, uint32_t rank)
{
    if (!comm->tasks.stats || !hki_comm_site_counter(comm)) return;
    hki_stats_counter(comm->tasks.stats, hki_comm_site_counter(comm),
                      comm->routes.peers[rank]->site);
}

/* `comm` is NULL if the bootstrap has failed. */
static void record_end(const hki_handshake *h, const hk_comm *comm)
{
    hki_lock_take(&h->engine->lock);
    hki_recorder_end_bootstrap(&h->engine->recorder, comm != NULL,
                               comm ? comm->routes.peers[h->rank]->link : 0);
    if (comm) trace_site(comm, h->rank);
    const hki_flight_record *record = h->engine->recorder.record;
    if (comm && !record->context.log.events.id &&
        (record->header.job == comm->routes.shape.uid || !record->context.log.events.most_ranks))
        hki_comm_log_members(comm, HK_FLIGHT_START, "");
    if (comm) hki_recorder_no_quorum(&h->engine->recorder, HK_FLIGHT_HAS_QUORUM, 0, 0);
    if (comm)
        comm->peer_block->peer_file = hki_query_publish(&h->engine->recorder, &comm->routes,
                                                        comm->peer_block->job);
    hki_lock_give(&h->engine->lock);
}

/* Takes all settings from `parent`, except a bootstrap timeout that `config` gives. */
static void inherit_settings(hki_settings *s, const hk_comm *parent, const hk_config *config)
{
    const uint64_t given_us = config && config->size > offsetof(hk_config, init_timeout_us) &&
                                      config->init_timeout_us
                                  ? s->init_timeout_us
                                  : 0;
    *s = parent->settings;
    if (given_us) s->init_timeout_us = given_us;
}

static bool has_failed(void *arg)
{
    hk_comm *comm = arg;
    hki_lock_take(&comm->engine->lock);
    hki_comm_check(comm, hki_now_us());
    const hk_status status = hki_comm_status(comm);
    hki_lock_give(&comm->engine->lock);
    return status != HK_OK;
}

/* host: this rank listens at the address (listening[]: already open, or both -1). */
static hk_status create_at(hk_comm **comm, hki_rendezvous_address *address, bool host,
                           int listening[2], uint32_t ranks, uint32_t rank, const hk_config *config,
                           hk_comm *parent)
{
    char error[HKI_LINKS_TEXT];
    hki_settings s;
    hki_handshake h = {.ranks = ranks,
                       .rank = rank,
                       .cancelled = parent ? has_failed : NULL,
                       .cancelled_arg = parent,
                       .flags = next_flags};
    next_flags = 0;
    address->ranks = ranks;
    hk_status status = hki_settings_read(&s, config, error);
    if (!status && parent) inherit_settings(&s, parent, config);
    if (!status) h.engine = hki_engine_get(&status, error);
    if (!status) {
        hki_handshake_hello hello = hello_of(&s, config);
        h.deadline_us = hki_now_us() + s.init_timeout_us;
        record_begin(&h, address);
        if (!parent && ranks > 1) hki_launcher_set_joining(h.engine->segment->token);
        status = hki_peers_meet(&h, address, host, listening, &hello, error);
    }
    if (!status) status = make_comm(comm, &h, &s, error);
    if (!status && parent) hki_comm_abort_with(*comm, &parent->tasks.aborted);
    if (!status) status = hki_links_find(*comm, &h, parent != NULL, error);
    if (status) {
        if (*comm) hki_comm_destroy(*comm);
        *comm = NULL;
        hki_error(NULL, status, "rank %u of %u: %s", rank, ranks, error);
        if (h.engine) hki_peers_note(&h, NULL, NULL, error);
        if (h.rendezvous) HKI_LOG(WARN, BOOTSTRAP, rank, "%s", error);
    } else {
        hand_over_connections(*comm, &h);
        hki_launcher_record *launcher = hki_launcher();
        if (launcher) atomic_store(&launcher->suffers, 0u); /* it has recovered */
        char how[64];
        hki_routes_text(&(*comm)->routes, how);
        HKI_LOG(INFO, INIT, rank, "rank %u of %u on %s, %s", rank, ranks, h.hellos[rank].host, how);
    }
    if (!h.rendezvous) {
        hki_close(listening[0]);
        hki_close(listening[1]);
    }
    hki_connect_back_end(address->job, rank, host);
    hki_last_meeting_keep(address, status ? NULL : h.hellos, rank);
    hki_peers_free(&h);
    if (h.engine) record_end(&h, *comm);
    if (h.engine) hki_engine_put(h.engine);
    return status;
}

hk_status hki_comm_create_like(hk_comm *parent, hk_comm **comm, hki_rendezvous_address *address,
                               uint32_t ranks, uint32_t rank, const hk_config *config)
{
    int listening[2] = {-1, -1};
    const bool host = hki_id_claim(address->job, listening);
    return create_at(comm, address, host, listening, ranks, rank, config, parent);
}

/* A grow does this itself, because its bootstrap does not make a member yet. */
static void tell_launcher(const hk_comm *comm)
{
    if (comm && comm->routes.shape.ranks > 1) hki_launcher_set_member();
}

hk_status hki_comm_create_id(hk_comm **comm, hki_rendezvous_address *address, uint32_t ranks,
                             uint32_t rank, const hk_config *config)
{
    const hk_status status = hki_comm_create_like(NULL, comm, address, ranks, rank, config);
    tell_launcher(*comm);
    return status;
}

hk_status hki_comm_create_env(hk_comm **comm, const hk_config *config)
{
    char text[512];
    hki_launch l;
    if (!hki_launch_read(&l, text)) return hki_error(NULL, HK_BOOT, "%s", text);
    int listening[2];
    hki_settings s;
    hk_status status = hki_settings_read(&s, config, text);
    if (!status)
        status = hki_launch_exchange(&l, listening, hki_now_us() + s.init_timeout_us, text);
    if (status) return hki_error(NULL, status, "rank %u of %u: %s", l.rank, l.ranks, text);
    status = create_at(comm, &l.address, l.root, listening, l.ranks, l.rank, config, NULL);
    tell_launcher(*comm);
    return status;
}
