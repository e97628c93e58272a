/* SPDX-License-Identifier: Apache-2.0
 * Validates and dispatches incoming point-to-point messages. */
#include "task/p2p/p2p_cancel.h"
#include "task/p2p/p2p_posted.h"

#define EXPECT_BYTES 4096 /* from which a transport may store a piece in place */

static bool is_valid_announcement(const hki_tasks *tasks, const hki_p2p_peer *peer,
                                  const hki_record *a, size_t n)
{
    if (a->dtype >= HK_DTYPES || peer->filling) return false;
    if (a->kind == HKI_RECORD_ANNOUNCE) return n == 0;
    if (a->kind == HKI_RECORD_BUFFERED && !hki_p2p_buffers(tasks, peer, a->bytes)) return false;
    return (n == 0 || n == a->bytes) && a->bytes <= (size_t)1 << (HKI_P2P_SIZE_CLASSES - 1);
}

static hk_status on_announcement(hki_tasks *tasks, hki_p2p_peer *peer, const hki_record *a,
                                 const uint8_t *payload, size_t n)
{
    hki_p2p *p2p = &tasks->p2p;
    if (!is_valid_announcement(tasks, peer, a, n)) return HK_CORRUPT;
    /* It may not overtake an unexpected message of the same source and tag. */
    hk_request *r = hki_tree_find(p2p->waiting, hki_tag_key(a->tag, peer->rank))
                        ? NULL
                        : hki_p2p_receiver(p2p, peer->rank, a->tag);
    if (HKI_UNLIKELY(peer->cancelled != NULL) && !(r && r->transfer.is_paired) &&
        hki_p2p_use_grant(tasks, peer, a, payload, n))
        return HK_OK;
    if (r)
        hki_p2p_match(r, peer, a, hki_next_ordinal(peer->arrived), payload, n);
    else if (a->kind != HKI_RECORD_ANNOUNCE &&
             peer->stored + hki_p2p_cost(a->bytes) > HKI_CREDIT_BYTES)
        return HK_CORRUPT;
    else if (!hki_p2p_store(p2p, peer, a, payload, n))
        return HK_NO_MEMORY;
    hki_p2p_count_taken(peer);
    return HK_OK;
}

static hk_status on_posted(hki_tasks *tasks, hki_p2p_peer *peer, const hki_record *r)
{
    hk_request *granted = NULL;
    const hk_status status = hki_p2p_on_posted(&tasks->p2p, peer, r, &granted);
    return granted ? hki_p2p_on_grant(tasks, peer, granted->transfer.ordinal) : status;
}

static hk_status on_control(hki_tasks *tasks, hki_p2p_peer *peer, const hki_record *r)
{
    if (r->kind == HKI_RECORD_GRANT) return hki_p2p_on_grant(tasks, peer, r->number);
    if (r->kind == HKI_RECORD_ADVANCE) return hki_p2p_on_advance(tasks, peer, r);
    if (r->kind == HKI_RECORD_POSTED) return on_posted(tasks, peer, r);
    if (r->kind == HKI_RECORD_RESUME) return hki_p2p_on_resume(tasks, peer, r);
    if (r->kind != HKI_RECORD_CREDIT || r->bytes > peer->credit_used) return HK_CORRUPT;
    peer->is_closing |= r->number != 0;
    hki_p2p_regain_credit(tasks, peer, r->bytes);
    return HK_OK;
}

/* After HK_NO_MEMORY the message stays in its FIFO, and parsing continues at that record. */
static hk_status on_records(hki_tasks *tasks, hki_p2p_peer *peer, const hki_msg *m)
{
    const uint8_t *data = m->data;
    size_t at = peer->parsed;
    peer->parsed = 0;
    do {
        if (m->placed || at + HKI_RECORD_BYTES > m->bytes) return HK_CORRUPT;
        const hki_record r = hki_record_get(data + at);
        const size_t next = at + HKI_RECORD_BYTES;
        const bool announces = r.kind == HKI_RECORD_ANNOUNCE || r.kind == HKI_RECORD_EAGER ||
                               r.kind == HKI_RECORD_BUFFERED;
        const hk_status result = announces ? on_announcement(tasks, peer, &r, data + next,
                                                             m->bytes - next)
                                           : on_control(tasks, peer, &r);
        if (result == HK_NO_MEMORY) peer->parsed = (uint32_t)at;
        if (result || announces) return result;
        at = next;
    } while (at < m->bytes);
    return HK_OK;
}

/* Returns the receive that a piece belongs to, or NULL. The first piece of a send that was granted
 * in advance stands for its announcement. */
static hk_request *receive_of(hki_tasks *tasks, hki_p2p_peer *peer, uint32_t ordinal)
{
    hk_request *r = peer->advanced;
    if (r && r->out_bytes && ordinal == hki_next_ordinal(peer->arrived)) {
        const hki_record implied = hki_record_of(r, HKI_RECORD_ANNOUNCE, 0);
        return on_announcement(tasks, peer, &implied, NULL, 0) == HK_OK ? r : NULL;
    }
    r = hki_p2p_task(hki_tree_find(tasks->p2p.granted, hki_ordinal_key(peer->rank, ordinal)));
    return r && (r->p2p == HKI_P2P_MOVING || r->transfer.kind == HKI_RECORD_EAGER) ? r : NULL;
}

static hk_status on_piece(hki_tasks *tasks, hki_p2p_peer *peer, uint32_t ordinal, const hki_msg *m)
{
    hki_unexpected *u = peer->filling;
    if (HKI_UNLIKELY(peer->cancelled != NULL) && !(u && u->ordinal == ordinal))
        u = hki_p2p_granted_message(tasks, peer, ordinal);
    if (u && u->ordinal == ordinal) {
        if (m->placed || !m->bytes || m->bytes > u->record.bytes - u->filled) return HK_CORRUPT;
        hki_copy(u->payload + u->filled, m->data, m->bytes);
        u->filled += m->bytes;
        if (u->filled < u->record.bytes) return HK_OK;
        if (u == peer->filling) peer->filling = NULL;
        hki_p2p_forget_grant(peer, u);
        return HK_OK;
    }
    hk_request *r = receive_of(tasks, peer, ordinal);
    if (!r || !m->bytes || m->bytes > r->out_bytes - r->transfer.moved) return HK_CORRUPT;
    if (m->placed && !hki_payload_is_direct(r)) return HK_CORRUPT;
    if (!hki_payload_has_room(r, m->bytes)) return HK_NO_MEMORY;
    const bool streams = peer->local && r->out_bytes > tasks->cache_bytes;
    if (!m->placed) hki_payload_store(r, r->transfer.moved, m->data, m->bytes, streams);
    r->transfer.moved += m->bytes;
    peer->receiving = r;
    return HK_OK;
}

/* Called after the release of the last piece, which tells whether a zero-copy read was valid. */
static void end_receive(hki_p2p *p2p, hki_p2p_peer *peer)
{
    hk_request *r = peer->receiving;
    peer->receiving = NULL;
    hki_tree_remove(&p2p->granted, &r->match_node);
    if (r->p2p == HKI_P2P_MOVING) hki_p2p_finish(r, peer);
}

void hki_p2p_expect(hki_tasks *tasks, hki_p2p_peer *peer)
{
    hki_p2p *p2p = &tasks->p2p;
    hk_request *r = peer->receiving;
    if (!r && p2p->granted)
        r = hki_p2p_task(hki_tree_lower_bound(p2p->granted, hki_ordinal_key(peer->rank, 0)));
    if (!r || r->peer != peer->rank) r = peer->advanced;
    if (!r || r->out_bytes < EXPECT_BYTES || !hki_payload_is_direct(r) || !peer->port->ops->expect)
        return;
    const uint32_t ordinal = r == peer->advanced ? hki_next_ordinal(peer->arrived)
                                                 : r->transfer.ordinal;
    const size_t left = r->out_bytes - r->transfer.moved;
    const size_t bytes = hki_min(left, peer->port->slot_bytes);
    peer->port->ops->expect(peer->port, peer->rank, r->out + r->transfer.moved, bytes, left - bytes,
                            hki_piece_fingerprint(p2p, ordinal));
}

static void reject(hki_tasks *tasks, uint32_t from)
{
    /* The memory of a rank that has left may belong to another communicator. */
    if (hki_peer_gone(tasks->routes, from, 0) != HK_PEER_LEFT)
        hki_record_fault(tasks, HK_CORRUPT, from, NULL);
}

/* A zero-copy read is invalid once its sender has failed. Under HK_SCOPE_PEER that concerns only
 * this peer, whose tasks the failure detector will end. */
static void on_port_failure(hki_tasks *tasks, hki_p2p_peer *peer)
{
    hki_port *port = peer->port;
    peer->cut_off = port->status == HK_ABORTED && port->culprit == peer->rank &&
                    atomic_load(&tasks->routes->bulletin->keeps_p2p);
    if (peer->cut_off)
        port->status = HK_OK;
    else
        hki_record_fault(tasks, port->status, port->culprit, tasks->first);
}

/* Handles the peer's oldest message. Returns false if there is none, or it was not taken. */
static bool take(hki_tasks *tasks, hki_p2p_peer *peer)
{
    hki_p2p *p2p = &tasks->p2p;
    hki_port *port = peer->port;
    hki_msg m;
    if (HKI_UNLIKELY(peer->cut_off)) return false;
    if (p2p->granted || peer->advanced) hki_p2p_expect(tasks, peer);
    const hki_go go = port->ops->peek(port, peer->rank, &m);
    if (go == HKI_NOT_YET) return false;
    if (go == HKI_GO) {
        const uint64_t label = (m.fingerprint ^ p2p->fingerprint) & m.mask;
        hk_status result = HK_CORRUPT;
        if (!label) result = on_records(tasks, peer, &m);
        if (label & 1 && label <= UINT32_MAX)
            result = on_piece(tasks, peer, (uint32_t)label >> 1, &m);
        if (result == HK_CORRUPT) reject(tasks, peer->rank);
        if (result != HK_OK) return false;
        port->ops->release(port, peer->rank);
    }
    if (HKI_UNLIKELY(port->status)) {
        on_port_failure(tasks, peer);
        return false;
    }
    const hk_request *r = peer->receiving;
    if (r && r->transfer.moved == r->out_bytes) end_receive(p2p, peer);
    tasks->engine->progress++;
    return true;
}

/* A message that stays in the FIFO until its receive is posted saves a copy, and over TCP a look at
 * the empty socket saves a system call. Payload that was granted goes first, so that both
 * directions of an exchange move at once. */
static bool needs_more(const hki_p2p_peer *peer)
{
    if (peer->data.head && !peer->data.head->transfer.moved) return false;
    const hk_request *r = peer->grants.head;
    const bool only_grant_left = r && r->transfer.moved == r->out_bytes;
    return peer->open > only_grant_left;
}

void hki_p2p_poll(hki_tasks *tasks, hki_p2p_peer *peer, bool all)
{
    while (!hki_stopped(tasks) && take(tasks, peer) && (all || needs_more(peer))) {
    }
}
