/* SPDX-License-Identifier: Apache-2.0
 * The probe's choice of the number of streams, on constructed transfer times. */
#define hki_issue_p2p mock_issue_p2p
#define hki_comm_collective mock_collective
#define hki_control_set_shape mock_set_shape
#include "comm/link_probe.c" /* NOLINT(bugprone-suspicious-include): the choice is static */

#include "test.h"

static struct mock_link {
    uint64_t flow_mb_per_s, total_mb_per_s;
    int delayed, transfers; /* the transfer with the number `delayed` takes twice as long */
    size_t bytes;
} mock;

hk_status mock_issue_p2p(hk_comm *comm, const hki_signature *signature, const void *in, void *out,
                         const hki_recv_max *max, const hki_location *gpu,
                         const hk_options *options, hk_request **request)
{
    mock.bytes = signature->count;
    return HK_OK;
}

void mock_set_shape(hki_board *remote, const hki_shape *shape) {}

/* Replaces the times on which the hosts agree. */
hk_status mock_collective(hk_comm *comm, hki_op op, const void *in, void *out, size_t count,
                          hk_dtype dtype, hk_redop redop)
{
    uint64_t *least = memcpy(out, in, count * sizeof *least);
    if (count == 1) return HK_OK;
    const uint64_t streams = hki_max(comm->routes.shape.sockets, 1);
    least[0] = 50 + mock.bytes / hki_min(streams * mock.flow_mb_per_s, mock.total_mb_per_s);
    if (++mock.transfers == mock.delayed) least[0] *= 2;
    least[1] = UINT64_MAX - least[0];
    return HK_OK;
}

static uint32_t streams_for(uint64_t flow_mb_per_s, uint64_t total_mb_per_s, int delayed)
{
    static hki_engine engine;
    hki_layout *layout = hki_layout_new(2, (uint32_t[]){0, 1});
    hki_peer peer = {0}, *peers = &peer;
    hk_comm comm = {.engine = &engine,
                    .layout = layout,
                    .routes = {.peers = &peers, .shape.ranks = 2}};
    probe p = {.comm = &comm, .end_us = UINT64_MAX, .distance = 1};
    mock = (struct mock_link){flow_mb_per_s, total_mb_per_s, .delayed = delayed};
    timing best = measure(&p, FIRST_BYTES);
    const uint32_t streams = choose_streams(&p, &best);
    hki_free(p.buffer);
    hki_free(layout);
    return streams;
}

static void test_streams_are_added_while_the_rate_grows(void **state)
{
    assert_int_equal(streams_for(10, 10, 0), 1);
    assert_int_equal(streams_for(10, 15, 0), 1);
    assert_int_equal(streams_for(10, 17, 0), 8);
    assert_int_equal(streams_for(10, 40, 0), 8);
    assert_int_equal(streams_for(1, 125, 0), HKI_SOCKETS);
}

static void test_one_delayed_transfer_does_not_decide(void **state)
{
    for (int delayed = 1; delayed <= 30; delayed++) {
        assert_int_equal(streams_for(10, 10, delayed), 1);
        assert_in_range(streams_for(1, 125, delayed), FIRST_STREAMS, HKI_SOCKETS);
    }
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(test_streams_are_added_while_the_rate_grows),
        cmocka_unit_test(test_one_delayed_transfer_does_not_decide)};
    return cmocka_run_group_tests(tests, NULL, NULL);
}
