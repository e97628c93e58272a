/* SPDX-License-Identifier: Apache-2.0
 *
 * The fast path of sends and receives. An eager message within a host goes straight into its FIFO
 * and out of it, past the queues and the matching. Only a call that must wait becomes a task, so
 * that progress and failure detection see it. */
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
    const bool eligible = bytes < peer->fast_below && !peer->cut_off && !peer->grants.head &&
                          peer->credit_due < HKI_CREDIT_BATCH;
    return eligible ? peer : NULL;
}

/* Returns whether only a few receives and collectives are unfinished, and none uses this memory. */
static inline bool may_overtake(const hki_tasks *tasks, const uint8_t *buffer, size_t bytes,
                                bool writes)
{
    if (tasks->unfinished > SCANNED_TASKS || tasks->dependencies.event_wait) return false;
    for (const hk_request *t = tasks->first; t; t = t->next)
        if (t->kind == HKI_TASK_SEND || t->is_scattered ||
            hki_ranges_overlap(t->out, t->out_bytes, buffer, bytes) ||
            (writes && hki_ranges_overlap(t->in, t->in_bytes, buffer, bytes)))
            return false;
    return true;
}

/* Calls are recorded after their message has moved. Returns the time if the next will be timed. */
static inline uint64_t start_ns(const hki_tasks *tasks, size_t bytes)
{
    return hki_recorder_is_next(&tasks->engine->recorder, bytes) || tasks->stats ? hki_now_ns() : 0;
}

/* Records a call that has completed without a task. */
static HKI_INLINED void record(hki_tasks *tasks, const hki_signature *call, size_t bytes,
                               uint64_t since_ns)
{
    hki_op_record op;
    hki_observe_begin(tasks, &op, call, ++tasks->p2p.next_id, bytes,
                      hki_observe_is_timed(tasks, bytes), call->op == HKI_RECV, since_ns);
    hki_observe_end(tasks, &op, bytes, HK_OK, true);
}

static HKI_INLINED void submit(hki_p2p_peer *peer, hk_request *t, hki_p2p_state state,
                               bool blocking, uint64_t since_ns)
{
    hki_tasks *tasks = t->tasks;
    const size_t bytes = t->in_bytes + t->out_bytes;
    t->held = true;
    t->is_independent = hki_has_independent_messages(tasks);
    t->p2p = state;
    if (blocking) t->record.awaited_us = HKI_AWAITED_NOW;
    hki_task_number_p2p(tasks, t);
    hki_task_enlist(tasks, t);
    hki_p2p_activate(&tasks->p2p, peer);
    hki_observe_begin(tasks, &t->record, t->signature, t->id, bytes,
                      hki_observe_is_timed(tasks, bytes), blocking, since_ns);
}

bool hki_p2p_try_send(hki_tasks *tasks, const hki_signature *call, const void *in, size_t bytes,
                      bool blocking, hk_request **task)
{
    hki_p2p_peer *peer = eligible_peer(tasks, (uint32_t)call->root, bytes);
    if (!peer || (tasks->first && !may_overtake(tasks, in, bytes, false))) return false;
    if (bytes > HKI_P2P_PIECE_BYTES && !tasks->first) return false; /* it is pipelined */
    const uint64_t since_ns = start_ns(tasks, bytes);
    const hki_p2p_state state = hki_p2p_put_eager(tasks, peer, call, in, bytes);
    if (state == HKI_P2P_CLEAR) return false;
    if (state == HKI_P2P_MOVING) record(tasks, call, bytes, since_ns);
    if (state == HKI_P2P_MOVING && blocking) return true;
    hk_request *t = *task = hki_task_reuse(tasks, HKI_TASK_SEND);
    t->seq = tasks->p2p.next_id;
    t->finished = t->held = state == HKI_P2P_MOVING;
    if (t->finished) return true;
    hki_p2p_init(t, call, in, NULL, bytes);
    t->transfer = (hki_transfer){.moved = bytes,
                                 .ordinal = peer->announced,
                                 .kind = HKI_RECORD_EAGER};
    submit(peer, t, state, blocking, since_ns);
    hki_p2p_insert_by_ordinal(&tasks->p2p.announced, t);
    return true;
}

/* Returns whether the peer's oldest message is still in its FIFO, and starts with a record. */
static inline bool is_next_in_fifo(const hki_p2p *p2p, const hki_p2p_peer *peer)
{
    return peer && peer->arrived && !peer->parsed && !p2p->waiting && !peer->cancelled;
}

/* Receives the peer's oldest message if it is a whole eager one with the call's envelope. */
static HKI_INLINED hki_p2p_attempt take(hki_tasks *tasks, hki_p2p_peer *peer,
                                        const hki_signature *call, void *out, size_t bytes,
                                        bool is_granted)
{
    hki_port *port = peer->port;
    const uint8_t *data = NULL;
    const size_t at = is_granted ? HKI_RECORD_BYTES : 0; /* in an exchange the peer grants too */
    for (int k = 0; !data; k++) {
        hki_msg other;
        if (k) hki_pause();
        if (k > LOOKS) return HKI_P2P_DECLINED;
        if (k == LOOKS && port->ops->peek(port, peer->rank, &other) == HKI_NOT_YET)
            return HKI_P2P_NOT_YET;
        data = port->ops->glance(port, peer->rank, at + HKI_RECORD_BYTES + bytes,
                                 tasks->p2p.fingerprint);
    }
    const hki_record first = hki_record_get(data), r = hki_record_get(data + at);
    const bool buffered = hki_p2p_buffers(tasks, peer, bytes);
    const hki_record grant = {.kind = HKI_RECORD_GRANT, .number = hki_next_ordinal(peer->arrived)};
    if (r.kind != (buffered ? HKI_RECORD_BUFFERED : HKI_RECORD_EAGER) || r.bytes != bytes ||
        r.dtype != call->dtype || r.tag != call->tag ||
        (is_granted && first.kind != HKI_RECORD_ADVANCE))
        return HKI_P2P_DECLINED;
    if (is_granted && hki_p2p_on_advance(tasks, peer, &first)) return HKI_P2P_DECLINED;
    if (!is_granted && !buffered && !hki_p2p_put_record(tasks, peer, grant))
        return HKI_P2P_DECLINED;
    hki_copy_any(out, data + at + HKI_RECORD_BYTES, bytes);
    port->ops->release(port, peer->rank);
    hki_p2p_count_taken(peer);
    if (buffered) peer->credit_due += hki_p2p_cost(bytes);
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
    if (!is_next_in_fifo(&tasks->p2p, peer) || tasks->first || bytes >= HKI_RECORDER_TIMED_BYTES)
        return false;
    const uint64_t since_ns = start_ns(tasks, bytes);
    hki_spin spin = hki_spin_begin(e, true);
    hki_p2p_attempt attempt;
    do
        attempt = take(tasks, peer, call, out, bytes, false);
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
    if (call->root == HK_ANY_SOURCE || p2p->waiting || hki_p2p_may_outrank(tasks, call) ||
        (tasks->first && !may_overtake(tasks, out, bytes, true)))
        return NULL;
    hki_p2p_peer *peer = hki_p2p_peer_of(tasks, (uint32_t)call->root);
    hk_request *t = hki_task_reuse(tasks, HKI_TASK_RECV);
    hki_p2p_init(t, call, NULL, out, bytes);
    submit(peer, t, HKI_P2P_CLEAR, false, 0);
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
    const hki_p2p_attempt attempt = take(tasks, peer, &t->own_signature, t->out, t->out_bytes,
                                         t == peer->advanced);
    const bool only_waits = !t->next || (peer->open == tasks->unfinished && !tasks->p2p.ready &&
                                         !hki_p2p_has_output(peer));
    if (attempt != HKI_P2P_DONE) return only_waits ? attempt : HKI_P2P_DECLINED;
    if (peer->candidate == t) peer->candidate = NULL;
    hki_p2p_set_matched(t);
    hki_p2p_finish(t, peer);
    return_credit(tasks, peer);
    return HKI_P2P_DONE;
}
