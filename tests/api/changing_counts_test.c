/* SPDX-License-Identifier: Apache-2.0
 * Calls whose counts change every time, and other calls on the fast path. Ranks are threads. */
#include "members.h"

#include "comm/comm.h"

enum { SPAN = 1000, MAX_COUNT = 100000 };

static size_t count_between(int from, int to, long call)
{
    return 1 + (size_t)(from == to ? call % SPAN : (call / SPAN + from) % SPAN);
}

static void exchange_body(member *m)
{
    uint8_t in[2 * SPAN];
    uint8_t out[2 * SPAN];
    const long population = INSTRUMENTED ? 20000 : SPAN * SPAN;
    const sample_range calls = sample_of(population, INSTRUMENTED ? 5000 : 30000);
    const long first = (long)calls.first, end = (long)calls.end;
    const int peer = !m->rank;
    uint64_t live = 0;
    for (long call = first; call < end; call++) {
        const size_t sends[] = {count_between(m->rank, 0, call), count_between(m->rank, 1, call)};
        const size_t gets[] = {count_between(0, m->rank, call), count_between(1, m->rank, call)};
        const uint8_t value = (uint8_t)(call + peer);
        memset(in, (uint8_t)(call + m->rank), sizeof in);
        OK(m, hk_all_to_all_v(in, sends, NULL, out, gets, NULL, HK_U8, m->comm, NULL, NULL));
        const uint8_t *block = out + (peer ? gets[0] : 0);
        CHECK(m, block[0] == value && block[gets[peer] - 1] == value);
        if (call != first + SPAN && call != end - 1) continue;
        pthread_barrier_wait(m->barrier);
        CHECK(m, !live || hki_alloc_live() <= live);
        live = hki_alloc_live();
        pthread_barrier_wait(m->barrier);
    }
    CHECK(m, m->comm->tasks.cache.builds == 1);
}

static void a_million_distinct_counts_use_one_plan(void **state)
{
    with_transport(2, "auto", exchange_body);
}

/* Sizes jump across the limits of algorithms, chunks and empty parts. */
static void sum_body(member *m)
{
    static float buffers[RANKS_MAX][2][MAX_COUNT + 1];
    float *in = buffers[m->rank][0];
    hki_prng prng = {.state = 5};
    for (int call = 0; call < (INSTRUMENTED ? 100 : 600); call++) {
        const size_t count = hki_prng_below(&prng, 1 + (MAX_COUNT >> hki_prng_below(&prng, 16)));
        float *out = buffers[m->rank][call / 50 % 2];
        for (size_t i = 0; i < count; i++)
            in[i] = (float)(i % 101 + call);
        out[count] = -1;
        hk_request *request = NULL;
        OK(m, hk_all_reduce(in, out, count, HK_F32, HK_SUM, m->comm, NULL,
                            call % 7 ? NULL : &request));
        OK(m, hk_wait(&request));
        for (size_t i = 0; i < count; i++)
            CHECK(m, out[i] == (float)(m->ranks * (i % 101 + call)));
        CHECK(m, out[count] == -1);
    }
}

static void sums_are_right_for_any_sequence_of_counts(void **state)
{
    for (int ranks = 1; ranks <= RANKS_MAX; ranks++)
        with_config(ranks, sum_body, member_config());
}

static void check_body(member *m)
{
    float data[64] = {0};
    size_t counts[] = {2, 2};
    for (size_t count = 4; count < 8; count++) {
        OK(m, hk_all_reduce(data, data + 8, count, HK_F32, HK_SUM, m->comm, NULL, NULL));
        OK(m, hk_all_to_all_v(data, counts, NULL, data + 8, counts, NULL, HK_F32, m->comm, NULL,
                              NULL));
    }
    CHECK(m, hk_all_reduce(data, data + 8, 9, HK_F32, HK_SUM, m->comm, NULL, NULL) == HK_INVALID);
    CHECK(m, hk_all_reduce(data, data, SIZE_MAX / 2, HK_F32, HK_SUM, m->comm, NULL, NULL) ==
                 HK_INVALID);
    CHECK(m, hk_all_to_all_v(data, NULL, NULL, data + 8, counts, NULL, HK_F32, m->comm, NULL,
                             NULL) == HK_INVALID);
    OK(m, hk_all_to_all_v(data, counts, NULL, data + 8, counts, NULL, HK_F32, m->comm, NULL, NULL));
    const size_t other[] = {3, 3}; /* also for this rank's own block */
    CHECK(m, hk_all_to_all_v(data, other, NULL, data + 8, counts, NULL, HK_F32, m->comm, NULL,
                             NULL) != HK_OK);
    OK(m, hk_all_reduce(data, data + 8, 7, HK_F32, HK_SUM, m->comm, NULL, NULL));
    CHECK(m, hk_all_reduce(data, data + 8, 5 + m->rank, HK_F32, HK_SUM, m->comm, NULL, NULL) ==
                 HK_MISMATCH);
    CHECK(m, strstr(hk_last_error(m->comm), "f32[5]") && strstr(hk_last_error(m->comm), "f32[6]"));
}

static void new_counts_are_still_checked(void **state) { with_transport(2, "auto", check_body); }

/* Rank 1 only sends, so it never has to leave the fast path to wait. */
static void reduce_body(member *m)
{
    const float in = 1;
    float sum = 0;
    uint64_t tasks = 0;
    for (int call = 0; call < 8; call++) {
        OK(m, hk_reduce(&in, m->rank ? NULL : &sum, 1, HK_F32, HK_SUM, 0, m->comm, NULL, NULL));
        CHECK(m, !m->rank || !call || m->comm->tasks.dependencies.submitted == tasks);
        tasks = m->comm->tasks.dependencies.submitted;
    }
    CHECK(m, m->rank || sum == 2);
}

static void a_reduce_without_an_output_takes_the_fast_path(void **state)
{
    with_transport(2, "auto", reduce_body);
}

/* Each wait that polls resets the engine's count of failed spins, or adds to it. */
static void arrived_body(member *m)
{
    int sum = 0, polled = 0;
    for (int call = 0; call < 4; call++) {
        int value = m->rank ? -1 : call;
        if (m->rank == 0) OK(m, hk_send(&value, 1, HK_I32, 1, m->comm, NULL, NULL));
        pthread_barrier_wait(m->barrier);
        if (m->rank == 1) {
            hki_engine *engine = m->comm->tasks.engine;
            engine->failed_spins = 1;
            OK(m, hk_recv(&value, 1, HK_I32, 0, m->comm, NULL, NULL));
            polled += call && engine->failed_spins != 1;
        }
        sum += value;
        pthread_barrier_wait(m->barrier);
    }
    CHECK(m, sum == 6 && !polled);
}

static void a_message_that_has_arrived_is_received_without_polling(void **state)
{
    hk_config config = member_config();
    config.eager_limit = 64;
    run_members(2, &config, arrived_body);
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(a_million_distinct_counts_use_one_plan),
        cmocka_unit_test(sums_are_right_for_any_sequence_of_counts),
        cmocka_unit_test(new_counts_are_still_checked),
        cmocka_unit_test(a_reduce_without_an_output_takes_the_fast_path),
        cmocka_unit_test(a_message_that_has_arrived_is_received_without_polling),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
