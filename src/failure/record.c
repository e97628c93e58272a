/* SPDX-License-Identifier: Apache-2.0
 * Writes a communicator's failure to the flight record. */
#include "failure/failure.h"

#include "base/wire.h"
#include "diag/job_log.h"

hk_flight_state hki_flight_state_of(hki_presence presence)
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

hk_flight_peer hki_flight_peer_of(const hki_routes *routes, uint32_t rank, hk_flight_state state)
{
    if (rank >= routes->shape.ranks) return (hk_flight_peer){0};
    const hki_peer *peer = routes->peers[rank];
    hk_flight_peer out = {peer->token, peer->bootstrap_rank, peer->pid, state, ""};
    hki_put_text((uint8_t *)out.host, peer->host, sizeof out.host);
    return out;
}

static uint32_t set_size(const hki_failure_detail *detail, uint32_t which)
{
    hki_rank_set set;
    hki_failure_get_set(detail, which, &set);
    return set.count;
}

/* Returns the culprit's state, and writes how it ended if that is known. */
static hk_flight_state describe_loss(const hki_failure_detail *detail, char *reason,
                                     size_t capacity)
{
    const int32_t end = detail->lost.end;
    if (end > 0) snprintf(reason, capacity, "was killed by signal %d", end);
    if (end < -1) snprintf(reason, capacity, "exited with code %d", -1 - end);
    if (end) return end == -1 ? HK_FLIGHT_EXITED : HK_FLIGHT_DEAD;
    const hki_presence presence = (hki_presence)detail->lost.presence;
    if (presence == HKI_REFUSES)
        snprintf(reason, capacity, "died, or a firewall refuses connections to it");
    return presence == HKI_PRESENT ? HK_FLIGHT_DEAD : hki_flight_state_of(presence);
}

static bool has_only_side_waits(const hki_tasks *tasks)
{
    const hk_request *t = tasks->first;
    while (t && hki_task_record_is_side(t))
        t = t->next;
    return !t;
}

/* A peer may destroy the group on which a thread listens, and the program goes on. */
static bool ends_listener(const hki_failure *f, const hki_tasks *tasks)
{
    const hk_flight_comm *wait = tasks->record.entry;
    return f->report.status == HK_PEER_LEFT && tasks->record.waiter &&
           (wait->side == HK_FLIGHT_LISTENS || wait->side == HK_FLIGHT_MAY_LISTEN) &&
           wait->waiter != (uint32_t)tasks->engine->recorder.record->header.pid;
}

void hki_failure_log(const hki_failure *f, hki_tasks *tasks)
{
    hki_flight_record *record = tasks->engine->recorder.record;
    const char *prefix_end = strstr(f->text, ": "); /* "rank 2: ", which only names the writer */
    hki_job_log_add(record, HK_FLIGHT_FAILURE, record->context.log.events.recoveries, 0, "%s",
                    prefix_end ? prefix_end + 2 : f->text);
}

void hki_failure_record(const hki_failure *f, hki_tasks *tasks)
{
    const hki_failure_report *report = &f->report;
    hk_flight_header *header = &tasks->engine->recorder.record->header;
    tasks->record.entry->failed = 1;
    /* Programs also abort idle communicators, just to avoid waiting in hk_comm_destroy. */
    if (header->failure.status || (report->status == HK_ABORTED && !tasks->first)) return;
    if ((f->has_left || ends_listener(f, tasks)) && has_only_side_waits(tasks)) return;

    hk_flight_failure out = {.comm = (uint32_t)(tasks->routes->shape.uid >> 32),
                             .at_ns = hki_now_ns(),
                             .calls = header->now.calls,
                             .interrupted = header->interrupted != 0,
                             .exiting = hki_recorder_is_exiting(&tasks->engine->recorder)};
    hki_failure_detail detail = hki_failure_detail_of(report);
    hk_flight_state state = report->status == HK_PEER_LEFT ? HK_FLIGHT_EXITED : HK_FLIGHT_RUNNING;
    if (hki_failure_reason(report, out.reason)) {
        state = HK_FLIGHT_DEAD;
        detail = (hki_failure_detail){.reporter = detail.reporter};
    } else if (report->status == HK_PEER_LOST) {
        state = describe_loss(&detail, out.reason, sizeof out.reason);
    } else if (report->status == HK_ABORTED && report->culprit == tasks->routes->shape.rank &&
               out.exiting) {
        state = HK_FLIGHT_EXITED;
    } else if (report->status == HK_TIMEOUT) {
        state = hki_flight_state_of((hki_presence)detail.late.presence);
    } else if (report->status == HK_MISMATCH && detail.their_seq) {
        out.their_seq = detail.their_seq;
        memcpy(&out.theirs, &detail.theirs, sizeof out.theirs);
        out.callers = set_size(&detail, HKI_SET_MINE);
        out.their_callers = set_size(&detail, HKI_SET_THEIRS);
    }
    if (detail.mine.op == HKI_RECV && detail.mine.root == HK_ANY_SOURCE && !out.their_seq)
        out.their_callers = hki_failure_ended_peers(tasks->routes, hki_now_us());
    out.culprit = hki_flight_peer_of(tasks->routes, report->culprit, state);
    out.reporter = hki_flight_peer_of(tasks->routes, detail.reporter, HK_FLIGHT_RUNNING);
    out.seq = detail.seq;
    memcpy(&out.call, &detail.mine, sizeof out.call);
    hki_put_text((uint8_t *)out.text, f->text, sizeof out.text);
    const size_t rest = offsetof(hk_flight_failure, comm);
    memcpy((char *)&header->failure + rest, (char *)&out + rest, sizeof out - rest);
    __atomic_store_n(&header->failure.status, report->status, __ATOMIC_RELEASE);
    hki_failure_log(f, tasks);
}
