/* SPDX-License-Identifier: Apache-2.0 */
#include "exec/operands.h"

/* If the message is of this very call, which the caller finds out, then counts differ: `sent` and
 * `expected`. */
hki_go hki_step_mismatch(hki_run *r, uint32_t peer, const hki_msg *m)
{
    const hki_plan *p = r->program->plan;
    if (!hki_op_own_counts(p->call.op)) return broken(r, HK_MISMATCH, peer);
    const uint64_t told = (m->fingerprint - r->fingerprint) & m->mask;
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
