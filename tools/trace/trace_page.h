/* SPDX-License-Identifier: Apache-2.0
 * The page of `hocket trace --html`: the files in page/, and the trace's figures as JSON. */
#ifndef HOCKET_TRACE_PAGE_H
#define HOCKET_TRACE_PAGE_H

#include "trace_analysis.h"

/* Writes the page. The caller checks the stream for errors. */
void trace_write_page(const trace_job *, const trace_analysis *, const trace_options *, FILE *to);
/* Writes the timeline as a JSON object of bounded size, with `group` ranks in each row. */
void trace_write_timeline(const trace_job *, const trace_analysis *, size_t group, FILE *to);

#endif
