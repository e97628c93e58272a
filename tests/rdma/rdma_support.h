/* SPDX-License-Identifier: Apache-2.0
 * Helpers for tests of the RDMA transport whose ranks are threads. */
#ifndef TEST_RDMA_SUPPORT_H
#define TEST_RDMA_SUPPORT_H

#include "members.h"

#include "comm/comm.h"
#include "net/ib/ib.h"

static inline hki_ib_comm *transport_of(const hk_comm *comm)
{
    return comm->routes.remote->context;
}

static inline hk_status create_pair(hk_comm *comms[2])
{
    hk_config config = member_config();
    config.transport = "ib";
    return hk_comm_create_local_config(comms, 2, &config);
}

/* Sums `count` distinct values in `data`, and returns whether the call and all of them are right.
 */
static inline bool sums_correctly(const member *s, int32_t *data, size_t count, int salt)
{
    for (size_t i = 0; i < count; i++)
        data[i] = (int32_t)i + salt * s->rank;
    if (hk_all_reduce(data, data, count, HK_I32, HK_SUM, s->comm, NULL, NULL)) return false;
    for (size_t i = 0; i < count; i++)
        MUST(data[i] == (int32_t)i * s->ranks + salt * s->ranks * (s->ranks - 1) / 2);
    return true;
}

static inline void assert_contains(const char *text, const char *part)
{
    if (!strstr(text, part)) fail_msg("'%s' lacks '%s'", text, part);
}

static inline void expect_refusal(const char *variable, const char *value, const char *text)
{
    hk_comm *comms[2];
    setenv(variable, value, 1);
    const hk_status status = create_pair(comms);
    unsetenv(variable);
    assert_int_not_equal(status, HK_OK);
    assert_contains(hk_last_error(NULL), "rank 0");
    assert_contains(hk_last_error(NULL), text);
}

#endif
