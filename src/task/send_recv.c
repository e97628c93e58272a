/* SPDX-License-Identifier: Apache-2.0
 * Starts sends and receives once their events and buffers allow it, and makes progress on the peers
 * that have any. */
#include "task/p2p.h"

#include <string.h>

hk_request *hki_p2p_new(hki_tasks *tasks, const hki_signature *call, const void *in, void *out)
{
    const bool sends = call->op == HKI_SEND;
    hk_request *t = hki_task_new(tasks, sends ? HKI_TASK_SEND : HKI_TASK_RECV);
    if (!t) return NULL;
    const size_t bytes = call->count * hki_dtype_size((hk_dtype)call->dtype);
    t->in = in;
    t->out = out;
    t->in_bytes = sends ? bytes : 0;
    t->out_bytes = sends ? 0 : bytes;
    t->peer = call->root == HK_ANY_SOURCE ? HKI_ANY_RANK : (uint32_t)call->root;
    t->tag = call->tag;
    t->timeout_us = tasks->timeout_us;
    t->transfer = (hki_transfer){0};
    t->own_signature = *call;
    t->signature = &t->own_signature;
    t->seq = tasks->p2p.next_id + 1;
    return t;
}

void hki_p2p_connect(const hki_tasks *tasks, hki_p2p_peer *peer, uint32_t rank)
{
    const hki_routes *routes = tasks->routes;
    peer->rank = rank;
    peer->local = hki_routes_local(routes, rank);
    peer->port = (peer->local ? routes->local_port : routes->remote_port)[HKI_P2P];
    HKI_ASSERT(peer->port->per_peer_bytes >= 2 * HKI_RECORD_BYTES);
}

/* ---- Dependencies */

static void make_ready(hk_request *t)
{
    hki_tree_insert(&t->tasks->p2p.ready, &t->ready_node, t->order, t->order, 0);
}

static void insert_by_tag(hki_tree_node **tree, hk_request *t)
{
    hki_tree_insert(tree, &t->match_node, hki_tag_key(t->tag, t->peer), t->order, 0);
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

/* Starts a task whose events are recorded, or lets it wait for a task that uses its buffer. */
static void start_or_block(hk_request *t)
{
    hki_p2p *p2p = &t->tasks->p2p;
    hk_request *blocker = t->prev ? hki_dependency_blocker(t) : NULL;
    if (blocker) {
        t->queue = blocker->blocked;
        blocker->blocked = t;
        return;
    }
    t->p2p = HKI_P2P_CLEAR;
    if (t->kind == HKI_TASK_SEND) return enqueue_clear_sends(p2p, t->peer, t->tag);
    if (t->peer != HKI_ANY_RANK && !p2p->peers[t->peer].candidate)
        hki_p2p_set_candidate(&p2p->peers[t->peer], t);
    if (p2p->waiting) hki_p2p_match_waiting(t->tasks, t->tag);
}

void hki_p2p_submit(hk_request *t)
{
    hki_p2p *p2p = &t->tasks->p2p;
    if (t->peer == HKI_ANY_RANK)
        p2p->any_source++;
    else
        hki_p2p_activate(p2p, hki_p2p_peer_of(t->tasks, t->peer));
    insert_by_tag(t->kind == HKI_TASK_RECV ? &p2p->receives : &p2p->sends, t);
    /* An unexpected message could finish a receive. */
    const bool has_events = t->tasks->dependencies.event_wait;
    if ((!has_events || hki_dependency_events_done(t)) && !(t->kind == HKI_TASK_RECV && p2p->waiting))
        start_or_block(t);
    else
        make_ready(t);
}

void hki_p2p_unblock(hk_request *finished)
{
    for (hk_request *t = finished->blocked; t; t = t->queue)
        make_ready(t);
}

/* Returns whether any task was taken. */
static bool start_ready(hki_tasks *tasks)
{
    bool any = false;
    while (tasks->p2p.ready && !hki_stopped(tasks)) {
        hk_request *t = hki_tree_owner(hki_tree_lower_bound(tasks->p2p.ready, 0),
                                       offsetof(hk_request, ready_node));
        if (!hki_dependency_events_done(t)) break; /* all later tasks wait too */
        hki_tree_remove(&tasks->p2p.ready, &t->ready_node);
        start_or_block(t);
        any = true;
    }
    return any;
}

/* ---- Progress */

/* Is it known that the rank has sent nothing yet? Then its lane need not even be mapped. */
static bool is_silent(const hki_tasks *tasks, uint32_t rank)
{
    if (tasks->p2p.peers[rank].arrived) return false;
    const hki_board *b = hki_routes_board(tasks->routes, rank);
    const hki_bulletin *its = b->ops->bulletin(b, rank);
    return its && !atomic_load(&its->sends);
}

static void poll_all(hki_tasks *tasks, bool drain)
{
    for (uint32_t r = 0; r < tasks->routes->shape.ranks && (drain || tasks->p2p.any_source); r++)
        if (!is_silent(tasks, r)) hki_p2p_poll(tasks, hki_p2p_peer_of(tasks, r), drain);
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

void hki_p2p_pump(hki_tasks *tasks)
{
    HKI_DEBUG_ASSERT(hki_lock_held(&tasks->engine->lock));
    hki_p2p *p2p = &tasks->p2p;
    if (p2p->ready) start_ready(tasks);
    do {
        if (p2p->any_source) poll_all(tasks, false);
        pump_active(tasks, true);
    } while (p2p->ready && start_ready(tasks));
}

void hki_p2p_start_send(hk_request *t)
{
    hki_tasks *tasks = t->tasks;
    if (!hki_stopped(tasks)) hki_p2p_flush(tasks, &tasks->p2p.peers[t->peer]);
}

void hki_p2p_drain(hki_tasks *tasks)
{
    poll_all(tasks, true);
    pump_active(tasks, false);
}

uint32_t hki_p2p_undrained(const hki_tasks *tasks)
{
    const hki_routes *routes = tasks->routes;
    for (uint32_t c = 0; c < routes->shape.channels; c++)
        for (uint32_t r = 0; r < routes->shape.ranks; r++) {
            const uint32_t optional = c == HKI_P2P ? tasks->p2p.peers[r].credits_last : 0;
            if (r != routes->shape.rank && routes->port[c]->ops->unread(routes->port[c], r) > optional)
                return r;
        }
    return UINT32_MAX;
}

bool hki_p2p_open(hki_tasks *tasks)
{
    hki_p2p *p2p = &tasks->p2p;
    const uint32_t ranks = tasks->routes->shape.ranks;
    p2p->ranks = ranks;
    p2p->fingerprint = hki_mix(tasks->routes->shape.uid, 0x703270);
    p2p->peers = hki_alloc(ranks * sizeof *p2p->peers);
    p2p->active = hki_alloc((ranks + 63) / 64 * sizeof *p2p->active);
    return p2p->peers && p2p->active;
}

void hki_p2p_forget_tasks(hki_tasks *tasks)
{
    hki_p2p *p2p = &tasks->p2p;
    p2p->receives = p2p->sends = p2p->announced = p2p->granted = p2p->ready = NULL;
    p2p->any_source = 0;
    for (uint32_t r = 0; p2p->peers && r < tasks->routes->shape.ranks; r++) {
        hki_p2p_peer *peer = &p2p->peers[r];
        peer->open = 0;
        peer->announcements.head = peer->data.head = peer->grants.head = NULL;
        peer->candidate = peer->advanced = peer->receiving = NULL;
    }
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
