/* SPDX-License-Identifier: Apache-2.0
 * Posts work requests and handles their completions. Everything from the peer is validated. */
#include "net/ib/ib_fifo.h"

#include <errno.h>

enum { POLL_BATCH = 16 };
enum { WR_RECEIVE, WR_CONTROL, WR_MESSAGE }; /* work request ids */

static size_t grant_offset(uint32_t entry) { return entry * (size_t)HKI_LINE; }

static size_t payload_offset(const hki_ib_fifo *f, uint64_t slot)
{
    return grant_offset(f->credits + 1) + slot % f->slots * (HKI_LINE + f->slot_bytes) + HKI_LINE;
}

static bool fits(const hki_ib_window *w, uint64_t fingerprint, uint32_t bytes)
{
    return bytes && bytes <= w->bytes && fingerprint == w->fingerprint;
}

static void advance(hki_ib_window *w, uint32_t bytes)
{
    w->address += bytes;
    w->bytes -= bytes;
}

void hki_ib_fifo_fail(hki_ib_fifo *f, hki_ib_fault fault, int code)
{
    if (f->fault) return;
    f->fault = fault;
    f->code = code;
    f->writable = false;
}

/* ---- Posting */

/* A write with immediate data consumes a receive, which needs no buffer. */
static void post_receive(hki_ib_fifo *f)
{
    hki_ibv_recv_wr wr = {.wr_id = WR_RECEIVE}, *bad;
    const int error = f->qp->context->ops.post_recv(f->qp, &wr, &bad);
    if (error) hki_ib_fifo_fail(f, HKI_IB_VERB_FAILED, error);
}

void hki_ib_fifo_start(hki_ib_fifo *f)
{
    for (uint32_t k = 0; k < hki_ib_receive_depth(f) && !f->fault; k++)
        post_receive(f);
}

static bool can_post(const hki_ib_fifo *f)
{
    return f->writable && f->work_requests < hki_ib_send_depth(f);
}

/* Posts a write of n pieces, which returns all credits that are due. */
static void post_write(hki_ib_fifo *f, hki_ib_kind kind, uint32_t value, hki_ibv_sge *pieces, int n,
                       uint64_t address, uint32_t rkey)
{
    /* irdma in rdma-core 37 to 43 sends only the first piece of an inline request. */
    const bool inlined = n == 1 && pieces->length <= f->inline_bytes;
    hki_ibv_send_wr *bad;
    hki_ibv_send_wr wr = {
        .wr_id = kind == HKI_IB_EAGER || kind == HKI_IB_DIRECT ? WR_MESSAGE : WR_CONTROL,
        .sg_list = pieces,
        .num_sge = n,
        .opcode = HKI_IBV_WR_RDMA_WRITE_WITH_IMM,
        .send_flags = inlined ? HKI_IBV_SEND_INLINE : 0,
        .imm_data = hki_ib_immediate_pack((hki_ib_immediate){kind, f->credits_due, value}),
        .remote_addr = address,
        .rkey = rkey};
    const int error = f->qp->context->ops.post_send(f->qp, &wr, &bad);
    if (error) return hki_ib_fifo_fail(f, HKI_IB_VERB_FAILED, error);
    f->eager_returned += f->slots_due;
    f->credits_due = f->slots_due = 0;
    f->work_requests++;
}

static void post_control(hki_ib_fifo *f, bool asks)
{
    post_write(f, HKI_IB_CONTROL, asks, NULL, 0, f->peer.ring, f->peer.rkey);
}

static void post_eager(hki_ib_fifo *f, const hki_ib_outbound *m)
{
    /* A message without a slot has its header at the end of a line for grants. */
    const size_t header_end = m->source ? grant_offset(f->posted % f->credits + 1)
                                        : payload_offset(f, m->slot);
    uint8_t *header = f->send_ring + header_end - HKI_IB_HEADER_BYTES;
    const size_t offset = payload_offset(f, f->eager_posted++) - HKI_IB_HEADER_BYTES;
    hki_ibv_sge pieces[] = {
        {(uintptr_t)header, HKI_IB_HEADER_BYTES + (m->source ? 0 : m->bytes), f->lkey},
        {(uintptr_t)m->source, m->bytes, m->lkey}};
    hki_ib_header_pack(f->seed, f->posted, m->bytes, m->fingerprint, header);
    post_write(f, HKI_IB_EAGER, m->bytes, pieces, m->source ? 2 : 1, f->peer.ring + offset,
               f->peer.rkey);
    f->eager_in_flight |= UINT64_C(1) << (f->posted - f->credited);
    f->send_window.bytes = 0;
}

static void post_direct(hki_ib_fifo *f, const hki_ib_outbound *m)
{
    const void *source = m->source ? m->source : f->send_ring + payload_offset(f, m->slot);
    hki_ibv_sge piece = {(uintptr_t)source, m->bytes, m->source ? m->lkey : f->lkey};
    post_write(f, HKI_IB_DIRECT, m->bytes, &piece, 1, f->send_window.address, f->send_window.rkey);
    advance(&f->send_window, m->bytes);
    if (m->source) f->direct_bytes += m->bytes;
}

static bool awaits_grant(const hki_ib_fifo *f, const hki_ib_outbound *m)
{
    return m->rendezvous && !f->granted &&
           !(f->declined && m->fingerprint == f->send_window.fingerprint);
}

static bool owes_credits(const hki_ib_fifo *f)
{
    return f->slots_due >= f->slots / 2 || f->credits_due >= f->credits / 4;
}

/* Returns true if anything was posted. */
static bool flush(hki_ib_fifo *f)
{
    const uint32_t before = f->work_requests;
    while (f->posted < f->committed && f->posted - f->credited < f->credits && can_post(f)) {
        const hki_ib_outbound *m = &f->outbound[f->posted % f->credits];
        if (fits(&f->send_window, m->fingerprint, m->bytes)) {
            post_direct(f, m);
        } else if (awaits_grant(f, m)) {
            if (!f->asked) post_control(f, true);
            f->asked = true;
            f->send_window.bytes = 0;
            break;
        } else if ((uint32_t)__builtin_popcountll(f->eager_in_flight) < f->slots) {
            post_eager(f, m);
        } else {
            break;
        }
        f->posted++;
        f->granted = f->asked = false;
    }
    if (owes_credits(f) && can_post(f)) post_control(f, false);
    return f->work_requests != before;
}

/* ---- Completions */

static bool on_message(hki_ib_fifo *f, bool direct, uint32_t bytes)
{
    hki_ib_window *w = &f->receive_window;
    hki_msg *m = &f->inbound[f->arrived % f->credits];
    if (f->arrived - f->released + f->credits_due >= f->credits || bytes > f->slot_bytes)
        return false;
    if (direct) {
        if (!fits(w, w->fingerprint, bytes)) return false;
        *m = (hki_msg){(void *)(uintptr_t)w->address, bytes, w->fingerprint, UINT64_MAX, true};
        advance(w, bytes);
    } else {
        if (f->eager_arrived - f->eager_returned == f->slots) return false;
        const uint8_t *payload = f->receive_ring + payload_offset(f, f->eager_arrived++);
        *m = (hki_msg){payload, bytes, 0, UINT64_MAX, false};
        if (!hki_ib_header_parse(f->peer.seed, f->arrived, bytes, payload - HKI_IB_HEADER_BYTES,
                                 &m->fingerprint))
            return false;
        w->bytes = 0;
    }
    f->arrived++;
    f->answered = f->peer_asks = false;
    return true;
}

static bool on_grant(hki_ib_fifo *f, uint32_t entry)
{
    hki_ib_window w;
    if (entry > f->credits ||
        !hki_ib_grant_parse(f->peer.seed, f->receive_ring + grant_offset(entry), &w) ||
        w.first > f->posted)
        return false;
    if (w.first < f->posted) return true; /* it crossed its message, which ends it over there */
    f->send_window = w;
    f->granted = true;
    f->declined = !w.bytes;
    if (f->declined) f->send_window.fingerprint = f->outbound[f->posted % f->credits].fingerprint;
    return true;
}

static bool on_write(hki_ib_fifo *f, hki_ib_immediate m)
{
    if (m.credits > f->posted - f->credited) return false;
    f->credited += m.credits;
    f->eager_in_flight = m.credits < 64 ? f->eager_in_flight >> m.credits : 0;
    if (m.kind == HKI_IB_GRANT) return on_grant(f, m.value);
    if (m.kind != HKI_IB_CONTROL) return on_message(f, m.kind == HKI_IB_DIRECT, m.value);
    if (m.value == 1 && !f->answered) { /* otherwise it crossed the grant */
        f->peer_asks = true;
        f->receive_window.bytes = 0;
    }
    return m.value <= 1;
}

static void on_completion(hki_ib_fifo *f, const hki_ibv_wc *wc)
{
    if (wc->status) {
        f->vendor_error = wc->vendor_err;
        return hki_ib_fifo_fail(f, HKI_IB_WORK_FAILED, wc->status);
    }
    if (wc->wr_id != WR_RECEIVE) {
        f->work_requests--;
        if (wc->wr_id == WR_MESSAGE)
            f->unstaged += !f->outbound[f->completed++ % f->credits].source;
        return;
    }
    f->writable = true; /* the write may have overtaken the peer's setup message */
    const hki_ib_immediate m = hki_ib_immediate_parse(wc->imm_data);
    if (wc->byte_len != hki_ib_write_bytes(m))
        hki_ib_fifo_fail(f, HKI_IB_WRONG_LENGTH, (int)wc->byte_len);
    else if (wc->opcode == HKI_IBV_WC_RECV_RDMA_WITH_IMM && on_write(f, m))
        post_receive(f);
    else
        hki_ib_fifo_fail(f, HKI_IB_CORRUPT, 0);
}

bool hki_ib_fifo_progress(hki_ib_fifo *f)
{
    hki_ibv_wc completions[POLL_BATCH];
    if (f->fault) return false;
    const int n = f->cq->context->ops.poll_cq(f->cq, POLL_BATCH, completions);
    if (n < 0) hki_ib_fifo_fail(f, HKI_IB_VERB_FAILED, EIO);
    for (int i = 0; i < n && !f->fault; i++)
        on_completion(f, &completions[i]);
    return flush(f) || n;
}

/* ---- Sending */

void *hki_ib_fifo_slot(const hki_ib_fifo *f) { return f->send_ring + payload_offset(f, f->staged); }

void hki_ib_fifo_commit(hki_ib_fifo *f, const hki_ib_outbound *m)
{
    HKI_DEBUG_ASSERT(hki_ib_fifo_has_room(f, !m->source) && m->bytes <= f->slot_bytes);
    hki_ib_outbound *entry = &f->outbound[f->committed++ % f->credits];
    *entry = *m;
    if (!m->source) entry->slot = (uint32_t)(f->staged++ % f->slots);
    flush(f);
}

bool hki_ib_fifo_uses(const hki_ib_fifo *f, uint64_t first, uint64_t last)
{
    for (uint64_t k = hki_ib_fifo_delivered(f); k < f->committed; k++) {
        const hki_ib_outbound *m = &f->outbound[k % f->credits];
        if (m->source && m->mark >= first && m->mark <= last) return true;
    }
    return false;
}

bool hki_ib_fifo_needs(const hki_ib_fifo *f, const hki_ibv_mr *mr)
{
    for (uint64_t k = f->completed; k < f->committed; k++) {
        const hki_ib_outbound *m = &f->outbound[k % f->credits];
        if (m->source && m->lkey == mr->lkey) return true;
    }
    return f->receive_window.bytes && f->receive_window.rkey == mr->rkey;
}

/* ---- Receiving */

/* An entry is reused credits + 1 messages later. By then the peer has had this message's credit,
 * which follows the grant. */
void hki_ib_fifo_grant(hki_ib_fifo *f, hki_ib_window w)
{
    if (!hki_ib_fifo_can_grant(f) || !can_post(f)) return;
    const uint32_t entry = (uint32_t)(f->arrived % (f->credits + 1));
    uint8_t *grant = f->send_ring + grant_offset(entry);
    hki_ibv_sge piece = {(uintptr_t)grant, HKI_IB_GRANT_BYTES, f->lkey};
    w.first = f->arrived;
    hki_ib_grant_pack(f->seed, &w, grant);
    post_write(f, HKI_IB_GRANT, entry, &piece, 1, f->peer.ring + grant_offset(entry), f->peer.rkey);
    f->receive_window = w;
    f->answered = true;
}

const hki_msg *hki_ib_fifo_peek(hki_ib_fifo *f)
{
    if (f->released < f->arrived) return &f->inbound[f->released % f->credits];
    if (f->peer_asks) hki_ib_fifo_grant(f, (hki_ib_window){0});
    return NULL;
}

void hki_ib_fifo_release(hki_ib_fifo *f)
{
    HKI_DEBUG_ASSERT(f->released < f->arrived);
    f->slots_due += !f->inbound[f->released++ % f->credits].placed;
    f->credits_due++;
    if (owes_credits(f)) flush(f);
}
