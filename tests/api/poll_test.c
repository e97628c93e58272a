/* SPDX-License-Identifier: Apache-2.0
 * A program that only calls hk_test: what its polls cost, and that they report failures. */
#include "comm/comm.h"
#include "processes.h"

#define POLLS 5000
#define GROUPS 20

/* A poller whose passes are as slow as those of a large job. It counts the main thread's. */
static _Thread_local uint64_t passes, checks;

static bool slow_pass(hki_poller *p)
{
    passes++;
    for (const double end = now() + 100e-6; now() < end;)
        continue;
    return false;
}

static void count_check(hki_poller *p, uint64_t now_us) { checks++; }
static bool never(hki_poller *p) { return false; }
static void ignore_loss(hki_poller *p, const hki_loss *loss) {}
static void nothing(hki_poller *p) {}

static const hki_poller_ops slow_ops = {slow_pass, count_check, never,   ignore_loss, never,
                                        nothing,   NULL,        nothing, NULL};

static long read_calls(void)
{
    long n = 0;
    hki_file_scan("/proc/thread-self/io", "rchar: %*d wchar: %*d syscr: %ld", &n);
    return n;
}

static hk_status poll_until_done(hk_request **request)
{
    hk_status status = HK_OK;
    for (int done = 0; !done;)
        status = hk_test(request, &done);
    return status;
}

static bool polls_are_cheap(hk_comm *comm, hk_request **request, int out)
{
    hki_poller slow = {.ops = &slow_ops};
    hki_engine *e = comm->engine;
    hki_lock_take(&e->lock);
    hki_poller_add(e, &slow);
    hki_lock_give(&e->lock);
    long reads = read_calls();
    for (int k = 0; k < POLLS; k++)
        hk_test(request, &(int){0});
    reads = read_calls() - reads;
    hki_lock_take(&e->lock);
    hki_poller_remove(e, &slow);
    hki_lock_give(&e->lock);
    say(out, "%ld passes, %ld checks, %ld reads", (long)passes, (long)checks, reads);
    return *request && passes < POLLS / 10 && checks < POLLS / 10 && reads < POLLS / 10;
}

static int polls_a_late_message(int rank, int ranks, int out)
{
    hk_comm *comm = join(out);
    hk_request *request = NULL;
    if (rank == 0 && hk_recv(NULL, 0, HK_U8, 1, comm, NULL, &request)) return say_error(out, comm);
    const bool cheap = rank || polls_are_cheap(comm, &request, out);
    if (hk_barrier(comm, NULL, NULL) || (rank && hk_send(NULL, 0, HK_U8, 0, comm, NULL, NULL)) ||
        poll_until_done(&request))
        return say_error(out, comm);
    hk_comm_destroy(comm);
    return cheap ? FINE : FAILED;
}

static int polls_a_dead_peer(int rank, int ranks, int out)
{
    hk_comm *comm = join(out);
    hk_request *request = NULL;
    if (rank == 1 && !hk_recv(NULL, 0, HK_U8, 0, comm, NULL, NULL)) raise(SIGKILL);
    if (hk_barrier(comm, NULL, &request)) return say_error(out, comm);
    hk_send(NULL, 0, HK_U8, 1, comm, NULL, NULL);
    return poll_until_done(&request) == HK_PEER_LOST ? FINE : say_error(out, comm);
}

static int polls_past_a_timeout(int rank, int ranks, int out)
{
    hk_comm *comm = join(out);
    hk_request *request = NULL;
    if (rank == 1) return hk_recv(NULL, 0, HK_U8, 0, comm, NULL, NULL) ? FINE : FAILED;
    if (hk_barrier(comm, NULL, &request) || hk_request_set_timeout(request, 10000))
        return say_error(out, comm);
    return poll_until_done(&request) == HK_TIMEOUT ? FINE : say_error(out, comm);
}

static void idle_polls_skip_passes_and_checks(void **state)
{
    expect_survivors(2, polls_a_late_message, -1, NULL);
}

static int polled_communicators(hki_engine *e)
{
    int n = 0;
    hki_lock_take(&e->lock);
    hki_engine_check(e, hki_now_us());
    for (const hki_poller *p = e->active; p; p = p->next_active)
        n++;
    hki_lock_give(&e->lock);
    return n;
}

static void idle_groups_are_polled_only_after_a_call(void **state)
{
    hk_comm *comm, *groups[GROUPS];
    hk_request *request;
    int sent = 7, received = 0;
    assert_int_equal(hk_comm_create_local(&comm, 1), HK_OK);
    for (size_t i = 0; i < GROUPS; i++)
        assert_int_equal(hk_comm_create_group(comm, &(int){0}, 1, 0, &groups[i]), HK_OK);
    assert_int_equal(polled_communicators(comm->engine), 0);
    assert_int_equal(hk_recv(&received, 1, HK_I32, 0, groups[3], NULL, &request), HK_OK);
    assert_int_equal(polled_communicators(comm->engine), 1);
    assert_int_equal(hk_send(&sent, 1, HK_I32, 0, groups[3], NULL, NULL), HK_OK);
    assert_int_equal(hk_wait(&request), HK_OK);
    assert_int_equal(received, sent);
    assert_int_equal(polled_communicators(comm->engine), 0);
    for (size_t i = 0; i < GROUPS; i++)
        hk_comm_destroy(groups[i]);
    hk_comm_destroy(comm);
}

static void polls_report_failures(void **state)
{
    expect_survivors(2, polls_a_dead_peer, 1, NULL);
    expect_survivors(2, polls_past_a_timeout, 1, NULL);
}

int main(void)
{
    const struct CMUnitTest tests[] = {cmocka_unit_test(idle_polls_skip_passes_and_checks),
                                       cmocka_unit_test(polls_report_failures),
                                       cmocka_unit_test(idle_groups_are_polled_only_after_a_call)};
    return cmocka_run_group_tests(tests, NULL, NULL);
}
