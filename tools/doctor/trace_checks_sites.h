/* SPDX-License-Identifier: Apache-2.0
 * The sites of a traced job, and the check of how its subgroups are placed on them. */
#ifndef HOCKET_TRACE_CHECKS_SITES_H
#define HOCKET_TRACE_CHECKS_SITES_H

#include "common/checklist.h"
#include "trace/trace_analysis.h"

typedef struct trace_sites {
    uint32_t n;   /* 0: the trace lacks the site of some rank */
    uint32_t *of; /* by owner, below n */
    bool are_declared;
} trace_sites;

/* The caller frees `of`. */
trace_sites trace_sites_find(const trace_job *);
/* Adds the check "placement" if the job has several sites and subgroups. Returns the predicted
 * speedup of its remedy, or 1. */
double trace_check_placement(const trace_job *, const trace_analysis *, const trace_options *,
                             const trace_sites *, checklist *);

#endif
