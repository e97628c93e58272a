/* SPDX-License-Identifier: Apache-2.0
 * The progress thread takes over a small request that its caller abandons, although that caller has
 * waited promptly for all earlier ones. Ranks are threads. */
#include "members.h"

#include <hocket/hocket.h>

enum { ROUNDS = 200, COUNT = 256 };

static hk_status send_and_wait(member *m, const float *data)
{
    hk_request *request = NULL;
    const hk_status status = hk_send(data, COUNT, HK_F32, 1, m->comm, NULL, &request);
    return status ? status : hk_wait(&request);
}

/* A message of this size moves only after its receive has answered, so the sender must progress. */
static void abandon_body(member *m)
{
    float data[COUNT] = {0};
    for (int round = 0; round < ROUNDS; round++) {
        for (int i = 0; i < 1 + round % 7; i++)
            OK(m, m->rank ? hk_recv(data, COUNT, HK_F32, 0, m->comm, NULL, NULL)
                          : send_and_wait(m, data));
        /* The pauses cover the thread's change from polling to sleeping. */
        if (!m->rank) usleep(round * 7);
        data[0] = m->rank ? -1 : (float)round;
        hk_request *request = NULL;
        const hk_status status = m->rank ? hk_recv(data, COUNT, HK_F32, 0, m->comm, NULL, NULL)
                                         : hk_send(data, COUNT, HK_F32, 1, m->comm, NULL, &request);
        pthread_barrier_wait(m->barrier);
        CHECK(m, status == HK_OK && hk_wait(&request) == HK_OK && data[0] == (float)round);
    }
}

static void an_abandoned_request_completes(void **state)
{
    with_transport(2, "auto", abandon_body);
    with_transport(2, "tcp", abandon_body);
}

int main(void)
{
    const struct CMUnitTest tests[] = {cmocka_unit_test(an_abandoned_request_completes)};
    return cmocka_run_group_tests(tests, NULL, NULL);
}
