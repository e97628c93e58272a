/* SPDX-License-Identifier: Apache-2.0
 * hk_comm_grow and hk_comm_shrink on processes. A failed allocation stops a rank at each point of
 * both protocols in turn. */
#include "survivor.h"

#include "base/base.h"
#include "comm/recovery/membership.h"

enum { MEMBERS = 3, RANKS = 4 };

static struct {
    hk_id id;
    _Atomic bool has_id, may_abort, has_report;
    _Atomic int returned; /* members */
} * shared;
static int victim;
static bool bootstraps; /* the new rank */
static uint64_t failing_allocation;

static hk_config short_bootstrap(void)
{
    hk_config config = HK_CONFIG_INIT;
    config.init_timeout_us = 500000;
    return config;
}

/* The last process of the job is the new rank, and gets NULL. */
static hk_comm *create_among(int members, int rank, const hk_config *config, int out)
{
    hk_comm *comm = NULL;
    set("HOCKET_RANKS", members);
    if (rank < members && hk_comm_create_env(&comm, config)) _exit(say_error(out, NULL));
    if (rank == 0 && hk_id_create(&shared->id)) _exit(say_error(out, NULL));
    if (rank == 0) shared->has_id = true;
    while (!shared->has_id)
        usleep(1000);
    return comm;
}

static hk_comm *create(int rank, const hk_config *config, int out)
{
    return create_among(MEMBERS, rank, config, out);
}

static hk_status grow(hk_comm **comm, const hk_config *config)
{
    hk_comm *next;
    const hk_id *id = hk_comm_rank(*comm) > 0 ? NULL : &shared->id;
    const hk_status status = hk_comm_grow(*comm, RANKS, id, *comm ? -1 : MEMBERS, &next, config);
    if (status) return status;
    hk_comm_destroy(*comm);
    *comm = next;
    return HK_OK;
}

static int inherit_settings(int rank, int ranks, int out)
{
    hk_config config = HK_CONFIG_INIT;
    config.determinism = "strict";
    config.eager_limit = 4096;
    hk_comm *comm = create(rank, &config, out);
    if (grow(&comm, comm ? NULL : &config)) return say_error(out, NULL);
    return hk_comm_rank(comm) == rank ? sum_and_end(comm, rank, out) : FAILED;
}

static int differ_in_settings(int rank, int ranks, int out)
{
    hk_config config = HK_CONFIG_INIT;
    config.determinism = "strict";
    hk_comm *comm = create(rank, &config, out);
    if (grow(&comm, NULL) != HK_BOOT || !strstr(hk_last_error(NULL), "rank 3"))
        return say_error(out, NULL);
    return comm ? sum_and_end(comm, rank, out) : ENDED;
}

static int never_arrive(int rank, int ranks, int out)
{
    const hk_config config = short_bootstrap();
    hk_comm *comm = create(rank, NULL, out);
    if (!comm) return ENDED;
    return grow(&comm, &config) == HK_BOOT ? sum_and_end(comm, rank, out) : say_error(out, NULL);
}

static void run(world *w, int ranks, body program)
{
    shared->has_id = shared->may_abort = shared->has_report = false;
    shared->returned = 0;
    run_world(w, ranks, program);
}

static void members_keep_their_ranks_and_settings(void **state)
{
    world w;
    run(&w, RANKS, inherit_settings);
    expect_all(&w, FINE, "ranks f");
}

static void a_new_rank_that_fails_harms_nobody(void **state)
{
    world w;
    run(&w, RANKS, differ_in_settings);
    expect_others(&w, MEMBERS, FINE, "ranks 7");
    expect(&w, MEMBERS, ENDED, NULL);
    run(&w, RANKS, never_arrive);
    expect_others(&w, MEMBERS, FINE, "ranks 7");
}

static void wait_for_returns(int count)
{
    while (shared->returned < count)
        usleep(1000);
}

static void *abort_when_ready(void *comm)
{
    while (!shared->may_abort)
        usleep(1000);
    usleep(50000); /* most often, the members are then waiting for the new rank */
    hk_comm_abort(comm);
    return NULL;
}

/* The new rank never comes, or stalls after its bootstrap. Only the abort can end the wait. */
static int cancel_grow(int rank, int ranks, int out)
{
    hk_config config = HK_CONFIG_INIT;
    config.timeout_us = config.init_timeout_us = 3600000000;
    hk_comm *comm = create(rank, &config, out);
    if (!comm) {
        if (bootstraps && hk_comm_create(&comm, RANKS, rank, &shared->id, &config))
            return say_error(out, NULL);
        shared->may_abort = true;
        wait_for_returns(MEMBERS);
        return ENDED;
    }
    const bool aborts = rank == victim;
    pthread_t thread;
    if (aborts && pthread_create(&thread, NULL, abort_when_ready, comm)) return FAILED;
    const hk_status status = grow(&comm, NULL);
    if (aborts) pthread_join(thread, NULL);
    shared->returned++;
    if (aborts ? status != HK_ABORTED : !hk_breaks(status)) return say_error(out, NULL);
    return sum_and_end(comm, rank, out);
}

static void abort_cancels_the_call_on_all_members(void **state)
{
    for (int i = 0; i < 4; i++) {
        world w;
        setenv("HOCKET_TRANSPORT", i < 2 ? "auto" : test_network(), 1);
        bootstraps = i % 2;
        victim = i % MEMBERS;
        run(&w, RANKS, cancel_grow);
        unsetenv("HOCKET_TRANSPORT");
        expect_others(&w, MEMBERS, FINE, "ranks 7");
    }
}

static int fail_allocation(int rank, hk_comm *comm, hk_status (*call)(hk_comm **), int out)
{
    if (rank == victim) hki_alloc_fail_at(failing_allocation);
    const hk_status status = call(&comm);
    hki_alloc_fail_at(0);
    if (rank == victim && status) return ENDED;
    return comm ? sum_and_end(comm, rank, out) : ENDED;
}

static hk_status shrink(hk_comm **comm)
{
    hk_comm *next;
    const hk_status status = hk_comm_shrink(*comm, 0, &next, NULL);
    if (status) return status;
    hk_comm_destroy(*comm);
    *comm = next;
    return HK_OK;
}

static int fail_in_shrink(int rank, int ranks, int out)
{
    return fail_allocation(rank, create(rank, NULL, out), shrink, out);
}

static hk_status grow_briefly(hk_comm **comm)
{
    const hk_config config = short_bootstrap();
    return grow(comm, &config);
}

static int fail_in_grow(int rank, int ranks, int out)
{
    return fail_allocation(rank, create(rank, NULL, out), grow_briefly, out);
}

/* All members but the victim must end in one communicator. Tries a sample, or with an argument each
 * allocation, until the victim has been unharmed for a while. */
static uint64_t stride = 9;

static void fail_each_allocation(int ranks, body program)
{
    unsigned harmed = 0;
    for (uint64_t unharmed = 0, n = 1; unharmed < 25; n += stride) {
        world w;
        failing_allocation = n;
        run(&w, ranks, program);
        int mask = 0;
        for (int r = 0; r < ranks; r++)
            mask |= (w.code[r] == FINE) << r;
        char said[32];
        (void)snprintf(said, sizeof said, "ranks %x", mask);
        for (int r = 0; r < ranks; r++) {
            const bool must_survive = mask >> r & 1 || (r != victim && r < MEMBERS);
            expect(&w, r, must_survive ? FINE : ENDED, must_survive ? said : NULL);
        }
        harmed += w.code[victim] != FINE;
        unharmed = w.code[victim] == FINE ? unharmed + stride : 0;
    }
    assert_true(harmed > 0);
}

static void a_rank_may_fail_at_any_point(void **state)
{
    for (int tcp = 0; tcp < 2; tcp++) {
        setenv("HOCKET_TRANSPORT", tcp ? test_network() : "auto", 1);
        for (victim = 0; victim < RANKS; victim++) {
            if (stride > 1 && victim != 2 * tcp) continue;
            if (victim < MEMBERS) fail_each_allocation(MEMBERS, fail_in_shrink);
            fail_each_allocation(RANKS, fail_in_grow);
        }
        unsetenv("HOCKET_TRANSPORT");
    }
}

static int leave_new_rank_alone(int rank, int ranks, int out)
{
    hk_comm *comm = create(rank, NULL, out);
    if (grow(&comm, NULL)) return say_error(out, NULL);
    return rank < MEMBERS ? ENDED : sum_and_end(comm, rank, out);
}

static void a_new_rank_does_not_continue_without_the_state(void **state)
{
    world w;
    run(&w, RANKS, leave_new_rank_alone);
    expect(&w, MEMBERS, ENDED, "none has the state");
}

/* Runs on the coordinator, until it has rank 1's report and waits for rank 2's. */
static void *watch_reports(void *membership)
{
    hki_membership *m = membership;
    while (!shared->has_report) {
        usleep(1000);
        hki_lock_take(&m->engine->lock);
        shared->has_report = m->member[2].recv && !m->member[1].recv;
        hki_lock_give(&m->engine->lock);
    }
    return NULL;
}

static void *abort_after_report(void *comm)
{
    while (!shared->has_report)
        usleep(1000);
    hk_comm_abort(comm);
    return NULL;
}

/* Puts two members and a new rank where a grow leaves them if only rank 0 passes its first barrier.
 * Rank 1 reports that the grow has failed, and leaves before the proposal. */
static int leave_after_reporting_a_failed_grow(int rank, int ranks, int out)
{
    hk_comm *comm = create_among(2, rank, NULL, out), *next;
    if (hk_comm_grow(comm, ranks, &shared->id, comm ? -1 : rank, &next, NULL))
        return say_error(out, NULL);
    shared->returned++;
    wait_for_returns(ranks);
    if (!comm) {
        wait_for_returns(ranks + 1);
        hki_pair_exclude_from(next->membership, 0);
        return ENDED;
    }
    pthread_t thread;
    if (rank == 0) {
        hki_lock_take(&next->engine->lock);
        hki_membership_free(next->membership);
        next->membership = hki_membership_new(next, comm->membership);
        hki_lock_give(&next->engine->lock);
        if (pthread_create(&thread, NULL, watch_reports, next->membership)) return FAILED;
        const hk_status status = shrink(&next);
        pthread_join(thread, NULL);
        return status ? say_error(out, NULL) : sum_and_end(next, rank, out);
    }
    hki_pair_exclude(next->membership, 2);
    comm->replaced = comm->recovered = false;
    if (pthread_create(&thread, NULL, abort_after_report, comm)) return FAILED;
    const hk_status status = shrink(&comm);
    pthread_join(thread, NULL);
    shared->returned++;
    return status == HK_ABORTED ? ENDED : say_error(out, NULL);
}

static void a_failed_grow_needs_no_quorum_in_later_rounds(void **state)
{
    for (int tcp = 0; tcp < 2; tcp++) {
        world w;
        setenv("HOCKET_TRANSPORT", tcp ? test_network() : "auto", 1);
        run(&w, 3, leave_after_reporting_a_failed_grow);
        unsetenv("HOCKET_TRANSPORT");
        expect(&w, 0, FINE, "ranks 1");
        expect_others(&w, 0, ENDED, NULL);
    }
}

static int fail_as_rank_0(int rank, int ranks, int out)
{
    hk_comm *comm = join(out);
    if (rank) return sum_and_end(comm, rank, out);
    hk_fail("a bad batch");
    usleep(300000); /* as an interpreter that takes time to end */
    return ENDED;
}

static void one_of_two_ranks_on_a_host_continues_alone(void **state)
{
    world w;
    run_world(&w, 2, fail_as_rank_0);
    expect(&w, 1, FINE, "ranks 2");
}

int main(int argc, char **argv)
{
    if (argc > 1) stride = 1;
    shared = map_shared(sizeof *shared);
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(members_keep_their_ranks_and_settings),
        cmocka_unit_test(a_new_rank_that_fails_harms_nobody),
        cmocka_unit_test(abort_cancels_the_call_on_all_members),
        cmocka_unit_test(a_new_rank_does_not_continue_without_the_state),
        cmocka_unit_test(a_failed_grow_needs_no_quorum_in_later_rounds),
        cmocka_unit_test(one_of_two_ranks_on_a_host_continues_alone),
        cmocka_unit_test(a_rank_may_fail_at_any_point)};
    return cmocka_run_group_tests(tests, NULL, NULL);
}
