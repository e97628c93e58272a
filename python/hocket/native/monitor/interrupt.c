/* SPDX-License-Identifier: Apache-2.0
 *
 * Notices that a Python program handles SIGINT or SIGTERM, without a handler of our own.
 *
 * A pending call runs when the main thread next calls a function or repeats a loop. If a signal
 * ends a blocking call, that is in its handler, or in a block that handles the KeyboardInterrupt.
 */
#include "monitor/stack.h"
#include "monitor/evidence.h"
#include "os/os.h"

#include <signal.h>

#define MAX_CONTEXTS 16 /* a program can make them form a cycle */

static _Atomic bool is_queued, has_error;

static void record_interrupt(int signal, uint64_t since_ns)
{
    hki_engine *e = hki_monitor_lock();
    if (!e) return;
    hki_history_interrupt(e->recorder.record, signal, since_ns);
    hki_monitor_unlock(e);
}

HK_API void hk_python_interrupt(void) { record_interrupt(SIGINT, hki_now_ns()); }

/* Takes over the reference. */
static bool follows_interrupt(PyObject *exception)
{
    bool is_found = false;
    for (int i = 0; exception && !is_found && i < MAX_CONTEXTS; i++) {
        is_found = PyErr_GivenExceptionMatches(exception, PyExc_KeyboardInterrupt);
        PyObject *context = PyException_GetContext(exception);
        Py_DecRef(exception);
        exception = context;
    }
    Py_DecRef(exception);
    return is_found;
}

/* Returns a new reference to the code of a signal's handler, or to another object, or NULL. Looks
 * through functools.partial, callable objects and methods. */
static PyObject *handler_code(int signal)
{
    static const char *const names[] = {"func",     "__func__", "__code__",
                                        "__call__", "__func__", "__code__"};
    PyObject *modules = PySys_GetObject("modules");
    PyObject *module = modules ? PyDict_GetItemString(modules, "_signal") : NULL;
    PyObject *found = module ? PyObject_CallMethod(module, "getsignal", "i", signal) : NULL;
    for (size_t i = 0; found && i < HKI_COUNT(names); i++) {
        PyObject *inner = hki_py_attribute(found, names[i]);
        if (!inner) continue;
        Py_DecRef(found);
        found = inner;
    }
    PyErr_Clear();
    return found;
}

/* Only a signal passes a handler its caller's frame. The program may also call it, to clean up. */
static bool has_argument(PyObject *frame, PyObject *wanted)
{
    PyObject *locals = hki_py_attribute(frame, "f_locals");
    PyObject *values = locals ? PyMapping_Values(locals) : NULL, *value;
    bool is_found = false;
    for (ptrdiff_t i = 0; values && !is_found && (value = PyList_GetItem(values, i)); i++) {
        is_found = value == wanted || PyTuple_GetItem(value, 1) == wanted; /* *args */
        PyErr_Clear();
    }
    PyErr_Clear();
    Py_DecRef(values);
    Py_DecRef(locals);
    return is_found;
}

static bool is_in_handler(int signal)
{
    PyObject *handler = handler_code(signal);
    bool is_found = false;
    for (PyFrameObject *frame = PyThreadState_GetFrame(PyThreadState_Get()), *back; frame;
         frame = back) {
        PyObject *code = (PyObject *)PyFrame_GetCode(frame);
        back = PyFrame_GetBack(frame);
        is_found |= code == handler && back && has_argument((PyObject *)frame, (PyObject *)back);
        Py_DecRef(code);
        Py_DecRef((PyObject *)frame);
    }
    Py_DecRef(handler);
    PyErr_Clear();
    return is_found;
}

/* Before Python 3.11, a pending call can run as an exception enters its handler, while the frame is
 * still at the line that raised it. That stack is not yet one of the clean-up. */
static bool is_at_raising_line(PyObject *traceback)
{
    if (!traceback) return false;
    PyFrameObject *frame = PyThreadState_GetFrame(PyThreadState_Get());
    PyObject *raising = hki_py_attribute(traceback, "tb_frame");
    PyObject *line = hki_py_attribute(traceback, "tb_lineno");
    const bool is_same = frame && (PyObject *)frame == raising && line &&
                         PyLong_AsLong(line) == PyFrame_GetLineNumber(frame);
    PyErr_Clear();
    Py_DecRef(line);
    Py_DecRef(raising);
    Py_DecRef((PyObject *)frame);
    return is_same;
}

static void record_error(bool is_raised)
{
    hki_engine *e = hki_monitor_lock();
    if (!e) return;
    hki_flight_record *record = e->recorder.record;
    if (record->header.failure.status && !record->header.exited &&
        record->history.error != HK_FLIGHT_RAISED)
        record->history.error = is_raised ? HK_FLIGHT_RAISED : HK_FLIGHT_DROPPED;
    hki_monitor_unlock(e);
}

static int check_main_thread(void *unused)
{
    is_queued = false;
    if (!Py_IsInitialized()) return 0;
    const bool had_error = atomic_exchange(&has_error, false);
    PyObject *type, *exception, *traceback;
    PyErr_GetExcInfo(&type, &exception, &traceback);
    const bool is_handling = PyErr_GivenExceptionMatches(exception, PyExc_BaseException);
    const bool is_new = is_handling && is_at_raising_line(traceback);
    Py_DecRef(type);
    Py_DecRef(traceback);
    const bool is_exit = PyErr_GivenExceptionMatches(exception, PyExc_SystemExit);
    if (!is_handling) Py_DecRef(exception);
    int signal = is_handling && follows_interrupt(exception) ? SIGINT : 0;
    /* SIGTERM comes first if one function handles both, since it may only follow from a crash. */
    if (!signal && is_in_handler(SIGTERM)) signal = SIGTERM;
    if (!signal && is_in_handler(SIGINT)) signal = SIGINT;
    if (signal) record_interrupt(signal, is_new ? hki_now_ns() : hki_python_stack_since_ns());
    if (had_error)
        record_error(!signal && !is_exit &&
                     (is_handling || PySys_GetObject("last_value") || hki_python_is_in_program()));
    return 0;
}

HK_API void hk_python_check_interrupt(int after_error)
{
    if (after_error) has_error = true;
    if (Py_IsInitialized() && !atomic_exchange(&is_queued, true) &&
        Py_AddPendingCall(check_main_thread, NULL))
        is_queued = false;
}
