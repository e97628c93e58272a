/* SPDX-License-Identifier: Apache-2.0
 *
 * The matching of sends and receives, in a simulated world whose transcripts are compared whole. */
#include "sim/transcript.h"

enum { SEEDS = INSTRUMENTED ? 200 : 1000 };

static void a_short_message_goes_with_its_announcement(void **state)
{
    const float in[2] = {1, 2};
    float out[2] = {0};
    sends(0, 1, 7, in, 2);
    receives(1, 0, 7, out, 2);
    expect("0       send #1 f32[2] to rank 1 tag 7\n"
           "0 -> 1  eager #1 tag 7 f32[2], 8 bytes with it\n"
           "1       recv #1 f32[2] from rank 0 tag 7\n"
           "1 -> 0  grant @1\n"
           "1       recv #1: HK_OK\n"
           "0       send #1: HK_OK\n");
    assert_memory_equal(in, out, sizeof in);
}

static void a_long_message_waits_for_its_receive(void **state)
{
    const float in[49] = {[0] = 1, [48] = 2};
    float out[49] = {0};
    sends(0, 1, 0, in, 49);
    receives(1, 0, 0, out, 49);
    expect("0       send #1 f32[49] to rank 1\n"
           "0 -> 1  announce #1 tag 0 f32[49]\n"
           "1       recv #1 f32[49] from rank 0\n"
           "1 -> 0  grant @1\n"
           "0 -> 1  data @1, 64 bytes\n"
           "0 -> 1  data @1, 64 bytes\n"
           "0 -> 1  data @1, 64 bytes\n"
           "0 -> 1  data @1, 4 bytes\n"
           "0       send #1: HK_OK\n"
           "1       recv #1: HK_OK\n");
    assert_memory_equal(in, out, sizeof in);
}

static void a_receive_may_come_first(void **state)
{
    const float in[2] = {3, 4};
    float out[2] = {0};
    receives(1, 0, 0, out, 2);
    sends(0, 1, 0, in, 2);
    expect("1       recv #1 f32[2] from rank 0\n"
           "1 -> 0  advance @1 tag 0 f32[2]\n"
           "0       send #1 f32[2] to rank 1\n"
           "0 -> 1  eager #1 tag 0 f32[2], 8 bytes with it\n"
           "0       send #1: HK_OK\n"
           "1       recv #1: HK_OK\n");
    assert_memory_equal(in, out, sizeof in);
}

static void a_receive_from_any_rank_takes_the_first_message(void **state)
{
    const float in[2] = {5, 6};
    float out[2] = {0};
    const hki_world_call *first = receives(1, HK_ANY_SOURCE, 0, &out[0], 1);
    const hki_world_call *second = receives(1, HK_ANY_SOURCE, 0, &out[1], 1);
    sends(2, 1, 0, &in[0], 1);
    sends(0, 1, 0, &in[1], 1);
    expect("1       recv #1 f32[1] from any rank\n"
           "1       recv #2 f32[1] from any rank\n"
           "2       send #1 f32[1] to rank 1\n"
           "2 -> 1  eager #1 tag 0 f32[1], 4 bytes with it\n"
           "1 -> 2  grant @1\n"
           "1       recv #1: HK_OK\n"
           "2       send #1: HK_OK\n"
           "0       send #1 f32[1] to rank 1\n"
           "0 -> 1  eager #1 tag 0 f32[1], 4 bytes with it\n"
           "1 -> 0  grant @1\n"
           "1       recv #2: HK_OK\n"
           "0       send #1: HK_OK\n");
    assert_memory_equal(in, out, sizeof in);
    assert_int_equal(first->source, 2);
    assert_int_equal(second->source, 0);
}

static void a_receive_from_a_silent_rank_holds_up_no_other(void **state)
{
    const float in = 7;
    float out[2] = {0};
    sends(0, 1, 0, &in, 1);
    receives(1, 2, 0, &out[0], 1);
    receives(1, HK_ANY_SOURCE, 0, &out[1], 1);
    expect("0       send #1 f32[1] to rank 1\n"
           "0 -> 1  eager #1 tag 0 f32[1], 4 bytes with it\n"
           "1       recv #1 f32[1] from rank 2\n"
           "1 -> 2  advance @1 tag 0 f32[1]\n"
           "1       recv #2 f32[1] from any rank\n"
           "1 -> 0  grant @1\n"
           "1       recv #2: HK_OK\n"
           "0       send #1: HK_OK\n");
    assert_true(out[1] == in);
}

static void tags_may_be_received_in_any_order(void **state)
{
    const float in[2] = {8, 9};
    float out[2] = {0};
    sends(0, 1, 1, &in[0], 1);
    sends(0, 1, 2, &in[1], 1);
    receives(1, 0, 2, &out[1], 1);
    receives(1, 0, 1, &out[0], 1);
    expect("0       send #1 f32[1] to rank 1 tag 1\n"
           "0 -> 1  eager #1 tag 1 f32[1], 4 bytes with it\n"
           "0       send #2 f32[1] to rank 1 tag 2\n"
           "0 -> 1  eager #2 tag 2 f32[1], 4 bytes with it\n"
           "1       recv #1 f32[1] from rank 0 tag 2\n"
           "1 -> 0  grant @2\n"
           "1       recv #1: HK_OK\n"
           "0       send #2: HK_OK\n"
           "1       recv #2 f32[1] from rank 0 tag 1\n"
           "1 -> 0  grant @1\n"
           "1       recv #2: HK_OK\n"
           "0       send #1: HK_OK\n");
    assert_memory_equal(in, out, sizeof in);
}

static void messages_of_one_tag_keep_their_order(void **state)
{
    const float in[2] = {10, 11};
    float out[2] = {0};
    sends(0, 1, 0, &in[0], 1);
    sends(0, 1, 0, &in[1], 1);
    receives(1, 0, 0, &out[0], 1);
    receives(1, 0, 0, &out[1], 1);
    expect("0       send #1 f32[1] to rank 1\n"
           "0 -> 1  eager #1 tag 0 f32[1], 4 bytes with it\n"
           "0       send #2 f32[1] to rank 1\n"
           "0 -> 1  eager #2 tag 0 f32[1], 4 bytes with it\n"
           "1       recv #1 f32[1] from rank 0\n"
           "1 -> 0  grant @1\n"
           "1       recv #1: HK_OK\n"
           "0       send #1: HK_OK\n"
           "1       recv #2 f32[1] from rank 0\n"
           "1 -> 0  grant @2\n"
           "1       recv #2: HK_OK\n"
           "0       send #2: HK_OK\n");
    assert_memory_equal(in, out, sizeof in);
}

/* Rank 1 reads nothing before it calls something. A lane holds 16 messages. */
static void a_full_lane_delays_announcements(void **state)
{
    const float in[18] = {[0] = 12, [17] = 13};
    float out[2] = {0};
    for (int i = 0; i < 16; i++)
        sends(0, 1, i, &in[i], 1);
    clear();
    sends(0, 1, 16, &in[16], 1);
    sends(0, 1, 17, &in[17], 1);
    receives(1, 0, 17, &out[1], 1);
    receives(1, 0, 0, &out[0], 1);
    expect("0       send #17 f32[1] to rank 1 tag 16\n"
           "0       send #18 f32[1] to rank 1 tag 17\n"
           "1       recv #1 f32[1] from rank 0 tag 17\n"
           "1 -> 0  advance @17 tag 17 f32[1]\n"
           "0 -> 1  eager #17 tag 16 f32[1], 4 bytes with it\n"
           "0 -> 1  eager #18 tag 17 f32[1], 4 bytes with it\n"
           "1 -> 0  grant @18\n"
           "1       recv #1: HK_OK\n"
           "0       send #18: HK_OK\n"
           "1       recv #2 f32[1] from rank 0\n"
           "1 -> 0  grant @1\n"
           "1       recv #2: HK_OK\n"
           "0       send #1: HK_OK\n");
    assert_true(out[0] == in[0] && out[1] == in[17]);
}

static void a_rank_may_send_to_itself(void **state)
{
    const float in[49] = {[0] = 14, [48] = 15};
    float out[49] = {0};
    sends(0, 0, 0, in, 49);
    receives(0, 0, 0, out, 49);
    expect("0       send #1 f32[49] to rank 0\n"
           "0 -> 0  announce #1 tag 0 f32[49]\n"
           "0       recv #2 f32[49] from rank 0\n"
           "0 -> 0  grant @1\n"
           "0 -> 0  data @1, 64 bytes\n"
           "0 -> 0  data @1, 64 bytes\n"
           "0 -> 0  data @1, 64 bytes\n"
           "0 -> 0  data @1, 4 bytes\n"
           "0       send #1: HK_OK\n"
           "0       recv #2: HK_OK\n");
    assert_memory_equal(in, out, sizeof in);
}

static void a_send_waits_for_a_receive_into_its_memory(void **state)
{
    const float in[2] = {16, 17};
    float between = 0, out = 0;
    receives(1, 0, 1, &between, 1);
    sends(1, 2, 2, &between, 1);
    receives(2, 1, 2, &out, 1);
    sends(0, 1, 1, &in[0], 1);
    expect("1       recv #1 f32[1] from rank 0 tag 1\n"
           "1 -> 0  advance @1 tag 1 f32[1]\n"
           "1       send #2 f32[1] to rank 2 tag 2\n"
           "2       recv #1 f32[1] from rank 1 tag 2\n"
           "2 -> 1  advance @1 tag 2 f32[1]\n"
           "0       send #1 f32[1] to rank 1 tag 1\n"
           "0 -> 1  eager #1 tag 1 f32[1], 4 bytes with it\n"
           "0       send #1: HK_OK\n"
           "1 -> 2  eager #2 tag 2 f32[1], 4 bytes with it\n"
           "1       recv #1: HK_OK\n"
           "1       send #2: HK_OK\n"
           "2       recv #1: HK_OK\n");
    assert_true(out == in[0]);
}

static void a_send_and_its_receive_must_agree(void **state)
{
    const float in[3] = {0};
    float out[2] = {0};
    const hki_world_call *send = sends(0, 1, 7, in, 3);
    const hki_world_call *receive = receives(1, 0, 7, out, 2);
    hki_world_run(&world, 50000);
    expect(
        "0       send #1 f32[3] to rank 1 tag 7\n"
        "0 -> 1  eager #1 tag 7 f32[3], 12 bytes with it\n"
        "1       recv #1 f32[2] from rank 0 tag 7\n"
        "1       broken: ranks called different operations: rank 1 (host sim, pid 1): "
        "recv #1 f32[2] from rank 0 tag 7; rank 0 (host sim, pid 0): send #1 f32[3] to rank 1 tag "
        "7. They differ in count. A send and its receive must agree in type and count\n"
        "1       recv #1: HK_MISMATCH\n"
        "0       broken: ranks called different operations: rank 1 (host sim, pid 1): "
        "recv #1 f32[2] from rank 0 tag 7; rank 0 (host sim, pid 0): send #1 f32[3] to rank 1 tag "
        "7. They differ in count. A send and its receive must agree in type and count\n"
        "0       send #1: HK_MISMATCH\n");
    assert_int_equal(send->status, HK_MISMATCH);
    assert_int_equal(receive->status, HK_MISMATCH);
}

static void a_type_must_agree_too(void **state)
{
    const int32_t in[2] = {0};
    float out[2] = {0};
    const hki_signature ints = {.op = HKI_SEND, .dtype = HK_I32, .root = 1, .count = 2};
    const hki_world_call *send = hki_world_issue(&world, 0, ints, in, NULL);
    const hki_world_call *receive = receives(1, 0, 0, out, 2);
    hki_world_run(&world, 50000);
    assert_int_equal(send->status, HK_MISMATCH);
    assert_int_equal(receive->status, HK_MISMATCH);
    assert_non_null(strstr(world.transcript, ": send #1 i32[2] to rank 1. They differ in type."));
}

static void a_dead_rank_is_noticed(void **state)
{
    float out = 0;
    receives(1, 0, 0, &out, 1);
    hki_sim_kill(world.sim, 0, 60000);
    hki_world_run(&world, 200000);
    expect("1       recv #1 f32[1] from rank 0\n"
           "1 -> 0  advance @1 tag 0 f32[1]\n"
           "1       broken: rank 0 (host sim, pid 0) died; noticed by "
           "rank 1 in recv #1 f32[1] from rank 0\n"
           "1       recv #1: HK_PEER_LOST\n");
}

static void without_memory_an_announcement_stays_where_it_is(void **state)
{
    const float in = 18;
    float out[2] = {0};
    receives(1, 0, 1, &out[0], 1);
    hki_alloc_fail_at(3); /* after two for the call */
    sends(0, 1, 0, &in, 1);
    assert_int_equal(hki_sim_taken(world.sim, 0, 1), 0);
    receives(1, 0, 0, &out[1], 1);
    expect("1       recv #1 f32[1] from rank 0 tag 1\n"
           "1 -> 0  advance @1 tag 1 f32[1]\n"
           "0       send #1 f32[1] to rank 1\n"
           "0 -> 1  eager #1 tag 0 f32[1], 4 bytes with it\n"
           "1       recv #2 f32[1] from rank 0\n"
           "1 -> 0  grant @1\n"
           "1       recv #2: HK_OK\n"
           "0       send #1: HK_OK\n");
    assert_true(out[1] == in);
}

/* The queue takes 15 s and the timeout is 10 s. The last receive gets no message. */
static void a_backlog_times_out_only_when_it_stops(void **state)
{
    enum { BATCH = 1000, BATCHES = 5 };
    const hki_signature send = {.op = HKI_SEND, .dtype = HK_F32, .root = 1};
    const hki_signature receive = {.op = HKI_RECV, .dtype = HK_F32, .root = 0};
    const hki_world_call *last = NULL;
    for (int i = 0; i <= BATCH * BATCHES; i++)
        last = hki_world_issue(&world, 1, receive, NULL, NULL);
    for (int i = 0; i < BATCH * BATCHES; i++) {
        if (i % BATCH == 0) hki_world_run(&world, 3000000);
        hki_world_issue(&world, 0, send, NULL, NULL);
    }
    hki_world_run(&world, 1000000);
    assert_int_equal(world.rank[1].tasks.unfinished, 1);
    hki_world_run(&world, 10000000);
    assert_int_equal(last->status, HK_TIMEOUT);
}

/* Rank 0 has received 192 of the 212 bytes of rank 2's first message, and its send #2 waits for
 * rank 1. p2p_test.c forges messages in other states. */
static void a_false_message_breaks_the_communicator(void **state)
{
    enum { ANNOUNCE = HKI_RECORD_ANNOUNCE, GRANT = HKI_RECORD_GRANT, EAGER = HKI_RECORD_EAGER };
    const forgery forgeries[] = {
        {.bytes = 0},
        {.bytes = 16, .records = {{.kind = 0}}},
        {.bytes = 16, .records = {{.kind = HKI_RECORD_POSTED + 1}}},
        {.bytes = 8, .records = {{.kind = ANNOUNCE}}},
        {.bytes = 16 + 8, .records = {{.kind = ANNOUNCE, .bytes = 8}}},
        {.bytes = 16, .records = {{.kind = ANNOUNCE, .bytes = 8, .dtype = 200}}},
        {.bytes = 16 + 4, .records = {{.kind = EAGER, .bytes = 8}}},
        {.bytes = 16 + 12, .records = {{.kind = EAGER, .bytes = 8}}},
        {.bytes = 16 + 24, .records = {{.kind = EAGER, .bytes = 100}}},
        {.bytes = 16, .records = {{.kind = EAGER, .bytes = (2 << 20) + 1}}},
        {.bytes = 16 + 8, .records = {{.kind = EAGER, .bytes = 8, .dtype = 200}}},
        {.bytes = 16 + 8, .records = {{.kind = EAGER, .bytes = 8}}, .foreign = 2},
        {.bytes = 16 + 8, .records = {{.kind = HKI_RECORD_BUFFERED, .bytes = 8}}},
        {.bytes = 16, .records = {{.kind = GRANT, .number = 1}}},
        {.bytes = 16, .records = {{.kind = GRANT, .number = 2}}},
        {.bytes = 16, .records = {{.kind = GRANT, .number = 3}}},
        {.bytes = 0, .piece_of = 1},
        {.bytes = 4, .piece_of = 2},
        {.bytes = 24, .piece_of = 1},
        {.bytes = 64, .piece_of = 1},
        {.bytes = 20, .piece_of = 1, .foreign = 1},
    };
    for (unsigned i = 0; i < HKI_COUNT(forgeries); i++) {
        const float in[12] = {0}, nothing[12] = {0};
        float out[65] = {0};
        assert_int_equal(start(state), 0);
        const hki_world_call *receive = receives(0, 2, 0, out, 53), *send = sends(0, 1, 0, in, 12);
        forge((forgery){.bytes = 16, .records = {{ANNOUNCE, HK_F32, .bytes = 212, .number = 9}}});
        for (int piece = 0; piece < 3; piece++)
            forge((forgery){.bytes = 64, .piece_of = 1});
        assert_false(receive->over);
        forge(forgeries[i]);
        if (receive->status != HK_CORRUPT || send->status != HK_CORRUPT)
            fail_msg("forgery %u was accepted:\n%s", i, world.transcript);
        assert_int_equal(world.rank[0].failure.report.culprit, 2);
        assert_memory_equal(out + 53, nothing, sizeof nothing);
        end(state);
    }
}

/* ---- Many calls in random order. HOCKET_TEST_SEED=N runs one history and prints it. */

enum { CALLS = 120, TAGS = 3, MOST = 4200 };
/* With the announcement, eager in pieces, rendezvous, and long enough to be stored in place. */
static const size_t sizes[] = {1, 6, 8, 9, 30, 48, 49, 100, 1100, MOST};
static size_t counts[TAGS]; /* by tag: both ends must agree */
static size_t eager_limit;
static bool is_distant;

/* The i-th call of a history. */
typedef struct random_call {
    const hki_world_call *call;
    int match;        /* the call at the other end, or -1 */
    int ended_at;     /* how many calls had been issued when it ended */
    float data[MOST]; /* sent or received: i, i + 1, i + 2, ... */
} random_call;

static bool is_send(const random_call *c) { return c->call->signature.op == HKI_SEND; }

static random_call *history;
static int issued;

static void note_end(const hki_world_call *call)
{
    for (int i = 0; i < issued; i++)
        if (history[i].call == call) history[i].ended_at = issued;
}

static bool may_be_buffered(const random_call *c)
{
    const hki_signature *s = &c->call->signature;
    return is_send(c) && s->count * sizeof(float) <= eager_limit && s->root != (int)c->call->rank;
}

/* Chooses the sizes and the eager limit. Some histories begin with little credit left. */
static void choose_protocols(hki_prng *chance)
{
    static const size_t limits[] = {0, 0, 0, 32, 400, 1 << 20};
    for (int tag = 0; tag < TAGS; tag++)
        counts[tag] = sizes[hki_prng_below(chance, HKI_COUNT(sizes))];
    eager_limit = limits[hki_prng_below(chance, HKI_COUNT(limits))];
    hki_world_set_eager_limit(&world, eager_limit);
    if (is_distant) assert_true(hki_world_set_high_latency(&world, 1));
    if (!eager_limit || hki_prng_below(chance, 2)) return;
    for (uint32_t from = 0; from < world.ranks; from++)
        for (uint32_t to = 0; to < world.ranks; to++) {
            peer_state(from, to)->credit_used = HKI_CREDIT_BYTES - hki_prng_below(chance, 1000);
            peer_state(to, from)->credit_due = HKI_CREDIT_BATCH - 1 - hki_prng_below(chance, 500);
        }
}

static void issue(random_call *c, int i, hki_prng *chance)
{
    const uint32_t rank = (uint32_t)hki_prng_below(chance, world.ranks);
    const bool sends = hki_prng_below(chance, 2);
    hki_signature s = {.op = sends ? HKI_SEND : HKI_RECV,
                       .dtype = HK_F32,
                       .root = (int32_t)hki_prng_below(chance, world.ranks),
                       .tag = (int32_t)hki_prng_below(chance, TAGS)};
    s.count = counts[s.tag];
    if (!sends && hki_prng_below(chance, 3) == 0) s.root = HK_ANY_SOURCE;
    for (size_t k = 0; k < s.count; k++)
        c->data[k] = sends ? (float)(i + k) : -1;
    c->match = -1;
    c->call = hki_world_issue(&world, rank, s, c->data, c->data);
    assert_non_null(c->call);
    issued = i + 1;
}

/* dies: rank 0 does, at some time. */
static void play(random_call *calls, uint64_t seed, bool dies)
{
    hki_prng chance = {hki_mix(seed, 1)};
    const hki_sim_params params = {.ranks = 2 + (uint32_t)hki_prng_below(&chance, 4),
                                   .slots = 2 + (uint32_t)hki_prng_below(&chance, 30),
                                   .slot_bytes = SLOT_BYTES << hki_prng_below(&chance, 7),
                                   .seed = seed,
                                   .delay_us = hki_prng_below(&chance, 10),
                                   .jitter_us = hki_prng_below(&chance, 100),
                                   .hesitate = 2 * (uint32_t)hki_prng_below(&chance, 4),
                                   .lends = hki_prng_below(&chance, 2),
                                   .transcript_bytes = TRANSCRIPT_BYTES};
    assert_true(hki_world_open(&world, &params));
    for (uint32_t r = 0; r < world.ranks; r++)
        world.rank[r].engine.shares_memory = params.lends;
    choose_protocols(&chance);
    history = calls;
    issued = 0;
    world.over = note_end;
    if (dies) hki_sim_kill(world.sim, 0, hki_prng_below(&chance, 2000));
    for (int i = 0; i < CALLS; i++) {
        issue(&calls[i], i, &chance);
        const uint64_t now = hki_sim_now(world.sim), late = hki_prng_below(&chance, 500);
        if (late < 50) hki_sim_stall(world.sim, calls[i].call->rank, now, now + 10 * late);
        if (hki_prng_below(&chance, 2)) hki_world_run(&world, hki_prng_below(&chance, 50));
    }
    hki_world_run(&world, dies ? 20000000 : 1000000); /* a call may take 10 s */
}

/* May receive r take what s sends? */
static bool fit(const random_call *s, const random_call *r)
{
    const hki_signature *to = &s->call->signature, *from = &r->call->signature;
    return is_send(s) && !is_send(r) && to->tag == from->tag && to->root == (int)r->call->rank &&
           (from->root == HK_ANY_SOURCE || from->root == (int)s->call->rank);
}

/* Finds the send of each receive by what has arrived. Returns what is wrong, or NULL. */
static const char *find_matches(random_call *calls)
{
    for (int i = 0; i < CALLS; i++) {
        random_call *r = &calls[i];
        if (r->call->over && r->call->status) return "a call has failed";
        if (is_send(r) || !r->call->over) continue;
        r->match = (int)r->data[0];
        if (r->match < 0 || r->match >= CALLS) return "a receive got nothing";
        random_call *s = &calls[r->match];
        if (!fit(s, r) || s->match >= 0 || r->call->source != (int)s->call->rank ||
            memcmp(s->data, r->data, r->call->signature.count * sizeof(float)))
            return "a receive got a wrong message";
        s->match = i;
    }
    for (int i = 0; i < CALLS; i++) {
        const random_call *c = &calls[i];
        if (c->match >= 0 && !c->call->over) return "a send does not end";
        if (may_be_buffered(c) || !c->call->over) continue;
        if (c->match < 0) return "a message is lost";
        if (c->ended_at <= c->match) return "a send has ended before its receive was posted";
    }
    return NULL;
}

/* MPI's rules: neither messages of one source nor receives overtake each other, and a send and a
 * receive that fit do not both wait. So there is no such pair of which each end has got nothing, or
 * something that should have come later. */
static const char *check_matches(random_call *calls)
{
    const char *wrong = find_matches(calls);
    if (wrong) return wrong;
    for (int i = 0; i < CALLS; i++)
        for (int k = 0; k < CALLS; k++) {
            const random_call *s = &calls[i], *r = &calls[k];
            if (!fit(s, r) || (s->match >= 0 && s->match <= k)) continue;
            if (r->match < 0 || (r->match > i && calls[r->match].call->rank == s->call->rank))
                return "a send and a receive have missed each other";
        }
    return NULL;
}

static void a_seed_is_one_history(void **state)
{
    static random_call calls[CALLS];
    static char first[TRANSCRIPT_BYTES];
    for (int run = 0; run < 2; run++) {
        play(calls, 1, false);
        if (run) assert_string_equal(world.transcript, first);
        memcpy(first, world.transcript, sizeof first);
        hki_world_close(&world);
    }
}

/* Every other rank ends its calls, all for one reason: the death, if any of them needs rank 0. */
static const char *check_reports(random_call *calls)
{
    const hki_failure_report *first = NULL;
    bool missed = false;
    for (int i = 0; i < CALLS; i++) {
        const hki_world_call *c = calls[i].call;
        if (c->rank == 0) continue;
        const hki_failure_report *n = &world.rank[c->rank].failure.report;
        if (!c->over) return "a call does not end";
        if (!c->status) continue;
        if (!first) first = n;
        if (n->status != first->status || n->culprit != first->culprit)
            return "ranks report different reasons";
        missed |= c->signature.root == 0;
    }
    if (missed && (first->status != HK_PEER_LOST || first->culprit != 0))
        return "a death is not reported";
    return NULL;
}

static void check_seeds(bool dies, const char *(*check)(random_call *))
{
    static random_call calls[CALLS];
    const char *only = getenv("HOCKET_TEST_SEED");
    const sample_range seeds = sample_of(SEEDS, SEEDS / 5);
    const uint64_t first = only ? strtoull(only, NULL, 10) : seeds.first;
    for (uint64_t seed = first; seed < (only ? first + 1 : seeds.end); seed++) {
        play(calls, seed, dies);
        const char *wrong = check(calls);
        if (only) fputs(world.transcript, stdout);
        if (wrong) fail_msg("HOCKET_TEST_SEED=%llu: %s", (unsigned long long)seed, wrong);
        hki_world_close(&world);
    }
}

static void random_calls_match_by_the_rules(void **state) { check_seeds(false, check_matches); }

static void they_do_so_with_a_high_latency(void **state)
{
    is_distant = true;
    check_seeds(false, check_matches);
    is_distant = false;
}

static void a_death_ends_all_calls(void **state) { check_seeds(true, check_reports); }

int main(int argc, char **argv)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test_setup_teardown(a_short_message_goes_with_its_announcement, start, end),
        cmocka_unit_test_setup_teardown(a_long_message_waits_for_its_receive, start, end),
        cmocka_unit_test_setup_teardown(a_receive_may_come_first, start, end),
        cmocka_unit_test_setup_teardown(a_receive_from_any_rank_takes_the_first_message, start,
                                        end),
        cmocka_unit_test_setup_teardown(a_receive_from_a_silent_rank_holds_up_no_other, start, end),
        cmocka_unit_test_setup_teardown(tags_may_be_received_in_any_order, start, end),
        cmocka_unit_test_setup_teardown(messages_of_one_tag_keep_their_order, start, end),
        cmocka_unit_test_setup_teardown(a_full_lane_delays_announcements, start, end),
        cmocka_unit_test_setup_teardown(a_rank_may_send_to_itself, start, end),
        cmocka_unit_test_setup_teardown(a_send_waits_for_a_receive_into_its_memory, start, end),
        cmocka_unit_test_setup_teardown(a_send_and_its_receive_must_agree, start, end),
        cmocka_unit_test_setup_teardown(a_type_must_agree_too, start, end),
        cmocka_unit_test_setup_teardown(a_dead_rank_is_noticed, start, end),
        cmocka_unit_test_setup_teardown(without_memory_an_announcement_stays_where_it_is, start,
                                        end),
        cmocka_unit_test_setup_teardown(a_backlog_times_out_only_when_it_stops, start, end),
        cmocka_unit_test(a_false_message_breaks_the_communicator),
        cmocka_unit_test(a_seed_is_one_history),
        cmocka_unit_test(random_calls_match_by_the_rules),
        cmocka_unit_test(they_do_so_with_a_high_latency),
        cmocka_unit_test(a_death_ends_all_calls),
    };
    setenv("HOCKET_DEBUG", "VERSION", 0); /* no warnings: thousands of communicators break */
    if (argc > 1) cmocka_set_test_filter(argv[1]);
    return cmocka_run_group_tests(tests, NULL, NULL);
}
