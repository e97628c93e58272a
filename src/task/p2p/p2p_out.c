/* SPDX-License-Identifier: Apache-2.0
 * Sends point-to-point messages: chooses each send's protocol, and piggybacks grants and credits on
 * announcements. */
#include "task/p2p/p2p_cancel.h"
#include "task/p2p/p2p_posted.h"

/* A send that waits for its match is eager up to this size, or this many of the transport's
 * messages, and while so much credit is in use. A high latency raises both: see in_flight_bytes. */
#define EAGER_BYTES ((size_t)64 << 10)
#define LOCAL_EAGER_BYTES ((size_t)8 << 10) /* where a rendezvous may need only one copy */
#define PIECES 4
#define EAGER_CREDIT_BYTES ((size_t)256 << 10)
#define POLL_FIRST_BYTES ((size_t)16 << 10) /* from which an advance grant is worth a look */
#define MAX_ANSWERS 8                       /* records before an announcement */

/* Records that answer the peer's sends. They take effect when their message is committed. */
typedef struct answers {
    uint32_t grants;
    bool advance, credit, closing;
} answers;

static size_t bytes_of(answers a) { return (a.grants + a.advance + a.credit) * HKI_RECORD_BYTES; }

static bool can_advance(const hki_tasks *tasks, const hki_p2p_peer *peer)
{
    const hk_request *r = peer->candidate;
    if (!r || peer->advanced) return false;
    if (HKI_UNLIKELY(peer->cancelled != NULL) && hki_p2p_unused_grant(peer, r->tag)) return false;
    if (hki_p2p_is_distant(tasks, peer)) return hki_p2p_may_report(&tasks->p2p, peer, r);
    return hki_p2p_receiver(&tasks->p2p, peer->rank, r->tag) == r;
}

static answers pending_answers(const hki_tasks *tasks, const hki_p2p_peer *peer, size_t room)
{
    answers a = {0};
    const size_t most = hki_min(room / HKI_RECORD_BYTES, MAX_ANSWERS);
    for (const hk_request *r = peer->grants.head; r && a.grants < most; r = r->queue)
        a.grants++;
    a.advance = a.grants < most && can_advance(tasks, peer);
    a.credit = a.grants + a.advance < most && peer->credit_due >= HKI_CREDIT_BATCH;
    return a;
}

static void write_answers(const hki_p2p_peer *peer, answers a, uint8_t *to)
{
    const hk_request *r = peer->grants.head;
    for (uint32_t k = 0; k < a.grants; k++, r = r->queue, to += HKI_RECORD_BYTES)
        hki_record_put(to, (hki_record){.kind = HKI_RECORD_GRANT, .number = r->transfer.ordinal});
    if (a.advance) {
        hki_record advance = hki_record_of(peer->candidate, HKI_RECORD_ADVANCE,
                                           hki_next_ordinal(peer->arrived));
        if (hki_p2p_is_distant(peer->candidate->tasks, peer)) advance.kind = HKI_RECORD_POSTED;
        if (peer->candidate->max.enabled) advance.dtype = HKI_ANY_DTYPE;
        hki_record_put(to, advance);
        to += HKI_RECORD_BYTES;
    }
    if (a.credit)
        hki_record_put(to, (hki_record){HKI_RECORD_CREDIT, 0, peer->credit_due, a.closing, 0});
}

/* Returns whether a teardown need not wait until the peer has read the grants. A rendezvous ends
 * only with its payload, which a resumed send delivers without the grant. */
static bool may_stay_unread(const hki_p2p_peer *peer, answers a)
{
    const hk_request *r = peer->grants.head;
    for (uint32_t k = 0; k < a.grants; k++, r = r->queue)
        if (r->transfer.kind != HKI_RECORD_ANNOUNCE || !r->out_bytes) return false;
    return true;
}

static void answered(hki_tasks *tasks, hki_p2p_peer *peer, answers a)
{
    for (uint32_t k = 0; k < a.grants; k++) {
        hk_request *r = peer->grants.head;
        peer->grants.head = r->queue;
        r->p2p = HKI_P2P_MOVING;
        if (r->transfer.moved == r->out_bytes) hki_p2p_finish(r, peer);
    }
    if (a.advance && hki_p2p_is_distant(tasks, peer)) {
        peer->candidate->transfer.is_paired = true;
        peer->reported++;
        peer->candidate = hki_p2p_next_to_report(peer, peer->candidate);
    } else if (a.advance) {
        peer->advanced = peer->candidate;
        peer->candidate = NULL;
    }
    if (a.credit) peer->credit_due = 0;
    if (a.grants || a.advance) hki_p2p_expect(tasks, peer);
}

static inline void publish_sending(hki_tasks *tasks)
{
    _Atomic uint32_t *sends = &tasks->routes->bulletin->sends;
    if (HKI_UNLIKELY(!atomic_load_explicit(sends, memory_order_relaxed))) atomic_store(sends, 1U);
}

/* Sends the answers, then `last` (or NULL) and n bytes of payload. Returns false without room. */
static HKI_INLINED bool put_records(hki_tasks *tasks, hki_p2p_peer *peer, answers a,
                                    const hki_record *last, const uint8_t *payload, size_t n)
{
    uint8_t header[(MAX_ANSWERS + 1) * HKI_RECORD_BYTES];
    if (bytes_of(a)) write_answers(peer, a, header);
    if (last) hki_record_put(header + bytes_of(a), *last);
    hki_transfer x = {.kind = HKI_RECORD_EAGER};
    if (n >= HKI_P2P_TIMED_BYTES && peer->local) hki_p2p_copy_choose(tasks, peer, &x, n, false);
    peer->port->stores = hki_way_stores(x.way);
    publish_sending(tasks);
    if (!hki_port_inject(peer->port, peer->rank, header,
                         bytes_of(a) + (last ? HKI_RECORD_BYTES : 0), payload, n,
                         tasks->p2p.fingerprint))
        return false;
    if (HKI_UNLIKELY(x.timed_ns)) hki_p2p_copy_end(peer, &x, n);
    const bool is_optional = !last && may_stay_unread(peer, a);
    if (a.advance) peer->optional_if_cancelled = peer->optional_last;
    peer->optional_if_cancelled = is_optional ? peer->optional_if_cancelled + 1 : 0;
    peer->optional_last = is_optional && !a.advance ? peer->optional_last + 1 : 0;
    tasks->engine->progress++;
    if (bytes_of(a)) answered(tasks, peer, a);
    return true;
}

bool hki_p2p_put_record(hki_tasks *tasks, hki_p2p_peer *peer, hki_record r)
{
    return put_records(tasks, peer, (answers){0}, &r, NULL, 0);
}

static void put_answers(hki_tasks *tasks, hki_p2p_peer *peer)
{
    for (;;) {
        const answers a = pending_answers(tasks, peer, peer->port->per_peer_bytes);
        if (!bytes_of(a) || !put_records(tasks, peer, a, NULL, NULL, 0)) return;
    }
}

void hki_p2p_announce_closing(hki_tasks *tasks)
{
    const answers closing = {.credit = true, .closing = true};
    for (uint64_t key = 0; !hki_stopped(tasks);) {
        const hki_unexpected *u = hki_unexpected_of(hki_tree_lower_bound(tasks->p2p.waiting, key));
        if (!u) return;
        key = u->node.key + 1;
        hki_p2p_peer *peer = &tasks->p2p.peers[u->from];
        if (!peer->told_closing && !peer->cut_off)
            peer->told_closing = put_records(tasks, peer, closing, NULL, NULL, 0);
    }
}

/* ---- Payload */

/* Returns the size of a send's messages. In shared memory the receiver copies one piece while the
 * sender copies the next, unless it is busy with an eager send of its own. */
static size_t piece_bytes(const hki_p2p_peer *peer, const hk_request *t)
{
    const bool eager = t->transfer.kind != HKI_RECORD_ANNOUNCE;
    size_t most = eager ? peer->port->per_peer_bytes : peer->port->slot_bytes;
    if (!peer->local || (eager && t->prev)) return most;
    if (!eager) most = hki_min(most, t->tasks->routes->shape.slot_bytes);
    const size_t part = hki_round_up(t->in_bytes / PIECES, HKI_LINE);
    return hki_min(most, hki_max(part, HKI_P2P_PIECE_BYTES));
}

/* Sends the next piece of payload. Returns false if there is no room. */
static bool put_piece(hki_tasks *tasks, hki_p2p_peer *peer, hk_request *t)
{
    hki_port *port = peer->port;
    hki_transfer *x = &t->transfer;
    const size_t left = t->in_bytes - x->moved;
    hki_outgoing o = {.peers = &peer->rank,
                      .n = 1,
                      .bytes = hki_min(left, piece_bytes(peer, t)),
                      .fingerprint = hki_piece_fingerprint(&tasks->p2p, x->ordinal)};
    if (!x->way) hki_p2p_copy_begin(peer, t);
    port->stores = hki_way_stores(x->way);
    o.stored = x->kind == HKI_RECORD_ANNOUNCE && (x->zero_copy || peer->local);
    o.marked = o.stored && x->timed_ns; /* so its time includes the receiver's copy */
    if (x->zero_copy) {
        o.lent = t->in + x->moved;
        o.bytes = hki_min(left, port->slot_bytes);
        o.ahead = left - o.bytes;
        o.fetched = x->way == HKI_WAY_FETCHED;
    }
    const uint8_t *from = hki_payload_source(t, &o.bytes);
    void *at[2];
    hki_places places = {.at = at};
    if (!from || port->ops->reserve(port, &o, &places) != HKI_GO) return false;
    if (places.n) hki_copy_by(port->stores, at[0], from, o.bytes);
    publish_sending(tasks);
    const uint64_t mark = port->ops->commit(port, &o);
    peer->optional_last = peer->optional_if_cancelled = 0;
    tasks->engine->progress++;
    /* If this rank ends, its peer cannot read past an unread zero-copy piece. */
    if (mark && o.lent && peer->local && tasks->scope == HK_SCOPE_PEER) peer->mark = mark;
    if (mark | peer->mark) x->mark = mark ? mark : peer->mark;
    x->moved += o.bytes;
    return true;
}

/* Returns whether all zero-copy pieces up to this mark have left. Parallel sockets reorder them,
 * and marks also count the pieces for other ranks, which may never read. */
static bool is_settled(const hki_tasks *tasks, const hki_p2p_peer *peer, uint64_t mark)
{
    hki_port *port = peer->port;
    if (!port->ops->settled(port, mark, false)) return false;
    if (peer->local || hki_streams(&tasks->routes->shape, tasks->routes->peers) <= 1) return true;
    return !port->ops->unread(port, peer->rank) || port->ops->settled(port, mark, true);
}

/* Under HK_SCOPE_PEER a finished send must arrive even if this process is killed next. */
static bool awaits_transmission(const hki_tasks *tasks, const hki_p2p_peer *peer)
{
    return HKI_UNLIKELY(tasks->scope == HK_SCOPE_PEER) && peer->port->ops->transmitted;
}

/* Sends the rest of the payload. Returns true once the send's buffer is no longer needed. */
static bool put_payload(hki_tasks *tasks, hki_p2p_peer *peer, hk_request *t)
{
    while (t->transfer.moved < t->in_bytes)
        if (!put_piece(tasks, peer, t)) return false;
    if (t->transfer.mark && !is_settled(tasks, peer, t->transfer.mark)) return false;
    if (awaits_transmission(tasks, peer) && !peer->port->ops->transmitted(peer->port, peer->rank)) {
        tasks->engine->polls = true;
        return false;
    }
    if (HKI_UNLIKELY(t->transfer.timed_ns)) hki_p2p_copy_end(peer, &t->transfer, t->in_bytes);
    return true;
}

/* ---- Announcements */

/* Only an announcement can carry answers, and a separate message costs more than its copies. */
static inline bool prefers_advance_grant(const hki_p2p_peer *peer, size_t bytes)
{
    return bytes > EAGER_BYTES || (bytes >= POLL_FIRST_BYTES && !hki_p2p_has_answers(peer));
}

/* Returns the kind of announcement for a send with this envelope. */
static HKI_INLINED uint8_t choose_protocol(const hki_tasks *tasks, hki_p2p_peer *peer,
                                           const hki_record *a, bool is_staged)
{
    if (hki_p2p_buffers(tasks, peer, a->bytes)) {
        const bool has_credit = hki_p2p_has_credit(peer, a->bytes);
        /* A rank that left without ever communicating has withdrawn its FIFOs, and with them the
         * evidence of a lost message. */
        const bool gone = !peer->announced && peer->local &&
                          hki_peer_gone(tasks->routes, peer->rank, 0);
        if (HKI_UNLIKELY(!has_credit)) peer->lacks_credit = true;
        return has_credit && !gone ? HKI_RECORD_BUFFERED : HKI_RECORD_ANNOUNCE;
    }
    const bool copies_once = tasks->engine->shares_memory || tasks->ways.mode == HKI_COPY_ONCE;
    const size_t usual = peer->local && copies_once ? LOCAL_EAGER_BYTES : EAGER_BYTES,
                 in_flight = peer->local || tasks->p2p.eager_limit ? 0 : tasks->p2p.in_flight_bytes,
                 most = hki_max(hki_min(usual, PIECES * peer->port->per_peer_bytes), in_flight);
    /* Pinned buffers must not wait for a receiver that may not be reading. */
    if (is_staged || a->bytes > most) return HKI_RECORD_ANNOUNCE;
    const bool eager = hki_record_grants(&peer->advance, a)
                           ? a->bytes <= peer->inline_bytes &&
                                 !prefers_advance_grant(peer, a->bytes)
                           : hki_p2p_has_credit(peer, a->bytes) &&
                                 peer->eager_credit + hki_p2p_cost(a->bytes) <=
                                     EAGER_CREDIT_BYTES + 2 * in_flight;
    return eager ? HKI_RECORD_EAGER : HKI_RECORD_ANNOUNCE;
}

static HKI_INLINED bool put_announcement(hki_tasks *tasks, hki_p2p_peer *peer, const hki_record *a,
                                         const uint8_t *payload, size_t n)
{
    if (HKI_LIKELY(!hki_p2p_has_answers(peer)))
        return put_records(tasks, peer, (answers){0}, a, payload, n);
    return put_records(tasks, peer, pending_answers(tasks, peer, peer->inline_bytes - n), a,
                       payload, n);
}

/* Counts an announcement that has left, and returns the state of its send. */
static inline hki_p2p_state count_sent(hki_p2p_peer *peer, const hki_record *a)
{
    const bool waits = a->kind != HKI_RECORD_BUFFERED && !hki_record_grants(&peer->advance, a);
    const bool unsolicited = waits && a->kind == HKI_RECORD_EAGER;
    if (unsolicited) peer->eager_credit += hki_p2p_cost(a->bytes);
    if (unsolicited || a->kind == HKI_RECORD_BUFFERED) peer->credit_used += hki_p2p_cost(a->bytes);
    peer->announced = hki_next_ordinal(peer->announced);
    peer->advance.kind = 0;
    return waits ? HKI_P2P_ANNOUNCED : HKI_P2P_MOVING;
}

hki_p2p_state hki_p2p_put_eager(hki_tasks *tasks, hki_p2p_peer *peer, const hki_signature *call,
                                const void *in, size_t bytes)
{
    hki_record a = {0, call->dtype, bytes, tasks->p2p.next_id + 1, call->tag};
    a.kind = choose_protocol(tasks, peer, &a, false);
    const bool sent = a.kind != HKI_RECORD_ANNOUNCE && put_announcement(tasks, peer, &a, in, bytes);
    return sent ? count_sent(peer, &a) : HKI_P2P_CLEAR;
}

/* Returns false if there is no room. */
static bool announce(hki_tasks *tasks, hki_p2p_peer *peer, hk_request *t)
{
    hki_transfer *x = &t->transfer;
    /* Ordinals in use must stay distinct, so they get at most 2^30 ahead of an unmatched send. */
    const uint32_t lapped = hki_next_ordinal(peer->announced) ^ (HKI_ORDINAL_MASK / 2 + 1);
    if (hki_tree_find(tasks->p2p.announced, hki_ordinal_key(peer->rank, lapped))) return false;
    hki_record a = hki_record_of(t, 0, t->id);
    const bool buffers = hki_p2p_buffers(tasks, peer, a.bytes), direct = hki_payload_is_direct(t);
    if (buffers ? !hki_p2p_has_credit(peer, a.bytes)
                : !peer->advance.kind && prefers_advance_grant(peer, a.bytes))
        hki_p2p_poll(tasks, peer, buffers);
    if (hki_stopped(tasks)) return false;
    hki_unexpected *posted = hki_unexpected_of(
        hki_tree_find(tasks->p2p.posted, hki_tag_key(t->tag, peer->rank)));
    if (posted) peer->advance = posted->record;
    a.kind = choose_protocol(tasks, peer, &a, !direct);
    if (x->kind != a.kind)
        *x = (hki_transfer){.kind = a.kind, .ordinal = hki_next_ordinal(peer->announced)};
    const bool eager = a.kind != HKI_RECORD_ANNOUNCE;
    if (!eager && direct && !buffers && !posted && hki_record_grants(&peer->advance, &a)) {
        put_answers(tasks, peer); /* the peer's payload need not wait for this one */
        if (!put_piece(tasks, peer, t)) return false; /* it stands for the announcement */
    } else {
        const bool fits = eager && direct &&
                          a.bytes <= hki_min(peer->inline_bytes, piece_bytes(peer, t));
        if (!put_announcement(tasks, peer, &a, t->in, fits ? a.bytes : 0)) return false;
        x->moved = fits ? a.bytes : 0;
        x->mark = peer->mark;
    }
    t->p2p = count_sent(peer, &a);
    if (posted) hki_p2p_pair(peer, t, posted);
    if (t->p2p == HKI_P2P_ANNOUNCED) hki_p2p_insert_by_ordinal(&tasks->p2p.announced, t);
    return true;
}

/* Finishes the oldest granted send if all of its payload has left, and returns whether it has. */
static bool put_granted(hki_tasks *tasks, hki_p2p_peer *peer)
{
    hk_request *t = peer->data.head;
    if (!put_payload(tasks, peer, t)) return false;
    peer->data.head = t->queue;
    hki_p2p_finish(t, peer);
    return true;
}

/* Granted payload is transmitted first. Its sends would otherwise wait for later eager payload too,
 * which the peer need not read. */
static bool may_announce(hki_tasks *tasks, hki_p2p_peer *peer)
{
    while (awaits_transmission(tasks, peer) && peer->data.head)
        if (!put_granted(tasks, peer)) return false;
    return true;
}

/* A send leaves the queue after its announcement and its eager payload. */
static void put_announcements(hki_tasks *tasks, hki_p2p_peer *peer)
{
    for (hk_request *t = peer->announcements.head; t; t = peer->announcements.head) {
        if (!may_announce(tasks, peer)) return;
        if (t->p2p == HKI_P2P_CLEAR && !announce(tasks, peer, t)) return;
        if (HKI_UNLIKELY(t->transfer.kind == HKI_RECORD_RESUME)) {
            const hki_record resume = hki_record_of(t, HKI_RECORD_RESUME, t->transfer.ordinal);
            if (!hki_p2p_put_record(tasks, peer, resume)) return;
            t->transfer.kind = HKI_RECORD_BUFFERED;
        }
        const bool eager = t->transfer.kind != HKI_RECORD_ANNOUNCE;
        if (eager && !put_payload(tasks, peer, t)) return;
        peer->announcements.head = t->queue;
        if (t->p2p != HKI_P2P_MOVING) continue;
        if (eager)
            hki_p2p_finish(t, peer);
        else
            hki_queue_push(&peer->data, t);
    }
}

void hki_p2p_flush(hki_tasks *tasks, hki_p2p_peer *peer)
{
    if (HKI_UNLIKELY(peer->cut_off)) return;
    if (peer->announcements.head) put_announcements(tasks, peer);
    if (hki_stopped(tasks)) return;
    if (hki_p2p_has_answers(peer)) put_answers(tasks, peer);
    while (peer->data.head && put_granted(tasks, peer)) {
    }
}

/* ---- Grants */

static hk_request *announced_send(const hki_p2p *p2p, const hki_p2p_peer *peer, uint32_t ordinal)
{
    return hki_p2p_task(hki_tree_find(p2p->announced, hki_ordinal_key(peer->rank, ordinal)));
}

static void grant(hki_p2p *p2p, hki_p2p_peer *peer, hk_request *t)
{
    hki_tree_remove(&p2p->announced, &t->match_node);
    t->p2p = HKI_P2P_MOVING;
    if (t->transfer.kind == HKI_RECORD_ANNOUNCE) return hki_queue_push(&peer->data, t);
    peer->eager_credit -= hki_p2p_cost(t->in_bytes);
    hki_p2p_regain_credit(t->tasks, peer, hki_p2p_cost(t->in_bytes));
    if (t != peer->announcements.head) hki_p2p_finish(t, peer);
}

hk_status hki_p2p_on_grant(hki_tasks *tasks, hki_p2p_peer *peer, uint32_t ordinal)
{
    hk_request *t = announced_send(&tasks->p2p, peer, ordinal);
    if (!t && !peer->void_grants) return HK_CORRUPT;
    if (t)
        grant(&tasks->p2p, peer, t);
    else
        peer->void_grants--;
    return HK_OK;
}

hk_status hki_p2p_on_advance(hki_tasks *tasks, hki_p2p_peer *peer, const hki_record *r)
{
    const uint32_t behind = hki_p2p_announced_since(peer, r->number);
    if (behind == UINT32_MAX) return HK_CORRUPT;
    if (!behind) peer->advance = *r;
    hk_request *t = announced_send(&tasks->p2p, peer, r->number);
    if (t && hki_record_fits(r, t)) grant(&tasks->p2p, peer, t);
    return HK_OK;
}
