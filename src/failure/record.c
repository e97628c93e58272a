/* SPDX-License-Identifier: Apache-2.0
 * Writes a communicator's long waits and its failure to the flight record. */
#include "failure/failure.h"

#include "base/wire.h"
#include "task/task_status.h"

#define WAIT_US 20000     /* a shorter wait is not recorded, and a longer one at most this often */
#define AWAITED_US 250000 /* a program that polls, or waits in slices, comes back within this */
#define SCANNED_TASKS 1024

static hk_flight_state state_of(hki_presence presence)
{
    switch (presence) {
    case HKI_PRESENT:
        return HK_FLIGHT_RUNNING;
    case HKI_DIED:
    case HKI_REFUSES:
        return HK_FLIGHT_DEAD;
    case HKI_EXITED:
        return HK_FLIGHT_EXITED;
    case HKI_STOPPED:
        return HK_FLIGHT_STOPPED;
    case HKI_DISCONNECTED:
    case HKI_UNREACHABLE:
    case HKI_NO_DATA_PATH:
        return HK_FLIGHT_UNREACHABLE;
    }
    return HK_FLIGHT_UNKNOWN; /* a peer's report may have any value */
}

static hk_flight_peer peer_of(const hki_routes *routes, uint32_t rank, hk_flight_state state)
{
    if (rank >= routes->shape.ranks) return (hk_flight_peer){0};
    const hki_peer *peer = routes->peers[rank];
    hk_flight_peer out = {peer->token, peer->bootstrap_rank, peer->pid, state, ""};
    hki_put_text((uint8_t *)out.host, peer->host, sizeof out.host);
    return out;
}

static bool is_awaited(const hk_request *t, uint64_t now_us)
{
    const uint64_t us = hki_max(t->record.awaited_us, t->group ? t->group->record.awaited_us : 0);
    return us && (us >= now_us || now_us - us < AWAITED_US);
}

/* A receive that was posted early must not hide the call that blocks the program. */
static hk_request *blocking_task(const hki_tasks *tasks, uint64_t now_us)
{
    hk_request *oldest = tasks->first, *t;
    if (oldest && oldest->kind == HKI_TASK_GROUP) oldest = hki_task_next(oldest);
    t = oldest;
    for (uint32_t n = 0; t && n < SCANNED_TASKS; n++, t = hki_task_next(t))
        if (is_awaited(t, now_us)) return t;
    return t && tasks->last->kind != HKI_TASK_GROUP && is_awaited(tasks->last, now_us) ? tasks->last
                                                                                       : oldest;
}

/* A collective that is queued waits for the same rank as the head of its channel. */
static uint32_t waited_for(const hk_request *t)
{
    const bool queued = t->kind == HKI_TASK_COLLECTIVE && !t->started;
    return hki_failure_waited_for(queued ? t->tasks->channels[t->channel].head : t);
}

void hki_failure_record_wait(const hki_failure *f, hki_tasks *tasks, uint64_t now_us)
{
    if (tasks->broken || now_us < tasks->record.next_wait_us) return;
    tasks->record.next_wait_us = now_us + WAIT_US;
    hk_request *t = blocking_task(tasks, now_us);
    if (t && !t->issued_us) t = tasks->first; /* it is queued, and its timeout has yet to start */
    if (!t || !t->signature || !t->issued_us || now_us < t->issued_us + WAIT_US) return;

    const hki_routes *routes = tasks->routes;
    const uint64_t now_ns = (now_us + f->clock_offset_us) * 1000;
    const uint32_t rank = waited_for(t);
    uint32_t cause = rank;
    if (t->kind == HKI_TASK_COLLECTIVE && rank < routes->shape.ranks)
        cause = hki_failure_root_of(tasks, t->seq, rank, now_us);
    hki_failure_detail detail = {.late.entered = UINT64_MAX};
    if (cause < routes->shape.ranks && cause != routes->shape.rank)
        hki_failure_describe_delay(tasks, cause, now_us, &detail);

    hk_flight_comm *entry = tasks->record.entry;
    if (tasks->record.waiter != t) {
        HKI_STATUS_SET(&entry->status, state, HK_STATUS_IDLE);
        entry->call = (hk_flight_call){.seq = t->kind == HKI_TASK_COLLECTIVE ? t->seq : t->id,
                                       .comm = (uint32_t)(routes->shape.uid >> 32),
                                       .status = HK_FLIGHT_PENDING,
                                       .begin_ns = (t->issued_us + f->clock_offset_us) * 1000};
        if (t->record.weight) entry->call.begin_ns = t->record.begin_ns;
        memcpy(&entry->call.signature, t->signature, sizeof entry->call.signature);
    }
    tasks->record.waiter = t;
    entry->peer = peer_of(routes, cause, state_of((hki_presence)detail.late.presence));
    entry->peer_entered = detail.late.entered;
    entry->awaited = is_awaited(t, now_us);
    entry->checked_ns = now_ns;
    hki_task_status_describe_wait(&entry->status, t, rank, f->clock_offset_us);
    hki_task_record_update(tasks, now_ns);
}

static uint32_t set_size(const hki_failure_detail *detail, uint32_t which)
{
    hki_rank_set set;
    hki_failure_get_set(detail, which, &set);
    return set.count;
}

/* Returns the culprit's state, and writes how it ended if that is known. */
static hk_flight_state describe_loss(const hki_failure_detail *detail, char *reason, size_t capacity)
{
    const int32_t end = detail->lost.end;
    if (end > 0) snprintf(reason, capacity, "was killed by signal %d", end);
    if (end < -1) snprintf(reason, capacity, "exited with code %d", -1 - end);
    if (end) return end == -1 ? HK_FLIGHT_EXITED : HK_FLIGHT_DEAD;
    const hki_presence presence = (hki_presence)detail->lost.presence;
    if (presence == HKI_REFUSES)
        snprintf(reason, capacity, "died, or a firewall refuses connections to it");
    return presence == HKI_PRESENT ? HK_FLIGHT_DEAD : state_of(presence);
}

void hki_failure_record(const hki_failure *f, hki_tasks *tasks)
{
    const hki_failure_report *report = &f->report;
    hk_flight_header *header = &tasks->engine->recorder.record->header;
    tasks->record.entry->failed = 1;
    /* Programs also abort idle communicators, just to avoid waiting in hk_comm_destroy. */
    if (header->failure.status || (report->status == HK_ABORTED && !tasks->first)) return;

    hk_flight_failure out = {.comm = (uint32_t)(tasks->routes->shape.uid >> 32),
                             .at_ns = hki_now_ns(),
                             .calls = header->now.calls};
    hki_failure_detail detail;
    memcpy(&detail, report->body, sizeof detail);
    hk_flight_state state = report->status == HK_PEER_LEFT ? HK_FLIGHT_EXITED : HK_FLIGHT_RUNNING;
    if (hki_failure_reason(report, out.reason)) {
        state = HK_FLIGHT_DEAD;
        detail = (hki_failure_detail){.reporter = detail.reporter};
    } else if (report->status == HK_PEER_LOST) {
        state = describe_loss(&detail, out.reason, sizeof out.reason);
    } else if (report->status == HK_TIMEOUT) {
        state = state_of((hki_presence)detail.late.presence);
    } else if (report->status == HK_MISMATCH && detail.their_seq) {
        out.their_seq = detail.their_seq;
        memcpy(&out.theirs, &detail.theirs, sizeof out.theirs);
        out.callers = set_size(&detail, HKI_SET_MINE);
        out.their_callers = set_size(&detail, HKI_SET_THEIRS);
    }
    out.culprit = peer_of(tasks->routes, report->culprit, state);
    out.reporter = peer_of(tasks->routes, detail.reporter, HK_FLIGHT_RUNNING);
    out.seq = detail.seq;
    memcpy(&out.call, &detail.mine, sizeof out.call);
    hki_put_text((uint8_t *)out.text, f->text, sizeof out.text);
    const size_t rest = offsetof(hk_flight_failure, comm);
    memcpy((char *)&header->failure + rest, (char *)&out + rest, sizeof out - rest);
    __atomic_store_n(&header->failure.status, report->status, __ATOMIC_RELEASE);
}
