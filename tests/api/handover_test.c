/* SPDX-License-Identifier: Apache-2.0
 * The progress thread takes over requests that their caller abandons, although that caller has
 * waited promptly for all earlier ones. Ranks are threads. */
#include "members.h"

#include <hocket/hocket.h>

enum { ROUNDS = INSTRUMENTED ? 50 : 200, MAX_REQUESTS = 5 };
enum {
    TINY = 4,
    SMALL = 16 << 10,
    LARGE = 2 * SMALL
}; /* elements; a handover is small to 64 KiB */

typedef enum request_kind { SENDS, RECEIVE, GROUP } request_kind;

static request_kind kind;
static size_t count;
static int requests;
static float buffers[2][LARGE];

/* Issues rank 0's requests. None can finish without its progress if rank 1 calls later: the last
 * send is a rendezvous, and a receive from any rank cannot be granted in advance. */
static hk_status issue(member *m, hk_request **request)
{
    float *data = buffers[0];
    hk_status status = HK_OK;
    for (int i = 0; kind == SENDS && i < requests && !status; i++)
        status = hk_send(data, count, HK_F32, 1, m->comm, NULL, &request[i]);
    if (kind == SENDS) return status;
    if (kind == RECEIVE) return hk_recv(data, count, HK_F32, HK_ANY_SOURCE, m->comm, NULL, request);
    status = hk_group_start(m->comm);
    if (!status) status = hk_recv(data, count, HK_F32, HK_ANY_SOURCE, m->comm, NULL, NULL);
    if (!status) status = hk_send(data, count, HK_F32, 1, m->comm, NULL, NULL);
    return status ? status : hk_group_end(m->comm, request);
}

/* Makes rank 1's matching calls, which block. */
static hk_status answer(member *m)
{
    float *data = buffers[1];
    hk_status status = kind == SENDS ? HK_OK : hk_send(data, count, HK_F32, 0, m->comm, NULL, NULL);
    if (kind == GROUP) data[count - 1] = -1;
    for (int i = 0; kind != RECEIVE && i < requests && !status; i++)
        status = hk_recv(data, count, HK_F32, 0, m->comm, NULL, NULL);
    return status;
}

static hk_status issue_and_wait(member *m)
{
    hk_request *request[MAX_REQUESTS] = {0};
    const hk_status status = issue(m, request);
    return status ? status : hk_wait_all(request, (size_t)requests);
}

/* A rank that fails goes on, so that the other does not hang in the test's barrier. */
static void abandon_once(member *m, int round)
{
    hk_request *request[MAX_REQUESTS] = {0};
    hk_status status = HK_OK;
    /* Each failed prediction doubles the prompt waits that make handovers lazy again. */
    const int prompt = round % 25 == 24 ? 300 : 1 + round % 11;
    for (int i = 0; i < prompt && !status; i++)
        status = m->rank ? answer(m) : issue_and_wait(m);
    /* The pauses cover the thread's change from polling to sleeping. */
    if (!m->rank && round % 2) usleep(round * 7);
    float *last = &buffers[m->rank][count - 1];
    *last = (kind == SENDS) == (m->rank == 0) ? (float)round : -1;
    if (!m->rank && !status) status = issue(m, request);
    pthread_barrier_wait(m->barrier);
    if (m->rank && !status) status = answer(m);
    pthread_barrier_wait(m->barrier);
    CHECK(m, status == HK_OK && hk_wait_all(request, (size_t)requests) == HK_OK);
    CHECK(m, *last == (float)round);
}

static void abandon_body(member *m)
{
    const sample_range range = sample_of(ROUNDS, 25); /* one of them has the long streak */
    for (int round = (int)range.first; round < (int)range.end; round++)
        abandon_once(m, round);
}

static void abandon(const char *transport, request_kind which, size_t elements, int n)
{
    kind = which;
    count = elements;
    requests = n;
    with_transport(2, transport, abandon_body);
}

static void abandon_on_both(request_kind which, size_t elements)
{
    abandon("auto", which, elements, 1);
    abandon(test_network(), which, elements, 1);
}

/* Over TCP every small send is eager until 256 KiB of them are unmatched. */
static void an_abandoned_request_completes(void **state)
{
    abandon("auto", SENDS, SMALL, 1);
    abandon(test_network(), SENDS, SMALL, MAX_REQUESTS);
}

static void an_abandoned_large_send_completes(void **state) { abandon_on_both(SENDS, LARGE); }

static void an_abandoned_receive_completes(void **state)
{
    abandon_on_both(RECEIVE, TINY);
    abandon_on_both(RECEIVE, LARGE);
}

static void an_abandoned_group_completes(void **state)
{
    abandon_on_both(GROUP, TINY);
    abandon_on_both(GROUP, LARGE);
}

int main(int argc, char **argv)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(an_abandoned_request_completes),
        cmocka_unit_test(an_abandoned_large_send_completes),
        cmocka_unit_test(an_abandoned_receive_completes),
        cmocka_unit_test(an_abandoned_group_completes),
    };
    if (argc > 1) cmocka_set_test_filter(argv[1]);
    return cmocka_run_group_tests(tests, NULL, NULL);
}
