/* SPDX-License-Identifier: Apache-2.0
 *
 * Resumes sends within the eager limit that ran out of credit. Such a send is announced for a
 * rendezvous, since its receiver may want it before any of the stored messages. If credit arrives
 * before the grant, it becomes a buffered send after all. Its resume record may cross the grant,
 * which is then void. */
#include "task/p2p/p2p.h"

void hki_p2p_resume_sends(hki_tasks *tasks, hki_p2p_peer *peer)
{
    hki_p2p *p2p = &tasks->p2p;
    for (uint64_t key = hki_ordinal_key(peer->rank, 0);;) {
        hk_request *t = hki_p2p_task(hki_tree_lower_bound(p2p->announced, key));
        if (!t || t->peer != peer->rank) break;
        key = t->match_node.key + 1;
        if (!hki_p2p_buffers(tasks, peer, t->in_bytes)) continue;
        if (!hki_p2p_has_credit(peer, t->in_bytes)) return;
        hki_tree_remove(&p2p->announced, &t->match_node);
        peer->credit_used += hki_p2p_cost(t->in_bytes);
        peer->void_grants++;
        t->transfer.kind = HKI_RECORD_RESUME;
        t->p2p = HKI_P2P_MOVING;
        hki_queue_push(&peer->announcements, t);
    }
    peer->lacks_credit = false;
}

/* Messages of one source and tag are sorted by arrival, and so by their distance from the last. */
static hki_unexpected *find_unexpected(const hki_p2p *p2p, const hki_p2p_peer *peer,
                                       const hki_record *resume)
{
    const uint64_t key = hki_tag_key(resume->tag, peer->rank);
    const uint32_t age = (peer->arrived - resume->number) & HKI_ORDINAL_MASK;
    for (hki_tree_node *node = p2p->waiting; node;) {
        hki_unexpected *u = hki_unexpected_of(node);
        if (node->key == key && u->ordinal == resume->number) return u;
        const bool is_older = ((peer->arrived - u->ordinal) & HKI_ORDINAL_MASK) > age;
        node = node->key < key || (node->key == key && is_older) ? node->right : node->left;
    }
    return NULL;
}

static hk_status resume_unexpected(hki_p2p *p2p, hki_p2p_peer *peer, hki_unexpected *u,
                                   const hki_record *resume)
{
    if (u->record.kind != HKI_RECORD_ANNOUNCE || u->record.bytes != resume->bytes ||
        peer->stored + hki_p2p_cost(resume->bytes) > HKI_CREDIT_BYTES)
        return HK_CORRUPT;
    return hki_p2p_store_as_buffered(p2p, peer, u) ? HK_OK : HK_NO_MEMORY;
}

/* The sender may be gone once its payload has left, so a grant that is still queued is dropped. */
static void cancel_grant(hki_p2p_peer *peer, uint32_t ordinal)
{
    hk_request *previous = NULL;
    hk_request *r = peer->grants.head;
    for (; r && r->transfer.ordinal != ordinal; r = r->queue)
        previous = r;
    if (!r) return;
    *(previous ? &previous->queue : &peer->grants.head) = r->queue;
    if (!r->queue) peer->grants.tail = previous;
    r->p2p = HKI_P2P_MOVING;
    if (r->transfer.moved == r->out_bytes) hki_p2p_finish(r, peer);
}

hk_status hki_p2p_on_resume(hki_tasks *tasks, hki_p2p_peer *peer, const hki_record *resume)
{
    hki_p2p *p2p = &tasks->p2p;
    if (peer->filling || !hki_p2p_buffers(tasks, peer, resume->bytes)) return HK_CORRUPT;
    hki_unexpected *u = find_unexpected(p2p, peer, resume);
    if (u) return resume_unexpected(p2p, peer, u, resume);
    /* An empty receive waits for no payload, and may have finished. */
    if (resume->bytes) {
        hk_request *r = hki_p2p_task(
            hki_tree_find(p2p->granted, hki_ordinal_key(peer->rank, resume->number)));
        if (!r || r->transfer.kind != HKI_RECORD_ANNOUNCE || !hki_record_fits(resume, r))
            return HK_CORRUPT;
        r->transfer.kind = HKI_RECORD_BUFFERED;
    }
    peer->credit_due += hki_p2p_cost(resume->bytes);
    hki_p2p_mark_active(p2p, peer);
    cancel_grant(peer, resume->number);
    return HK_OK;
}
