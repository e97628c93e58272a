/* SPDX-License-Identifier: Apache-2.0
 * Ranks that meet again after some of them have ended. The others are children that end at once. */
#include "bootstrap/rendezvous.h"

#include "bootstrap/handshake.h"
#include "test.h"

enum { RANKS = 4, MINE = 3, NOW_US = 5000000, LATER_US = 150000 };

static const hki_rendezvous_address place = {.job = 77, .port = 6000, .ranks = RANKS};
static hki_handshake_hello hellos[RANKS];

static int meet_and_end(void **state)
{
    siginfo_t how;
    for (uint32_t r = 0; r < RANKS; r++) {
        const pid_t pid = r == MINE ? getpid() : fork();
        if (!pid) _exit(0);
        hellos[r] = (hki_handshake_hello){.pid = pid, .pids = 1, .machine = 1};
        if (r != MINE && waitid(P_PID, (id_t)pid, &how, WEXITED | WNOWAIT)) return 1;
    }
    hki_last_meeting_keep(&place, hellos, MINE);
    return 0;
}

static int forget(void **state)
{
    hki_last_meeting_keep(&place, NULL, MINE);
    for (uint32_t r = 0; r < RANKS; r++)
        if (r != MINE) waitpid(hellos[r].pid, NULL, 0);
    return 0;
}

/* Whom this rank names first. */
static uint32_t first_named_at(const hki_rendezvous_address *p, char text[HKI_RENDEZVOUS_TEXT])
{
    uint32_t rank = RANKS;
    hki_absence absence = {0};
    assert_false(hki_absence_lasts(&absence, p, NOW_US, text));
    assert_true(hki_absence_lasts(&absence, p, NOW_US + LATER_US, text));
    assert_int_equal(sscanf(text, "rank %u ", &rank), 1);
    return rank;
}

static uint32_t first_named(char text[HKI_RENDEZVOUS_TEXT]) { return first_named_at(&place, text); }

/* It may be the cause of the other ends. */
static void who_was_lost_is_named_first(void **state)
{
    char text[HKI_RENDEZVOUS_TEXT], other[32];
    for (uint32_t lost = 0; lost < MINE; lost++) {
        hki_last_meeting_lost(hellos[lost].pid);
        assert_int_equal(first_named(text), lost);
        for (uint32_t r = 0; r < MINE; r++) {
            snprintf(other, sizeof other, "rank %u (", r);
            assert_non_null(strstr(text, other));
        }
    }
}

static void a_stranger_was_lost(void **state)
{
    char text[HKI_RENDEZVOUS_TEXT];
    hki_last_meeting_lost(hellos[2].pid);
    hki_last_meeting_lost(getppid());
    assert_int_equal(first_named(text), 2);
}

/* Rank 3 of the first meeting is rank 1 of the next one, and no other is meant. */
static void fewer_meet_again(void **state)
{
    enum { FEWER = 3 };
    char text[HKI_RENDEZVOUS_TEXT];
    const hki_rendezvous_address smaller = {.job = 77, .port = 6000, .ranks = FEWER};
    const hki_handshake_hello before[RANKS] = {hellos[MINE], hellos[0], hellos[2], hellos[1]},
                              after[FEWER] = {hellos[0], hellos[1], hellos[MINE]};
    hki_last_meeting_keep(&place, before, 0);
    hki_last_meeting_keep(&smaller, after, 2);
    hki_last_meeting_lost(hellos[1].pid);
    assert_int_equal(first_named_at(&smaller, text), 1);
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test_setup_teardown(who_was_lost_is_named_first, meet_and_end, forget),
        cmocka_unit_test_setup_teardown(a_stranger_was_lost, meet_and_end, forget),
        cmocka_unit_test_setup_teardown(fewer_meet_again, meet_and_end, forget),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
