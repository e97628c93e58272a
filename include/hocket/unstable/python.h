/* SPDX-License-Identifier: Apache-2.0
 * Observes a CPython program without running bytecode, which its profilers would see, and in which
 * its signal handlers could run. May change with any release. */
#ifndef HOCKET_UNSTABLE_PYTHON_H
#define HOCKET_UNSTABLE_PYTHON_H

#include <hocket/hocket.h>

#ifdef __cplusplus
extern "C" {
#endif

typedef enum hk_python_file {
    HK_PYTHON_SKIPPED, /* of hocket, PyTorch or the standard library */
    HK_PYTHON_C10D,    /* has the functions of torch.distributed */
    HK_PYTHON_PACKAGE,
    HK_PYTHON_USER
} hk_python_file;

/* The arguments of hk_tool_call_site. */
typedef struct hk_python_site {
    char function[32], line[160];
} hk_python_site;

/* Sets folders, each with a final slash. The first one that is not empty stays. Needs the GIL. */
HK_API void hk_tool_python_folders(const char *standard, const char *hocket, const char *torch);
HK_API hk_python_file hk_tool_python_file(const char *path);
/* Adds the next frame, from the innermost one on, to a site that began as zeros. Returns 0 once the
 * site is complete. A line in an installed package is followed by the user's own. */
HK_API int hk_tool_python_site_add(hk_python_site *, const char *path, int line,
                                   const char *function);

/* Starts the monitor thread unless it runs, and has it watch the local ranks of `comm`. Call both
 * functions without the GIL. Stacks can only be taken in an interpreter that has one. */
HK_API void hk_tool_python_monitor_start(hk_comm *comm, int takes_stacks);
/* Joins the thread. After `is_exit`, it does not start again. */
HK_API void hk_tool_python_monitor_stop(int is_exit);

/* Times garbage collections, as an entry of gc.callbacks. Both functions need the GIL. */
HK_API void hk_tool_python_gc_callback(void *phase, void *info);
/* Traces the time of the collections since its last call. */
HK_API void hk_tool_python_gc_trace(void);

#ifdef __cplusplus
}
#endif
#endif
