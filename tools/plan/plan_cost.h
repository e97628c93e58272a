/* SPDX-License-Identifier: Apache-2.0
 *
 * What the files of `hocket plan` share. */
#ifndef HOCKET_TOOL_PLAN_H
#define HOCKET_TOOL_PLAN_H

#include "common/plans.h"

typedef struct plan_options {
    hk_tool_call call; /* ranks and count of the first in the lists */
    hk_tool_op op;
    const char *file;          /* plans are read from it; NULL: they are built */
    uint32_t rank;             /* HK_TOOL_ALL_RANKS */
    uint32_t ranks[PLAN_LIST]; /* --ranks, a list for --compare */
    size_t bytes[PLAN_LIST];   /* --bytes likewise */
    size_t nranks, nbytes, count, chunk;
    unsigned depth;
    uint32_t show;
    uint32_t per_host; /* --per-host; 0: not given */
    bool round_robin;  /* --dealt */
    bool counted, check, cost, showing, compare;
    hk_tool_rates rates;
} plan_options;

/* Both print; measured: what the checker found. */
void plan_print_cost(const plan_options *, const hk_tool_plans *, const hk_tool_call *,
                     const hk_tool_cost *measured);
void plan_compare(const plan_options *);

#endif
