/* SPDX-License-Identifier: Apache-2.0
 * Decides when a link update begins, and has the thread that runs its probe. */
#include "comm/lifecycle.h"
#include "comm/link_model.h"
#include "comm/link_probe.h"
#include "comm/link_update.h"
#include "comm/tuned.h"

#define LARGE_BYTES ((size_t)256 << 10)
#define CODEC_BYTES ((size_t)64 << 10) /* from which `auto` can choose a codec */
#define MAX_PAUSE_US 10000000
#define MIN_TIMEOUT_US 10000000 /* a probe on a slow link could make a shorter one expire */
#define RETRY_US 10000          /* and up to twice that, while another group probes */
#define RETRIES 100

typedef enum probe_vote { VOTE_PROBE, VOTE_WAIT, VOTE_SKIP } probe_vote;

/* ---- The thread */

static bool has_all_rates(const hki_link_update *u)
{
    for (uint32_t h = 0; h < u->probe->layout->hosts; h++)
        if (!u->of_host[h].mb_per_s) return false;
    return true;
}

/* Returns false after a failure. */
static bool share_stored(hki_link_update *u)
{
    hki_lock_take(&u->comm->engine->lock);
    const hki_link_facts known = u->probes_again ? (hki_link_facts){0} : hki_link_stored(u->comm);
    hki_lock_give(&u->comm->engine->lock);
    return hki_link_share(u->probe, known, u->of_host);
}

/* A process runs one probe at a time, since its other groups can then use the result. Returns the
 * highest vote of all ranks. */
static probe_vote vote(hki_link_update *u)
{
    hki_engine *engine = u->comm->engine;
    hki_lock_take(&engine->lock);
    if (!engine->prober) engine->prober = u;
    const uint32_t own = u->has_short_timeout  ? VOTE_SKIP
                         : engine->prober == u ? VOTE_PROBE
                                               : VOTE_WAIT;
    hki_lock_give(&engine->lock);
    uint32_t all;
    if (hki_comm_collective(u->probe, HKI_ALL_REDUCE, &own, &all, 1, HK_U32, HK_MAX))
        all = VOTE_SKIP;
    hki_lock_take(&engine->lock);
    if (all != VOTE_PROBE && engine->prober == u) engine->prober = NULL;
    hki_lock_give(&engine->lock);
    return (probe_vote)hki_min(all, VOTE_SKIP);
}

/* Fills of_host[] with what the ranks have stored, or else by a probe. The tune file overrides it.
 * Returns whether every host has a rate. */
static bool learn(hki_link_update *u)
{
    hk_comm *c = u->probe;
    const hki_layout *l = c->layout;
    const uint32_t rank = c->routes.shape.rank, host = l->host[rank];
    const char *tune = u->probes_again ? NULL : hki_env_path("HOCKET_TUNE");
    const uint32_t from_file = tune && hki_layout_first_rank(l, host) == rank
                                   ? hki_tuned_load_rate(tune, c->routes.peers[rank]->host)
                                   : 0;
    for (uint32_t attempt = 0; attempt < RETRIES; attempt++) {
        if (!share_stored(u)) return false;
        if (has_all_rates(u)) return true;
        const probe_vote result = vote(u);
        if (result == VOTE_SKIP) return false;
        if (result == VOTE_PROBE) break;
        hki_sleep_us(-1, RETRY_US + (uint32_t)(hki_mix(c->routes.shape.uid, attempt) % RETRY_US));
    }
    hki_link_facts own = hki_link_probe(c);
    if (hki_layout_first_rank(l, host) != rank) own.mb_per_s = 0;
    if (from_file) own.mb_per_s = from_file;
    if (!hki_link_share(c, own, u->of_host) || !has_all_rates(u)) return false;
    /* The file has no place for streams, so such links are probed by every job. */
    if (tune && rank == 0 && own.streams == 1) hki_tuned_save_rates(tune, c, u->of_host);
    return true;
}

/* Whichever thread sees the all_reduce finish concludes it, since this one may be in a callback. */
static void agree(hki_link_update *u)
{
    hk_comm *comm = u->comm;
    hki_links_publish(comm, u->of_host);
    if (!u->probes_again)
        hki_link_store(comm, u->of_host[comm->layout->host[comm->routes.shape.rank]]);
    u->proposed = hki_planned_calls(comm);
    if (hki_comm_issue(u->probe, HKI_ALL_REDUCE, &u->proposed, &u->last_seq, 1, HK_U64, HK_MAX,
                       &u->agreement))
        return;
    u->state = HKI_UPDATE_AGREEING;
    memset(comm->memo, 0, sizeof comm->memo);
    hki_link_update_await(u);
}

static void *run(void *arg)
{
    hki_link_update *u = arg;
    hki_lock *lock = &u->comm->engine->lock;
    hk_comm *probe = hki_comm_create_private(u->comm, UINT64_MAX - u->attempt, u->timeout_us);
    hki_lock_take(lock);
    u->probe = probe;
    if (probe) {
        probe->tasks.is_unobserved = true;
        probe->failure.parent_aborted = &u->aborts_probe;
        probe->tasks.p2p.in_flight_bytes = 0; /* no data may arrive before its receiver times it */
    }
    const bool starts = probe && !u->is_cancelled;
    hki_lock_give(lock);
    const bool has_rates = starts && learn(u);
    hki_lock_take(lock);
    if (u->comm->engine->prober == u) u->comm->engine->prober = NULL;
    if (has_rates) agree(u);
    if (u->state < HKI_UPDATE_AGREED) {
        if (probe) hki_comm_break(probe); /* tells the other ranks */
        hki_link_update_advance(u, HKI_UPDATE_ENDED);
    }
    u->probe = NULL;
    hki_lock_give(lock);
    if (probe) hki_comm_destroy(probe);
    hki_lock_take(lock);
    u->delivers = false;
    hki_link_update_advance(u, u->state);
    hki_lock_give(lock);
    return NULL;
}

/* ---- The communicator's side */

static bool lacks_rates(const hk_comm *comm)
{
    const hki_layout *l = comm->layout;
    return comm->peer_block->may_probe && l->hosts > 1 && !l->slowest_rate &&
           l->latency_ns < HKI_DISTANT_NS;
}

/* Without memory, the other ranks' probes stall and change nothing. */
static void begin(hk_comm *comm, uint64_t first_seq, uint64_t timeout_us)
{
    hki_link_update *u = hki_alloc(sizeof *u + comm->layout->hosts * sizeof *u->of_host);
    if (u)
        *u = (hki_link_update){.comm = comm,
                               .run = run,
                               .first_seq = first_seq,
                               .timeout_us = timeout_us};
    comm->link_update = u;
    hki_poller_activate(comm->engine, &comm->poller);
}

bool hki_link_update_note(hk_comm *comm, const hki_call *c, const hk_options *o)
{
    hki_link_update *u = comm->link_update;
    if (u ? u->state == HKI_UPDATE_ENDED : !lacks_rates(comm)) return true;
    hki_wire wire;
    const bool needs_rate = o->wire && hki_wire_parse(o->wire, &wire) && wire.automatic;
    const bool is_large = !hki_op_own_counts(c->op) &&
                          hki_choice_bytes(c) >= (needs_rate ? CODEC_BYTES : LARGE_BYTES);
    const uint64_t timeout_us = hki_min(o->timeout_us ? o->timeout_us : UINT64_MAX,
                                        comm->tasks.timeout_us);
    if (!u) {
        if (is_large) begin(comm, hki_planned_calls(comm) + 1, comm->settings.timeout_us);
        if (comm->link_update) comm->link_update->has_short_timeout = timeout_us < MIN_TIMEOUT_US;
        return !is_large;
    }
    if (is_large && !u->has_paused && u->state < HKI_UPDATE_AGREEING && !u->is_cancelled) {
        u->has_paused = true;
        u->pause_end_us = hki_now_us() + MAX_PAUSE_US;
        comm->tasks.paused_seq = hki_planned_calls(comm) + 1;
    }
    if (comm->tasks.paused_seq)
        u->pause_end_us = hki_min(u->pause_end_us, hki_now_us() + timeout_us / 4);
    return false;
}

static bool is_decided(void *arg)
{
    return ((const hki_link_update *)arg)->state >= HKI_UPDATE_AGREED;
}

void hki_link_update_now(hk_comm *comm, uint64_t timeout_us, bool again)
{
    hki_lock_take(&comm->engine->lock);
    const uint32_t attempt = comm->link_update ? comm->link_update->attempt + 1 : 0;
    if (again) hki_link_update_end(comm);
    if (again ? comm->peer_block->may_probe : !comm->link_update && lacks_rates(comm))
        begin(comm, 0, timeout_us);
    hki_link_update *u = comm->link_update;
    if (u && again) {
        u->probes_again = true;
        u->attempt = attempt;
    }
    if (u) hki_engine_wait(comm->engine, is_decided, u, UINT64_MAX);
    hki_link_update_apply(comm);
    hki_lock_give(&comm->engine->lock);
}
