/* SPDX-License-Identifier: Apache-2.0
 * Ranks as threads, for tests of train.h: each case runs over shared memory and over TCP, and says
 * which rank saw what. */
#ifndef TEST_MEMBERS_H
#define TEST_MEMBERS_H

#include "built.h"

#include <hocket/train.h>

#include <pthread.h>
#include <setjmp.h>
#include <stdarg.h>
#include <stdio.h>

#include <cmocka.h>

enum { RANKS_MAX = 4 };

typedef struct member member;
struct member {
    int rank, ranks;
    hk_comm *comm;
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

static void *thread_body(void *arg)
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

static const char *const transports[] = {"auto", "tcp"};

static void with(int ranks, void (*run)(member *))
{
    for (int t = 0; t < 2 && built_with(transports[t]); t++) {
        hk_comm *comms[RANKS_MAX];
        member members[RANKS_MAX];
        pthread_t threads[RANKS_MAX];
        pthread_barrier_t barrier;
        hk_config config = HK_CONFIG_INIT;
        config.timeout_us = 30000000;
        config.transport = transports[t];
        pthread_barrier_init(&barrier, NULL, (unsigned)ranks);
        assert_int_equal(hk_comm_create_local_config(comms, ranks, &config), HK_OK);
        for (int r = 0; r < ranks; r++) {
            members[r] = (member){.rank = r,
                                  .ranks = ranks,
                                  .comm = comms[r],
                                  .run = run,
                                  .barrier = &barrier};
            pthread_create(&threads[r], NULL, thread_body, &members[r]);
        }
        for (int r = 0; r < ranks; r++)
            pthread_join(threads[r], NULL);
        pthread_barrier_destroy(&barrier);
        for (int r = 0; r < ranks; r++)
            if (*members[r].failure) fail_msg("%s: %s", transports[t], members[r].failure);
    }
}

#endif
