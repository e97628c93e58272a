/* SPDX-License-Identifier: Apache-2.0
 * Stores unexpected messages until their receive is posted, in memory that is recycled. */
#include "task/p2p/p2p.h"

static size_t eager_bytes(const hki_record *a)
{
    return a->kind == HKI_RECORD_ANNOUNCE || a->kind == HKI_RECORD_POSTED ? 0 : a->bytes;
}

hki_unexpected *hki_p2p_allocate(hki_p2p *p2p, size_t bytes)
{
    hki_unexpected **list = &p2p->free[hki_p2p_size_class(bytes)];
    hki_unexpected *u = *list;
    if (!u) return hki_alloc_unset(sizeof *u + ((size_t)1 << hki_p2p_size_class(bytes)));
    *list = u->next;
    p2p->free_bytes -= hki_p2p_cost(bytes);
    return u;
}

void hki_p2p_recycle(hki_p2p *p2p, hki_unexpected *u)
{
    if (u->record.kind == HKI_RECORD_GRANTED) return hki_free(u);
    const size_t bytes = eager_bytes(&u->record);
    if (p2p->free_bytes + hki_p2p_cost(bytes) > HKI_CREDIT_BYTES) return hki_free(u);
    hki_unexpected **list = &p2p->free[hki_p2p_size_class(bytes)];
    u->next = *list;
    *list = u;
    p2p->free_bytes += hki_p2p_cost(bytes);
}

static void insert(hki_p2p *p2p, hki_p2p_peer *peer, hki_unexpected *u, uint64_t order)
{
    const hki_record *a = &u->record;
    if (a->kind != HKI_RECORD_ANNOUNCE) peer->stored += hki_p2p_cost(a->bytes);
    if (u->filled < eager_bytes(a)) peer->filling = u;
    hki_tree_insert(&p2p->waiting, &u->node, hki_tag_key(a->tag, u->from), order, 0);
}

bool hki_p2p_store(hki_p2p *p2p, hki_p2p_peer *peer, const hki_record *a, const uint8_t *payload,
                   size_t n)
{
    hki_unexpected *u = hki_p2p_allocate(p2p, eager_bytes(a));
    if (!u) return false;
    u->record = *a;
    u->from = peer->rank;
    u->ordinal = hki_next_ordinal(peer->arrived);
    u->filled = n;
    hki_copy_any(u->payload, payload, n);
    insert(p2p, peer, u, ++p2p->arrivals);
    return true;
}

bool hki_p2p_store_as_buffered(hki_p2p *p2p, hki_p2p_peer *peer, hki_unexpected *announced)
{
    hki_unexpected *u = hki_p2p_allocate(p2p, announced->record.bytes);
    if (!u) return false;
    *u = *announced;
    u->record.kind = HKI_RECORD_BUFFERED;
    hki_tree_remove(&p2p->waiting, &announced->node);
    hki_p2p_recycle(p2p, announced);
    insert(p2p, peer, u, u->node.order);
    return true;
}

static void free_tree(hki_tree_node **tree)
{
    while (*tree) {
        hki_unexpected *u = hki_unexpected_of(*tree);
        hki_tree_remove(tree, &u->node);
        hki_free(u);
    }
}

void hki_p2p_free_unexpected(hki_p2p *p2p)
{
    for (uint32_t r = 0; p2p->peers && r < p2p->ranks; r++)
        for (hki_unexpected *u = p2p->peers[r].cancelled, *next; u; u = next) {
            next = u->next;
            if (u->record.kind != HKI_RECORD_GRANTED) hki_free(u);
        }
    free_tree(&p2p->waiting);
    free_tree(&p2p->posted);
    for (size_t k = 0; k < HKI_P2P_SIZE_CLASSES; k++)
        while (p2p->free[k]) {
            hki_unexpected *u = p2p->free[k];
            p2p->free[k] = u->next;
            hki_free(u);
        }
}

bool hki_p2p_has_buffered(const hk_request *t)
{
    if (t->kind != HKI_TASK_RECV || t->p2p > HKI_P2P_CLEAR) return false;
    const bool any = t->peer == HKI_ANY_RANK;
    const hki_unexpected *u = hki_unexpected_of(
        hki_tree_lower_bound(t->tasks->p2p.waiting, hki_tag_key(t->tag, any ? 0 : t->peer)));
    return u && u->record.tag == t->tag && (any || u->from == t->peer) &&
           hki_unexpected_is_complete(u);
}
