/* SPDX-License-Identifier: Apache-2.0
 * Lets a language binding describe the program in its user's terms, for messages, traces and
 * `hocket why`. May change with any release. */
#ifndef HOCKET_UNSTABLE_CALL_SITE_H
#define HOCKET_UNSTABLE_CALL_SITE_H

#include <hocket/hocket.h>

#ifdef __cplusplus
extern "C" {
#endif

/* Describes the next calls on `comm`: the function that the program has called, its data, and the
 * line. For example "all_gather_object", "f32[4, 8]", "train.py:31 in main". Each may be empty. */
HK_API void hk_tool_call_site(hk_comm *comm, const char *function, const char *data,
                              const char *line);
/* Makes messages call `comm` by this name, and its rank i by ranks[i]. Call it before any
 * operation.
 */
HK_API void hk_tool_name_group(hk_comm *comm, const char *name, const int *ranks);
/* Returns sentences to append to an HK_MISMATCH, with the lines of the calls. It may ask other
 * hosts, for up to a second. Valid until this thread calls it again. */
HK_API const char *hk_tool_mismatch_lines(hk_comm *comm);

/* Start and end the time in which one thread calls hk_tool_monitor four times per second. The start
 * returns 0 if there is no record. */
HK_API int hk_tool_monitor_start(void);
HK_API void hk_tool_monitor_stop(void);
/* Saves the records of remote ranks that hold this one up. Returns the id of the thread that makes
 * the calls if it has made none since last time, and else 0. */
HK_API int hk_tool_monitor(void);
/* Records that thread's stack: one frame per line, innermost first. `line` is the user's innermost
 * one. If `activity` is empty, the thread's system call gives it. */
HK_API void hk_tool_monitor_stack(int thread, const char *activity, const char *line,
                                  const char *stack);

/* These write to the oldest open trace of the process, if there is one.
 * tools/trace/trace_training.c lists the names. A phase lasts until its thread begins the next. */
HK_API void hk_tool_trace_phase(const char *name);
HK_API void hk_tool_trace_counter(const char *name, uint64_t value);

#ifdef __cplusplus
}
#endif
#endif
