/* SPDX-License-Identifier: Apache-2.0
 * Owns the point-to-point queues, and enters sends and receives once their events and buffers allow
 * it. Nothing here sends a message or finishes a task. */
#include "task/p2p/p2p.h"

void hki_p2p_connect(const hki_tasks *tasks, hki_p2p_peer *peer, uint32_t rank)
{
    const hki_routes *routes = tasks->routes;
    peer->rank = rank;
    peer->local = hki_routes_local(routes, rank);
    peer->port = (peer->local ? routes->local_port : routes->remote_port)[HKI_P2P];
    if (!peer->port) return;
    const bool injects = peer->port->ops->inject;
    peer->inline_bytes = (uint32_t)(peer->port->per_peer_bytes - (injects ? 0 : HKI_RECORD_BYTES));
    if (injects && rank != routes->shape.rank) peer->fast_below = peer->inline_bytes + 1;
}

void hki_p2p_make_ready(hk_request *t)
{
    hki_tree_insert(&t->tasks->p2p.ready, &t->ready_node, t->order, t->order, 0);
}

/* Announcements to one peer with one tag keep the order of the calls. */
static void enqueue_clear_sends(hki_p2p *p2p, uint32_t peer, int32_t tag)
{
    for (;;) {
        hk_request *t = hki_p2p_task(hki_tree_find(p2p->sends, hki_tag_key(tag, peer)));
        if (!t || t->p2p != HKI_P2P_CLEAR) return;
        hki_tree_remove(&p2p->sends, &t->match_node);
        hki_queue_push(&p2p->peers[peer].announcements, t);
    }
}

void hki_p2p_start_or_block(hk_request *t)
{
    hki_p2p *p2p = &t->tasks->p2p;
    hk_request *blocker = t->prev ? hki_dependency_blocker(t) : NULL;
    if (blocker) {
        t->queue = blocker->blocked;
        blocker->blocked = t;
        return;
    }
    if (!hki_payload_ready(t)) return;
    t->p2p = HKI_P2P_CLEAR;
    if (t->kind == HKI_TASK_SEND) return enqueue_clear_sends(p2p, t->peer, t->tag);
    if (t->peer != HKI_ANY_RANK && !p2p->peers[t->peer].candidate)
        hki_p2p_set_candidate(&p2p->peers[t->peer], t);
}

void hki_p2p_submit(hk_request *t)
{
    hki_p2p *p2p = &t->tasks->p2p;
    if (t->peer == HKI_ANY_RANK)
        p2p->any_source++;
    else
        hki_p2p_activate(p2p, hki_p2p_peer_of(t->tasks, t->peer));
    hki_p2p_insert_by_tag(t->kind == HKI_TASK_RECV ? &p2p->receives : &p2p->sends, t);
    /* A match could finish the task, so it is left to the next progress. */
    const bool may_match = t->kind == HKI_TASK_RECV && p2p->waiting;
    const bool has_events = t->tasks->dependencies.event_wait || t->after.each;
    if (!may_match && (!has_events || hki_dependency_events_done(t)) &&
        hki_input_copy_prepare(t, t->out_bytes))
        hki_p2p_start_or_block(t);
    else
        hki_p2p_make_ready(t);
}

void hki_p2p_unblock(hk_request *finished)
{
    for (hk_request *t = finished->blocked; t; t = t->queue)
        hki_p2p_make_ready(t);
}

bool hki_p2p_open(hki_tasks *tasks)
{
    hki_p2p *p2p = &tasks->p2p;
    const uint32_t ranks = tasks->routes->shape.ranks;
    p2p->ranks = ranks;
    p2p->arrivals = HKI_P2P_FIRST_ARRIVAL;
    p2p->fingerprint = hki_mix(tasks->routes->shape.uid, 0x703270);
    p2p->peers = hki_alloc(ranks * sizeof *p2p->peers);
    p2p->active = hki_alloc((ranks + 63) / 64 * sizeof *p2p->active);
    return p2p->peers && p2p->active;
}

/* The rate times the round trip, within the credit that bounds the receiver's memory. A rate is
 * unknown if TCP did not reach it in the probe. */
size_t hki_p2p_in_flight_bytes(uint32_t mb_per_s, uint32_t latency_ns)
{
    const uint64_t rate = mb_per_s ? mb_per_s : UINT32_MAX;
    return hki_min(rate * (latency_ns / 500), HKI_CREDIT_BYTES / 2);
}

void hki_p2p_forget_peer_tasks(hki_p2p_peer *peer)
{
    peer->open = peer->reported = 0;
    peer->announcements.head = peer->data.head = peer->grants.head = NULL;
    peer->candidate = peer->advanced = peer->receiving = NULL;
}

void hki_p2p_forget_tasks(hki_tasks *tasks)
{
    hki_p2p *p2p = &tasks->p2p;
    p2p->receives = p2p->sends = p2p->announced = p2p->granted = p2p->ready = NULL;
    p2p->any_source = 0;
    for (uint32_t r = 0; p2p->peers && r < tasks->routes->shape.ranks; r++)
        hki_p2p_forget_peer_tasks(&p2p->peers[r]);
}

void hki_p2p_free(hki_p2p *p2p)
{
    HKI_ASSERT(!p2p->open);
    for (uint32_t r = 0; p2p->peers && r < p2p->ranks; r++)
        hki_free(p2p->peers[r].trials);
    hki_p2p_free_unexpected(p2p);
    hki_free(p2p->peers);
    hki_free(p2p->active);
}
