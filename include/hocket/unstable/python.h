/* SPDX-License-Identifier: Apache-2.0
 * What hocket's Python binding, not the library, exports to the PyTorch extension. May change with
 * any release. */
#ifndef HOCKET_UNSTABLE_PYTHON_H
#define HOCKET_UNSTABLE_PYTHON_H

#include <hocket/unstable/call_site.h>

#ifdef __cplusplus
extern "C" {
#endif

/* Adds the next frame, from the innermost one on, to a site that began as zeros. A NULL path
 * completes it. Returns 0 once it is complete. A line in an installed package is followed by the
 * user's own. */
HK_API int hk_python_site_add(hk_call_site *, const char *path, int line, const char *function);

/* Records that the program is handling Ctrl-C. */
HK_API void hk_python_interrupt(void);
/* Records whether the main thread handles SIGINT or SIGTERM when it continues. `after_error`: the
 * program is about to get an error. Needs no GIL. */
HK_API void hk_python_check_interrupt(int after_error);
/* Has the monitor thread call `set` with the GIL, when a live trace begins and ends. */
HK_API void hk_python_trace_phases_on_demand(void (*set)(int on));

#ifdef __cplusplus
}
#endif
#endif
