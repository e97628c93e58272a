/* SPDX-License-Identifier: Apache-2.0
 * Times Python's garbage collections. A callback in Python would run the handler of a signal that
 * has arrived during the collection, and Python would discard that handler's exception. */
#include "inspect/python/cpython.h"
#include "os/os.h"

#include <hocket/unstable/call_site.h>
#include <hocket/unstable/python.h>

#define OLDEST_GENERATION 2

static uint64_t began_ns, total_ns, full_ns; /* the GIL guards them */

HK_API void hk_tool_python_gc_callback(void *phase, void *info)
{
    const hki_cpython *py = hki_python();
    if (!py) return;
    if (py->PyUnicode_CompareWithASCIIString(phase, "start") == 0) {
        began_ns = hki_now_ns();
    } else if (began_ns) {
        const uint64_t ns = hki_now_ns() - began_ns;
        void *generation = py->PyDict_GetItemString(info, "generation");
        total_ns += ns;
        if (generation && py->PyLong_AsLong(generation) == OLDEST_GENERATION) full_ns += ns;
    }
}

HK_API void hk_tool_python_gc_trace(void)
{
    hk_tool_trace_counter("gc ns", total_ns);
    hk_tool_trace_counter("full gc ns", full_ns);
    total_ns = full_ns = 0;
}
