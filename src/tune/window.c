/* SPDX-License-Identifier: Apache-2.0
 * Sizes the send window of a plan. */
#include "tune/window.h"

enum { MIN_SLOT_BYTES = 4096 }; /* as for HOCKET_SLOT_BYTES */

uint32_t hki_window_slots(const hki_algo *a, const hki_call *c, hki_where where, size_t slot_bytes)
{
    /* Oversubscribed ranks take turns anyway, and shorter messages add context switches. */
    if (!a->fan_in || !(where & (HKI_LOCAL | HKI_REMOTE))) return c->slots;
    /* A message holds at least a cache line of each block, or a codec's unit. */
    const size_t unit = c->codec ? HKI_CODEC_PIECE * hki_dtype_size(c->dtype) : HKI_LINE;
    const size_t fit = c->slots * slot_bytes / hki_max(hki_algo_span(a, c) * unit, MIN_SLOT_BYTES);
    return (uint32_t)hki_max(c->slots, hki_min(a->fan_in(c), hki_min(fit, HKI_WINDOW_MAX_SLOTS)));
}
