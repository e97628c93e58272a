/* SPDX-License-Identifier: Apache-2.0
 * Creates and frees communicators. The constructors of lifecycle.h determine their members. */
#include "comm/comm.h"

#include "comm/lifecycle.h"
#include "comm/link_model.h"
#include "comm/link_update.h"
#include "bootstrap/launchers/launch.h"
#include "comm/recovery/membership.h"
#include "diag/log.h"
#include "engine/fence.h"

#include <stdio.h>

static bool open_routes(hk_comm *comm, bool leaves_host, hk_status *status, char error[160])
{
    hki_engine *e = comm->engine;
    const hki_job *job = comm->peer_block->job;
    hki_joining with = {.segment = e->segment,
                        .job = job,
                        .bell = e->bell,
                        .rate = comm->settings.pace,
                        .encrypted = comm->settings.security == HKI_PRIVATE,
                        .lossless = comm->settings.lossless,
                        .error = error,
                        .status = status};
    const uint32_t wanted = comm->settings.transport;
    if (!leaves_host) return hki_routes_open(&comm->routes, with, NULL, wanted);
    const uint32_t rank = comm->routes.shape.rank;
    hki_network_ends ends;
    if (!hki_engine_open_network(e, wanted, rank, !job || job->here, &ends, error)) return false;
    with.end = ends.data;
    return hki_routes_open(&comm->routes, with, ends.control, wanted);
}

/* The thread answers heartbeats and takes buffered sends while the program computes. */
static bool start_thread(hk_comm *comm, char error[160])
{
    hki_engine *e = comm->engine;
    if (!comm->routes.remote && !comm->settings.eager_limit) return true;
    if (!hki_progress_start(e))
        return hki_reject(error, 160, "cannot start the progress thread: check `ulimit -u`");
    if (comm->settings.eager_limit && !e->buffered_sends) {
        e->buffered_sends = true;
        hki_progress_poke(e);
    }
    return true;
}

/* A rank's part of the last-level cache: ranks on all CPUs that share it fill it, several on each
 * if they outnumber CPUs. What the program itself needs, and other users, take a half. */
static size_t cache_part(const hki_engine *e, uint32_t local_ranks)
{
    const uint64_t of_cpu = (local_ranks + e->cpus - 1) / e->cpus;
    return e->cache_bytes / 2 / hki_min(local_ranks, of_cpu * e->cache_cpus);
}

/* Messages may be as large as a slot. All results here must be the same on all ranks. */
static void choose_slots(hk_comm *comm, bool leaves_host, bool oversubscribed)
{
    hki_shape *s = &comm->routes.shape;
    s->channels = HKI_P2P + 1;
    s->oversubscribed = oversubscribed;
    s->sockets = comm->settings.sockets;
    s->slots = comm->settings.slots;
    s->slot_bytes = comm->settings.slot_bytes;
    if (!s->slot_bytes && leaves_host)
        s->slot_bytes = hki_transport_of(HKI_BETWEEN_HOSTS, comm->settings.transport)->slot_bytes;
    if (!s->slot_bytes)
        s->slot_bytes = hki_usual_slot_bytes(hki_where_of(leaves_host, oversubscribed));
    s->slot_bytes = hki_max(s->slot_bytes, (size_t)s->ranks * HKI_LINE);
}

/* Tells the tasks what they need to know about this communicator. false: no memory. */
static bool open_tasks(hk_comm *comm, bool leaves_host)
{
    hki_tasks *tasks = &comm->tasks;
    tasks->engine = comm->engine;
    tasks->routes = &comm->routes;
    tasks->executor = comm->settings.executor;
    tasks->timeout_us = comm->settings.timeout_us;
    tasks->timeout_from = comm->settings.timeout_from;
    tasks->flags = comm->settings.flags;
    tasks->stall_us = comm->settings.stall_us;
    tasks->p2p.eager_limit = comm->settings.eager_limit;
    tasks->device_pool_bytes = (size_t)1 << comm->settings.device_pool_log2;
    tasks->ways.mode = comm->settings.copies;
    tasks->cache.uid = comm->routes.shape.uid;
    tasks->cache.where = hki_where_of(leaves_host, comm->routes.shape.oversubscribed);
    tasks->cache.tuned = comm->peer_block->tuned;
    tasks->cache.strict = comm->settings.strict;
    tasks->cache.relaxed = comm->settings.relaxed;
    tasks->cache.ranks_are_threads = comm->engine->thread_group != NULL;
    return hki_tasks_open(tasks);
}

static void free_last(hk_comm *comm)
{
    hki_routes_free(&comm->routes);
    hki_free(comm->routes.peers);
    hki_free(comm->routes.job_ranks);
    hki_peer_block_put(comm->engine, comm->peer_block);
    hki_free(comm->layout);
    hki_free(comm->old_layout);
    hki_free(comm->model);
    hki_free(comm);
}

/* ---- The communicator as its engine sees it */

bool hki_comm_pump(hk_comm *comm)
{
    HKI_DEBUG_ASSERT(hki_lock_held(&comm->engine->lock));
    const bool leaving = comm->tasks.teardown != HKI_IN_USE;
    if ((!comm->tasks.unfinished && !leaving) || hki_is_broken(&comm->tasks)) return false;
    if (HKI_UNLIKELY(comm->tasks.watch != NULL) && !leaving) return false;
    const uint64_t before = comm->engine->progress;
    hki_task_pump(&comm->tasks);
    if (comm->tasks.p2p.open && !hki_stopped(&comm->tasks)) hki_p2p_pump(&comm->tasks);
    if (leaving) hki_p2p_drain(&comm->tasks);
    if (comm->tasks.teardown == HKI_CLOSING) hki_p2p_announce_closing(&comm->tasks);
    /* A buffered send does not hold up the last barrier until the next check. */
    if (comm->tasks.teardown >= HKI_PARTING && comm->settings.eager_limit)
        hki_p2p_leave(&comm->tasks);
    hki_comm_handle_fault(comm);
    return comm->engine->progress != before;
}

static bool progress(hki_poller *p)
{
    hk_comm *comm = hki_comm_of(p);
    const bool moved = hki_comm_pump(comm);
    if (HKI_UNLIKELY(comm->link_update != NULL)) hki_link_update_poll(comm);
    return moved;
}

/* Idle communicators are not polled, so that they do not slow the calls of others. */
static void check(hki_poller *p, uint64_t now_us)
{
    hk_comm *comm = hki_comm_of(p);
    hki_comm_check(comm, now_us);
    p->is_active = p->is_active &&
                   (comm->tasks.unfinished || comm->tasks.teardown != HKI_IN_USE ||
                    comm->link_update || comm->settings.eager_limit || hki_comm_unsent(comm));
}

static bool unsent(hki_poller *p) { return hki_comm_unsent(hki_comm_of(p)); }
static bool needed(hki_poller *p) { return hki_routes_needed(&hki_comm_of(p)->routes); }

static void lost(hki_poller *p, const hki_loss *loss)
{
    hk_comm *comm = hki_comm_of(p);
    hki_failure_learn(&comm->failure, &comm->tasks, loss);
}

/* Retired, or the engine ends. */
static void free_retired(hki_poller *p) { free_last(hki_comm_of(p)); }

static uint64_t linger_us(hki_poller *p)
{
    const hk_comm *comm = hki_comm_of(p);
    if (comm->tasks.is_unobserved) return 0;
    const bool in_flight = unsent(p) || hki_routes_undelivered(&comm->routes) != UINT32_MAX;
    return in_flight ? hki_comm_delivery_us(comm) : 0;
}

static void drain(hki_poller *p)
{
    hk_comm *comm = hki_comm_of(p);
    if (!comm->settings.eager_limit || hki_is_broken(&comm->tasks)) return;
    hki_p2p_drain(&comm->tasks);
    hki_comm_handle_fault(comm);
}

static const hki_poller_ops poller_ops = {
    progress, check, unsent, lost, needed, free_retired, linger_us, drain, hki_comm_set_live_trace};

static void warn_ignored_settings(void)
{
    char wrong[64], text[160];
    const char *right;
    if (hki_env_misspelt(wrong, &right))
        HKI_LOG(WARN, ENV, 0, "%s is ignored: do you mean %s?", wrong, right);
    if (hki_log_misset(text)) HKI_LOG(WARN, ENV, 0, "%s: ignored", text);
    for (size_t i = 0; hki_setting_at(i); i++) {
        const hki_setting *s = hki_setting_at(i);
        const char *path = s->type == HKI_SETTING_PATH ? hki_env_path(s->name) : NULL;
        if (path && (hki_is_on(path) || hki_name_is(path, "default") || hki_name_is(path, "auto")))
            HKI_LOG(WARN, ENV, 0, "%s=%s is taken as the path ./%s: write that, or another path",
                    s->name, path, path);
    }
}

/* Adds a reference to an engine to which the caller holds one. */
static void take_engine(hki_engine *e)
{
    if (e->thread_group)
        atomic_fetch_add(&e->thread_group_users, 1);
    else
        hki_engine_present();
}

hk_status hki_comm_create(hk_comm **out, hki_engine *e, const hki_settings *settings,
                          const hki_members *members, char error[160])
{
    const uint32_t ranks = members->ranks, rank = members->rank;
    hki_peers *block = members->block;
    HKI_ASSERT(rank < ranks && atomic_load(&block->users));
    hk_comm *comm = hki_alloc(sizeof *comm);
    hki_peer **peers = comm ? hki_alloc(ranks * sizeof *peers) : NULL;
    snprintf(error, 160, "out of memory");
    if (!peers) {
        hki_free(comm);
        return HK_NO_MEMORY;
    }
    for (uint32_t r = 0; r < ranks; r++)
        peers[r] = &block->peer[members->list ? members->list[r] : r];
    const uint32_t job_ranks = e->recorder.has_job_rank ? e->recorder.record->header.ranks : 0;
    for (uint32_t r = 0; r < ranks && !members->list && !block->origin; r++) {
        const bool is_in_job = ranks <= job_ranks && peers[r]->job_rank < job_ranks;
        peers[r]->bootstrap_rank = is_in_job ? peers[r]->job_rank : r;
        peers[r]->process = r;
    }
    atomic_fetch_add(&block->users, 1);
    comm->magic = HKI_COMM_MAGIC;
    comm->engine = e;
    comm->poller.ops = &poller_ops;
    comm->settings = *settings;
    comm->routes.shape.uid = members->uid;
    comm->routes.shape.ranks = ranks;
    comm->routes.shape.rank = rank;
    comm->routes.peers = peers;
    comm->peer_block = block;
    comm->failure.silence_us = settings->silence_us;
    comm->failure.isolated = members->isolated;
    for (uint32_t r = 0; r < ranks; r++)
        comm->tasks.local_ranks += peers[r]->host_key == peers[rank]->host_key;
    comm->tasks.cache_bytes = cache_part(e, comm->tasks.local_ranks);
    const bool leaves_host = hki_routes_leave_host(&comm->routes);
    comm->fast_path = !leaves_host && settings->executor != HKI_EVENT;
    choose_slots(comm, leaves_host, block->oversubscribed);
    hki_lock_take(&e->lock); /* others may use the segment and the links meanwhile */
    hki_engine_free_retired(e, false);
    e->oversubscribed |= block->oversubscribed;
    hki_fence_choose(e, (uint32_t)hki_max(ranks, hki_launch_ranks()), leaves_host);
    if (rank == 0 && !e->pollers) warn_ignored_settings(); /* once in a process */
    hk_status status = HK_NO_MEMORY;
    if (!hki_comm_set_links(comm, NULL) ||
        (members->is_subgroup && !hki_comm_set_model(comm, block, members->list)) ||
        !open_tasks(comm, leaves_host) || !open_routes(comm, leaves_host, &status, error) ||
        !start_thread(comm, error)) {
        hki_comm_free(comm);
        hki_lock_give(&e->lock);
        return status;
    }
    hki_failure_set_scope(&comm->tasks, settings->failure_scope);
    if (!settings->unrecorded) hki_task_record_open(&comm->tasks);
    hki_comm_stats_open(comm);
    hki_set_spins(e);
    comm->poller.tasks = &comm->tasks;
    comm->tasks.poller = &comm->poller;
    hki_poller_add(e, &comm->poller);
    if (e->recorder.live.is_on) hki_comm_set_live_trace(&comm->poller, true);
    hki_lock_give(&e->lock);
    take_engine(e);
    *out = comm;
    return HK_OK;
}

/* The lock is held, the communicator is in no list. A broken one's area stays while another rank
 * may be reading the results of the last good operation there. */
void hki_comm_free(hk_comm *comm)
{
    HKI_DEBUG_ASSERT(hki_lock_held(&comm->engine->lock));
    hki_comm_stats_close(comm);
    hki_routes_close(&comm->routes);
    hki_tasks_close(&comm->tasks);
    while (comm->uses) {
        struct hki_use *u = comm->uses;
        comm->uses = u->next;
        hki_free(u);
    }
    hki_free(comm->spare_group);
    hki_membership_free(comm->membership);
    hki_error_forget(comm);
    comm->magic = 0;
    if (!hki_routes_needed(&comm->routes)) {
        free_last(comm);
        return;
    }
    hki_poller_retire(comm->engine, &comm->poller);
}
