/* SPDX-License-Identifier: Apache-2.0
 * Carries the messages of a recovery over communicators of two ranks. So it works on every
 * transport, and a failure concerns one peer only. */
#include "comm/recovery/membership.h"

#include "comm/lifecycle.h"
#include "diag/log.h"

#define SLOT_BYTES 4096
#define SLOTS 2
#define SLACK_US 1000000

hk_status hki_pair_open(hki_membership *m, uint32_t rank, char error[160])
{
    hki_member *member = &m->member[rank];
    const bool coordinates = m->self < rank;
    hki_settings settings = m->settings;
    settings.unrecorded = true;
    settings.slot_bytes = SLOT_BYTES;
    settings.slots = SLOTS;
    settings.eager_limit = 0;
    settings.sockets = 1;
    settings.stall_us = HKI_NO_LIMIT_US;
    settings.timeout_from = HK_FROM_CALL;
    /* The coordinator may itself begin a timeout later, and then wait for another. */
    if (!coordinates)
        settings.timeout_us = hki_min(2 * settings.timeout_us + SLACK_US, HKI_NO_LIMIT_US);
    const hki_members two = {.block = member->pair_block,
                             .ranks = 2,
                             .rank = !coordinates,
                             .uid = member->pair_uid,
                             .isolated = true};
    const hk_status status = hki_comm_create(&member->pair, m->engine, &settings, &two, error);
    if (!status) member->pair_uid = hki_mix(member->pair_uid, 1);
    return status;
}

static void post(hk_comm *pair, const void *in, void *out, size_t bytes, hk_request **request)
{
    hki_signature call = {.op = in ? HKI_SEND : HKI_RECV,
                          .dtype = HK_U8,
                          .redop = HKI_NO_REDUCTION,
                          .root = !pair->routes.shape.rank,
                          .count = bytes};
    hki_lock_take(&pair->engine->lock);
    if (hki_issue_p2p(pair, &call, in, out, NULL, NULL, NULL, request)) hki_comm_break(pair);
    hki_comm_check(pair, hki_now_us()); /* a peer that is known to be dead fails it at once */
    hki_lock_give(&pair->engine->lock);
}

void hki_pair_send(hki_membership *m, uint32_t rank, const void *message, size_t bytes)
{
    post(m->member[rank].pair, message, NULL, bytes, &m->member[rank].send);
}

void hki_pair_recv(hki_membership *m, uint32_t rank, void *message, size_t bytes)
{
    post(m->member[rank].pair, NULL, message, bytes, &m->member[rank].recv);
}

hk_status hki_pair_wait(hki_membership *m, uint32_t rank, uint64_t give_up_us)
{
    hki_member *member = &m->member[rank];
    hki_lock_take(&m->engine->lock);
    if (member->recv) hki_request_wait(&member->recv, give_up_us);
    if (member->send) hki_request_wait(&member->send, give_up_us);
    const hk_status status = member->recv || member->send ? HK_WAIT_EXPIRED
                                                          : hki_comm_status(member->pair);
    hki_lock_give(&m->engine->lock);
    return status;
}

bool hki_pair_failed_here(const hki_membership *m, uint32_t rank)
{
    const hk_comm *pair = m->member[rank].pair;
    const hki_failure_report *report = &pair->failure.report;
    const uint32_t self = pair->routes.shape.rank;
    return report->status != HK_TIMEOUT && report->culprit == self &&
           hki_failure_reporter(report) == self;
}

void hki_pair_close(hki_membership *m, uint32_t rank)
{
    if (!m->member[rank].pair) return;
    hki_pair_wait(m, rank, UINT64_MAX);
    hki_comm_destroy(m->member[rank].pair);
    m->member[rank].pair = NULL;
}

/* An accusation is sent as a timeout of the peer, and any other exclusion as an abort. */
static void abort_pair(hki_membership *m, uint32_t rank, bool accuses)
{
    hki_member *member = &m->member[rank];
    hk_comm *pair = member->pair;
    const uint32_t self = pair->routes.shape.rank;
    hki_lock_take(&m->engine->lock);
    hki_comm_check(pair, hki_now_us());
    hki_failure_break(&pair->failure, &pair->tasks, accuses ? HK_TIMEOUT : HK_ABORTED,
                      accuses ? !self : self, pair->tasks.first, hki_now_us());
    const hki_failure_report *report = &pair->failure.report;
    const bool blames_us = report->culprit == self;
    member->excludes_us |= report->status == HK_ABORTED ? !blames_us : blames_us;
    member->accuses_us |= blames_us && hki_failure_reporter(report) != self &&
                          hki_failure_is_stall(report);
    hki_lock_give(&m->engine->lock);
    hki_pair_close(m, rank);
}

/* The peer may have finished the open round, so the next pair is aborted too. A destroyed
 * communicator keeps answering with its failure. Without memory the peer times out instead.
 *
 * A dead peer that had excluded this rank does not count as ended, because the job may live on in
 * ranks that joined later. Only shared memory shows both facts. */
static void exclude(hki_membership *m, uint32_t rank, bool accuses)
{
    if (rank == m->self || !hki_membership_trusts(m, rank)) return;
    hki_member *member = &m->member[rank];
    const hki_peer *two = member->pair_block->peer;
    hki_id_set_remove(&m->state.trusted, member->id);
    hki_lock_take(&m->engine->lock);
    const hk_status cause = member->pair ? hki_comm_status(member->pair) : HK_OK;
    const bool is_dead = two[0].group == two[1].group && !hki_view_lives(two[m->self < rank].view);
    member->ended |= is_dead;
    hki_lock_give(&m->engine->lock);
    HKI_LOG(INFO, INIT, m->self, "recovery excludes rank %u%s%s", rank, cause ? ": " : "",
            cause ? hk_status_string(cause) : "");
    if (member->pair) abort_pair(m, rank, accuses);
    const hk_status status = hki_pair_open(m, rank, (char[160]){0});
    if (!status) abort_pair(m, rank, accuses);
    member->ended &= !status && !member->excludes_us;
    member->accuses_us &= !is_dead;
}

void hki_pair_exclude(hki_membership *m, uint32_t rank) { exclude(m, rank, false); }

void hki_pair_accuse(hki_membership *m, uint32_t rank) { exclude(m, rank, true); }

void hki_pair_exclude_from(hki_membership *m, uint32_t first)
{
    for (uint32_t r = first; r < m->n; r++)
        hki_pair_exclude(m, r);
}
