/* SPDX-License-Identifier: Apache-2.0
 *
 * A port over two. Rank 0 reaches rank 1 by the lanes of the first channel, which here stand for
 * shared memory, and ranks 2 and 3 by those of the second, which stand for the network. */
#include "net/mux.h"

#include "net/lanes_test.h"

enum { SLOT = 65536 };

static lanes w;
static hki_port *mux;

static int open_all(void **state)
{
    hki_peer *peers[4], stranger = {.group = 1};
    lanes_open(&w, 4, SLOT);
    for (uint32_t r = 0; r < 4; r++)
        peers[r] = r < 2 ? w.peers[r] : &stranger;
    mux = hki_mux_port(w.port[0], w.other[0], peers);
    assert_non_null(mux);
    return 0;
}

static int close_all(void **state)
{
    mux->ops->close(mux);
    lanes_close(&w);
    return 0;
}

static void each_rank_is_reached_by_its_way(void **state)
{
    static const uint32_t all[] = {3, 1, 0, 2};
    for (uint32_t bytes = 8; bytes <= SLOT; bytes *= 8) {
        assert_int_equal(send_to(mux, all, 4, bytes, bytes), HKI_GO);
        assert_int_equal(take_message(w.port[1], 0, bytes, bytes), HKI_GO);
        assert_int_equal(take_message(w.other[2], 0, bytes, bytes), HKI_GO);
        assert_int_equal(take_message(w.other[3], 0, bytes, bytes), HKI_GO);
        assert_int_equal(take_message(mux, 0, bytes, bytes), HKI_GO); /* a rank is local itself */
    }
    assert_int_equal(send_message(w.port[1], 0, 5, 100), HKI_GO);
    assert_int_equal(send_message(w.other[2], 0, 6, 100), HKI_GO);
    assert_int_equal(take_message(mux, 2, 6, 100), HKI_GO);
    assert_int_equal(take_message(mux, 1, 5, 100), HKI_GO);
}

static void all_but_the_rank_itself_may_be_remote(void **state)
{
    w.peer[0].group = 1;
    hki_port *remote = hki_mux_port(w.port[0], w.other[0], w.peers);
    assert_int_equal(send_to(remote, (const uint32_t[]){0, 1}, 2, 5, 100), HKI_GO);
    assert_int_equal(take_message(w.port[0], 0, 5, 100), HKI_GO);
    assert_int_equal(take_message(w.other[1], 0, 5, 100), HKI_GO);
    remote->ops->close(remote);
}

static void a_full_side_names_its_reader(void **state)
{
    static const uint32_t both[] = {1, 2};
    uint32_t sent = 0;
    for (; send_to(mux, both, 2, sent, 8) == HKI_GO; sent++)
        assert_int_equal(take_message(w.port[1], 0, sent, 8), HKI_GO);
    assert_int_equal(mux->holder, 2);
    assert_int_equal(mux->ops->unread(mux, 1), 0);
    assert_int_equal(mux->ops->unread(mux, 2), sent);
    assert_int_equal(take_message(w.port[1], 0, sent, 8), HKI_NOT_YET); /* neither half has left */
}

/* Lends `memory` to those ranks; returns the mark, 0 if it was copied. */
static uint64_t lend(const uint32_t *to, uint32_t n, const void *memory, size_t bytes)
{
    void *at[LANE_RANKS + 1];
    hki_places places = {.at = at};
    const hki_outgoing o = {.peers = to, .n = n, .bytes = bytes, .fingerprint = 9, .lent = memory};
    assert_int_equal(mux->ops->reserve(mux, &o, &places), HKI_GO);
    for (uint32_t i = 0; i < places.n; i++)
        memcpy(at[i], memory, bytes);
    return mux->ops->commit(mux, &o);
}

static void each_side_settles_what_it_lent(void **state)
{
    static const uint32_t local = 1, remote = 2, both[] = {1, 2};
    uint8_t *memory = hki_segment_alloc(&w.segment[0], SLOT);
    write_message(memory, SLOT, 0, 9);
    const uint64_t a = lend(&local, 1, memory, SLOT), b = lend(&remote, 1, memory, SLOT);
    assert_true(a && b && a != b);
    assert_false(mux->ops->settled(mux, a, false));
    assert_int_equal(mux->holder, 1);
    assert_int_equal(take_message(w.port[1], 0, 9, SLOT), HKI_GO);
    assert_true(mux->ops->settled(mux, a, false));
    assert_false(mux->ops->settled(mux, b, false));
    assert_int_equal(mux->holder, 2);
    assert_false(mux->ops->settled(mux, b, true));
    assert_int_equal(take_message(w.other[2], 0, 9, SLOT), HKI_GO);
    assert_true(mux->ops->settled(mux, b, true));
    /* One mark cannot stand for two: what goes both ways is copied. */
    assert_int_equal(lend(both, 2, memory, SLOT), 0);
    memset(memory, 0, SLOT);
    assert_int_equal(take_message(w.port[1], 0, 9, SLOT), HKI_GO);
    assert_int_equal(take_message(w.other[2], 0, 9, SLOT), HKI_GO);
}

static void a_side_that_breaks_breaks_the_whole(void **state)
{
    hki_msg m;
    uint8_t *memory = hki_segment_alloc(&w.segment[2], SLOT);
    void *at[2];
    hki_places places = {.at = at};
    const uint32_t zero = 0;
    const hki_outgoing o = {.peers = &zero,
                            .n = 1,
                            .bytes = SLOT,
                            .fingerprint = 1,
                            .lent = memory};
    assert_int_equal(w.other[2]->ops->reserve(w.other[2], &o, &places), HKI_GO);
    w.other[2]->ops->commit(w.other[2], &o);
    assert_int_equal(mux->ops->peek(mux, 2, &m), HKI_GO);
    (w.board[2]->ops->fail)(w.board[2], &(hki_failure_report){.status = HK_TIMEOUT}, false);
    mux->ops->release(mux, 2);
    assert_int_equal(mux->status, HK_ABORTED);
    assert_int_equal(mux->culprit, 2);
}

#define TEST(f) cmocka_unit_test_setup_teardown(f, open_all, close_all)

int main(void)
{
    const struct CMUnitTest tests[] = {
        TEST(each_rank_is_reached_by_its_way),     TEST(all_but_the_rank_itself_may_be_remote),
        TEST(a_full_side_names_its_reader),        TEST(each_side_settles_what_it_lent),
        TEST(a_side_that_breaks_breaks_the_whole),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
