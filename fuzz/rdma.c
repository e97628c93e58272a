/* SPDX-License-Identifier: Apache-2.0
 *
 * What an RDMA peer controls: offers, setup messages, immediate data and the receive ring.
 * The input is a script of the peer's writes and this rank's calls. Whatever it says, messages must
 * lie in the ring or in a granted window, and the work queues must not overflow. */
#include "base/wire.h"
#include "net/ib/ib_fifo.h"
#include "net/ib/ib_sources.h"
#include "target.h"

enum { SLOTS = 4, CREDITS = 8, SLOT_BYTES = 128, WINDOW_BYTES = 300, STEP_BYTES = 4 };
enum {
    DEPTH = CREDITS * 3 / 2,
    RING_BYTES = (CREDITS + 1 + SLOTS) * HKI_LINE + SLOTS * SLOT_BYTES
};
enum { PEER_WRITES, PEER_WRITES_JUNK, WRITE_COMPLETES, SEND, GRANT, RECEIVE, ACTIONS };

static hki_ibv_wc completion;
static bool has_completion;
static uint64_t queued_ids[DEPTH];
static uint32_t first_queued, queued, receives;

static int poll_cq(hki_ibv_cq *cq, int most, hki_ibv_wc *out)
{
    const int n = has_completion;
    *out = completion;
    has_completion = false;
    return n;
}

static int post_send(hki_ibv_qp *qp, hki_ibv_send_wr *wr, hki_ibv_send_wr **bad)
{
    MUST(queued < DEPTH);
    queued_ids[(first_queued + queued++) % DEPTH] = wr->wr_id;
    return 0;
}

static int post_recv(hki_ibv_qp *qp, hki_ibv_recv_wr *wr, hki_ibv_recv_wr **bad)
{
    MUST(receives++ <= 4 * CREDITS);
    return 0;
}

static void complete(hki_ib_fifo *f, hki_ibv_wc wc)
{
    completion = wc;
    has_completion = true;
    hki_ib_fifo_progress(f);
}

/* Chance would not find the checksums, so this writes a valid header or grant. */
static void write_valid(hki_ib_fifo *f, hki_ib_immediate m, uint8_t detail)
{
    uint8_t *slot = f->receive_ring + RING_BYTES -
                    (SLOTS - f->eager_arrived % SLOTS) * (HKI_LINE + SLOT_BYTES) + HKI_LINE;
    const hki_ib_window window = {f->posted + detail % 3 - 1, 1, UINT64_MAX - 99, detail & ~3U, 0};
    if (m.kind == HKI_IB_EAGER)
        hki_ib_header_pack(0, f->arrived, m.value, detail, slot - HKI_IB_HEADER_BYTES);
    if (m.kind == HKI_IB_GRANT && m.value <= CREDITS)
        hki_ib_grant_pack(0, &window, f->receive_ring + (size_t)m.value * HKI_LINE);
}

static void receive(hki_ib_fifo *f, const uint8_t *window)
{
    const hki_msg *m = hki_ib_fifo_peek(f);
    if (!m) return;
    const uint8_t *start = m->placed ? window : f->receive_ring;
    const size_t room = m->placed ? WINDOW_BYTES : RING_BYTES;
    const size_t offset = (uintptr_t)m->data - (uintptr_t)start;
    MUST(m->bytes <= SLOT_BYTES && offset <= room && m->bytes <= room - offset);
    hki_ib_fifo_release(f);
}

static void step(hki_ib_fifo *f, const uint8_t in[STEP_BYTES])
{
    static const uint8_t window[WINDOW_BYTES];
    const hki_ib_immediate m = {(hki_ib_kind)(in[1] % 4), in[1] / 4U, in[2]};
    const int action = in[0] % ACTIONS;
    if (action == PEER_WRITES) write_valid(f, m, in[3]);
    if (action <= PEER_WRITES_JUNK) {
        receives--;
        const uint32_t immediate = action == PEER_WRITES ? hki_ib_immediate_pack(m) : hki_get32(in);
        const bool truncated = in[3] == UINT8_MAX;
        const uint32_t bytes = hki_ib_write_bytes(hki_ib_immediate_parse(immediate)) - truncated;
        complete(f, (hki_ibv_wc){.opcode = HKI_IBV_WC_RECV_RDMA_WITH_IMM,
                                 .byte_len = bytes,
                                 .imm_data = immediate});
        MUST(!truncated || f->fault);
    } else if (action == WRITE_COMPLETES && queued) {
        queued--;
        complete(f, (hki_ibv_wc){.wr_id = queued_ids[first_queued++ % DEPTH]});
    } else if (action == SEND && hki_ib_fifo_has_room(f, in[3] & 2)) {
        hki_ib_fifo_commit(f, &(hki_ib_outbound){.fingerprint = in[1] % 2,
                                                 .bytes = in[2] % SLOT_BYTES,
                                                 .source = in[3] & 2 ? NULL : window,
                                                 .rendezvous = in[3] % 2});
    } else if (action == GRANT) {
        hki_ib_fifo_grant(f, (hki_ib_window){.address = (uintptr_t)window, .bytes = WINDOW_BYTES});
    } else if (action == RECEIVE) {
        receive(f, window);
    }
    MUST(f->arrived - f->released <= CREDITS && f->posted - f->credited <= CREDITS);
}

static void fuzz_fifo(const uint8_t *data, size_t size)
{
    hki_ibv_context context = {
        .ops = {.poll_cq = poll_cq, .post_send = post_send, .post_recv = post_recv}};
    hki_ib_fifo f = {.qp = &(hki_ibv_qp){.context = &context},
                     .cq = &(hki_ibv_cq){&context},
                     .slots = SLOTS,
                     .credits = CREDITS,
                     .slot_bytes = SLOT_BYTES,
                     .send_ring = calloc(1, RING_BYTES),
                     .receive_ring = calloc(1, RING_BYTES),
                     .writable = true,
                     .outbound = (hki_ib_outbound[CREDITS]){{0}},
                     .inbound = (hki_msg[CREDITS]){{0}}};
    MUST(f.send_ring && f.receive_ring && hki_ib_ring_bytes(&f) == RING_BYTES);
    first_queued = queued = receives = 0;
    hki_ib_fifo_start(&f);
    for (size_t at = 0; at + STEP_BYTES <= size && !f.fault; at += STEP_BYTES)
        step(&f, data + at);
    free(f.send_ring);
    free(f.receive_ring);
}

static void fuzz_setup(const uint8_t *data, size_t size)
{
    uint8_t message[HKI_SETUP_BYTES] = {0}, first[HKI_SETUP_BYTES], second[HKI_SETUP_BYTES];
    hki_ib_setup setup;
    if (size) memcpy(message, data, hki_min(size, sizeof message));
    if (!hki_ib_setup_parse(message, 3, &setup)) return;
    MUST(setup.channel < 3);
    hki_ib_setup_pack(&setup, first);
    MUST(hki_ib_setup_parse(first, 3, &setup));
    hki_ib_setup_pack(&setup, second);
    MUST(!memcmp(first, second, sizeof first));
}

static void fuzz_offers(const uint8_t *data, size_t size)
{
    static const hki_ib_sources own = {
        {{.network.prefix_bits = 64}, {.network = {.prefix_bits = 80, .flags = HKI_IB_INFINIBAND}}},
        2};
    uint8_t offers[2 * HKI_OFFER_BYTES] = {0};
    for (size_t r = 0; size && r < 2; r++)
        memcpy(offers + r * HKI_OFFER_BYTES, data + r * (size / 2),
               hki_min(size / 2, HKI_OFFER_BYTES));
    const hki_ib_source *selected = hki_ib_select_source(&own, offers, 2, (uint32_t)size);
    MUST(selected == &own.at[0] || selected == &own.at[1]);
}

static void fuzz_filter(const uint8_t *data, size_t size)
{
    const hki_ib_port port = {.device = "mlx5_0", .number = 1};
    char excluding[130] = "^";
    if (size) memcpy(excluding + 1, data, hki_min(size, sizeof excluding - 2));
    if (!hki_ib_filter_valid(excluding + 1) || excluding[1] == '^') return;
    MUST(hki_ib_filter_selects(excluding + 1, &port) != hki_ib_filter_selects(excluding, &port));
}

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size)
{
    fuzz_fifo(data, size);
    fuzz_setup(data, size);
    fuzz_offers(data, size);
    fuzz_filter(data, size);
    return 0;
}
