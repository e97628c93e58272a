/* SPDX-License-Identifier: Apache-2.0
 * Breaks a communicator on all its ranks. The rank that finds a cause first publishes a failure
 * report, and the others accept the report that they read. */
#include "failure/failure.h"

#include "base/escape.h"
#include "diag/log.h"
#include "diag/path_verdict.h"
#include "os/os.h"
#include "task/watch.h"

#include <stdio.h>
#include <string.h>

/* For all ranks to make their call and to tell it, once calls are known to differ. */
#define MISMATCH_US 1000000
/* From noticing a lost rank to reporting it. Others may have been lost with it, and its launcher
 * may say how it ended. */
#define SETTLE_US 50000
#define SILENT_US 500000 /* from when on it is worth saying that a rank is silent */

/* The number of a rank's process, for the launcher of this machine. */
static uint32_t process_here(const hki_routes *routes, uint32_t rank)
{
    if (rank >= routes->shape.ranks) return UINT32_MAX;
    const hki_peer *its = routes->peers[rank], *mine = routes->peers[routes->shape.rank];
    return its->machine == mine->machine ? (uint32_t)its->pid : UINT32_MAX;
}

/* The rank of the process with that segment; as many as there are: none. */
static uint32_t rank_of(const hki_routes *routes, uint64_t token)
{
    uint32_t r = 0;
    while (r < routes->shape.ranks && routes->peers[r]->token != token)
        r++;
    return r;
}

/* What a report about a lost rank means to other communicators. */
static hki_loss loss_of(const hki_routes *routes, const hki_failure_report *n)
{
    const hki_failure_detail c = hki_failure_detail_of(n);
    const bool known = c.reporter < routes->shape.ranks;
    return (hki_loss){.lost = routes->peers[n->culprit]->token,
                      .noticed_by = known ? routes->peers[c.reporter]->token : 0,
                      .report = n};
}

/* Another rank that reports a timeout cannot know that this one is waiting for its GPU. */
static void append_wait_reason(const hki_tasks *tasks, const hki_failure_report *n,
                               char text[HKI_TEXT])
{
    const uint32_t rank = tasks->routes->shape.rank;
    const hk_request *t = tasks->first;
    const hki_failure_detail c = hki_failure_detail_of(n);
    if (n->status != HK_TIMEOUT || n->culprit != rank || c.late.wait_reason) return;
    while (t && !hki_payload_wait_reason(t))
        t = t->next;
    if (t)
        hki_append(&(hki_writer){text, HKI_TEXT, strlen(text)}, ". Rank %u is waiting for %s",
                   hki_routes_job_rank(tasks->routes, rank),
                   hki_wait_reason_text(hki_payload_wait_reason(t)));
}

/* Both ranks may live, and serve other communicators. */
static bool is_blocked_pair(const hki_failure_report *n)
{
    return hki_failure_presence(n) == HKI_NO_DATA_PATH && hki_failure_detail_of(n).lost.is_blocked;
}

static void append_failed_dial(const hki_tasks *tasks, char text[HKI_TEXT])
{
    char why[HKI_TEXT];
    if (tasks->first && hki_dial_text(tasks->routes, hki_failure_waited_for(tasks->first), why))
        hki_append(&(hki_writer){text, HKI_TEXT, strlen(text)}, ". Also, %s", why);
}

/* Returns whether a rank was lost to the heartbeat timeout. It may resume, and read buffers that
 * were reused. */
static bool is_silent(const hki_failure *f, const hki_failure_report *n)
{
    return f->silence_us && n->status == HK_PEER_LOST &&
           !hki_failure_reason(n, (char[HKI_REASON]){0}) &&
           hki_failure_detail_of(n).lost.presence >= HKI_STOPPED;
}

/* Names the setting that keeps HK_SCOPE_PEER from taking effect, if one does. */
static void explain_scope(const hki_tasks *tasks, bool by_heartbeat)
{
    const hki_port *remote = tasks->routes->remote_port[HKI_P2P];
    if (tasks->scope != HK_SCOPE_PEER || !(by_heartbeat || (remote && !remote->ops->drop))) return;
    HKI_LOG(WARN, COLL, tasks->routes->shape.rank,
            "with %s, that fails all sends and receives, even under HK_SCOPE_PEER or "
            "HOCKET_REPLACE=gloo",
            by_heartbeat ? "HOCKET_HEARTBEAT_TIMEOUT" : "HOCKET_TRANSPORT=ib");
}

/* Words the failure, and tells the log, the launcher and the flight recorder. */
void hki_failure_announce(hki_failure *f, hki_tasks *tasks, const char *suffix)
{
    const hki_failure_report *n = &f->report;
    char text[HKI_TEXT];
    hki_failure_text(n, tasks->routes, text);
    append_wait_reason(tasks, n, text);
    if (n->status == HK_TIMEOUT && hki_failure_reporter(n) != tasks->routes->shape.rank)
        hki_hold_append(tasks, text, sizeof text);
    hki_append_group(tasks->routes, text);
    hki_append(&(hki_writer){text, sizeof text, strlen(text)}, "%s", suffix);
    const bool is_end_known = n->status == HK_PEER_LOST && hki_failure_detail_of(n).lost.end;
    if (!is_end_known && (n->status == HK_TIMEOUT || (is_silent(f, n) && !is_blocked_pair(n)) ||
                          (f->silence_us && hki_failure_presence(n) == HKI_REFUSES)))
        append_failed_dial(tasks, text);
    const size_t without_path = strlen(text);
    if (tasks->routes->remote && (n->status == HK_TIMEOUT || is_silent(f, n)))
        hki_path_append(&tasks->engine->recorder, text, sizeof text);
    const uint32_t rank = hki_routes_job_rank(tasks->routes, tasks->routes->shape.rank);
    const int prefix = snprintf(f->text, sizeof f->text, "rank %u: ", rank);
    hki_escape(f->text + prefix, sizeof f->text - (size_t)prefix, text);
    if (text[without_path] && !hki_path_take_warning(&tasks->engine->recorder))
        text[without_path] = 0; /* the log has it already */
    const bool suffers = n->culprit != tasks->routes->shape.rank;
    const bool is_intended = f->has_left || hki_failure_reason(n, (char[HKI_REASON]){0});
    /* torchft aborts a healthy group for each new quorum. A later call would still say why. */
    const bool is_harmless = n->status == HK_ABORTED &&
                             (!tasks->first || tasks->teardown >= HKI_PARTING);
    if (!is_harmless && (suffers || !is_intended)) HKI_LOG(WARN, COLL, rank, "%s", text);
    if (suffers && n->status == HK_PEER_LOST) explain_scope(tasks, is_silent(f, n));
    hki_launcher_record *launcher = hki_launcher();
    hki_peer *const *peers = tasks->routes->peers; /* the culprit may be another rank in here */
    if (launcher && suffers &&
        (n->culprit >= tasks->routes->shape.ranks ||
         peers[n->culprit]->token != peers[tasks->routes->shape.rank]->token))
        atomic_store(&launcher->suffers, process_here(tasks->routes, n->culprit));
    if (f->is_blocked) hki_recorder_note_bootstrap(&tasks->engine->recorder, "", "", "");
    hki_failure_record(f, tasks);
}

void hki_failure_resume(hki_failure *f, hki_tasks *tasks)
{
    hki_launcher_record *launcher = hki_launcher();
    f->isolated = false;
    if (launcher) atomic_store(&launcher->suffers, 0u);
    atomic_store(&hki_segment_head_of(tasks->engine->segment->base)->failed, 0u);
    if (hki_has_failed(tasks)) hki_failure_announce(f, tasks, "");
}

uint32_t hki_failure_ended_rank(const hki_failure_report *n)
{
    const hki_failure_detail c = hki_failure_detail_of(n);
    if (n->status == HK_PEER_LOST || n->status == HK_PEER_LEFT) return n->culprit;
    const bool is_own = n->status == HK_TIMEOUT ||
                        (n->status == HK_MISMATCH && c.mine.op == HKI_RECV);
    return is_own ? c.reporter : UINT32_MAX;
}

uint32_t hki_failure_other_end(const hki_failure_report *n, uint32_t rank)
{
    const hki_failure_detail c = hki_failure_detail_of(n);
    if (n->status != HK_PEER_LOST || c.reporter == n->culprit) return UINT32_MAX;
    if (rank == n->culprit) return c.reporter;
    const bool both_live = c.lost.presence == HKI_DISCONNECTED || is_blocked_pair(n);
    return rank == c.reporter && both_live ? n->culprit : UINT32_MAX;
}

/* Returns whether this report, the first one, leaves sends and receives running. */
static bool spares_p2p(const hki_failure *f, const hki_tasks *tasks, const hki_failure_report *n)
{
    const hki_routes *routes = tasks->routes;
    const uint32_t ended = hki_failure_ended_rank(n), rank = routes->shape.rank;
    const bool goes_on = ended != rank || hki_failure_other_end(n, rank) != UINT32_MAX;
    return atomic_load(&routes->bulletin->keeps_p2p) && !f->isolated && !hki_has_failed(tasks) &&
           ended < routes->shape.ranks && goes_on && !is_silent(f, n) &&
           hki_tasks_can_fail(tasks, HKI_ALL_COLLECTIVES);
}

bool hki_failure_ends_watched_job(const hki_failure_report *n)
{
    char reason[HKI_REASON];
    return n->status == HK_MISMATCH || (hki_failure_reason(n, reason) &&
                                        strstr(reason, "ended with " HKI_WATCH_REASON) == reason);
}

static void break_for(hki_failure *f, hki_tasks *tasks, const hki_failure_report *n)
{
    HKI_DEBUG_ASSERT(hki_lock_held(&tasks->engine->lock));
    if (hki_is_broken(tasks)) return;
    const bool keeps_p2p = spares_p2p(f, tasks, n);
    const bool is_cause = !hki_has_failed(tasks) || n->status != HK_ABORTED;
    hki_advance_health(tasks, keeps_p2p ? HKI_COLLECTIVES_FAILED : HKI_ALL_FAILED);
    tasks->fault = (hki_fault){0}; /* one that waited for the calls of others */
    atomic_store(&tasks->routes->bulletin->keeps_p2p, keeps_p2p);
    if (is_cause) f->report = *n;
    if (is_cause && !f->isolated && !(tasks->watch && hki_failure_ends_watched_job(n)))
        hki_failure_announce(f, tasks, "");
    if (f->has_left)
        hki_routes_leave(tasks->routes);
    else
        hki_routes_fail(tasks->routes, n, hki_failure_is_death(n));
    (keeps_p2p ? hki_tasks_fail_collectives : hki_tasks_fail)(tasks, (hk_status)f->report.status);
    tasks->engine->progress++;
    hki_engine_wake(tasks->engine);
    if (n->status != HK_PEER_LOST || f->isolated || is_blocked_pair(n)) return;
    /* The other communicators of this process have lost that rank too, even if it is this one. They
     * say so now: the program may end after the call that fails, and would be blamed. */
    const hki_loss loss = loss_of(tasks->routes, n);
    hki_engine_lost(tasks->engine, &loss);
}

/* Ranks and calls have other numbers here. A rank alone misses nobody, even if others have lost it.
 */
void hki_failure_learn(hki_failure *f, hki_tasks *tasks, const hki_loss *loss)
{
    const hki_routes *routes = tasks->routes;
    hki_failure_report n = {.status = loss->report->status, .culprit = rank_of(routes, loss->lost)};
    hki_failure_detail theirs, mine = {.reporter = rank_of(routes, loss->noticed_by)};
    hki_failure_farewell farewell = {.reporter = n.culprit, .finished = hki_tasks_finished(tasks)};
    if (hki_has_failed(tasks) || f->isolated) return;
    if (routes->shape.ranks == 1 || n.culprit == routes->shape.ranks) return;
    memcpy(&theirs, loss->report->body, sizeof theirs);
    mine.lost.presence = theirs.lost.presence;
    mine.lost.end = theirs.lost.end;
    if (mine.lost.presence == HKI_NO_DATA_PATH) memcpy(mine.cause, theirs.cause, sizeof mine.cause);
    memcpy(n.body, &mine, sizeof mine);
    const bool has_reason = hki_failure_reason(loss->report, farewell.reason);
    if (has_reason) memcpy(n.body, &farewell, sizeof farewell);
    /* The rank may have finished a collective that is pending here. Its checks will tell. */
    const bool is_orderly = has_reason || theirs.lost.presence == HKI_EXITED;
    if (is_orderly && n.culprit != routes->shape.rank && hki_tasks_finished(tasks) < tasks->seq)
        return;
    break_for(f, tasks, &n);
}

void hki_failure_inherit(hki_failure *f, hki_tasks *tasks, const hki_failure *its,
                         const hki_tasks *parent)
{
    if (!hki_has_failed(parent) || its->report.status != HK_PEER_LOST ||
        is_blocked_pair(&its->report))
        return;
    const hki_loss loss = loss_of(parent->routes, &its->report);
    hki_failure_learn(f, tasks, &loss);
}

/* Every rank is silent for a moment, between a question and its answer. */
static hki_presence presence_of(const hki_tasks *tasks, uint32_t rank, uint64_t moment_us,
                                uint64_t now_us)
{
    uint64_t since_us;
    const hki_presence presence = hki_peer_state(tasks->routes, rank, now_us, &since_us);
    return presence < HKI_STOPPED || now_us >= since_us + moment_us ? presence : HKI_PRESENT;
}

static uint64_t least_silence_us(const hki_failure *f)
{
    return f->silence_us ? f->silence_us / 2 : SILENT_US;
}

/* Another rank may report a death before it shows here. A short silence is not the cause then. */
static hki_presence presence_of_lost(const hki_failure *f, const hki_tasks *tasks, uint32_t rank,
                                     uint64_t now_us)
{
    const hki_presence presence = presence_of(tasks, rank, 0, now_us);
    /* A host that refuses is reachable, so its other ranks may live. */
    if (presence == HKI_UNREACHABLE && hki_peer_status(tasks->routes, rank, 0) & HKI_IS_REFUSING)
        return HKI_REFUSES;
    if (!f->silence_us && presence == HKI_UNREACHABLE && hki_peer_gone(tasks->routes, rank, now_us))
        return presence;
    return presence_of(tasks, rank, least_silence_us(f), now_us);
}

/* What has become of a lost rank, who was lost in the same way, and who cannot reach it either. */
void hki_failure_describe_loss(const hki_failure *f, const hki_tasks *tasks, uint32_t culprit,
                               uint64_t now_us, hki_failure_detail *c)
{
    const hki_routes *routes = tasks->routes;
    const unsigned flags = hki_peer_status(routes, culprit, now_us);
    if (flags & HKI_IS_BLOCKED &&
        routes->remote->ops->explain_unconnected(routes->remote, culprit, c->cause)) {
        c->lost.presence = HKI_NO_DATA_PATH;
        c->lost.is_blocked = true;
        return;
    }
    const hki_presence presence = presence_of_lost(f, tasks, culprit, now_us);
    const uint64_t moment_us = least_silence_us(f);
    c->lost.presence = presence;
    c->lost.end = hki_launcher_end(routes->peers[culprit]->pid);
    if (flags & HKI_EXIT_CODE) c->lost.end = -1 - (int)(flags & HKI_EXIT_CODE);
    hki_rank_set lost = {0}, witnesses = {0};
    for (uint32_t r = 0; r < routes->shape.ranks; r++) {
        const hki_bulletin *its = routes->local->ops->bulletin(routes->local, r);
        if (its && hki_bulletin_cannot_reach(its, culprit)) hki_rank_set_add(&witnesses, r);
        if (presence && r != culprit && r != routes->shape.rank &&
            presence_of(tasks, r, moment_us, now_us) == presence)
            hki_rank_set_add(&lost, r);
    }
    hki_failure_put_set(c, HKI_SET_LOST, &lost);
    hki_failure_put_set(c, HKI_SET_WITNESSES, &witnesses);
}

void hki_failure_describe_delay(const hki_tasks *tasks, uint32_t culprit, uint64_t now_us,
                                hki_failure_detail *c)
{
    c->late.presence = (uint8_t)presence_of(tasks, culprit, SILENT_US, now_us);
    if (!hki_peer_calls(tasks->routes, culprit, &c->late.entered, &c->late.finished))
        c->late.entered = UINT64_MAX;
}

/* Where ranks give their own counts, GPU against host memory shows as a difference in counts. */
static void compare_memory(hki_tasks *tasks, uint32_t culprit, const hk_request *t,
                           hki_failure_detail *c)
{
    hki_call_record record;
    hki_signature theirs;
    bool differs = c->sent && c->sent == c->expected;
    /* A rank without data counts as being on the host, so only the host's side can compare. */
    if (hki_payload_is_direct(t) && (t->in_bytes || t->out_bytes) &&
        hki_rank_entered(tasks, culprit, t->seq, &record)) {
        memcpy(&theirs, record.body, sizeof theirs);
        differs = theirs.wire & HKI_ON_GPU;
    }
    if (!differs) return;
    theirs = c->mine;
    theirs.wire ^= HKI_ON_GPU;
    *c = (hki_failure_detail){.reporter = c->reporter,
                              .seq = c->seq,
                              .their_seq = c->seq,
                              .mine = c->mine,
                              .theirs = theirs};
}

/* Finds the differences that are in no history: in origins, and in the types of a pair. */
static bool compare_pair(hki_tasks *tasks, uint32_t culprit, const hk_request *t,
                         hki_failure_detail *c)
{
    hki_call_record record;
    hki_signature theirs = c->mine;
    if (t->run.racing_origin != t->run.origin) {
        c->mine.tag |= t->run.origin << HK_TOOL_ORIGIN_SHIFT;
        theirs.tag |= t->run.racing_origin << HK_TOOL_ORIGIN_SHIFT;
    } else if (hki_signature_is_pairwise(&theirs)) {
        if (!hki_rank_entered(tasks, culprit, t->seq, &record)) return true; /* nothing is sure */
        memcpy(&theirs, record.body, sizeof theirs);
    }
    if (theirs.dtype == c->mine.dtype && theirs.tag == c->mine.tag) return false;
    c->their_seq = c->seq;
    c->theirs = theirs;
    return true;
}

static void put_leavers(const hki_tasks *tasks, hki_failure_detail *c, uint64_t now_us)
{
    hki_rank_set left = {0};
    for (uint32_t r = 0; r < tasks->routes->shape.ranks; r++)
        if (r != c->reporter && hki_peer_gone(tasks->routes, r, now_us) == HK_PEER_LEFT)
            hki_rank_set_add(&left, r);
    hki_failure_put_set(c, HKI_SET_THEIRS, &left);
}

static void report(hki_failure *f, hki_tasks *tasks, const hki_fault *fault, uint64_t now_us)
{
    const hk_request *t = fault->task;
    hki_failure_report n = {.status = fault->status, .culprit = fault->culprit};
    hki_failure_detail c = {.reporter = tasks->routes->shape.rank};
    if (t && t->signature) {
        c.seq = t->seq;
        c.mine = *t->signature;
        if (t->started && t->entry) {
            c.step = t->run.steps_done;
            c.steps = hki_task_steps(t);
        }
        if (t->issued_us && now_us > t->issued_us)
            c.waited_ms = (uint32_t)((now_us - t->issued_us) / 1000);
    }
    if (fault->their_seq && t) { /* a send and its receive */
        c.seq = t->id;
        c.their_seq = fault->their_seq;
        c.theirs = fault->theirs;
        c.is_recv_max = t->max.enabled;
    } else if (fault->their_seq) { /* a send to this rank, which leaves without receiving it */
        n.culprit = c.reporter;
        c.reporter = fault->culprit;
        c.seq = fault->their_seq;
        c.mine = fault->theirs;
    }
    if (fault->status == HK_MISMATCH && !fault->their_seq) {
        c.theirs.op = HKI_UNKNOWN_OP;
        hki_mismatch_find(tasks, &c, &n.culprit);
        if (c.their_seq && hki_signature_leaves(&c.theirs)) n.status = HK_PEER_LEFT;
        if (!c.their_seq && t && hki_mismatch_agrees(tasks, fault->culprit, t->seq) &&
            !compare_pair(tasks, fault->culprit, t, &c)) {
            c.sent = t->run.sent;
            c.expected = t->run.expected;
            c.to_culprit = t->run.to_culprit;
            compare_memory(tasks, fault->culprit, t, &c);
        }
    }
    if (fault->status == HK_PEER_LEFT && hki_failure_awaits_any(t)) put_leavers(tasks, &c, now_us);
    const bool another = n.culprit != tasks->routes->shape.rank;
    if (fault->status == HK_PEER_LOST && another)
        hki_failure_describe_loss(f, tasks, n.culprit, now_us, &c);
    if (fault->status == HK_PEER_LEFT ||
        (fault->status == HK_PEER_LOST && c.lost.presence == HKI_EXITED))
        c.lost.finished = hki_tasks_finished(tasks);
    if (fault->status == HK_TIMEOUT && another)
        hki_failure_describe_delay(tasks, n.culprit, now_us, &c);
    if (fault->status == HK_TIMEOUT && !another && t)
        c.late.wait_reason = hki_payload_wait_reason(t);
    if (fault->status == HK_TIMEOUT) hki_hold_append(tasks, c.cause, sizeof c.cause);
    memcpy(n.body, &c, sizeof c);
    break_for(f, tasks, &n);
}

void hki_failure_break(hki_failure *f, hki_tasks *tasks, hk_status status, uint32_t culprit,
                       const hk_request *task, uint64_t now_us)
{
    report(f, tasks, &(hki_fault){.status = status, .culprit = culprit, .task = task}, now_us);
}

void hki_failure_leave(hki_failure *f, hki_tasks *tasks, uint64_t now_us)
{
    if (hki_is_broken(tasks)) return;
    f->has_left = true;
    hki_failure_break(f, tasks, HK_ABORTED, tasks->routes->shape.rank, tasks->first, now_us);
}

/* Breaks it because of this rank itself. The last two together say why. */
static void give_up(hki_failure *f, hki_tasks *tasks, const char *verb, const char *reason)
{
    const uint32_t rank = tasks->routes->shape.rank;
    hki_failure_report n = {.status = HK_PEER_LOST, .culprit = rank};
    hki_failure_farewell farewell = {.reporter = rank, .finished = hki_tasks_finished(tasks)};
    snprintf(farewell.reason, sizeof farewell.reason, "%s%s", verb, reason);
    memcpy(n.body, &farewell, sizeof farewell);
    break_for(f, tasks, &n);
}

void hki_failure_end(hki_failure *f, hki_tasks *tasks, const char *reason)
{
    give_up(f, tasks, "ended with ", reason);
}

/* Each rank connects to each other one at most once a channel. */
static void give_up_connecting(hki_failure *f, hki_tasks *tasks)
{
    char remedy[64];
    hki_descriptors_remedy(
        2 * hki_usual_channels(&tasks->routes->shape) * tasks->routes->shape.ranks, remedy);
    HKI_LOG(WARN, COLL, tasks->routes->shape.rank,
            "too few descriptors to connect to other ranks: %s", remedy);
    give_up(f, tasks, "has too few descriptors to connect to other ranks: ", remedy);
}

bool hki_failure_check_transport(hki_failure *f, hki_tasks *tasks, uint64_t now_us)
{
    const uint32_t rank = tasks->routes->shape.rank;
    hki_transport_error error;
    if (!hki_routes_error(tasks->routes, now_us, &error)) return false;
    if (error.status != HK_PEER_LOST) {
        hki_failure_break(f, tasks, error.status, error.culprit, tasks->first, now_us);
    } else if (error.culprit == rank) {
        HKI_LOG(WARN, NET, rank, "%s", error.text);
        give_up(f, tasks, "", error.text);
    } else {
        hki_failure_report n = {.status = HK_PEER_LOST, .culprit = error.culprit};
        hki_failure_detail c = {.reporter = rank, .lost.presence = HKI_NO_DATA_PATH};
        snprintf(c.cause, sizeof c.cause, "%s", error.text);
        memcpy(n.body, &c, sizeof c);
        break_for(f, tasks, &n);
    }
    return true;
}

bool hki_failure_settled(hki_failure *f, uint64_t now_us)
{
    if (!f->lost_us) f->lost_us = now_us;
    f->settling = true;
    return f->isolated || now_us >= f->lost_us + SETTLE_US;
}

/* Has the rank gone, and is not known from which operation it is missing? */
static bool is_bare(const hki_failure_report *n)
{
    const hki_failure_detail c = hki_failure_detail_of(n);
    return (n->status == HK_PEER_LOST || n->status == HK_PEER_LEFT) && !c.mine.op && !c.seq &&
           c.lost.presence != HKI_NO_DATA_PATH && !hki_failure_reason(n, (char[HKI_REASON]){0});
}

/* Does this rank see itself what has become of the lost one, or does the report not say it? */
static bool sees_more(const hki_failure *f, const hki_tasks *tasks, const hki_failure_report *n,
                      uint64_t now_us)
{
    const hki_failure_detail c = hki_failure_detail_of(n);
    if (!c.lost.presence) return true;
    if (n->culprit == tasks->routes->shape.rank) return false;
    const hki_presence seen = presence_of_lost(f, tasks, n->culprit, now_us);
    /* A rank that was stopped or unreachable may have died since. */
    return seen && (seen < HKI_STOPPED || !hki_failure_is_death(n));
}

/* Is it all that is known that the rank has gone, and has no rank broken the communicator for it?
 */
static bool is_unreported(const hki_failure_report *n)
{
    return is_bare(n) && !memcmp(n->body, (uint8_t[sizeof n->body]){0}, sizeof n->body);
}

bool hki_failure_accept(hki_failure *f, hki_tasks *tasks, uint64_t now_us)
{
    HKI_DEBUG_ASSERT(hki_lock_held(&tasks->engine->lock));
    hki_board *remote = tasks->routes->remote;
    hki_failure_report n;
    if (hki_has_failed(tasks) || !hki_routes_failed(tasks->routes, &n, now_us)) return false;
    if (is_unreported(&n) && !hki_failure_crashed(f, tasks, n.culprit, now_us)) {
        if (!remote || !remote->ops->failed(remote, &n, now_us)) return false;
        if (is_unreported(&n) && !hki_failure_crashed(f, tasks, n.culprit, now_us)) return false;
    }
    if (n.status == HK_SYSTEM) {
        give_up_connecting(f, tasks);
        return true;
    }
    if (is_unreported(&n) && !hki_failure_settled(f, now_us)) return false;
    if (is_bare(&n) && sees_more(f, tasks, &n, now_us))
        hki_failure_break(f, tasks, (hk_status)n.status, n.culprit, tasks->first, now_us);
    else
        break_for(f, tasks, &n);
    return true;
}

/* If only counts differ, both ranks have made the call. A pair's types are in no history, so they
 * need the call's own record. */
static bool is_pair_known(hki_tasks *tasks, const hk_request *t)
{
    const uint32_t culprit = tasks->fault.culprit;
    return hki_mismatch_agrees(tasks, culprit, t->seq) &&
           (!t->signature || !hki_signature_is_pairwise(t->signature) ||
            hki_rank_entered(tasks, culprit, t->seq, &(hki_call_record){0}));
}

/* Checks whether it is known what all ranks called, or whether the report has waited for that long
 * enough. Ranks on other hosts tell their calls when this one tells its own. */
static bool is_known(hki_tasks *tasks, uint64_t now_us)
{
    const hki_routes *routes = tasks->routes;
    const hk_request *t = tasks->fault.task;
    hki_failure_detail c;
    uint32_t culprit;
    if (!tasks->fault.since_us) tasks->fault.since_us = now_us;
    if (now_us >= tasks->fault.since_us + MISMATCH_US) return true;
    if (hki_mismatch_find(tasks, &c, &culprit) && (c.their_seq || !t || is_pair_known(tasks, t)))
        return true;
    for (uint32_t r = 0; routes->remote && r < routes->shape.ranks; r++)
        if (!hki_routes_local(routes, r)) routes->remote->ops->gone(routes->remote, r, now_us);
    return false;
}

/* A rank that leaves gives its memory back. What this one reads there afterwards is another's. */
static bool is_void(hki_tasks *tasks, const hki_fault *fault, uint64_t now_us)
{
    const hki_routes *routes = tasks->routes;
    const bool is_void_read = fault->status == HK_ABORTED && fault->culprit != routes->shape.rank;
    if (fault->status != HK_MISMATCH && fault->status != HK_CORRUPT && !is_void_read) return false;
    if (fault->their_seq) return false; /* a valid announcement, which may outlive its sender */
    if (fault->culprit >= routes->shape.ranks || !hki_routes_local(routes, fault->culprit))
        return false;
    return routes->local->ops->gone(routes->local, fault->culprit, now_us) == HK_PEER_LEFT;
}

void hki_failure_handle(hki_failure *f, hki_tasks *tasks, uint64_t now_us)
{
    HKI_DEBUG_ASSERT(hki_lock_held(&tasks->engine->lock));
    HKI_ASSERT(tasks->fault.status);
    if (tasks->fault.reason) return give_up(f, tasks, "", tasks->fault.reason);
    if (is_void(tasks, &tasks->fault, now_us)) {
        tasks->fault.status = HK_PEER_LEFT;
        if (tasks->teardown >= HKI_PARTING) {
            tasks->fault = (hki_fault){0};
            hki_advance_teardown(tasks, HKI_ALONE);
            hki_tasks_fail(tasks, HK_PEER_LEFT);
            return;
        }
    }
    if (tasks->fault.status == HK_MISMATCH && !tasks->fault.their_seq && !hki_is_broken(tasks) &&
        (hki_failure_accept(f, tasks, now_us) || !is_known(tasks, now_us)))
        return;
    const bool had_failed = hki_has_failed(tasks);
    const hki_fault fault = tasks->fault;
    tasks->fault = (hki_fault){0};
    /* A rank that has failed takes back the memory that it had lent. So the cause is the one that
     * it reports. */
    if (fault.status == HK_ABORTED && !hki_failure_accept(f, tasks, now_us))
        hki_failure_check(f, tasks, now_us);
    if (!hki_is_broken(tasks) && hki_has_failed(tasks) == had_failed) report(f, tasks, &fault, 0);
}
