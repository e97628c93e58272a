/* SPDX-License-Identifier: Apache-2.0
 * A rank that has agreed on the rates may end while others still finish that agreement. Its probe
 * must then close in order: an abort would leave them with the old plans. */
#include "test.h"

#define hki_link_share mock_share
#define hki_comm_destroy mock_destroy
#include "comm/link_update_probe.c" /* NOLINT(bugprone-suspicious-include): for the mocks */
#undef hki_comm_destroy

hk_status hki_comm_destroy(hk_comm *);

static const hki_link_update *update;
static _Atomic hk_status probe_status;

bool mock_share(hk_comm *comm, hki_link_facts own, hki_link_facts *of_host)
{
    *of_host = (hki_link_facts){100, 1};
    return true;
}

/* The probe's thread gets no CPU until the program has ended the communicator. */
hk_status mock_destroy(hk_comm *probe)
{
    for (bool is_cancelled = false; !is_cancelled; hki_sleep_us(-1, 1000)) {
        hki_lock_take(&probe->engine->lock);
        is_cancelled = update && update->is_cancelled;
        hki_comm_check(probe, hki_now_us());
        probe_status = hki_comm_status(probe);
        hki_lock_give(&probe->engine->lock);
    }
    return hki_comm_destroy(probe);
}

static hk_comm *create_agreed(void)
{
    hk_comm *comm;
    assert_int_equal(hk_comm_create_local(&comm, 1), HK_OK);
    update = NULL;
    probe_status = HK_INVALID;
    comm->peer_block->may_probe = true;
    hki_link_update_now(comm, MIN_TIMEOUT_US, true);
    hki_lock_take(&comm->engine->lock);
    update = comm->link_update;
    const uint32_t rate = comm->routes.peers[0]->link;
    hki_lock_give(&comm->engine->lock);
    assert_int_equal(rate, 100);
    return comm;
}

static void a_destroy_does_not_abort_an_agreement(void **state)
{
    assert_int_equal(hk_comm_destroy(create_agreed()), HK_OK);
    assert_int_equal(probe_status, HK_OK);
}

static void a_leave_delivers_an_agreement(void **state)
{
    hk_comm *comm = create_agreed();
    hk_comm_leave(comm);
    hki_lock_take(&comm->engine->lock);
    const bool has_probe = comm->engine->pollers->next != NULL;
    hki_lock_give(&comm->engine->lock);
    hk_comm_destroy(comm);
    assert_false(has_probe);
    assert_int_equal(probe_status, HK_OK);
}

static void an_abort_ends_the_probe_too(void **state)
{
    hk_comm *comm = create_agreed();
    hki_lock_take(&comm->engine->lock);
    hki_comm_break(comm);
    hki_lock_give(&comm->engine->lock);
    assert_int_equal(hk_comm_destroy(comm), HK_ABORTED);
    assert_int_equal(probe_status, HK_ABORTED);
}

static void one_group_of_a_process_probes_at_a_time(void **state)
{
    hk_comm *comm;
    assert_int_equal(hk_comm_create_local(&comm, 1), HK_OK);
    hki_link_update first = {.comm = comm, .probe = comm}, second = first;
    assert_int_equal(vote(&first), VOTE_PROBE);
    assert_int_equal(vote(&second), VOTE_WAIT);
    assert_int_equal(vote(&second), VOTE_WAIT);
    first.has_short_timeout = true;
    assert_int_equal(vote(&first), VOTE_SKIP);
    assert_int_equal(vote(&second), VOTE_PROBE);
    assert_int_equal(hk_comm_destroy(comm), HK_OK);
}

int main(void)
{
    const struct CMUnitTest tests[] = {cmocka_unit_test(a_destroy_does_not_abort_an_agreement),
                                       cmocka_unit_test(a_leave_delivers_an_agreement),
                                       cmocka_unit_test(an_abort_ends_the_probe_too),
                                       cmocka_unit_test(one_group_of_a_process_probes_at_a_time)};
    return cmocka_run_group_tests(tests, NULL, NULL);
}
