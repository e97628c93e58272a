/* SPDX-License-Identifier: Apache-2.0
 * Matches announcements with receives, by source and tag and in order. */
#include "task/p2p/p2p_cancel.h"
#include "task/p2p/p2p_posted.h"

/* No receive of this rank takes that message as it is. */
static void refuse(hki_tasks *tasks, hk_status status, const hk_request *r, uint32_t from,
                   const hki_record *a)
{
    hki_record_fault(tasks, status, from, r);
    tasks->fault.their_seq = a->number;
    tasks->fault.theirs = (hki_signature){.op = HKI_SEND,
                                          .dtype = a->dtype,
                                          .redop = HKI_NO_REDUCTION,
                                          .root = (int32_t)tasks->routes->shape.rank,
                                          .tag = a->tag,
                                          .count = a->bytes /
                                                   hki_max(1, hk_dtype_size((hk_dtype)a->dtype))};
}

hk_request *hki_p2p_receiver(const hki_p2p *p2p, uint32_t from, int32_t tag)
{
    hk_request *r = hki_p2p_task(hki_tree_find(p2p->receives, hki_tag_key(tag, from)));
    if (p2p->any_source && !(r && hki_has_independent_messages(r->tasks))) {
        hk_request *any = hki_p2p_task(
            hki_tree_find(p2p->receives, hki_tag_key(tag, HKI_ANY_RANK)));
        if (!r || (any && any->order < r->order)) r = any;
    }
    return r && r->p2p == HKI_P2P_CLEAR ? r : NULL;
}

static hk_request *next_receive(const hk_request *matched, const hki_p2p_peer *peer)
{
    if (hki_p2p_is_distant(matched->tasks, peer)) return hki_p2p_next_to_report(peer, matched);
    return hki_p2p_task(
        hki_tree_find(matched->tasks->p2p.receives, hki_tag_key(matched->tag, peer->rank)));
}

void hki_p2p_match(hk_request *r, hki_p2p_peer *peer, const hki_record *a, uint32_t ordinal,
                   const uint8_t *payload, size_t n)
{
    hki_tasks *tasks = r->tasks;
    hki_p2p *p2p = &tasks->p2p;
    HKI_DEBUG_ASSERT(r->kind == HKI_TASK_RECV && r->p2p == HKI_P2P_CLEAR && r->tag == a->tag);
    if (r->peer == HKI_ANY_RANK) {
        if (hki_tree_find(p2p->receives, hki_tag_key(r->tag, peer->rank)))
            peer->any_match = (hki_any_match){r->own_signature, r->record.number, r->id,
                                              tasks->dependencies.submitted};
        r->peer = peer->rank;
        p2p->any_source--;
        hki_p2p_activate(p2p, peer);
    }
    /* An advance grant is for a message of the full length. */
    const bool is_short = r->max.enabled && a->bytes < r->out_bytes;
    if (is_short) hki_dependency_shorten_output(r, a->bytes);
    if (!hki_record_fits(a, r)) return refuse(tasks, HK_MISMATCH, r, peer->rank, a);
    hki_p2p_set_matched(r);
    hki_payload_store(r, 0, payload, n, false);
    const bool was_granted = r == peer->advanced || r->transfer.is_paired;
    peer->reported -= r->transfer.is_paired;
    r->transfer = (hki_transfer){.moved = n, .ordinal = ordinal, .kind = a->kind};
    if (n < r->out_bytes) hki_p2p_insert_by_ordinal(&p2p->granted, r);
    if (!peer->candidate || peer->candidate == r)
        hki_p2p_set_candidate(peer, next_receive(r, peer));
    tasks->engine->progress++;
    const bool buffered = a->kind == HKI_RECORD_BUFFERED;
    if (buffered) peer->credit_due += hki_p2p_cost(a->bytes);
    if (!buffered && a->kind != HKI_RECORD_GRANTED && (!was_granted || is_short)) {
        r->p2p = HKI_P2P_MATCHED;
        return hki_queue_push(&peer->grants, r);
    }
    r->p2p = HKI_P2P_MOVING;
    if (n == r->out_bytes) hki_p2p_finish(r, peer);
}

const hki_any_match *hki_p2p_lost_match(const hk_request *t)
{
    if (t->kind != HKI_TASK_RECV || t->p2p > HKI_P2P_CLEAR || t->peer == HKI_ANY_RANK) return NULL;
    const hki_any_match *o = &t->tasks->p2p.peers[t->peer].any_match;
    return t->order <= o->last_order && t->tag == o->call.tag ? o : NULL;
}

/* Returns the oldest unexpected message of this tag that has a receiver, or NULL. Only the first of
 * each source is a candidate. */
static hki_unexpected *oldest_matchable(const hki_p2p *p2p, int32_t tag)
{
    hki_unexpected *oldest = NULL;
    for (uint64_t key = hki_tag_key(tag, 0);;) {
        hki_unexpected *u = hki_unexpected_of(hki_tree_lower_bound(p2p->waiting, key));
        if (!u || u->record.tag != tag) return oldest;
        if ((!oldest || u->node.order < oldest->node.order) && hki_p2p_receiver(p2p, u->from, tag))
            oldest = u;
        key = u->node.key + 1;
    }
}

void hki_p2p_match_waiting(hki_tasks *tasks, int32_t tag)
{
    hki_p2p *p2p = &tasks->p2p;
    while (!hki_stopped(tasks)) {
        hki_unexpected *u = oldest_matchable(p2p, tag);
        if (!u) return;
        hki_p2p_peer *peer = &p2p->peers[u->from];
        hki_tree_remove(&p2p->waiting, &u->node);
        if (peer->filling == u) peer->filling = NULL;
        if (u->record.kind == HKI_RECORD_GRANTED)
            hki_p2p_forget_grant(peer, u);
        else if (u->record.kind != HKI_RECORD_ANNOUNCE)
            peer->stored -= hki_p2p_cost(u->record.bytes);
        hki_p2p_match(hki_p2p_receiver(p2p, u->from, tag), peer, &u->record, u->ordinal, u->payload,
                      u->filled);
        hki_p2p_recycle(p2p, u);
    }
}

void hki_p2p_leave(hki_tasks *tasks)
{
    const hki_unexpected *u = hki_unexpected_of(hki_tree_lower_bound(tasks->p2p.waiting, 0));
    /* The callbacks of what is unfinished may call more. */
    bool more = tasks->calls;
    for (const hk_request *t = tasks->first; t && u && !more; t = t->next)
        more |= t->kind == HKI_TASK_RECV || t->done;
    if (u && !more && !hki_stopped(tasks)) refuse(tasks, HK_PEER_LEFT, NULL, u->from, &u->record);
}
