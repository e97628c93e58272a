/* SPDX-License-Identifier: Apache-2.0
 * Observes a CPython program without running bytecode, which its profilers would see, and in which
 * its signal handlers could run. May change with any release. */
#ifndef HOCKET_UNSTABLE_PYTHON_H
#define HOCKET_UNSTABLE_PYTHON_H

#include <hocket/hocket.h>
#include <hocket/unstable/flight_history.h>

#ifdef __cplusplus
extern "C" {
#endif

typedef struct hk_python_site {
    char function[32], line[160]; /* "all_gather_object", "train.py:31 in main"; may be empty */
    hk_flight_stack stack;        /* of the runtime's frames, it has only the innermost ones */
    uint16_t nframes, seen, is_in_program, is_complete;
} hk_python_site;

/* Sets folders, each with a final slash. The first one that is not empty stays. `program` is that
 * of a program that is installed itself, within site-packages. Needs the GIL. */
HK_API void hk_tool_python_folders(const char *standard, const char *hocket, const char *torch,
                                   const char *program);
/* Adds the next frame, from the innermost one on, to a site that began as zeros. A NULL path
 * completes it. Returns 0 once it is complete. A line in an installed package is followed by the
 * user's own. */
HK_API int hk_tool_python_site_add(hk_python_site *, const char *path, int line,
                                   const char *function);
/* Describes the next calls on a communicator, and their data, such as "f32[4, 8]". */
HK_API void hk_tool_python_call_site(hk_comm *, const hk_python_site *, const char *data);
/* Returns a hash of this thread's code objects and its places in them, or 0. Needs the GIL. */
HK_API uint64_t hk_tool_python_stack_key(void);

/* Records that the program is handling Ctrl-C. */
HK_API void hk_tool_python_interrupt(void);
/* Records whether the main thread handles SIGINT or SIGTERM when it continues. `after_error`: the
 * program is about to get an error. Needs no GIL. */
HK_API void hk_tool_python_check_interrupt(int after_error);

/* Starts the monitor thread unless it runs, and has it watch the local ranks of `comm`. Call both
 * functions without the GIL. Stacks can only be taken in an interpreter that has one. */
HK_API void hk_tool_python_monitor_start(hk_comm *comm, int takes_stacks);
/* Joins the thread. After `is_exit`, it does not start again. */
HK_API void hk_tool_python_monitor_stop(int is_exit);

/* Times garbage collections, as an entry of gc.callbacks. Both functions need the GIL. */
HK_API void hk_tool_python_gc_callback(void *phase, void *info);
/* Traces the time of the collections since its last call. */
HK_API void hk_tool_python_gc_trace(void);

/* Prints a copy of `line` to stderr if the process exits with code 0. Python's own exit handlers
 * cannot see that code. Call it at most once. */
HK_API void hk_tool_python_print_on_success(const char *line);

#ifdef __cplusplus
}
#endif
#endif
