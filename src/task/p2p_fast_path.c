/* SPDX-License-Identifier: Apache-2.0
 * Sends and receives small buffered messages within a host without a task, whose bookkeeping would
 * take longer than the message. Anything else is left to the general path. */
#include "task/p2p.h"

#include "engine/spin.h"

#define SCANNED_TASKS 4
#define LOOKS 6 /* take about as long as one round of general progress */

static hki_p2p_peer *eligible_peer(hki_tasks *tasks, uint32_t rank, size_t bytes)
{
    if (rank == HKI_ANY_RANK || tasks->stats || hki_probes_enabled() || hki_stopped(tasks))
        return NULL;
    hki_p2p_peer *peer = hki_p2p_peer_of(tasks, rank);
    const bool eligible = peer->local && !peer->cut_off && hki_p2p_buffers(tasks, peer, bytes) &&
                          HKI_RECORD_BYTES + bytes <= peer->port->per_peer_bytes &&
                          peer->credit_due < HKI_CREDIT_BATCH;
    return eligible ? peer : NULL;
}

/* The call is recorded only once it is certain to complete here. `since_ns`: when it began to wait,
 * if that was measured. */
static void count(hki_tasks *tasks, const hki_signature *call, size_t bytes, uint64_t since_ns)
{
    hki_recorder *recorder = &tasks->engine->recorder;
    hki_op_record op;
    const uint32_t seq = ++tasks->p2p.next_id;
    hki_task_record_begin(tasks, recorder, &op, call, seq, bytes, false);
    if (HKI_UNLIKELY(op.weight && since_ns))
        hki_task_record_block(recorder, &op, op.begin_ns = since_ns);
    hki_task_record_attach(
        recorder, &op, hki_recorder_append(recorder, tasks->routes->shape.uid, seq, call, bytes));
    hki_task_record_end(tasks, recorder, &op, HK_OK);
    tasks->operations++;
    tasks->operation_bytes += bytes;
}

/* Returns whether no unfinished task has to go first. */
static bool may_overtake(const hki_tasks *tasks, const uint8_t *in, size_t bytes)
{
    if (tasks->unfinished > SCANNED_TASKS || tasks->dependencies.event_wait) return false;
    for (const hk_request *t = tasks->first; t; t = t->next)
        if (t->kind == HKI_TASK_SEND || hki_ranges_overlap(t->out, t->out_bytes, in, bytes))
            return false;
    return true;
}

bool hki_p2p_try_send(hki_tasks *tasks, const hki_signature *call, const void *in)
{
    const size_t bytes = call->count * hki_dtype_size((hk_dtype)call->dtype);
    hki_p2p_peer *peer = eligible_peer(tasks, (uint32_t)call->root, bytes);
    /* The general path sends a peer's first message, which publishes that there are any. */
    if (!peer || !peer->announced || !may_overtake(tasks, in, bytes) ||
        !hki_p2p_has_credit(peer, bytes))
        return false;
    hki_port *port = peer->port;
    const hki_outgoing o = {.peers = &peer->rank,
                            .n = 1,
                            .bytes = HKI_RECORD_BYTES + bytes,
                            .fingerprint = tasks->p2p.fingerprint};
    void *at[2];
    hki_places places = {.at = at};
    if (port->ops->reserve(port, &o, &places) != HKI_GO) return false;
    hki_record_put(at[0], (hki_record){HKI_RECORD_BUFFERED, call->dtype, bytes,
                                       tasks->p2p.next_id + 1, call->tag});
    hki_copy_any((uint8_t *)at[0] + HKI_RECORD_BYTES, in, bytes);
    port->ops->commit(port, &o);
    peer->announced = hki_next_ordinal(peer->announced);
    peer->advance.kind = 0;
    peer->optional_last = 0;
    peer->credit_used += hki_p2p_cost(bytes);
    count(tasks, call, bytes, 0);
    return true;
}

static bool await_message(hki_engine *e, hki_p2p_peer *peer, hki_msg *m)
{
    hki_spin spin = hki_spin_begin(e, true);
    hki_go go = HKI_NOT_YET;
    do {
        for (int k = 0; k < LOOKS && go == HKI_NOT_YET; k++)
            go = peer->port->ops->peek(peer->port, peer->rank, m);
    } while (go == HKI_NOT_YET && hki_spin_again(e, &spin));
    hki_spin_end(e, &spin);
    return go == HKI_GO;
}

bool hki_p2p_try_recv(hki_tasks *tasks, const hki_signature *call, void *out)
{
    const size_t bytes = call->count * hki_dtype_size((hk_dtype)call->dtype);
    hki_p2p_peer *peer = eligible_peer(tasks, (uint32_t)call->root, bytes);
    const uint64_t since_ns = tasks->engine->recorder.countdown == 1 ? hki_now_ns() : 0;
    hki_msg m;
    if (!peer || !peer->arrived || peer->parsed || tasks->unfinished || tasks->p2p.waiting ||
        !await_message(tasks->engine, peer, &m) || m.bytes != HKI_RECORD_BYTES + bytes ||
        m.placed || ((m.fingerprint ^ tasks->p2p.fingerprint) & m.mask))
        return false;
    const hki_record r = hki_record_get(m.data);
    if (r.kind != HKI_RECORD_BUFFERED || r.bytes != bytes || r.dtype != call->dtype ||
        r.tag != call->tag)
        return false;
    hki_copy_any(out, (const uint8_t *)m.data + HKI_RECORD_BYTES, bytes);
    peer->port->ops->release(peer->port, peer->rank);
    peer->arrived = hki_next_ordinal(peer->arrived);
    peer->credit_due += hki_p2p_cost(bytes);
    if (peer->credit_due >= HKI_CREDIT_BATCH) {
        hki_p2p_mark_active(&tasks->p2p, peer);
        hki_p2p_flush(tasks, peer);
    }
    count(tasks, call, bytes, since_ns);
    return true;
}
