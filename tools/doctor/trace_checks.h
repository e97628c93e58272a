/* SPDX-License-Identifier: Apache-2.0
 * The tuning checks of a trace, which `hocket doctor DIR` prints and the trace page shows. */
#ifndef HOCKET_TRACE_CHECKS_H
#define HOCKET_TRACE_CHECKS_H

#include "common/checklist.h"
#include "trace/trace_analysis.h"

/* Appends one item per check. */
void trace_checklist(const trace_job *, const trace_analysis *, const trace_options *, checklist *);

#endif
