/* SPDX-License-Identifier: Apache-2.0
 * Cancels receives at drawn times in a simulated world. Each message must arrive once, in order. */
#include "sim/transcript.h"

enum { SEEDS = INSTRUMENTED ? 100 : 1000, MESSAGES = 12, TAGS = 2, MOST = 300 };

typedef struct drawn_message {
    int32_t tag;
    size_t count;
    const hki_world_call *send, *receive;
    float in[MOST], out[MOST];
} drawn_message;

static drawn_message messages[MESSAGES];
static size_t sent, cancelled, kept_grants;
static hki_prng draws;

static size_t draw_count(void)
{
    static const size_t counts[] = {0, 2, 30, 49, MOST}; /* one for each protocol */
    return counts[hki_prng_below(&draws, HKI_COUNT(counts))];
}

static const hki_world_call *post(hki_op op, int peer, int32_t tag, size_t count, float *data)
{
    const hki_signature s = {.op = op, .dtype = HK_F32, .root = peer, .tag = tag, .count = count};
    const hki_world_call *c = hki_world_issue(&world, op == HKI_RECV, s, data, data);
    assert_non_null(c);
    return c;
}

static void send_next(void)
{
    drawn_message *m = &messages[sent++];
    m->send = post(HKI_SEND, 1, m->tag, m->count, m->in);
}

static void pass_time(void) { hki_world_run(&world, hki_prng_below(&draws, 6)); }

/* Returns whether the receive was cancelled. Its buffer is then freed, for the sanitizer. */
static bool receive_and_cancel(drawn_message *m, bool is_sent)
{
    const bool fits = is_sent || hki_prng_below(&draws, 2);
    const size_t count = fits ? m->count : draw_count();
    float *out = calloc(MOST, sizeof *out);
    assert_non_null(out);
    const int source = hki_prng_below(&draws, 4) ? 0 : HK_ANY_SOURCE;
    const hki_world_call *c = post(HKI_RECV, source, m->tag, count, out);
    pass_time();
    if (!is_sent && fits && hki_prng_below(&draws, 2)) {
        send_next();
        pass_time();
    }
    hki_tasks *tasks = &world.rank[1].tasks;
    hk_request *t = tasks->last;
    const bool is_cancelled = t && t->out == (uint8_t *)out && hki_p2p_cancel(t);
    cancelled += is_cancelled;
    kept_grants += is_cancelled && peer_state(1, 0)->cancelled;
    if (!is_cancelled) {
        hki_world_run(&world, 100);
        m->receive = c;
        memcpy(m->out, out, sizeof m->out);
    }
    free(out);
    return is_cancelled;
}

static void exchange(void)
{
    sent = 0;
    for (size_t i = 0; i < MESSAGES; i++) {
        messages[i] = (drawn_message){.tag = (int32_t)hki_prng_below(&draws, TAGS)};
        messages[i].count = draw_count();
        for (size_t k = 0; k < messages[i].count; k++)
            messages[i].in[k] = (float)(i * MOST + k + 1);
    }
    for (size_t i = 0; i < MESSAGES; i++) {
        drawn_message *m = &messages[i];
        while (!m->receive && hki_prng_below(&draws, 3) && receive_and_cancel(m, sent > i))
            pass_time();
        while (sent < MESSAGES && (sent <= i || !hki_prng_below(&draws, 3)))
            send_next();
        pass_time();
        if (!m->receive) m->receive = post(HKI_RECV, 0, m->tag, m->count, m->out);
    }
    hki_world_run(&world, 1000);
    for (const drawn_message *m = messages; m < messages + MESSAGES; m++) {
        if (!m->send->over || m->send->status || !m->receive->over || m->receive->status)
            fail_msg("message %td:\n%s", m - messages, world.transcript);
        assert_memory_equal(m->in, m->out, sizeof m->in);
    }
    assert_int_equal(peer_state(1, 0)->stored + peer_state(1, 0)->reported, 0);
    assert_null(peer_state(1, 0)->cancelled);
}

static void no_message_is_lost(void **state)
{
    for (uint64_t seed = 0; seed < SEEDS; seed++) {
        draws = (hki_prng){seed};
        assert_false(start(state));
        if (seed % 3 == 1) hki_world_set_eager_limit(&world, 200);
        if (seed % 3 == 2) assert_true(hki_world_set_high_latency(&world, 4));
        exchange();
        end(state);
    }
    assert_true(kept_grants > SEEDS && cancelled > kept_grants);
}

static void a_receive_that_waits_for_its_buffer_can_be_cancelled(void **state)
{
    const float in[2] = {1, 2};
    float out[2] = {0};
    receives(1, 2, 0, out, 1);
    receives(1, 0, 0, out, 1);
    hk_request *blocked = world.rank[1].tasks.last;
    const hki_world_call *next = receives(1, 0, 0, out + 1, 1);
    sends(0, 1, 0, in + 1, 1);
    assert_false(next->over);
    assert_true(hki_p2p_cancel(blocked));
    sends(2, 1, 0, in, 1);
    assert_true(next->over);
    assert_memory_equal(in, out, sizeof in);
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(no_message_is_lost),
        cmocka_unit_test_setup_teardown(a_receive_that_waits_for_its_buffer_can_be_cancelled, start,
                                        end),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
