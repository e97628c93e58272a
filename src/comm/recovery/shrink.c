/* SPDX-License-Identifier: Apache-2.0
 *
 * Lets the survivors of a failure agree on a new communicator, in rounds. The coordinator is the
 * lowest rank that a rank has not excluded.
 *   1. Each rank sends a report, and the coordinator answers with a proposal
 *      (comm/recovery/members.h). If it was paused and some ranks have excluded it meanwhile, it
 *      resigns instead.
 *   2. Each member excludes all other ranks, creates the communicator and says that it is ready.
 *   3. If all are ready the coordinator commits. Otherwise another round begins.
 * A commit need not reach everybody: a rank that misses it aborts the new communicator, so the
 * others fail in their first call and come back. */
#include "comm/recovery/membership.h"

#include "comm/job_log.h"
#include "comm/lifecycle.h"
#include "diag/log.h"

#define POLL_US 50000 /* between two checks for hk_comm_abort */
#define SILENT_US 1000000
#define GOODBYE_US (2 * HKI_REPORT_US) /* for a rank to report its failure, and then to dial */

typedef struct shrink_call {
    hk_comm *old, *next;
    hki_membership *m;
    hki_proposal proposal;
    hki_member_report *reports; /* by rank */
    hki_candidate *candidates;  /* by rank */
    uint64_t commit;            /* the uid if it is committed, else 0 */
    uint64_t warn_us;
    bool was_job;
    hk_status status; /* ends the call */
    char error[HKI_TEXT];
} shrink_call;

static bool is_trusted_peer(const hki_membership *m, uint32_t rank)
{
    return rank != m->self && hki_membership_trusts(m, rank);
}

/* Returns whether a rank on another host has destroyed the communicator instead of shrinking it. */
static bool has_withdrawn(const shrink_call *s, uint32_t rank)
{
    const hki_routes *routes = &s->old->routes;
    if (hki_routes_local(routes, rank)) return false;
    hki_lock_take(&s->m->engine->lock);
    const bool result = routes->remote->ops->status(routes->remote, rank, 0) & HKI_HAS_WITHDRAWN;
    hki_lock_give(&s->m->engine->lock);
    return result;
}

/* Excludes the rank because of which `failed` broke. A host that does not answer would cost a
 * heartbeat timeout for each of its ranks, so they go together. */
static void exclude(shrink_call *s, uint32_t rank, const hk_comm *failed)
{
    const hki_failure_report *report = &failed->failure.report;
    const uint32_t self = failed->routes.shape.rank;
    hki_peer *const *peers = s->old->routes.peers;
    const bool host_lost = hki_failure_presence(report) == HKI_UNREACHABLE &&
                           peers[rank]->machine != peers[s->m->self]->machine;
    if (hki_failure_is_stall(report) && hki_failure_reporter(report) == self)
        hki_pair_accuse(s->m, rank);
    for (uint32_t r = 0; r < s->m->n; r++)
        if (r == rank || (host_lost && peers[r]->machine == peers[rank]->machine))
            hki_pair_exclude(s->m, r);
}

/* Avoids detecting again what this rank knows. Other ranks' suspicions do not count, or one broken
 * link would exclude both of its ends. */
static void exclude_known_failures(shrink_call *s)
{
    const hki_routes *routes = &s->old->routes;
    const hki_failure_report *report = &s->old->failure.report;
    if (report->status == HK_PEER_LEFT) {
        s->m->member[report->culprit].ended = hki_routes_local(routes, report->culprit);
        hki_pair_exclude(s->m, report->culprit);
    }
    /* After an operation timeout, the others wait two more for a silent coordinator. A rank that
     * went ahead would time out on them. */
    const bool must_wait = report->status == HK_TIMEOUT && report->culprit < s->m->self;
    if (hki_failure_reporter(report) == s->m->self && hki_failure_presence(report) != HKI_PRESENT &&
        !must_wait)
        exclude(s, report->culprit, s->old);
    for (uint32_t r = 0; r < s->m->n; r++) {
        hki_lock_take(&s->m->engine->lock);
        const hki_presence state = hki_peer_state(routes, r, hki_now_us(), NULL);
        hki_lock_give(&s->m->engine->lock);
        if (state == HKI_REFUSES || state == HKI_EXITED || has_withdrawn(s, r))
            hki_pair_exclude(s->m, r);
    }
}

static void warn_waiting(shrink_call *s, uint32_t rank)
{
    char who[160];
    s->warn_us = UINT64_MAX;
    hki_rank_text(&s->old->routes, rank, who, sizeof who);
    hki_failure_warn(&s->old->routes, "rank %u: hk_comm_shrink has waited %.0f s for %s",
                     hki_routes_job_rank(&s->old->routes, s->m->self),
                     (double)s->m->settings.stall_us / 1e6, who);
}

/* If the coordinator is silent, its whole site may be. Asking all its successors now lets their
 * heartbeat timeouts run together. */
static void monitor_successors(const shrink_call *s, uint32_t coordinator)
{
    const hki_membership *m = s->m;
    const uint64_t now_us = hki_now_us();
    uint64_t since_us = 0;
    hki_lock_take(&m->engine->lock);
    const hki_presence state = hki_peer_state(&s->old->routes, coordinator, now_us, &since_us);
    const bool is_silent = state == HKI_UNREACHABLE && now_us > since_us + SILENT_US;
    for (uint32_t r = coordinator + 1; is_silent && r < m->n; r++)
        if (is_trusted_peer(m, r)) hki_peer_gone(&s->old->routes, r, now_us);
    hki_lock_give(&m->engine->lock);
}

/* Completes the messages with a rank. Returns false if it was excluded or the call has ended. */
static bool await(shrink_call *s, uint32_t rank)
{
    while (!s->status && is_trusted_peer(s->m, rank)) {
        const hk_status status = hki_pair_wait(s->m, rank, hki_now_us() + POLL_US);
        if (!status) return true;
        if (rank < s->m->self) monitor_successors(s, rank);
        if (status != HK_WAIT_EXPIRED && hki_pair_failed_here(s->m, rank)) {
            s->status = HK_SYSTEM;
            hki_reject(s->error, sizeof s->error,
                       "out of memory or descriptors: check `ulimit -a`, and end this process");
        } else if (status != HK_WAIT_EXPIRED) {
            exclude(s, rank, s->m->member[rank].pair);
        } else if (has_withdrawn(s, rank)) {
            hki_pair_exclude(s->m, rank);
        } else if (atomic_load(&s->old->tasks.aborted)) {
            s->status = HK_ABORTED;
            hki_reject(s->error, sizeof s->error, "hk_comm_abort was called meanwhile");
        } else if (hki_now_us() >= s->warn_us) {
            warn_waiting(s, rank);
        }
    }
    return false;
}

static bool await_all(shrink_call *s)
{
    bool all = true;
    for (uint32_t r = 0; r < s->m->n; r++)
        all &= await(s, r) || r == s->m->self ||
               !hki_id_set_has(&s->proposal.members, s->m->member[r].id);
    return all && !s->status;
}

/* Returns to the earlier membership if the proposal shows that a grow has failed. */
static void revert_failed_grow(const shrink_call *s)
{
    hki_membership *m = s->m;
    hki_lock_take(&m->engine->lock);
    if (m->previous && s->proposal.bootstrap == m->previous_bootstrap) hki_membership_revert(m);
    hki_lock_give(&m->engine->lock);
}

static void create_next(shrink_call *s)
{
    hki_membership *m = s->m;
    hki_members members = {.uid = s->proposal.uid, .isolated = true};
    revert_failed_grow(s);
    hki_lock_take(&m->engine->lock);
    /* A copy, so that the memory of dead ranks is unmapped with the old communicator. */
    members.block = hki_peer_block_new(m->block, m->n);
    for (uint32_t r = 0; members.block && r < m->block->n; r++) {
        if (r == m->self) members.rank = members.block->n;
        if (hki_membership_trusts(m, r)) hki_peer_block_add(members.block, &m->block->peer[r]);
    }
    hki_lock_give(&m->engine->lock);
    if (!members.block) {
        s->status = hki_no_memory(s->error);
        return;
    }
    members.ranks = members.block->n;
    s->status = hki_comm_create(&s->next, m->engine, &m->settings, &members, s->error);
    hki_lock_take(&m->engine->lock);
    hki_peer_block_put(m->engine, members.block);
    hki_lock_give(&m->engine->lock);
}

static void end_without_quorum(shrink_call *s, hk_flight_no_quorum why)
{
    const uint32_t members = hki_id_set_count(&s->proposal.members);
    const uint32_t of = (uint32_t)hki_min(s->proposal.lacks_quorum_of, HKI_MAX_MEMBERS);
    s->status = HK_NO_QUORUM;
    if (why == HK_FLIGHT_STATELESS)
        hki_reject(s->error, sizeof s->error,
                   "only new ranks are left, and none has the state. Restart from a checkpoint");
    else if (why == HK_FLIGHT_EXCLUDED)
        hki_reject(s->error, sizeof s->error,
                   "other ranks have excluded this one, and may have continued without it. End "
                   "this process, or join again with hk_comm_grow");
    else
        hki_reject(s->error, sizeof s->error,
                   "only %u of %u ranks are reachable, and the others may have continued. It "
                   "takes more than half, or half with rank 0. End this process",
                   members, of);
    hki_lock_take(&s->m->engine->lock);
    hki_recorder_no_quorum(&s->m->engine->recorder, why, members, of);
    hki_lock_give(&s->m->engine->lock);
}

/* Ends the call unless the proposal has a quorum and this rank. */
static void accept_proposal(shrink_call *s)
{
    hki_membership *m = s->m;
    const hki_proposal *p = &s->proposal;
    const bool is_member = hki_id_set_has(&p->members, m->member[m->self].id);
    if (is_member && !p->lacks_quorum_of) {
        m->state.attempt = p->attempt;
        for (uint32_t r = 0; r < m->n; r++)
            if (!hki_id_set_has(&p->members, m->member[r].id)) hki_pair_accuse(m, r);
        create_next(s);
        return;
    }
    bool excluded = !is_member;
    for (uint32_t r = 0; r < m->n; r++)
        excluded |= m->member[r].excludes_us && !hki_id_set_has(&p->members, m->member[r].id);
    if (excluded)
        end_without_quorum(s, HK_FLIGHT_EXCLUDED);
    else
        end_without_quorum(s, p->stateless ? HK_FLIGHT_STATELESS : HK_FLIGHT_MINORITY);
}

static void propose(shrink_call *s)
{
    hki_membership *m = s->m;
    s->reports[m->self] = m->state;
    for (uint32_t r = 0; r < m->n; r++)
        s->candidates[r] = (hki_candidate){.id = m->member[r].id,
                                           .ended = m->member[r].ended || has_withdrawn(s, r),
                                           .accuses = m->member[r].accuses_us,
                                           .report = hki_membership_trusts(m, r) ? &s->reports[r]
                                                                                 : NULL};
    hki_members_propose(s->candidates, m->n, &s->proposal);
    hki_random(&s->proposal.uid, sizeof s->proposal.uid);
    s->proposal.uid |= 1;
}

/* The failure that a leaving rank causes can overtake its goodbye. */
static void await_goodbyes(shrink_call *s)
{
    const uint64_t until_us = hki_now_us() + GOODBYE_US +
                              8 * hki_control_round_trip_us(s->old->routes.remote);
    while (s->old->routes.remote && s->proposal.lacks_quorum_of && !s->proposal.stateless &&
           hki_now_us() < until_us && !atomic_load(&s->old->tasks.aborted)) {
        hki_sleep_us(-1, POLL_US); /* the progress thread receives */
        propose(s);
    }
}

static void send_to_all(shrink_call *s, const void *message, size_t bytes)
{
    for (uint32_t r = 0; !s->status && r < s->m->n; r++)
        if (is_trusted_peer(s->m, r)) hki_pair_send(s->m, r, message, bytes);
}

static void coordinate(shrink_call *s)
{
    hki_membership *m = s->m;
    for (uint32_t r = 0; !s->status && r < m->n; r++)
        if (is_trusted_peer(m, r) && !(s->status = hki_pair_open(m, r, s->error)))
            hki_pair_recv(m, r, &s->reports[r], sizeof s->reports[r]);
    await_all(s);
    if (s->status) return;
    propose(s);
    await_goodbyes(s);
    if (hki_members_must_resign(s->candidates, m->n, m->self, &s->proposal)) {
        hki_pair_exclude_from(m, 0); /* the others turn to the next coordinator */
        end_without_quorum(s, HK_FLIGHT_EXCLUDED);
        return;
    }
    send_to_all(s, &s->proposal, sizeof s->proposal);
    if (await_all(s) || (!s->status && s->proposal.lacks_quorum_of))
        accept_proposal(s);
    else
        revert_failed_grow(s); /* its new ranks leave, and the next round must not need them */
    for (uint32_t r = 0; !s->status && r < m->n; r++)
        if (is_trusted_peer(m, r)) hki_pair_recv(m, r, &s->commit, 0);
    if (await_all(s) && s->next) s->commit = s->proposal.uid;
    send_to_all(s, &s->commit, sizeof s->commit); /* closing the pairs delivers it */
}

static bool is_acceptable(const shrink_call *s)
{
    const hki_membership *m = s->m;
    const hki_proposal *p = &s->proposal;
    if (p->lacks_quorum_of || !hki_id_set_has(&p->members, m->member[m->self].id)) return true;
    const bool reverts = m->previous && p->bootstrap == m->previous_bootstrap;
    for (uint32_t r = (reverts ? m->previous : m->block)->n; r < m->n; r++)
        if (hki_id_set_has(&p->members, m->member[r].id)) return false;
    return (reverts || p->bootstrap == m->state.bootstrap) && p->uid &&
           hki_proposal_valid(p, &m->state);
}

static void follow(shrink_call *s, uint32_t coordinator)
{
    hki_membership *m = s->m;
    if ((s->status = hki_pair_open(m, coordinator, s->error))) return;
    s->reports[m->self] = m->state;
    hki_pair_recv(m, coordinator, &s->proposal, sizeof s->proposal);
    hki_pair_send(m, coordinator, &s->reports[m->self], sizeof m->state);
    if (!await(s, coordinator)) return;
    if (is_acceptable(s))
        accept_proposal(s);
    else
        hki_pair_exclude(m, coordinator);
    if (s->status || !hki_membership_trusts(m, coordinator)) return;
    hki_pair_recv(m, coordinator, &s->commit, sizeof s->commit);
    hki_pair_send(m, coordinator, &s->commit, 0); /* ready */
    if (!await(s, coordinator)) s->commit = 0;
}

/* Leaves `next` set if the round was committed. */
static void run_round(shrink_call *s)
{
    hki_membership *m = s->m;
    uint32_t coordinator = 0;
    while (!hki_membership_trusts(m, coordinator))
        coordinator++;
    s->commit = 0;
    if (coordinator == m->self)
        coordinate(s);
    else
        follow(s, coordinator);
    for (uint32_t r = 0; s->status == HK_NO_QUORUM && r < m->n; r++)
        hki_pair_close(m, r); /* delivers the verdict */
    if (s->status) hki_pair_exclude_from(m, 0);
    if (s->next && (s->status || s->commit != s->proposal.uid)) {
        hki_comm_discard(s->next);
        s->next = NULL;
    }
    for (uint32_t r = 0; r < m->n; r++)
        hki_pair_close(m, r);
}

static void record_as_job(const hk_comm *comm, uint32_t lost, const char *ranks)
{
    char change[200] = "";
    if (lost) snprintf(change, sizeof change, ", without rank%s %s", lost > 1 ? "s" : "", ranks);
    hki_recorder_replace_job(&comm->engine->recorder, comm->tasks.record.entry);
    hki_comm_log_members(comm, HK_FLIGHT_RECOVERY, change);
}

/* Returns whether the rank has destroyed the communicator, and not because of an error. */
static bool has_left_in_order(const shrink_call *s, uint32_t rank)
{
    const hki_routes *routes = &s->old->routes;
    const hki_peer *peer = routes->peers[rank];
    const hk_flight_failure *first = &s->m->engine->recorder.record->header.failure;
    if (first->status && first->status != HK_PEER_LEFT && first->status != HK_ABORTED) return false;
    if (hki_routes_local(routes, rank))
        return peer->view && atomic_load(&peer->view->head->left_uid) == routes->shape.uid;
    return (hki_peer_status(routes, rank, 0) & (HKI_HAS_WITHDRAWN | HKI_HAS_ERRED)) ==
           HKI_HAS_WITHDRAWN;
}

/* Only its goodbye tells why a rank on another host has left. It follows the failure at once. */
static void await_reason(const shrink_call *s)
{
    const hki_failure_report *report = &s->old->failure.report;
    if (report->status != HK_PEER_LEFT || hki_routes_local(&s->old->routes, report->culprit) ||
        hki_membership_trusts(s->m, report->culprit))
        return;
    const uint64_t until_us = hki_now_us() + GOODBYE_US;
    while (!has_withdrawn(s, report->culprit) && hki_now_us() < until_us)
        hki_sleep_us(-1, 1000);
}

static void release_former_members(const shrink_call *s, uint32_t lost, const char *ranks)
{
    const hki_routes *routes = &s->old->routes;
    hki_flight_record *record = s->m->engine->recorder.record;
    uint32_t left = 0;
    for (uint32_t r = 0; r < s->m->n; r++) {
        if (hki_id_set_has(&s->proposal.members, s->m->member[r].id)) continue;
        left += has_left_in_order(s, r);
        hki_control_exclude(routes->remote, routes->peers[r]->token);
    }
    if (left && left == lost)
        hki_job_log_add(record, HK_FLIGHT_LEAVE, record->context.log.events.recoveries, 0,
                        "rank%s %s left the job", left > 1 ? "s" : "", ranks);
}

static void commit(shrink_call *s, hk_agreement *agreement)
{
    hki_membership *m = s->m;
    hki_rank_set lost = {0};
    agreement->least = s->proposal.least;
    agreement->most = s->proposal.most;
    for (uint32_t r = 0, rank = 0; r < m->n; r++) {
        if (!hki_id_set_has(&s->proposal.members, m->member[r].id)) {
            hki_rank_set_add(&lost, r);
            hki_launcher_set_excluded(s->old->routes.peers[r]->token);
            continue;
        }
        if (m->member[r].id == s->proposal.newest) agreement->newest = (int)rank;
        if (agreement->old_ranks) agreement->old_ranks[rank] = (int)r;
        rank++;
    }
    if (m->joined) hki_launcher_set_member(); /* the last barrier of its grow may have failed */
    char text[160] = "";
    hki_rank_set_text(&lost, &(hki_writer){text, sizeof text, 0});
    if (lost.count && s->next->routes.shape.rank == 0)
        HKI_LOG(WARN, COLL, m->self, "continuing with %u of %u ranks, without rank%s %s",
                m->n - lost.count, m->n, lost.count > 1 ? "s" : "", text);
    if (s->was_job) await_reason(s);
    hki_lock_take(&m->engine->lock);
    if (s->was_job) release_former_members(s, lost.count, text);
    hki_membership_commit(m, &s->proposal.members, s->next->peer_block);
    s->next->membership = m;
    s->old->membership = NULL;
    s->old->recovered = true;
    for (uint32_t r = 0; r < m->n; r++)
        m->block->peer[r].bootstrap_rank = r;
    if (s->was_job) record_as_job(s->next, lost.count, text);
    hki_recorder_no_quorum(&m->engine->recorder, HK_FLIGHT_HAS_QUORUM, 0, 0);
    hki_failure_resume(&s->next->failure, &s->next->tasks);
    hki_failure_watch(&s->next->failure, &s->next->tasks, hki_now_us());
    hki_lock_give(&m->engine->lock);
}

hk_status hki_comm_shrink(hk_comm *comm, uint64_t step, hk_comm **out, hk_agreement *agreement)
{
    const uint32_t n = comm->routes.shape.ranks;
    shrink_call s = {.old = comm,
                     .reports = hki_alloc(n * sizeof *s.reports),
                     .candidates = hki_alloc(n * sizeof *s.candidates),
                     .warn_us = hki_now_us() + comm->settings.stall_us};
    hki_lock_take(&comm->engine->lock);
    hki_expect_failures(comm->engine);
    if (!comm->membership) comm->membership = hki_membership_new(comm, NULL);
    if (!comm->membership || !s.reports || !s.candidates) {
        s.status = hki_no_memory(s.error);
        comm->replaced = false; /* nothing was sent, so the caller may try again */
    } else {
        s.m = comm->membership;
        s.was_job = hki_comm_is_job(comm);
        if (s.was_job) hki_job_log_keep_id(comm->engine->recorder.record);
        s.m->settings = comm->settings;
        s.m->state.step = step;
        s.m->state.stateless = s.m->joined && !step;
        /* From now on an abort cancels this call. Others can react as soon as it breaks. */
        const bool was_aborted = atomic_exchange(&comm->tasks.aborted, false) ||
                                 comm->failure.report.status == HK_ABORTED;
        hki_comm_break(comm);
        /* The abort of an idle communicator is not recorded, but this one needs a recovery. */
        if (was_aborted && s.was_job && !comm->engine->recorder.record->header.failure.status)
            hki_failure_log(&comm->failure, &comm->tasks);
    }
    hki_lock_give(&comm->engine->lock);
    if (!s.status) exclude_known_failures(&s);
    while (!s.status && !s.next)
        run_round(&s);
    if (s.next) commit(&s, agreement);
    hki_free(s.reports);
    hki_free(s.candidates);
    *out = s.next;
    return s.status ? hki_error(NULL, s.status, "rank %u: hk_comm_shrink: %s",
                                comm->routes.shape.rank, s.error)
                    : HK_OK;
}
