/* SPDX-License-Identifier: Apache-2.0 */
#include "sim/world.h"

#include "task/p2p/p2p.h"

#include <stdarg.h>
#include <stdio.h>
#include <string.h>

#define UID 77
#define BEGIN_US 1000000 /* on the clock of the ranks, when the simulation begins */
#define CHECK_US 50000   /* as whoever waits (engine/wait.c) */
#define ALARM_CALLS 16   /* so often a call looks whether another rank has failed */
#define SEEN_US 250000   /* how old the news may be that a rank waits */

/* ---- The transcript */

static char *end_of(const hki_world *w) { return w->transcript + w->transcript_bytes; }
static size_t room_in(const hki_world *w) { return w->transcript_room - w->transcript_bytes; }
/* n bytes were added, or would have been. */
static void advance(hki_world *w, int n)
{
    if (room_in(w) && n > 0) w->transcript_bytes += hki_min((size_t)n, room_in(w) - 1);
}

static void say(hki_world *w, const char *format, ...) __attribute__((format(printf, 2, 3)));
static void say(hki_world *w, const char *format, ...)
{
    va_list args;
    if (w->timed && (!w->transcript_bytes || end_of(w)[-1] == '\n'))
        advance(
            w, snprintf(end_of(w), room_in(w), "%8llu  ", (unsigned long long)hki_sim_now(w->sim)));
    va_start(args, format);
    advance(w, vsnprintf(end_of(w), room_in(w), format, args));
    va_end(args);
}

static void say_envelope(hki_world *w, const hki_record *r)
{
    const hk_dtype dtype = (hk_dtype)r->dtype;
    say(w, " tag %d %s[%llu]", r->tag, hk_dtype_name(dtype),
        (unsigned long long)(r->bytes / hki_max(1, hk_dtype_size(dtype))));
}

/* Returns whether the record is an announcement, which only payload can follow. */
static bool say_record(hki_world *w, const hki_record *r)
{
    switch (r->kind) {
    case HKI_RECORD_ANNOUNCE:
        say(w, "announce #%u", r->number);
        break;
    case HKI_RECORD_EAGER:
        say(w, "eager #%u", r->number);
        break;
    case HKI_RECORD_BUFFERED:
        say(w, "buffered #%u", r->number);
        break;
    case HKI_RECORD_ADVANCE:
    case HKI_RECORD_POSTED:
        say(w, "%s @%u", r->kind == HKI_RECORD_POSTED ? "posted" : "advance", r->number);
        say_envelope(w, r);
        return false;
    case HKI_RECORD_GRANT:
        say(w, "grant @%u", r->number);
        return false;
    case HKI_RECORD_RESUME:
        say(w, "resume @%u", r->number);
        return false;
    case HKI_RECORD_CREDIT:
        say(w, "credit %llu", (unsigned long long)r->bytes);
        return false;
    default:
        say(w, "kind %u", r->kind);
        return false;
    }
    say_envelope(w, r);
    return true;
}

static void say_records(hki_world *w, const uint8_t *data, size_t bytes)
{
    size_t at = 0;
    for (bool last = false; !last && at + HKI_RECORD_BYTES <= bytes; at += HKI_RECORD_BYTES) {
        const hki_record r = hki_record_get(data + at);
        if (at) say(w, " + ");
        last = say_record(w, &r);
    }
    if (at < bytes) say(w, ", %zu bytes with it", bytes - at);
    say(w, "\n");
}

/* Decodes the point-to-point messages of task/p2p/p2p.h. */
static void sent(void *arg, const hki_sim_message *m)
{
    hki_world *w = arg;
    const uint64_t label = m->fingerprint ^ w->rank[m->from].tasks.p2p.fingerprint;
    if (!w->transcript_room) return;
    say(w, "%u -> %u  ", m->from, m->to);
    if (m->channel == HKI_P2P && !label)
        say_records(w, m->payload, m->bytes);
    else if (m->channel == HKI_P2P && label & 1 && label <= UINT32_MAX)
        say(w, "data @%u, %zu bytes\n", (uint32_t)label >> 1, m->bytes);
    else
        say(w, "%zu bytes\n", m->bytes);
}

/* ---- What the others publish: within a host read in their memory, between hosts as they tell it
 */

static hki_world_rank *rank_of(const hki_board *b)
{
    return (hki_world_rank *)((uintptr_t)b->bulletin - offsetof(hki_world_rank, bulletin));
}

static uint64_t bit(uint32_t rank) { return UINT64_C(1) << rank; }

/* Can the network not reach that rank from this one? */
static bool is_cut_off(const hki_world_rank *k, uint32_t rank)
{
    const uint64_t island = k->world->island;
    return !(island & bit(k->routes.shape.rank)) != !(island & bit(rank));
}

/* What this rank can know of that one. */
static hki_bulletin *bulletin_of(const hki_board *b, uint32_t rank)
{
    const hki_world_rank *k = rank_of(b);
    return is_cut_off(k, rank) ? &k->world->published[rank] : &k->world->rank[rank].bulletin;
}

static bool has_left(const hki_board *b, uint32_t rank)
{
    return atomic_load(&bulletin_of(b, rank)->uid) != UID;
}

static bool entered(hki_board *b, uint32_t rank, uint64_t seq, hki_call_record *r)
{
    return hki_bulletin_entered(bulletin_of(b, rank), UID, seq, r);
}

static bool heard_enter(hki_board *b, uint32_t rank, uint64_t seq, hki_call_record *r)
{
    return atomic_load(&bulletin_of(b, rank)->entered) < seq + HKI_KNOWN &&
           entered(b, rank, seq, r);
}

static bool calls(hki_board *b, uint32_t rank, uint64_t *entered_last, uint64_t *finished)
{
    const hki_bulletin *its = bulletin_of(b, rank);
    *entered_last = atomic_load(&its->entered);
    *finished = atomic_load(&its->activity.finished);
    return !has_left(b, rank);
}

static const hki_bulletin *bulletin(const hki_board *b, uint32_t rank)
{
    return &rank_of(b)->world->rank[rank].bulletin;
}

static const hki_bulletin *no_bulletin(const hki_board *b, uint32_t rank) { return NULL; }

static uint64_t waits(hki_board *b, uint32_t rank, uint64_t now_us, uint32_t *waiting_for)
{
    const hki_activity *its = &bulletin(b, rank)->activity;
    *waiting_for = atomic_load(&its->waiting_for);
    const uint64_t said_us = atomic_load(&its->checked_us);
    const bool valid = !has_left(b, rank) && atomic_load(&its->state) == 2;
    return valid && said_us + SEEN_US >= now_us ? said_us : 0;
}

static void tell_wait(hki_board *b, uint32_t waiting_for, uint64_t now_us)
{
    rank_of(b)->told_wait_for = waiting_for;
    rank_of(b)->told_wait_us = now_us;
}

static uint64_t heard_wait(hki_board *b, uint32_t rank, uint64_t now_us, uint32_t *waiting_for)
{
    const hki_world_rank *its = &rank_of(b)->world->rank[rank];
    *waiting_for = its->told_wait_for;
    const bool valid = !is_cut_off(rank_of(b), rank);
    return valid && its->told_wait_us + SEEN_US >= now_us ? its->told_wait_us : 0;
}

/* Does that rank live, or did it end as it should, as far as this one can know? */
static bool lives(hki_world_rank *k, uint32_t rank)
{
    const bool died = is_cut_off(k, rank) ? k->world->dead & bit(rank)
                                          : hki_sim_killed(k->world->sim, rank);
    if (!died || has_left(&k->board, rank)) return true;
    k->dead |= bit(rank);
    return false;
}

static hk_status gone(hki_board *b, uint32_t rank, uint64_t now_us)
{
    hki_world_rank *k = rank_of(b);
    if (has_left(b, rank)) return HK_PEER_LEFT;
    if (lives(k, rank)) return HK_OK;
    for (uint32_t r = 0; r < k->world->ranks; r++)
        lives(k, r); /* it may have ended because another one had died */
    return HK_PEER_LOST;
}

static hki_presence presence(hki_board *b, uint32_t rank, uint64_t now_us, uint64_t *since_us)
{
    hki_world_rank *k = rank_of(b);
    if (has_left(b, rank)) return HKI_PRESENT;
    if (!lives(k, rank)) return HKI_DIED;
    if (is_cut_off(k, rank)) {
        *since_us = BEGIN_US + k->world->cut_us;
        return HKI_UNREACHABLE;
    }
    const bool stopped = hki_sim_stalled(k->world->sim, rank, since_us);
    *since_us += BEGIN_US;
    return stopped ? HKI_STOPPED : HKI_PRESENT;
}

static bool failed(hki_board *b, hki_failure_report *n, uint64_t now_us)
{
    const hki_world_rank *k = rank_of(b);
    const uint32_t ranks = k->world->ranks;
    uint64_t fewest = UINT64_MAX, entered_last, finished;
    uint64_t here = 0; /* whom this board reaches */
    for (uint32_t r = 0; r < ranks; r++)
        if (hki_routes_board(&k->routes, r) == b) here |= bit(r);
    for (uint32_t r = 0; r < ranks; r++) {
        const hki_bulletin *its = bulletin_of(b, r);
        if (!(here & bit(r)) || its == b->bulletin || atomic_load(&its->state) != HKI_RANK_FAILED)
            continue;
        *n = its->failure_report;
        return true;
    }
    for (uint32_t r = 0; r < ranks; r++) {
        calls(b, r, &entered_last, &finished);
        if (!(k->dead & here & bit(r)) || finished >= fewest) continue;
        *n = (hki_failure_report){.status = HK_PEER_LOST, .culprit = r};
        fewest = finished;
    }
    return k->dead & here;
}

static bool alarmed(hki_board *b)
{
    hki_failure_report n;
    return failed(b, &n, 0);
}

static bool fail(hki_board *b, const hki_failure_report *n, bool is_death)
{
    const hki_world_rank *k = rank_of(b);
    char text[HKI_TEXT];
    if (atomic_load(&b->bulletin->state) == HKI_RANK_FAILED) return true;
    hki_failure_text(n, &k->routes, text);
    say(k->world, "%u       broken: %s\n", k->routes.shape.rank, text);
    b->bulletin->failure_report = *n;
    atomic_store(&b->bulletin->state, (uint32_t)HKI_RANK_FAILED);
    hki_sim_withdraw(k->world->sim, k->routes.shape.rank);
    return true;
}

static const hki_board_ops within_host = {.entered = entered,
                                          .calls = calls,
                                          .waits = waits,
                                          .gone = gone,
                                          .presence = presence,
                                          .failed = failed,
                                          .alarmed = alarmed,
                                          .bulletin = bulletin,
                                          .fail = fail};
static const hki_board_ops between_hosts = {.entered = heard_enter,
                                            .calls = calls,
                                            .waits = heard_wait,
                                            .gone = gone,
                                            .presence = presence,
                                            .failed = failed,
                                            .alarmed = alarmed,
                                            .bulletin = no_bulletin,
                                            .tell_wait = tell_wait,
                                            .fail = fail};

bool hki_world_spread(hki_world *w, const uint32_t *host)
{
    HKI_ASSERT(!w->layout);
    w->layout = hki_layout_new(w->ranks, host);
    for (uint32_t r = 0; w->layout && r < w->ranks; r++) {
        hki_world_rank *k = &w->rank[r];
        w->peer[r].group = host[r];
        if (w->layout->hosts == 1) continue;
        static const hki_transport simulated = {.name = "simulated"};
        k->remote =
            (hki_board){.ops = &between_hosts, .bulletin = &k->bulletin, .transport = &simulated};
        k->routes.remote = &k->remote;
        k->tasks.cache.where = HKI_REMOTE;
    }
    return w->layout;
}

void hki_world_set_eager_limit(hki_world *w, size_t bytes)
{
    for (uint32_t r = 0; r < w->ranks; r++)
        w->rank[r].tasks.p2p.eager_limit = bytes;
}

bool hki_world_set_high_latency(hki_world *w, uint32_t mb_per_s)
{
    const uint32_t latency_ns = 1000000;
    uint32_t host[HKI_WORLD_RANKS];
    for (uint32_t r = 0; r < w->ranks; r++) {
        host[r] = r;
        w->rank[r].routes.shape.latency_ns = latency_ns;
        w->rank[r].tasks.p2p.in_flight_bytes = hki_p2p_in_flight_bytes(mb_per_s, latency_ns);
    }
    return hki_world_spread(w, host);
}

void hki_world_cut(hki_world *w, uint64_t island)
{
    HKI_ASSERT(!w->island);
    w->island = island;
    w->cut_us = hki_sim_now(w->sim);
    for (uint32_t r = 0; r < w->ranks; r++) {
        memcpy(&w->published[r], &w->rank[r].bulletin, sizeof w->published[r]);
        if (hki_sim_killed(w->sim, r)) w->dead |= bit(r);
        for (uint32_t q = 0; q < r; q++)
            if (is_cut_off(&w->rank[r], q)) hki_sim_cut(w->sim, r, q);
    }
    say(w, "network cut between ranks %#llx and the others\n", (unsigned long long)island);
}

/* ---- Ranks */

/* Looks after the ranks it waits for, and after one more in turn, as the engine does. */
static void check(hki_world_rank *k, uint64_t now_us)
{
    k->next_check_us = now_us + k->world->check_us;
    k->turn = (k->turn + 1) % k->world->ranks;
    lives(k, k->turn);
    hki_failure_check(&k->failure, &k->tasks, BEGIN_US + now_us);
}

/* The end of hk_comm_destroy. */
static void leave(hki_world_rank *k, uint64_t now_us)
{
    hki_tasks *tasks = &k->tasks;
    if (!hki_is_broken(tasks) && (tasks->unfinished || hki_p2p_undrained(tasks) != UINT32_MAX)) {
        if (now_us >= k->leave_by_us)
            hki_failure_not_drained(&k->failure, tasks, BEGIN_US + now_us);
        return;
    }
    check(k, now_us);
    if (!hki_is_broken(tasks) && tasks->fault.status) return;
    say(k->world, "%u       leaves\n", k->routes.shape.rank);
    k->leaving = false;
    if (hki_is_broken(tasks)) return; /* its memory stays as long as others may need it */
    k->left = true;
    hki_sim_leave(k->world->sim, k->routes.shape.rank);
    atomic_store(&k->bulletin.uid, 0);
}

/* What the threads of a process do for a communicator: they make progress while there is any, and
 * look after the other ranks now and then. */
static uint64_t act(void *arg, uint64_t now_us)
{
    hki_world_rank *k = arg;
    hki_tasks *tasks = &k->tasks;
    uint64_t before;
    do {
        if (k->left) return HKI_SIM_NEVER; /* its peers may overwrite what it has not read */
        before = k->engine.progress;
        if (!hki_is_broken(tasks)) hki_task_pump(tasks);
        if (tasks->p2p.open && !hki_stopped(tasks)) hki_p2p_pump(tasks);
        if ((tasks->p2p.eager_limit || k->leaving) && !hki_stopped(tasks)) hki_p2p_drain(tasks);
        if (hki_sim_killed(k->world->sim, k->routes.shape.rank)) return HKI_SIM_NEVER;
        if (tasks->fault.status) hki_failure_handle(&k->failure, tasks, BEGIN_US + now_us);
        if ((tasks->unfinished || k->leaving) && now_us >= k->next_check_us) check(k, now_us);
        hki_callbacks_run(&k->engine, false);
        if (k->leaving) leave(k, now_us);
    } while (k->engine.progress != before);
    return tasks->unfinished || k->leaving ? k->next_check_us : HKI_SIM_NEVER;
}

static void ended(void *arg, hk_status status)
{
    hki_world_call *c = arg;
    hki_world *w = c->world;
    c->over = true;
    c->status = status;
    say(w, "%u       %s #%llu: %s\n", c->rank, hki_op_name((hki_op)c->signature.op),
        (unsigned long long)c->number, hk_status_name(status));
    if (w->over) w->over(c);
}

/* ---- Calls */

/* NULL without memory. Otherwise the call is over if the communicator is broken. */
static hki_world_call *new_call(hki_world *w, uint32_t rank, const hki_signature *signature,
                                uint64_t number)
{
    hki_world_call *c = hki_alloc(sizeof *c);
    char text[112];
    if (!c) return NULL;
    *c = (hki_world_call){.next = w->calls,
                          .world = w,
                          .signature = *signature,
                          .rank = rank,
                          .number = number,
                          .source = -1};
    w->calls = c;
    hki_signature_text(signature, number, text, sizeof text);
    say(w, "%u       %s\n", rank, text);
    if (hki_is_broken(&w->rank[rank].tasks))
        ended(c, (hk_status)w->rank[rank].failure.report.status);
    return c;
}

/* Its task is on its way, or has failed already. */
static void follow(hki_world_call *c, hk_request *t)
{
    t->done = ended;
    t->done_arg = c;
    t->source = &c->source;
    hki_task_begin_time(t, BEGIN_US + hki_sim_now(c->world->sim));
    hki_sim_wake(c->world->sim, c->rank);
}

const hki_world_call *hki_world_issue(hki_world *w, uint32_t rank, hki_signature signature,
                                      const void *in, void *out)
{
    hki_tasks *tasks = &w->rank[rank].tasks;
    signature.redop = HKI_NO_REDUCTION;
    hki_world_call *c = new_call(w, rank, &signature, tasks->p2p.next_id + 1);
    if (!c || c->over) return c;
    hk_request *t = hki_p2p_new(tasks, &signature, in, out);
    if (!t) return NULL;
    follow(c, t);
    hki_task_submit(tasks, t);
    return c;
}

/* The fast path, if nothing is under way that this call must not overtake. */
static bool collect_now(hki_world_call *c, hki_entry *e, const hki_call *call, const void *in,
                        void *out)
{
    hki_tasks *tasks = &c->world->rank[c->rank].tasks;
    hk_request *t;
    if (tasks->executor == HKI_EVENT || tasks->unfinished || !tasks->free || !e->prepared ||
        e->stray)
        return false;
    if (hki_task_fast_path(tasks, e, in, out, hki_in_bytes(call), hki_out_bytes(call), &t)) {
        ended(c, HK_OK);
    } else {
        t->held = false;
        follow(c, t);
    }
    hki_cache_unpin(e);
    return true;
}

const hki_world_call *hki_world_collect(hki_world *w, const hki_call *call, const hki_algo *forced,
                                        bool blocks, const void *in, void *out)
{
    hki_world_rank *k = &w->rank[call->rank];
    hki_tasks *tasks = &k->tasks;
    char error[160];
    hk_status status;
    if (tasks->seq % ALARM_CALLS == 0 && !hki_is_broken(tasks) && hki_failure_alarmed(tasks))
        hki_failure_check(&k->failure, tasks, BEGIN_US + hki_sim_now(w->sim));
    hki_entry *e = hki_cache_get(&tasks->cache, call, hki_wish_for(forced), 0, &status, error);
    if (!e) return NULL;
    hki_world_call *c = new_call(w, call->rank, &e->signature, tasks->seq + 1);
    if (!c || c->over) {
        hki_cache_unpin(e);
        return c;
    }
    if (blocks && collect_now(c, e, call, in, out)) return c;
    hk_request *t = hki_collective_new(tasks, e, in, out, hki_in_bytes(call), hki_out_bytes(call));
    if (!t) return NULL;
    follow(c, t);
    hki_task_submit(tasks, t);
    return c;
}

void hki_world_leave(hki_world *w, uint32_t rank)
{
    w->rank[rank].leaving = true;
    hki_advance_teardown(&w->rank[rank].tasks, HKI_DRAINING);
    w->rank[rank].leave_by_us = hki_sim_now(w->sim) + w->rank[rank].tasks.timeout_us;
    hki_sim_wake(w->sim, rank);
}

void hki_world_abort(hki_world *w, uint32_t rank)
{
    hki_world_rank *k = &w->rank[rank];
    atomic_store(&k->tasks.aborted, true);
    hki_failure_check(&k->failure, &k->tasks, BEGIN_US + hki_sim_now(w->sim));
    hki_sim_wake(w->sim, rank);
}

void hki_world_run(hki_world *w, uint64_t us) { hki_sim_run(w->sim, hki_sim_now(w->sim) + us); }

/* ---- Making and ending it */

static bool open_rank(hki_world *w, uint32_t r)
{
    hki_world_rank *k = &w->rank[r];
    k->world = w;
    k->board = (hki_board){.ops = &within_host, .bulletin = &k->bulletin};
    hki_bulletin_open(&k->bulletin, UID);
    w->peers[r] = &w->peer[r];
    w->peer[r] = (hki_peer){.host = "sim", .pid = (int32_t)r};
    k->engine.called_end = &k->engine.called;
    hki_lock_take(&k->engine.lock);
    k->routes = (hki_routes){
        .shape = {.uid = UID, .ranks = w->ranks, .rank = r, .channels = HKI_P2P + 1},
        .peers = w->peers,
        .local = &k->board,
        .bulletin = &k->bulletin};
    for (uint32_t c = 0; c <= HKI_P2P; c++)
        k->routes.port[c] = k->routes.local_port[c] = k->routes.remote_port[c] =
            hki_sim_port(w->sim, r, c);
    k->failure.silence_us = 3000000;
    k->tasks.engine = &k->engine;
    k->tasks.routes = &k->routes;
    k->tasks.timeout_us = 10000000;
    k->tasks.stall_us = 60000000;
    k->tasks.cache.uid = UID;
    k->tasks.cache.where = HKI_LOCAL;
    k->tasks.cache.slot_bytes = k->routes.shape.slot_bytes = k->routes.port[0]->slot_bytes;
    k->tasks.local_ranks = w->ranks;
    k->tasks.ways.mode = HKI_COPY_BY_RING; /* else the clock would decide */
    hki_sim_act(w->sim, r, act, k);
    return hki_recorder_open(&k->engine.recorder, 0) && hki_tasks_open(&k->tasks);
}

bool hki_world_open(hki_world *w, const hki_sim_params *params)
{
    HKI_ASSERT(params->ranks <= HKI_WORLD_RANKS);
    memset(w, 0, sizeof *w);
    hki_sim_params p = *params;
    p.channels = HKI_P2P + 1;
    p.cells = true; /* an announcement that nobody takes must not hold up messages to others */
    p.transcript_bytes = 0; /* there is one of its own */
    w->ranks = params->ranks;
    w->check_us = CHECK_US;
    w->sim = hki_sim_create(&p);
    w->transcript_room = params->transcript_bytes;
    w->transcript = hki_alloc(w->transcript_room + 1);
    if (!w->sim || !w->transcript) return false;
    hki_sim_listen(w->sim, sent, w);
    for (uint32_t r = 0; r < w->ranks; r++)
        if (!open_rank(w, r)) return false;
    return true;
}

void hki_world_close(hki_world *w)
{
    for (uint32_t r = 0; r < w->ranks && w->rank[r].tasks.engine; r++) {
        hki_world_rank *k = &w->rank[r];
        hki_tasks_fail(&k->tasks, HK_ABORTED);
        hki_callbacks_run(&k->engine, false);
        hki_tasks_close(&k->tasks);
        hki_recorder_close(&k->engine.recorder);
    }
    while (w->calls) {
        hki_world_call *c = w->calls;
        w->calls = c->next;
        hki_free(c);
    }
    hki_sim_destroy(w->sim);
    hki_free(w->layout);
    hki_free(w->transcript);
}
