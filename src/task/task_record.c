/* SPDX-License-Identifier: Apache-2.0 */
#include "task/task_stats.h"

/* Beyond this, a sampled call was preempted, and does not stand for the other calls. */
#define SAMPLE_LIMIT_NS 100000

_Static_assert(sizeof(hki_signature) == sizeof(hk_flight_signature) &&
                   offsetof(hki_signature, root) == offsetof(hk_flight_signature, peer) &&
                   offsetof(hki_signature, count) == offsetof(hk_flight_signature, count) &&
                   offsetof(hki_signature, tag) == offsetof(hk_flight_signature, tag) &&
                   HKI_ON_GPU == HK_FLIGHT_ON_GPU,
               "a new layout needs a new HK_FLIGHT_VERSION");

void hki_task_record_open(hki_tasks *tasks)
{
    const hki_shape *shape = &tasks->routes->shape;
    hk_flight_comm *entry = hki_recorder_add_comm(&tasks->engine->recorder, shape->uid, shape->rank,
                                                  shape->ranks);
    if (entry) tasks->record.entry = entry;
    atomic_store(&tasks->routes->bulletin->activity.record_fd, tasks->engine->recorder.fd);
    hki_launcher_record *launcher = shape->ranks > 1 ? hki_launcher() : NULL;
    if (launcher) atomic_store(&launcher->uid, shape->uid);
}

void hki_task_record_update(hki_tasks *tasks, uint64_t now_ns)
{
    const hki_routes *routes = tasks->routes;
    hki_recorder *r = &tasks->engine->recorder;
    uint64_t sent_bytes = 0, saved_bytes = 0;
    for (uint32_t c = 0; routes->remote && c < HKI_PORTS && routes->remote_port[c]; c++) {
        sent_bytes += routes->remote_port[c]->stats.bytes_sent;
        saved_bytes += routes->remote_port[c]->saved_bytes;
    }
    r->record->header.now.sent_bytes += sent_bytes - tasks->record.sent_bytes;
    r->record->header.saved_bytes += saved_bytes - tasks->record.saved_bytes;
    tasks->record.sent_bytes = sent_bytes;
    tasks->record.saved_bytes = saved_bytes;
    hki_recorder_update(r, now_ns);
}

/* Leaves out what only the start of a range reports. */
static hki_probe_operation probe_of(const hki_tasks *tasks, const hki_op_record *op)
{
    const hki_shape *shape = &tasks->routes->shape;
    return (hki_probe_operation){.comm = shape->uid,
                                 .seq = op->seq,
                                 .bytes = op->bytes,
                                 .rank = shape->rank,
                                 .op = op->op};
}

void hki_task_record_begin_timed(hki_tasks *tasks, hki_op_record *op, const hki_signature *call,
                                 uint64_t seq, size_t bytes, uint64_t since_ns)
{
    op->call->begin_ns = op->started_ns = op->begin_ns = since_ns ? since_ns : hki_now_ns();
    op->weight = hki_recorder_sample(&tasks->engine->recorder, op->begin_ns);
    op->blocks = op->has_future = false;
    op->range = 0;
    op->op = (uint8_t)call->op;
    op->dtype = call->dtype;
    op->root = call->root;
    op->seq = seq;
    op->bytes = bytes;
    op->thread = tasks->stats ? hki_thread_id() : 0;
    if (!hki_probes_enabled()) return;
    const bool has_peer = !hki_op_is_collective(call->op) || hki_op_rooted((hki_op)call->op);
    hki_probe_operation probe = probe_of(tasks, op);
    probe.dtype = call->dtype;
    probe.peer = has_peer ? call->root : -1;
    op->range = hki_probe_begin(&probe);
}

void hki_task_record_block(hki_recorder *r, hki_op_record *op, uint64_t now_ns)
{
    hki_recorder_update(r, now_ns);
    op->blocks = true;
    op->blocked_ns = now_ns - r->long_waits_ns;
}

/* Long waits are counted where they happen. */
static void count_blocked(hki_recorder *r, hki_op_record *op, uint64_t now_ns)
{
    hki_recorder_update(r, now_ns);
    op->blocks = false;
    if (now_ns - r->long_waits_ns <= op->blocked_ns) return;
    const uint64_t ns = now_ns - r->long_waits_ns - op->blocked_ns;
    r->record->header.now.blocked_ns += ns + (op->weight - 1) * hki_min(ns, SAMPLE_LIMIT_NS);
}

void hki_task_record_unblock(hki_tasks *tasks, hki_op_record *op)
{
    if (op->weight && op->blocks) count_blocked(&tasks->engine->recorder, op, hki_now_ns());
}

bool hki_task_record_is_side(const hk_request *t)
{
    return hki_callers_is_side(&t->tasks->engine->recorder, t->record.waiter, t->record.number);
}

bool hki_task_record_await(hk_request *t, bool blocks)
{
    const uint32_t thread = hki_callers_await(&t->tasks->engine->recorder,
                                              blocks && t->kind == HKI_TASK_RECV);
    if (!thread || t->kind == HKI_TASK_GROUP) return false;
    t->record.waiter = thread;
    if (!hki_task_record_is_side(t)) return false;
    t->record.blocks = false;
    return true;
}

void hki_task_record_future(hk_request *t)
{
    hki_op_record *op = &t->record;
    if (t->kind != HKI_TASK_COLLECTIVE || t->finished || (op->weight && op->has_future)) return;
    const uint64_t now_ns = hki_now_ns();
    if (!op->weight) {
        op->weight = 1;
        op->blocks = false;
        op->thread = 0;
        op->begin_ns = now_ns;
        op->range = 0;
    }
    op->has_future = true;
    hki_recorder_begin_wait(&t->tasks->engine->recorder, false, now_ns);
}

void hki_task_record_end_wait(const hk_request *t, hk_status status)
{
    hki_tasks *tasks = t->tasks;
    if (tasks->shown == t) {
        tasks->shown = NULL;
        atomic_store(&tasks->routes->bulletin->activity.state, HK_STATUS_IDLE);
    }
    if (tasks->record.waiter != t) return;
    tasks->record.waiter = NULL;
    if (!status || !hki_has_failed(tasks))
        HKI_STATUS_SET(&tasks->record.entry->status, state, HK_STATUS_IDLE);
}

void hki_task_record_end_timed(hki_tasks *tasks, hki_op_record *op, size_t bytes, hk_status status)
{
    hki_recorder *r = &tasks->engine->recorder;
    hk_flight_counters *counters = &r->record->header.now;
    const uint64_t now_ns = hki_now_ns();
    if (tasks->stats && op->thread) hki_task_stats_finished(tasks, op, bytes, status, now_ns);
    if (op->range) {
        const hki_probe_operation probe = probe_of(tasks, op);
        hki_probe_end(&probe, op->range, status);
    }
    if (hki_task_record_in_ring(r, op)) op->call->end_ns = now_ns;
    counters->timed_calls++;
    counters->timed_ns += now_ns - op->begin_ns;
    hki_task_record_update(tasks, now_ns);
    if (op->has_future) hki_recorder_end_wait(r, false, now_ns);
    if (op->blocks) count_blocked(r, op, now_ns);
    if (HKI_UNLIKELY(hki_recorder_trace_request(r)))
        hki_engine_follow_live_trace(tasks->engine, now_ns);
}
