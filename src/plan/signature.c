/* SPDX-License-Identifier: Apache-2.0 */
#include "plan/signature.h"

#include <hocket/unstable/flight_record.h>

#include <string.h>

uint64_t hki_reduction_mark(const hki_reduction *r, bool ranks_are_threads)
{
    uint64_t factor = 0;
    if (r->scaling == HKI_SCALE_FACTOR) memcpy(&factor, &r->factor, sizeof factor);
    if (r->op != HKI_USER) return factor;
    const uint64_t which = ranks_are_threads ? (uintptr_t)r->user : r->user_number;
    return which << 1 | r->commutes;
}

void hki_signature_of(const hki_call *c, int tag, uint64_t count, uint64_t reduction,
                      uint32_t algorithm, hki_signature *d)
{
    HKI_DEBUG_ASSERT(c->op < HKI_OPS);
    const bool reduces = hki_op_is_collective(c->op) && hki_op_reduces(c->op);
    const unsigned number = hki_redop_number(c->redop);
    *d = (hki_signature){.op = (uint8_t)c->op,
                         .dtype = (uint8_t)c->dtype,
                         .redop = !reduces                ? HKI_NO_REDUCTION
                                  : number < HK_REDOPS    ? (uint8_t)number
                                  : c->red.op == HKI_USER ? HKI_USER_OP
                                                          : HKI_PREMUL_SUM,
                         .wire = c->codec ? c->codec->number : 0,
                         .root = (int32_t)c->root,
                         .count = count,
                         .tag = tag,
                         .algorithm = algorithm ^ c->synchronous,
                         .reduction = c->pair_type ? HKI_PAIRWISE : reduction};
}

uint64_t hki_signature_seed(uint64_t uid, const hki_signature *d)
{
    hki_signature uncounted = *d;
    uncounted.count = 0;
    /* In these operations a rank may have no buffers at all. */
    if (hki_op_is_collective(d->op) && hki_op_own_counts((hki_op)d->op))
        uncounted.wire &= ~HKI_ON_GPU;
    if (hki_signature_is_pairwise(d)) uncounted.tag = uncounted.dtype = 0;
    return hki_hash_bytes(uid, &uncounted, sizeof uncounted);
}

/* Other libraries move bytes unless they reduce. In all_to_all, only pairs must agree on a size. */
static uint64_t watched_fingerprint(uint64_t uid, const hki_signature *d)
{
    const bool is_pairwise = d->op == HKI_ALL_TO_ALL || d->op == HKI_ALL_TO_ALL_V;
    const uint64_t bytes = is_pairwise ? 0 : d->count * hk_dtype_size((hk_dtype)d->dtype);
    const uint64_t types = bytes && d->redop != HKI_NO_REDUCTION ? d->dtype << 8 | d->redop : 0;
    const uint64_t op = is_pairwise ? HKI_ALL_TO_ALL : d->op;
    return hki_mix(hki_mix(uid, (uint64_t)(uint32_t)d->root << 32 | types << 8 | op), bytes);
}

uint64_t hki_signature_fingerprint(uint64_t uid, const hki_signature *d)
{
    if (HKI_UNLIKELY(d->algorithm == HK_FLIGHT_WATCHED)) return watched_fingerprint(uid, d);
    return hki_mix(hki_signature_seed(uid, d), d->count);
}
