/* SPDX-License-Identifier: Apache-2.0
 * hk_comm_shrink on ranks that are threads: agreement, bad arguments, timeouts and cancellation. */
#include "members.h"

#include <stdatomic.h>

static bool has_error(const char *text) { return strstr(hk_last_error(NULL), text) != NULL; }

static hk_status shrink(member *s, uint64_t step, hk_agreement *agreement)
{
    hk_comm *next = s->comm;
    const hk_status status = hk_comm_shrink(s->comm, step, &next, agreement);
    if (status) return next ? HK_CORRUPT : status;
    hk_comm_destroy(s->comm);
    s->comm = next;
    return HK_OK;
}

static bool sums_to(const member *s, int expected)
{
    int sum = 0;
    return !hk_all_reduce(&s->rank, &sum, 1, HK_I32, HK_SUM, s->comm, NULL, NULL) &&
           sum == expected;
}

static void keep_all(member *s)
{
    for (int round = 0; round < 20; round++) {
        hk_agreement agreement = HK_AGREEMENT_INIT;
        hk_request *pending = NULL;
        hk_comm *next;
        int unused;
        const hk_status posted = hk_recv(&unused, 1, HK_I32, HK_ANY_SOURCE, s->comm, NULL,
                                         &pending);
        OK(s, hk_comm_shrink(s->comm, s->rank < 2 ? 7 : 8, &next, &agreement));
        CHECK(s, (pending ? hk_wait(&pending) : posted) == HK_ABORTED);
        CHECK(s, agreement.least == 7 && agreement.most == 8 && agreement.newest == 2);
        hk_comm *again;
        CHECK(s, hk_comm_shrink(s->comm, 0, &again, NULL) == HK_INVALID && has_error("already"));
        hk_comm_destroy(s->comm);
        s->comm = next;
        CHECK(s, hk_comm_rank(next) == s->rank && sums_to(s, 6));
        pthread_barrier_wait(s->barrier);
    }
}

static void a_working_communicator_keeps_all_ranks(void **state)
{
    with_config(4, keep_all, member_config());
}

static void lose_rank_0(member *s)
{
    CHECK(s, sums_to(s, 6));
    if (s->rank == 0) return;
    CHECK(s, hk_barrier(s->comm, NULL, NULL) == HK_PEER_LEFT);
    int old_ranks[4];
    hk_agreement agreement = HK_AGREEMENT_INIT;
    agreement.old_ranks = old_ranks;
    OK(s, shrink(s, 1, &agreement));
    CHECK(s, hk_comm_ranks(s->comm) == 3 && hk_comm_rank(s->comm) == s->rank - 1);
    CHECK(s, old_ranks[0] == 1 && old_ranks[1] == 2 && old_ranks[2] == 3 && !agreement.newest);
    hk_comm *half;
    OK(s, hk_comm_split(s->comm, s->rank % 2, 0, &half));
    CHECK(s, !hk_barrier(half, NULL, NULL) && !hk_comm_destroy(half) && sums_to(s, 6));
}

static void the_others_continue_when_rank_0_leaves(void **state)
{
    with_config(4, lose_rank_0, member_config());
}

/* The straggler calls only after the others have finished without it. */
static void exclude_straggler(member *s)
{
    if (s->rank == 0) OK(s, hk_comm_set_timeout(s->comm, 300000, HK_FROM_CALL));
    const hk_status status = s->rank < 2 ? shrink(s, 0, NULL) : HK_OK;
    pthread_barrier_wait(s->barrier);
    OK(s, status);
    if (s->rank == 2) CHECK(s, shrink(s, 0, NULL) == HK_NO_QUORUM && has_error("excluded"));
    pthread_barrier_wait(s->barrier);
    if (s->rank == 2) return;
    OK(s, hk_comm_set_timeout(s->comm, 100000000, HK_FROM_CALL));
    CHECK(s, hk_comm_ranks(s->comm) == 2 && sums_to(s, 1));
}

static void stay_alone(member *s)
{
    OK(s, hk_comm_set_timeout(s->comm, 100000, HK_FROM_CALL));
    const hk_status status = s->rank == 0 ? shrink(s, 0, NULL) : HK_OK;
    pthread_barrier_wait(s->barrier);
    if (s->rank == 0) CHECK(s, status == HK_NO_QUORUM && has_error("only 1 of 3 ranks"));
}

static void ranks_that_do_not_call_are_excluded_at_the_timeout(void **state)
{
    with_config(3, exclude_straggler, member_config());
    with_config(3, stay_alone, member_config());
}

static hk_comm *_Atomic waiting;
static bool aborts_at_break;

/* Aborts at the first moment at which another thread can know that the shrink has begun. */
void __real_hki_comm_break(hk_comm *comm);
void __wrap_hki_comm_break(hk_comm *comm);
void __wrap_hki_comm_break(hk_comm *comm)
{
    __real_hki_comm_break(comm);
    if (aborts_at_break && comm == waiting) hk_comm_abort(comm);
}

static void cancel(member *s)
{
    if (s->rank == 1) {
        hk_comm *next;
        waiting = s->comm;
        const hk_status status = hk_comm_shrink(s->comm, 0, &next, NULL);
        pthread_barrier_wait(s->barrier);
        CHECK(s, status == HK_ABORTED && has_error("hk_comm_abort"));
        return;
    }
    const hk_status status = hk_barrier(s->comm, NULL, NULL); /* until rank 1 is in its call */
    if (!aborts_at_break) hk_comm_abort(waiting);
    pthread_barrier_wait(s->barrier);
    waiting = NULL;
    CHECK(s, status == HK_ABORTED);
    OK(s, shrink(s, 0, NULL));
    CHECK(s, hk_comm_ranks(s->comm) == 1);
}

static void abort_cancels_the_call(void **state)
{
    with_config(2, cancel, member_config());
    aborts_at_break = true;
    with_config(2, cancel, member_config());
}

static void pass_bad_arguments(member *s)
{
    hk_comm *next;
    const hk_id none = {{0}};
    CHECK(s, hk_comm_shrink(NULL, 0, &next, NULL) == HK_INVALID && has_error("comm is NULL"));
    CHECK(s, hk_comm_shrink(s->comm, 0, NULL, NULL) == HK_INVALID && has_error("newcomm"));
    CHECK(s, shrink(s, 0, &(hk_agreement){0}) == HK_INVALID && has_error("HK_AGREEMENT_INIT"));
    OK(s, hk_group_start(s->comm));
    CHECK(s, shrink(s, 0, NULL) == HK_INVALID && has_error("hk_group_end"));
    OK(s, hk_group_end(s->comm, NULL));
    CHECK(s, hk_comm_grow(s->comm, 2, &none, -1, &next, NULL) == HK_INVALID && has_error("more"));
    CHECK(s, hk_comm_grow(s->comm, 3, &none, 0, &next, NULL) == HK_INVALID && has_error("-1"));
    CHECK(s, hk_comm_grow(NULL, 3, NULL, 2, &next, NULL) == HK_INVALID && has_error("id is"));
    CHECK(s, hk_comm_grow(NULL, 3, &none, 3, &next, NULL) == HK_INVALID && has_error("rank 3"));
    CHECK(s, hk_comm_grow(s->comm, 5000, &none, -1, &next, NULL) == HK_UNSUPPORTED);
    CHECK(s, hk_comm_grow(s->comm, 3, NULL, -1, &next, NULL) == HK_INVALID && has_error("all"));
    CHECK(s, hk_comm_grow(s->comm, 3, &none, -1, &next, NULL) == HK_INVALID &&
                 has_error("hk_id_create"));
    CHECK(s, hk_comm_grow(s->comm, 3 + s->rank, &none, -1, &next, NULL) == HK_INVALID &&
                 has_error("rank 1 passed another number of ranks"));
    CHECK(s, sums_to(s, 1));
}

static void bad_arguments_break_nothing(void **state)
{
    with_config(2, pass_bad_arguments, member_config());
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(a_working_communicator_keeps_all_ranks),
        cmocka_unit_test(the_others_continue_when_rank_0_leaves),
        cmocka_unit_test(ranks_that_do_not_call_are_excluded_at_the_timeout),
        cmocka_unit_test(abort_cancels_the_call), cmocka_unit_test(bad_arguments_break_nothing)};
    return cmocka_run_group_tests(tests, NULL, NULL);
}
