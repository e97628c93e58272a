/* SPDX-License-Identifier: Apache-2.0 */
#include "exec/operands.h"

/* Returns what counts_told in program.c has added to a message, if that has this origin. */
static uint64_t counts_told_by(const hki_run *r, const hki_msg *m, uint32_t origin)
{
    const uint64_t call = r->fingerprint - hki_origin_term(r->origin) + hki_origin_term(origin);
    const uint64_t term = (m->fingerprint - call) & m->mask;
    return term || m->bytes ? (term - r->program->plan->call.pair_type) & m->mask : 0;
}

/* If the message is of this very call, which the caller finds out, then counts differ: `sent` and
 * `expected`. */
hki_go hki_step_mismatch(hki_run *r, uint32_t peer, const hki_msg *m, size_t bytes,
                         uint64_t fingerprint)
{
    const hki_plan *p = r->program->plan;
    const uint32_t origin = hki_origin_of_term(
        m->fingerprint - fingerprint + hki_origin_term(r->origin), m->mask);
    if (p->call.has_origins && origin < HKI_ORIGINS && m->bytes == bytes) {
        if (!hki_origins_race(r->origin, origin)) return HKI_GO;
        r->racing_origin = (uint16_t)origin;
        return broken(r, HK_MISMATCH, peer);
    }
    if (!hki_op_own_counts(p->call.op)) return broken(r, HK_MISMATCH, peer);
    uint64_t told = counts_told_by(r, m, r->origin);
    /* The peer's origin may differ in its lowest bit. The wrong guess gives a random number. */
    const uint64_t other = counts_told_by(r, m, r->origin ^ 1U);
    if (p->call.has_origins && (uint32_t)other < (uint32_t)told) told = other;
    const bool rooted = hki_op_rooted(p->call.op); /* then a sender expects nothing */
    const uint32_t expects = rooted ? 0 : (uint32_t)told,
                   sends = (uint32_t)(told >> 32) | (rooted ? (uint32_t)told : 0);
    const size_t to_peer = hki_plan_between(p, HKI_IN, peer),
                 from_peer = hki_plan_between(p, HKI_OUT, peer);
    r->to_culprit = expects != (uint32_t)to_peer;
    r->sent = r->to_culprit ? to_peer : sends ? sends : m->bytes / r->program->elem_bytes;
    r->expected = r->to_culprit ? expects : from_peer;
    return broken(r, HK_MISMATCH, peer);
}
