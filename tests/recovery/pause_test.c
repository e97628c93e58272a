/* SPDX-License-Identifier: Apache-2.0
 * A rank is paused, and resumes while the others shrink. Only one of them has a timeout that is
 * short enough to notice, so they disagree on the paused rank in every run. */
#include "survivor.h"

#include "os/os.h"

enum { NOBODY = -1 };

static _Atomic pid_t *paused_pid;
static struct pause_case {
    int ranks, paused, witness, dead;
    const char *heartbeat_timeout; /* of the witness. NULL: it has a short operation timeout */
} now_running;

static int pause_one(int rank, int ranks, int out)
{
    const struct pause_case *c = &now_running;
    if (rank == c->witness && c->heartbeat_timeout)
        setenv("HOCKET_HEARTBEAT_TIMEOUT", c->heartbeat_timeout, 1);
    hk_comm *comm = join(out);
    int sum;
    if (rank == c->paused) {
        *paused_pid = getpid();
        (void)raise(SIGSTOP);
    } else if (rank == c->witness) {
        if (!c->heartbeat_timeout) hk_comm_set_timeout(comm, 700000, HK_FROM_CALL);
        if (!hk_recv(&sum, 1, HK_I32, c->paused, comm, NULL, NULL)) return FAILED;
        hk_comm_set_timeout(comm, 100000000, HK_FROM_CALL);
        while (!*paused_pid || !hki_process_stopped(*paused_pid))
            usleep(1000);
        kill(*paused_pid, SIGCONT);
    } else if (!hk_recv(&sum, 1, HK_I32, c->witness, comm, NULL, NULL)) {
        return FAILED;
    }
    return rank == c->dead ? ENDED : sum_and_end(comm, rank, out);
}

static void expect_members(struct pause_case c, unsigned members)
{
    world w;
    char said[32];
    now_running = c;
    *paused_pid = 0;
    run_world(&w, c.ranks, pause_one);
    (void)snprintf(said, sizeof said, "ranks %x", members);
    for (int r = 0; r < c.ranks; r++)
        if (members >> r & 1) expect(&w, r, FINE, said);
    if (!(members >> c.paused & 1)) expect(&w, c.paused, ENDED, "have excluded this one");
}

static void a_resumed_coordinator_resigns(void **state)
{
    expect_members((struct pause_case){4, 0, 1, NOBODY, "100ms"}, 0xe);
    expect_members((struct pause_case){3, 0, 2, NOBODY, "100ms"}, 0x6);
    expect_members((struct pause_case){5, 1, 3, 0, "100ms"}, 0x1c);
    setenv("HOCKET_TRANSPORT", test_network(), 1);
    expect_members((struct pause_case){4, 0, 3, NOBODY, "1500ms"}, 0xe);
    unsetenv("HOCKET_TRANSPORT");
}

static void another_resumed_rank_is_excluded(void **state)
{
    expect_members((struct pause_case){4, 1, 3, NOBODY, "100ms"}, 0xd);
    expect_members((struct pause_case){4, 1, 0, NOBODY, "100ms"}, 0xd);
}

static void it_stays_if_the_others_have_no_quorum(void **state)
{
    expect_members((struct pause_case){2, 0, 1, NOBODY, "100ms"}, 0x1);
}

static void after_an_operation_timeout_all_wait_for_the_coordinator(void **state)
{
    expect_members((struct pause_case){3, 0, 1, NOBODY, NULL}, 0x7);
}

int main(void)
{
    paused_pid = map_shared(sizeof *paused_pid);
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(a_resumed_coordinator_resigns),
        cmocka_unit_test(another_resumed_rank_is_excluded),
        cmocka_unit_test(it_stays_if_the_others_have_no_quorum),
        cmocka_unit_test(after_an_operation_timeout_all_wait_for_the_coordinator)};
    return cmocka_run_group_tests(tests, NULL, NULL);
}
