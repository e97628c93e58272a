/* SPDX-License-Identifier: Apache-2.0 */
#include "comm/recovery/members.h"

#include "test.h"

#define RANKS 8

static hki_member_report reports[RANKS];
static hki_candidate ranks[RANKS];

/* Ids are spread over the set, and descend so that they differ from rank order. */
static uint32_t id_of(uint32_t rank) { return HKI_MAX_MEMBERS - 1 - 100 * rank; }

static hki_id_set set_of(unsigned mask)
{
    hki_id_set set = {0};
    for (uint32_t r = 0; r < RANKS; r++)
        if (mask >> r & 1) hki_id_set_add(&set, id_of(r));
    return set;
}

static void prepare(unsigned committed, unsigned joining, unsigned reporters)
{
    for (uint32_t r = 0; r < RANKS; r++) {
        reports[r] = (hki_member_report){.committed = set_of(committed),
                                         .joining = set_of(joining),
                                         .trusted = set_of(committed | joining)};
        ranks[r] = (hki_candidate){.id = id_of(r),
                                   .report = reporters >> r & 1 ? &reports[r] : NULL};
    }
}

static hki_proposal propose(void)
{
    hki_proposal p;
    hki_members_propose(ranks, RANKS, &p);
    return p;
}

static void expect_members(unsigned mask)
{
    const hki_proposal p = propose();
    const hki_id_set expected = set_of(mask);
    assert_memory_equal(&p.members, &expected, sizeof expected);
}

static bool continues(unsigned committed, unsigned joining, unsigned side)
{
    prepare(committed, joining, side);
    return side && !propose().lacks_quorum_of;
}

static void exactly_one_side_of_a_partition_continues(void **state)
{
    for (unsigned base = 1; base < 1 << RANKS; base++)
        for (unsigned side = base; side; side = (side - 1) & base)
            assert_true(continues(base, 0, side) != continues(base, 0, base & ~side));
}

static void sides_that_disagree_on_a_grow_never_both_continue(void **state)
{
    for (unsigned all = 3; all < 1 << RANKS; all = 2 * all + 1)
        for (unsigned old = 1; old < all; old = 2 * old + 1)
            for (unsigned side = 1; side < all; side++) {
                if (!continues(old, all, side)) continue;
                assert_false(continues(all, 0, all & ~side));
                assert_false(continues(old, 0, old & ~side));
            }
    assert_true(continues(0x7, 0xf, 0xe));
}

static void a_member_outside_a_grow_removes_the_new_ranks(void **state)
{
    prepare(0x3, 0x1f, 0x1f);
    reports[0].bootstrap = 2;
    reports[1] = (hki_member_report){.bootstrap = 1,
                                     .committed = set_of(0x3),
                                     .trusted = set_of(0x3)};
    expect_members(0x3);
    assert_int_equal(propose().lacks_quorum_of, 0);
    assert_int_equal(propose().bootstrap, 1);
}

static void ranks_that_have_ended_do_not_count(void **state)
{
    prepare(0xf, 0, 0x8);
    ranks[0].ended = ranks[1].ended = true;
    assert_int_equal(propose().lacks_quorum_of, 4);
    ranks[2].ended = true;
    assert_int_equal(propose().lacks_quorum_of, 0);
    prepare(0xf, 0, 0xc);
    ranks[0].ended = true;
    assert_int_equal(propose().lacks_quorum_of, 0);
}

static bool continues_without(unsigned base, unsigned side, unsigned ended)
{
    prepare(base, 0, side);
    for (uint32_t r = 0; r < RANKS; r++)
        ranks[r].ended = ended >> r & 1;
    return side && !propose().lacks_quorum_of;
}

static void sides_that_know_of_other_goodbyes_never_both_continue(void **state)
{
    for (unsigned left = 1; left < 0x3f; left++)
        for (unsigned rest = 0x3f & ~left, side = rest; side; side = (side - 1) & rest)
            for (unsigned known = left; known; known = (known - 1) & left)
                assert_false(continues_without(0x3f, side, known) &&
                             continues_without(0x3f, rest & ~side, left));
}

static void new_ranks_without_the_state_do_not_continue_alone(void **state)
{
    prepare(0x7, 0, 0x6);
    reports[1].stateless = reports[2].stateless = true;
    assert_int_equal(propose().lacks_quorum_of, 3);
    reports[2].stateless = false;
    assert_int_equal(propose().lacks_quorum_of, 0);
}

static void the_newest_epoch_sets_the_quorum(void **state)
{
    prepare(0xff, 0, 0x6);
    assert_int_equal(propose().lacks_quorum_of, 8);
    reports[2].epoch = reports[2].attempt = 3;
    reports[2].committed = set_of(0x7);
    assert_int_equal(propose().lacks_quorum_of, 0);
    assert_int_equal(propose().attempt, 4);
}

static void a_broken_link_costs_one_rank(void **state)
{
    prepare(0x1f, 0, 0x1f);
    hki_id_set_remove(&reports[1].trusted, id_of(3));
    hki_id_set_remove(&reports[3].trusted, id_of(1));
    expect_members(0x17);
    hki_id_set_remove(&reports[2].trusted, id_of(1));
    expect_members(0x1d);
}

static bool resigns(unsigned committed, unsigned joining, unsigned reporters, unsigned accusers)
{
    prepare(committed, joining, reporters);
    for (uint32_t r = 0; r < RANKS; r++)
        ranks[r].accuses = accusers >> r & 1;
    const hki_proposal p = propose();
    return hki_members_must_resign(ranks, RANKS, (uint32_t)__builtin_ctz(reporters), &p);
}

static void an_accused_coordinator_resigns_if_the_others_have_a_quorum(void **state)
{
    assert_true(resigns(0xf, 0, 0x5, 0xa));
    assert_true(resigns(0xf, 0, 0x7, 0x8));
    assert_true(resigns(0x1f, 0, 0x6, 0x18));
    assert_false(resigns(0xf, 0, 0x7, 0));
    assert_false(resigns(0x3, 0, 0x1, 0x2));
    assert_false(resigns(0x7, 0, 0x6, 0x1));
    assert_false(resigns(0x7, 0x1f, 0x3, 0x4));
}

static void steps_are_those_of_the_members(void **state)
{
    prepare(0x1f, 0, 0x1f);
    const uint64_t steps[] = {7, 9, 8, 8, 1};
    for (uint32_t r = 0; r < HKI_COUNT(steps); r++)
        reports[r].step = steps[r];
    reports[0].trusted = set_of(0xd);
    hki_proposal p = propose();
    assert_int_equal(p.least, 7);
    assert_int_equal(p.most, 8);
    assert_int_equal(p.newest, id_of(2));
    assert_true(hki_proposal_valid(&p, &reports[0]));
    assert_false(hki_proposal_valid(&p, &reports[1]));
    hki_id_set_add(&p.members, id_of(4));
    assert_false(hki_proposal_valid(&p, &reports[0]));
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(exactly_one_side_of_a_partition_continues),
        cmocka_unit_test(sides_that_disagree_on_a_grow_never_both_continue),
        cmocka_unit_test(a_member_outside_a_grow_removes_the_new_ranks),
        cmocka_unit_test(ranks_that_have_ended_do_not_count),
        cmocka_unit_test(sides_that_know_of_other_goodbyes_never_both_continue),
        cmocka_unit_test(new_ranks_without_the_state_do_not_continue_alone),
        cmocka_unit_test(the_newest_epoch_sets_the_quorum),
        cmocka_unit_test(a_broken_link_costs_one_rank),
        cmocka_unit_test(an_accused_coordinator_resigns_if_the_others_have_a_quorum),
        cmocka_unit_test(steps_are_those_of_the_members)};
    return cmocka_run_group_tests(tests, NULL, NULL);
}
