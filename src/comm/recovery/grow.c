/* SPDX-License-Identifier: Apache-2.0
 *
 * Adds ranks to a communicator.
 *   1. Members and new ranks bootstrap the larger communicator.
 *   2. The members decide on the old one whether it counts. So a new rank that fails harms nobody.
 *   3. The new ranks learn the recovery state, and a barrier tells the members so. A member that
 *      fails up to here returns to the old communicator, where no new rank counts for the quorum.
 *   4. A second barrier commits. A rank that fails in it cannot know whether others have passed, so
 *      it keeps the broken communicator, and hk_comm_shrink needs a quorum of both memberships.
 *
 * The id passes over the job's connections. With HOCKET_SECURITY=secret, the secret file keeps an
 * eavesdropper from joining. If only new ranks without the state survive, they get HK_NO_QUORUM. */
#include "comm/recovery/membership.h"

#include "bootstrap/connect_back.h"
#include "comm/job_log.h"
#include "comm/lifecycle.h"

#include <stdio.h>
#include <string.h>

/* The words of step 3. Only rank 0 gives those of the job's log. */
enum { ATTEMPT, MEMBERS, LOG, IDS = LOG + sizeof(hk_flight_events) / sizeof(uint64_t) };

typedef struct grow_request {
    uint64_t ranks, has_id;
    hk_id id;
} grow_request;

typedef struct grow_call {
    hk_comm *old, *next; /* `old` is NULL on a new rank */
    uint64_t *words;     /* IDS + ranks to send, and as many to receive */
    bool was_job;        /* the flight record names the job after `old` */
    char error[HKI_TEXT];
} grow_call;

static hk_status failed(grow_call *g, const hk_comm *comm, hk_status status)
{
    snprintf(g->error, sizeof g->error, "%s", hki_last_error(comm));
    return status;
}

/* All members reach the same verdict. */
static hk_status find_id(grow_call *g, const grow_request *all, hk_id *id)
{
    const grow_request *found = NULL;
    for (uint32_t r = 0; r < g->old->routes.shape.ranks; r++) {
        const bool other_id = found && all[r].has_id && memcmp(&all[r].id, &found->id, sizeof *id);
        if (other_id || all[r].ranks != all[0].ranks) {
            hki_reject(g->error, sizeof g->error,
                       "rank %u passed another %s than rank %u: pass the same on all members", r,
                       other_id ? "id" : "number of ranks", other_id ? (uint32_t)(found - all) : 0);
            return HK_INVALID;
        }
        if (!found && all[r].has_id) found = &all[r];
    }
    if (found) *id = found->id;
    if (!found) hki_reject(g->error, sizeof g->error, "id is NULL on all members: pass it on one");
    return found ? HK_OK : HK_INVALID;
}

static hk_status exchange_id(grow_call *g, uint32_t ranks, const hk_id *given, hk_id *id)
{
    grow_request mine = {.ranks = ranks, .has_id = given != NULL};
    if (given) mine.id = *given;
    grow_request *all = hki_alloc(g->old->routes.shape.ranks * sizeof *all);
    if (!all) return hki_no_memory(g->error);
    hk_status status = hki_comm_collective(g->old, HKI_ALL_GATHER, &mine, all, sizeof mine, HK_U8,
                                           NULL);
    status = status ? failed(g, g->old, status) : find_id(g, all, id);
    hki_free(all);
    return status;
}

/* Tells the id's creator where it can connect to the members that cannot reach it. */
static hk_status exchange_addresses(grow_call *g, const hk_id *id)
{
    const hki_shape *shape = &g->old->routes.shape;
    hk_id mine, *all = hki_alloc(shape->ranks * sizeof *all);
    if (!all) return hki_no_memory(g->error);
    hki_id_listen_back(id, shape->rank, &mine);
    const hk_status status = hki_comm_collective(g->old, HKI_ALL_GATHER, &mine, all, sizeof mine,
                                                 HK_U8, NULL);
    const bool dials = !status && hki_id_is_own(id);
    for (uint32_t r = 0; dials && r < shape->ranks; r++)
        hki_id_add_back(id, r, &all[r]);
    hki_free(all);
    if (status) hki_connect_back_end(hki_id_job(id), shape->rank, false);
    return status ? failed(g, g->old, status) : HK_OK;
}

static hk_status bootstrap(grow_call *g, const hk_id *id, uint32_t ranks, uint32_t rank,
                           const hk_config *config)
{
    hki_rendezvous_address address;
    if (!hki_id_read(id, &address)) {
        hki_reject(g->error, sizeof g->error, "id does not come from hk_id_create");
        return HK_INVALID;
    }
    address.is_grow = true;
    const hk_status status = hki_comm_create_like(g->old, &g->next, &address, ranks, rank, config);
    if (status) return failed(g, NULL, status == HK_PEER_LOST ? HK_BOOT : status);
    hki_lock_take(&g->next->engine->lock);
    if (g->old && !g->old->membership) g->old->membership = hki_membership_new(g->old, NULL);
    if (!g->old || g->old->membership)
        g->next->membership = hki_membership_new(g->next, g->old ? g->old->membership : NULL);
    hki_lock_give(&g->next->engine->lock);
    g->words = hki_alloc(2 * (IDS + (size_t)ranks) * sizeof *g->words);
    return g->next->membership && g->words ? HK_OK : hki_no_memory(g->error);
}

/* Returns HK_OK if the bootstrap has succeeded on all members. `own` is its result here. */
static hk_status decide(grow_call *g, hk_status own)
{
    const uint32_t mine = own ? g->old->routes.shape.rank : UINT32_MAX;
    uint32_t first;
    const hk_status status = hki_comm_collective(g->old, HKI_ALL_REDUCE, &mine, &first, 1, HK_U32,
                                                 HK_MIN);
    if (status) return failed(g, g->old, status);
    if (own || first == UINT32_MAX) return own;
    hki_reject(g->error, sizeof g->error, "the bootstrap failed on rank %u: see its error", first);
    return HK_BOOT;
}

static bool adopt_state(hki_membership *m, const uint64_t *words)
{
    const uint64_t members = words[MEMBERS], *ids = words + IDS;
    hki_id_set committed = {0}, all = {0};
    for (uint32_t r = 0; r < m->n; r++) {
        if (ids[r] >= HKI_MAX_MEMBERS || hki_id_set_has(&all, ids[r])) return false;
        hki_id_set_add(&all, (uint32_t)ids[r]);
        if (r < members) committed = all;
    }
    if (!members || members > m->self || !words[ATTEMPT]) return false;
    for (uint32_t r = 0; r < m->n; r++)
        m->member[r].id = (uint32_t)ids[r];
    m->state.attempt = words[ATTEMPT];
    m->state.epoch = words[ATTEMPT] - 1;
    m->state.committed = committed;
    m->joined = true;
    m->state.joining = m->state.trusted = all;
    return true;
}

static hk_status barrier(hk_comm *comm)
{
    return hki_comm_collective(comm, HKI_BARRIER, NULL, NULL, 0, HK_U8, NULL);
}

/* Once a new rank has the state, members may count on it even if its barrier fails. */
static hk_status share_state(grow_call *g)
{
    hki_membership *m = g->next->membership;
    uint64_t *mine = g->words, *all = mine + IDS + m->n;
    for (uint32_t r = 0; g->old && r < m->n; r++)
        mine[IDS + r] = m->member[r].id;
    mine[ATTEMPT] = m->state.attempt;
    mine[MEMBERS] = g->old ? g->old->routes.shape.ranks : 0;
    hk_flight_events *log = &m->engine->recorder.record->context.log.events;
    hki_lock_take(&m->engine->lock);
    if (g->was_job && !g->next->routes.shape.rank) memcpy(mine + LOG, log, sizeof *log);
    hki_lock_give(&m->engine->lock);
    hk_status status = hki_comm_collective(g->next, HKI_ALL_REDUCE, mine, all, IDS + m->n, HK_U64,
                                           HK_MAX);
    if (status) return failed(g, g->next, g->old ? status : HK_BOOT);
    if (!g->old && !adopt_state(m, all)) {
        hki_reject(g->error, sizeof g->error, "the members sent an invalid state");
        return HK_CORRUPT;
    }
    hki_lock_take(&m->engine->lock);
    if (!g->old && all[LOG] && hki_comm_is_job(g->next)) memcpy(log, all + LOG, sizeof *log);
    hki_lock_give(&m->engine->lock);
    status = barrier(g->next);
    return status && (g->old || !hk_breaks(status)) ? failed(g, g->next, status) : HK_OK;
}

static void commit(grow_call *g)
{
    const hk_status status = barrier(g->next);
    hki_membership *m = g->next->membership;
    if (!status && !g->old) hki_launcher_set_member();
    hki_lock_take(&m->engine->lock);
    if (status)
        hki_comm_break(g->next); /* also if only memory was short */
    else
        hki_membership_commit(m, &m->state.joining, m->block);
    if (g->old) g->old->replaced = g->old->recovered = true;
    if (!status && hki_comm_is_job(g->next)) hki_comm_log_members(g->next, HK_FLIGHT_JOIN, "");
    hki_lock_give(&m->engine->lock);
}

/* Ranks that got further than this one must not wait for it in hk_comm_shrink. */
static void abandon(grow_call *g, bool was_decided)
{
    if (g->next->membership)
        hki_pair_exclude_from(g->next->membership, g->old ? g->old->routes.shape.ranks : 0);
    hki_lock_take(&g->next->engine->lock);
    const hki_routes *routes = &g->next->routes;
    if (g->old && g->was_job)
        for (uint32_t r = g->old->routes.shape.ranks; r < routes->shape.ranks; r++)
            hki_control_exclude(routes->remote, routes->peers[r]->token);
    if (g->old && g->old->membership)
        hki_membership_abandon(g->old->membership, g->next->peer_block);
    hki_lock_give(&g->next->engine->lock);
    hki_comm_discard(g->next);
    g->next = NULL;
    if (!g->old) return;
    hki_lock_take(&g->old->engine->lock);
    if (was_decided) hki_comm_break(g->old);
    if (!hki_has_failed(&g->old->tasks)) hki_failure_resume(&g->old->failure, &g->old->tasks);
    hki_lock_give(&g->old->engine->lock);
}

/* Returns whether it is the job's. */
static bool keep_job_id(const hk_comm *comm)
{
    hki_lock_take(&comm->engine->lock);
    const bool result = hki_comm_is_job(comm);
    if (result) hki_job_log_keep_id(comm->engine->recorder.record);
    hki_lock_give(&comm->engine->lock);
    return result;
}

/* Also after a failure, because the bootstrap has named the job after the larger communicator. */
static void record_as_job(const hk_comm *comm)
{
    hki_lock_take(&comm->engine->lock);
    hki_recorder_replace_job(&comm->engine->recorder, comm->tasks.record.entry);
    hki_lock_give(&comm->engine->lock);
}

hk_status hki_comm_grow(hk_comm *comm, uint32_t ranks, const hk_id *given, uint32_t rank,
                        hk_comm **out, const hk_config *config)
{
    grow_call g = {.old = comm, .was_job = comm && keep_job_id(comm)};
    hk_id id;
    hk_status status = comm ? exchange_id(&g, ranks, given, &id) : HK_OK;
    if (!status && comm && comm->layout->hosts > 1) status = exchange_addresses(&g, &id);
    if (!status) {
        status = bootstrap(&g, comm ? &id : given, ranks, rank, config);
        if (comm) status = decide(&g, status);
    }
    const bool was_decided = !status;
    if (!status) status = share_state(&g);
    if (!status) commit(&g);
    if (status && g.next) abandon(&g, was_decided);
    if (status && comm && was_decided && !hk_breaks(status)) status = HK_ABORTED;
    if (g.next) hki_comm_abort_with(g.next, NULL);
    if (comm && g.was_job) record_as_job(g.next ? g.next : comm);
    hki_free(g.words);
    *out = g.next;
    return status ? hki_error(NULL, status, "rank %u: hk_comm_grow: %s", rank, g.error) : HK_OK;
}
