/* SPDX-License-Identifier: Apache-2.0
 * Calls the public function of any collective, and defines its result. */
#ifndef TEST_COLLECTIVES_H
#define TEST_COLLECTIVES_H

#include "must.h"
#include "plan/call.h"

#include <hocket/hocket.h>

/* Ignores the fields of `c` that its operation has no argument for. */
static inline hk_status call_collective(const hki_call *c, const void *in, void *out, hk_comm *comm,
                                        const hk_options *o, hk_request **request)
{
    const int root = (int)c->root;
    switch (c->op) {
    case HKI_ALL_REDUCE:
        return hk_all_reduce(in, out, c->count, c->dtype, c->redop, comm, o, request);
    case HKI_ALL_GATHER:
        return hk_all_gather(in, out, c->count, c->dtype, comm, o, request);
    case HKI_REDUCE_SCATTER:
        return hk_reduce_scatter(in, out, c->count, c->dtype, c->redop, comm, o, request);
    case HKI_BROADCAST:
        return hk_broadcast(in, out, c->count, c->dtype, root, comm, o, request);
    case HKI_REDUCE:
        return hk_reduce(in, out, c->count, c->dtype, c->redop, root, comm, o, request);
    case HKI_GATHER:
        return hk_gather(in, out, c->count, c->dtype, root, comm, o, request);
    case HKI_SCATTER:
        return hk_scatter(in, out, c->count, c->dtype, root, comm, o, request);
    case HKI_ALL_TO_ALL:
        return hk_all_to_all(in, out, c->count, c->dtype, comm, o, request);
    case HKI_ALL_GATHER_V:
        return hk_all_gather_v(in, out, c->out_counts, c->out_displs, c->dtype, comm, o, request);
    case HKI_REDUCE_SCATTER_V:
        return hk_reduce_scatter_v(in, out, c->in_counts, c->in_displs, c->dtype, c->redop, comm, o,
                                   request);
    case HKI_ALL_TO_ALL_V:
        return hk_all_to_all_v(in, c->in_counts, c->in_displs, out, c->out_counts, c->out_displs,
                               c->dtype, comm, o, request);
    case HKI_GATHER_V:
        return hk_gather_v(in, c->count, out, c->out_counts, c->out_displs, c->dtype, root, comm, o,
                           request);
    case HKI_SCATTER_V:
        return hk_scatter_v(in, c->in_counts, c->in_displs, out, c->count, c->dtype, root, comm, o,
                            request);
    case HKI_SCAN:
        return hk_scan(in, out, c->count, c->dtype, c->redop, comm, o, request);
    case HKI_EXSCAN:
        return hk_exscan(in, out, c->count, c->dtype, c->redop, comm, o, request);
    default:
        return hk_barrier(comm, o, request);
    }
}

/* An output block is the reduction of input block `block` over the ranks [first, end). */
typedef struct block_sources {
    uint32_t first, end, block;
} block_sources;

/* Shares no code with the algorithms. Ignores c->rank. */
static inline block_sources sources_of(const hki_call *c, uint32_t rank, uint32_t out_block)
{
    switch (c->op) {
    case HKI_ALL_REDUCE:
    case HKI_REDUCE:
        return (block_sources){0, c->ranks, 0};
    case HKI_SCAN:
        return (block_sources){0, rank + 1, 0};
    case HKI_EXSCAN:
        return (block_sources){0, rank, 0};
    case HKI_REDUCE_SCATTER:
    case HKI_REDUCE_SCATTER_V:
        return (block_sources){0, c->ranks, rank};
    case HKI_BROADCAST:
        return (block_sources){c->root, c->root + 1, 0};
    case HKI_SCATTER:
    case HKI_SCATTER_V:
        return (block_sources){c->root, c->root + 1, rank};
    case HKI_ALL_TO_ALL:
    case HKI_ALL_TO_ALL_V:
        return (block_sources){out_block, out_block + 1, rank};
    default:
        return (block_sources){out_block, out_block + 1, 0};
    }
}

static inline hk_stats_t stats_of(hk_comm *comm)
{
    hk_stats_t stats = {.size = sizeof stats};
    MUST(!hk_stats(comm, &stats));
    return stats;
}

/* A user-defined reduction. */
static inline void add_floats(void *acc, const void *src, size_t count, hk_dtype dtype, void *arg)
{
    for (size_t i = 0; i < count; i++)
        ((float *)acc)[i] += ((const float *)src)[i];
}

#endif
