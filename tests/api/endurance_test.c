/* SPDX-License-Identifier: Apache-2.0
 *
 * What a long training run does again and again: bursts of large gradients over TCP, and messages
 * of all lengths. A fault that needs chance shows after many rounds (ROUNDS=1000). Ranks are
 * threads. */
#include "members.h"

static uint32_t draw(uint64_t *chance, uint32_t below)
{
    *chance = *chance * 6364136223846793005u + 1442695040888963407u;
    return (uint32_t)((*chance >> 33) % below);
}

/* ---- Gradients: three all_reduces at once, then the ranks compute for different times */

static void gradients(member *s)
{
    static const size_t counts[] = {8454900, 8386000, 4980000};
    uint64_t chance = (uint64_t)s->rank + 1;
    float *x[3];
    hk_request *requests[3];
    for (int k = 0; k < 3; k++)
        x[k] = malloc(counts[k] * sizeof(float));
    for (int round = 0; round < rounds(2); round++) {
        usleep(draw(&chance, 20000)); /* it computes */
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
    SKIP_IF(INSTRUMENTED, "sanitized or emulated build");
    for (int ranks = 3; ranks <= 4; ranks++)
        if (in_sample(ranks, 2, 0)) with_transport(ranks, test_network(), gradients);
}

/* ---- Messages of any length around a ring, whose every byte says which message it is */

enum { LONGEST = 8192, AT_ONCE = 7 };

static uint8_t byte_of(int rank, int message) { return (uint8_t)(message * 7 + rank * 31 + 1); }

static void ring_of_messages(member *s)
{
    const int right = (s->rank + 1) % s->ranks, left = (s->rank + s->ranks - 1) % s->ranks;
    static uint8_t buffers[RANKS_MAX][2][AT_ONCE][LONGEST];
    uint64_t chance = (uint64_t)s->rank + 1;
    uint64_t theirs = (uint64_t)left + 1; /* the chance of the left one, so its lengths */
    const int batches = rounds(INSTRUMENTED ? 100 : full_tier() ? 1000 : 200);
    for (int m = 0; m < batches * AT_ONCE; m += AT_ONCE) {
        hk_request *requests[2 * AT_ONCE];
        size_t lengths[AT_ONCE];
        for (int k = 0; k < AT_ONCE; k++) {
            uint8_t *out = buffers[s->rank][0][k], *in = buffers[s->rank][1][k];
            const size_t n = draw(&chance, LONGEST) + 1;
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

static void messages_of_any_length(void **state) { with(4, ring_of_messages); }

int main(int argc, char **argv)
{
    if (argc > 1) cmocka_set_test_filter(argv[1]);
    setenv("HOCKET_DEBUG", "VERSION", 1);
    const struct CMUnitTest tests[] = {cmocka_unit_test(bursts_of_gradients),
                                       cmocka_unit_test(messages_of_any_length)};
    return cmocka_run_group_tests(tests, NULL, NULL);
}
