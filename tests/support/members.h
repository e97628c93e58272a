/* SPDX-License-Identifier: Apache-2.0
 * Ranks as threads. A failed check ends its rank, and fails the test once all ranks have ended. */
#ifndef TEST_MEMBERS_H
#define TEST_MEMBERS_H

#include "algo/algo.h"
#include "test.h"

#include <hocket/train.h>

enum { RANKS_MAX = 4 }; /* in most tests */

typedef struct member member;
struct member {
    int rank, ranks;
    hk_comm *comm;
    const char *transport;
    void (*run)(member *);
    pthread_barrier_t *barrier; /* of the test itself: not a hocket operation */
    char failure[1600];
};

#define CHECK(s, x)                                                                                \
    do {                                                                                           \
        if (!(x)) {                                                                                \
            if (!*(s)->failure)                                                                    \
                snprintf((s)->failure, sizeof(s)->failure,                                         \
                         "line %d rank %d of %d: %s (last errors: %s | %s)", __LINE__, (s)->rank,  \
                         (s)->ranks, #x, hk_buckets_last_error(), hk_last_error((s)->comm));       \
            return;                                                                                \
        }                                                                                          \
    } while (0)
#define OK(s, call) CHECK(s, (call) == HK_OK)
/* The call is HK_INVALID and its sentence has the text. */
#define REFUSED(s, call, text)                                                                     \
    do {                                                                                           \
        CHECK(s, (call) == HK_INVALID);                                                            \
        CHECK(s, strstr(hk_buckets_last_error(), text));                                           \
    } while (0)

static inline void *thread_body(void *arg)
{
    member *s = arg;
    s->run(s);
    hk_comm_destroy(s->comm);
    return NULL;
}

/* Has this rank encoded values for other hosts, if there are any? */
static inline bool encodes(const member *s)
{
    hk_stats_t stats = {.size = sizeof stats};
    return !hk_stats(s->comm, &stats) && !stats.encoded_bytes == !stats.links[1].bytes_sent;
}

/* Destroys each rank's communicator after `run`, unless `run` has set it to NULL. */
static inline void run_members(int ranks, const hk_config *config, void (*run)(member *))
{
    hk_comm *comms[ranks];
    member members[ranks];
    pthread_barrier_t barrier;
    if (hk_comm_create_local_config(comms, ranks, config)) fail_msg("%s", hk_last_error(NULL));
    pthread_barrier_init(&barrier, NULL, (unsigned)ranks);
    for (int r = 0; r < ranks; r++)
        members[r] = (member){r, ranks, comms[r], config->transport, run, &barrier, ""};
    run_in_threads(thread_body, members, sizeof *members, ranks);
    pthread_barrier_destroy(&barrier);
    for (int r = 0; r < ranks; r++)
        if (*members[r].failure) fail_msg("%s: %s", config->transport, members[r].failure);
}

/* Its timeout only guards against hangs. */
static inline hk_config member_config(void)
{
    hk_config config = HK_CONFIG_INIT;
    config.timeout_us = 100000000;
    return config;
}

static inline void with_transport(int ranks, const char *transport, void (*run)(member *))
{
    hk_config config = member_config();
    config.transport = transport;
    run_members(ranks, &config, run);
}

/* Runs over shared memory, then over TCP; or only over HOCKET_TEST_NETWORK. */
static inline void with_config(int ranks, void (*run)(member *), hk_config config)
{
    config.transport = "auto";
    if (!getenv("HOCKET_TEST_NETWORK")) run_members(ranks, &config, run);
    config.transport = test_network();
    run_members(ranks, &config, run);
}

static inline void with(int ranks, void (*run)(member *))
{
    with_config(ranks, run, member_config());
}

/* The sample of an instrumented build has every other number of ranks. */
static inline void with_each(const int *ranks, size_t count, void (*run)(member *), int line)
{
    for (size_t i = 0; i < count; i++)
        if (!INSTRUMENTED || count == 1 || in_sample(i, 2, (uint64_t)line)) with(ranks[i], run);
}

/* Defines the cmocka test `name`, which runs `body` with each of the given numbers of ranks. */
#define CASE(name, body, ...)                                                                      \
    static void name(void **state)                                                                 \
    {                                                                                              \
        static const int ranks[] = {__VA_ARGS__};                                                  \
        with_each(ranks, sizeof ranks / sizeof *ranks, body, __LINE__);                            \
    }

#endif
