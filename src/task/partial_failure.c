/* SPDX-License-Identifier: Apache-2.0
 * Fails the tasks that need a lost rank, and leaves the others running (HK_SCOPE_PEER). */
#include "task/p2p/p2p.h"

static bool is_p2p(const hk_request *t)
{
    return t->kind == HKI_TASK_SEND || t->kind == HKI_TASK_RECV;
}

/* Returns whether it is a receive that will take a stored message once its buffer is free. */
static bool has_message(const hk_request *t)
{
    if (t->kind != HKI_TASK_RECV || t->p2p > HKI_P2P_CLEAR) return false;
    return t->peer == HKI_ANY_RANK ? hki_p2p_has_buffered(t)
                                   : !!hki_tree_find(t->tasks->p2p.waiting, t->match_node.key);
}

static bool is_selected(const hk_request *t, uint32_t rank)
{
    if (rank == HKI_ALL_COLLECTIVES) return t->kind == HKI_TASK_COLLECTIVE;
    return is_p2p(t) && t->peer == rank;
}

static bool fails(const hk_request *t, uint32_t rank)
{
    return is_selected(t, rank) && !has_message(t);
}

/* Such a send has no valid data, and its receiver would take the next message in its place. */
static bool sends_failed_output(const hk_request *t, uint32_t rank)
{
    if (t->kind != HKI_TASK_SEND || t->p2p != HKI_P2P_NEW) return false;
    for (const hk_request *e = t->prev; e; e = e->prev)
        if (is_selected(e, rank) && hki_dependency_overlaps(e, HKI_OUT, t->in, t->in_bytes))
            return true;
    return false;
}

bool hki_tasks_can_fail(const hki_tasks *tasks, uint32_t rank)
{
    const hki_port *remote = tasks->routes->remote_port[HKI_P2P];
    if (remote && !remote->ops->drop) return false;
    for (const hk_request *t = tasks->first; t; t = t->next)
        if (is_selected(t, rank) ? !hki_payload_is_direct(t) : sends_failed_output(t, rank))
            return false;
    return true;
}

static void remove_if_present(hki_tree_node **tree, const hki_tree_node *node)
{
    if (hki_tree_has(*tree, node)) hki_tree_remove(tree, node);
}

static void remove_from_trees(hki_p2p *p2p, const hk_request *t)
{
    hki_tree_node **trees[] = {&p2p->receives, &p2p->sends, &p2p->announced, &p2p->granted};
    for (size_t i = 0; i < HKI_COUNT(trees); i++)
        remove_if_present(trees[i], &t->match_node);
    remove_if_present(&p2p->ready, &t->ready_node);
}

static void fail_selected(hki_tasks *tasks, uint32_t rank, hk_status status)
{
    for (hk_request *t = tasks->first; t; t = t->next)
        for (hk_request **at = &t->blocked; *at;)
            if (fails(*at, rank))
                *at = (*at)->queue;
            else
                at = &(*at)->queue;
    for (hk_request *t = tasks->first, *next; t; t = next) {
        next = hki_task_next(t);
        if (!fails(t, rank)) continue;
        if (is_p2p(t)) remove_from_trees(&tasks->p2p, t);
        hki_p2p_unblock(t);
        hki_task_finish(t, status);
    }
    tasks->engine->progress++;
}

void hki_tasks_fail_collectives(hki_tasks *tasks, hk_status status)
{
    fail_selected(tasks, HKI_ALL_COLLECTIVES, status);
    for (uint32_t c = 0; c < HKI_QUEUES; c++)
        tasks->channels[c].head = tasks->channels[c].tail = tasks->channels[c].ahead = NULL;
}

/* Discards the incomplete messages of a rank, unless a complete one with the same tag follows. Such
 * a message keeps its place in the order, and fails the receive that matches it. */
static void discard_unexpected(hki_p2p *p2p, uint32_t rank)
{
    hki_tree_node *kept = NULL;
    while (p2p->waiting) {
        hki_tree_node *last = p2p->waiting;
        while (last->right)
            last = last->right;
        hki_unexpected *u = hki_unexpected_of(last);
        hki_tree_remove(&p2p->waiting, last);
        if (u->from != rank || hki_unexpected_is_complete(u) || hki_tree_find(kept, last->key))
            hki_tree_insert(&kept, last, last->key, last->order, 0);
        else
            hki_p2p_recycle(p2p, u);
    }
    p2p->waiting = kept;
}

void hki_tasks_fail_peer(hki_tasks *tasks, uint32_t rank, hk_status status)
{
    uint64_t *open = &tasks->p2p.any_source;
    if (rank != HKI_ANY_RANK) {
        hki_p2p_peer *peer = hki_p2p_peer_of(tasks, rank);
        if (!peer->lost) {
            peer->port->ops->drop(peer->port, rank);
            discard_unexpected(&tasks->p2p, rank);
        }
        peer->lost = status;
        peer->cut_off = true;
        peer->filling = NULL;
        hki_p2p_forget_peer_tasks(peer);
        open = &peer->open;
    }
    fail_selected(tasks, rank, status);
    *open = 0;
    for (const hk_request *t = tasks->first; t; t = t->next)
        *open += is_p2p(t) && t->peer == rank;
}

hk_status hki_p2p_lost(const hki_p2p *p2p, uint32_t rank)
{
    return rank < p2p->ranks ? p2p->peers[rank].lost : HK_OK;
}
