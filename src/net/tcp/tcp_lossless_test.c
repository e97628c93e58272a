/* SPDX-License-Identifier: Apache-2.0 */
#include "net/tcp/tcp_lossless.h"

#include "base/wire.h"
#include "diag/recorder.h"
#include "kern/compressible_test.h"
#include "net/tcp/pair_test.h"

static uint8_t data[SLOT], place[SLOT];

/* Returns the bytes saved. */
static size_t transfer(hki_outgoing o)
{
    hki_port *from = w.port[0], *to = w.port[1];
    const uint64_t before = from->saved_bytes;
    void *at[2];
    hki_places places = {.at = at};
    hki_msg m;
    o.peers = &to->rank;
    o.n = 1;
    to->ops->expect(to, 0, place, o.bytes, 0, 0);
    UNTIL(from->ops->reserve(from, &o, &places) == HKI_GO);
    if (places.n) memcpy(at[0], data, o.bytes);
    const uint64_t mark = from->ops->commit(from, &o);
    UNTIL(to->ops->peek(to, 0, &m) == HKI_GO);
    assert_true(m.bytes == o.bytes && !memcmp(m.placed ? place : m.data, data, o.bytes));
    to->ops->release(to, 0);
    assert_true(!to->status && (!mark || from->ops->settled(from, mark, true)));
    assert_int_equal(from->stats.bytes_sent, to->stats.bytes_received);
    return from->saved_bytes - before;
}

static void messages_arrive_unchanged(void **state)
{
    comm(0)->lossless = HKI_LOSSLESS_ON;
    for (uint32_t seed = 0; seed < 120; seed++) {
        const size_t bytes = seed % 7 ? 1 + hki_mix(seed, 3) % SLOT : SLOT;
        const int kind = (int)(seed % DATA_KINDS);
        w.peer[0].streams = 1 + seed % 3 * 2;
        fill_compressible(data, bytes, kind, seed);
        const bool saved = transfer((hki_outgoing){.bytes = bytes, .lent = seed < 60 ? data : 0});
        if (kind != MIXED) assert_int_equal(saved, kind != NOISE && bytes >= HKI_LOSSLESS_BYTES);
    }
}

/* Each message has 8 bytes: a length and four tiles, of which 0 means zeros. So both sums of its
 * checksum equal it. Only the first case is valid. */
static void malformed_messages_are_corrupt(void **state)
{
    static const struct {
        uint32_t length, tiles, flipped, cut;
    } cases[] = {{65536, 0, 0, 0}, {65536, 0, 1, 0}, {65536, 0, 0, 9}, {65536, 1, 0, 0},
                 {65536, 8, 0, 0}, {32768, 0, 0, 0}, {SLOT, 0, 0, 0},  {UINT32_MAX, 0, 0, 0}};
    for (size_t k = 0; k < HKI_COUNT(cases); k++) {
        uint8_t bytes[HKI_FRAME_HEAD + 24];
        const hki_frame f = {.kind = HKI_FRAME_DATA,
                             .compressed = true,
                             .bytes = 24 - cases[k].cut,
                             .extra = 2};
        assert_int_equal(open_two(state), 0);
        deliver(0, HKI_SHARED_BYTES + 8); /* opens the link of the channel */
        hki_frame_pack(&f, bytes);
        for (size_t at = HKI_FRAME_HEAD; at < sizeof bytes; at += 8)
            hki_put64(bytes + at, cases[k].length | (uint64_t)cases[k].tiles << 32);
        bytes[sizeof bytes - 1] ^= (uint8_t)cases[k].flipped;
        const hki_link *l = comm(0)->out[hki_tcp_at(comm(0), 0, 1, 0)];
        assert_int_equal(hki_write_full(l->fd, bytes, HKI_FRAME_HEAD + f.bytes, UINT64_MAX), 0);
        UNTIL(w.port[1]->ops->peek(w.port[1], 0, &(hki_msg){0}) != HKI_NOT_YET);
        assert_int_equal(w.port[1]->status, k ? HK_CORRUPT : HK_OK);
        close_two(state);
    }
}

/* Returns whether `auto` compresses, with a codec of 2 GB/s and a link that was busy for 10 s. */
static bool compresses(int kind, uint32_t mb_per_s, uint32_t local_ranks, double blocked_s)
{
    hki_tcp_comm *c = comm(0);
    c->shape.has_link_rates = mb_per_s > 0;
    w.peer[0].link = w.peer[1].link = mb_per_s;
    c->shape.local_ranks = local_ranks;
    c->tcp->lossless =
        (hki_lossless_state){.codec_ns = 0.5, .messages = 1, .link_ns = 10e9, .backlog_ns = 10e9};
    c->tcp->end.recorder->record->header.now.blocked_ns = (uint64_t)(1e9 * blocked_s);
    fill_compressible(data, SLOT, kind, 1);
    return transfer((hki_outgoing){.bytes = SLOT});
}

static void auto_needs_a_slow_link_that_the_program_waits_for(void **state)
{
    hki_recorder recorder = {0};
    assert_true(hki_recorder_open(w.end[0]->recorder = &recorder, 0));
    comm(0)->lossless = HKI_LOSSLESS_AUTO;
    assert_false(compresses(ZEROS, 125, 1, 10)); /* one host */
    w.peer[1].host_key = 1;
    assert_true(compresses(DENSE, 125, 1, 10));
    assert_true(compresses(DENSE, 125, 1, 5));
    assert_false(compresses(DENSE, 125, 1, 2));
    assert_true(compresses(ZEROS, 125, 1, 0));
    assert_false(compresses(AUTOCAST, 125, 1, 0));
    recorder.record->header.now.blocked_ns += UINT64_C(60000000000); /* for a straggler */
    fill_compressible(data, SLOT, DENSE, 1);
    assert_int_equal(transfer((hki_outgoing){.bytes = SLOT}), 0);
    assert_false(compresses(DENSE, 400, 1, 10));
    assert_true(compresses(AUTOCAST, 400, 1, 10));
    assert_false(compresses(ZEROS, 1250, 1, 10));
    assert_true(compresses(DENSE, 1250, 8, 10));
    assert_false(compresses(ZEROS, 0, 1, 10));
    w.end[0]->recorder = NULL;
    hki_recorder_close(&recorder);
}

#define WITH(test, open) cmocka_unit_test_setup_teardown(test, open, close_two)

int main(void)
{
    const struct CMUnitTest tests[] = {
        WITH(messages_arrive_unchanged, open_two),
        WITH(messages_arrive_unchanged, open_private),
        cmocka_unit_test(malformed_messages_are_corrupt),
        WITH(auto_needs_a_slow_link_that_the_program_waits_for, open_two),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
