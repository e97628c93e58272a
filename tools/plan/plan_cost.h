/* SPDX-License-Identifier: Apache-2.0
 *
 * What the files of `hocket plan` share. */
#ifndef HOCKET_TOOL_PLAN_H
#define HOCKET_TOOL_PLAN_H

#include "common/plans.h"

typedef struct plan_options {
    const hki_algo *algo;
    const char *file;          /* plans are read from it; NULL: they are built */
    uint32_t rank;             /* HKI_EVERY_RANK */
    uint32_t ranks[PLAN_LIST]; /* --ranks, a list for --compare */
    size_t bytes[PLAN_LIST];   /* --bytes likewise */
    size_t nranks, nbytes, count, chunk;
    unsigned depth;
    uint32_t show;
    bool counted, check, cost, showing, compare;
} plan_options;

void plan_print_cost(const hki_plans *, const hki_check_report *measured);
void plan_compare(const plan_options *);

#endif
