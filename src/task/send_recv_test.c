/* SPDX-License-Identifier: Apache-2.0
 *
 * The matching of sends and receives, in a simulated world whose transcripts are compared whole. */
#include "sim/world.h"

#include "base/wire.h"
#include "test.h"

enum { SLOT_BYTES = 64, TRANSCRIPT_BYTES = 1 << 16, SEEDS = 1000 };

static hki_world world;

static int start(void **state)
{
    const hki_sim_params params = {.ranks = 3,
                                   .slots = 64,
                                   .slot_bytes = SLOT_BYTES,
                                   .delay_us = 1,
                                   .transcript_bytes = TRANSCRIPT_BYTES};
    return !hki_world_open(&world, &params);
}

static int end(void **state)
{
    hki_world_close(&world);
    return 0;
}

/* ---- Calls of n f32 elements; time passes until they have gone as far as they can. */

static const hki_world_call *sends(uint32_t rank, int to, int32_t tag, const float *in, size_t n)
{
    const hki_signature s = {.op = HKI_SEND, .dtype = HK_F32, .root = to, .tag = tag, .count = n};
    const hki_world_call *c = hki_world_issue(&world, rank, s, in, NULL);
    assert_non_null(c);
    hki_world_run(&world, 100);
    return c;
}

static const hki_world_call *receives(uint32_t rank, int from, int32_t tag, float *out, size_t n)
{
    const hki_signature s = {.op = HKI_RECV, .dtype = HK_F32, .root = from, .tag = tag, .count = n};
    const hki_world_call *c = hki_world_issue(&world, rank, s, NULL, out);
    assert_non_null(c);
    hki_world_run(&world, 100);
    return c;
}

static void clear(void)
{
    world.transcript_bytes = 0;
    world.transcript[0] = 0;
}

/* The transcript since it was last cleared. */
static void expect(const char *text)
{
    assert_string_equal(world.transcript, text);
    clear();
}

static void a_short_message_goes_with_its_announcement(void **state)
{
    const float in[2] = {1, 2};
    float out[2] = {0};
    sends(0, 1, 7, in, 2);
    receives(1, 0, 7, out, 2);
    expect("0       send #1 f32[2] to rank 1 tag 7\n"
           "0 -> 1  announce #1 tag 7 f32[2], 8 bytes with it\n"
           "1       recv #1 f32[2] from rank 0 tag 7\n"
           "1 -> 0  grant #1\n"
           "1       recv #1: HK_OK\n"
           "0       send #1: HK_OK\n");
    assert_memory_equal(in, out, sizeof in);
}

static void a_long_message_waits_for_its_receive(void **state)
{
    const float in[25] = {[0] = 1, [24] = 2};
    float out[25] = {0};
    sends(0, 1, 0, in, 25);
    receives(1, 0, 0, out, 25);
    expect("0       send #1 f32[25] to rank 1\n"
           "0 -> 1  announce #1 tag 0 f32[25]\n"
           "1       recv #1 f32[25] from rank 0\n"
           "1 -> 0  grant #1\n"
           "0 -> 1  data #1, 40 bytes with it\n"
           "0 -> 1  data #1, 40 bytes with it\n"
           "0 -> 1  data #1, 20 bytes with it\n"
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
           "0       send #1 f32[2] to rank 1\n"
           "0 -> 1  announce #1 tag 0 f32[2], 8 bytes with it\n"
           "1 -> 0  grant #1\n"
           "1       recv #1: HK_OK\n"
           "0       send #1: HK_OK\n");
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
           "2 -> 1  announce #1 tag 0 f32[1], 4 bytes with it\n"
           "1 -> 2  grant #1\n"
           "1       recv #1: HK_OK\n"
           "2       send #1: HK_OK\n"
           "0       send #1 f32[1] to rank 1\n"
           "0 -> 1  announce #1 tag 0 f32[1], 4 bytes with it\n"
           "1 -> 0  grant #1\n"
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
           "0 -> 1  announce #1 tag 0 f32[1], 4 bytes with it\n"
           "1       recv #1 f32[1] from rank 2\n"
           "1       recv #2 f32[1] from any rank\n"
           "1 -> 0  grant #1\n"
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
           "0 -> 1  announce #1 tag 1 f32[1], 4 bytes with it\n"
           "0       send #2 f32[1] to rank 1 tag 2\n"
           "0 -> 1  announce #2 tag 2 f32[1], 4 bytes with it\n"
           "1       recv #1 f32[1] from rank 0 tag 2\n"
           "1 -> 0  grant #2\n"
           "1       recv #1: HK_OK\n"
           "0       send #2: HK_OK\n"
           "1       recv #2 f32[1] from rank 0 tag 1\n"
           "1 -> 0  grant #1\n"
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
           "0 -> 1  announce #1 tag 0 f32[1], 4 bytes with it\n"
           "0       send #2 f32[1] to rank 1\n"
           "0 -> 1  announce #2 tag 0 f32[1], 4 bytes with it\n"
           "1       recv #1 f32[1] from rank 0\n"
           "1 -> 0  grant #1\n"
           "1       recv #1: HK_OK\n"
           "0       send #1: HK_OK\n"
           "1       recv #2 f32[1] from rank 0\n"
           "1 -> 0  grant #2\n"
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
           "0 -> 1  announce #17 tag 16 f32[1], 4 bytes with it\n"
           "0 -> 1  announce #18 tag 17 f32[1], 4 bytes with it\n"
           "1 -> 0  grant #18\n"
           "1       recv #1: HK_OK\n"
           "0       send #18: HK_OK\n"
           "1       recv #2 f32[1] from rank 0\n"
           "1 -> 0  grant #1\n"
           "1       recv #2: HK_OK\n"
           "0       send #1: HK_OK\n");
    assert_true(out[0] == in[0] && out[1] == in[17]);
}

static void a_rank_may_send_to_itself(void **state)
{
    const float in[12] = {[0] = 14, [11] = 15};
    float out[12] = {0};
    sends(0, 0, 0, in, 12);
    receives(0, 0, 0, out, 12);
    expect("0       send #1 f32[12] to rank 0\n"
           "0 -> 0  announce #1 tag 0 f32[12]\n"
           "0       recv #2 f32[12] from rank 0\n"
           "0 -> 0  grant #1\n"
           "0 -> 0  data #1, 40 bytes with it\n"
           "0 -> 0  data #1, 8 bytes with it\n"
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
           "1       send #2 f32[1] to rank 2 tag 2\n"
           "2       recv #1 f32[1] from rank 1 tag 2\n"
           "0       send #1 f32[1] to rank 1 tag 1\n"
           "0 -> 1  announce #1 tag 1 f32[1], 4 bytes with it\n"
           "1 -> 0  grant #1\n"
           "1 -> 2  announce #2 tag 2 f32[1], 4 bytes with it\n"
           "1       recv #1: HK_OK\n"
           "0       send #1: HK_OK\n"
           "2 -> 1  grant #2\n"
           "2       recv #1: HK_OK\n"
           "1       send #2: HK_OK\n");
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
        "0 -> 1  announce #1 tag 7 f32[3], 12 bytes with it\n"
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
           "1       broken: rank 0 (host sim, pid 0) died; noticed by "
           "rank 1 in recv #1 f32[1] from rank 0\n"
           "1       recv #1: HK_PEER_LOST\n");
}

static void without_memory_an_announcement_stays_where_it_is(void **state)
{
    const float in = 18;
    float out[2] = {0};
    receives(1, 2, 0, &out[0], 1);
    hki_alloc_fail_at(3); /* after two for the call */
    sends(0, 1, 0, &in, 1);
    assert_int_equal(hki_sim_taken(world.sim, 0, 1), 0);
    receives(1, 0, 0, &out[1], 1);
    expect("1       recv #1 f32[1] from rank 2\n"
           "0       send #1 f32[1] to rank 1\n"
           "0 -> 1  announce #1 tag 0 f32[1], 4 bytes with it\n"
           "1       recv #2 f32[1] from rank 0\n"
           "1 -> 0  grant #1\n"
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

/* ---- What a false or broken rank may send */

/* See docs/internals/protocol.md, section 4. */
typedef struct forgery {
    size_t bytes; /* with the head of 24 */
    uint8_t kind, dtype;
    uint32_t id;
    uint64_t size; /* of the payload that it announces */
    bool foreign;  /* of another communicator */
} forgery;

/* Rank 2 sends it to rank 0. */
static void forge(forgery f)
{
    hki_port *p = world.rank[2].routes.port[HKI_P2P];
    const uint32_t to = 0;
    const uint64_t fingerprint = hki_mix(world.rank[2].routes.shape.uid, 0x703270);
    const hki_outgoing o = {.peers = &to,
                            .n = 1,
                            .bytes = f.bytes,
                            .fingerprint = fingerprint + f.foreign};
    uint8_t message[SLOT_BYTES] = {f.kind, f.dtype};
    void *at[2];
    hki_places places = {.at = at};
    atomic_store(&world.rank[2].bulletin.sends, 1u);
    hki_put32(message + 4, f.id);
    hki_put64(message + 16, f.size);
    memset(message + 24, 0xff, sizeof message - 24);
    assert_int_equal(p->ops->reserve(p, &o, &places), HKI_GO);
    memcpy(at[0], message, f.bytes);
    p->ops->commit(p, &o);
    hki_world_run(&world, 100);
}

/* Rank 0 has received 160 of the 180 bytes of message 9, and its send #2 waits for rank 1. */
static void a_false_message_breaks_the_communicator(void **state)
{
    enum { ANNOUNCE = 1, GRANT, DATA };
    const forgery forgeries[] = {
        {.kind = 0, .bytes = 24},
        {.kind = 4, .bytes = 24},
        {.kind = ANNOUNCE, .bytes = 8},
        {.kind = ANNOUNCE, .bytes = 24 + 4, .size = 8},
        {.kind = ANNOUNCE, .bytes = 24 + 12, .size = 8},
        {.kind = ANNOUNCE, .bytes = 24 + 24, .size = 100},
        {.kind = ANNOUNCE, .bytes = 24 + 40, .size = 40},
        {.kind = ANNOUNCE, .bytes = 24 + 8, .size = 8, .dtype = 200},
        {.kind = ANNOUNCE, .bytes = 24 + 8, .size = 8, .foreign = true},
        {.kind = GRANT, .bytes = 24, .id = 1},
        {.kind = GRANT, .bytes = 24, .id = 2},
        {.kind = GRANT, .bytes = 24, .id = 3},
        {.kind = DATA, .bytes = 24, .id = 9},
        {.kind = DATA, .bytes = 24 + 4, .id = 1},
        {.kind = DATA, .bytes = 24 + 24, .id = 9},
        {.kind = DATA, .bytes = 24 + 40, .id = 9},
    };
    for (unsigned i = 0; i < HKI_COUNT(forgeries); i++) {
        const float in[12] = {0}, nothing[10] = {0};
        float out[55] = {0};
        assert_int_equal(start(state), 0);
        const hki_world_call *receive = receives(0, 2, 0, out, 45), *send = sends(0, 1, 0, in, 12);
        forge((forgery){.kind = ANNOUNCE, .bytes = 24, .id = 9, .dtype = HK_F32, .size = 180});
        for (int piece = 0; piece < 4; piece++)
            forge((forgery){.kind = DATA, .bytes = 24 + 40, .id = 9});
        assert_false(receive->over);
        forge(forgeries[i]);
        if (receive->status != HK_CORRUPT || send->status != HK_CORRUPT)
            fail_msg("forgery %u was accepted:\n%s", i, world.transcript);
        assert_int_equal(world.rank[0].failure.report.culprit, 2);
        assert_memory_equal(out + 45, nothing, sizeof nothing);
        end(state);
    }
}

/* ---- Many calls in random order. HOCKET_TEST_SEED=N runs one history and prints it. */

enum { CALLS = 80, TAGS = 3, MOST = 30 };
static const size_t counts[TAGS] = {1, 6, MOST}; /* by tag: both ends must agree */

/* The i-th call of a history. */
typedef struct random_call {
    const hki_world_call *call;
    int match;        /* the call at the other end, or -1 */
    float data[MOST]; /* sent or received: i, i + 1, i + 2, ... */
} random_call;

static bool is_send(const random_call *c) { return c->call->signature.op == HKI_SEND; }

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
    for (int k = 0; k < MOST; k++)
        c->data[k] = sends ? (float)(i + k) : -1;
    c->match = -1;
    c->call = hki_world_issue(&world, rank, s, c->data, c->data);
    assert_non_null(c->call);
}

/* dies: rank 0 does, at some time. */
static void play(random_call *calls, uint64_t seed, bool dies)
{
    hki_prng chance = {hki_mix(seed, 1)};
    const hki_sim_params params = {.ranks = 2 + (uint32_t)hki_prng_below(&chance, 4),
                                   .slots = 2 + (uint32_t)hki_prng_below(&chance, 30),
                                   .slot_bytes = SLOT_BYTES,
                                   .seed = seed,
                                   .delay_us = hki_prng_below(&chance, 10),
                                   .jitter_us = hki_prng_below(&chance, 100),
                                   .hesitate = 2 * (uint32_t)hki_prng_below(&chance, 4),
                                   .transcript_bytes = TRANSCRIPT_BYTES};
    assert_true(hki_world_open(&world, &params));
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
    for (int i = 0; i < CALLS; i++)
        if (calls[i].call->over != (calls[i].match >= 0)) return "a message is lost";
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
    const uint64_t first = only ? strtoull(only, NULL, 10) : 0;
    for (uint64_t seed = first; seed < first + (only ? 1 : SEEDS); seed++) {
        play(calls, seed, dies);
        const char *wrong = check(calls);
        if (only) fputs(world.transcript, stdout);
        if (wrong) fail_msg("HOCKET_TEST_SEED=%llu: %s", (unsigned long long)seed, wrong);
        hki_world_close(&world);
    }
}

static void random_calls_match_by_the_rules(void **state) { check_seeds(false, check_matches); }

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
        cmocka_unit_test(a_death_ends_all_calls),
    };
    setenv("HOCKET_DEBUG", "VERSION", 0); /* no warnings: thousands of communicators break */
    if (argc > 1) cmocka_set_test_filter(argv[1]);
    return cmocka_run_group_tests(tests, NULL, NULL);
}
