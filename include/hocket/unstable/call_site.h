/* SPDX-License-Identifier: Apache-2.0
 * Lets a language binding describe the program in its user's terms, for messages, traces and
 * `hocket why`. May change with any release. */
#ifndef HOCKET_UNSTABLE_CALL_SITE_H
#define HOCKET_UNSTABLE_CALL_SITE_H

#include <hocket/hocket.h>
#include <hocket/unstable/flight_history.h>

#ifdef __cplusplus
extern "C" {
#endif

typedef struct hk_call_site {
    char function[32], line[160]; /* "all_gather_object", "train.py:31 in main"; may be empty */
    hk_flight_stack stack;        /* of the runtime's frames, it has only the innermost ones */
    uint16_t nframes, seen, is_in_program, is_complete;
} hk_call_site;

/* Describes the next calls on a communicator, and their data, such as "f32[4, 8]". */
HK_API void hk_tool_call_site(hk_comm *, const hk_call_site *, const char *data);
/* Returns sentences to append to an HK_MISMATCH, with the lines of the calls. It may ask other
 * hosts, for up to a second. Valid until this thread calls it again. */
HK_API const char *hk_tool_mismatch_lines(hk_comm *comm);

/* These write to the oldest open trace of the process, and to a live trace.
 * tools/trace/trace_training.c lists the names. A phase lasts until its thread begins the next,
 * and NULL forgets it. */
HK_API void hk_tool_trace_phase(const char *name);
HK_API void hk_tool_trace_counter(const char *name, uint64_t value);

#ifdef __cplusplus
}
#endif
#endif
