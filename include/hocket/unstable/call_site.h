/* SPDX-License-Identifier: Apache-2.0
 * Lets a language binding describe the program in its user's terms, for messages, traces and
 * `hocket why`. May change with any release. */
#ifndef HOCKET_UNSTABLE_CALL_SITE_H
#define HOCKET_UNSTABLE_CALL_SITE_H

#include <hocket/hocket.h>

#ifdef __cplusplus
extern "C" {
#endif

/* Makes messages call `comm` by this name, and its rank i by ranks[i]. Call it before any
 * operation.
 */
HK_API void hk_tool_name_group(hk_comm *comm, const char *name, const int *ranks);
/* Returns sentences to append to an HK_MISMATCH, with the lines of the calls. It may ask other
 * hosts, for up to a second. Valid until this thread calls it again. */
HK_API const char *hk_tool_mismatch_lines(hk_comm *comm);

/* These write to the oldest open trace of the process, and to a live trace.
 * tools/trace/trace_training.c lists the names. A phase lasts until its thread begins the next,
 * and NULL forgets it. */
HK_API void hk_tool_trace_phase(const char *name);
HK_API void hk_tool_trace_counter(const char *name, uint64_t value);
/* Has a Python rank's monitor thread call `set` with the GIL, when a live trace begins and ends. */
HK_API void hk_tool_trace_phases_on_demand(void (*set)(int on));

#ifdef __cplusplus
}
#endif
#endif
