/* SPDX-License-Identifier: Apache-2.0
 *
 * Failures as rank 0 of three detects them, at times that the test gives. What the other ranks
 * publish is on a board that the test makes. */
#include "failure/failure.h"
#include "test.h"

enum { RANKS = 3, MANY = 1000, LIMIT_US = 1000000, BEGIN_US = 5000000, SETTLE_US = 50000 };
enum { DEFER_US = 500000 };

static struct {
    uint32_t waits_for[RANKS]; /* UINT32_MAX: it does not wait */
    uint64_t silent_us[RANKS]; /* since it said so */
    hk_status gone[RANKS];
    hki_presence presence[MANY];
    uint64_t since_us;         /* the beginning of that */
    uint32_t watched[RANKS];   /* how often it was asked whether that rank has gone */
    uint64_t calls[MANY];      /* that each has entered */
    uint64_t known;            /* of these, the last ones that are known of ranks 1 and 2 */
    uint64_t differs;          /* the first call in which rank 1 differs; 0: none */
    uint64_t differs_again;    /* in which rank 2 calls neither the one nor the other */
    uint64_t leaves;           /* with which rank 1 leaves */
    hki_failure_report failed; /* what another rank reports; status 0: nothing */
    hki_failure_report told;   /* what this rank reported */
    hki_bulletin bulletin;     /* of each */
} others;

/* Barriers up to call 6, then all_reduce. */
static hki_signature call_of(uint32_t rank, uint64_t seq)
{
    if (seq < 7) return (hki_signature){.op = HKI_BARRIER, .redop = HKI_NO_REDUCTION};
    if (rank == 1 && seq == others.leaves)
        return (hki_signature){.op = HKI_BARRIER, .count = HKI_LEAVING};
    return (hki_signature){.op = HKI_ALL_REDUCE,
                           .dtype = rank % 400 == 1 && seq == others.differs   ? HK_F64
                                    : rank == 2 && seq == others.differs_again ? HK_I32
                                                                               : HK_F32,
                           .count = 10};
}

static bool entered(hki_board *b, uint32_t rank, uint64_t seq, hki_call_record *r)
{
    const hki_signature call = call_of(rank, seq);
    if (!seq || seq > others.calls[rank] || (rank && seq + others.known <= others.calls[rank]))
        return false;
    *r = (hki_call_record){.seq = seq};
    memcpy(r->body, &call, sizeof call);
    for (uint64_t k = 1; k <= seq; k++) {
        const hki_signature earlier = call_of(rank, k);
        r->fingerprint = hki_history_after(r->fingerprint, hki_signature_fingerprint(0, &earlier));
    }
    return true;
}

static uint64_t waits(hki_board *b, uint32_t rank, uint64_t now_us, uint32_t *waiting_for)
{
    *waiting_for = others.waits_for[rank];
    return *waiting_for != UINT32_MAX ? now_us - others.silent_us[rank] : 0;
}

static hk_status gone(hki_board *b, uint32_t rank, uint64_t now_us)
{
    others.watched[rank]++;
    return others.gone[rank];
}

static hki_presence presence(hki_board *b, uint32_t rank, uint64_t now_us, uint64_t *since_us)
{
    *since_us = others.since_us;
    return others.presence[rank];
}

static bool calls(hki_board *b, uint32_t rank, uint64_t *entered_, uint64_t *finished)
{
    *entered_ = others.calls[rank];
    *finished = atomic_load(&others.bulletin.activity.finished);
    return true;
}

static bool failed(hki_board *b, hki_failure_report *n, uint64_t now_us)
{
    *n = others.failed;
    return n->status;
}

static bool take_report(hki_board *b, const hki_failure_report *n, bool is_death)
{
    others.told = *n;
    return true;
}

static const hki_bulletin *bulletin_of(const hki_board *b, uint32_t rank)
{
    return &others.bulletin;
}

static void tell_wait(hki_board *b, uint32_t waiting_for, uint64_t now_us) {}

static const hki_board_ops ops = {.entered = entered,
                                  .calls = calls,
                                  .waits = waits,
                                  .gone = gone,
                                  .presence = presence,
                                  .failed = failed,
                                  .bulletin = bulletin_of,
                                  .tell_wait = tell_wait,
                                  .fail = take_report};

static const hki_transport transport = {.name = "simulated"};
static hki_board board = {.ops = &ops, .transport = &transport};
static hki_bulletin bulletin;
static hki_peer peer[RANKS] = {{.host = "a", .pid = 70, .token = 900},
                               {.host = "b", .pid = 71, .token = 901},
                               {.host = "c", .pid = 72, .token = 902}};
static hki_peer *peers[RANKS] = {&peer[0], &peer[1], &peer[2]};
static hki_routes routes = {
    .shape = {.ranks = RANKS}, .peers = peers, .local = &board, .bulletin = &bulletin};
static hki_tasks tasks;
static hki_failure failure;
static hk_request *receive; /* from rank 1 */

static int start_with(hki_routes *given)
{
    hk_status status;
    char error[160];
    memset(&others, 0, sizeof others);
    memset(others.waits_for, 0xff, sizeof others.waits_for);
    failure = (hki_failure){0};
    memset(&bulletin, 0, sizeof bulletin);
    tasks = (hki_tasks){.routes = given, .stall_us = UINT32_MAX};
    tasks.engine = hki_engine_get(&status, error);
    if (!tasks.engine || !hki_tasks_open(&tasks)) return 1;
    hki_lock_take(&tasks.engine->lock);
    receive = hki_task_new(&tasks, HKI_TASK_RECV);
    receive->own_signature = (hki_signature){.op = HKI_RECV,
                                             .dtype = HK_F32,
                                             .redop = HKI_NO_REDUCTION,
                                             .root = 1,
                                             .count = 10};
    receive->signature = &receive->own_signature;
    receive->seq = 1;
    receive->peer = 1;
    receive->timeout_us = LIMIT_US;
    receive->held = true;
    hki_task_submit(&tasks, receive);
    hki_failure_check(&failure, &tasks, BEGIN_US);
    return hki_is_broken(&tasks);
}

static int start(void **state) { return start_with(&routes); }

static int end(void **state)
{
    hki_task_recycle(receive);
    tasks.p2p.open = 0; /* see finish_all_calls */
    hki_tasks_close(&tasks);
    hki_lock_give(&tasks.engine->lock);
    hki_engine_put(tasks.engine);
    return 0;
}

static void expect_intact_at(uint64_t now_us)
{
    hki_failure_check(&failure, &tasks, now_us);
    assert_false(hki_is_broken(&tasks));
}

/* The receive has ended with that status. The other ranks are told why, and the caller in a
 * sentence that has `text` in it. */
static void expect_broken(hk_status status, uint32_t culprit, const char *text)
{
    assert_true(hki_is_broken(&tasks));
    assert_true(receive->finished);
    assert_int_equal(receive->status, status);
    assert_int_equal(others.told.status, status);
    assert_int_equal(others.told.culprit, culprit);
    if (!strstr(failure.text, text)) fail_msg("no '%s' in '%s'", text, failure.text);
}

static void a_time_limit_blames_who_does_not_wait(void **state)
{
    others.waits_for[1] = 2;
    expect_intact_at(BEGIN_US + LIMIT_US - 1);
    hki_failure_check(&failure, &tasks, BEGIN_US + LIMIT_US);
    expect_broken(HK_TIMEOUT, 2, "recv #1 f32[10] from rank 1 has waited 1.0 s for rank 2");
}

/* Rank 1 waits for this one, and each says only that. Both miss rank 2 in call 6. */
static void a_circle_of_waiting_blames_who_is_absent(void **state)
{
    others.waits_for[1] = 0;
    others.known = 9;
    others.calls[0] = others.calls[1] = tasks.seq = 6;
    others.calls[2] = 5;
    hki_failure_check(&failure, &tasks, BEGIN_US + LIMIT_US);
    expect_broken(HK_TIMEOUT, 2, "recv #1 f32[10] from rank 1 has waited 1.0 s for rank 2");
}

/* They waited for each other for a moment, as ranks do. Then one was stopped. */
static void a_circle_of_waiting_blames_who_is_silent(void **state)
{
    others.waits_for[1] = 2;
    others.waits_for[2] = 1;
    others.silent_us[1] = 200000;
    others.silent_us[2] = 50000;
    hki_failure_check(&failure, &tasks, BEGIN_US + LIMIT_US);
    expect_broken(HK_TIMEOUT, 1, "recv #1 f32[10] from rank 1 has waited 1.0 s for rank 1");
}

static void a_stall_names_who_does_not_wait(void **state)
{
    char log[2000] = "";
    FILE *file = tmpfile();
    const int error = dup(STDERR_FILENO);
    assert_true(file && dup2(fileno(file), STDERR_FILENO) >= 0);
    others.waits_for[1] = 2;
    receive->next_stall_us = BEGIN_US + 1;
    hki_failure_check(&failure, &tasks, BEGIN_US + 1);
    hki_task_finish(receive, HK_OK);
    dup2(error, STDERR_FILENO);
    close(error);
    rewind(file);
    assert_true(fread(log, 1, sizeof log - 1, file));
    fclose(file);
    if (!strstr(log, "recv #1 f32[10] from rank 1 has waited 0 s for rank 2 (host c, pid 72)") ||
        !strstr(log, "rank 0: recv #1 went on: it took "))
        fail_msg("%s", log);
}

static void a_dead_rank_is_noticed_before_the_limit(void **state)
{
    others.gone[2] = HK_PEER_LOST; /* nobody waits for it */
    expect_intact_at(BEGIN_US + 1);
    others.gone[1] = HK_PEER_LOST;
    others.presence[1] = HKI_DIED;
    expect_intact_at(BEGIN_US + 2); /* others may have died with it */
    others.presence[2] = HKI_DIED;
    hki_failure_check(&failure, &tasks, BEGIN_US + 2 + SETTLE_US);
    expect_broken(HK_PEER_LOST, 1,
                  "rank 1 (host b, pid 71) died; noticed by rank 0 in recv #1 f32[10] from rank 1. "
                  "Lost in the same way: rank 2 (host c, pid 72)");
}

/* Nobody waits for rank 2, which stands still from BEGIN_US on. */
static void silent(hki_presence presence, const char *text)
{
    failure.silence_us = 3 * LIMIT_US;
    receive->timeout_us = 10 * LIMIT_US;
    others.presence[2] = presence;
    others.since_us = BEGIN_US;
    expect_intact_at(BEGIN_US + failure.silence_us - 1);
    hki_failure_check(&failure, &tasks, BEGIN_US + failure.silence_us);
    expect_broken(HK_PEER_LOST, 2, text);
}

static void a_short_silence_does_not_explain_a_death(void **state)
{
    failure.silence_us = 60000000;
    others.presence[2] = HKI_STOPPED;
    others.since_us = BEGIN_US;
    hki_failure_break(&failure, &tasks, HK_PEER_LOST, 2, receive, BEGIN_US + 1);
    expect_broken(HK_PEER_LOST, 2, "rank 2 (host c, pid 72) died");
}

/* Rank 2 was killed while it was silent, and so far only its neighbor has seen that. */
static void expect_death_after(hki_presence silence)
{
    const hki_failure_detail c = {.reporter = 1, .lost.presence = HKI_DIED};
    others.presence[2] = silence;
    others.failed = (hki_failure_report){.status = HK_PEER_LOST, .culprit = 2};
    memcpy(others.failed.body, &c, sizeof c);
    hki_failure_check(&failure, &tasks, BEGIN_US + 1);
    expect_broken(HK_PEER_LOST, 2, "rank 2 (host c, pid 72) died");
}

static void a_reported_death_outranks_an_earlier_stop(void **state)
{
    expect_death_after(HKI_STOPPED);
}

static void a_reported_death_outranks_an_earlier_outage(void **state)
{
    expect_death_after(HKI_UNREACHABLE);
}

static void a_stopped_rank_is_lost(void **state)
{
    silent(HKI_STOPPED, "rank 2 (host c, pid 72) is stopped");
}

static void a_rank_that_cannot_be_reached_is_lost(void **state)
{
    silent(HKI_UNREACHABLE,
           "rank 2 (host c, pid 72) is not reachable from rank 0 (host a, pid 70)");
}

static uint32_t unread(hki_port *p, uint32_t rank) { return rank == 2; }

static void destroy_waits_for_the_heartbeat_timeout(void **state)
{
    static const hki_port_ops port_ops = {.unread = unread};
    hki_port port = {.ops = &port_ops};
    hki_routes leaves = routes;
    leaves.shape.channels = 1;
    leaves.port[0] = &port;
    tasks.routes = &leaves;
    failure.silence_us = 3 * LIMIT_US;
    others.presence[2] = HKI_STOPPED;
    others.since_us = BEGIN_US;
    receive->timeout_us = 10 * LIMIT_US;
    hki_advance_teardown(&tasks, HKI_DRAINING);
    hki_failure_check(&failure, &tasks, BEGIN_US + failure.silence_us - 1);
    assert_false(hki_is_broken(&tasks));
    hki_failure_check(&failure, &tasks, BEGIN_US + failure.silence_us);
    expect_broken(HK_PEER_LOST, 2, "rank 2 (host c, pid 72) is stopped");
    tasks.routes = &routes;
}

/* As if there was no receive: all ranks have done their part in all calls. */
static void finish_all_calls(void)
{
    tasks.seq = others.bulletin.activity.finished = 9;
    tasks.p2p.open = 0;
}

/* The network has lost what rank 1 sent. */
static void a_rank_that_has_finished_can_be_missed(void **state)
{
    finish_all_calls();
    failure.silence_us = LIMIT_US / 2;
    others.since_us = BEGIN_US;
    others.presence[2] = HKI_UNREACHABLE;
    expect_intact_at(BEGIN_US + failure.silence_us);
    others.presence[1] = HKI_UNREACHABLE;
    hki_failure_check(&failure, &tasks, BEGIN_US + failure.silence_us);
    expect_broken(HK_PEER_LOST, 1, "rank 1 (host b, pid 71) is not reachable from rank 0");
}

/* Channels overtake each other. Who died after a later call is missed in the earlier one, so that
 * must not count as finished. */
static void a_later_call_finishes_first(void **state)
{
    hki_entry e = {.pins = 2, .prepared = true};
    hk_request *t[2];
    atomic_store(&bulletin.activity.finished, 0);
    for (int k = 0; k < 2; k++) {
        t[k] = hki_collective_new(&tasks, &e, NULL, NULL, 0, 0);
        hki_task_submit(&tasks, t[k]);
    }
    for (int k = 1; k >= 0; k--) {
        hki_channel *ch = &tasks.channels[t[k]->channel];
        ch->head = ch->tail = NULL; /* its run has ended */
        hki_task_finish(t[k], HK_OK);
        assert_int_equal(bulletin.activity.finished, k ? 0 : 2);
    }
    hki_task_finish(receive, HK_OK);
}

static void a_debugger_may_stop_a_rank(void **state)
{
    others.presence[1] = HKI_STOPPED;
    others.since_us = BEGIN_US;
    expect_intact_at(BEGIN_US + LIMIT_US - 1);
    hki_failure_check(&failure, &tasks, BEGIN_US + LIMIT_US);
    expect_broken(HK_TIMEOUT, 1, "for rank 1 (host b, pid 71), which is stopped");
}

static void the_report_of_another_rank_comes_first(void **state)
{
    others.gone[1] = HK_PEER_LEFT;
    others.failed = (hki_failure_report){.status = HK_ABORTED, .culprit = 2};
    hki_failure_check(&failure, &tasks, BEGIN_US + LIMIT_US);
    expect_broken(HK_ABORTED, 2, "aborted by rank 2");
}

/* Rank 2 has left after collective 1, which is pending here. */
static void a_report_is_deferred_for_a_finished_collective(void **state)
{
    hki_entry e = {.pins = 1, .prepared = true};
    hki_task_submit(&tasks, hki_collective_new(&tasks, &e, NULL, NULL, 0, 0));
    hki_failure_detail c = {.reporter = 1, .seq = 2, .mine = call_of(1, 2)};
    others.failed = (hki_failure_report){.status = HK_PEER_LEFT, .culprit = 2};
    memcpy(others.failed.body, &c, sizeof c);
    assert_false(hki_failure_defers(&failure, &tasks, BEGIN_US));
    c.lost.finished = 1;
    memcpy(others.failed.body, &c, sizeof c);
    expect_intact_at(BEGIN_US + 1);
    expect_intact_at(BEGIN_US + DEFER_US);
    hki_failure_check(&failure, &tasks, BEGIN_US + DEFER_US + 1);
    expect_broken(HK_PEER_LEFT, 2, "rank 2 (host c, pid 72) has left");
}

static void who_cannot_end_listens_first(void **state)
{
    others.failed = (hki_failure_report){.status = HK_ABORTED, .culprit = 2};
    hki_failure_not_drained(&failure, &tasks, BEGIN_US + 1);
    expect_broken(HK_ABORTED, 2, "aborted by rank 2");
}

/* Another rank misses this one, but in no operation. That says nothing about descriptors. */
static void others_may_lose_this_rank(void **state)
{
    others.failed = (hki_failure_report){.status = HK_PEER_LOST};
    hki_failure_check(&failure, &tasks, BEGIN_US + 1);
    hki_failure_check(&failure, &tasks, BEGIN_US + 1 + SETTLE_US);
    expect_broken(HK_PEER_LOST, 0, "rank 0 (host a, pid 70) ");
}

/* A report that rank 2 does not reach rank 0. */
static hki_failure_report not_reached(void)
{
    const hki_failure_detail c = {.reporter = 2, .lost.presence = HKI_UNREACHABLE};
    hki_failure_report n = {.status = HK_PEER_LOST, .culprit = 0};
    memcpy(n.body, &c, sizeof c);
    return n;
}

#define NOT_REACHED "rank 0 (host a, pid 70) is not reachable from rank 2 (host c, pid 72)"

static hki_loss heard; /* by another communicator of this process */
static void hear(hki_poller *p, const hki_loss *loss) { heard = *loss; }
static bool no_progress(hki_poller *p) { return false; }
static void no_check(hki_poller *p, uint64_t now_us) {}
static void no_free(hki_poller *p) {}

/* Else the others wait there for a rank that they have lost, or take it for one that has left. */
static void who_is_lost_is_so_in_all_its_communicators(void **state)
{
    static const hki_poller_ops listens = {no_progress, no_check, no_progress, hear, no_progress,
                                           no_free,     NULL,     NULL,        NULL};
    hki_poller another = {.ops = &listens};
    hki_poller_add(tasks.engine, &another);
    others.failed = not_reached();
    hki_failure_check(&failure, &tasks, BEGIN_US + 1);
    hki_failure_check(&failure, &tasks, BEGIN_US + 1 + SETTLE_US);
    hki_poller_remove(tasks.engine, &another);
    expect_broken(HK_PEER_LOST, 0, NOT_REACHED "; noticed by rank 2");
    assert_int_equal(heard.lost, 900);
    assert_int_equal(heard.noticed_by, 902);
}

static void who_noticed_a_loss_is_named_in_all_communicators(void **state)
{
    const hki_failure_report n = not_reached();
    hki_failure_learn(&failure, &tasks, &(hki_loss){900, 902, &n});
    expect_broken(HK_PEER_LOST, 0, NOT_REACHED "; noticed by rank 2");
}

static void a_group_with_a_lost_rank_is_broken(void **state)
{
    const hki_failure its = {.report = not_reached()};
    hki_tasks parent = {.routes = &routes};
    hki_failure_inherit(&failure, &tasks, &its, &parent);
    assert_false(hki_is_broken(&tasks));
    hki_advance_health(&parent, HKI_ALL_FAILED);
    hki_failure_inherit(&failure, &tasks, &its, &parent);
    expect_broken(HK_PEER_LOST, 0, NOT_REACHED "; noticed by rank 2");
}

static void who_noticed_a_loss_may_be_no_rank_here(void **state)
{
    const hki_failure_report n = not_reached();
    hki_failure_learn(&failure, &tasks, &(hki_loss){901, 77, &n});
    expect_broken(HK_PEER_LOST, 1,
                  "rank 1 (host b, pid 71) is not reachable; noticed by another communicator");
}

/* Ranks are on hosts of their own. */
static void every_rank_is_watched_by_one_that_waits(void **state)
{
    hki_routes apart = routes;
    apart.remote = &board;
    tasks.routes = &apart;
    for (uint32_t r = 0; r < RANKS; r++)
        peer[r].group = r;
    others.waits_for[1] = 0; /* so it watches rank 2 */
    for (uint64_t k = 1; k < 9; k++)
        hki_failure_check(&failure, &tasks, BEGIN_US + k * LIMIT_US / 10);
    assert_int_equal(others.watched[2], 0);
    others.silent_us[1] = 300000; /* it may compute since */
    hki_failure_check(&failure, &tasks, BEGIN_US + LIMIT_US - 1);
    assert_true(others.watched[2] > 0);
    hki_tasks_fail(&tasks, HK_ABORTED); /* the receive */
    tasks.routes = &routes;
    for (uint32_t r = 0; r < RANKS; r++)
        peer[r].group = 0;
}

static void a_death_concerns_who_waits_for_another(void **state)
{
    others.failed = (hki_failure_report){.status = HK_PEER_LOST, .culprit = 2};
    finish_all_calls();
    expect_intact_at(BEGIN_US + 1);
    tasks.p2p.open = 1;
    hki_failure_check(&failure, &tasks, BEGIN_US + 2);
    hki_failure_check(&failure, &tasks, BEGIN_US + 2 + SETTLE_US);
    expect_broken(HK_PEER_LOST, 2, "noticed by rank 0 in recv #1 f32[10] from rank 1");
}

/* Rank 1 has broken the communicator, so it takes nothing any more that this one sends. */
static void the_report_of_a_death_concerns_everybody(void **state)
{
    const hki_failure_detail c = {.reporter = 1, .lost.presence = HKI_DIED};
    finish_all_calls();
    others.failed = (hki_failure_report){.status = HK_PEER_LOST, .culprit = 2};
    memcpy(others.failed.body, &c, sizeof c);
    hki_failure_check(&failure, &tasks, BEGIN_US + 1);
    expect_broken(HK_PEER_LOST, 2, "rank 2 (host c, pid 72) died; noticed by rank 1");
}

static void others_learn_what_the_first_operation_waits_for(void **state)
{
    hk_request *later = hki_task_new(&tasks, HKI_TASK_RECV);
    later->signature = receive->signature;
    later->peer = 2;
    later->timeout_us = LIMIT_US;
    hki_task_submit(&tasks, later);
    hki_failure_check(&failure, &tasks, BEGIN_US + 1);
    assert_int_equal(atomic_load(&bulletin.activity.waiting_for), 1);
    hki_tasks_fail(&tasks, HK_ABORTED);
}

static void all_enter(uint64_t calls, uint64_t known)
{
    others.known = known;
    tasks.seq = calls;
    for (uint32_t r = 0; r < RANKS; r++)
        others.calls[r] = calls;
}

#define BOTH_CALLS                                                                                 \
    "ranks 0, 2: all_reduce #7 f32[10] sum; rank 1 (host b, pid 71): f64[10] sum. They differ in " \
    "type."

static void the_first_call_that_differs_is_named(void **state)
{
    all_enter(9, 9);
    expect_intact_at(BEGIN_US + 1);
    others.differs = 7;
    hki_failure_check(&failure, &tasks, BEGIN_US + 2);
    expect_broken(HK_MISMATCH, 1, BOTH_CALLS);
}

static void a_third_call_is_named_too(void **state)
{
    all_enter(7, 7);
    others.differs = others.differs_again = 7;
    hki_failure_check(&failure, &tasks, BEGIN_US + 1);
    expect_broken(HK_MISMATCH, 1,
                  "rank 0 (host a, pid 70): all_reduce #7 f32[10] sum; rank 1 (host b, pid 71): "
                  "f64[10] sum; rank 2 (host c, pid 72): i32[10] sum. They differ in type.");
}

/* Who leaves calls nothing more. That is known even to who does not wait for it. */
static void who_leaves_before_a_call_is_named(void **state)
{
    all_enter(7, 7);
    others.leaves = 7;
    hki_failure_check(&failure, &tasks, BEGIN_US + 1);
    expect_broken(HK_PEER_LEFT, 1,
                  "rank 1 (host b, pid 71) has left (destroyed its communicator); ranks 0, 2 still "
                  "need it in all_reduce #7 f32[10] sum");
}

/* Of rank 1 only the call after this one is known. */
static void a_later_call_shows_a_difference(void **state)
{
    all_enter(7, 1);
    others.calls[1] = 8;
    others.differs = 7;
    expect_intact_at(BEGIN_US + 1);
    others.known = 2;
    hki_failure_check(&failure, &tasks, BEGIN_US + 2);
    expect_broken(HK_MISMATCH, 1, BOTH_CALLS);
}

/* Nothing is known of the barrier before it, which all have called. */
static void one_known_call_is_enough(void **state)
{
    all_enter(7, 1);
    others.differs = 7;
    hki_failure_check(&failure, &tasks, BEGIN_US + 1);
    expect_broken(HK_MISMATCH, 1, BOTH_CALLS);
}

static void a_report_waits_for_the_calls_of_all_ranks(void **state)
{
    all_enter(7, 7);
    others.differs = 7;
    others.calls[2] = 6;
    expect_intact_at(BEGIN_US + 1);
    others.calls[2] = 7;
    hki_failure_check(&failure, &tasks, BEGIN_US + 2);
    expect_broken(HK_MISMATCH, 1, BOTH_CALLS);
}

/* A message of rank 2 has come before the news that it has made this call. */
static void counts_differ_only_in_the_same_call(void **state)
{
    const hki_signature call = {.op = HKI_ALL_TO_ALL_V, .dtype = HK_F32};
    const hk_request t = {.kind = HKI_TASK_COLLECTIVE,
                          .seq = 7,
                          .signature = &call,
                          .run = {.sent = 5, .expected = 6}};
    all_enter(7, 7);
    others.calls[2] = 6;
    tasks.fault = (hki_fault){.status = HK_MISMATCH, .culprit = 2, .task = &t};
    expect_intact_at(BEGIN_US + 1);
    others.calls[2] = 7;
    hki_failure_check(&failure, &tasks, BEGIN_US + 2);
    expect_broken(HK_MISMATCH, 2, "rank 2 sends 5 elements to rank 0, which expects 6");
}

static void a_report_does_not_wait_for_long(void **state)
{
    all_enter(7, 7);
    others.differs = 7;
    others.calls[2] = 6;
    expect_intact_at(BEGIN_US + 1);
    hki_failure_check(&failure, &tasks, BEGIN_US + 1000001);
    expect_broken(HK_MISMATCH, 1, "rank 0 (host a, pid 70): all_reduce #7 f32[10] sum; rank 1 (");
}

/* Stores the ranks of `mask`, and ranks from 64 on until there are `count`. */
static void put_set(hki_failure_detail *c, uint32_t which, uint64_t mask, uint32_t count)
{
    hki_rank_set set = {0};
    for (uint32_t r = 0; set.count < count; r++)
        if (r >= 64 || mask >> r & 1) hki_rank_set_add(&set, r);
    hki_failure_put_set(c, which, &set);
}

/* The report of a mismatch in which most ranks call f32[1000] sum and rank 1 calls `odd`. */
static void expect_text(hki_signature odd, uint64_t most, uint32_t most_ranks, const char *text)
{
    char said[HKI_TEXT];
    hki_failure_detail c = {
        .seq = 4,
        .their_seq = 4,
        .mine = {.op = HKI_ALL_REDUCE, .dtype = HK_F32, .count = 1000},
        .theirs = odd,
    };
    put_set(&c, HKI_SET_MINE, most, most_ranks);
    hki_failure_report n = {.status = HK_MISMATCH, .culprit = 1};
    memcpy(n.body, &c, sizeof c);
    hki_failure_text(&n, &routes, said);
    if (!strstr(said, text)) fail_msg("no '%s' in '%s'", text, said);
}

static void a_mismatch_names_what_differs(void **state)
{
    const hki_signature usual = {.op = HKI_ALL_REDUCE, .dtype = HK_F32, .count = 1000};
    hki_signature odd = usual;
    expect_text(odd, 1, 1, "They differ in earlier calls.");
    odd.count = 0;
    expect_text(odd, 1, 1, "71): f32[0] sum. They differ in count.");
    odd.dtype = HK_F64;
    expect_text(odd, 1, 1, "They differ in type and count.");
    odd.redop = HKI_PREMUL_SUM;
    expect_text(odd, 1, 1, "They differ in type, count and reduction.");
    odd = usual;
    odd.tag = 3;
    expect_text(odd, 1, 1, "They differ in tag.");
    odd = usual;
    odd.algorithm = 3;
    expect_text(odd, 1, 1, "They differ in algorithm.");
    odd.op = HKI_BARRIER;
    expect_text(odd, 1, 1, "They differ in operation.");
}

static void all_groups_are_named(void **state)
{
    char said[HKI_TEXT];
    const hki_signature usual = {.op = HKI_ALL_REDUCE, .dtype = HK_F32, .count = 1000};
    hki_failure_detail c = {
        .seq = 4,
        .their_seq = 4,
        .mine = usual,
        .theirs = usual,
        .more_groups = 3,
        .more = {usual, {.op = HKI_BARRIER}, {.op = HKI_UNKNOWN_OP}},
    };
    const uint32_t masks[] = {0x5, 0x2, 0x28, 0x50, 0}, counts[] = {2, 1, 3, 2, 2};
    for (uint32_t k = 0; k < HKI_COUNT(masks); k++)
        put_set(&c, k, masks[k], counts[k]);
    c.theirs.dtype = HK_F64;
    c.more[0].count = 5;
    hki_failure_report n = {.status = HK_MISMATCH, .culprit = 1};
    memcpy(n.body, &c, sizeof c);
    hki_failure_text(&n, &routes, said);
    assert_string_equal(said,
                        "ranks called different operations: ranks 0, 2: all_reduce #4 "
                        "f32[1000] sum; rank 1 (host b, pid 71): f64[1000] sum; ranks 3, 5, "
                        "64: f32[5] sum; ranks 4, 6: barrier #4; ranks 64, 65: "
                        "something else. They differ in operation, type and count. Make every "
                        "rank call the same operations in the same order");
    c.more[1] = c.more[0]; /* an unknown call is no evidence of another operation */
    memcpy(n.body, &c, sizeof c);
    hki_failure_text(&n, &routes, said);
    assert_non_null(strstr(said, "They differ in type and count."));
    hki_routes group = routes;
    group.job_ranks = (uint32_t[]){9, 7, 8};
    c.theirs = (hki_signature){.op = HKI_BROADCAST, .dtype = HK_F32, .count = 1, .root = 2};
    memcpy(n.body, &c, sizeof c);
    hki_failure_text(&n, &group, said);
    assert_non_null(strstr(said, "ranks 8, 9: all_reduce #4 f32[1000] sum; rank 7 (host b, pid 71)"
                                 ": broadcast #4 f32[1] sum root 8;"));
}

static void a_mismatch_names_the_ranks_that_agree(void **state)
{
    const hki_signature odd = {.op = HKI_BARRIER};
    expect_text(odd, 0x1, 1, ": rank 0 (host a, pid 70): all_reduce #4 f32[1000] sum; rank 1 (");
    expect_text(odd, 0x5, 2, ": ranks 0, 2: all_reduce");
    expect_text(odd, 0xdd, 6, ": ranks 0, 2-4, 6, 7: all_reduce");
    expect_text(odd, ~2ull, 99, ": ranks 0, 2-99: all_reduce");
    expect_text(odd, 0x5555555555555555, 32, " 56, 58, 60, 62: all_reduce");
}

static int start_many(void **state)
{
    static hki_peer *all[MANY];
    static hki_routes large;
    for (uint32_t r = 0; r < MANY; r++)
        all[r] = &peer[r % RANKS];
    large = routes;
    large.shape.ranks = MANY;
    large.peers = all;
    return start_with(&large);
}

static void a_loss_lists_ranks_beyond_64(void **state)
{
    for (uint32_t r = 900; r < 908; r++)
        others.presence[r] = HKI_UNREACHABLE;
    failure.silence_us = LIMIT_US;
    assert_int_equal(hki_heartbeat_check(&failure, &tasks, UINT32_MAX, BEGIN_US), 900);
    memcpy(&others.bulletin, &bulletin, sizeof bulletin); /* all ranks see the same */
    hki_failure_break(&failure, &tasks, HK_PEER_LOST, 900, receive, BEGIN_US);
    expect_broken(HK_PEER_LOST, 900, "is not reachable from ranks 0-999;");
    expect_broken(HK_PEER_LOST, 900, "Lost in the same way: ranks 901-907");
}

static void a_mismatch_lists_ranks_beyond_64(void **state)
{
    for (uint32_t r = 0; r < MANY; r++)
        others.calls[r] = 7;
    tasks.seq = others.known = others.differs = 7;
    hki_failure_break(&failure, &tasks, HK_MISMATCH, 1, NULL, BEGIN_US);
    expect_broken(HK_MISMATCH, 1, "ranks 0, 2-400, 402-800, 802-999: all_reduce #7 f32[10] sum; "
                                  "ranks 1, 401, 801: f64[10] sum.");
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test_setup_teardown(a_loss_lists_ranks_beyond_64, start_many, end),
        cmocka_unit_test_setup_teardown(a_mismatch_lists_ranks_beyond_64, start_many, end),
        cmocka_unit_test_setup_teardown(a_time_limit_blames_who_does_not_wait, start, end),
        cmocka_unit_test_setup_teardown(a_circle_of_waiting_blames_who_is_absent, start, end),
        cmocka_unit_test_setup_teardown(a_circle_of_waiting_blames_who_is_silent, start, end),
        cmocka_unit_test_setup_teardown(a_stall_names_who_does_not_wait, start, end),
        cmocka_unit_test_setup_teardown(a_dead_rank_is_noticed_before_the_limit, start, end),
        cmocka_unit_test_setup_teardown(a_short_silence_does_not_explain_a_death, start, end),
        cmocka_unit_test_setup_teardown(a_reported_death_outranks_an_earlier_stop, start, end),
        cmocka_unit_test_setup_teardown(a_reported_death_outranks_an_earlier_outage, start, end),
        cmocka_unit_test_setup_teardown(a_stopped_rank_is_lost, start, end),
        cmocka_unit_test_setup_teardown(a_rank_that_cannot_be_reached_is_lost, start, end),
        cmocka_unit_test_setup_teardown(destroy_waits_for_the_heartbeat_timeout, start, end),
        cmocka_unit_test_setup_teardown(a_rank_that_has_finished_can_be_missed, start, end),
        cmocka_unit_test_setup_teardown(a_later_call_finishes_first, start, end),
        cmocka_unit_test_setup_teardown(a_debugger_may_stop_a_rank, start, end),
        cmocka_unit_test_setup_teardown(the_report_of_another_rank_comes_first, start, end),
        cmocka_unit_test_setup_teardown(a_report_is_deferred_for_a_finished_collective, start, end),
        cmocka_unit_test_setup_teardown(who_cannot_end_listens_first, start, end),
        cmocka_unit_test_setup_teardown(others_may_lose_this_rank, start, end),
        cmocka_unit_test_setup_teardown(who_is_lost_is_so_in_all_its_communicators, start, end),
        cmocka_unit_test_setup_teardown(who_noticed_a_loss_is_named_in_all_communicators, start,
                                        end),
        cmocka_unit_test_setup_teardown(a_group_with_a_lost_rank_is_broken, start, end),
        cmocka_unit_test_setup_teardown(who_noticed_a_loss_may_be_no_rank_here, start, end),
        cmocka_unit_test_setup_teardown(every_rank_is_watched_by_one_that_waits, start, end),
        cmocka_unit_test_setup_teardown(a_death_concerns_who_waits_for_another, start, end),
        cmocka_unit_test_setup_teardown(the_report_of_a_death_concerns_everybody, start, end),
        cmocka_unit_test_setup_teardown(others_learn_what_the_first_operation_waits_for, start,
                                        end),
        cmocka_unit_test_setup_teardown(the_first_call_that_differs_is_named, start, end),
        cmocka_unit_test_setup_teardown(a_third_call_is_named_too, start, end),
        cmocka_unit_test_setup_teardown(who_leaves_before_a_call_is_named, start, end),
        cmocka_unit_test_setup_teardown(a_later_call_shows_a_difference, start, end),
        cmocka_unit_test_setup_teardown(one_known_call_is_enough, start, end),
        cmocka_unit_test_setup_teardown(a_report_waits_for_the_calls_of_all_ranks, start, end),
        cmocka_unit_test_setup_teardown(counts_differ_only_in_the_same_call, start, end),
        cmocka_unit_test_setup_teardown(a_report_does_not_wait_for_long, start, end),
        cmocka_unit_test(a_mismatch_names_what_differs),
        cmocka_unit_test(all_groups_are_named),
        cmocka_unit_test(a_mismatch_names_the_ranks_that_agree),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
