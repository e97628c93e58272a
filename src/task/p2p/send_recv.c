/* SPDX-License-Identifier: Apache-2.0
 * Creates sends and receives, and makes progress on the peers that have any. */
#include "task/p2p/p2p.h"

hk_request *hki_p2p_new(hki_tasks *tasks, const hki_signature *call, const void *in, void *out)
{
    hk_request *t = hki_task_new(tasks, call->op == HKI_SEND ? HKI_TASK_SEND : HKI_TASK_RECV);
    if (t) hki_p2p_init(t, call, in, out, call->count * hki_dtype_size((hk_dtype)call->dtype));
    return t;
}

/* Returns whether any task was taken. */
static bool start_ready(hki_tasks *tasks)
{
    bool any = false;
    for (uint64_t from = 0; tasks->p2p.ready && !hki_stopped(tasks);) {
        hk_request *t = hki_tree_owner(hki_tree_lower_bound(tasks->p2p.ready, from),
                                       offsetof(hk_request, ready_node));
        if (!t) break;
        const bool events_done = hki_dependency_events_done(t);
        if (!events_done && tasks->dependencies.event_wait) break; /* all later tasks wait too */
        if (!events_done || !hki_input_copy_prepare(t, t->out_bytes)) {
            from = t->order + 1;
            continue;
        }
        hki_tree_remove(&tasks->p2p.ready, &t->ready_node);
        hki_p2p_start_or_block(t);
        if (t->kind == HKI_TASK_RECV && t->p2p == HKI_P2P_CLEAR)
            hki_p2p_match_waiting(tasks, t->tag);
        any = true;
    }
    return any;
}

/* Is it known that the rank has sent nothing yet? Then its lane need not even be mapped. */
static bool is_silent(const hki_tasks *tasks, uint32_t rank)
{
    if (tasks->p2p.peers[rank].arrived) return false;
    const hki_board *b = hki_routes_board(tasks->routes, rank);
    const hki_bulletin *its = b->ops->bulletin(b, rank);
    return its && !atomic_load(&its->sends);
}

static void poll_all(hki_tasks *tasks)
{
    for (uint32_t r = 0; r < tasks->p2p.ranks; r++)
        if (!is_silent(tasks, r)) hki_p2p_poll(tasks, hki_p2p_peer_of(tasks, r), true);
}

static void pump_active(hki_tasks *tasks, bool poll)
{
    hki_p2p *p2p = &tasks->p2p;
    for (uint32_t word = 0; word * 64 < p2p->ranks; word++)
        for (uint64_t bits = p2p->active[word]; bits && !hki_stopped(tasks); bits &= bits - 1) {
            hki_p2p_peer *peer = &p2p->peers[word * 64 + (uint32_t)__builtin_ctzll(bits)];
            if (poll && peer->open) hki_p2p_poll(tasks, peer, false);
            if (hki_p2p_has_output(peer)) hki_p2p_flush(tasks, peer);
            if (!peer->open && peer->credit_due < HKI_CREDIT_BATCH)
                p2p->active[word] &= ~(bits & -bits);
        }
}

static void poll_payloads(hki_tasks *tasks)
{
    for (hk_request *t = hki_payload_poll(tasks), *next; t; t = next) {
        next = t->queue;
        if (t->p2p == HKI_P2P_NEW)
            hki_p2p_make_ready(t);
        else
            hki_task_finish(t, HK_OK);
    }
}

void hki_p2p_pump(hki_tasks *tasks)
{
    HKI_DEBUG_ASSERT(hki_lock_held(&tasks->engine->lock));
    hki_p2p *p2p = &tasks->p2p;
    poll_payloads(tasks);
    /* Every message is taken, so that a receive from any rank gets the oldest and none starves. */
    if (p2p->any_source) poll_all(tasks);
    if (p2p->ready) start_ready(tasks);
    do
        pump_active(tasks, true);
    while (p2p->ready && start_ready(tasks));
}

void hki_p2p_start_send(hk_request *t)
{
    hki_tasks *tasks = t->tasks;
    if (!hki_stopped(tasks)) hki_p2p_flush(tasks, &tasks->p2p.peers[t->peer]);
}

void hki_p2p_drain(hki_tasks *tasks)
{
    poll_all(tasks);
    pump_active(tasks, false);
}

bool hki_p2p_may_be_received(const hki_tasks *tasks)
{
    for (const hk_request *t = tasks->first; t; t = t->next)
        if (t->kind == HKI_TASK_SEND &&
            (t->p2p == HKI_P2P_MOVING || !tasks->p2p.peers[t->peer].is_closing))
            return true;
    return false;
}

uint32_t hki_p2p_undrained(const hki_tasks *tasks)
{
    const hki_routes *routes = tasks->routes;
    const uint32_t end = hki_has_failed(tasks) ? routes->shape.channels : HKI_PORTS;
    for (uint32_t c = hki_has_failed(tasks) ? HKI_P2P : 0; c < end; c++)
        for (uint32_t r = 0; routes->port[c] && r < routes->shape.ranks; r++) {
            const uint32_t optional = c == HKI_P2P ? tasks->p2p.peers[r].optional_last : 0;
            hki_port *port = routes->port[c];
            if (r != routes->shape.rank && port->ops->unread(port, r) > optional) return r;
        }
    return UINT32_MAX;
}
