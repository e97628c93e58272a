/* SPDX-License-Identifier: Apache-2.0 */
#include "plan/pipeline.h"

enum {
    MIN_DEPTH = 2,
    MAX_DEPTH = 1024,
    /* Round trips that each stage covers. The reserve is for queues, retransmissions and codecs. */
    ROUND_TRIPS = 8,
    /* Too much in flight costs only scratch memory, so a low or unknown rate is not believed. */
    MIN_MB_PER_S = 250,
    MAX_BYTES = 128 << 20 /* of the vector in flight, which bounds that memory */
};

hki_pipeline hki_pipeline_of(const hki_layout *l, uint32_t stages, size_t chunk_bytes)
{
    if (!hki_layout_has_high_latency(l) && stages < 2) return (hki_pipeline){0, MIN_DEPTH};
    const uint64_t per_round_trip = hki_max(l->slowest_rate, MIN_MB_PER_S) * (l->latency_ns / 500),
                   bytes = hki_min(ROUND_TRIPS * per_round_trip, MAX_BYTES / stages),
                   lag = hki_max(hki_min(bytes / hki_max(chunk_bytes, 1), MAX_DEPTH / stages), 1);
    return (hki_pipeline){(uint32_t)lag, (uint32_t)lag * stages + 1};
}

hki_pipeline hki_plan_pipeline(const hki_plan *p, size_t w)
{
    return hki_pipeline_of(p->call.layout, p->stage + 1U,
                           hki_plan_blocks(p) * w * hki_dtype_size(p->call.dtype));
}

void hki_plan_keep_round(hki_plan *p, bool first)
{
    HKI_ASSERT(!p->hazards.ready);
    uint32_t kept = 0;
    for (uint32_t i = 0; i < p->nsteps; i++) {
        if (first != !p->steps[i].stage) continue;
        p->steps[kept] = p->steps[i];
        p->steps[kept++].stage = 0;
    }
    p->nsteps = kept;
    p->stage = 0;
}
