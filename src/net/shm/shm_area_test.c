/* SPDX-License-Identifier: Apache-2.0
 *
 * Lanes in memory: what the two ends of one may rely on, what goes without a copy, what becomes of
 * an area that failed, and that nothing in a peer's memory is trusted. */
#include "net/shm/shm_area.h"

#include "net/lanes_test.h"
#include "net/shm/shm_port.h"

#define SLOT ((size_t)224 << 10) /* nine of them fill the ring */

static lanes w;

static int two_ranks(void **state)
{
    lanes_open(&w, 2, SLOT);
    return 0;
}

static int three_ranks(void **state)
{
    lanes_open(&w, 3, SLOT);
    return 0;
}

static int close_all(void **state)
{
    lanes_close(&w);
    return 0;
}

static hki_shm_area *area_of(uint32_t rank) { return w.board[rank]->context; }
static void break_rank(uint32_t rank, const hki_failure_report *why)
{
    assert_true((w.board[rank]->ops->fail)(w.board[rank], why, false));
}
static bool needed(uint32_t rank) { return w.board[rank]->ops->needed(w.board[rank]); }

/* ---- Messages */

static void sizes_of_all_kinds_arrive_in_order(void **state)
{
    static const size_t sizes[] = {
        0,        1,   HKI_SHM_INLINE, HKI_SHM_INLINE + 1, HKI_SHM_OVERFLOW, HKI_SHM_OVERFLOW + 1,
        SLOT - 1, SLOT};
    for (uint32_t k = 0; k < HKI_COUNT(sizes); k++)
        assert_int_equal(send_message(w.port[0], 1, k, sizes[k]), HKI_GO);
    for (uint32_t k = 0; k < HKI_COUNT(sizes); k++)
        assert_int_equal(take_message(w.port[1], 0, k, sizes[k]), HKI_GO);
    assert_int_equal(take_message(w.port[1], 0, 0, 0), HKI_NOT_YET);
    assert_int_equal(w.port[1]->stats.messages_received, HKI_COUNT(sizes));
}

static void the_ring_is_prefaulted_before_it_is_written(void **state)
{
    const shm_port *p = (const shm_port *)w.port[0];
    for (uint32_t k = 1; k <= 8; k++) {
        assert_int_equal(send_message(w.port[0], 1, k, SLOT), HKI_GO);
        assert_in_range(p->rings->touched * HKI_LINE, k * SLOT, k * SLOT + HKI_SHM_RING / 4);
    }
}

static void a_writer_runs_ahead_and_its_marks_settle(void **state)
{
    enum { BYTES = 32 << 10 };
    lanes_open(&w, 2, BYTES);
    hki_port *out = hki_shm_port(area_of(0), LANE_CHANNELS - 1),
             *in = hki_shm_port(area_of(1), LANE_CHANNELS - 1);
    void *at[2];
    hki_outgoing o = {.peers = &in->rank, .n = 1, .bytes = BYTES, .marked = true};
    uint32_t sent = 0, taken = 0;
    uint64_t mark = 0;
    while (sent < 100) {
        for (; out->ops->reserve(out, &o, &(hki_places){.at = at}) == HKI_GO;
             o.fingerprint = ++sent) {
            write_message(at[0], BYTES, 0, sent);
            mark = out->ops->commit(out, &o);
        }
        assert_int_equal(sent - taken, HKI_SHM_CELLS);
        assert_int_equal(take_message(in, 0, taken++, BYTES), HKI_GO);
    }
    for (; taken < sent; taken++) {
        assert_false(out->ops->settled(out, mark, false));
        assert_int_equal(take_message(in, 0, taken, BYTES), HKI_GO);
    }
    assert_true(out->ops->settled(out, mark, false));
    out->ops->close(out);
    in->ops->close(in);
    lanes_close(&w);
}

static void a_peer_that_is_creating_its_area_is_not_lost(void **state)
{
    const hki_shm_area *a = area_of(0);
    hki_segment_entry *entry = hki_segment_directory(a->segment->base);
    while (!entry->uid)
        entry++;
    const uint64_t uid = atomic_exchange(&entry->uid, 0); /* only its status block is shown */
    assert_int_equal(take_message(w.port[1], 0, 0, 8), HKI_NOT_YET);
    assert_int_equal(w.port[1]->status, HK_OK);
    entry->uid = uid;
    assert_int_equal(send_message(w.port[0], 1, 0, 8), HKI_GO);
    assert_int_equal(take_message(w.port[1], 0, 0, 8), HKI_GO);
}

static void a_small_one_needs_one_call_at_each_end(void **state)
{
    uint8_t payload[200];
    const uint32_t to = 1;
    write_message(payload, sizeof payload, 0, 5);
    hki_port *from = w.port[0], *at = w.port[1];
    assert_int_equal(take_message(at, 0, 5, sizeof payload), HKI_NOT_YET);
    assert_int_equal(from->ops->send(from, &to, 1, payload, sizeof payload, 5), HKI_GO);
    assert_null(at->ops->glance(at, 0, sizeof payload, 6));
    assert_null(at->ops->glance(at, 0, sizeof payload - 1, 5));
    check_message(at->ops->glance(at, 0, sizeof payload, 5), sizeof payload, 0, 5);
    at->ops->release(at, 0);
}

/* Its place in the ring is known at a glance once that part of it was read. */
static void a_small_one_may_go_by_the_ring(void **state)
{
    static const uint32_t both[] = {1, 2};
    static uint8_t payload[HKI_SHM_SMALL];
    hki_port *from = w.port[0];
    for (uint32_t k = 0; k < 3; k++) {
        const size_t bytes = k < 2 ? HKI_SHM_SMALL : HKI_SHM_OVERFLOW + 1;
        write_message(payload, bytes, 0, k);
        from->stores = k % 3;
        assert_int_equal(from->ops->send(from, both, 2, payload, bytes, k), HKI_GO);
        for (uint32_t r = 1; r <= 2; r++) {
            hki_port *at = w.port[r];
            const void *there = at->ops->glance(at, 0, bytes, k);
            if (!k) {
                assert_null(there);
                assert_int_equal(take_message(at, 0, k, bytes), HKI_GO);
                continue;
            }
            assert_null(at->ops->glance(at, 0, bytes - 1, k));
            assert_null(at->ops->glance(at, 0, bytes, k + 1));
            assert_null(at->ops->glance(at, 0, bytes, k | (uint64_t)1 << 32)); /* all 64 bits */
            check_message(there, bytes, 0, k);
            at->ops->release(at, 0);
        }
    }
}

static void several_readers_share_one_copy(void **state)
{
    static const uint32_t both[] = {1, 2};
    uint8_t payload[300];
    write_message(payload, sizeof payload, 0, 5);
    assert_int_equal(w.port[0]->ops->send(w.port[0], both, 2, payload, sizeof payload, 5), HKI_GO);
    assert_int_equal(((const shm_port *)w.port[0])->rings->head, lines_for(sizeof payload));
    for (uint32_t r = 1; r <= 2; r++)
        assert_int_equal(take_message(w.port[r], 0, 5, sizeof payload), HKI_GO);
}

/* But not a cell, which its reader polls. */
static void the_ring_is_written_past_the_caches_if_told(void **state)
{
    static const uint32_t to = 1;
    void *at[2];
    hki_places places = {.at = at};
    hki_port *p = w.port[0];
    for (int streams = 0; streams < 2; streams++) {
        p->stores = streams ? HKI_STREAMING_STORES : HKI_VECTOR_STORES;
        assert_int_equal(
            p->ops->reserve(p, &(hki_outgoing){.peers = &to, .n = 1, .bytes = SLOT}, &places),
            HKI_GO);
        assert_int_equal(places.cached, !streams);
        assert_int_equal(
            p->ops->reserve(p, &(hki_outgoing){.peers = &to, .n = 1, .bytes = 8}, &places), HKI_GO);
        assert_int_equal(places.cached, 1);
    }
}

static void a_small_one_goes_to_all_or_none(void **state)
{
    static const uint32_t both[] = {1, 2};
    static uint8_t payload[HKI_SHM_SMALL];
    hki_port *from = w.port[0];
    uint32_t sent = 0, small = 0;
    while (send_message(from, 1, sent, SLOT) == HKI_GO) /* until the ring is full */
        sent++;
    write_message(payload, sizeof payload, 0, 5);
    while (from->ops->send(from, &both[1], 1, payload, sizeof payload, 5) == HKI_GO)
        small++;
    assert_true(sent < HKI_SHM_CELLS && small < HKI_SHM_CELLS);
    assert_int_equal(from->holder, 1);
    assert_int_equal(from->ops->unread(from, 2), small);
    for (uint32_t k = 0; k < sent; k++)
        assert_int_equal(take_message(w.port[1], 0, k, SLOT), HKI_GO);
    for (uint32_t k = 0; k < small; k++)
        assert_int_equal(take_message(w.port[2], 0, 5, sizeof payload), HKI_GO);
    for (uint32_t k = 0; k < HKI_SHM_CELLS; k++) /* until the lane is */
        assert_int_equal(from->ops->send(from, both, 1, payload, sizeof payload, k), HKI_GO);
    assert_int_equal(from->ops->send(from, both, 2, payload, sizeof payload, 0), HKI_NOT_YET);
    assert_int_equal(from->ops->unread(from, 2), 0);
}

static void a_full_lane_names_its_reader(void **state)
{
    uint32_t sent = 0;
    while (send_message(w.port[0], 1, sent, 8) == HKI_GO)
        sent++;
    assert_int_equal(sent, HKI_SHM_CELLS);
    assert_int_equal(w.port[0]->holder, 1);
    assert_int_equal(w.port[0]->ops->unread(w.port[0], 1), HKI_SHM_CELLS);
    assert_int_equal(take_message(w.port[1], 0, 0, 8), HKI_GO);
    assert_int_equal(send_message(w.port[0], 1, sent, 8), HKI_GO);
    assert_int_equal(send_message(w.port[0], 1, sent + 1, 8), HKI_NOT_YET);
    for (uint32_t k = 1; k <= sent; k++)
        assert_int_equal(take_message(w.port[1], 0, k, 8), HKI_GO);
    assert_int_equal(w.port[0]->ops->unread(w.port[0], 1), 0);
}

static void the_ring_is_written_again_once_it_was_read(void **state)
{
    const uint32_t all = 60;
    for (uint32_t sent = 0, taken = 0; taken < all; taken++) {
        while (sent < all && send_message(w.port[0], 1, sent, SLOT - sent) == HKI_GO)
            sent++;
        assert_true(sent == all || sent - taken >= w.shape.slots);
        assert_int_equal(take_message(w.port[1], 0, taken, SLOT - taken), HKI_GO);
    }
}

static void the_slowest_reader_holds_the_ring(void **state)
{
    static const uint32_t both[] = {1, 2};
    uint32_t sent = 0;
    for (; send_to(w.port[0], both, 2, sent, SLOT) == HKI_GO; sent++)
        assert_int_equal(take_message(w.port[1], 0, sent, SLOT), HKI_GO);
    assert_true(sent >= w.shape.slots);
    assert_int_equal(w.port[0]->holder, 2);
    assert_int_equal(take_message(w.port[2], 0, 0, SLOT), HKI_GO);
    assert_int_equal(send_to(w.port[0], both, 2, sent, SLOT), HKI_GO);
    for (uint32_t k = 1; k <= sent; k++)
        assert_int_equal(take_message(w.port[2], 0, k, SLOT), HKI_GO);
}

/* ---- Many communicators */

/* A second communicator of ranks 0 and 1, as rank 0 sees it. */
static hki_board *join_another(uint64_t uid, char error[160])
{
    static hki_shape shape;
    shape = w.shape;
    shape.uid = uid;
    shape.rank = 0;
    return hki_control_join_local(&(hki_joining){.error = error,
                                                 .shape = &shape,
                                                 .peers = w.peers,
                                                 .segment = &w.segment[0],
                                                 .bell = w.bell});
}

static void a_rank_alone_on_its_host_takes_less_memory(void **state)
{
    char error[160];
    w.peer[1].group = 1;
    hki_board *b = join_another(78, error);
    assert_non_null(b);
    assert_true(2 * ((const hki_shm_area *)b->context)->ring_bytes <= area_of(0)->ring_bytes);
    hki_port *p = hki_shm_port(b->context, 0);
    for (uint32_t k = 0; k < 20; k++) {
        assert_int_equal(send_message(p, 0, k, SLOT), HKI_GO);
        assert_int_equal(take_message(p, 0, k, SLOT), HKI_GO);
    }
    p->ops->close(p);
    b->ops->leave(b);
}

static void too_many_communicators_are_named(void **state)
{
    char error[160] = "";
    for (uint64_t uid = 1000; !hki_segment_publish(&w.segment[0], uid, w.segment[0].base);)
        uid++;
    assert_null(join_another(78, error));
    assert_string_equal(error,
                        "this process has 4096 communicators: destroy those that are not needed");
}

/* ---- Without a copy */

static uint64_t lend(const void *memory, size_t bytes, uint32_t number)
{
    return offer(w.port[0], memory, bytes, number, false, 0);
}

static void lent_memory_is_read_where_it_lies(void **state)
{
    hki_port *from = w.port[0], *at = w.port[1];
    hki_msg m;
    uint8_t *memory = hki_segment_alloc(&w.segment[0], SLOT);
    write_message(memory, SLOT, 0, 3);
    assert_true(from->ops->lendable(from, memory, SLOT, false));
    assert_false(from->ops->lendable(from, &m, sizeof m, false));
    const uint64_t mark = lend(memory, SLOT, 3);
    assert_int_not_equal(mark, 0);
    assert_int_equal(at->ops->peek(at, 0, &m), HKI_GO);
    assert_ptr_equal(m.data, memory);
    assert_false(from->ops->settled(from, mark, false));
    assert_int_equal(from->holder, 1);
    at->ops->release(at, 0);
    assert_true(from->ops->settled(from, mark, false));
    assert_int_equal(from->lent, SLOT);
}

static void what_a_failed_rank_lent_does_not_count(void **state)
{
    hki_port *at = w.port[1];
    hki_msg m;
    uint8_t *memory = hki_segment_alloc(&w.segment[0], SLOT);
    lend(memory, SLOT, 3);
    assert_int_equal(at->ops->peek(at, 0, &m), HKI_GO);
    break_rank(0, &(hki_failure_report){.status = HK_TIMEOUT});
    at->ops->release(at, 0);
    assert_int_equal(at->status, HK_ABORTED);
    assert_int_equal(at->culprit, 0);
}

static uint8_t ordinary[SLOT], place[SLOT]; /* in no segment */

static void ordinary_memory_is_fetched_to_where_it_belongs(void **state)
{
    hki_port *from = w.port[0], *at = w.port[1];
    hki_msg m;
    write_message(ordinary, SLOT, 0, 3);
    assert_true(from->ops->lendable(from, ordinary, SLOT, true));
    const uint64_t mark = offer(w.port[0], ordinary, SLOT, 3, true, 0);
    at->ops->expect(at, 0, place, SLOT, 0, 3);
    assert_int_equal(at->ops->peek(at, 0, &m), HKI_GO);
    assert_true(m.placed);
    check_message(place, SLOT, 0, 3);
    assert_false(from->ops->settled(from, mark, true));
    at->ops->release(at, 0);
    assert_true(from->ops->settled(from, mark, true));
}

/* What was fetched with an earlier message is not read again, unless it belongs elsewhere. */
static void several_messages_are_fetched_at_a_time(void **state)
{
    enum { PIECE = SLOT / 4 };
    hki_port *at = w.port[1];
    hki_msg m;
    memset(ordinary, 1, SLOT);
    memset(place, 0, SLOT);
    for (size_t k = 0; k < 4; k++) {
        const size_t after = SLOT - (k + 1) * PIECE;
        uint8_t *to = k < 3 ? place + k * PIECE : place;
        offer(w.port[0], ordinary + k * PIECE, PIECE, 3, true, after);
        at->ops->expect(at, 0, to, PIECE, k ? after : after - PIECE, 3);
        assert_int_equal(at->ops->peek(at, 0, &m), HKI_GO);
        assert_true(m.placed);
        assert_int_equal(to[0], k < 3 ? 1 : 2);
        assert_int_equal(to[PIECE - 1], k < 3 ? 1 : 2);
        assert_int_equal(place[SLOT - 1], 0); /* that was not free */
        at->ops->release(at, 0);
        memset(ordinary, 2, SLOT);
    }
}

static void what_has_no_place_yet_is_copied_by_its_sender(void **state)
{
    hki_port *from = w.port[0], *at = w.port[1];
    hki_msg m;
    for (uint32_t k = 0; k < 20; k++) { /* more than fit the ring */
        write_message(ordinary, SLOT, 0, k);
        const uint64_t mark = offer(w.port[0], ordinary, SLOT, k, true, 0);
        assert_int_equal(at->ops->peek(at, 0, &m), HKI_NOT_YET);
        assert_int_equal(at->ops->peek(at, 0, &m), HKI_NOT_YET);
        assert_false(from->ops->settled(from, mark, true));
        assert_int_equal(take_message(at, 0, k, SLOT), HKI_GO);
        assert_true(from->ops->settled(from, mark, true));
    }
}

static void nothing_is_fetched_from_a_failed_thread(void **state)
{
    hki_port *at = w.port[1];
    hki_msg m;
    memset(place, 7, SLOT);
    offer(w.port[0], ordinary, SLOT, 3, true, 0);
    break_rank(0, &(hki_failure_report){.status = HK_TIMEOUT});
    at->ops->expect(at, 0, place, SLOT, 0, 3);
    assert_int_equal(at->ops->peek(at, 0, &m), HKI_NOT_YET);
    assert_int_equal(place[0], 7);
}

/* Rank 1 posts a place for the second message of chunk 3. */
static void a_message_is_put_at_a_posted_place(void **state)
{
    enum { BYTES = 4096, CALL = 9 };
    static const uint32_t zero = 0, one = 1;
    hki_port *p0 = w.port[0], *p1 = w.port[1];
    void *at[2];
    hki_places places = {.at = at};
    hki_msg m;
    uint8_t *target = hki_segment_alloc(&w.segment[1], BYTES);
    hki_outgoing o = {.peers = &zero,
                      .n = 1,
                      .bytes = 2048,
                      .fingerprint = CALL,
                      .chunk = 3,
                      .ordinal = &zero,
                      .posted = target,
                      .posted_bytes = BYTES,
                      .posted_ordinal = 1};
    assert_int_equal(p1->ops->reserve(p1, &o, &places), HKI_GO);
    write_message(at[0], 2048, 1, CALL);
    p1->ops->commit(p1, &o);
    assert_int_equal(take_message(p0, 1, CALL, 2048), HKI_GO);

    o = (hki_outgoing){.peers = &one,
                       .n = 1,
                       .bytes = BYTES,
                       .fingerprint = CALL,
                       .chunk = 3,
                       .bypasses = true};
    for (uint32_t ordinal = 0; ordinal < 2; ordinal++) { /* the first goes the usual way */
        o.ordinal = &ordinal;
        assert_int_equal(p0->ops->reserve(p0, &o, &places), HKI_GO);
        assert_int_equal(places.n, 1);
        assert_int_equal(places.cached, ordinal ? 0 : 1);
        assert_true((at[0] == target) == (ordinal == 1));
        write_message(at[0], BYTES, 0, ordinal);
        assert_int_equal(p0->ops->commit(p0, &o), 0);
    }
    for (uint32_t ordinal = 0; ordinal < 2; ordinal++) {
        assert_int_equal(p1->ops->peek(p1, 0, &m), HKI_GO);
        assert_int_equal(m.placed, ordinal == 1);
        check_message(m.placed ? target : m.data, BYTES, 0, ordinal);
        p1->ops->release(p1, 0);
    }
}

/* ---- The end */

static void a_peer_that_left_needs_nothing_more(void **state)
{
    for (uint32_t k = 0; k < HKI_SHM_CELLS; k++)
        assert_int_equal(send_message(w.port[0], 1, k, 100), HKI_GO);
    assert_int_equal(w.board[0]->ops->gone(w.board[0], 1, 0), HK_OK);
    lanes_leave(&w, 1);
    assert_int_equal(w.board[0]->ops->gone(w.board[0], 1, 0), HK_PEER_LEFT);
    assert_int_equal(w.port[0]->ops->unread(w.port[0], 1), 0);
    assert_int_equal(send_message(w.port[0], 1, HKI_SHM_CELLS, 100), HKI_GO);
}

static void a_failed_area_is_needed_until_all_know(void **state)
{
    const hki_failure_report why = {.status = HK_MISMATCH, .culprit = 2, .body = "counts differ"};
    hki_failure_report heard;
    assert_false(needed(0));
    break_rank(0, &why);
    assert_true(w.board[1]->ops->failed(w.board[1], &heard, 0));
    assert_memory_equal(&heard, &why, sizeof why);
    assert_true(needed(0));
    break_rank(1, &why);
    assert_true(needed(0)); /* rank 2 may still come */
    lanes_leave(&w, 2);
    assert_false(needed(0));
}

/* Rank 1 lies in a memory file on which no process holds the life lock. */
static void a_dead_rank_needs_no_area(void **state)
{
    hki_segment s;
    hki_failure_report heard;
    hki_view *living = w.peer[1].view;
    assert_int_equal(hki_segment_open(&s, (size_t)1 << 20, true), 0);
    w.peer[1].view = hki_view_open(s.fd, s.token, "", NULL, false);
    assert_non_null(w.peer[1].view);
    assert_false(w.board[0]->ops->failed(w.board[0], &heard, 0));
    assert_false(hki_view_lives(w.peer[1].view)); /* somebody looked */
    assert_true(w.board[0]->ops->failed(w.board[0], &heard, 0));
    assert_int_equal(heard.status, HK_PEER_LOST);
    assert_int_equal(heard.culprit, 1);
    break_rank(0, &(hki_failure_report){.status = HK_PEER_LOST, .culprit = 1});
    assert_false(needed(0));
    hki_view_close(w.peer[1].view); /* and the descriptor */
    s.fd = -1;
    hki_segment_close(&s);
    w.peer[1].view = living;
}

/* Rank 1 has ended, as programs do when a call fails, because rank 2 had died. */
static void who_ended_of_a_failure_is_not_blamed(void **state)
{
    hki_segment s[2];
    hki_view *living[2];
    hki_failure_report heard;
    for (uint32_t k = 0; k < 2; k++) {
        living[k] = w.peer[k + 1].view;
        assert_int_equal(hki_segment_open(&s[k], (size_t)1 << 20, true), 0);
        w.peer[k + 1].view = hki_view_open(s[k].fd, s[k].token, "", NULL, false);
        assert_non_null(w.peer[k + 1].view);
    }
    atomic_store(&hki_segment_head_of(s[0].base)->failed, 1u);
    assert_int_equal(w.board[0]->ops->gone(w.board[0], 1, 0), HK_PEER_LOST);
    assert_true(w.board[0]->ops->failed(w.board[0], &heard, 0));
    assert_int_equal(heard.culprit, 2);
    for (uint32_t k = 0; k < 2; k++) {
        hki_view_close(w.peer[k + 1].view); /* and the descriptor */
        s[k].fd = -1;
        hki_segment_close(&s[k]);
        w.peer[k + 1].view = living[k];
    }
}

static void the_last_calls_of_a_peer_are_known(void **state)
{
    hki_call_record r;
    for (uint64_t seq = 1; seq <= 2 * HKI_RECORDS; seq++)
        hki_bulletin_enter(w.board[0]->bulletin, seq, seq * 1000, (uint64_t[]){seq + 7, seq + 8},
                           2);
    for (uint64_t seq = 1; seq <= 2 * HKI_RECORDS + 1; seq++) {
        const bool known = w.board[1]->ops->entered(w.board[1], 0, seq, &r);
        assert_int_equal(known, seq > HKI_RECORDS + 2 && seq <= 2 * HKI_RECORDS);
        if (!known) continue;
        assert_int_equal(r.fingerprint, seq * 1000);
        assert_memory_equal(r.body, ((uint64_t[]){seq + 7, seq + 8}), 16);
    }
}

/* ---- Strange bytes in a peer's memory */

/* The end of a cell, and where it says that lent or put memory is. */
enum { CELL_BYTES = 128, AT = 8, BYTES = 48, PLACE = 52 };

static void a_cell_is_not_trusted(void **state)
{
    static const struct {
        uint32_t bytes, place;
        uint64_t at;
    } strange[] = {
        {SLOT + 1, 0, 0},                                  /* longer than messages are */
        {UINT32_MAX, 0, 0},                                /* the same */
        {2048, (2 << 20) / HKI_LINE - 1, 0},               /* past the ring's end */
        {2048, 0x7fffffff, 0},                             /* far past it */
        {2048, UINT32_MAX - 1, 0},                         /* lent: the segment's head */
        {2048, UINT32_MAX - 1, ((size_t)64 << 20) - 2047}, /* past the segment's end */
        {2048, UINT32_MAX - 1, UINT64_MAX - 100},          /* past all memory */
        {2048, UINT32_MAX - 2, 4096},                      /* put where no place was posted */
    };
    for (uint32_t k = 0; k < HKI_COUNT(strange); k++) {
        hki_msg m;
        lanes_open(&w, 2, SLOT);
        assert_int_equal(send_message(w.port[0], 1, k, 2048), HKI_GO);
        uint8_t *cell = area_of(0)->base + area_of(0)->lanes + (HKI_SHM_CELLS + 1) * CELL_BYTES;
        memcpy(cell + BYTES, &strange[k].bytes, 4);
        memcpy(cell + PLACE, &strange[k].place, 4);
        memcpy(cell + AT, &strange[k].at, 8);
        assert_int_equal(w.port[1]->ops->peek(w.port[1], 0, &m), HKI_BROKEN);
        assert_int_equal(w.port[1]->status, HK_CORRUPT);
        assert_int_equal(w.port[1]->culprit, 0);
        lanes_close(&w);
    }
}

#define OF_TWO(f) cmocka_unit_test_setup_teardown(f, two_ranks, close_all)
#define OF_THREE(f) cmocka_unit_test_setup_teardown(f, three_ranks, close_all)

int main(void)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(a_writer_runs_ahead_and_its_marks_settle),
        OF_TWO(sizes_of_all_kinds_arrive_in_order),
        OF_TWO(a_peer_that_is_creating_its_area_is_not_lost),
        OF_TWO(a_small_one_needs_one_call_at_each_end),
        OF_THREE(a_small_one_may_go_by_the_ring),
        OF_THREE(several_readers_share_one_copy),
        OF_THREE(the_ring_is_written_past_the_caches_if_told),
        OF_THREE(a_small_one_goes_to_all_or_none),
        OF_TWO(the_ring_is_prefaulted_before_it_is_written),
        OF_TWO(a_full_lane_names_its_reader),
        OF_TWO(the_ring_is_written_again_once_it_was_read),
        OF_THREE(the_slowest_reader_holds_the_ring),
        OF_TWO(a_rank_alone_on_its_host_takes_less_memory),
        OF_TWO(too_many_communicators_are_named),
        OF_TWO(lent_memory_is_read_where_it_lies),
        OF_TWO(what_a_failed_rank_lent_does_not_count),
        OF_TWO(ordinary_memory_is_fetched_to_where_it_belongs),
        OF_TWO(several_messages_are_fetched_at_a_time),
        OF_TWO(what_has_no_place_yet_is_copied_by_its_sender),
        OF_TWO(nothing_is_fetched_from_a_failed_thread),
        OF_TWO(a_message_is_put_at_a_posted_place),
        OF_TWO(a_peer_that_left_needs_nothing_more),
        OF_THREE(a_failed_area_is_needed_until_all_know),
        OF_TWO(a_dead_rank_needs_no_area),
        OF_THREE(who_ended_of_a_failure_is_not_blamed),
        OF_TWO(the_last_calls_of_a_peer_are_known),
        cmocka_unit_test(a_cell_is_not_trusted),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
