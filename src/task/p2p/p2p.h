/* SPDX-License-Identifier: Apache-2.0
 *
 * The point-to-point protocol, private to its files. p2p_record.h has the bytes.
 *
 * The sender announces each send, in the order of the calls. The receiver matches announcements by
 * source and tag, and grants them. Payload follows its announcement at once (eager) or after the
 * grant (rendezvous). A send finishes when it is granted and its bytes have left; a buffered send
 * needs no grant.
 *
 * A receive that is posted first can grant the peer's next announcement in advance. Both ranks
 * count announcements and compare the same envelopes, so they agree on whether that grant applies.
 * On a link with a high latency, many receives do so at once (p2p_posted.c).
 *
 * A message is either up to a few records, of which an announcement comes last, or a piece of
 * payload without a header, which transports can move without a copy. Pieces are told by their
 * fingerprint.
 *
 * A rank takes every message from a peer with which it has an unfinished task, so an unexpected
 * message never blocks another. Credits bound the payload that it stores for them. */
#ifndef HKI_P2P_H
#define HKI_P2P_H

#include "task/p2p/p2p_peer.h"
#include "task/payload.h"
#include "task/input_copy.h"

#define HKI_P2P_TIMED_BYTES ((size_t)2 << 10)  /* from which local copies are timed */
#define HKI_P2P_PIECE_BYTES ((size_t)16 << 10) /* above which they are pipelined */

/* ---- p2p_in.c */
/* Takes a peer's messages while a task may need them or, with `all`, until there are none. */
void hki_p2p_poll(hki_tasks *, hki_p2p_peer *, bool all);
/* Lets the transport store the peer's next piece of payload directly in its receive's buffer. */
void hki_p2p_expect(hki_tasks *, hki_p2p_peer *);

/* ---- p2p_out.c */
/* Sends what is queued for a peer, as far as there is room. */
void hki_p2p_flush(hki_tasks *, hki_p2p_peer *);
/* Sends one record. Returns false if there is no room. */
bool hki_p2p_put_record(hki_tasks *, hki_p2p_peer *, hki_record);
/* Sends a call that fits one message. Returns its state, HKI_P2P_CLEAR if nothing was sent. */
hki_p2p_state hki_p2p_put_eager(hki_tasks *, hki_p2p_peer *, const hki_signature *, const void *in,
                                size_t bytes);
/* Handle the records that answer this rank's sends. An impossible one is HK_CORRUPT. */
hk_status hki_p2p_on_grant(hki_tasks *, hki_p2p_peer *, uint32_t ordinal);
hk_status hki_p2p_on_advance(hki_tasks *, hki_p2p_peer *, const hki_record *);

/* ---- p2p_resume.c */
/* Queues the sends that lacked credit, as far as there now is some. */
void hki_p2p_resume_sends(hki_tasks *, hki_p2p_peer *);
/* Returns HK_CORRUPT for an impossible record, or HK_NO_MEMORY; nothing has changed then. */
hk_status hki_p2p_on_resume(hki_tasks *, hki_p2p_peer *, const hki_record *);

/* ---- p2p_copy.c */
/* Chooses a send's copy protocol, before its first piece. */
void hki_p2p_copy_begin(hki_p2p_peer *, hk_request *);
/* The same for local payload of at least HKI_P2P_TIMED_BYTES. `cma`: it may be read in place. */
void hki_p2p_copy_choose(const hki_tasks *, hki_p2p_peer *, hki_transfer *, size_t bytes, bool cma);
/* Records the time of a timed send, once its buffer is free. */
void hki_p2p_copy_end(hki_p2p_peer *, const hki_transfer *, size_t bytes);

/* ---- p2p_match.c */
/* Returns the receive that takes the next message of this source and tag, or NULL if there is none
 * or it still waits for its buffer. */
hk_request *hki_p2p_receiver(const hki_p2p *, uint32_t from, int32_t tag);
/* Matches a receive with an announcement, and copies the n bytes of payload that have arrived. */
void hki_p2p_match(hk_request *, hki_p2p_peer *, const hki_record *, uint32_t ordinal,
                   const uint8_t *payload, size_t n);
/* Matches the unexpected messages of a tag that now have a receiver. */
void hki_p2p_match_waiting(hki_tasks *, int32_t tag);

/* ---- p2p_unexpected.c */
/* Stores the peer's next announcement, which has no receiver. Returns false without memory. */
bool hki_p2p_store(hki_p2p *, hki_p2p_peer *, const hki_record *, const uint8_t *payload, size_t n);
/* Replaces a stored rendezvous announcement by one with space for its payload, likewise. */
bool hki_p2p_store_as_buffered(hki_p2p *, hki_p2p_peer *, hki_unexpected *);
hki_unexpected *hki_p2p_allocate(hki_p2p *, size_t payload_bytes); /* NULL without memory */
void hki_p2p_recycle(hki_p2p *, hki_unexpected *);
void hki_p2p_free_unexpected(hki_p2p *);

/* ---- p2p_queue.c */
/* Clears a task whose events are recorded and that has passed hki_input_copy_prepare, or lets it
 * wait for a task that uses its buffer. */
void hki_p2p_start_or_block(hk_request *);
/* Has the next progress check a new task again. */
void hki_p2p_make_ready(hk_request *);
/* Drops the peer's references to tasks, all of which fail. */
void hki_p2p_forget_peer_tasks(hki_p2p_peer *);
void hki_p2p_connect(const hki_tasks *, hki_p2p_peer *, uint32_t rank);

static inline hki_p2p_peer *hki_p2p_peer_of(const hki_tasks *tasks, uint32_t rank)
{
    hki_p2p_peer *peer = &tasks->p2p.peers[rank];
    if (HKI_UNLIKELY(!peer->port)) hki_p2p_connect(tasks, peer, rank);
    return peer;
}

static inline void hki_p2p_mark_active(hki_p2p *p2p, const hki_p2p_peer *peer)
{
    p2p->active[peer->rank / 64] |= UINT64_C(1) << peer->rank % 64;
}

/* Counts one more unfinished task with the peer. */
static inline void hki_p2p_activate(hki_p2p *p2p, hki_p2p_peer *peer)
{
    peer->open++;
    hki_p2p_mark_active(p2p, peer);
}

static inline bool hki_p2p_has_credit(const hki_p2p_peer *peer, size_t bytes)
{
    return peer->credit_used + hki_p2p_cost(bytes) <= HKI_CREDIT_BYTES;
}

static inline void hki_p2p_regain_credit(hki_tasks *tasks, hki_p2p_peer *peer, size_t bytes)
{
    peer->credit_used -= hki_min(peer->credit_used, bytes);
    if (HKI_UNLIKELY(peer->lacks_credit)) hki_p2p_resume_sends(tasks, peer);
}

static inline bool hki_p2p_has_answers(const hki_p2p_peer *peer)
{
    return peer->grants.head || peer->candidate || peer->credit_due >= HKI_CREDIT_BATCH;
}

/* Returns whether hki_p2p_flush has anything to do. */
static inline bool hki_p2p_has_output(const hki_p2p_peer *peer)
{
    return peer->announcements.head || peer->data.head || hki_p2p_has_answers(peer);
}

static inline void hki_p2p_finish(hk_request *t, hki_p2p_peer *peer)
{
    peer->open--;
    hki_payload_finish(t);
}

/* Returns a record with the task's envelope: its type, length and tag. */
static inline hki_record hki_record_of(const hk_request *t, uint8_t kind, uint32_t number)
{
    return (hki_record){kind, t->own_signature.dtype, t->in_bytes + t->out_bytes, number, t->tag};
}

static inline bool hki_record_fits(const hki_record *r, const hk_request *t)
{
    return r->tag == t->tag && r->bytes == t->in_bytes + t->out_bytes &&
           (r->dtype == t->own_signature.dtype || r->dtype == HKI_ANY_DTYPE || t->max.enabled);
}

static inline uint64_t hki_piece_fingerprint(const hki_p2p *p2p, uint32_t ordinal)
{
    return p2p->fingerprint ^ (ordinal << 1 | 1);
}

/* Returns whether sends of this size to the peer, and from it, may complete before their match. */
static inline bool hki_p2p_buffers(const hki_tasks *tasks, const hki_p2p_peer *peer, size_t bytes)
{
    const size_t limit = tasks->p2p.eager_limit;
    return limit && bytes <= limit && peer->rank != tasks->routes->shape.rank;
}

/* Offers a receive for the advance grant, which buffered messages do not need. */
static inline void hki_p2p_set_candidate(hki_p2p_peer *peer, hk_request *r)
{
    peer->candidate = r && !hki_p2p_buffers(r->tasks, peer, r->out_bytes) ? r : NULL;
}

static inline uint64_t hki_tag_key(int32_t tag, uint32_t peer)
{
    return (uint64_t)(uint32_t)tag << 32 | peer;
}

static inline void hki_p2p_insert_by_tag(hki_tree_node **tree, hk_request *t)
{
    hki_tree_insert(tree, &t->match_node, hki_tag_key(t->tag, t->peer), t->order, 0);
}

/* Takes a receive out of the unmatched ones, and tells its caller the source and the length. */
static inline void hki_p2p_set_matched(hk_request *r)
{
    if (r->max.bytes) *r->max.bytes = r->out_bytes;
    if (r->source) *r->source = (int)r->peer;
    hki_tree_remove(&r->tasks->p2p.receives, &r->match_node);
}

/* Counts an announcement that was taken from the peer's FIFO. It voids the advance grant. */
static inline void hki_p2p_count_taken(hki_p2p_peer *peer)
{
    peer->arrived = hki_next_ordinal(peer->arrived);
    peer->advanced = NULL;
}

/* Describes a new send of `in` or receive into `out`. */
static inline void hki_p2p_init(hk_request *t, const hki_signature *call, const void *in, void *out,
                                size_t bytes)
{
    t->in = in;
    t->out = out;
    *(t->kind == HKI_TASK_SEND ? &t->in_bytes : &t->out_bytes) = bytes;
    t->p2p = HKI_P2P_NEW;
    t->peer = call->root == HK_ANY_SOURCE ? HKI_ANY_RANK : (uint32_t)call->root;
    t->tag = call->tag;
    t->timeout_us = t->tasks->timeout_us;
    t->transfer = (hki_transfer){0};
    t->max = (hki_recv_max){0};
    t->own_signature = *call;
    t->signature = &t->own_signature;
    t->seq = t->tasks->p2p.next_id + 1;
}

static inline uint64_t hki_ordinal_key(uint32_t peer, uint32_t ordinal)
{
    return (uint64_t)peer << 32 | ordinal;
}

static inline void hki_p2p_insert_by_ordinal(hki_tree_node **tree, hk_request *t)
{
    const uint64_t key = hki_ordinal_key(t->peer, t->transfer.ordinal);
    hki_tree_insert(tree, &t->match_node, key, t->order, 0);
}

static inline hk_request *hki_p2p_task(hki_tree_node *node)
{
    return hki_tree_owner(node, offsetof(hk_request, match_node));
}

static inline hki_unexpected *hki_unexpected_of(hki_tree_node *node)
{
    return hki_tree_owner(node, offsetof(hki_unexpected, node));
}

/* Returns whether it can be received without its sender. */
static inline bool hki_unexpected_is_complete(const hki_unexpected *u)
{
    return (u->record.kind == HKI_RECORD_BUFFERED || u->record.kind == HKI_RECORD_GRANTED) &&
           u->filled == u->record.bytes;
}

#endif
