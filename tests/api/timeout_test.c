/* SPDX-License-Identifier: Apache-2.0
 * hk_comm_set_timeout and hk_request_set_timeout. Ranks are threads. */
#include "members.h"

#include <hocket/hocket.h>

#define SHORT_US 200000

static hk_options with_timeout(uint64_t timeout_us)
{
    hk_options options = HK_OPTIONS_INIT;
    options.timeout_us = timeout_us;
    return options;
}

static void derived_body(member *m)
{
    hk_comm *derived = NULL;
    /* Creating the group must not time out, even on a busy machine. */
    OK(m, hk_comm_set_timeout(m->comm, m->rank ? UINT64_MAX : 5 * SHORT_US, HK_FROM_CALL));
    OK(m, hk_comm_create_group(m->comm, (const int[]){0, 1}, 2, 0, &derived));
    const hk_status inherited = m->rank ? HK_TIMEOUT : hk_barrier(derived, NULL, NULL);
    const hk_status own = m->rank ? HK_TIMEOUT : hk_barrier(m->comm, NULL, NULL);
    pthread_barrier_wait(m->barrier);
    hk_comm_destroy(derived);
    CHECK(m, inherited == HK_TIMEOUT && own == HK_TIMEOUT);
}

static void applies_to_later_operations(void **state) { with_transport(2, "auto", derived_body); }

static void repeated_body(member *m)
{
    float x = 0;
    for (int i = 0; i < 8; i++)
        OK(m, hk_all_reduce(&x, &x, 1, HK_F32, HK_SUM, m->comm, NULL, NULL));
    pthread_barrier_wait(m->barrier);
    hk_comm_set_timeout(m->comm, SHORT_US, HK_FROM_CALL);
    if (!m->rank) hk_all_reduce(&x, &x, 1, HK_F32, HK_SUM, m->comm, NULL, NULL);
    pthread_barrier_wait(m->barrier);
    const char *waited = m->rank ? NULL : strstr(hk_last_error(m->comm), "has waited ");
    CHECK(m, m->rank || (waited && strtod(waited + strlen("has waited "), NULL) < 50));
}

/* The communicator starts with a timeout of 100 s. */
static void applies_to_the_fast_path(void **state) { with_transport(2, "auto", repeated_body); }

/* Rank 0 queues a collective with a short timeout behind several without one. Returns its status
 * after three times that timeout, during which rank 1 calls nothing. */
static hk_status queue_behind_others(member *m, hk_timeout_from from)
{
    enum { EARLIER = 4 };
    const hk_options unlimited = with_timeout(UINT64_MAX), limited = with_timeout(SHORT_US);
    hk_request *requests[EARLIER + 1] = {NULL};
    float values[EARLIER + 1] = {0};
    hk_comm_set_timeout(m->comm, UINT64_MAX, from);
    if (m->rank) pthread_barrier_wait(m->barrier);
    for (int i = 0; i <= EARLIER; i++)
        hk_all_reduce(&values[i], &values[i], 1, HK_F32, HK_SUM, m->comm,
                      i == EARLIER && !m->rank ? &limited : &unlimited, &requests[i]);
    const hk_status status = m->rank ? HK_OK : hk_wait_for(&requests[EARLIER], 3 * SHORT_US);
    hk_request_set_timeout(requests[EARLIER], UINT64_MAX);
    if (!m->rank) pthread_barrier_wait(m->barrier);
    const hk_status rest = hk_wait_all(requests, EARLIER + 1);
    return status == HK_WAIT_EXPIRED ? rest : status;
}

static void from_call_body(member *m)
{
    CHECK(m, queue_behind_others(m, HK_FROM_CALL) == (m->rank ? HK_OK : HK_TIMEOUT));
}

static void from_start_body(member *m)
{
    OK(m, queue_behind_others(m, HK_FROM_START));
    OK(m, hk_barrier(m->comm, NULL, NULL));
    const hk_options limited = with_timeout(SHORT_US);
    const hk_status running = m->rank ? HK_TIMEOUT : hk_barrier(m->comm, &limited, NULL);
    pthread_barrier_wait(m->barrier);
    CHECK(m, running == HK_TIMEOUT);
}

static void queued_time_counts_by_default(void **state)
{
    with_transport(2, "auto", from_call_body);
}

static void queued_time_can_be_excluded(void **state)
{
    with_transport(2, "auto", from_start_body);
    with_transport(2, test_network(), from_start_body);
}

static void restart_body(member *m)
{
    const hk_options unlimited = with_timeout(UINT64_MAX);
    hk_request *request = NULL;
    hk_status before = HK_WAIT_EXPIRED, after = HK_TIMEOUT;
    float value;
    if (!m->rank) {
        hk_group_start(m->comm);
        hk_recv(&value, 1, HK_F32, 1, m->comm, &unlimited, NULL);
        hk_group_end(m->comm, &request);
        before = hk_wait_for(&request, SHORT_US);
        hk_request_set_timeout(request, SHORT_US);
        after = hk_wait(&request);
    }
    pthread_barrier_wait(m->barrier);
    CHECK(m, before == HK_WAIT_EXPIRED && after == HK_TIMEOUT);
}

static void request_timeout_reaches_a_group(void **state)
{
    with_transport(2, "auto", restart_body);
}

static void arguments_body(member *m)
{
    CHECK(m, hk_comm_set_timeout(NULL, 1, HK_FROM_CALL) == HK_INVALID);
    CHECK(m, hk_comm_set_timeout(m->comm, 0, HK_FROM_CALL) == HK_INVALID);
    CHECK(m, strstr(hk_last_error(m->comm), "use UINT64_MAX"));
    CHECK(m, hk_comm_set_timeout(m->comm, 1, (hk_timeout_from)7) == HK_INVALID);
    OK(m, hk_request_set_timeout(NULL, 1));
    hk_request *request = NULL;
    OK(m, hk_barrier(m->comm, NULL, &request));
    CHECK(m, hk_request_set_timeout(request, 0) == HK_INVALID);
    OK(m, hk_wait(&request));
}

static void bad_arguments(void **state) { with_transport(1, "auto", arguments_body); }

int main(void)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(applies_to_later_operations),
        cmocka_unit_test(applies_to_the_fast_path),
        cmocka_unit_test(queued_time_counts_by_default),
        cmocka_unit_test(queued_time_can_be_excluded),
        cmocka_unit_test(request_timeout_reaches_a_group),
        cmocka_unit_test(bad_arguments),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
