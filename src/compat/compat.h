/* SPDX-License-Identifier: Apache-2.0
 *
 * Translates the names, numbers and struct layouts of release 0.1
 * (docs/reference/compatibility.md). The functions keep no state and allocate nothing; any thread
 * may call them. */
#ifndef HKI_COMPAT_H
#define HKI_COMPAT_H

#include <hocket/unstable/records.h>

/* Maps the reduction constants of 0.1, 0 to 7, to the current ones. Returns others unchanged. */
hk_redop hki_compat_redop(hk_redop op);

/* Returns the current name of an algorithm that was renamed, otherwise `name` itself. */
const char *hki_compat_algorithm(const char *name);

/* Returns how 0.1 spelled a keyword of the plan text. */
const char *hki_compat_keyword(const char *keyword);

/* Returns the host of `rank` in a placement of 0.1: `per_host` ranks on every host, in blocks or
 * round-robin. `per_host` must divide `ranks`. */
uint32_t hki_compat_host(uint32_t rank, uint32_t ranks, uint32_t per_host, int round_robin);

/* Copies stats->size bytes to `out`, in the layout of the release that this size identifies. */
void hki_compat_copy_stats(const hk_stats_t *stats, void *out);

/* Renumbers the operation of a trace event if 0.1 wrote it. */
void hki_compat_trace_event(hk_tool_event *event);

#endif
