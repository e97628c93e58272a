/* SPDX-License-Identifier: Apache-2.0
 *
 * The fast path of sends and receives. A buffered message within a host goes straight into
 * its FIFO and out of it, past the queues and the matching. Only a receive that outlasts its call
 * becomes a task, so that progress and failure detection see it. */
#include "task/p2p/p2p.h"

#include "engine/spin.h"
#include "task/task_queue.h"

#define SCANNED_TASKS 4
#define LOOKS 2 /* take about as long as one round of general progress */

/* Returns NULL unless a message of this size to or from the rank can take the fast path. */
static inline hki_p2p_peer *eligible_peer(const hki_tasks *tasks, uint32_t rank, size_t bytes)
{
    if (rank == HKI_ANY_RANK) return NULL;
    hki_p2p_peer *peer = &tasks->p2p.peers[rank];
    const bool eligible = bytes < peer->fast_below && !peer->cut_off &&
                          peer->credit_due < HKI_CREDIT_BATCH;
    return eligible ? peer : NULL;
}

/* Returns whether only a few receives and collectives are unfinished, and none uses this memory. */
static inline bool may_overtake(const hki_tasks *tasks, const uint8_t *buffer, size_t bytes,
                                bool writes)
{
    if (tasks->unfinished > SCANNED_TASKS || tasks->dependencies.event_wait) return false;
    for (const hk_request *t = tasks->first; t; t = t->next)
        if (t->kind == HKI_TASK_SEND || hki_ranges_overlap(t->out, t->out_bytes, buffer, bytes) ||
            (writes && hki_ranges_overlap(t->in, t->in_bytes, buffer, bytes)))
            return false;
    return true;
}

static __attribute__((noinline)) void record_timed(hki_tasks *tasks, const hki_signature *call,
                                                   size_t bytes, uint64_t since_ns)
{
    hki_op_record op;
    hki_observe_begin(tasks, &op, call, ++tasks->p2p.next_id, bytes, true, false);
    if (since_ns) op.call->begin_ns = op.begin_ns = since_ns;
    if (since_ns) hki_task_record_block(&tasks->engine->recorder, &op, since_ns);
    hki_observe_end(tasks, &op, bytes, HK_OK, true);
}

/* Records a call that has completed without a task. `since_ns`: when it began to wait, if that was
 * measured. */
static HKI_INLINED void record(hki_tasks *tasks, const hki_signature *call, size_t bytes,
                               uint64_t since_ns)
{
    if (hki_recorder_is_due(&tasks->engine->recorder, bytes))
        return record_timed(tasks, call, bytes, since_ns);
    hki_op_record op;
    hki_observe_begin(tasks, &op, call, ++tasks->p2p.next_id, bytes, false, false);
    hki_observe_end(tasks, &op, bytes, HK_OK, true);
}

static bool send_in_pieces(const hki_p2p *p2p, hki_p2p_peer *peer, const void *header,
                           const uint8_t *in, size_t bytes)
{
    hki_port *port = peer->port;
    const size_t piece = hki_p2p_pipeline_bytes(bytes);
    const uint64_t fingerprint = hki_piece_fingerprint(p2p, hki_next_ordinal(peer->announced));
    if (!port->ops->inject(port, peer->rank, header, in, 0, p2p->fingerprint)) return false;
    for (size_t at = 0; at < bytes; at += piece) {
        const hki_go go = port->ops->send(port, &peer->rank, 1, in + at, hki_min(piece, bytes - at),
                                          fingerprint);
        HKI_ASSERT(go == HKI_GO); /* the FIFO was empty */
    }
    return true;
}

/* Pieces do not help in an exchange, where the receiver is busy with a send of its own. */
static __attribute__((noinline)) bool send_large(hki_tasks *tasks, hki_p2p_peer *peer,
                                                 const void *header, const void *in, size_t bytes,
                                                 bool exchanges)
{
    hki_port *port = peer->port;
    hki_transfer x = {.kind = HKI_RECORD_BUFFERED};
    const bool pipelined = hki_p2p_pipeline_bytes(bytes) < bytes && !exchanges;
    if (pipelined && (port->ops->unread(port, peer->rank) || port->status)) return false;
    hki_p2p_copy_choose(tasks, peer, &x, bytes, false);
    port->streams = x.way == HKI_WAY_STREAMED;
    const bool sent = pipelined ? send_in_pieces(&tasks->p2p, peer, header, in, bytes)
                                : port->ops->inject(port, peer->rank, header, in, bytes,
                                                    tasks->p2p.fingerprint);
    if (sent && x.timed_ns) hki_p2p_copy_end(peer, &x, bytes);
    return sent;
}

bool hki_p2p_try_send(hki_tasks *tasks, const hki_signature *call, const void *in, size_t bytes,
                      hk_request **request)
{
    hki_p2p_peer *peer = eligible_peer(tasks, (uint32_t)call->root, bytes);
    /* The general path sends a peer's first message, which publishes that there are any. */
    if (!peer || !peer->announced || !hki_p2p_has_credit(peer, bytes) ||
        (tasks->first && !may_overtake(tasks, in, bytes, false)))
        return false;
    const size_t cost = hki_p2p_cost(bytes);
    uint8_t header[HKI_INJECT_HEADER];
    hki_record_put(header, (hki_record){HKI_RECORD_BUFFERED, call->dtype, bytes,
                                        tasks->p2p.next_id + 1, call->tag});
    hki_port *port = peer->port;
    const bool sent = bytes < HKI_P2P_TIMED_BYTES
                          ? port->ops->inject(port, peer->rank, header, in, bytes,
                                              tasks->p2p.fingerprint)
                          : send_large(tasks, peer, header, in, bytes, request && tasks->p2p.open);
    if (!sent) return false;
    peer->announced = hki_next_ordinal(peer->announced);
    peer->advance.kind = 0;
    peer->optional_last = 0;
    peer->credit_used += cost;
    record(tasks, call, bytes, 0);
    if (request) {
        hk_request *t = *request = hki_task_reuse(tasks, HKI_TASK_SEND);
        t->seq = tasks->p2p.next_id;
        t->finished = t->held = true;
    }
    return true;
}

/* Returns whether the peer's oldest message is still in its FIFO, and starts with a record. */
static inline bool is_next_in_fifo(const hki_p2p *p2p, const hki_p2p_peer *peer)
{
    return peer && peer->arrived && !peer->parsed && !p2p->waiting;
}

/* Receives the peer's oldest message if it is a whole buffered one with the call's envelope. */
static HKI_INLINED hki_p2p_attempt take(hki_tasks *tasks, hki_p2p_peer *peer,
                                        const hki_signature *call, void *out, size_t bytes)
{
    hki_port *port = peer->port;
    const uint8_t *data = NULL;
    for (int k = 0; !data; k++) {
        hki_msg other;
        if (k) hki_pause();
        if (k > LOOKS) return HKI_P2P_DECLINED;
        if (k == LOOKS && port->ops->peek(port, peer->rank, &other) == HKI_NOT_YET)
            return HKI_P2P_NOT_YET;
        data = port->ops->glance(port, peer->rank, HKI_RECORD_BYTES + bytes,
                                 tasks->p2p.fingerprint);
    }
    const hki_record r = hki_record_get(data);
    if (r.kind != HKI_RECORD_BUFFERED || r.bytes != bytes || r.dtype != call->dtype ||
        r.tag != call->tag)
        return HKI_P2P_DECLINED;
    hki_copy_any(out, data + HKI_RECORD_BYTES, bytes);
    port->ops->release(port, peer->rank);
    peer->arrived = hki_next_ordinal(peer->arrived);
    peer->advanced = NULL;
    peer->credit_due += hki_p2p_cost(bytes);
    return HKI_P2P_DONE;
}

static inline void return_credit(hki_tasks *tasks, hki_p2p_peer *peer)
{
    if (HKI_LIKELY(peer->credit_due < HKI_CREDIT_BATCH)) return;
    hki_p2p_mark_active(&tasks->p2p, peer);
    hki_p2p_flush(tasks, peer);
}

bool hki_p2p_try_recv(hki_tasks *tasks, const hki_signature *call, void *out, size_t bytes)
{
    hki_engine *e = tasks->engine;
    hki_p2p_peer *peer = eligible_peer(tasks, (uint32_t)call->root, bytes);
    /* A longer one is timed and probably comes in pieces, so its task is set up during the wait. */
    if (!is_next_in_fifo(&tasks->p2p, peer) || tasks->first || bytes >= HKI_RECORDER_TIMED_BYTES)
        return false;
    const uint64_t since_ns = e->recorder.countdown == 1 ? hki_now_ns() : 0;
    hki_spin spin = hki_spin_begin(e, true);
    hki_p2p_attempt attempt;
    do
        attempt = take(tasks, peer, call, out, bytes);
    while (attempt == HKI_P2P_NOT_YET && hki_spin_again(e, &spin));
    hki_spin_end(e, &spin);
    if (attempt != HKI_P2P_DONE) return false;
    return_credit(tasks, peer);
    record(tasks, call, bytes, since_ns);
    return true;
}

hk_request *hki_p2p_try_post(hki_tasks *tasks, const hki_signature *call, void *out, size_t bytes)
{
    hki_p2p *p2p = &tasks->p2p;
    if (call->root == HK_ANY_SOURCE || p2p->waiting ||
        (tasks->first && !may_overtake(tasks, out, bytes, true)))
        return NULL;
    hki_p2p_peer *peer = hki_p2p_peer_of(tasks, (uint32_t)call->root);
    hk_request *t = hki_task_reuse(tasks, HKI_TASK_RECV);
    hki_p2p_init(t, call);
    t->out = out;
    t->out_bytes = bytes;
    t->held = true;
    t->p2p = HKI_P2P_CLEAR;
    hki_task_number_p2p(tasks, t);
    hki_task_enlist(tasks, t);
    hki_p2p_activate(p2p, peer);
    hki_observe_begin(tasks, &t->record, call, t->id, bytes, hki_observe_is_timed(tasks, bytes),
                      false);
    hki_p2p_insert_by_tag(&p2p->receives, t);
    if (!peer->candidate) hki_p2p_set_candidate(peer, t);
    return t;
}

hki_p2p_attempt hki_p2p_try_finish(hk_request *t)
{
    hki_tasks *tasks = t->tasks;
    if (t->kind != HKI_TASK_RECV || t->prev || t->p2p != HKI_P2P_CLEAR ||
        !hki_payload_is_direct(t) || hki_stopped(tasks))
        return HKI_P2P_DECLINED;
    hki_p2p_peer *peer = eligible_peer(tasks, t->peer, t->out_bytes);
    if (!is_next_in_fifo(&tasks->p2p, peer)) return HKI_P2P_DECLINED;
    const hki_p2p_attempt attempt = take(tasks, peer, &t->own_signature, t->out, t->out_bytes);
    if (attempt != HKI_P2P_DONE) return t->next ? HKI_P2P_DECLINED : attempt;
    hki_p2p_set_matched(t);
    hki_p2p_finish(t, peer);
    return_credit(tasks, peer);
    return HKI_P2P_DONE;
}
