/* SPDX-License-Identifier: Apache-2.0
 *
 * What a long training run does again and again: bursts of large gradients over TCP, and messages
 * of all lengths. A fault that needs chance shows after many rounds (ROUNDS=1000). Ranks are
 * threads. */
#include "built.h"
#include "light.h"
#include "rounds.h"
#include "skip.h"

#include <pthread.h>
#include <setjmp.h>
#include <stdarg.h>
#include <stdint.h>
#include <stdio.h>
#include <unistd.h>

#include <cmocka.h>

enum { RANKS_MAX = 4 };

typedef struct member member;
struct member {
    int rank, ranks;
    hk_comm *comm;
    void (*run)(member *);
    uint64_t chance;
    char failure[400];
};

#define CHECK(s, x)                                                                                \
    do {                                                                                           \
        if (!(x)) {                                                                                \
            if (!*(s)->failure)                                                                    \
                snprintf((s)->failure, sizeof(s)->failure, "line %d rank %d of %d: %s (%s)",       \
                         __LINE__, (s)->rank, (s)->ranks, #x, hk_last_error((s)->comm));           \
            return;                                                                                \
        }                                                                                          \
    } while (0)
#define OK(s, call) CHECK(s, (call) == HK_OK)

static void *thread_body(void *arg)
{
    member *s = arg;
    s->run(s);
    hk_comm_destroy(s->comm);
    return NULL;
}

static void with(int ranks, const char *transport, void (*run)(member *))
{
    hk_comm *comms[RANKS_MAX];
    member members[RANKS_MAX];
    pthread_t threads[RANKS_MAX];
    hk_config config = HK_CONFIG_INIT;
    if (!built_with(transport)) return;
    config.timeout_us = 60000000;
    config.transport = transport;
    assert_int_equal(hk_comm_create_local_config(comms, ranks, &config), HK_OK);
    for (int r = 0; r < ranks; r++) {
        members[r] = (member){r, ranks, comms[r], run, (uint64_t)r + 1, ""};
        pthread_create(&threads[r], NULL, thread_body, &members[r]);
    }
    for (int r = 0; r < ranks; r++)
        pthread_join(threads[r], NULL);
    for (int r = 0; r < ranks; r++)
        if (*members[r].failure) fail_msg("%s: %s", transport, members[r].failure);
}

static uint32_t draw(uint64_t *chance, uint32_t below)
{
    *chance = *chance * 6364136223846793005u + 1442695040888963407u;
    return (uint32_t)((*chance >> 33) % below);
}

/* ---- Gradients: three all_reduces at once, then the ranks compute for different times */

static void gradients(member *s)
{
    static const size_t counts[] = {8454900, 8386000, 4980000};
    float *x[3];
    hk_request *requests[3];
    for (int k = 0; k < 3; k++)
        x[k] = malloc(counts[k] * sizeof(float));
    for (int round = 0; round < rounds(2); round++) {
        usleep(draw(&s->chance, 20000)); /* it computes */
        for (int k = 0; k < 3; k++) {
            for (size_t i = 0; i < counts[k]; i++)
                x[k][i] = (float)(s->rank + 1);
            OK(s,
               hk_all_reduce(x[k], x[k], counts[k], HK_F32, HK_SUM, s->comm, NULL, &requests[k]));
        }
        OK(s, hk_wait_all(requests, 3));
        for (int k = 0; k < 3; k++)
            for (size_t i = 0; i < counts[k]; i++)
                CHECK(s, x[k][i] == (float)(s->ranks * (s->ranks + 1) / 2));
    }
    for (int k = 0; k < 3; k++)
        free(x[k]);
}

static void bursts_of_gradients(void **state)
{
    SKIP_IF(LIGHT, "sanitized or emulated build");
    with(3, "tcp", gradients);
    with(4, "tcp", gradients);
}

/* ---- Messages of any length around a ring, whose every byte says which message it is */

enum { LONGEST = 8192, AT_ONCE = 7 };

static uint8_t byte_of(int rank, int message) { return (uint8_t)(message * 7 + rank * 31 + 1); }

static void ring_of_messages(member *s)
{
    const int right = (s->rank + 1) % s->ranks, left = (s->rank + s->ranks - 1) % s->ranks;
    static uint8_t buffers[RANKS_MAX][2][AT_ONCE][LONGEST];
    uint64_t theirs = (uint64_t)left + 1; /* the chance of the left one, so its lengths */
    for (int m = 0; m < rounds(LIGHT ? 100 : 1000) * AT_ONCE; m += AT_ONCE) {
        hk_request *requests[2 * AT_ONCE];
        size_t lengths[AT_ONCE];
        for (int k = 0; k < AT_ONCE; k++) {
            uint8_t *out = buffers[s->rank][0][k], *in = buffers[s->rank][1][k];
            const size_t n = draw(&s->chance, LONGEST) + 1;
            lengths[k] = draw(&theirs, LONGEST) + 1;
            memset(out, byte_of(s->rank, m + k), n);
            OK(s, hk_recv(in, lengths[k], HK_U8, left, s->comm, NULL, &requests[2 * k]));
            OK(s, hk_send(out, n, HK_U8, right, s->comm, NULL, &requests[2 * k + 1]));
        }
        OK(s, hk_wait_all(requests, 2 * AT_ONCE));
        for (int k = 0; k < AT_ONCE; k++)
            for (size_t i = 0; i < lengths[k]; i++)
                CHECK(s, buffers[s->rank][1][k][i] == byte_of(left, m + k));
    }
}

static void messages_of_any_length(void **state)
{
    with(4, "auto", ring_of_messages);
    with(4, "tcp", ring_of_messages);
}

int main(int argc, char **argv)
{
    if (argc > 1) cmocka_set_test_filter(argv[1]);
    setenv("HOCKET_DEBUG", "VERSION", 1);
    const struct CMUnitTest tests[] = {cmocka_unit_test(bursts_of_gradients),
                                       cmocka_unit_test(messages_of_any_length)};
    return cmocka_run_group_tests(tests, NULL, NULL);
}
