/* SPDX-License-Identifier: Apache-2.0
 *
 * Cancels a receive that has no message yet, without a word to its sender.
 *
 * An advance grant cannot be revoked, since the sender may be acting on it. So it stays, with
 * memory of its own in place of the receive. A send that uses it becomes an unexpected message of
 * kind HKI_RECORD_GRANTED, which the next matching receive takes. */
#include "task/p2p/p2p_cancel.h"

/* The sender pairs its messages with the receives in order, so none can leave from the middle. */
static bool precedes_paired(const hk_request *r)
{
    for (const hk_request *t = r->next; t; t = t->next)
        if (t->kind == HKI_TASK_RECV && t->transfer.is_paired && t->peer == r->peer &&
            t->tag == r->tag)
            return true;
    return false;
}

static bool unexpect(const hki_p2p *p2p, const hki_p2p_peer *peer)
{
    const hki_port_ops *ops = peer->port->ops;
    const uint64_t fingerprint = hki_piece_fingerprint(p2p, hki_next_ordinal(peer->arrived));
    return !ops->expect || (ops->unexpect && ops->unexpect(peer->port, peer->rank, fingerprint));
}

static bool keep_grant(hki_p2p_peer *peer, const hk_request *r)
{
    const bool is_paired = r->transfer.is_paired;
    if (is_paired ? precedes_paired(r) : !unexpect(&r->tasks->p2p, peer)) return false;
    hki_unexpected *u = hki_alloc_unset(sizeof *u + r->out_bytes);
    if (!u) return false;
    *u = (hki_unexpected){.next = peer->cancelled, .from = peer->rank};
    u->record = hki_record_of(r, is_paired ? HKI_RECORD_POSTED : HKI_RECORD_ADVANCE, 0);
    if (r->max.enabled) u->record.dtype = HKI_ANY_DTYPE;
    peer->cancelled = u;
    if (!is_paired) peer->optional_last = peer->optional_if_cancelled;
    peer->advanced = NULL;
    return true;
}

/* Takes a new receive out of the place where it waits for its buffer. */
static void unblock(hk_request *r)
{
    hki_p2p *p2p = &r->tasks->p2p;
    for (hk_request *t = r->prev; t; t = t->prev)
        for (hk_request **at = &t->blocked; *at; at = &(*at)->queue)
            if (*at == r) return (void)(*at = r->queue);
    hki_tree_remove(&p2p->ready, &r->ready_node);
}

bool hki_p2p_cancel(hk_request *r)
{
    hki_tasks *tasks = r->tasks;
    hki_p2p *p2p = &tasks->p2p;
    if (r->p2p > HKI_P2P_CLEAR || !hki_payload_is_direct(r) || tasks->scope == HK_SCOPE_PEER)
        return false;
    if (r->peer == HKI_ANY_RANK) {
        p2p->any_source--;
    } else {
        hki_p2p_peer *peer = &p2p->peers[r->peer];
        if ((peer->advanced == r || r->transfer.is_paired) && !keep_grant(peer, r)) return false;
        if (peer->candidate == r) peer->candidate = NULL;
        peer->open--;
    }
    if (r->p2p == HKI_P2P_NEW) unblock(r);
    hki_tree_remove(&p2p->receives, &r->match_node);
    hki_dependency_shorten_output(r, 0);
    const int32_t tag = r->tag;
    hki_task_finish(r, HK_OK);
    hki_p2p_match_waiting(tasks, tag);
    return true;
}

bool hki_p2p_put_back(hki_tasks *tasks, const hki_signature *receive, const void *data)
{
    hki_p2p *p2p = &tasks->p2p;
    const hki_p2p_peer *peer = hki_p2p_peer_of(tasks, (uint32_t)receive->root);
    const size_t bytes = receive->count * hki_dtype_size((hk_dtype)receive->dtype);
    hki_unexpected *u = hki_alloc_unset(sizeof *u + bytes);
    if (!u) return false;
    *u = (hki_unexpected){.record = {HKI_RECORD_GRANTED, receive->dtype, bytes, 0, receive->tag},
                          .from = peer->rank,
                          .ordinal = (peer->arrived + HKI_ORDINAL_MASK / 2) &
                                     HKI_ORDINAL_MASK, /* old */
                          .filled = bytes};
    hki_copy_any(u->payload, data, bytes);
    hki_tree_insert(&p2p->waiting, &u->node, hki_tag_key(receive->tag, u->from),
                    HKI_P2P_FIRST_ARRIVAL - ++p2p->put_back, 0);
    hki_p2p_match_waiting(tasks, receive->tag);
    return true;
}

hki_unexpected *hki_p2p_unused_grant(const hki_p2p_peer *peer, int32_t tag)
{
    hki_unexpected *u = peer->cancelled;
    while (u && u->record.kind != HKI_RECORD_ADVANCE &&
           (u->record.kind != HKI_RECORD_POSTED || u->record.tag != tag))
        u = u->next;
    return u;
}

void hki_p2p_forget_grant(hki_p2p_peer *peer, const hki_unexpected *u)
{
    for (hki_unexpected **at = &peer->cancelled; *at; at = &(*at)->next)
        if (*at == u) return (void)(*at = u->next);
}

bool hki_p2p_use_grant(hki_tasks *tasks, hki_p2p_peer *peer, const hki_record *a,
                       const uint8_t *payload, size_t n)
{
    hki_unexpected *u = hki_p2p_unused_grant(peer, a->tag);
    if (!u) return false;
    peer->reported -= u->record.kind == HKI_RECORD_POSTED;
    const bool is_granted = a->kind != HKI_RECORD_BUFFERED && hki_record_grants(&u->record, a);
    if (!is_granted || n == a->bytes) hki_p2p_forget_grant(peer, u);
    if (!is_granted) return hki_free(u), false;
    hki_p2p_count_taken(peer);
    u->record = *a;
    u->record.kind = HKI_RECORD_GRANTED;
    u->ordinal = peer->arrived;
    u->filled = n;
    hki_copy_any(u->payload, payload, n);
    hki_p2p *p2p = &tasks->p2p;
    hki_tree_insert(&p2p->waiting, &u->node, hki_tag_key(a->tag, u->from), ++p2p->arrivals, 0);
    hki_p2p_match_waiting(tasks, a->tag);
    return true;
}

hki_unexpected *hki_p2p_granted_message(hki_tasks *tasks, hki_p2p_peer *peer, uint32_t ordinal)
{
    const hki_unexpected *newest = peer->cancelled;
    if (newest->record.kind == HKI_RECORD_ADVANCE && ordinal == hki_next_ordinal(peer->arrived)) {
        const hki_record implied = newest->record;
        hki_p2p_use_grant(tasks, peer, &implied, NULL, 0);
    }
    hki_unexpected *u = peer->cancelled;
    while (u && (u->record.kind != HKI_RECORD_GRANTED || u->ordinal != ordinal))
        u = u->next;
    return u;
}
