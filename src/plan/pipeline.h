/* SPDX-License-Identifier: Apache-2.0
 *
 * Software pipelining of a plan's chunks, for high-latency links and sites
 * (docs/internals/plan.md).
 *
 * In iteration t, a step of stage s works on chunk t - s * lag. So a send that needs the messages
 * of the stage before does not delay that stage's next `lag` chunks. Both ends of a message have
 * the same stage. Each iteration is therefore a part of the checker's graph, and cannot deadlock.
 *
 * Sends and FIFOs follow the order of iterations. For example, with a lag of 8, a rank sends its
 * parts of chunks 0 to 8 before its first result. Stages need no further slots. Steps of different
 * stages are not fused. */
#ifndef HKI_PIPELINE_H
#define HKI_PIPELINE_H

#include "plan/plan.h"

typedef struct hki_pipeline {
    uint32_t lag;   /* 0: the links have a low latency, and the plan has one stage */
    uint32_t depth; /* chunks in flight of an event-driven run */
} hki_pipeline;

/* `chunk_bytes` are those of all blocks in one chunk. With several stages, all ranks must pass the
 * same arguments, because the lag determines the order of messages. */
hki_pipeline hki_pipeline_of(const hki_layout *, uint32_t stages, size_t chunk_bytes);
/* Returns the pipeline for chunks of w elements. */
hki_pipeline hki_plan_pipeline(const hki_plan *, size_t w);

/* Reduces a plan, whose hazards are not ready, to the steps of its first stage or to the others.
 * These then form one stage. */
void hki_plan_keep_round(hki_plan *, bool first);

static inline uint32_t hki_plan_blocks(const hki_plan *p)
{
    return (uint32_t)hki_max(p->blocks[HKI_IN].n, p->blocks[HKI_OUT].n);
}

#endif
