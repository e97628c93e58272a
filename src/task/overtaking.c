/* SPDX-License-Identifier: Apache-2.0 */
#include "task/task.h"

#include "base/origin.h"
#include "net/shm/shm_area.h"
#include "os/os.h"
#include "task/staging/staging.h"
#include "task/task_queue.h"

#define STUCK_US 1000
#define STUCK_ROUND_TRIPS 4 /* in addition */

/* ---- The receiver */

/* The executor reports counts that differ, and types if the whole fingerprint shows that. */
static bool is_of_call(const hki_call_port *p, const hki_msg *m)
{
    const hki_call *c = &p->task->entry->plan.call;
    const uint64_t term = m->fingerprint - p->part.fingerprint,
                   mask = hki_op_own_counts(c->op) ? UINT32_MAX : m->mask;
    if (m->mask == UINT64_MAX && term - hki_origin_term(p->task->origin) <= UINT32_MAX) return true;
    return hki_origin_of_term(term, mask) < HKI_ORIGINS ||
           hki_origin_of_term(term - c->pair_type, mask) < HKI_ORIGINS;
}

/* Returns whether an earlier call of this rank may have yet to read from the task's FIFOs. */
static bool shares_fifos(const hk_request *t)
{
    const hk_request *overtaker = t->tasks->channels[HKI_OVERTAKING_CHANNEL].head;
    return overtaker && overtaker->seq <= t->seq;
}

/* Returns the channel that has the peer's first message of this call, if any has. A message that
 * cannot belong to another call counts, so that the executor reports a mismatch. */
static hki_part_channel find_channel(hki_call_port *p, uint32_t peer, hki_msg *m)
{
    hki_tasks *tasks = p->task->tasks;
    hki_port *home = p->part.channel[HKI_USUAL_CHANNEL],
             *other = p->part.channel[HKI_WORKER_CHANNEL];
    const hki_go go = home->ops->peek(home, peer, m);
    if (go == HKI_BROKEN) return HKI_USUAL_CHANNEL;
    /* Only after the peek does this cover the message that was found. */
    const bool overtakes = hki_peer_overtaker(tasks->routes, peer) >= p->task->seq;
    if (overtakes) {
        hki_msg moved;
        const hki_go there = other->ops->peek(other, peer, &moved);
        tasks->overtaking.is_seen = true;
        if (there == HKI_BROKEN || (there == HKI_GO && is_of_call(p, &moved)))
            return HKI_WORKER_CHANNEL;
    }
    /* A call on GPU buffers has other fingerprints, and only ranks without data overtake. */
    const bool is_certain = p->task->staged || !(overtakes || shares_fifos(p->task));
    return go == HKI_GO && (is_certain || is_of_call(p, m)) ? HKI_USUAL_CHANNEL : HKI_NO_CHANNEL;
}

static hki_go peek(hki_port *port, uint32_t peer, hki_msg *m)
{
    hki_call_port *p = (hki_call_port *)port;
    if (!p->part.in[peer]) p->part.in[peer] = find_channel(p, peer, m);
    hki_port *in = p->part.channel[p->part.in[peer]];
    const hki_go go = in ? in->ops->peek(in, peer, m) : HKI_NOT_YET;
    if (go == HKI_BROKEN) hki_port_break(port, in->status, in->culprit);
    /* A local rank may be waiting for a copy of a zero-copy message on the other channel. */
    if (go == HKI_NOT_YET && p->part.mark) port->ops->settled(port, p->part.mark, true);
    return go;
}

static void expect(hki_port *port, uint32_t peer, void *place, size_t bytes, size_t ahead,
                   uint64_t fingerprint)
{
    const hki_call_port *p = (hki_call_port *)port;
    if (!p->part.in[peer] && shares_fifos(p->task)) return;
    hki_port *in = p->part.channel[p->part.in[peer] ? p->part.in[peer] : HKI_USUAL_CHANNEL];
    if (in->ops->expect) in->ops->expect(in, peer, place, bytes, ahead, fingerprint);
}

/* ---- The sender */

/* A receiver's first message says that it has entered the call. */
static hki_go reserve(hki_port *port, const hki_outgoing *o, hki_places *places)
{
    const hki_call_port *p = (hki_call_port *)port;
    const uint32_t peer = port->holder = o->peers[0];
    if (p->is_gated && !p->part.in[peer] && hki_routes_local(p->task->tasks->routes, peer))
        return HKI_NOT_YET;
    return hki_part_port_ops.reserve(port, o, places);
}

void hki_call_port_init(hki_call_port *p, void *lanes)
{
    p->ops = hki_part_port_ops;
    p->ops.peek = peek;
    p->ops.expect = expect;
    p->ops.reserve = reserve;
    p->part.in = lanes;
}

void hki_call_port_attach(hki_call_port *p, hk_request *t)
{
    const hki_routes *routes = t->tasks->routes;
    const bool has_moved = t->channel == HKI_OVERTAKING_CHANNEL;
    p->part = (hki_part_port){
        .port = {.ops = &p->ops,
                 .ranks = routes->shape.ranks,
                 .rank = routes->shape.rank,
                 .stores = t->run.port->stores},
        .channel = {NULL, routes->port[has_moved ? t->tasks->overtaking.home : t->channel],
                    routes->port[HKI_OVERTAKING_CHANNEL]},
        .out = has_moved ? HKI_WORKER_CHANNEL : HKI_USUAL_CHANNEL,
        .in = memset(p->part.in, 0, routes->shape.ranks),
        .fingerprint = t->run.fingerprint - hki_origin_term(t->run.origin),
        .mark = t->run.last_lent};
    p->task = t;
    p->is_gated = t->entry->is_gated;
    t->run.port = &p->part.port;
    if (p->is_gated) hki_run_hand_over(&t->run);
}

/* ---- Moving a call */

static bool is_on_gpu(const hk_request *t) { return t->staged && !t->staged->host_access; }

/* Its messages must not be behind any that their receiver may leave unread, nor take two channels
 * to one peer. And what a late local rank leaves in the ring would block the calls after it. */
bool hki_may_send_before_overtaking(const hk_request *t, const hk_request *before)
{
    const hki_program *g = &t->entry->program;
    if (!before->entry->decoupling || g->chunks > 1) return false;
    for (uint32_t i = 0; i < g->first_sends; i++) {
        const hki_step *s = &g->plan->steps[i];
        for (uint32_t k = 0; g->steps[i].bytes > HKI_SHM_INLINE && k < s->nto; k++)
            if (hki_routes_local(t->tasks->routes, g->plan->peers[s->to + k])) return false;
    }
    return true;
}

static bool is_oldest_stuck(hki_tasks *tasks)
{
    hki_overtaking *o = &tasks->overtaking;
    const hki_channel *ch = tasks->channels;
    if (!ch[0].head || (ch[1].head && ch[1].head->seq < ch[0].head->seq)) ch++;
    const hk_request *t = ch->head;
    if (t->started && t->entry->tree && ch->vote.verdict == HKI_ALL_ENTERED) return false;
    const uint32_t steps = t->started ? t->run.steps_done : 0;
    const uint64_t now_us = hki_now_us();
    if (o->seq != t->seq || o->steps != steps) {
        o->seq = t->seq;
        o->steps = steps;
        o->since_us = now_us;
    }
    const uint64_t round_trip_us = tasks->routes->shape.latency_ns / 500;
    if (now_us >= o->since_us + STUCK_US + STUCK_ROUND_TRIPS * round_trip_us) return true;
    tasks->engine->polls = true;
    return false;
}

static void move(hki_tasks *tasks, hk_request *t)
{
    hki_channel *from = &tasks->channels[t->channel];
    hk_request *before = from->head;
    while (before->queue != t)
        before = before->queue;
    if (t->entry->program.chunks) atomic_store(&tasks->routes->bulletin->overtaker, t->seq);
    before->queue = t->queue;
    if (from->tail == t) from->tail = before;
    if (from->ahead == t) from->ahead = NULL;
    tasks->overtaking.home = t->transit ? HKI_BULK_CHANNEL : t->channel;
    tasks->in_transit -= t->transit != HKI_ONE_CHANNEL;
    t->transit = HKI_ONE_CHANNEL;
    t->channel = HKI_OVERTAKING_CHANNEL;
    t->queue = NULL;
    hki_task_enqueue(tasks, t);
    tasks->engine->progress++;
    if (!t->sends_first) return;
    const hki_run sent = t->run; /* it has not used its working memory */
    hki_task_begin_run(t, t->in, t->out);
    t->run.step = sent.step;
    t->run.steps_done = sent.steps_done;
}

static bool waits_to_overtake(const hk_request *t)
{
    return t->kind == HKI_TASK_COLLECTIVE && t != t->tasks->channels[t->channel].head &&
           hki_may_overtake(t->tasks, t->entry) && !is_on_gpu(t);
}

/* Only the oldest such call moves, so that each rank sends there in the order of the calls. */
void hki_overtake(hki_tasks *tasks)
{
    const hki_channel *ch = tasks->channels;
    if (hki_stopped(tasks) || ch[HKI_OVERTAKING_CHANNEL].head ||
        (ch[0].head == ch[0].tail && ch[1].head == ch[1].tail) ||
        tasks->overtaking.newest <= hki_tasks_finished(tasks) || !is_oldest_stuck(tasks))
        return;
    hk_request *t = tasks->first;
    while (t && !waits_to_overtake(t))
        t = t->next;
    if (t && hki_task_clear(t)) move(tasks, t);
}

/* Such a call needs all ranks, so the earlier one cannot be stuck while it could finish. */
bool hki_awaits_overtaker(const hk_request *t)
{
    return shares_fifos(t) && (!hki_may_overtake(t->tasks, t->entry) || is_on_gpu(t));
}
