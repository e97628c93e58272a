/* SPDX-License-Identifier: Apache-2.0
 *
 * Grants many receives in advance, on links with a high latency. The advance grant of other links
 * is for one announcement only, so sends to posted receives would each wait for the network.
 *
 * A receiver reports the receives of each source and tag in the order in which they match, with the
 * ordinal of the next announcement. The sender pairs these records with its announcements of that
 * tag from that ordinal on, in order. So both ranks know which receive a send will get. */
#include "task/p2p/p2p_posted.h"

/* ---- The receiver */

/* A sender forgets a buffered send, and so could not tell that one has taken the receive. */
static bool is_reportable(const hk_request *r, const hki_p2p_peer *peer)
{
    return r->kind == HKI_TASK_RECV && r->peer == peer->rank && r->p2p == HKI_P2P_CLEAR &&
           !r->transfer.is_paired &&
           !hki_p2p_buffers(r->tasks, peer, r->max.enabled ? 0 : r->out_bytes);
}

bool hki_p2p_may_report(const hki_p2p *p2p, const hki_p2p_peer *peer, const hk_request *r)
{
    if (peer->reported == HKI_MAX_POSTED || !is_reportable(r, peer)) return false;
    hki_tree_node *before = hki_tree_previous(p2p->receives, &r->match_node);
    const hki_tree_node *any = hki_tree_find(p2p->receives, hki_tag_key(r->tag, HKI_ANY_RANK));
    if (any && any->order < r->order) return false;
    return !before || before->key != r->match_node.key || hki_p2p_task(before)->transfer.is_paired;
}

hk_request *hki_p2p_next_to_report(const hki_p2p_peer *peer, const hk_request *after)
{
    hk_request *r = after->next;
    for (uint32_t k = 0; r && k < HKI_MAX_POSTED; k++, r = r->next)
        if (is_reportable(r, peer)) return r;
    return NULL;
}

/* ---- The sender */

/* Returns the oldest unpaired send of the record's tag among the `count` that it has crossed. */
static hk_request *crossed_send(const hki_p2p *p2p, const hki_p2p_peer *peer, const hki_record *r,
                                uint32_t count)
{
    for (uint64_t passed = 0; passed < count;) {
        const uint32_t ordinal = (r->number + passed) & HKI_ORDINAL_MASK;
        hk_request *t = hki_p2p_task(
            hki_tree_lower_bound(p2p->announced, hki_ordinal_key(peer->rank, ordinal)));
        const bool wraps = !t || t->peer != peer->rank;
        passed += (wraps ? HKI_ORDINAL_MASK : t->transfer.ordinal) - ordinal + 1;
        if (!wraps && passed <= count && t->tag == r->tag && !t->transfer.is_paired) return t;
    }
    return NULL;
}

hk_status hki_p2p_on_posted(hki_p2p *p2p, hki_p2p_peer *peer, const hki_record *r,
                            hk_request **granted)
{
    const uint32_t crossed = hki_p2p_announced_since(peer, r->number);
    if (crossed == UINT32_MAX || peer->known_receives == HKI_MAX_POSTED) return HK_CORRUPT;
    hk_request *t = crossed_send(p2p, peer, r, crossed);
    if (t) {
        t->transfer.is_paired = true;
        if (hki_record_fits(r, t)) *granted = t;
        return HK_OK;
    }
    hki_unexpected *u = hki_p2p_allocate(p2p, 0);
    if (!u) return HK_NO_MEMORY;
    u->record = *r;
    hki_tree_insert(&p2p->posted, &u->node, hki_tag_key(r->tag, peer->rank), ++p2p->arrivals, 0);
    peer->known_receives++;
    return HK_OK;
}

void hki_p2p_pair(hki_p2p_peer *peer, hk_request *send, hki_unexpected *posted)
{
    hki_p2p *p2p = &send->tasks->p2p;
    send->transfer.is_paired = true;
    peer->known_receives--;
    hki_tree_remove(&p2p->posted, &posted->node);
    hki_p2p_recycle(p2p, posted);
}
