/* SPDX-License-Identifier: Apache-2.0
 *
 * Keeps error feedback consistent with what the optimizer applies. A residual is valid only if the
 * result of its reduction is applied. Programs skip a step that has a non-finite gradient, and a
 * parameter that no rank has used. */
#include "train/train.h"

enum { SCAN_BYTES = 256 };

/* The exponent bits of all elements in 8 bytes; 0 for integers. */
static uint64_t exponent_mask(hk_dtype dtype)
{
    static const uint64_t masks[HK_DTYPES] = {[HK_F16] = UINT64_C(0x7c007c007c007c00),
                                              [HK_BF16] = UINT64_C(0x7f807f807f807f80),
                                              [HK_F32] = UINT64_C(0x7f8000007f800000),
                                              [HK_F64] = UINT64_C(0x7ff0000000000000)};
    return masks[dtype];
}

/* Adding 1 to an exponent carries into the sign bit only for an infinity or a NaN. */
static bool block_is_finite(const uint8_t *block, uint64_t mask)
{
    const uint64_t one = mask & ~(mask << 1);
    uint64_t sums = 0;
    for (size_t at = 0; at < SCAN_BYTES; at += sizeof sums) {
        uint64_t word;
        memcpy(&word, block + at, sizeof word);
        sums |= (word & mask) + one;
    }
    return !(sums & ~mask);
}

static bool bucket_is_finite(const hki_bucket *u)
{
    const uint64_t mask = exponent_mask(u->dtype);
    const size_t bytes = u->elements * hk_dtype_size(u->dtype), whole = bytes - bytes % SCAN_BYTES;
    for (size_t at = 0; at < whole; at += SCAN_BYTES)
        if (!block_is_finite(u->memory + at, mask)) return false;
    uint8_t tail[SCAN_BYTES] = {0};
    memcpy(tail, u->memory + whole, bytes - whole);
    return block_is_finite(tail, mask);
}

static void clear_residuals(hk_buckets *b)
{
    for (size_t k = 0; k < b->layout.n; k++) {
        const hki_bucket *u = &b->layout.buckets[k];
        if (u->residual) memset(u->residual, 0, u->elements * sizeof *u->residual);
    }
}

void hki_feedback_back_up(hk_buckets *b, size_t i)
{
    const hki_grad_slot *slot = &b->layout.slots[i];
    const hki_bucket *u = &b->layout.buckets[slot->bucket];
    const size_t at = slot->offset / hk_dtype_size(u->dtype);
    if (u->backup) memcpy(u->backup + at, u->residual + at, b->params[i].count * sizeof(float));
}

static hk_status restore_unused(hk_buckets *b)
{
    uint64_t *unused = b->missing + b->rank * b->words;
    const hk_status status = hk_all_reduce(unused, unused, b->words, HK_U64, HK_BAND, b->comm, NULL,
                                           NULL);
    if (status) return hki_train_failed(b, status, "hk_buckets_finish");
    for (size_t i = 0; i < b->n; i++) {
        const hki_grad_slot *slot = &b->layout.slots[i];
        const hki_bucket *u = &b->layout.buckets[slot->bucket];
        if (!u->backup || !(unused[i / 64] >> i % 64 & 1)) continue;
        const size_t at = slot->offset / hk_dtype_size(u->dtype);
        memcpy(u->residual + at, u->backup + at, b->params[i].count * sizeof(float));
        memset(u->memory + slot->offset, 0, b->params[i].bytes);
    }
    return HK_OK;
}

/* A rank that has never compressed anything, as on a single host, need not scan its gradients. */
static bool has_compressed(hk_buckets *b)
{
    hk_stats_t stats = {.size = sizeof stats};
    if (!b->compressed) b->compressed = hk_stats(b->comm, &stats) || stats.encoded_bytes;
    return b->compressed;
}

hk_status hki_feedback_end_step(hk_buckets *b)
{
    bool any = false, finite = true;
    for (size_t k = 0; k < b->layout.n; k++)
        any = any || b->layout.buckets[k].residual;
    if (!any) return HK_OK;
    const hk_status status = b->allow_unused ? restore_unused(b) : HK_OK;
    if (status || !has_compressed(b)) return status;
    for (size_t k = 0; finite && k < b->layout.n; k++)
        finite = bucket_is_finite(&b->layout.buckets[k]);
    if (!finite) clear_residuals(b);
    return HK_OK;
}

HK_API hk_status hk_buckets_reset_feedback(hk_buckets *b)
{
    const hk_status status = hki_buckets_lock_idle(b, "hk_buckets_reset_feedback");
    if (status) return status;
    clear_residuals(b);
    b->loaded = false;
    pthread_mutex_unlock(&b->lock);
    return HK_OK;
}
