/* SPDX-License-Identifier: Apache-2.0 */
#include "comm/link_update.h"

#include "comm/lifecycle.h"
#include "comm/link_probe.h"
#include "comm/links.h"
#include "comm/tuned.h"
#include "diag/log.h"
#include "os/thread.h"

#define LARGE_BYTES ((size_t)256 << 10)
#define CODEC_BYTES ((size_t)64 << 10) /* from which `auto` can choose a codec */
#define MAX_PAUSE_US 10000000
#define JOIN_US 500000  /* of a pause, for the other ranks to join the probe */
#define STEP_US 1500000 /* and for each later step */
#define MACHINES 4096

typedef enum update_state {
    AWAITING_CALL,
    PROBING,
    AGREEING, /* this rank has proposed its last call, and plans no other */
    AGREED,
    ENDED
} update_state;

struct hki_link_update {
    hk_comm *comm;
    hk_comm *probe; /* NULL unless the thread uses it */
    update_state state;
    pthread_t thread;
    atomic_bool is_cancelled;
    bool has_thread, probes_again, has_paused;
    uint32_t attempt;
    uint64_t timeout_us;
    uint64_t first_seq;          /* the large call after which the probe starts */
    uint64_t proposed, last_seq; /* the last call that is planned without the rates */
    hk_request *agreement;
    uint64_t pause_end_us, step_end_us, steps;
    hk_status doubt; /* the agreement has failed here, but may have succeeded elsewhere */
    uint32_t culprit;
    hki_link_facts of_host[];
};

/* What this process knows of its host's link. A rate is only as high as the fastest other host's,
 * so it holds only among the machines that were probed. The engine's lock guards it. */
static struct {
    uint64_t own_machine;
    hki_link_facts link;
    uint32_t n;
    uint64_t machine[MACHINES];
} stored;

static hki_peer *first_peer(const hk_comm *comm, uint32_t host)
{
    return comm->routes.peers[comm->layout->member[comm->layout->first[host]]];
}

static uint64_t own_machine(const hk_comm *comm)
{
    return comm->routes.peers[comm->routes.shape.rank]->machine;
}

static bool was_probed(uint64_t machine)
{
    for (uint32_t i = 0; i < stored.n; i++)
        if (stored.machine[i] == machine) return true;
    return false;
}

hki_link_facts hki_link_stored(const hk_comm *comm)
{
    bool covers = stored.own_machine == own_machine(comm);
    for (uint32_t h = 0; covers && h < comm->layout->hosts; h++)
        covers = was_probed(first_peer(comm, h)->machine);
    return covers ? stored.link : (hki_link_facts){0};
}

static void store(const hk_comm *comm, hki_link_facts own)
{
    if (stored.own_machine != own_machine(comm)) stored.n = 0; /* a forked child has moved */
    if (!stored.n || own.mb_per_s > stored.link.mb_per_s) stored.link = own;
    stored.own_machine = own_machine(comm);
    for (uint32_t h = 0; h < comm->layout->hosts && stored.n < MACHINES; h++) {
        const uint64_t machine = first_peer(comm, h)->machine;
        if (!was_probed(machine)) stored.machine[stored.n++] = machine;
    }
}

/* Counts the collectives that have a plan. Those of an open group have no number yet. */
static uint64_t planned_calls(const hk_comm *comm)
{
    uint64_t n = comm->tasks.seq;
    for (const hki_group *g = comm->groups; g; g = g->next)
        for (const hk_request *t = g->first; t; t = t->queue)
            n += t->kind == HKI_TASK_COLLECTIVE;
    return n;
}

/* The pause does not count towards the timeouts. */
static void resume(hk_comm *comm)
{
    hki_tasks *tasks = &comm->tasks;
    if (!tasks->paused_seq) return;
    for (hk_request *t = tasks->first; t; t = t->next)
        if (hki_task_is_paused(t) && t->issued_us) hki_task_begin_time(t, hki_now_us());
    tasks->paused_seq = 0;
    comm->engine->progress++;
    hki_engine_wake(comm->engine);
    hki_progress_need(comm->engine);
}

static void advance(hki_link_update *u, update_state state)
{
    if (state > u->state) u->state = state;
    resume(u->comm);
    u->comm->engine->progress++;
    hki_engine_wake(u->comm->engine);
}

/* ---- The thread */

static hk_comm *create_probe(const hki_link_update *u)
{
    const hk_comm *comm = u->comm;
    const hki_shape *shape = &comm->routes.shape;
    hki_settings settings = comm->settings;
    settings.unrecorded = true;
    settings.stall_us = HKI_NO_LIMIT_US;
    settings.timeout_us = u->timeout_us;
    settings.timeout_from = HK_FROM_CALL;
    settings.lossless = HKI_LOSSLESS_OFF;
    settings.eager_limit = 0;
    settings.forced = (hki_forced){0};
    uint32_t *list = hki_alloc(shape->ranks * sizeof *list);
    for (uint32_t r = 0; list && r < shape->ranks; r++)
        list[r] = (uint32_t)(comm->routes.peers[r] - comm->peer_block->peer);
    const hki_members members = {.block = comm->peer_block,
                                 .list = list,
                                 .ranks = shape->ranks,
                                 .rank = shape->rank,
                                 /* No split or group has this uid. */
                                 .uid = hki_mix(shape->uid, UINT64_MAX - u->attempt),
                                 .isolated = true};
    hk_comm *probe = NULL;
    if (list) hki_comm_create(&probe, comm->engine, &settings, &members, (char[160]){0});
    hki_free(list);
    return probe;
}

/* Fills of_host[] with what the ranks have stored, or else by a probe. The tune file overrides it.
 * Returns whether every host has a rate. */
static bool learn(hki_link_update *u, hki_link_facts known)
{
    hk_comm *c = u->probe;
    const hki_layout *l = c->layout;
    const uint32_t rank = c->routes.shape.rank, host = l->host[rank];
    const char *tune = u->probes_again ? NULL : hki_env_path("HOCKET_TUNE");
    const uint32_t from_file = tune && l->member[l->first[host]] == rank
                                   ? hki_tuned_load_rate(tune, c->routes.peers[rank]->host)
                                   : 0;
    if (!hki_link_share(c, known, u->of_host)) return false;
    bool is_complete = true;
    for (uint32_t h = 0; h < l->hosts; h++)
        is_complete &= u->of_host[h].mb_per_s != 0;
    if (is_complete) return true;
    hki_link_facts own = hki_link_probe(c);
    if (l->member[l->first[host]] != rank) own.mb_per_s = 0;
    if (from_file) own.mb_per_s = from_file;
    if (!hki_link_share(c, own, u->of_host)) return false;
    for (uint32_t h = 0; h < l->hosts; h++)
        if (!u->of_host[h].mb_per_s) return false;
    /* The file has no place for streams, so such links are probed by every job. */
    if (tune && rank == 0 && own.streams == 1) hki_tuned_save_rates(tune, c, u->of_host);
    return true;
}

static bool has_agreed(void *arg)
{
    hki_link_update *u = arg;
    if (u->state != AGREEING) return true;
    if (!hki_task_over(u->agreement)) return false;
    const hk_status status = hki_request_collect(&u->agreement);
    /* A rank aborts only before it has proposed, or when it makes no more calls. */
    if (status == HK_PEER_LOST || status == HK_TIMEOUT) u->doubt = status;
    u->culprit = u->probe->failure.report.culprit;
    advance(u, status ? ENDED : AGREED);
    return true;
}

/* Whichever thread sees the all_reduce finish concludes it, since this one may be in a callback. */
static void agree(hki_link_update *u)
{
    hk_comm *comm = u->comm;
    hki_links_publish(comm, u->of_host);
    if (!u->probes_again) store(comm, u->of_host[comm->layout->host[comm->routes.shape.rank]]);
    u->proposed = planned_calls(comm);
    if (hki_comm_issue(u->probe, HKI_ALL_REDUCE, &u->proposed, &u->last_seq, 1, HK_U64, HK_MAX,
                       &u->agreement))
        return;
    u->state = AGREEING;
    memset(comm->memo, 0, sizeof comm->memo);
    hki_engine_wait(comm->engine, has_agreed, u, UINT64_MAX);
}

static void *run(void *arg)
{
    hki_link_update *u = arg;
    hki_lock *lock = &u->comm->engine->lock;
    hk_comm *probe = create_probe(u);
    hki_lock_take(lock);
    u->probe = probe;
    if (probe) {
        probe->tasks.is_unobserved = true;
        probe->failure.parent_aborted = &u->is_cancelled;
        probe->tasks.p2p.in_flight_bytes = 0; /* no data may arrive before its receiver times it */
    }
    const bool starts = probe && !u->is_cancelled;
    const hki_link_facts known = u->probes_again ? (hki_link_facts){0} : hki_link_stored(u->comm);
    hki_lock_give(lock);
    const bool has_rates = starts && learn(u, known);
    hki_lock_take(lock);
    if (has_rates) agree(u);
    if (u->state < AGREED) {
        if (probe) hki_comm_break(probe); /* tells the other ranks */
        advance(u, ENDED);
    }
    u->probe = NULL;
    hki_lock_give(lock);
    if (probe) hki_comm_destroy(probe);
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
    if (u) *u = (hki_link_update){.comm = comm, .first_seq = first_seq, .timeout_us = timeout_us};
    comm->link_update = u;
}

void hki_link_update_cancel(hk_comm *comm)
{
    hki_link_update *u = comm->link_update;
    if (!u || atomic_exchange(&u->is_cancelled, true)) return;
    if (u->probe) hki_comm_break(u->probe);
    advance(u, u->has_thread ? u->state : ENDED);
}

void hki_link_update_poll(hk_comm *comm)
{
    hki_link_update *u = comm->link_update;
    if (u->state >= AGREED) return;
    if (hki_has_failed(&comm->tasks)) return hki_link_update_cancel(comm);
    if (u->state == AWAITING_CALL && hki_tasks_finished(&comm->tasks) >= u->first_seq) {
        u->state = PROBING;
        u->step_end_us = hki_now_us() + JOIN_US;
        u->has_thread = !hki_thread_start(&u->thread, run, u);
        if (!u->has_thread) advance(u, ENDED);
    }
    if (!comm->tasks.paused_seq) return;
    const uint64_t now_us = hki_now_us(),
                   steps = u->probe ? hki_tasks_finished(&u->probe->tasks) : 0;
    if (steps > u->steps) u->step_end_us = now_us + STEP_US;
    u->steps = steps;
    if (now_us >= u->pause_end_us || (u->has_thread && now_us >= u->step_end_us)) resume(comm);
}

bool hki_link_update_note(hk_comm *comm, const hki_call *c, const hk_options *o)
{
    hki_link_update *u = comm->link_update;
    if (u ? u->state == ENDED : !lacks_rates(comm)) return true;
    hki_wire wire;
    const bool needs_rate = o->wire && hki_wire_parse(o->wire, &wire) && wire.automatic;
    const bool is_large = !hki_op_own_counts(c->op) &&
                          hki_choice_bytes(c) >= (needs_rate ? CODEC_BYTES : LARGE_BYTES);
    if (!u) {
        if (is_large) begin(comm, planned_calls(comm) + 1, comm->settings.timeout_us);
        return !is_large;
    }
    if (is_large && !u->has_paused && u->state < AGREEING && !u->is_cancelled) {
        u->has_paused = true;
        u->pause_end_us = hki_now_us() + MAX_PAUSE_US;
        comm->tasks.paused_seq = planned_calls(comm) + 1;
    }
    const uint64_t timeout_us = o->timeout_us ? o->timeout_us : comm->tasks.timeout_us;
    if (comm->tasks.paused_seq)
        u->pause_end_us = hki_min(u->pause_end_us, hki_now_us() + timeout_us / 4);
    return false;
}

void hki_link_update_apply(hk_comm *comm)
{
    hki_link_update *u = comm->link_update;
    if (!u) return;
    if (u->state == AGREEING) hki_engine_wait(comm->engine, has_agreed, u, UINT64_MAX);
    /* Ranks must not go on with different plans. The usual checks report a rank that has gone. */
    if (u->doubt && !hki_has_failed(&comm->tasks) && u->culprit < comm->routes.shape.ranks &&
        (u->culprit == comm->routes.shape.rank ||
         !hki_peer_gone(&comm->routes, u->culprit, hki_now_us())))
        hki_failure_break(&comm->failure, &comm->tasks, u->doubt, u->culprit, comm->tasks.first,
                          hki_now_us());
    u->doubt = HK_OK;
    if (u->state != AGREED || planned_calls(comm) < u->last_seq) return;
    u->state = ENDED;
    if (hki_comm_set_links(comm, u->of_host)) return;
    hki_record_own_fault(&comm->tasks, "has no memory for the rates of the links");
    hki_comm_handle_fault(comm);
}

static bool is_decided(void *arg) { return ((const hki_link_update *)arg)->state >= AGREED; }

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

void hki_link_update_end(hk_comm *comm)
{
    hki_link_update *u = comm->link_update;
    hki_link_update_cancel(comm);
    if (u && u->has_thread) {
        hki_lock_give(&comm->engine->lock);
        pthread_join(u->thread, NULL);
        hki_lock_take(&comm->engine->lock);
    }
    comm->link_update = NULL;
    hki_free(u);
}
