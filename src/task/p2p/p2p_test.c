/* SPDX-License-Identifier: Apache-2.0
 *
 * The protocols of sends and receives in a simulated world: advance grants, eager and buffered
 * sends, and credits. send_recv_test.c has the matching rules. */
#include "sim/transcript.h"

enum { SHORT = 2, PIECES = 30, LONG = 49, POLLED = 4096 }; /* elements, by protocol */
enum { IN_FLIGHT = 2000 };
enum { LIMIT = 4096, MOST = (1 << 20) / sizeof(float) };

static float in[MOST];
static float out[MOST];

static int fill(void **state)
{
    for (size_t i = 0; i < MOST; i++)
        in[i] = (float)(i + 1);
    return 0;
}

static int unbuffered(void **state)
{
    memset(out, 0, sizeof out);
    return start(state);
}

static int buffered(void **state)
{
    const int failed = unbuffered(state);
    hki_world_set_eager_limit(&world, LIMIT);
    return failed;
}

/* Rate times round trip is IN_FLIGHT elements. */
static int distant(void **state)
{
    return unbuffered(state) || !hki_world_set_high_latency(&world, 4);
}

static int (*const setups[])(void **) = {unbuffered, buffered, distant};

/* Issues a call without letting time pass. It sends from in[at], or receives into out[at]. */
static const hki_world_call *post(uint32_t rank, hki_op op, int peer, int32_t tag, size_t at,
                                  size_t n)
{
    const hki_signature s = {.op = op, .dtype = HK_F32, .root = peer, .tag = tag, .count = n};
    const hki_world_call *c = hki_world_issue(&world, rank, s, in + at, out + at);
    assert_non_null(c);
    return c;
}

static void assert_done(const hki_world_call *c) { assert_true(c->over && c->status == HK_OK); }
static void assert_received(size_t n) { assert_memory_equal(in, out, n * sizeof *in); }

static void assert_said(const char *text)
{
    if (!strstr(world.transcript, text)) fail_msg("no '%s' in:\n%s", text, world.transcript);
}

static void assert_not_said(const char *text)
{
    if (strstr(world.transcript, text)) fail_msg("'%s' in:\n%s", text, world.transcript);
}

/* Lets rank 0 read what rank 1 sends, by a receive that gets no message. */
static void listen_to_rank_1(void)
{
    static float unused;
    receives(0, 1, 99, &unused, 1);
    clear();
}

/* ---- Advance grants */

static void the_first_piece_replaces_a_granted_announcement(void **state)
{
    listen_to_rank_1();
    receives(1, 0, 0, out, LONG);
    sends(0, 1, 0, in, LONG);
    expect("1       recv #1 f32[49] from rank 0\n"
           "1 -> 0  advance @1 tag 0 f32[49]\n"
           "0       send #2 f32[49] to rank 1\n"
           "0 -> 1  data @1, 64 bytes\n"
           "0 -> 1  data @1, 64 bytes\n"
           "0 -> 1  data @1, 64 bytes\n"
           "0 -> 1  data @1, 4 bytes\n"
           "0       send #2: HK_OK\n"
           "1       recv #1: HK_OK\n");
    assert_received(LONG);
}

static void a_large_send_looks_for_an_advance_grant(void **state)
{
    const hki_world_call *receive = receives(1, 0, 0, out, POLLED);
    post(0, HKI_SEND, 1, 0, 0, POLLED);
    hki_p2p_start_send(world.rank[0].tasks.first);
    hki_world_run(&world, 1000);
    assert_not_said("announce");
    assert_done(receive);
    assert_received(POLLED);
}

static void another_tag_voids_an_advance_grant(void **state)
{
    receives(1, 0, 1, out, 1);
    const hki_world_call *other = sends(0, 1, 2, in + 1, 1);
    sends(0, 1, 1, in, 1);
    expect("1       recv #1 f32[1] from rank 0 tag 1\n"
           "1 -> 0  advance @1 tag 1 f32[1]\n"
           "0       send #1 f32[1] to rank 1 tag 2\n"
           "0 -> 1  eager #1 tag 2 f32[1], 4 bytes with it\n"
           "0       send #2 f32[1] to rank 1 tag 1\n"
           "0 -> 1  eager #2 tag 1 f32[1], 4 bytes with it\n"
           "1 -> 0  grant @2\n"
           "1       recv #1: HK_OK\n"
           "0       send #2: HK_OK\n");
    assert_false(other->over);
    assert_received(1);
}

static void an_advance_grant_may_cross_its_announcement(void **state)
{
    static const size_t counts[] = {0, SHORT, PIECES, LONG};
    for (size_t k = 0; k < HKI_COUNT(counts); k++) {
        clear();
        memset(out, 0, LONG * sizeof *out);
        const hki_world_call *send = post(0, HKI_SEND, 1, 0, 0, counts[k]);
        const hki_world_call *receive = post(1, HKI_RECV, 0, 0, 0, counts[k]);
        hki_world_run(&world, 100);
        assert_said("1 -> 0  advance");
        assert_said(counts[k] == LONG ? "0 -> 1  announce" : "0 -> 1  eager");
        assert_not_said("grant");
        assert_done(send);
        assert_done(receive);
        assert_received(counts[k]);
        assert_int_equal(peer_state(0, 1)->credit_used, 0);
    }
}

/* The advance grant names the first announcement, and only the second has its envelope. */
static void a_crossing_advance_grant_grants_no_later_send(void **state)
{
    const hki_world_call *other = post(0, HKI_SEND, 1, 2, 1, 1);
    const hki_world_call *first = post(0, HKI_SEND, 1, 1, 0, 1);
    const hki_world_call *second = post(0, HKI_SEND, 1, 1, 2, 1);
    post(1, HKI_RECV, 0, 1, 0, 1);
    hki_world_run(&world, 100);
    assert_said("advance @1 tag 1");
    assert_said("grant @2");
    assert_done(first);
    assert_false(other->over || second->over);
    assert_received(1);
}

static void no_advance_grant_behind_a_receive_from_any_rank(void **state)
{
    const hki_world_call *any = receives(1, HK_ANY_SOURCE, 0, out, 1);
    receives(1, 0, 0, out + 1, 1);
    assert_not_said("advance");
    sends(0, 1, 0, in, 1);
    assert_done(any);
    assert_said("1 -> 0  grant @1 + advance @2 tag 0 f32[1]\n");
    sends(0, 1, 0, in + 1, 1);
    assert_received(2);
}

/* The first receive waits for a send from its buffer, and the second for its turn. */
static void no_advance_grant_for_or_behind_a_blocked_receive(void **state)
{
    float relayed = -1;
    sends(1, 2, 5, out, 1);
    receives(1, 0, 0, out, 1);
    receives(1, 0, 0, out + 1, 1);
    const hki_world_call *send = sends(0, 1, 0, in, 1);
    assert_not_said("advance");
    assert_false(send->over);
    receives(2, 1, 5, &relayed, 1);
    assert_done(send);
    sends(0, 1, 0, in + 1, 1);
    assert_true(relayed == 0);
    assert_received(2);
}

static void grants_travel_with_an_announcement(void **state)
{
    sends(0, 1, 0, in, 1);
    clear();
    post(1, HKI_RECV, 0, 0, 0, 1);
    post(1, HKI_SEND, 0, 0, 1, 1);
    hki_world_run(&world, 100);
    expect("1       recv #1 f32[1] from rank 0\n"
           "1       send #2 f32[1] to rank 0\n"
           "1 -> 0  grant @1 + eager #2 tag 0 f32[1], 4 bytes with it\n"
           "1       recv #1: HK_OK\n"
           "0       send #1: HK_OK\n");
    post(0, HKI_RECV, 1, 0, 1, 1);
    hki_world_run(&world, 100);
    clear();
    post(1, HKI_RECV, 0, 0, 2, 1);
    post(1, HKI_SEND, 0, 0, 3, 1);
    hki_world_run(&world, 100);
    assert_said("1 -> 0  advance @2 tag 0 f32[1] + eager #4 tag 0 f32[1], 4 bytes with it\n");
    sends(0, 1, 0, in + 2, 1);
    receives(0, 1, 0, out + 3, 1);
    assert_received(4);
}

/* ---- High latency */

static void sends_to_posted_receives_need_no_answer(void **state)
{
    enum { CALLS = 9 };
    static const int32_t tags[CALLS] = {0, 0, 1, 2, 1, 0, 3, 4, 4};
    static const size_t order[CALLS] = {7, 6, 2, 0, 3, 4, 8, 1, 5};
    const hki_world_call *calls[2 * CALLS];
    for (size_t i = 0; i < CALLS; i++)
        calls[i] = post(1, HKI_RECV, 0, tags[i], i * LONG, LONG);
    hki_world_run(&world, 100);
    clear();
    for (size_t i = 0; i < CALLS; i++)
        calls[CALLS + i] = sends(0, 1, tags[order[i]], in + order[i] * LONG, LONG);
    assert_not_said("1 -> 0");
    for (int i = 0; i < 2 * CALLS; i++)
        assert_done(calls[i]);
    assert_received((size_t)CALLS * LONG);
    assert_false(sends(0, 1, 0, in, LONG)->over);
}

static void more_receives_are_reported_as_the_first_ones_match(void **state)
{
    for (size_t i = 0; i < HKI_MAX_POSTED + 5; i++)
        post(1, HKI_RECV, 0, 0, i, 1);
    listen_to_rank_1();
    assert_int_equal(peer_state(0, 1)->known_receives, HKI_MAX_POSTED);
    for (size_t i = 0; i < HKI_MAX_POSTED + 5; i++) {
        assert_done(sends(0, 1, 0, in + i, 1));
        assert_not_said("grant");
        clear();
    }
    assert_received(HKI_MAX_POSTED + 5);
}

static void a_payload_within_the_round_trip_leaves_before_its_grant(void **state)
{
    const hki_world_call *eager = sends(0, 1, 0, in, IN_FLIGHT);
    assert_said("data @1");
    const hki_world_call *longer = sends(0, 1, 0, in + IN_FLIGHT, IN_FLIGHT + 1);
    receives(1, 0, 99, out, 0); /* so that it reads */
    assert_not_said("data @2");
    assert_false(eager->over);
    receives(1, 0, 0, out, IN_FLIGHT);
    receives(1, 0, 0, out + IN_FLIGHT, IN_FLIGHT + 1);
    assert_done(eager);
    assert_done(longer);
    assert_received(2 * IN_FLIGHT + 1);
}

static void the_credit_bounds_the_payload_of_a_fast_link(void **state)
{
    assert_true(hki_world_set_high_latency(&world, 100000));
    receives(1, 0, 99, out, 0);
    for (int i = 0; i < 5; i++)
        post(0, HKI_SEND, 1, 0, 0, MOST);
    hki_world_run(&world, 100000);
    assert_int_equal(peer_state(1, 0)->arrived, 5);
    assert_int_equal(peer_state(1, 0)->stored, 3 * hki_p2p_cost(sizeof in));
}

/* ---- Eager sends */

static void an_eager_send_may_have_several_pieces(void **state)
{
    sends(0, 1, 0, in, PIECES);
    receives(1, 0, 0, out, PIECES);
    expect("0       send #1 f32[30] to rank 1\n"
           "0 -> 1  eager #1 tag 0 f32[30]\n"
           "0 -> 1  data @1, 48 bytes\n"
           "0 -> 1  data @1, 48 bytes\n"
           "0 -> 1  data @1, 24 bytes\n"
           "1       recv #1 f32[30] from rank 0\n"
           "1 -> 0  grant @1\n"
           "1       recv #1: HK_OK\n"
           "0       send #1: HK_OK\n");
    assert_received(PIECES);
}

/* A FIFO holds 16 messages, so the sender stops after the announcement and one piece. */
static void match_half_arrived(void)
{
    hki_sim_stall(world.sim, 1, 0, 10000);
    for (int i = 0; i < 14; i++)
        sends(0, 1, 1, in, 1);
    const hki_world_call *send = sends(0, 1, 0, in, PIECES);
    hki_sim_stall(world.sim, 0, hki_sim_now(world.sim), 20000);
    post(1, HKI_RECV, 0, 2, PIECES, 1);
    hki_world_run(&world, 10000);
    assert_non_null(peer_state(1, 0)->filling);
    assert_in_range(peer_state(1, 0)->filling->filled, 1, PIECES * sizeof *in - 1);
    const hki_world_call *receive = receives(1, 0, 0, out, PIECES);
    assert_false(send->over || receive->over);
    hki_world_run(&world, 20000);
    assert_done(send);
    assert_done(receive);
    assert_received(PIECES);
}

static void a_half_arrived_eager_message_can_be_matched(void **state) { match_half_arrived(); }
static void a_half_arrived_buffered_message_can_be_matched(void **state) { match_half_arrived(); }

static void unmatched_eager_sends_fall_back_to_rendezvous(void **state)
{
    enum { SENDS = 1500 };
    listen_to_rank_1();
    post(1, HKI_RECV, 0, 1, SENDS, 1);
    for (size_t i = 0; i < SENDS; i++)
        post(0, HKI_SEND, 1, 0, i, 1);
    hki_world_run(&world, 10000);
    assert_int_equal(peer_state(1, 0)->arrived, SENDS);
    assert_in_range(peer_state(1, 0)->stored, 1, (SENDS - 1) * hki_p2p_cost(sizeof *in));
    for (size_t i = 0; i < SENDS; i++)
        post(1, HKI_RECV, 0, 0, i, 1);
    hki_world_run(&world, 10000);
    assert_received(SENDS);
    assert_int_equal(peer_state(0, 1)->credit_used + peer_state(1, 0)->stored, 0);
}

/* ---- Buffered sends */

static void a_buffered_send_needs_no_grant(void **state)
{
    sends(0, 1, 7, in, SHORT);
    receives(1, 0, 7, out, SHORT);
    receives(1, 0, 7, out + SHORT, PIECES);
    sends(0, 1, 7, in + SHORT, PIECES);
    expect("0       send #1 f32[2] to rank 1 tag 7\n"
           "0 -> 1  buffered #1 tag 7 f32[2], 8 bytes with it\n"
           "0       send #1: HK_OK\n"
           "1       recv #1 f32[2] from rank 0 tag 7\n"
           "1       recv #1: HK_OK\n"
           "1       recv #2 f32[30] from rank 0 tag 7\n"
           "0       send #2 f32[30] to rank 1 tag 7\n"
           "0 -> 1  buffered #2 tag 7 f32[30]\n"
           "0 -> 1  data @2, 48 bytes\n"
           "0 -> 1  data @2, 48 bytes\n"
           "0 -> 1  data @2, 24 bytes\n"
           "0       send #2: HK_OK\n"
           "1       recv #2: HK_OK\n");
    assert_received(SHORT + PIECES);
}

static void only_sends_to_others_up_to_the_limit_are_buffered(void **state)
{
    assert_done(sends(0, 1, 0, in, LIMIT / sizeof *in));
    assert_false(sends(0, 1, 0, in, LIMIT / sizeof *in + 1)->over);
    assert_false(sends(0, 0, 0, in, 1)->over);
}

static void a_send_without_credit_resumes_when_credit_arrives(void **state)
{
    enum { COUNT = LIMIT / sizeof *in };
    const size_t fit = HKI_CREDIT_BYTES / hki_p2p_cost(LIMIT);
    const size_t batch = HKI_CREDIT_BATCH / hki_p2p_cost(LIMIT) + 1;
    for (size_t i = 0; i < fit; i++)
        assert_done(sends(0, 1, 0, in + i, COUNT));
    clear();
    const hki_world_call *waits = sends(0, 1, 0, in + fit, COUNT);
    assert_said("0 -> 1  announce");
    assert_in_range(peer_state(1, 0)->stored, HKI_CREDIT_BATCH, HKI_CREDIT_BYTES);
    for (size_t i = 0; i <= fit; i++) {
        assert_int_equal(waits->over, i * hki_p2p_cost(LIMIT) >= HKI_CREDIT_BATCH);
        clear();
        assert_done(receives(1, 0, 0, out, COUNT));
        assert_memory_equal(in + i, out, LIMIT);
        assert_int_equal(strstr(world.transcript, "1 -> 0  credit") != NULL, (i + 1) % batch == 0);
        if (i + 1 == batch) assert_done(sends(0, 1, 1, in, COUNT));
    }
    assert_done(waits);
    assert_int_equal(peer_state(0, 1)->credit_used,
                     peer_state(1, 0)->credit_due + peer_state(1, 0)->stored);
}

/* As if rank 1 had received a full credit of messages, and not yet said so. */
static void withhold_credit(void) { peer_state(0, 1)->credit_used = HKI_CREDIT_BYTES; }

static void return_credit(void)
{
    hki_tasks *tasks = &world.rank[1].tasks;
    hki_p2p_peer *peer = hki_p2p_peer_of(tasks, 0);
    peer->credit_due += HKI_CREDIT_BYTES;
    hki_p2p_mark_active(&tasks->p2p, peer);
    hki_p2p_flush(tasks, peer);
}

static void a_send_without_credit_can_be_received(void **state)
{
    withhold_credit();
    const hki_world_call *send = sends(0, 1, 0, in, LONG);
    assert_false(send->over);
    assert_done(receives(1, 0, 0, out, LONG));
    assert_done(send);
    assert_received(LONG);
}

/* The receives come `delay_us` after the credit, so their grants cross more or fewer resume
 * records. There are more of them than a FIFO holds. Returns whether any did cross. */
static bool resume_beside_grants(size_t n, uint64_t delay_us)
{
    enum { SENDS = 40 };
    const hki_world_call *calls[2 * SENDS];
    withhold_credit();
    const hki_world_call *large = sends(0, 1, 9, in, POLLED);
    for (size_t i = 0; i < SENDS; i++)
        calls[i] = sends(0, 1, (int32_t)(i % 3), in + i * n, n);
    clear();
    return_credit();
    hki_world_run(&world, delay_us);
    for (size_t i = 0; i < SENDS; i++)
        calls[SENDS + i] = post(1, HKI_RECV, 0, (int32_t)(i % 3), i * n, n);
    hki_world_run(&world, 10000);
    for (size_t i = 0; i < 2 * (size_t)SENDS; i++)
        assert_done(calls[i]);
    assert_received(SENDS * n);
    assert_said("0 -> 1  resume @2");
    assert_false(large->over || hki_is_broken(&world.rank[0].tasks));
    assert_int_equal(peer_state(0, 1)->credit_used, peer_state(1, 0)->credit_due);
    assert_int_equal(peer_state(1, 0)->stored, 0);
    return strstr(world.transcript, "grant") != NULL;
}

static void a_resumed_send_may_cross_its_grant(void **state)
{
    static const size_t counts[] = {0, SHORT, LONG};
    for (size_t k = 0; k < HKI_COUNT(counts); k++) {
        unsigned seen = 0;
        for (uint64_t delay_us = 0; delay_us < 2000; delay_us = 2 * delay_us + 1) {
            assert_int_equal(buffered(state), 0);
            seen |= 1U << resume_beside_grants(counts[k], delay_us);
            end(state);
        }
        assert_int_equal(seen, 3);
    }
}

static void an_unreceived_buffered_message_is_reported_at_destroy(void **state)
{
    assert_done(sends(0, 1, 7, in, SHORT));
    hki_world_leave(&world, 1);
    hki_world_run(&world, 200000);
    assert_int_equal(world.rank[1].failure.report.status, HK_PEER_LEFT);
    assert_said("send #1 f32[2] to rank 1 tag 7");
    assert_int_equal(receives(0, 1, 0, out, 1)->status, HK_PEER_LEFT);
}

/* Rank 0 is stopped before it can read the credit. */
static void unread_credit_does_not_delay_destroy(void **state)
{
    peer_state(0, 1)->credit_used = peer_state(1, 0)->credit_due = HKI_CREDIT_BATCH - 1;
    sends(0, 1, 0, in, SHORT);
    hki_sim_stall(world.sim, 0, hki_sim_now(world.sim), HKI_SIM_NEVER);
    receives(1, 0, 0, out, SHORT);
    assert_said("1 -> 0  credit");
    hki_world_leave(&world, 1);
    hki_world_run(&world, 100);
    assert_true(world.rank[1].left);
}

/* ---- Mismatches */

typedef enum post_order { SEND_FIRST, RECEIVE_FIRST, CROSSING } post_order;

static void check_mismatch(size_t count, hk_dtype dtype, size_t their_count, post_order order)
{
    const hki_signature s = {.op = HKI_RECV, .dtype = dtype, .count = their_count};
    const hki_world_call *send = order == SEND_FIRST ? sends(0, 1, 0, in, count) : NULL;
    const hki_world_call *receive = hki_world_issue(&world, 1, s, NULL, out);
    if (order == RECEIVE_FIRST) hki_world_run(&world, 100);
    if (!send) send = sends(0, 1, 0, in, count);
    hki_world_run(&world, 200000);
    assert_int_equal(receive->status, HK_MISMATCH);
    assert_said(dtype == HK_F32 ? "They differ in count." : "They differ in type.");
    assert_true(out[0] == 0 && out[their_count] == 0);
    if (count * sizeof *in <= world.rank[0].tasks.p2p.eager_limit && send->status == HK_OK) {
        send = receives(0, 1, 0, out, 1);
        hki_world_run(&world, 200000);
    }
    assert_int_equal(send->status, HK_MISMATCH);
}

/* With the limit, the sizes also lie on different sides of it. */
static void every_protocol_reports_a_mismatch(void **state)
{
    static const size_t counts[] = {1, 8, PIECES, LONG, LIMIT / 4, LIMIT / 4 + 1, POLLED};
    for (size_t k = 0; k < HKI_COUNT(counts); k++)
        for (int variant = 0; variant < 3 * 3 * 3; variant++) {
            const size_t n = counts[k];
            const int how = variant / 3 % 3;
            assert_int_equal(setups[variant % 3](state), 0);
            check_mismatch(n, how == 1 ? HK_I32 : HK_F32, n + how - 1, (post_order)(variant / 9));
            end(state);
        }
}

/* ---- Limits */

static void exchange_around_the_wrap(uint32_t before, size_t n, post_order order)
{
    const hki_world_call *calls[8];
    peer_state(0, 1)->announced = peer_state(1, 0)->arrived = HKI_ORDINAL_MASK - before;
    for (size_t i = 0; i < 4; i++) {
        if (order == SEND_FIRST) calls[i] = sends(0, 1, 0, in + i * n, n);
        calls[4 + i] = post(1, HKI_RECV, 0, 0, i * n, n);
        if (order == RECEIVE_FIRST) hki_world_run(&world, 100);
        if (order != SEND_FIRST) calls[i] = post(0, HKI_SEND, 1, 0, i * n, n);
        if (order != CROSSING) hki_world_run(&world, 100);
    }
    hki_world_run(&world, 1000);
    for (size_t i = 0; i < 8; i++)
        assert_done(calls[i]);
    assert_received(4 * n);
    assert_int_equal(peer_state(1, 0)->arrived, 3 - before);
}

static void ordinals_wrap_around(void **state)
{
    static const size_t counts[] = {SHORT, PIECES, LONG};
    for (size_t k = 0; k < HKI_COUNT(counts); k++)
        for (int variant = 0; variant < 3 * 3 * 3; variant++) {
            assert_int_equal(setups[variant % 3](state), 0);
            exchange_around_the_wrap(variant / 3 % 3, counts[k], (post_order)(variant / 9));
            end(state);
        }
}

/* If the ordinals went full circle, a grant for a later send would move the old one's payload. The
 * test skips the messages in between. */
static void ordinals_do_not_lap_an_unmatched_send(void **state)
{
    const uint32_t half = HKI_ORDINAL_MASK / 2 + 1;
    const hki_world_call *old = sends(0, 1, 1, in, LONG);
    sends(0, 1, 9, in, 0);
    receives(1, 0, 9, out, 0);
    peer_state(0, 1)->announced = peer_state(1, 0)->arrived = half;
    const hki_world_call *later = sends(0, 1, 2, in + LONG, LONG);
    receives(1, 0, 2, out + LONG, LONG);
    assert_int_equal(peer_state(0, 1)->announced, half);
    receives(1, 0, 1, out, LONG);
    assert_done(old);
    assert_done(later);
    assert_received(2 * (size_t)LONG);
}

/* A second grant for the same send would be HK_CORRUPT. */
static void without_memory_earlier_records_are_handled_once(void **state)
{
    listen_to_rank_1();
    const hki_world_call *send = sends(0, 1, 0, in, 1);
    post(1, HKI_RECV, 0, 0, 0, 1);
    const hki_world_call *reply = post(1, HKI_SEND, 0, 0, 1, 1);
    const uint64_t allocations = hki_alloc_count();
    hki_alloc_fail_at(1);
    hki_world_run(&world, 100);
    assert_said("grant @1 + eager #2");
    assert_done(send);
    assert_int_equal(hki_alloc_count(), allocations + 2); /* the failed one and its retry */
    receives(0, 1, 0, out + 1, 1);
    assert_done(reply);
    assert_received(2);
}

/* ---- Forged messages */

static forgery record(uint8_t kind, uint64_t bytes, uint32_t number, int32_t tag)
{
    return (forgery){.bytes = HKI_RECORD_BYTES, .records = {{kind, HK_F32, bytes, number, tag}}};
}

static forgery piece(uint32_t ordinal, size_t bytes)
{
    return (forgery){.bytes = bytes, .piece_of = ordinal};
}

static void assert_corrupt(const hki_world_call *c, size_t which)
{
    if (c->status != HK_CORRUPT) fail_msg("forgery %zu was accepted:\n%s", which, world.transcript);
    assert_int_equal(world.rank[0].failure.report.culprit, 2);
}

/* Rank 0 has granted a receive of 40 bytes in advance, and has announced one send to rank 2. The
 * limit is 32 bytes. The first message of each pair is valid. */
static void forged_records_break_the_communicator(void **state)
{
    const forgery nothing = record(HKI_RECORD_CREDIT, 0, 0, 0);
    const forgery grant = record(HKI_RECORD_GRANT, 0, 1, 0);
    const forgery filling = record(HKI_RECORD_EAGER, 40, 1, 1);
    const forgery pairs[][2] = {
        {nothing, record(HKI_RECORD_CREDIT, 1, 0, 0)},
        {nothing, record(HKI_RECORD_ADVANCE, 4, 3, 0)},
        {nothing, record(HKI_RECORD_ADVANCE, 4, HKI_ORDINAL_MASK + 2, 0)},
        {nothing, record(HKI_RECORD_POSTED, 4, 3, 0)},
        {nothing, record(HKI_RECORD_POSTED, 4, HKI_ORDINAL_MASK + 2, 0)},
        {record(HKI_RECORD_POSTED, LONG * sizeof *in, 1, 0), grant},
        {nothing, record(HKI_RECORD_BUFFERED, 36, 1, 1)},
        {nothing, {.bytes = 24, .records = {{.kind = HKI_RECORD_CREDIT}}}},
        {nothing, {.bytes = 32, .records = {grant.records[0], grant.records[0]}}},
        {nothing, {.bytes = 32, .records = {{.kind = HKI_RECORD_ANNOUNCE}, grant.records[0]}}},
        {nothing, piece(1, 0)},
        {nothing, piece(1, 44)},
        {nothing, piece(2, 4)},
        {grant, grant},
        {record(HKI_RECORD_ADVANCE, LONG * sizeof *in, 1, 0), grant},
        {record(HKI_RECORD_ANNOUNCE, 40, 1, 1), piece(1, 40)},
        {record(HKI_RECORD_ANNOUNCE, 40, 1, 1), piece(2, 40)},
        {filling, piece(1, 0)},
        {filling, piece(1, 44)},
        {filling, piece(2, 40)},
        {filling, record(HKI_RECORD_ANNOUNCE, 40, 2, 0)},
        {piece(1, 36), piece(1, 8)},
        {nothing, record(HKI_RECORD_RESUME, 8, 1, 0)},
        {filling, record(HKI_RECORD_RESUME, 0, 1, 1)},
        {record(HKI_RECORD_ANNOUNCE, 40, 1, 1), record(HKI_RECORD_RESUME, 40, 1, 1)},
        {record(HKI_RECORD_ANNOUNCE, 40, 1, 1), record(HKI_RECORD_RESUME, 8, 1, 1)},
        {record(HKI_RECORD_ANNOUNCE, 40, 1, 0), record(HKI_RECORD_RESUME, 8, 1, 0)},
        {record(HKI_RECORD_BUFFERED, 0, 1, 1), record(HKI_RECORD_RESUME, 0, 1, 1)},
    };
    for (size_t i = 0; i < HKI_COUNT(pairs); i++) {
        assert_int_equal(unbuffered(state), 0);
        hki_world_set_eager_limit(&world, 32);
        hki_sim_act(world.sim, 2, ignore_all, NULL);
        const hki_world_call *receive = receives(0, 2, 0, out, 10);
        sends(0, 2, 0, in, LONG);
        forge(pairs[i][0]);
        assert_false(receive->over);
        forge(pairs[i][1]);
        assert_corrupt(receive, i);
        assert_true(out[10] == 0);
        end(state);
    }
}

static void a_sender_that_exceeds_its_credit_breaks_the_communicator(void **state)
{
    const size_t fit = HKI_CREDIT_BYTES / hki_p2p_cost(0);
    for (int kind = HKI_RECORD_EAGER; kind <= HKI_RECORD_BUFFERED; kind++) {
        assert_int_equal(buffered(state), 0);
        const hki_world_call *receive = receives(0, 2, 0, out, 1);
        for (size_t i = 0; i < fit; i++)
            forge(record((uint8_t)kind, 0, 1, 1));
        assert_false(receive->over);
        forge(record((uint8_t)kind, 0, 1, 1));
        assert_corrupt(receive, (size_t)kind);
        end(state);
    }
}

static void too_many_posted_receives_break_the_communicator(void **state)
{
    const hki_world_call *receive = receives(0, 2, 0, out, 1);
    for (int32_t i = 0; i < HKI_MAX_POSTED; i++)
        forge(record(HKI_RECORD_POSTED, 4, 1, i));
    assert_false(receive->over);
    forge(record(HKI_RECORD_POSTED, 4, 1, 0));
    assert_corrupt(receive, 0);
}

#define DISTANT(test) cmocka_unit_test_setup_teardown(test, distant, end)
#define UNBUFFERED(test) cmocka_unit_test_setup_teardown(test, unbuffered, end)
#define BUFFERED(test) cmocka_unit_test_setup_teardown(test, buffered, end)

int main(int argc, char **argv)
{
    const struct CMUnitTest tests[] = {
        UNBUFFERED(the_first_piece_replaces_a_granted_announcement),
        UNBUFFERED(a_large_send_looks_for_an_advance_grant),
        UNBUFFERED(another_tag_voids_an_advance_grant),
        UNBUFFERED(an_advance_grant_may_cross_its_announcement),
        UNBUFFERED(a_crossing_advance_grant_grants_no_later_send),
        UNBUFFERED(no_advance_grant_behind_a_receive_from_any_rank),
        UNBUFFERED(no_advance_grant_for_or_behind_a_blocked_receive),
        UNBUFFERED(grants_travel_with_an_announcement),
        DISTANT(sends_to_posted_receives_need_no_answer),
        DISTANT(more_receives_are_reported_as_the_first_ones_match),
        DISTANT(a_payload_within_the_round_trip_leaves_before_its_grant),
        UNBUFFERED(the_credit_bounds_the_payload_of_a_fast_link),
        DISTANT(too_many_posted_receives_break_the_communicator),
        UNBUFFERED(an_eager_send_may_have_several_pieces),
        UNBUFFERED(a_half_arrived_eager_message_can_be_matched),
        BUFFERED(a_half_arrived_buffered_message_can_be_matched),
        UNBUFFERED(unmatched_eager_sends_fall_back_to_rendezvous),
        BUFFERED(a_buffered_send_needs_no_grant),
        BUFFERED(only_sends_to_others_up_to_the_limit_are_buffered),
        BUFFERED(a_send_without_credit_resumes_when_credit_arrives),
        BUFFERED(a_send_without_credit_can_be_received),
        cmocka_unit_test(a_resumed_send_may_cross_its_grant),
        BUFFERED(an_unreceived_buffered_message_is_reported_at_destroy),
        BUFFERED(unread_credit_does_not_delay_destroy),
        cmocka_unit_test(every_protocol_reports_a_mismatch),
        cmocka_unit_test(ordinals_wrap_around),
        UNBUFFERED(ordinals_do_not_lap_an_unmatched_send),
        UNBUFFERED(without_memory_earlier_records_are_handled_once),
        cmocka_unit_test(forged_records_break_the_communicator),
        cmocka_unit_test(a_sender_that_exceeds_its_credit_breaks_the_communicator),
    };
    setenv("HOCKET_DEBUG", "VERSION", 0); /* no warnings: many communicators break */
    if (argc > 1) cmocka_set_test_filter(argv[1]);
    return cmocka_run_group_tests(tests, fill, NULL);
}
