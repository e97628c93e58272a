/* SPDX-License-Identifier: Apache-2.0
 * Times Python's garbage collections. A callback in Python would run the handler of a signal that
 * has arrived during the collection, and Python would discard that handler's exception. */
#include "monitor/stack.h"
#include "os/os.h"

#define OLDEST_GENERATION 2

static uint64_t began_ns, total_ns, full_ns; /* the GIL guards them */

PyObject *hki_python_gc_callback(PyObject *module, PyObject *arguments)
{
    PyObject *phase, *info;
    if (!PyArg_ParseTuple(arguments, "UO", &phase, &info)) return NULL;
    if (PyUnicode_CompareWithASCIIString(phase, "start") == 0) {
        began_ns = hki_now_ns();
    } else if (began_ns) {
        const uint64_t ns = hki_now_ns() - began_ns;
        PyObject *generation = PyDict_GetItemString(info, "generation");
        total_ns += ns;
        if (generation && PyLong_AsLong(generation) == OLDEST_GENERATION) full_ns += ns;
    }
    return hki_py_ref(Py_None);
}

void hki_python_gc_trace(void)
{
    hk_tool_trace_counter("gc ns", total_ns);
    hk_tool_trace_counter("full gc ns", full_ns);
    total_ns = full_ns = 0;
}
